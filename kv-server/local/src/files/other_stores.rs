//! Recognises the directories of other embedded stores by the names of their files.

use std::io::ErrorKind;
use std::path::Path;

use raft_log::vfs::Vfs;

/// Embedded stores, each with names that its directory has all of. A final `*` matches any text.
const LIBRARIES: [(&str, &[&str]); 9] = [
    ("fjall", &["version", "keyspaces"]),
    ("fjall", &["version", "partitions"]),
    ("sled", &["conf", "db"]),
    ("sled", &["DO_NOT_PUT_YOUR_FILES_HERE"]),
    ("LMDB", &["data.mdb"]),
    ("libmdbx", &["mdbx.dat"]),
    ("RocksDB or LevelDB", &["CURRENT", "MANIFEST-*"]),
    ("Pebble", &["marker.manifest.*"]),
    ("Badger", &["KEYREGISTRY", "MANIFEST"]),
];

pub(super) fn has(names: &[String], wanted: &str) -> bool {
    match wanted.strip_suffix('*') {
        Some(start) => names.iter().any(|name| name.starts_with(start)),
        None => names.iter().any(|name| name == wanted),
    }
}

/// The embedded store whose directory has these names.
pub(super) fn library(top: &[String]) -> Option<&'static str> {
    let has_all = |files: &[&str]| files.iter().all(|file| has(top, file));
    let found = LIBRARIES.into_iter().find(|(_, files)| has_all(files));
    found.map(|(name, _)| name)
}

/// Whether a path is a file, or the directory of a store that may have an `IDENTITY` of its own, as RocksDB has.
pub(super) fn is_foreign(vfs: &dyn Vfs, dir: &Path) -> bool {
    match vfs.list(dir) {
        Ok(top) => library(&top).is_some() && !has(&top, "log"),
        Err(error) => error.kind() == ErrorKind::NotADirectory,
    }
}
