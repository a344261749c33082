//! Restores keyspaces into a running cluster. A ranged one is filled while it is closed; any other starts from an upload (`uploads.rs`).

use std::io::{self, Read};
use std::path::Path;
use std::time::Duration;

use prost::Message;
use raft_log::GroupId;
use raft_log::vfs::OpenMode;

use super::{Backups, CallError, Result, ask, sleep};
use flotilla_keyspace::mvcc::ONLY_VOTER;
use flotilla_keyspace::mvcc::check_name_of;
use flotilla_keyspace::ranged::RangedKeyspaces;
use flotilla_keyspace::replay;
use flotilla_keyspace::sha256::Sha256;
use flotilla_local::config::DATA_GROUP;
use flotilla_local::files::directory::{remove, sync_dir};
use flotilla_local::membership::bootstrap::cluster_of;
use flotilla_local::membership::roster::Roster;
use flotilla_local::support::clock::now;
use flotilla_machine::wait::block_on;
use flotilla_proto::backup::{Fill, Keyspace, Kind, Upload};
use flotilla_proto::command::{Command, KeyspaceKind, RegisterKeyspace, command::Op};
use flotilla_proto::v1::{ConfigureRequest, CreateRequest};

/// The wait for the other members to receive a restored keyspace: this, and a second for each so many bytes.
const SPREAD: Duration = Duration::from_secs(60);
const SPREAD_BYTES_PER_SECOND: u64 = 2 << 20;
/// A restored keyspace takes about this many times its upload: as a snapshot, and in the engine.
const SPACE_FACTOR: u64 = 3;

fn refused(text: impl ToString) -> CallError {
    CallError::Refused(text.to_string())
}

impl Backups {
    pub(super) fn create(&self, settings: CreateRequest) -> Result<u64> {
        let name = settings.name.clone();
        match block_on(self.ranges.begin_restore(settings))? {
            begun if begun.restore != 0 => Ok(begun.restore),
            // Members that have just started may not have announced their versions yet.
            begun => Err(CallError::Unavailable(format!(
                "cannot restore {name:?}: {}",
                begun.obstacle
            ))),
        }
    }

    pub(super) fn fill(&self, fill: Fill) -> Result<u64> {
        Ok(block_on(self.ranges.fill_once(fill))?.0)
    }

    /// Clients may still have timestamps of the old cluster. The keyspace refuses those only if it opens after them.
    pub(super) fn open(&self, keyspace: &Keyspace) -> Result<()> {
        let saved = multiraft::ranged::Timestamp(keyspace.at.unwrap_or_default().index);
        if block_on(self.ranges.timestamp()).is_none_or(|now| now <= saved) {
            block_on(self.ranges.advance_past(saved)).map_err(|error| {
                CallError::Unavailable(format!(
                    "cannot advance the cluster's timestamps past those of the backup: {error}"
                ))
            })?;
        }
        if keyspace.quota_bytes != 0 {
            block_on(self.ranges.configure(ConfigureRequest {
                keyspace: keyspace.name.clone(),
                quota_bytes: Some(keyspace.quota_bytes),
                ..ConfigureRequest::default()
            }))?;
        }
        let database = Some(keyspace.database.as_str()).filter(|name| !name.is_empty());
        Ok(block_on(self.ranges.finish_restore(
            &keyspace.name,
            keyspace.id,
            database,
        ))?)
    }

    pub(super) fn finish(&self) -> Result<()> {
        Ok(block_on(self.ranges.end_restore())?)
    }

    pub(super) fn upload(&self, upload: Upload) -> Result<()> {
        let keyspace = upload.keyspace.clone().unwrap_or_default();
        let (name, kind) = match keyspace.kind() {
            Kind::Consul => (&keyspace.name, KeyspaceKind::Consul),
            _ => (&keyspace.name, KeyspaceKind::Etcd),
        };
        check_name_of(kind, name).map_err(refused)?;
        if self.registry.keyspaces().contains_key(name) {
            return Err(refused(format!(
                "the keyspace {name:?} exists; restore under another name"
            )));
        }
        // No ordinary registration has this creation, so none starts from a file that an interrupted restore left.
        let creation = cluster_of(self.cluster, &format!("{name}/restored"));
        let (vfs, path) = (&self.context.vfs, self.context.upload_path(creation));
        let partial = path.with_extension("tmp");
        let is_last = !upload.sha256.is_empty();
        let stored = self.append(&partial, &upload).and_then(|()| match is_last {
            true => self.check_upload(&partial, &upload, kind),
            false => Ok(()),
        });
        let stored =
            stored.map_err(|error| refused(format!("cannot store the keyspace {name:?}: {error}")));
        if stored.is_err() {
            // The first error says more.
            drop(remove(vfs, &partial));
        }
        if stored.is_err() || !is_last {
            return stored;
        }
        vfs.rename(&partial, &path).map_err(refused)?;
        sync_dir(vfs, &self.context.config.data_dir).map_err(refused)?;
        let group = self.register(name, kind, creation)?;
        self.await_voters(&keyspace, group, upload.offset)
    }

    fn append(&self, path: &Path, upload: &Upload) -> io::Result<()> {
        let vfs = &self.context.vfs;
        let file = match upload.offset {
            0 => {
                remove(vfs, path).map_err(io::Error::other)?;
                vfs.open(path, OpenMode::CreateNew)?
            }
            _ => vfs.open(path, OpenMode::ReadWrite)?,
        };
        if file.len()? != upload.offset {
            return Err(io::Error::other("another restore uses the same name"));
        }
        let length = upload.offset + upload.state.len() as u64;
        if vfs.available(&self.context.config.data_dir)? < SPACE_FACTOR * length {
            return Err(io::Error::other(
                "the member's disk has too little free space",
            ));
        }
        file.write_all_at(&upload.state, upload.offset)?;
        file.sync_data()
    }

    fn check_upload(&self, path: &Path, upload: &Upload, kind: KeyspaceKind) -> io::Result<()> {
        let (mut file, mut hash, mut buffer) = (
            self.context.read_file(path)?,
            Sha256::new(),
            vec![0; 1 << 20],
        );
        while let count @ 1.. = file.read(&mut buffer)? {
            hash.update(&buffer[..count]);
        }
        if hash.finalize() != upload.sha256[..]
            || replay::describe(self.context.read_file(path)?)?.0 != kind
        {
            return Err(io::Error::other(
                "the upload is damaged, or another restore uses the same name",
            ));
        }
        Ok(())
    }

    fn register(&self, name: &str, kind: KeyspaceKind, creation: u64) -> Result<GroupId> {
        let me = self.context.member.0;
        let members = Roster::staying(&self.registry, &self.peers).members;
        let others = members.iter().map(|one| one.id.0).filter(|id| *id != me);
        let op = Op::RegisterKeyspace(RegisterKeyspace {
            name: name.to_owned(),
            creation,
            first_voters: [ONLY_VOTER, me].into_iter().chain(others).collect(),
            kind: kind.into(),
        });
        let command = Command::from(op).encode_to_vec();
        let outcome = ask(|reply| self.handle.propose(DATA_GROUP, command.into(), reply))();
        let unknown = |error| {
            refused(format!(
                "the keyspace {name:?} may or may not have been created: {error}; run the restore again"
            ))
        };
        let outcome = outcome.map_err(unknown)?;
        let registered = self.registry.keyspaces();
        if let Some(known) = registered
            .get(name)
            .filter(|known| known.creation == creation && known.voters == [me])
        {
            return Ok(GroupId(known.group));
        }
        remove(&self.context.vfs, &self.context.upload_path(creation)).map_err(refused)?;
        outcome.map_err(refused)?;
        Err(refused(format!(
            "another client created {name:?} just now; restore under another name"
        )))
    }

    /// A learner is promoted only once it has the state.
    fn await_voters(&self, keyspace: &Keyspace, group: GroupId, bytes: u64) -> Result<()> {
        let (began, wait) = (
            now(),
            SPREAD + Duration::from_secs(bytes / SPREAD_BYTES_PER_SECOND),
        );
        while now() - began < wait && self.handle.status(DATA_GROUP).is_some() {
            let voters = self.handle.status(group).unwrap_or_default().voters;
            let members = Roster::staying(&self.registry, &self.peers).members;
            if self.hosted.get(group).is_some()
                && members
                    .iter()
                    .all(|one| !one.votes || voters.contains(&one.id))
            {
                return Ok(());
            }
            sleep(Duration::from_millis(20));
        }
        Err(refused(format!(
            "the keyspace {:?} was created, but not all members have it yet; `flotilla status` shows when they do",
            keyspace.name
        )))
    }
}
