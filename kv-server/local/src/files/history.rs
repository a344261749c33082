//! How much history a data directory keeps: the file `HISTORY`, which the library writes. A server obeys it unless its flags say
//! otherwise, and passes it on to its backups.

use std::path::Path;

use flotilla_keyspace::mvcc::Retention;
use raft_log::vfs::{SharedVfs, Vfs};

use crate::error::NodeError;
use crate::files::identity::{Identity, IdentityError};
use crate::files::text;
use crate::files::vacancy::has_files;

const FILE_NAME: &str = "HISTORY";
const KIND: &str = "flotilla-history";
const FILE_BYTES_MAX: u64 = 4096;

/// A number of revisions, where 0 means all.
fn of_revisions(kept: i64) -> Retention {
    match kept {
        0 => Retention::All,
        kept => Retention::Revisions(kept),
    }
}

/// The retention as the file states it.
#[must_use]
pub fn to_line(kept: Retention) -> String {
    match kept {
        Retention::All => "revisions 0".to_owned(),
        Retention::Revisions(revisions) => format!("revisions {revisions}"),
        Retention::Bytes(bytes) => format!("bytes {bytes}"),
    }
}

/// The inverse of [`to_line`].
#[must_use]
pub fn from_line(line: &str) -> Option<Retention> {
    match line.split_once(' ')? {
        ("revisions", kept) => kept
            .parse()
            .ok()
            .filter(|kept| *kept >= 0)
            .map(of_revisions),
        ("bytes", kept) => kept.parse().ok().map(Retention::Bytes),
        _ => None,
    }
}

/// The retention that a server finds. A damaged file counts as no limit, so the server starts and removes nothing.
pub(crate) fn of_server(vfs: &dyn Vfs, dir: &Path) -> Option<Retention> {
    read(vfs, dir).unwrap_or_else(|error| {
        tracing::warn!(%error, "the server and its backups lack the library's limit on history; stop the server, delete the file, and set `Options::history` again");
        Some(Retention::All)
    })
}

/// The retention that keeps history below a bound. History grows by a quarter between two compactions.
pub fn within(bound: u64) -> Retention {
    Retention::Bytes(bound / 4 * 3)
}

/// Records the retention of a backup in a directory that is being restored, and has no such file.
pub fn restore(vfs: &dyn Vfs, dir: &Path, kept: Retention) -> Result<(), IdentityError> {
    match kept {
        Retention::All => Ok(()),
        kept => write(vfs, dir, kept),
    }
}

/// None for a directory without the file.
///
/// # Errors
/// The file cannot be read, or is damaged.
fn read(vfs: &dyn Vfs, dir: &Path) -> Result<Option<Retention>, IdentityError> {
    let path = dir.join(FILE_NAME);
    let Some(content) = text::read(vfs, &path, FILE_BYTES_MAX)? else {
        return Ok(None);
    };
    let lines = text::unseal(&content, KIND, &path)?;
    let kept = lines.lines().find_map(from_line);
    let expected = "expected a line `revisions <number>` or `bytes <number>`";
    let damaged = || text::damaged(&path, expected.to_owned());
    kept.map(Some).ok_or_else(damaged)
}

/// Replaces the file durably.
///
/// # Errors
/// The file cannot be written.
fn write(vfs: &dyn Vfs, dir: &Path, kept: Retention) -> Result<(), IdentityError> {
    let text = text::seal(KIND, &(to_line(kept) + "\n"));
    text::write(vfs, dir, FILE_NAME, &text)
}

/// The history that a program asks for.
#[derive(Clone, Copy, Debug)]
pub struct HistoryConfig {
    /// None for as much as the directory is known to keep.
    pub retention: Option<Retention>,
    /// For a directory that is created.
    pub of_new: Retention,
}

impl HistoryConfig {
    /// Revisions to keep. A directory without a member notes them at once: a crash leaves no database, or one that knows them.
    pub fn settle(self, vfs: &SharedVfs, dir: &Path) -> Result<Retention, NodeError> {
        let known = read(vfs.as_ref(), dir)?;
        let is_new =
            Identity::read(vfs.as_ref(), dir)?.is_none() && !has_files(vfs, &dir.join("log"))?;
        let of_new = is_new.then_some(self.of_new);
        let kept = self
            .retention
            .or(of_new)
            .or(known)
            .unwrap_or(Retention::All);
        if is_new && known != Some(kept) {
            write(vfs.as_ref(), dir, kept)?;
        }
        Ok(kept)
    }

    /// Notes what was asked for, once nothing can refuse the start any more.
    pub fn note(self, vfs: &SharedVfs, dir: &Path, kept: Retention) -> Result<(), NodeError> {
        if self.retention.is_some() && read(vfs.as_ref(), dir)? != Some(kept) {
            write(vfs.as_ref(), dir, kept)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use raft_log::vfs::SimFs;

    use super::*;

    #[test]
    fn what_is_kept_reads_back_and_damage_is_told() {
        let (fs, dir) = (SimFs::new(1), Path::new(""));
        assert_eq!(read(&fs, dir).unwrap(), None);
        let revisions = [0, 10_000, i64::MAX].map(of_revisions);
        let all = [revisions, [0, 1, u64::MAX].map(Retention::Bytes)].concat();
        for kept in all {
            write(&fs, dir, kept).unwrap();
            assert_eq!(read(&fs, dir).unwrap(), Some(kept));
        }
        for bad in ["revisions -1\n", "revisions x\n", "bytes -1\n", ""] {
            text::write(&fs, dir, FILE_NAME, &text::seal(KIND, bad)).unwrap();
            let error = read(&fs, dir).unwrap_err();
            assert!(error.to_string().contains("HISTORY"), "{error}");
        }
    }
}
