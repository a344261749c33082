//! Disk space that is reserved for removals and merges on a full disk.
//!
//! A full disk is emptied by removals. These have to be flushed first, behind the memtables that wait already, and merged tables
//! stand beside the old ones until their commit. So a file takes an eighth of what the tables take, 24 to 256 MiB. It is
//! emptied when keys are deleted or space is reclaimed while the disk is full; until there is room for it again no more data should
//! come. The empty file says so to the next start. A small store has one only on a tight disk; see `space`. A file system that cannot
//! allocate without writing has none. One whose allocations take no space, such as ZFS, gets up to 24 MiB of incompressible bytes.
//!
//! During a burst of writes the file grows to hold two full memtables and a merge step. On a tight disk the memtables are small instead.
//!
//! A start also takes a disk for full that has no room for a flush. The flush that found none before may not come for long.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft_log::vfs::{OpenMode, VfsFile};
use xxhash_rust::xxh3::xxh3_64;

use super::files::Files;
use crate::Trouble;

/// The part of the tables' size that is kept back, and its bounds.
const SHARE: u64 = 8;
const BYTES_MIN: u64 = 24 << 20;
const BYTES_MAX: u64 = 256 << 20;
/// Tables of fewer bytes need none.
const TABLES_MIN: u64 = 32 << 20;
/// It does not grow by less.
pub(super) const STEP_BYTES: u64 = 4 << 20;
/// A file whose blocks fall short of its length by more is sparse.
const HOLE_BYTES: u64 = 1 << 20;
const WRITE_BYTES: usize = 256 << 10;

/// The file's name in the engine's directory.
pub const RESERVE: &str = "reserve";

pub(super) struct Reserve {
    files: Arc<Files>,
    path: PathBuf,
    bytes: u64,
    is_released: bool,
    /// The disk had no room for a flush when the engine was opened, and had none since.
    is_full: bool,
    /// The file system cannot.
    is_impossible: bool,
    /// The file system reports success for allocations that take no space.
    is_sparse: bool,
    /// The disk has refused the last allocation although it reported enough free space.
    is_refused: bool,
}

impl Reserve {
    pub(super) fn of(dir: &Path, files: &Arc<Files>) -> Self {
        let path = dir.join(RESERVE);
        let sizes = (files.vfs.open(&path, OpenMode::Read))
            .and_then(|file| Ok((file.len()?, file.allocated_bytes()?)))
            .ok();
        // A copy of the directory may have holes too.
        let solid = sizes.filter(|(len, allocated)| allocated + HOLE_BYTES >= *len);
        Self {
            bytes: solid.map_or(0, |(len, _)| len),
            is_released: sizes.is_some_and(|(len, _)| len == 0),
            is_full: files.lacks(files.options.small_memtable_bytes()),
            files: Arc::clone(files),
            is_impossible: false,
            is_sparse: false,
            is_refused: false,
            path,
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn is_kept(&self) -> bool {
        self.bytes > 0
    }

    /// True from a release until there is room for as much again, and from a start on a full disk until there is room for a flush.
    pub(super) fn is_awaited(&self) -> bool {
        self.is_released || self.is_full
    }

    /// The free bytes with which [`Self::keep`] ends the wait, if it is awaited.
    pub(super) fn awaited_bytes(&self, tables_bytes: u64) -> Option<u64> {
        let for_flush = u64::from(self.is_full) * self.files.options.small_memtable_bytes();
        let needed = match self.is_refused {
            true => u64::MAX,
            false => for_flush.max(2 * self.limited(share(tables_bytes))),
        };
        self.is_awaited().then_some(needed)
    }

    fn limited(&self, wanted: u64) -> u64 {
        match self.is_sparse {
            true => wanted.min(BYTES_MIN.max(self.bytes)),
            false => wanted,
        }
    }

    /// Extends the file, and returns the bytes that it then holds.
    fn grow(&mut self, file: &dyn VfsFile, wanted: u64) -> io::Result<u64> {
        if !self.is_sparse {
            file.allocate(wanted)?;
            if file.allocated_bytes()? + HOLE_BYTES >= wanted {
                return Ok(wanted);
            }
            tracing::warn!(path = %self.path.display(), "this file system cannot allocate space ahead: writing a reserve of at most 24 MiB instead");
            self.is_sparse = true;
        }
        let wanted = self.limited(wanted);
        file.set_len(wanted)?;
        // Such file systems compress or deduplicate, so no two blocks may be alike.
        let mut noise = vec![0; WRITE_BYTES];
        for at in (self.bytes..wanted).step_by(WRITE_BYTES) {
            for (number, word) in (at..).zip(noise.chunks_exact_mut(8)) {
                word.copy_from_slice(&xxh3_64(&number.to_le_bytes()).to_le_bytes());
            }
            let len = (wanted - at).min(WRITE_BYTES as u64);
            file.write_all_at(&noise[..len as usize], at)?;
        }
        file.sync_data().map(|()| wanted)
    }

    /// Keeps back what tables of so many bytes ask for, if the disk has twice as much. A small store keeps up to `small_bytes`.
    pub(super) fn keep(&mut self, tables_bytes: u64, small_bytes: u64) {
        let wanted = self.limited(share(tables_bytes).max(small_bytes.min(BYTES_MIN)));
        if wanted == 0 && self.is_kept() {
            self.release();
        }
        self.is_full = self.is_full && self.files.lacks(self.files.options.small_memtable_bytes());
        let missing = wanted.saturating_sub(self.bytes);
        if missing < STEP_BYTES || self.is_impossible {
            if self.is_released {
                self.end_release();
            }
            return;
        }
        if self.files.lacks(2 * missing) {
            return;
        }
        let grown = self.open().and_then(|file| self.grow(&*file, wanted));
        self.is_refused = grown.is_err();
        let error = match grown {
            Ok(bytes) => {
                (self.bytes, self.is_released) = (bytes, false);
                return;
            }
            Err(error) => error,
        };
        // Part of it may be there.
        self.empty();
        self.is_impossible = Trouble::of(&error) == Trouble::Final;
        if self.is_impossible || !self.is_released {
            self.end_release();
        }
    }

    /// Grows a reserve for a burst of writes, or shrinks it to the share of the tables.
    pub(super) fn fit(&mut self, tables_bytes: u64, is_burst: bool) {
        let options = &self.files.options;
        let for_burst =
            (options.memtable_bytes.saturating_add(options.table_bytes)).saturating_mul(2);
        let wanted = share(tables_bytes)
            .max(BYTES_MIN)
            .max(if is_burst { for_burst } else { 0 });
        let wanted = self.limited(wanted);
        let grows = is_burst && self.is_kept() && wanted >= self.bytes + STEP_BYTES;
        // During a burst the tables shrink with each merge, and grow again.
        let shrinks = !is_burst && wanted + STEP_BYTES <= self.bytes;
        if !shrinks && (!grows || self.files.lacks(wanted.saturating_mul(2))) {
            return;
        }
        let resized = self.open().and_then(|file| match shrinks {
            true => file.set_len(wanted).map(|()| wanted),
            false => self
                .grow(&*file, wanted)
                .or_else(|error| file.set_len(self.bytes).and(Err(error))),
        });
        match resized {
            Ok(bytes) => self.bytes = bytes,
            Err(error) => {
                tracing::warn!(%error, "cannot resize the reserve; retrying after the next flush")
            }
        }
    }

    /// Gives it back to the disk.
    pub(super) fn release(&mut self) {
        self.empty();
        self.is_released = true;
    }

    /// Says that a flush has found room.
    pub(super) fn end_full(&mut self) {
        self.is_full = false;
    }

    fn open(&self) -> io::Result<Box<dyn VfsFile>> {
        match self.files.vfs.open(&self.path, OpenMode::ReadWrite) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.files.vfs.open(&self.path, OpenMode::CreateNew)
            }
            opened => opened,
        }
    }

    fn empty(&mut self) {
        let emptied = self
            .files
            .vfs
            .open(&self.path, OpenMode::ReadWrite)
            .and_then(|file| file.set_len(0));
        if emptied.is_err() {
            // The space matters more than the sign. If the file cannot be removed, the next open finds it.
            let _ = self.files.vfs.remove(&self.path);
        }
        self.bytes = 0;
    }

    fn end_release(&mut self) {
        self.is_released = false;
        if self.bytes == 0 {
            // Where it stays, the next start looks for room once more.
            let _ = self.files.vfs.remove(&self.path);
        }
    }
}

/// The bytes that are kept back beside tables of so many.
fn share(tables_bytes: u64) -> u64 {
    match tables_bytes {
        0..TABLES_MIN => 0,
        _ => (tables_bytes / SHARE).clamp(BYTES_MIN, BYTES_MAX),
    }
}

#[cfg(test)]
mod tests {
    use raft_log::vfs::{Hooks, RealFs, Vfs};

    use super::super::LsmOptions;
    use super::*;

    fn open(dir: &Path, memtable_bytes: u64) -> Reserve {
        let options = LsmOptions {
            memtable_bytes,
            table_bytes: memtable_bytes,
            ..LsmOptions::default()
        };
        Reserve::of(
            dir,
            &Files::new(Arc::new(RealFs::new()), dir.to_owned(), options),
        )
    }

    #[test]
    fn reserve_follows_the_tables_and_is_found_again() {
        let dir = tempfile::tempdir().unwrap();
        let of = |flush_bytes| open(dir.path(), flush_bytes);
        let mut reserve = of(1);
        assert!(!reserve.is_awaited());
        reserve.keep(TABLES_MIN - 1, 0);
        assert!(!reserve.is_kept(), "a small store has none");
        reserve.keep(TABLES_MIN, 0);
        assert!(of(1).is_kept() && !of(1).is_awaited());
        reserve.release();
        assert!(reserve.is_awaited());
        let mut reserve = of(1);
        assert!(!reserve.is_kept());
        assert!(reserve.is_awaited(), "a restart forgets no release");
        for is_released in [true, false] {
            reserve.keep(TABLES_MIN, 0);
            assert!(reserve.is_kept() && !reserve.is_awaited());
            if is_released {
                reserve.release();
            }
            reserve.keep(0, 0);
            assert!(!reserve.is_awaited() && !of(1).is_awaited());
            assert!(!dir.path().join(RESERVE).exists(), "the data is gone");
        }
    }

    /// Allocates as ZFS does.
    #[derive(Clone, Debug)]
    struct Sparse(RealFs);

    impl Hooks for Sparse {
        fn inner(&self) -> &dyn Vfs {
            &self.0
        }

        fn on_allocate(&self, file: &dyn VfsFile, len: u64) -> io::Result<()> {
            file.set_len(len)
        }
    }

    #[test]
    fn reserve_counts_only_bytes_that_take_space() {
        let dir = tempfile::tempdir().unwrap();
        let (vfs, path) = (Arc::new(Sparse(RealFs::new())), dir.path().join(RESERVE));
        let file = vfs.open(&path, OpenMode::CreateNew).unwrap();
        file.allocate(BYTES_MAX).unwrap();
        let files = Files::new(vfs, dir.path().to_owned(), LsmOptions::default());
        for is_first in [true, false] {
            let mut reserve = Reserve::of(dir.path(), &files);
            assert!(reserve.is_kept() != is_first && !reserve.is_awaited());
            reserve.keep(SHARE * BYTES_MAX, 0);
            reserve.fit(SHARE * BYTES_MAX, true);
            assert_eq!([reserve.bytes(), file.len().unwrap()], [BYTES_MIN; 2]);
            assert!(file.allocated_bytes().unwrap() >= BYTES_MIN);
        }
    }

    #[test]
    fn reserve_holds_two_memtables_and_a_merge_step_during_a_burst() {
        let dir = tempfile::tempdir().unwrap();
        let mut reserve = open(dir.path(), 10 << 20);
        reserve.keep(TABLES_MIN, 0);
        for (is_burst, bytes) in [(true, 40 << 20), (false, BYTES_MIN)] {
            reserve.fit(TABLES_MIN, is_burst);
            assert_eq!(
                (reserve.bytes(), open(dir.path(), 1).bytes()),
                (bytes, bytes)
            );
        }
        reserve.release();
        reserve.fit(TABLES_MIN, true);
        assert!(!reserve.is_kept());
    }

    #[test]
    fn start_without_room_for_a_flush_is_one_on_a_full_disk_until_a_flush_works() {
        let dir = tempfile::tempdir().unwrap();
        let mut reserve = open(dir.path(), u64::MAX);
        reserve.keep(0, 0);
        assert!(reserve.is_awaited());
        reserve.end_full();
        reserve.keep(0, 0);
        assert!(!reserve.is_awaited());
    }
}
