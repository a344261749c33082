//! The file system of Windows, by `std`.
//!
//! - A sync is `FlushFileBuffers`, which also flushes the drive's cache. A directory is flushed in the same way.
//! - Files are closed for a rename or a removal. No other program can remove a file that is open for writing.
//! - The end of a lock closes the files below its directory, also if the program still has a closed log or database.
//! - Virus scanners and indexers open new files for a moment, and may not share them. So opens, renames and removals are retried.
//! - New files inherit the access rights of their directory.
//!
//! So nothing is pinned or tracked.
#![expect(
    clippy::disallowed_methods,
    reason = "this is the module that all file access goes through, and it times its syncs"
)]

use std::fmt;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::windows::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::closing::ClosingFs;
use super::os::{self, cannot_have_changed, parent_of, retried};
use super::{Hooks, OpenMode, Vfs, VfsFile, VfsLock};
use crate::sort::ColdSort;

/// Without `FILE_SHARE_DELETE`, so that no other program can remove or move the file, or a directory above it.
const FILE_SHARE_READ_WRITE: u32 = 3;
/// `ERROR_INVALID_FUNCTION`, `ERROR_NOT_SUPPORTED` and `ERROR_INVALID_PARAMETER`.
const UNSUPPORTED: [i32; 3] = [1, 50, 87];
/// Lets `CreateFileW` open a directory.
const FILE_FLAG_BACKUP_SEMANTICS: u32 = 0x0200_0000;
/// A flush needs either right. Users have only the second in the root of a drive.
const FILE_ADD_FILE: u32 = 2;
const FILE_ADD_SUBDIRECTORY: u32 = 4;

/// Called after each successful [`VfsFile::sync_data`] with the time that it took, on the thread that synced.
pub type SyncObserver = Arc<dyn Fn(Duration) + Send + Sync>;

/// The file system of the operating system.
#[derive(Clone)]
pub struct RealFs {
    observer: Option<SyncObserver>,
    files: ClosingFs,
}

/// Options for a file that inherits the access rights of its directory.
#[must_use]
pub fn private_file() -> OpenOptions {
    OpenOptions::new()
}

/// Whether others than its owner may enter, list or change a directory.
///
/// # Errors
/// Always `Unsupported`: the standard library cannot read access control lists.
pub fn is_open_to_others(_dir: &Path) -> io::Result<bool> {
    Err(io::ErrorKind::Unsupported.into())
}

impl Default for RealFs {
    fn default() -> Self {
        Self {
            observer: None,
            files: ClosingFs::new(Arc::new(Native)),
        }
    }
}

impl RealFs {
    /// The file system, with nobody watching its syncs.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// The file system, reporting how long each sync of a file takes. The observer must not block.
    #[must_use]
    pub fn with_observer(observer: SyncObserver) -> Self {
        Self::new().observed(observer)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn observed(&self, observer: SyncObserver) -> Self {
        Self {
            observer: Some(observer),
            files: self.files.clone(),
        }
    }

    #[doc(hidden)]
    pub fn pinned(&self, dir: &Path) -> io::Result<Self> {
        fs::metadata(dir).map(|_| self.clone())
    }

    #[doc(hidden)]
    pub fn pin_subdirectories(&self, _: &[PathBuf]) -> io::Result<()> {
        Ok(())
    }

    #[doc(hidden)]
    #[must_use]
    pub fn tracking(self, _: fn(&Path) -> bool) -> Self {
        self
    }

    #[doc(hidden)]
    pub fn release(&self, dir: &Path) {
        self.files.release(dir);
    }

    #[doc(hidden)]
    pub fn track_directory(&self, _: &Path) {}

    #[doc(hidden)]
    pub fn track_existing(&self) -> io::Result<()> {
        Ok(())
    }

    #[doc(hidden)]
    #[must_use]
    pub fn foreign_change(&self) -> Option<(PathBuf, &'static str)> {
        None
    }
}

impl fmt::Debug for RealFs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RealFs")
            .field("observed", &self.observer.is_some())
            .finish()
    }
}

impl Hooks for RealFs {
    fn inner(&self) -> &dyn Vfs {
        &self.files
    }

    fn on_sync(&self, file: &dyn VfsFile, _: &Path) -> io::Result<()> {
        let start = Instant::now();
        file.sync_data()?;
        (self.observer.iter()).for_each(|observer| observer(start.elapsed()));
        Ok(())
    }
}

/// Windows denies access to a directory where a file is expected, which no retry changes.
fn on_file<T>(path: &Path, call: impl Fn() -> io::Result<T>) -> io::Result<T> {
    retried(|| match call() {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied && path.is_dir() => {
            Err(io::ErrorKind::IsADirectory.into())
        }
        result => result,
    })
}

/// `canonicalize` fails on some RAM disks and user-mode file systems (rust-lang/rust#48249).
fn resolved(path: &Path) -> io::Result<PathBuf> {
    fs::canonicalize(path).or_else(|_| fs::metadata(path).and_then(|_| std::path::absolute(path)))
}

#[derive(Debug)]
struct Native;

impl Vfs for Native {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn VfsFile>> {
        let mut options = OpenOptions::new();
        options.read(true).write(mode != OpenMode::Read);
        options.create_new(mode == OpenMode::CreateNew);
        if mode != OpenMode::Read {
            options.share_mode(FILE_SHARE_READ_WRITE);
        }
        Ok(Box::new(NativeFile(on_file(path, || options.open(path))?)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        retried(|| fs::rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        on_file(path, || fs::remove_file(path))
    }

    fn try_remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn removes_open_files(&self) -> bool {
        false
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        retried(|| fs::remove_dir(path))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        // Windows resolves `..` without a look at the disk.
        let path = &*std::path::absolute(path)?;
        let parent = parent_of(path);
        match fs::metadata(path) {
            // A crash may have come between its creation and the sync of its parent.
            Ok(found) if found.is_dir() => match self.sync_dir(parent) {
                Err(error) if !cannot_have_changed(&error) => Err(error),
                _ => Ok(()),
            },
            Ok(_) => Err(io::ErrorKind::NotADirectory.into()),
            Err(error) if error.kind() == io::ErrorKind::NotFound && parent != path => {
                self.create_dir_all(parent)?;
                match fs::create_dir(path) {
                    Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
                    _ => self.sync_dir(parent),
                }
            }
            Err(error) => Err(error),
        }
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let name = |entry: fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
        let names = fs::read_dir(path)?.map(|entry| entry.map(name));
        let mut names = names.collect::<io::Result<Vec<_>>>()?;
        names.cold_sort();
        Ok(names)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let open = |right| {
            let mut options = OpenOptions::new();
            options.access_mode(right);
            options.custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(path)
        };
        let dir = open(FILE_ADD_FILE).or_else(|_| open(FILE_ADD_SUBDIRECTORY))?;
        dir.sync_all().map_err(|error| {
            match UNSUPPORTED.map(Some).contains(&error.raw_os_error()) {
                true => os::cannot_sync_dirs(&error),
                false => error,
            }
        })
    }

    fn absolute(&self, path: &Path) -> io::Result<PathBuf> {
        std::path::absolute(path)
    }

    fn available(&self, path: &Path) -> io::Result<u64> {
        fs4::available_space(resolved(path)?)
    }

    fn capacity(&self, path: &Path) -> io::Result<u64> {
        fs4::total_space(resolved(path)?)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn VfsLock>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true);
        options.share_mode(FILE_SHARE_READ_WRITE);
        let file = on_file(path, || options.open(path))?;
        match os::try_lock(&file, false) {
            Ok(()) => Ok(Box::new(NativeLock(file))),
            Err(TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }
}

#[derive(Debug)]
struct NativeLock(File);

impl VfsLock for NativeLock {}

impl Drop for NativeLock {
    fn drop(&mut self) {
        os::unlock(&self.0);
    }
}

#[derive(Debug)]
struct NativeFile(File);

impl VfsFile for NativeFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        os::read_at(&self.0, buf, offset)
    }

    fn write_all_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        os::write_all_at(&self.0, buf, offset)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    /// NTFS allocates the clusters of a file that is not marked as sparse when its end moves.
    fn allocate(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len.max(self.len()?))
    }

    /// The standard library does not show the number of links, so no file is ever shortened.
    fn has_name(&self) -> io::Result<bool> {
        Ok(true)
    }
}
