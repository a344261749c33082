//! Decides whether a directory is free for a new member. A first start and a restore use the same rule.
//!
//! A directory is free unless it holds the data of Flotilla or another store, or an interrupted restore. Any other file only causes a
//! warning. Clients of a server that started beside another store's data would see an empty store without access control.

use std::io::ErrorKind;
use std::path::Path;

use raft_log::vfs::{OpenMode, SharedVfs};
use tracing::warn;

use crate::error::NodeError;
use crate::files::other_stores::{has, library};

/// Exists while a restore writes into a directory that existed before.
pub(crate) const RESTORING: &str = "RESTORING";
/// Exists while the library creates the directory.
pub(super) const CREATING: &str = "CREATING";
/// Exists while a server waits to form or join a cluster.
pub const FORMING: &str = "FORMING";
/// The start of the name of a folder with the data of a member that has left its cluster.
pub const LEFT: &str = "left-";
const IDENTITY: &str = "IDENTITY";

/// Names that need no warning: what a failed first start leaves behind, and what a new file system has.
const EXPECTED: [&str; 13] = [
    CREATING,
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

/// A store on whose directory Flotilla cannot run.
#[derive(Clone, Copy, Debug)]
struct Program {
    name: &'static str,
    advice: &'static str,
}

const ETCD: Program = Program {
    name: "etcd",
    advice: "import etcd's snapshot or its file `member/snap/db` with `flotilla snapshot restore`; see \"Moving from etcd\" in docs/manual/migrate.md",
};
const CONSUL: Program = Program {
    name: "Consul",
    advice: "copy the keys with `consul kv export` and `consul kv import`, and register the services again; see docs/manual/migrate.md",
};
const POSTGRESQL: Program = Program {
    name: "PostgreSQL",
    advice: "copy the databases with `pg_dump`; see docs/manual/migrate.md",
};

const COPY_ROWS: &str = "copy the rows; see docs/manual/switch.md";

/// The names in a directory. A path that is missing or is a file has none.
pub(super) fn names(vfs: &SharedVfs, dir: &Path) -> Result<Vec<String>, NodeError> {
    match vfs.list(dir) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(Vec::new())
        }
        listed => listed.map_err(|error| NodeError::io("cannot list", dir, error)),
    }
}

/// Whether a directory exists and is not empty.
pub fn has_files(vfs: &SharedVfs, dir: &Path) -> Result<bool, NodeError> {
    match vfs.list(dir) {
        Ok(names) => Ok(!names.is_empty()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(NodeError::io("cannot list", dir, error)),
    }
}

/// The program whose data a directory holds. `top` has the names in the directory.
fn program(vfs: &SharedVfs, dir: &Path, top: &[String]) -> Result<Option<Program>, NodeError> {
    if let Some(name) = library(top) {
        let advice = COPY_ROWS;
        return Ok(Some(Program { name, advice }));
    }
    if has(top, "PG_VERSION") {
        return Ok(Some(POSTGRESQL));
    }
    let inside = |folder: &str| match has(top, folder) {
        true => names(vfs, &dir.join(folder)),
        false => Ok(Vec::new()),
    };
    // `--wal-dir` moves `wal` elsewhere. The second case is etcd's folder `member` itself.
    let member = inside("member")?;
    if has(&member, "wal") || has(&member, "snap") || has(&inside("snap")?, "db") {
        return Ok(Some(ETCD));
    }
    let raft = inside("raft")?;
    let is_server = has(&raft, "raft.db") || has(&raft, "wal");
    // A client agent has no Raft log, but it stores its registrations.
    let is_agent =
        has(top, "node-id") && !(inside("services")?.is_empty() && inside("checks")?.is_empty());
    Ok((is_server || is_agent).then_some(CONSUL))
}

/// Refuses the data directory of another store, unless it also belongs to a member. It writes nothing, so call it before taking the lock.
pub fn refuse_other_programs(vfs: &SharedVfs, dir: &Path) -> Result<(), NodeError> {
    let top = names(vfs, dir)?;
    let found = program(vfs, dir, &top);
    if has(&top, IDENTITY) && (library(&top).is_none() || has(&top, "log")) {
        // The member must start even if it cannot read the other program's folders.
        if let Ok(Some(program)) = found {
            warn!(
                "{} also holds data of {}, which this member does not serve: {}",
                dir.display(),
                program.name,
                program.advice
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
        program.name,
        program.advice
    )))
}

/// Creates a data directory unless it exists.
pub fn create(vfs: &SharedVfs, dir: &Path) -> Result<(), NodeError> {
    vfs.create_dir_all(dir).map_err(|error| match error.kind() {
        ErrorKind::NotADirectory if vfs.open(dir, OpenMode::Read).is_ok() => NodeError::Initial(format!(
            "{} is a file, but Flotilla needs a directory: use another path; if it is the file of a store such as redb, {COPY_ROWS}",
            dir.display()
        )),
        _ => NodeError::io("cannot create", dir, error),
    })
}

/// Checks that a directory without an identity is free, and warns of unrelated files in it.
pub fn check_free(vfs: &SharedVfs, dir: &Path) -> Result<(), NodeError> {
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
        "{} holds an interrupted restore: remove `log`, `snap`, `flotilla-replay-*` and `{RESTORING}` from it, and restore the backup again",
        dir.display()
    )))
}

/// Removes the marker of a restore that crashed after it wrote the identity. Left in place, it could later pass a member's data off as an
/// interrupted restore.
pub fn finish_restore(vfs: &SharedVfs, dir: &Path) -> Result<(), NodeError> {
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
