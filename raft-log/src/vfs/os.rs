//! Differences between operating systems outside of [`Vfs`](super::Vfs): error numbers, limits, and files that the other crates open
//! themselves.

use std::fs::{DirBuilder, File, Permissions};
use std::io;
use std::path::Path;

pub use imp::*;

/// Fills `buf` from `offset` on, and returns its length. That is less only at the end of the file.
#[inline]
pub fn read_at(file: &File, buf: &mut [u8], offset: u64) -> io::Result<usize> {
    let mut done = 0;
    while done < buf.len() {
        match read_some_at(file, &mut buf[done..], offset + done as u64) {
            Ok(0) => break,
            Ok(n) => done += n,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(done)
}

/// The error for a file system that has no sync of directories.
pub(super) fn cannot_sync_dirs(error: &io::Error) -> io::Error {
    let text = format!(
        "the file system cannot sync directories, so a power loss could take whole files; use a directory on another file system, such \
         as a local disk: {error}"
    );
    io::Error::new(io::ErrorKind::InvalidInput, text)
}

/// Errors which prove that this process has made no name in the directory: no permission, a read-only file system, or one
/// without directory syncs, as images have.
pub(super) fn cannot_have_changed(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem};
    matches!(
        error.kind(),
        PermissionDenied | ReadOnlyFilesystem | InvalidInput
    )
}

/// The directory that holds the name of `path`; for a bare name that is the working directory.
pub(super) fn parent_of(path: &Path) -> &Path {
    match path.parent() {
        None => path,
        Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
        Some(parent) => parent,
    }
}

#[cfg(unix)]
mod imp {
    use std::fs::TryLockError;
    use std::os::unix::fs::{DirBuilderExt, FileExt, PermissionsExt};

    use rustix::fs::{FlockOperation, flock};
    use rustix::io::Errno;

    use super::{DirBuilder, File, Path, Permissions, io};

    /// The error number of a failing disk.
    pub const IO_ERROR: i32 = Errno::IO.raw_os_error();
    /// That of a full disk.
    pub const NO_SPACE: i32 = Errno::NOSPC.raw_os_error();
    /// Those for a process, and for a machine, that can open no further file.
    pub const NO_FILES: [i32; 2] = [Errno::MFILE.raw_os_error(), Errno::NFILE.raw_os_error()];

    #[inline]
    pub(super) fn read_some_at(file: &File, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        file.read_at(buf, offset)
    }

    /// As [`VfsFile::write_all_at`](crate::vfs::VfsFile::write_all_at).
    #[inline]
    pub fn write_all_at(file: &File, buf: &[u8], offset: u64) -> io::Result<()> {
        file.write_all_at(buf, offset)
    }

    /// Whether a call failed because another program has its file open, which only happens on Windows.
    #[must_use]
    pub fn is_held(_: &io::Error) -> bool {
        false
    }

    /// Repeats a call for a while if that may be why it fails.
    pub fn retried<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        call()
    }

    /// The most files that the process may have open; `None` without a limit.
    #[must_use]
    pub fn open_files_max() -> Option<u64> {
        rustix::process::getrlimit(rustix::process::Resource::Nofile).current
    }

    /// The permissions of a directory for its owner alone; `None` where a directory inherits its own.
    #[must_use]
    pub fn private_permissions() -> Option<Permissions> {
        Some(Permissions::from_mode(0o700))
    }

    /// Creates such a directory.
    pub fn create_private_dir(path: &Path) -> io::Result<()> {
        DirBuilder::new().mode(0o700).create(path)
    }

    /// Takes a lock that ends with [`unlock`] or with the file. The standard library's locks fail on Android before Rust 1.98.
    pub fn try_lock(file: &File, is_shared: bool) -> Result<(), TryLockError> {
        let operation = match is_shared {
            true => FlockOperation::NonBlockingLockShared,
            false => FlockOperation::NonBlockingLockExclusive,
        };
        flock(file, operation).map_err(|error| match error {
            Errno::WOULDBLOCK => TryLockError::WouldBlock,
            error => TryLockError::Error(error.into()),
        })
    }

    /// Ends a lock. Closing the file is not enough: a child process that another thread is just starting has a copy of it. Where this
    /// fails, that copy ends the lock a moment later.
    pub fn unlock(file: &File) {
        let _ = flock(file, FlockOperation::Unlock);
    }
}

/// The same items for Windows.
#[cfg(windows)]
#[expect(missing_docs, reason = "see the module for Unix")]
mod imp {
    use std::fs::TryLockError;
    use std::os::windows::fs::FileExt;

    use super::{DirBuilder, File, Path, Permissions, io};

    /// `ERROR_IO_DEVICE`.
    pub const IO_ERROR: i32 = 1117;
    /// `ERROR_DISK_FULL`.
    pub const NO_SPACE: i32 = 112;
    /// `ERROR_TOO_MANY_OPEN_FILES`.
    pub const NO_FILES: [i32; 1] = [4];

    pub(super) fn read_some_at(file: &File, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        file.seek_read(buf, offset)
    }

    pub fn write_all_at(file: &File, buf: &[u8], offset: u64) -> io::Result<()> {
        let mut done = 0;
        while done < buf.len() {
            match file.seek_write(&buf[done..], offset + done as u64)? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                n => done += n,
            }
        }
        Ok(())
    }

    /// `ERROR_SHARING_VIOLATION`, `ERROR_LOCK_VIOLATION`, `ERROR_DELETE_PENDING` or `ERROR_USER_MAPPED_FILE`.
    #[must_use]
    pub fn is_held(error: &io::Error) -> bool {
        matches!(error.raw_os_error(), Some(32 | 33 | 303 | 1224))
    }

    /// The pauses add up to 1.4 s. The open target of a rename shows as `ERROR_ACCESS_DENIED`.
    #[expect(
        clippy::disallowed_methods,
        reason = "nothing says when the other program closes the file"
    )]
    pub fn retried<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        for attempt in 1..=10 {
            match call() {
                Err(error) if is_held(&error) || error.raw_os_error() == Some(5) => {
                    std::thread::sleep(std::time::Duration::from_millis(25 * attempt));
                }
                result => return result,
            }
        }
        call()
    }

    #[must_use]
    pub fn open_files_max() -> Option<u64> {
        None
    }

    #[must_use]
    pub fn private_permissions() -> Option<Permissions> {
        None
    }

    pub fn create_private_dir(path: &Path) -> io::Result<()> {
        DirBuilder::new().create(path)
    }

    pub fn try_lock(file: &File, is_shared: bool) -> Result<(), TryLockError> {
        match is_shared {
            true => file.try_lock_shared(),
            false => file.try_lock(),
        }
    }

    /// Windows releases the lock of a closed file only when it gets to it.
    pub fn unlock(file: &File) {
        let _ = file.unlock();
    }
}
