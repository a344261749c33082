//! Decides whether a directory is free for a new member. A first start and a restore use the same rule.
//!
//! A directory is free unless it holds the data of Flotilla, etcd or Consul, or an interrupted restore. Any other file only causes a
//! warning. Clients of a server that started beside etcd's or Consul's data would see an empty store without access control.

use std::io::ErrorKind;
use std::path::Path;

use raft_log::vfs::SharedVfs;
use tracing::warn;

use crate::error::NodeError;

/// Exists while a restore writes into a directory that existed before.
pub(crate) const RESTORING: &str = "RESTORING";
/// Exists while a server waits to form or join a cluster.
pub(crate) const FORMING: &str = "FORMING";
/// The start of the name of a folder with the data of a member that has left its cluster.
pub(crate) const LEFT: &str = "left-";
const IDENTITY: &str = "IDENTITY";

/// Names that need no warning: what a failed first start leaves behind, and what a new file system has.
const EXPECTED: [&str; 12] = [
    "EVENTS",
    FORMING,
    "FORMING.tmp",
    "HISTORY",
    "HISTORY.tmp",
    "IDENTITY.tmp",
    "LOCK",
    "PEERS",
    "PEERS.tmp",
    "fixtures",
    "log",
    "lost+found",
];
/// The most names that a warning lists.
const LISTED_MAX: usize = 8;

/// A program that Flotilla replaces, and on whose directory it cannot run.
#[derive(Clone, Copy, Debug)]
enum Program {
    Etcd,
    Consul,
}

impl Program {
    fn name(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::Consul => "Consul",
        }
    }

    fn advice(self) -> &'static str {
        match self {
            Self::Etcd => {
                "import etcd's snapshot or its file `member/snap/db` with `flotilla snapshot restore`; see \"Moving from etcd\" in docs/manual/migrate.md"
            }
            Self::Consul => {
                "copy the keys with `consul kv export` and `consul kv import`, and register the services again; see docs/manual/migrate.md"
            }
        }
    }
}

/// The names in a directory. A path that is missing or is a file has none.
fn names(vfs: &SharedVfs, dir: &Path) -> Result<Vec<String>, NodeError> {
    match vfs.list(dir) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(Vec::new())
        }
        listed => listed.map_err(|error| NodeError::io("cannot list", dir, error)),
    }
}

fn has(names: &[String], wanted: &str) -> bool {
    names.iter().any(|name| name == wanted)
}

/// The program whose data a directory holds. `top` has the names in the directory.
fn program(vfs: &SharedVfs, dir: &Path, top: &[String]) -> Result<Option<Program>, NodeError> {
    let inside = |folder: &str| match has(top, folder) {
        true => names(vfs, &dir.join(folder)),
        false => Ok(Vec::new()),
    };
    // `--wal-dir` moves `wal` elsewhere. The second case is etcd's folder `member` itself.
    let member = inside("member")?;
    if has(&member, "wal") || has(&member, "snap") || has(&inside("snap")?, "db") {
        return Ok(Some(Program::Etcd));
    }
    let raft = inside("raft")?;
    let is_server = has(&raft, "raft.db") || has(&raft, "wal");
    // A client agent has no Raft log, but it stores its registrations.
    let is_agent =
        has(top, "node-id") && !(inside("services")?.is_empty() && inside("checks")?.is_empty());
    Ok((is_server || is_agent).then_some(Program::Consul))
}

/// Refuses the data directory of etcd or Consul, unless it also belongs to a member. It writes nothing, so call it before taking the lock.
pub(crate) fn refuse_other_programs(vfs: &SharedVfs, dir: &Path) -> Result<(), NodeError> {
    let top = names(vfs, dir)?;
    let found = program(vfs, dir, &top);
    if has(&top, IDENTITY) {
        // The member must start even if it cannot read the other program's folders.
        if let Ok(Some(program)) = found {
            warn!(
                "{} also holds data of {}, which this member does not serve: {}",
                dir.display(),
                program.name(),
                program.advice()
            );
        }
        return Ok(());
    }
    let Some(program) = found? else {
        return Ok(());
    };
    Err(NodeError::Initial(format!(
        "{} is a data directory of {}, on which Flotilla cannot run: use another directory, and {}",
        dir.display(),
        program.name(),
        program.advice()
    )))
}

/// Checks that a directory without an identity is free, and warns of unrelated files in it.
pub(crate) fn check_free(vfs: &SharedVfs, dir: &Path) -> Result<(), NodeError> {
    let mut top = names(vfs, dir)?;
    refuse_interrupted_restore(dir, &top)?;
    if has(&top, "log") && !names(vfs, &dir.join("log"))?.is_empty() {
        return Err(NodeError::NoIdentity {
            dir: dir.to_owned(),
        });
    }
    top.retain(|name| !EXPECTED.contains(&name.as_str()) && !name.starts_with(LEFT));
    if !top.is_empty() {
        warn!(
            count = top.len(),
            names = ?&top[..top.len().min(LISTED_MAX)],
            "creating a store in {}, which holds unrelated files; check that this is the right directory",
            dir.display()
        );
    }
    Ok(())
}

/// Refuses a directory in which a restore would overwrite a member's files, or mix its own with them.
pub(crate) fn refuse_member_files(vfs: &SharedVfs, dir: &Path) -> Result<(), NodeError> {
    let top = names(vfs, dir)?;
    let used = |name: &str| {
        Err(NodeError::Initial(format!(
            "data-dir {:?} not empty or could not be read: it holds `{name}`; restore into another directory",
            dir.display()
        )))
    };
    if let Some(file) = [IDENTITY, "RECOVERY"].iter().find(|file| has(&top, file)) {
        return used(file);
    }
    refuse_interrupted_restore(dir, &top)?;
    for folder in ["log", "snap", "engine"] {
        if has(&top, folder) && !names(vfs, &dir.join(folder))?.is_empty() {
            return used(folder);
        }
    }
    Ok(())
}

fn refuse_interrupted_restore(dir: &Path, top: &[String]) -> Result<(), NodeError> {
    if !has(top, RESTORING) {
        return Ok(());
    }
    Err(NodeError::Initial(format!(
        "{} holds an interrupted restore: remove `log`, `snap` and `{RESTORING}` from it, and restore the backup again",
        dir.display()
    )))
}

/// Removes the marker of a restore that crashed after it wrote the identity. Left in place, it could later pass a member's data off as an
/// interrupted restore.
pub(crate) fn finish_restore(vfs: &SharedVfs, dir: &Path) -> Result<(), NodeError> {
    if !has(&names(vfs, dir)?, RESTORING) {
        return Ok(());
    }
    let marker = dir.join(RESTORING);
    vfs.remove(&marker)
        .map_err(|error| NodeError::io("cannot remove", &marker, error))
}

/// Removes the file `FORMING` once the directory has an identity, before the member votes. If it outlived the log, the server would start
/// again as the same founder.
pub(crate) fn finish_forming(vfs: &SharedVfs, dir: &Path) -> Result<(), NodeError> {
    if !has(&names(vfs, dir)?, FORMING) {
        return Ok(());
    }
    let file = dir.join(FORMING);
    let removed = vfs.remove(&file).and_then(|()| vfs.sync_dir(dir));
    removed.map_err(|error| NodeError::io("cannot remove", &file, error))
}
