//! The seam to the file system: everything that this crate does to files goes through [`Vfs`].
//!
//! It is as small as the log allows: files are read and written by position, and directories are a name space with
//! explicit syncs, because the durability of a name is not the durability of the file behind it.

#[cfg(any(windows, feature = "sim"))]
mod closing;
mod hooks;
#[doc(hidden)]
pub mod os;
#[cfg_attr(windows, path = "windows.rs")]
pub mod real;
#[cfg(feature = "sim")]
pub mod sim;
#[cfg(feature = "slow")]
mod slow;
#[cfg(unix)]
mod tracked;

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

#[cfg(any(windows, feature = "sim"))]
pub use closing::ClosingFs;
#[doc(hidden)]
pub use hooks::Hooks;
pub use real::RealFs;
#[cfg(feature = "sim")]
pub use sim::SimFs;
#[cfg(feature = "slow")]
pub use slow::{SlowFs, Slowness};

/// How a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// An existing file, for reading.
    Read,
    /// An existing file, for reading and writing.
    ReadWrite,
    /// A file that must not exist yet, for reading and writing.
    CreateNew,
}

/// A file system. Paths are whole paths; parents must exist.
pub trait Vfs: fmt::Debug + Send + Sync + 'static {
    /// Opens a file. A missing file is `NotFound`, an existing one under [`OpenMode::CreateNew`] is `AlreadyExists`.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn VfsFile>>;

    /// Replaces `to` by `from`, atomically. Durable only after [`Vfs::sync_dir`] of both parents.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file. Durable only after [`Vfs::sync_dir`] of its parent.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// As [`Vfs::remove`], without a wait for another program that holds the file. For callers that try again later.
    #[doc(hidden)]
    fn try_remove(&self, path: &Path) -> io::Result<()> {
        self.remove(path)
    }

    /// Whether a file may be removed while it is open. If not, callers close it first where they can.
    #[doc(hidden)]
    fn removes_open_files(&self) -> bool {
        true
    }

    /// Removes an empty directory. Without an implementation that is `Unsupported`.
    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        let _ = path;
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Creates a directory and its missing parents, and syncs the parent of each one that it made.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;

    /// Creates a directory in an existing one. Its name need not be durable before a sync of that one.
    #[doc(hidden)]
    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.create_dir_all(path)
    }

    /// The names in a directory, sorted. A missing directory is `NotFound`.
    fn list(&self, path: &Path) -> io::Result<Vec<String>>;

    /// Makes the names in a directory durable. An error for which [`never_began`] holds is no failed sync.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;

    /// The path that stays right when the process changes its working directory. A file system without one gives a path
    /// back as it is.
    fn absolute(&self, path: &Path) -> io::Result<PathBuf> {
        Ok(path.to_owned())
    }

    /// The path of an existing directory without symbolic links and `..`, which stays valid when those are gone. The default returns the
    /// path as it is.
    #[doc(hidden)]
    fn canonical(&self, dir: &Path) -> io::Result<PathBuf> {
        Ok(dir.to_owned())
    }

    /// A file system in which the paths below an existing directory keep leading into it, even if another directory gets its name.
    /// `None` if this one is to be used as it is.
    #[doc(hidden)]
    fn pin(&self, dir: &Path) -> io::Result<Option<SharedVfs>> {
        let _ = dir;
        Ok(None)
    }

    /// Asks that files which are created in a directory from now on are overwritten in place, so that their allocated space stays theirs.
    /// Only a hint, for file systems that copy on write.
    #[doc(hidden)]
    fn overwrite_in_place(&self, dir: &Path) {
        let _ = dir;
    }

    /// About how many more bytes the disk under a directory takes. Only a hint: others write to it as well.
    fn available(&self, path: &Path) -> io::Result<u64>;

    /// The bytes that the disk under a directory has in all, those in use included. Without an implementation that is what is left.
    fn capacity(&self, path: &Path) -> io::Result<u64> {
        self.available(path)
    }

    /// Creates the file if needed and locks it against every other holder, in this process or another.
    /// `WouldBlock` when somebody else holds it. The lock ends with the returned value, or with the process. While it is held,
    /// a sync of its directory needs no file descriptor. `Unsupported` on a file system that does not enforce locks.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn VfsLock>>;
}

/// A lock that is held for as long as the value lives.
pub trait VfsLock: fmt::Debug + Send + Sync {}

/// The attributes of a file that no copy keeps. Times are nanoseconds since 1970.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    /// Its inode number.
    pub inode: u64,
    /// Its birth time, or 0 if that is unknown.
    pub born: u64,
    /// The last change of its content or attributes.
    pub changed: u64,
}

/// An open file.
#[expect(
    clippy::len_without_is_empty,
    reason = "nobody asks whether a file is empty"
)]
pub trait VfsFile: fmt::Debug + Send + Sync {
    /// Reads up to `buf.len()` bytes at `offset`; fewer only at the end of the file, 0 past it.
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes all of `buf` at `offset`, growing the file if needed.
    fn write_all_at(&self, buf: &[u8], offset: u64) -> io::Result<()>;

    /// The file's length in bytes.
    fn len(&self) -> io::Result<u64>;

    /// Cuts or extends (with zeros) the file.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Makes the content and the length durable. After an error nothing is known about what is on disk, and a second
    /// call may succeed without having written anything: never retry.
    fn sync_data(&self) -> io::Result<()>;

    /// Gives the disk space of a range of zeros back. It reads as zeros before and after, so nothing depends on whether
    /// this is done, or lasts; a later write takes space again. A file system that does not know how does nothing.
    fn discard_zeros(&self, from: u64, to: u64) -> io::Result<()> {
        let _ = (from, to);
        Ok(())
    }

    /// Asks the kernel to start writing a range to the disk, so that a later sync has less to do. Only a hint: it makes nothing durable.
    fn start_writeback(&self, from: u64, to: u64) {
        let _ = (from, to);
    }

    /// Extends the file to `len` bytes and takes their disk space without writing them. Without an implementation that is `Unsupported`.
    fn allocate(&self, len: u64) -> io::Result<()> {
        let _ = len;
        Err(io::ErrorKind::Unsupported.into())
    }

    /// The disk space that the file takes, which is less than its length if it is sparse. The default is its length.
    #[doc(hidden)]
    fn allocated_bytes(&self) -> io::Result<u64> {
        self.len()
    }

    /// Whether the file still has a name, including hard links made by other programs. A file system without hard links may
    /// always answer `false`.
    fn has_name(&self) -> io::Result<bool> {
        Ok(false)
    }

    /// What tells the file from its copies. `None` if the file system cannot say.
    #[doc(hidden)]
    fn origin(&self) -> Option<Origin> {
        None
    }

    /// Reads exactly `buf.len()` bytes; `UnexpectedEof` when the file is shorter.
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        let mut done = 0;
        while done < buf.len() {
            match self.read_at(&mut buf[done..], offset + done as u64)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                n => done += n,
            }
        }
        Ok(())
    }
}

/// Whether an operation failed for want of space: the disk is full, or the quota of its user is.
#[must_use]
pub fn is_out_of_space(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

/// Whether an operation failed for want of a file descriptor, of the process or of the machine.
#[must_use]
pub fn is_out_of_files(error: &io::Error) -> bool {
    system_code(error).is_some_and(|code| os::NO_FILES.contains(&code))
}

/// The system's number of an error. tempfile puts the path around its errors: that leaves the number in the text alone, and most
/// kinds of errors have no [`io::ErrorKind`].
fn system_code(error: &io::Error) -> Option<i32> {
    error.raw_os_error().or_else(|| {
        let text = error.get_ref()?.to_string();
        let (_, rest) = text.split_once("(os error ")?;
        rest.split_once(')')?.0.parse().ok()
    })
}

/// Whether [`Vfs::sync_dir`] failed before it began, as the directory could not be opened: nothing is lost then, and it can be
/// tried again. After any other failure it is not known what is on disk.
#[must_use]
pub fn never_began(error: &io::Error) -> bool {
    use io::ErrorKind::{NotADirectory, NotFound, PermissionDenied};
    is_out_of_files(error) || matches!(error.kind(), NotFound | NotADirectory | PermissionDenied)
}

/// How much of a file [`shorten`] gives back at once.
const SHORTEN_BYTES: u64 = 1 << 20;
/// How long others should have the disk between two calls of [`shorten`].
pub const SHORTEN_PAUSE: Duration = Duration::from_millis(2);

/// Gives back some of the space of a file that was removed and that nobody reads. False once nothing is left to do; closing
/// the file gives back the rest in any case. A file that has another name, as a copy made of links has, stays whole.
///
/// A file system that discards what is free keeps all syncs waiting for as long as that takes: measured 31 ms for a file of
/// 64 MiB that goes as a whole, and less than one for each of these steps.
pub fn shorten(file: &dyn VfsFile) -> bool {
    if file.has_name().unwrap_or(true) {
        return false;
    }
    let left = file.len().unwrap_or(0).saturating_sub(SHORTEN_BYTES);
    left > 0 && file.set_len(left).is_ok()
}

/// A file system that is shared by everything that uses it.
pub type SharedVfs = Arc<dyn Vfs>;
