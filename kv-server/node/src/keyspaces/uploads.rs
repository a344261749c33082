//! Starts a keyspace from a state that a client has uploaded to this member.
//!
//! The upload is durable before the keyspace is registered, with this member as its only voter. The member makes it the group's first
//! snapshot. The others start with empty logs, receive that snapshot, and are promoted as after any change of the members.
//!
//! | crash | the next start |
//! |---|---|
//! | before the registration | ignores the file, which the next upload under that name replaces |
//! | before the log refers to the snapshot | writes the snapshot again |
//! | later | installs the snapshot, as after the loss of the engine, and removes the file |

use std::io::{self, BufReader, Read};
use std::path::PathBuf;
use std::sync::{Arc, mpsc};

use multiraft::{HostHandle, SnapshotState};
use raft_log::vfs::{OpenMode, VfsFile};
use raft_log::{GroupId, SnapshotRef};
use raft_node::StateMachine;

use crate::keyspaces::keyspace::NodeContext;
use flotilla_keyspace::mvcc::{KvOptions, KvStateMachine, LinearMachine, RestoreChange};
use flotilla_keyspace::mvcc::{Nobody, copy_restored};
use flotilla_keyspace::replay;
use flotilla_local::error::NodeError;
use flotilla_local::files::directory::{remove, sync_dir};
use flotilla_local::membership::bootstrap::GroupBootstrap;
use flotilla_local::recovery::restore::start_group;

/// Reads a file from its start.
struct FileReader(Box<dyn VfsFile>, u64);

impl Read for FileReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.0.read_at(buffer, self.1)?;
        self.1 += count as u64;
        Ok(count)
    }
}

impl NodeContext {
    /// The file with the state of the group that has this creation.
    pub(crate) fn upload_path(&self, creation: u64) -> PathBuf {
        self.config.data_dir.join(format!("upload-{creation:016x}"))
    }

    pub(crate) fn read_file(&self, path: &std::path::Path) -> io::Result<impl Read + use<>> {
        let file = self.vfs.open(path, OpenMode::Read)?;
        Ok(BufReader::with_capacity(1 << 20, FileReader(file, 0)))
    }

    /// Starts a group from its upload, if there is one. Without a running host, opening the group installs the state.
    pub(crate) fn adopt_upload(
        &self,
        group: GroupId,
        how: &GroupBootstrap,
        host: Option<&HostHandle<KvStateMachine>>,
    ) -> Result<(), NodeError> {
        let path = self.upload_path(how.creation);
        let unread = |error| NodeError::io("cannot read", &path, error);
        let upload = match self.read_file(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            upload => upload.map_err(unread)?,
        };
        let snapshot = || self.log.group(group).and_then(|info| info.snapshot);
        // Another client's upload may have won the registration.
        let is_own = how.first.voters == [self.member];
        if is_own && snapshot().is_none() {
            let (_, applied) = replay::describe(upload).map_err(unread)?;
            let change = RestoreChange {
                membership: how.first.clone(),
                bump_revision: 0,
                mark_compacted: false,
            };
            start_group(
                (&self.log, &self.snapshots),
                group,
                how,
                applied,
                &mut |out| copy_restored(&mut self.read_file(&path)?, &change, out),
            )?;
        }
        // An earlier attempt may have failed after it wrote the snapshot.
        if is_own && let Some((host, snapshot)) = host.zip(snapshot()) {
            self.install(host, (group, how), &snapshot)?;
        }
        remove(&self.vfs, &path)?;
        sync_dir(&self.vfs, &self.config.data_dir)
    }

    /// The engine takes one writer, so each step runs on the host's thread.
    fn install(
        &self,
        host: &HostHandle<KvStateMachine>,
        (group, how): (GroupId, &GroupBootstrap),
        snapshot: &SnapshotRef,
    ) -> Result<(), NodeError> {
        let (engine, options) = (
            Arc::clone(&self.engine),
            KvOptions {
                group,
                ..KvOptions::default()
            },
        );
        let (mut machine, _) = LinearMachine::open(how.kind, engine, options, Nobody::sinks())?;
        if machine.applied().index >= snapshot.index {
            return Ok(());
        }
        machine.begin_install(
            snapshot,
            Box::new(self.snapshots.open_snapshot(group, snapshot)?),
        )?;
        loop {
            let (sender, receiver) = mpsc::channel();
            host.between_applies(Box::new(move || {
                let step = machine.install_step();
                // The receiver waits for it.
                drop(sender.send((step, machine)));
            }));
            // After the host has stopped, opening the group does the rest.
            let Ok((step, returned)) = receiver.recv() else {
                return Ok(());
            };
            if step? {
                return Ok(());
            }
            machine = returned;
        }
    }
}
