//! Makes a data directory from a backup: the first member, or one of several, of a new cluster.
//!
//! A new directory is written under a temporary name, synced, and renamed; so a crash leaves no data directory, or a whole one. An existing
//! directory may be a mount point, which a rename cannot replace. The restore writes into it, and the file `RESTORING` keeps servers from
//! starting there until `IDENTITY` is durable.
//!
//! The log begins after the index of the backup and refers to a snapshot of it, from which
//! the first start takes its state, as one does that lost its engine.
//!
//! The cluster's id depends on the content of the backup, so that no member of the cluster that made it is taken for one
//! of the new one, whatever the token and the URLs are.

use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use raft_log::snapshot::{SnapshotMeta, SnapshotStore};
use raft_log::vfs::{OpenMode, SharedVfs};
use raft_log::{Base, HardState, IoMode, Log, LogOptions, NodeId, Record, StoreId, WriteBatch};
use raft_node::core::Membership;

use super::config::DATA_GROUP;
use super::error::NodeError;
use super::identity::{Identity, random_u64};
use super::initial::InitialCluster;
use super::owner::has_files;
use super::peers::PeerBook;
use super::vacancy::{self, RESTORING};
use flotilla_keyspace::ids::restored_cluster_id;
use flotilla_keyspace::mvcc::{BackupInfo, BackupReader, RestoreChange};

/// What the temporary name ends in.
const SUFFIX: &str = ".restoring";

/// What a backup becomes.
#[derive(Clone, Debug)]
pub struct RestoreOptions {
    /// The directory to make. If it exists, it must not hold the data of Flotilla, etcd or Consul.
    pub data_dir: PathBuf,
    /// The name of the member.
    pub name: String,
    /// All members of the new cluster.
    pub initial: InitialCluster,
    /// Tells clusters apart that have the same URLs.
    pub initial_token: String,
    /// The peer URLs of this member.
    pub peer_urls: Vec<String>,
    /// Whether the checksum at the end of the backup must be there, and match. Default true.
    pub check_hash: bool,
    /// Revisions to skip; default 0.
    pub bump_revision: i64,
    /// Mark all that was as compacted; default false.
    pub mark_compacted: bool,
}

/// Opens the backup at its beginning; called once for each time that it is read.
pub type OpenBackup<'a> = &'a dyn Fn() -> io::Result<Box<dyn Read + Send>>;

/// Makes the directory. Who it is, and what the backup was.
///
/// # Errors
/// [`NodeError::Initial`] for options that do not fit, [`NodeError::Backup`] for a backup that is damaged or none, and
/// those of writing; then no server starts on a part of the backup.
pub fn restore_backup(
    vfs: &SharedVfs,
    open: OpenBackup<'_>,
    options: &RestoreOptions,
) -> Result<(Identity, BackupInfo), NodeError> {
    let reader = || open().and_then(BackupReader::open);
    restore_from(vfs, options, &mut || {
        let info = reader()?.inspect(options.check_hash)?;
        Ok((
            info,
            Box::new(move |change, out| reader()?.write_restored(change, out)),
        ))
    })
}

/// Writes the content of the new member's snapshot.
#[doc(hidden)]
pub type WriteRestored<'a> = Box<dyn Fn(&RestoreChange, &mut dyn Write) -> io::Result<()> + 'a>;

/// As [`restore_backup`], for a source of any format. It calls `verify` after it has checked the options, and before it writes.
#[doc(hidden)]
pub fn restore_from<'a>(
    vfs: &SharedVfs,
    options: &RestoreOptions,
    verify: &mut dyn FnMut() -> io::Result<(BackupInfo, WriteRestored<'a>)>,
) -> Result<(Identity, BackupInfo), NodeError> {
    let dir = &options.data_dir;
    vacancy::refuse_other_programs(vfs, dir)?;
    vacancy::refuse_member_files(vfs, dir)?;
    let first = options
        .initial
        .first(&options.name, &options.peer_urls, &options.initial_token)
        .map_err(NodeError::Initial)?;
    let (info, write) = verify().map_err(NodeError::Backup)?;
    let identity = Identity {
        store: StoreId(random_u64()?),
        cluster: restored_cluster_id(first.cluster, &info.hash),
        member: first.me,
        name: options.name.clone(),
        boot: 0,
    };
    let fill = |dir: &Path| -> Result<(), NodeError> {
        PeerBook::create(vfs, dir, &first.members)?;
        let voters = first.members.iter().map(|member| member.id);
        write_state(vfs, &write, options, dir, &identity, voters, &info)?;
        Ok(identity.write(vfs.as_ref(), dir)?)
    };
    match vfs.list(dir) {
        Ok(_) => fill_in_place(vfs, dir, &fill)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => fill_beside(vfs, dir, &fill)?,
        Err(error) => return Err(NodeError::io("cannot list", dir, error)),
    }
    Ok((identity, info))
}

/// Writes the member's files into a directory, `IDENTITY` last.
type Fill<'a> = &'a dyn Fn(&Path) -> Result<(), NodeError>;

fn fill_beside(vfs: &SharedVfs, dir: &Path, fill: Fill<'_>) -> Result<(), NodeError> {
    let (parent, temporary) = beside(dir)?;
    if has_files(vfs, &temporary)? {
        let text = format!(
            "{}: left over from an interrupted restore; remove it",
            temporary.display()
        );
        return Err(NodeError::Initial(text));
    }
    vfs.create_dir_all(&temporary)
        .map_err(|error| NodeError::io("cannot create", &temporary, error))?;
    fill(&temporary)?;
    sync_dir(vfs, &temporary)?;
    vfs.rename(&temporary, dir)
        .map_err(|error| NodeError::io("cannot rename the restored directory to", dir, error))?;
    sync_dir(vfs, &parent)
}

fn fill_in_place(vfs: &SharedVfs, dir: &Path, fill: Fill<'_>) -> Result<(), NodeError> {
    let lock = vfs.lock(&dir.join("LOCK"));
    let _lock = lock.map_err(|error| NodeError::lock(dir, error))?;
    // A server may have started here while the backup was verified.
    vacancy::refuse_member_files(vfs, dir)?;
    vacancy::check_free(vfs, dir)?;
    let marker = dir.join(RESTORING);
    vfs.open(&marker, OpenMode::CreateNew)
        .map_err(|error| NodeError::io("cannot create", &marker, error))?;
    sync_dir(vfs, dir)?;
    // A failed first start of the library leaves a limit on history, which would compact the restored data.
    remove(vfs, &dir.join("HISTORY"))?;
    fill(dir)?;
    remove(vfs, &marker)?;
    sync_dir(vfs, dir)
}

fn remove(vfs: &SharedVfs, file: &Path) -> Result<(), NodeError> {
    match vfs.remove(file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(NodeError::io("cannot remove", file, error))
        }
        _ => Ok(()),
    }
}

fn sync_dir(vfs: &SharedVfs, dir: &Path) -> Result<(), NodeError> {
    vfs.sync_dir(dir)
        .map_err(|error| NodeError::io("cannot sync", dir, error))
}

/// The directory's parent, and the temporary name in it.
fn beside(dir: &Path) -> Result<(PathBuf, PathBuf), NodeError> {
    let Some(name) = dir.file_name().and_then(|name| name.to_str()) else {
        let text = format!(
            "{:?} is not a valid name for a data directory",
            dir.display()
        );
        return Err(NodeError::Initial(text));
    };
    let parent = match dir.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent.to_owned(),
        _ => PathBuf::from("."),
    };
    let temporary = parent.join(format!("{name}{SUFFIX}"));
    Ok((parent, temporary))
}

/// Writes log and snapshot: the file first, then the record that refers to it.
fn write_state(
    vfs: &SharedVfs,
    write: &WriteRestored<'_>,
    options: &RestoreOptions,
    dir: &Path,
    identity: &Identity,
    voters: impl Iterator<Item = NodeId>,
    info: &BackupInfo,
) -> Result<(), NodeError> {
    let membership = Membership::of_voters(voters);
    let mut log_options = LogOptions::new(dir.join("log"), identity.store);
    log_options.io = IoMode::Inline;
    let (log, _) = Log::open(SharedVfs::clone(vfs), log_options)?;
    let snapshots = SnapshotStore::open(SharedVfs::clone(vfs), dir.join("snap"), identity.store)?;
    snapshots.recover(&log)?;
    let mut writer = snapshots.create(SnapshotMeta {
        group: DATA_GROUP,
        creation: identity.cluster,
        index: info.index,
        term: info.term,
        membership: membership.encode(),
    })?;
    let change = RestoreChange {
        membership: membership.clone(),
        bump_revision: options.bump_revision,
        mark_compacted: options.mark_compacted,
    };
    write(&change, &mut writer).map_err(NodeError::Backup)?;
    let pending = writer.finish()?;
    let mut batch = WriteBatch::new();
    let base = Base {
        index: info.index,
        term: info.term,
        creation: identity.cluster,
        membership: membership.encode(),
    };
    batch.push(DATA_GROUP, Record::Compact(base));
    let hard_state = HardState {
        term: info.term,
        vote: None,
        commit: info.index,
    };
    batch.push(DATA_GROUP, Record::HardState(hard_state));
    log.write(batch)?;
    // Nothing is older than it, so nothing is to be removed.
    snapshots.install(&log, pending)?.retention?;
    log.close()?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;
    use std::sync::Arc;

    use flotilla_keyspace::mvcc::BackupSource;
    use flotilla_proto::command::{Command, command::Op};
    use flotilla_proto::etcdserverpb::PutRequest;
    use prost::Message;
    use raft_log::vfs::SimFs;
    use raft_log::vfs::sim::{CrashKind, Fault};

    use super::*;
    use crate::config::{NodeConfig, Observers};
    use crate::{Node, NodeOptions};

    fn backup() -> Vec<u8> {
        let dir = tempfile::tempdir().unwrap();
        let observers = Observers {
            sync: Arc::new(|_| ()),
            flush: Arc::new(|_| ()),
        };
        let failed = Box::new(|error: &str| panic!("{error}"));
        let (config, options) = (NodeConfig::alone(dir.path()), NodeOptions::default());
        let node = Node::start_with(&config, options.alone(), failed, observers).unwrap();
        assert!(node.wait_until_serving().unwrap());
        let op = Some(Op::Put(PutRequest {
            key: "a".into(),
            ..PutRequest::default()
        }));
        let command = Command { op }.encode_to_vec();
        assert!(node.proposer().propose(DATA_GROUP, command.into()).is_ok());
        let backup = node.keyspace.store.backup().unwrap();
        let source = BackupSource {
            cluster: node.identity.cluster,
            member: node.identity.member.0,
        };
        let mut bytes = Vec::new();
        let len = backup.content_len().unwrap();
        backup.write(source, len, &mut bytes).unwrap();
        bytes
    }

    /// Whether a server would start on the restored data. Panics if it could start on a part of it.
    fn is_restored(vfs: &SharedVfs, dir: &Path) -> bool {
        let Some(identity) = Identity::read(vfs.as_ref(), dir).unwrap() else {
            let names = vfs.list(dir).unwrap();
            if names.iter().any(|name| name != "LOCK") {
                let refusal = vacancy::check_free(vfs, dir).unwrap_err().to_string();
                assert!(refusal.contains("interrupted restore"), "{refusal}");
            }
            return false;
        };
        assert!(PeerBook::open(vfs, dir).unwrap().is_some());
        let mut options = LogOptions::new(dir.join("log"), identity.store);
        options.io = IoMode::Inline;
        let (log, _) = Log::open(SharedVfs::clone(vfs), options).unwrap();
        let snapshot = log.group(DATA_GROUP).unwrap().snapshot.unwrap();
        let snapshots =
            SnapshotStore::open(SharedVfs::clone(vfs), dir.join("snap"), identity.store);
        snapshots.unwrap().verify(DATA_GROUP, &snapshot).unwrap();
        true
    }

    #[test]
    fn restore_in_place_with_any_failed_write_or_sync_is_complete_or_reported_and_refused() {
        let backup = backup();
        let open =
            || -> io::Result<Box<dyn Read + Send>> { Ok(Box::new(Cursor::new(backup.clone()))) };
        let config = NodeConfig::alone("data");
        let options = RestoreOptions {
            data_dir: config.data_dir,
            name: config.name,
            initial: config.initial,
            initial_token: config.initial_token,
            peer_urls: config.peer_urls,
            check_hash: true,
            bump_revision: 0,
            mark_compacted: false,
        };
        for fault in [Fault::Write, Fault::Sync, Fault::SyncDir] {
            let mut failures = 0;
            for pass in 0.. {
                let fs = SimFs::new(pass);
                let vfs = fs.shared();
                vfs.create_dir_all(&options.data_dir).unwrap();
                fs.fail_nth(fault, pass);
                let result = restore_backup(&vfs, &open, &options);
                if fs.planned(fault) > 0 {
                    result.unwrap();
                    break;
                }
                failures += usize::from(result.is_err());
                for kind in [CrashKind::Process, CrashKind::Power] {
                    let crashed = fs.fork(pass);
                    crashed.crash(kind);
                    let is_restored = is_restored(&crashed.shared(), &options.data_dir);
                    assert!(is_restored || result.is_err(), "{fault:?} {pass} {kind:?}");
                }
            }
            assert!(failures > 0, "{fault:?}");
        }
    }
}
