//! The files of a data directory by name and size: segments of the log, snapshots, and all that the engine has.
//!
//! It opens no file. What the files hold is for `flotilla log show`.
#![expect(
    clippy::disallowed_methods,
    reason = "it lists names and sizes for people, beside the log and the engine, which own the files"
)]

use std::fs::{Metadata, read_dir};
use std::path::Path;
use std::time::SystemTime;

use raft_log::sort::ColdSort;
use serde::Serialize;

/// Files of a kind that are told one by one, the newest.
const TOLD_MAX: usize = 50;
/// Files that are looked at: more take too long for a page.
const LOOKED_AT_MAX: usize = 20_000;

/// What there is. Files that come and go meanwhile may be missing.
#[derive(Debug, Default, Serialize)]
pub(super) struct Files {
    segments: Vec<File>,
    segment_count: usize,
    log_bytes: u64,
    snapshots: Vec<File>,
    snapshot_count: usize,
    snapshot_bytes: u64,
    engine_bytes: u64,
}

#[derive(Debug, Serialize)]
struct File {
    name: String,
    bytes: u64,
    /// In seconds since 1970.
    changed: u64,
}

/// Lists the files of a data directory.
pub(super) fn look(data_dir: &Path) -> Files {
    let (segments, segment_count, log_bytes) = newest(&data_dir.join("log"), ".seg");
    let (snapshots, snapshot_count, snapshot_bytes) = newest(&data_dir.join("snap"), ".snap");
    let engine = below(&data_dir.join("engine"));
    Files {
        segments,
        segment_count,
        log_bytes,
        snapshots,
        snapshot_count,
        snapshot_bytes,
        engine_bytes: engine.iter().map(|file| file.bytes).sum(),
    }
}

/// The newest files with this end of their names, how many there are, and the bytes of all.
fn newest(folder: &Path, end: &str) -> (Vec<File>, usize, u64) {
    let mut files = below(folder);
    files.retain(|file| file.name.ends_with(end));
    let (count, bytes) = (files.len(), files.iter().map(|file| file.bytes).sum());
    files.cold_sort_by(|one, other| (other.changed, &other.name).cmp(&(one.changed, &one.name)));
    files.truncate(TOLD_MAX);
    (files, count, bytes)
}

/// All files below a folder.
fn below(folder: &Path) -> Vec<File> {
    let (mut files, mut folders) = (Vec::new(), vec![folder.to_owned()]);
    while let Some(folder) = folders.pop() {
        for entry in read_dir(folder).into_iter().flatten().flatten() {
            let Ok(found) = entry.metadata() else {
                continue; // removed meanwhile
            };
            if files.len() + folders.len() == LOOKED_AT_MAX {
                return files;
            }
            match found.is_dir() {
                true => folders.push(entry.path()),
                false => files.push(File {
                    name: entry.file_name().to_string_lossy().into_owned(),
                    bytes: found.len(),
                    changed: seconds(&found),
                }),
            }
        }
    }
    files
}

fn seconds(found: &Metadata) -> u64 {
    let changed = found.modified().ok();
    let changed = changed.and_then(|at| at.duration_since(SystemTime::UNIX_EPOCH).ok());
    changed.map_or(0, |since| since.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_told_by_kind_and_all_of_them_are_counted() {
        let data = tempfile::tempdir().unwrap();
        let write = |path: &str, bytes: usize| {
            let path = data.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, vec![0; bytes]).unwrap();
        };
        for number in 0..TOLD_MAX + 10 {
            write(&format!("log/{number:016x}.seg"), 100);
        }
        write("log/votes", 7);
        write("engine/tables/1", 30);
        write("engine/manifest", 3);
        write("snap/NUMBER", 9);
        write("snap/group-1/snap-1.snap", 50);
        let found = look(data.path());
        assert_eq!(
            (found.segments.len(), found.segment_count),
            (TOLD_MAX, TOLD_MAX + 10)
        );
        assert_eq!(found.log_bytes, 100 * (TOLD_MAX as u64 + 10));
        assert_eq!((found.engine_bytes, found.snapshot_bytes), (33, 50));
        let none = look(&data.path().join("nothing"));
        assert_eq!((none.segment_count, none.engine_bytes), (0, 0));
    }
}
