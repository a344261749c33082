//! Finds and reads the files of a configuration.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use super::Error;
use raft_log::sort::ColdSort;

/// Bytes of a file. Real ones have a few thousand.
const BYTES_MAX: u64 = 16 << 20;

fn wrong(path: &Path, why: impl ToString) -> Error {
    Error {
        path: path.to_owned(),
        why: why.to_string(),
    }
}

/// The files that a path stands for. Directories in a directory are left out, as Consul does. `takes_all` selects
/// the files of a directory whatever their extension is.
pub(super) fn files(path: &Path, takes_all: bool) -> Result<Vec<PathBuf>, Error> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    #[expect(
        clippy::disallowed_methods,
        reason = "users' own files, not those of the log"
    )]
    let entries = fs::read_dir(path).map_err(|error| wrong(path, error))?;
    let paths = entries.map(|entry| entry.map(|entry| entry.path()));
    let paths: io::Result<Vec<PathBuf>> = paths.collect();
    let mut paths = paths.map_err(|error| wrong(path, error))?;
    let is_one = |path: &PathBuf| {
        let extension = path.extension().unwrap_or_default();
        (takes_all || extension == "json" || extension == "hcl") && !path.is_dir()
    };
    paths.retain(is_one);
    paths.cold_sort();
    Ok(paths)
}

/// The text of a file.
pub(super) fn content(path: &Path) -> Result<String, Error> {
    #[expect(
        clippy::disallowed_methods,
        reason = "users' own files, not those of the log"
    )]
    let file = File::open(path).map_err(|error| wrong(path, error))?;
    let mut bytes = Vec::new();
    let read = file.take(BYTES_MAX + 1).read_to_end(&mut bytes);
    read.map_err(|error| wrong(path, error))?;
    if bytes.len() as u64 > BYTES_MAX {
        return Err(wrong(path, format!("larger than {BYTES_MAX} bytes")));
    }
    multiraft::text::decode(&bytes).map_err(|why| wrong(path, why))
}
