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
#![allow(
    missing_docs,
    reason = "an internal interface, whose plain items need no comment"
)]

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use flotilla_machine::Membership;
use flotilla_machine::group::bootstrap_after;
use raft_log::snapshot::{SnapshotMeta, SnapshotStore};
use raft_log::vfs::{OpenMode, SharedVfs};
use raft_log::{GroupId, Index, IoMode, Log, LogOptions, StoreId, Term};

use crate::config::DATA_GROUP;
use crate::error::NodeError;
use crate::files::directory::{remove, sync_dir};
use crate::files::history;
use crate::files::identity::{FORMAT_VERSION, Identity, IdentityError};
use crate::files::vacancy::has_files;
use crate::files::vacancy::{self, RESTORING};
use crate::membership::bootstrap::GroupBootstrap;
use crate::membership::bootstrap::cluster_of;
use crate::membership::initial::{FirstConfiguration, InitialCluster, InitialMember};
use crate::membership::peers::PeerBook;
use crate::support::random::random_u64;
use flotilla_keyspace::ids::restored_cluster_id;
use flotilla_keyspace::mvcc::{BackupInfo, BackupReader, NewCluster, RestoreChange, Retention};
use flotilla_proto::command::{self as pb, KeyspaceKind};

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
    check_restore(vfs, options)?;
    let first = reader().map_err(NodeError::Backup)?;
    let retention = first.retention();
    let info = first
        .inspect(options.check_hash)
        .map_err(NodeError::Backup)?;
    let write: WriteRestored<'_> = Box::new(|change, out| reader()?.write_restored(change, out));
    restore_default(vfs, options, (info, retention), &write)
}

/// Writes the content of the new member's snapshot.
pub type WriteRestored<'a> = Box<dyn Fn(&RestoreChange, &mut dyn Write) -> io::Result<()> + 'a>;

/// As [`restore_backup`], for a source of any format. It calls `verify` after it has checked the options, and before it writes.
pub fn restore_from<'a>(
    vfs: &SharedVfs,
    options: &RestoreOptions,
    verify: &mut dyn FnMut() -> io::Result<(BackupInfo, WriteRestored<'a>)>,
) -> Result<(Identity, BackupInfo), NodeError> {
    check_restore(vfs, options)?;
    let (info, write) = verify().map_err(NodeError::Backup)?;
    restore_default(vfs, options, (info, Retention::All), &write)
}

/// Makes a directory that has only the default keyspace.
fn restore_default(
    vfs: &SharedVfs,
    options: &RestoreOptions,
    (info, retention): (BackupInfo, Retention),
    write: &WriteRestored<'_>,
) -> Result<(Identity, BackupInfo), NodeError> {
    let default = RestoredKeyspace {
        name: String::new(),
        kind: KeyspaceKind::Etcd,
        applied: (info.index, info.term),
    };
    let write: WriteKeyspace<'_> = &|_, new, _, out| write(&new.change, out);
    let source = Source {
        hash: &info.hash,
        members: Vec::new(),
        retention,
        add_files: &|_| Ok(()),
    };
    let identity = restore_keyspaces(vfs, options, &source, &[default], write)?;
    Ok((identity, info))
}

/// Refuses options that do not fit, and a directory that holds data.
pub fn check_restore(vfs: &SharedVfs, options: &RestoreOptions) -> Result<(), NodeError> {
    vacancy::refuse_other_programs(vfs, &options.data_dir)?;
    vacancy::refuse_member_files(vfs, &options.data_dir)?;
    first_configuration(options).map(drop)
}

fn first_configuration(options: &RestoreOptions) -> Result<FirstConfiguration, NodeError> {
    let first = (options.initial).first(&options.name, &options.peer_urls, &options.initial_token);
    first.map_err(NodeError::Initial)
}

/// An etcd or Consul keyspace of a backup.
#[derive(Debug)]
pub struct RestoredKeyspace {
    pub name: String,
    pub kind: KeyspaceKind,
    /// Its last log entry.
    pub applied: (Index, Term),
}

/// Writes the snapshot's content for the keyspace at a place of the list. It may use the directory for temporary files.
pub type WriteKeyspace<'a> =
    &'a dyn Fn(usize, &NewCluster, &Path, &mut dyn Write) -> io::Result<()>;

/// What a backup has beside its keyspaces.
pub struct Source<'a> {
    /// It identifies the backup.
    pub hash: &'a [u8],
    /// The ids and names of the members of its cluster.
    pub members: Vec<(u64, &'a str)>,
    pub retention: Retention,
    /// Writes further files into the directory, durably. It runs before `IDENTITY` is written.
    pub add_files: &'a dyn Fn(&Path) -> Result<(), IdentityError>,
}

/// Makes a directory with several keyspaces, the default one first. Call [`check_restore`] before.
pub fn restore_keyspaces(
    vfs: &SharedVfs,
    options: &RestoreOptions,
    source: &Source<'_>,
    keyspaces: &[RestoredKeyspace],
    write: WriteKeyspace<'_>,
) -> Result<Identity, NodeError> {
    let (dir, first) = (&options.data_dir, first_configuration(options)?);
    let identity = Identity {
        store: StoreId(random_u64()?),
        cluster: restored_cluster_id(first.cluster, source.hash),
        member: first.me,
        name: options.name.clone(),
        boot: 0,
    };
    let membership = Membership::of_voters(first.members.iter().map(|member| member.id));
    let record = |(keyspace, group): (&RestoredKeyspace, u64)| pb::Keyspace {
        name: keyspace.name.clone(),
        group,
        creation: match GroupId(group) {
            DATA_GROUP => identity.cluster,
            _ => cluster_of(identity.cluster, &keyspace.name),
        },
        voters: membership.voters.iter().map(|id| id.0).collect(),
        learners: Vec::new(),
        kind: keyspace.kind.into(),
    };
    let records: Vec<_> = keyspaces.iter().zip(DATA_GROUP.0..).map(record).collect();
    let new_cluster = |place: usize| NewCluster {
        change: RestoreChange {
            membership: membership.clone(),
            bump_revision: options.bump_revision,
            mark_compacted: options.mark_compacted && keyspaces[place].kind == KeyspaceKind::Etcd,
        },
        keyspaces: records[1..]
            .iter()
            .filter(|_| place == 0)
            .cloned()
            .collect(),
        successors: successors(&source.members, &first.members),
    };
    let fill = |dir: &Path| -> Result<(), NodeError> {
        let peers = PeerBook::create(vfs, dir, &first.members)?;
        let others = records[1..].iter();
        peers.note_groups(others.map(|one| (GroupId(one.group), Some(GroupBootstrap::of(one)))))?;
        let mut log_options = LogOptions::new(dir.join("log"), identity.store);
        log_options.io = IoMode::Inline;
        let (log, _) = Log::open(SharedVfs::clone(vfs), log_options)?;
        let snapshots =
            SnapshotStore::open(SharedVfs::clone(vfs), dir.join("snap"), identity.store)?;
        snapshots.recover(&log)?;
        for (place, record) in records.iter().enumerate() {
            let (group, how) = (GroupId(record.group), GroupBootstrap::of(record));
            start_group(
                (&log, &snapshots),
                group,
                &how,
                keyspaces[place].applied,
                &mut |out| write(place, &new_cluster(place), dir, out),
            )?;
        }
        log.close()?;
        (source.add_files)(dir)?;
        history::restore(vfs.as_ref(), dir, source.retention)?;
        // The snapshots may hold anything that this version writes.
        Ok(identity.write_as(vfs.as_ref(), dir, FORMAT_VERSION)?)
    };
    match vfs.list(dir) {
        Ok(_) => fill_in_place(vfs, dir, &fill)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => fill_beside(vfs, dir, &fill)?,
        Err(error) => return Err(NodeError::io("cannot list", dir, error)),
    }
    Ok(identity)
}

/// A new member succeeds the old one of its name. If both clusters have one member, the names do not matter.
fn successors(former: &[(u64, &str)], members: &[InitialMember]) -> BTreeMap<u64, u64> {
    let is_single = former.len() == 1 && members.len() == 1;
    let pair = |&(id, name): &(u64, &str)| {
        let new = members.iter().find(|new| is_single || new.name == name)?;
        Some((id, new.id.0))
    };
    former.iter().filter_map(pair).collect()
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
    // Only one of two concurrent restores creates this file, and only that one may remove the directory's content.
    let claim = temporary.join("LOCK");
    if let Err(error) = vfs.open(&claim, OpenMode::CreateNew) {
        let _ = vfs.remove_dir(&temporary);
        return Err(NodeError::io("cannot create", &claim, error));
    }
    let renamed = fill(&temporary).and_then(|()| {
        sync_dir(vfs, &temporary)?;
        vfs.rename(&temporary, dir)
            .map_err(|error| NodeError::io("cannot rename the restored directory to", dir, error))
    });
    if renamed.is_err() {
        // If this fails too, the next restore names the directory.
        let _ = remove_tree(vfs, &temporary);
    }
    renamed?;
    sync_dir(vfs, &parent)
}

/// Removes a directory with its content, `LOCK` last.
fn remove_tree(vfs: &SharedVfs, dir: &Path) -> io::Result<()> {
    let (locks, others): (Vec<_>, Vec<_>) =
        vfs.list(dir)?.into_iter().partition(|name| name == "LOCK");
    for name in others.iter().chain(&locks) {
        let path = dir.join(name);
        vfs.remove(&path).or_else(|_| remove_tree(vfs, &path))?;
    }
    vfs.remove_dir(dir)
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

/// Starts a group's log after a state: the snapshot's file comes first, then the records that refer to it. It can be repeated after a crash.
pub fn start_group(
    (log, snapshots): (&Log, &SnapshotStore),
    group: GroupId,
    how: &GroupBootstrap,
    (index, term): (Index, Term),
    write: &mut dyn FnMut(&mut dyn Write) -> io::Result<()>,
) -> Result<(), NodeError> {
    let mut writer = snapshots.create(SnapshotMeta {
        group,
        creation: how.creation,
        index,
        term,
        membership: how.first.encode(),
    })?;
    write(&mut writer).map_err(NodeError::Backup)?;
    let pending = writer.finish()?;
    bootstrap_after(log, group, how.creation, &how.first, (index, term))?;
    // Nothing is older than it, so nothing is to be removed.
    Ok(snapshots.install(log, pending)?.retention?)
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use flotilla_keyspace::mvcc::BackupSource;
    use flotilla_proto::command::{Command, command::Op};
    use flotilla_proto::etcdserverpb::PutRequest;
    use prost::Message;
    use raft_log::vfs::SimFs;
    use raft_log::vfs::sim::{CrashKind, Fault};

    use super::*;
    use crate::config::{Config, Observers};
    use crate::driver::Local;

    fn backup() -> Vec<u8> {
        let dir = tempfile::tempdir().unwrap();
        let failed = Box::new(|error: &str| panic!("{error}"));
        let config = Config {
            alone: true,
            ..Config::new(dir.path())
        };
        let node = Local::open(&config, failed, &Observers::default()).unwrap();

        let op = Op::Put(PutRequest {
            key: "a".into(),
            ..PutRequest::default()
        });
        let command = Command::from(op).encode_to_vec();
        assert!(node.commit(DATA_GROUP, &command.into()).is_ok());
        let backup = node.default_keyspace().keyspace().store.backup().unwrap();
        let source = BackupSource {
            cluster: node.dir().identity.cluster,
            member: node.dir().identity.member.0,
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
        let format = crate::files::identity::read_format(vfs.as_ref(), dir).unwrap();
        assert_eq!(
            format,
            Some(FORMAT_VERSION),
            "an older version could open it"
        );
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

    fn options() -> RestoreOptions {
        let config = Config::new("data");
        RestoreOptions {
            data_dir: config.data_dir,
            name: config.name,
            initial: config.initial,
            initial_token: config.initial_token,
            peer_urls: config.peer_urls,
            check_hash: true,
            bump_revision: 0,
            mark_compacted: false,
        }
    }

    #[test]
    fn restore_to_a_new_directory_with_any_failed_write_leaves_nothing_and_can_be_run_again() {
        let (backup, options) = (backup(), options());
        let open =
            || -> io::Result<Box<dyn Read + Send>> { Ok(Box::new(Cursor::new(backup.clone()))) };
        let mut failures = 0;
        for pass in 0.. {
            let fs = SimFs::new(pass);
            let vfs = fs.shared();
            fs.fail_nth(Fault::Write, pass);
            if restore_backup(&vfs, &open, &options).is_err() {
                failures += 1;
                for dir in ["data", "./data.restoring"] {
                    let left = vfs.list(Path::new(dir));
                    assert!(left.is_err(), "{pass}: {dir} has {left:?}");
                }
                restore_backup(&vfs, &open, &options).unwrap();
            }
            if fs.planned(Fault::Write) > 0 {
                break;
            }
            assert!(is_restored(&vfs, &options.data_dir), "{pass}");
        }
        assert!(failures > 0);
    }

    #[test]
    fn restore_in_place_with_any_failed_write_or_sync_is_complete_or_reported_and_refused() {
        let (backup, options) = (backup(), options());
        let open =
            || -> io::Result<Box<dyn Read + Send>> { Ok(Box::new(Cursor::new(backup.clone()))) };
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
