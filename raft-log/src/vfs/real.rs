//! The file system of the operating system, by `std`.
//!
//! Used by every process that serves; tests use it only where the kernel's own behaviour is the
//! subject. It neither caches nor retries: a failed sync is reported once and is the caller's to
//! latch. This file is for Unix; Windows has its own.
//!
//! On macOS `fsync` leaves data in the drive's cache. There `std` implements both `sync_all` and
//! `sync_data` with `F_FULLFSYNC`, so every sync of a file or a directory must go through those two.
//!
//! What it makes belongs to its owner alone, whatever the umask: stores keep secrets.
#![expect(
    clippy::disallowed_methods,
    reason = "this is the module that all file access goes through, and it times its syncs"
)]

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::{Duration, Instant, UNIX_EPOCH};

use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, Stat, StatVfs};
use rustix::io::retry_on_intr;

use super::os::{self, cannot_have_changed, parent_of};
use super::tracked::{self, Attributes, Seen, Tracked};
use super::{OpenMode, Origin, SharedVfs, Vfs, VfsFile, VfsLock};
use crate::sort::ColdSort;

/// Called after each successful [`VfsFile::sync_data`] with the time that it took, on the thread
/// that synced.
pub type SyncObserver = Arc<dyn Fn(Duration) + Send + Sync>;

/// The file system of the operating system.
#[derive(Clone, Default)]
pub struct RealFs {
    observer: Option<SyncObserver>,
    /// Directories that stay open while somebody holds a lock in them, under the names by which they were found.
    held: Arc<Mutex<BTreeMap<PathBuf, Weak<File>>>>,
    /// Paths below this name are resolved from the open directory, by `openat` and its relatives.
    pinned: Option<Pinned>,
    /// The same for directories below that one, each before its parent. All clones share them.
    subdirectories: Arc<OnceLock<Vec<Pinned>>>,
    /// The files below the pinned directory that its owner needs.
    tracked: Option<Arc<Tracked>>,
    /// The root directory of the process when the directory was pinned.
    root: Option<(u64, u64)>,
}

/// An open directory, and the name by which it was found.
type Pinned = (PathBuf, Arc<File>);

/// Options for a file that only its owner can read and write, if they make it.
#[must_use]
pub fn private_file() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.mode(0o600);
    options
}

/// Whether others than its owner may enter, list or change a directory.
///
/// # Errors
/// The directory cannot be looked at.
pub fn is_open_to_others(dir: &Path) -> io::Result<bool> {
    Ok(fs::metadata(dir)?.mode() & 0o077 != 0)
}

impl RealFs {
    /// The file system, with nobody watching its syncs.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// The file system, reporting how long each sync of a file takes. The observer must not block:
    /// it runs in the way of every write.
    #[must_use]
    pub fn with_observer(observer: SyncObserver) -> Self {
        Self {
            observer: Some(observer),
            ..Self::default()
        }
    }

    /// As [`Vfs::pin`].
    ///
    /// # Errors
    /// The directory cannot be opened.
    #[doc(hidden)]
    pub fn pinned(&self, dir: &Path) -> io::Result<Self> {
        Ok(Self {
            pinned: Some((dir.to_owned(), self.hold(dir)?)),
            subdirectories: Arc::default(),
            tracked: None,
            root: id_of(CWD, Path::new("/")).ok().flatten(),
            ..self.clone()
        })
    }

    /// Pins those of these directories that exist, also for all clones. Each comes before its parent, and the owner never renames or
    /// removes one. Only the first call counts.
    ///
    /// # Errors
    /// A directory cannot be opened.
    #[doc(hidden)]
    pub fn pin_subdirectories(&self, dirs: &[PathBuf]) -> io::Result<()> {
        let mut pinned = Vec::new();
        for dir in dirs {
            match self.hold(dir) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                held => pinned.push((dir.clone(), held?)),
            }
        }
        self.subdirectories.get_or_init(|| pinned);
        Ok(())
    }

    /// The pinned file system, which also tracks the files that it writes, for [`Self::foreign_change`]. `is_needed` selects files and
    /// directories by their path below the pinned one. Their owner must change them only through clones of the result.
    #[doc(hidden)]
    #[must_use]
    pub fn tracking(mut self, is_needed: fn(&Path) -> bool) -> Self {
        let dir = self.pinned.as_ref().map(|(dir, _)| dir);
        self.tracked = dir.map(|dir| Arc::new(Tracked::new(dir, is_needed)));
        self
    }

    /// Closes the files below a directory where they would obstruct its next owner, which is only on Windows.
    #[doc(hidden)]
    pub fn release(&self, _dir: &Path) {}

    /// Also tracks the needed files that earlier runs have written.
    ///
    /// # Errors
    /// A directory cannot be listed.
    #[doc(hidden)]
    pub fn track_existing(&self) -> io::Result<()> {
        let Some(tracked) = &self.tracked else {
            return Ok(());
        };
        let mut dirs = vec![tracked.dir.clone()];
        while let Some(dir) = dirs.pop() {
            for path in self.list(&dir)?.iter().map(|name| dir.join(name)) {
                match self.stat(&path).map(|stat| stat.st_mode) {
                    Ok(mode) if FileType::from_raw_mode(mode).is_dir() => {
                        dirs.extend(tracked.covers(&path).then_some(path));
                    }
                    _ => drop(tracked.add(&path, &|path| self.attributes(path))),
                }
            }
        }
        Ok(())
    }

    /// Tracks a directory as it tracks a closed file, without a descriptor. The owner never renames or removes it.
    #[doc(hidden)]
    pub fn track_directory(&self, dir: &Path) {
        self.track(dir);
    }

    /// A pinned directory or a tracked file that another program has taken away, and how. `None` also if that cannot be determined.
    #[doc(hidden)]
    #[must_use]
    pub fn foreign_change(&self) -> Option<(PathBuf, &'static str)> {
        let (name, top) = self.pinned.as_ref()?;
        let is_detached = |dir: &File, above: BorrowedFd<'_>, name: &Path| {
            let ids = (id_of(dir.as_fd(), Path::new(".")), id_of(above, name));
            matches!(ids, (Ok(ours), Ok(named)) if named.is_none() || ours != named)
        };
        let detached = |name: &PathBuf| Some((name.clone(), "removed, moved or replaced"));
        // After a `chroot` the name means something else. A directory that is removed then still loses its files.
        if is_detached(top, CWD, name) && id_of(CWD, Path::new("/")).ok() == Some(self.root) {
            return detached(name);
        }
        for (below, dir) in self.subdirectories.get().into_iter().flatten() {
            if (below.strip_prefix(name)).is_ok_and(|rest| is_detached(dir, top.as_fd(), rest)) {
                return detached(below);
            }
        }
        self.tracked.as_ref()?.check(&|path| self.attributes(path))
    }

    fn attributes(&self, path: &Path) -> io::Result<Option<Attributes>> {
        let (dir, rest) = self.resolve(path);
        attributes_at(dir, rest)
    }

    fn track(&self, path: &Path) -> Option<Seen> {
        (self.tracked.as_ref()?).add(path, &|path| self.attributes(path))
    }

    /// Runs a call that removes or moves a name.
    fn change(
        &self,
        names: (&Path, Option<&Path>),
        call: &dyn Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        match &self.tracked {
            Some(tracked) => tracked.change(names, &|path| self.attributes(path), call),
            None => call(),
        }
    }

    /// This file system with an observer, as in [`RealFs::with_observer`].
    #[doc(hidden)]
    #[must_use]
    pub fn observed(&self, observer: SyncObserver) -> Self {
        Self {
            observer: Some(observer),
            ..self.clone()
        }
    }

    /// The directory from which a path is resolved, and the rest of the path.
    fn resolve<'a>(&'a self, path: &'a Path) -> (BorrowedFd<'a>, &'a Path) {
        let below = self.subdirectories.get().into_iter().flatten();
        for (name, dir) in below.chain(&self.pinned) {
            match path.strip_prefix(name) {
                Ok(rest) if rest.as_os_str().is_empty() => return (dir.as_fd(), Path::new(".")),
                Ok(rest) => return (dir.as_fd(), rest),
                Err(_) => {}
            }
        }
        (CWD, path)
    }

    fn open_with(&self, path: &Path, flags: OFlags) -> io::Result<File> {
        let ((dir, rest), mode) = (self.resolve(path), Mode::RUSR | Mode::WUSR);
        let open = || rustix::fs::openat(dir, rest, flags | OFlags::CLOEXEC, mode);
        Ok(retry_on_intr(open)?.into())
    }

    fn open_dir(&self, path: &Path) -> io::Result<File> {
        self.open_with(path, OFlags::RDONLY | OFlags::DIRECTORY)
    }

    fn stat(&self, path: &Path) -> rustix::io::Result<Stat> {
        let (dir, rest) = self.resolve(path);
        rustix::fs::statat(dir, rest, AtFlags::empty())
    }

    /// Prefers the path, because a subdirectory may be on another disk, and opening it would need a descriptor.
    fn disk_of(&self, path: &Path) -> io::Result<StatVfs> {
        Ok(match (rustix::fs::statvfs(path), &self.pinned) {
            (Err(rustix::io::Errno::NOENT), Some((_, dir))) => rustix::fs::fstatvfs(dir)?,
            (disk, _) => disk?,
        })
    }

    /// The directory, if it is held open and still the one of that name.
    fn held(&self, path: &Path) -> Option<Arc<File>> {
        let held = self.held.lock().unwrap_or_else(PoisonError::into_inner);
        let dir = held.get(path)?.upgrade()?;
        is_same(&rustix::fs::fstat(&dir).ok()?, &self.stat(path).ok()?).then_some(dir)
    }

    /// Opens a directory, or takes the one that is open, for as long as the returned value lives.
    fn hold(&self, path: &Path) -> io::Result<Arc<File>> {
        if let Some(dir) = self.held(path) {
            return Ok(dir);
        }
        let dir = Arc::new(self.open_dir(path)?);
        let mut held = self.held.lock().unwrap_or_else(PoisonError::into_inner);
        held.retain(|_, dir| dir.strong_count() > 0);
        held.insert(path.to_owned(), Arc::downgrade(&dir));
        Ok(dir)
    }
}

/// `None` if there is no such name.
#[allow(
    clippy::unnecessary_cast,
    reason = "the types of the fields differ between systems"
)]
fn attributes_at(dir: BorrowedFd<'_>, path: &Path) -> io::Result<Option<Attributes>> {
    use rustix::io::Errno;
    match rustix::fs::statat(dir, path, AtFlags::empty()) {
        Ok(stat) => Ok(Some(Attributes {
            id: (stat.st_dev as u64, stat.st_ino as u64),
            changed: (stat.st_ctime as i64, stat.st_ctime_nsec as i64),
            len: stat.st_size as u64,
        })),
        Err(Errno::NOENT | Errno::NOTDIR | Errno::STALE) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn id_of(dir: BorrowedFd<'_>, path: &Path) -> io::Result<Option<(u64, u64)>> {
    Ok(attributes_at(dir, path)?.map(|found| found.id))
}

fn is_same(one: &Stat, other: &Stat) -> bool {
    (one.st_dev, one.st_ino) == (other.st_dev, other.st_ino)
}

impl fmt::Debug for RealFs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RealFs")
            .field("observed", &self.observer.is_some())
            .finish()
    }
}

impl Vfs for RealFs {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn VfsFile>> {
        let flags = match mode {
            OpenMode::Read => OFlags::RDONLY,
            OpenMode::ReadWrite => OFlags::RDWR,
            OpenMode::CreateNew => OFlags::RDWR | OFlags::CREATE | OFlags::EXCL,
        };
        let file = self.open_with(path, flags)?;
        if mode == OpenMode::Read && file.metadata()?.is_dir() {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        let seen = (mode != OpenMode::Read).then(|| self.track(path)).flatten();
        let is_empty = (seen.as_deref()).is_some_and(|seen| tracked::lock(seen).len == 0);
        Ok(Box::new(RealFile {
            file,
            observer: self.observer.clone(),
            seen,
            may_be_empty: AtomicBool::new(is_empty),
        }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let (old, new) = (self.resolve(from), self.resolve(to));
        let rename = || Ok(rustix::fs::renameat(old.0, old.1, new.0, new.1)?);
        self.change((from, Some(to)), &rename)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let (dir, rest) = self.resolve(path);
        let remove = || Ok(rustix::fs::unlinkat(dir, rest, AtFlags::empty())?);
        self.change((path, None), &remove)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        let (dir, rest) = self.resolve(path);
        Ok(rustix::fs::unlinkat(dir, rest, AtFlags::REMOVEDIR)?)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut missing = Vec::new();
        let mut existing = None;
        for ancestor in path.ancestors().filter(|p| !p.as_os_str().is_empty()) {
            match self.stat(ancestor).map_err(io::Error::from) {
                Ok(meta) if FileType::from_raw_mode(meta.st_mode).is_dir() => {
                    existing = Some(ancestor);
                    break;
                }
                Ok(_) => return Err(io::ErrorKind::NotADirectory.into()),
                Err(error) if error.kind() == io::ErrorKind::NotFound => missing.push(ancestor),
                Err(error) => return Err(error),
            }
        }
        // A crash may have come between the making of a directory and the sync of its parent.
        // Directories are made and synced one after the other, so the deepest one that exists is
        // the only one in doubt.
        if let Some(existing) = existing {
            match self.sync_dir(parent_of(existing)) {
                Err(error) if !cannot_have_changed(&error) => return Err(error),
                _ => {}
            }
        }
        for dir in missing.into_iter().rev() {
            // Opened first. A retry would take an existing directory in a parent that it cannot open for somebody else's, and not sync it.
            let parent = match self.held(parent_of(dir)) {
                Some(parent) => parent,
                None => Arc::new(self.open_dir(parent_of(dir))?),
            };
            match self.create_dir(dir) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
                _ => sync_names(&parent)?,
            }
        }
        Ok(())
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        let (above, rest) = self.resolve(path);
        Ok(rustix::fs::mkdirat(above, rest, Mode::RWXU)?)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in Dir::new(self.open_dir(path)?)? {
            // A name that is not UTF-8 is none of ours; shown lossily, it cannot be taken for one
            // either.
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.retain(|name| name != "." && name != "..");
        names.cold_sort();
        Ok(names)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        match self.held(path) {
            Some(dir) => sync_names(&dir),
            None => sync_names(&self.open_dir(path)?),
        }
    }

    fn absolute(&self, path: &Path) -> io::Result<PathBuf> {
        std::path::absolute(path)
    }

    fn canonical(&self, dir: &Path) -> io::Result<PathBuf> {
        fs::canonicalize(dir)
    }

    fn pin(&self, dir: &Path) -> io::Result<Option<SharedVfs>> {
        Ok(match &self.pinned {
            Some((name, _)) if dir.starts_with(name) => None,
            _ => Some(Arc::new(self.pinned(dir)?)),
        })
    }

    #[cfg(target_os = "linux")]
    fn overwrite_in_place(&self, dir: &Path) {
        use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};
        // As `chattr +C`. Other file systems than btrfs refuse or ignore it.
        if let Ok(dir) = self.hold(dir)
            && let Ok(flags) = ioctl_getflags(&dir)
            && !flags.contains(IFlags::NOCOW)
        {
            let _ = ioctl_setflags(&dir, flags | IFlags::NOCOW);
        }
    }

    fn available(&self, path: &Path) -> io::Result<u64> {
        let disk = self.disk_of(path)?;
        Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    fn capacity(&self, path: &Path) -> io::Result<u64> {
        let disk = self.disk_of(path)?;
        Ok(disk.f_blocks.saturating_mul(disk.f_frsize))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn VfsLock>> {
        // In Docker Desktop's shared folders, a lock on the descriptor that created the file excludes nobody (docker/for-mac#7004).
        let open = || self.open_with(path, OFlags::RDWR);
        let file = match open() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                drop(self.open_with(path, OFlags::RDWR | OFlags::CREATE)?);
                open()?
            }
            opened => opened?,
        };
        os::try_lock(&file, false)?;
        let lock = RealLock {
            file,
            dir: self.hold(parent_of(path))?,
            _seen: self.track(path),
        };
        match os::try_lock(&open()?, false) {
            Err(TryLockError::WouldBlock) => {}
            Err(TryLockError::Error(error)) => return Err(error),
            Ok(()) => return Err(io::Error::new(io::ErrorKind::Unsupported, LOCKS_IGNORED)),
        }
        // systemd-tmpfiles removes old files unless their directory is locked. Another holder's lock protects them too.
        let _ = os::try_lock(&lock.dir, true);
        Ok(Box::new(lock))
    }
}

const LOCKS_IGNORED: &str = "the file system does not enforce locks, so a second writer could destroy data; use a directory on a local \
                             disk, or in Docker a named volume";

/// Syncs an open directory. Some file systems have no such call, VirtualBox's shared folders for example.
fn sync_names(dir: &File) -> io::Result<()> {
    use rustix::io::Errno;
    dir.sync_all().map_err(|error| {
        if ![Errno::INVAL, Errno::NOTSUP, Errno::NOSYS]
            .map(Some)
            .contains(&Errno::from_io_error(&error))
        {
            return error;
        }
        os::cannot_sync_dirs(&error)
    })
}

/// The lock is the kernel's, on the open file.
#[derive(Debug)]
struct RealLock {
    file: File,
    dir: Arc<File>,
    _seen: Option<Seen>,
}

impl VfsLock for RealLock {}

impl Drop for RealLock {
    fn drop(&mut self) {
        os::unlock(&self.file);
    }
}

struct RealFile {
    file: File,
    observer: Option<SyncObserver>,
    seen: Option<Seen>,
    /// False for a file that is not tracked.
    may_be_empty: AtomicBool,
}

impl RealFile {
    /// Runs a call that changes the length, and records the file's id afterwards. On FAT and exFAT, macOS gives an empty file a
    /// placeholder as its inode number, and its own with the first byte.
    #[cold]
    fn resize(&self, len_max: u64, call: &dyn Fn() -> io::Result<()>) -> io::Result<()> {
        let Some(mut seen) = self.seen.as_deref().map(tracked::lock) else {
            return call();
        };
        seen.len = seen.len.min(len_max);
        let result = call();
        // WSL fails this for a file that was renamed while open. Its ids are stable.
        if let Ok(found) = self.file.metadata() {
            seen.id = (found.dev(), found.ino());
            (self.may_be_empty).store(found.len() == 0, Ordering::Relaxed);
        }
        result
    }

    /// Runs a call that may add the first byte.
    fn extend(&self, call: impl Fn() -> io::Result<()>) -> io::Result<()> {
        match self.may_be_empty.load(Ordering::Relaxed) {
            true => self.resize(u64::MAX, &call),
            false => call(),
        }
    }
}

impl fmt::Debug for RealFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RealFile")
            .field("file", &self.file)
            .finish_non_exhaustive()
    }
}

impl VfsFile for RealFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        os::read_at(&self.file, buf, offset)
    }

    fn write_all_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        self.extend(|| os::write_all_at(&self.file, buf, offset))
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.resize(len, &|| self.file.set_len(len))
    }

    fn allocated_bytes(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.blocks().saturating_mul(512))
    }

    fn has_name(&self) -> io::Result<bool> {
        Ok(self.file.metadata()?.nlink() > 0)
    }

    fn origin(&self) -> Option<Origin> {
        let found = self.file.metadata().ok()?;
        let born = found
            .created()
            .ok()
            .and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        Some(Origin {
            inode: found.ino(),
            born: born.unwrap_or_default().as_nanos() as u64,
            changed: (i128::from(found.ctime()) * 1_000_000_000 + i128::from(found.ctime_nsec()))
                as u64,
        })
    }

    #[cfg(target_os = "linux")]
    fn discard_zeros(&self, from: u64, to: u64) -> io::Result<()> {
        use rustix::fs::{FallocateFlags, fallocate};
        if from >= to {
            return Ok(());
        }
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        match fallocate(&self.file, flags, from, to - from) {
            Err(rustix::io::Errno::OPNOTSUPP) => Ok(()),
            other => Ok(other?),
        }
    }

    #[cfg(target_os = "linux")]
    fn start_writeback(&self, from: u64, to: u64) {
        use rustix::fs::{Advice, fadvise};
        if let Some(len) = std::num::NonZeroU64::new(to.saturating_sub(from)) {
            // The kernel starts to write dirty pages, and drops only clean ones. After a failure the sync has more to do.
            let _ = fadvise(&self.file, from, Some(len), Advice::DontNeed);
        }
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        use rustix::fs::{FallocateFlags, fallocate};
        // There rustix asks for its length beyond the end, and then cuts the file to that length. So it cannot ask for a difference.
        if cfg!(target_vendor = "apple")
            && let end @ 1.. = self.len()?
        {
            let zeros = vec![0; 1 << 20];
            let step =
                |at: u64| self.write_all_at(&zeros[..zeros.len().min((len - at) as usize)], at);
            return (end..len).step_by(zeros.len()).try_for_each(step);
        }
        self.extend(|| Ok(fallocate(&self.file, FallocateFlags::empty(), 0, len)?))
    }

    // A write with `O_DIRECT | O_DSYNC` in place of this and the write before it saves no more than 3 to 7 % of the time.
    fn sync_data(&self) -> io::Result<()> {
        let Some(observer) = &self.observer else {
            return self.file.sync_data();
        };
        let start = Instant::now();
        self.file.sync_data()?;
        observer(start.elapsed());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;
    use std::sync::atomic::AtomicU64;

    use super::*;

    #[test]
    fn file_written_synced_and_renamed_reads_back() {
        let dir = tempfile::tempdir().unwrap();
        let fs = RealFs::new();
        let deep = dir.path().join("a/b/c");
        fs.create_dir_all(&deep).unwrap();
        fs.create_dir_all(&deep).unwrap();
        let path = deep.join("x");
        let file = fs.open(&path, OpenMode::CreateNew).unwrap();
        file.write_all_at(b"hello", 3).unwrap();
        file.sync_data().unwrap();
        assert_eq!(file.len().unwrap(), 8);
        let mut buf = [9; 10];
        assert_eq!(file.read_at(&mut buf, 0).unwrap(), 8);
        assert_eq!(&buf[..8], b"\0\0\0hello");
        assert_eq!(file.read_at(&mut buf, 8).unwrap(), 0);
        let error = file.read_exact_at(&mut buf, 0).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
        file.set_len(4).unwrap();
        assert_eq!(file.len().unwrap(), 4);

        fs.rename(&path, &deep.join("y")).unwrap();
        fs.sync_dir(&deep).unwrap();
        assert_eq!(fs.list(&deep).unwrap(), ["y"]);
        fs.remove(&deep.join("y")).unwrap();
        assert!(fs.list(&deep).unwrap().is_empty());
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn zeros_given_back_read_as_zeros_and_take_no_space() {
        use std::os::unix::fs::MetadataExt;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x");
        let file = RealFs::new().open(&path, OpenMode::CreateNew).unwrap();
        file.write_all_at(&vec![0; 1 << 20], 0).unwrap();
        file.write_all_at(b"end", (1 << 20) - 3).unwrap();
        file.sync_data().unwrap();
        let before = fs::metadata(&path).unwrap().blocks();
        file.discard_zeros(4096, (1 << 20) - 4096).unwrap();
        let after = fs::metadata(&path).unwrap();
        assert_eq!(after.len(), 1 << 20);
        // A file system that cannot do it keeps them all.
        assert!(after.blocks() <= before);
        let mut content = vec![1; 1 << 20];
        file.read_exact_at(&mut content, 0).unwrap();
        assert!(
            content.ends_with(b"end") && content[..(1 << 20) - 3].iter().all(|byte| *byte == 0)
        );
    }

    #[test]
    fn file_without_a_name_is_shortened_bit_by_bit() {
        let dir = tempfile::tempdir().unwrap();
        let (fs, path) = (RealFs::new(), dir.path().join("x"));
        let file = fs.open(&path, OpenMode::CreateNew).unwrap();
        file.set_len(5 << 19).unwrap();
        let only_read = fs.open(&path, OpenMode::Read).unwrap();
        fs.remove(&path).unwrap();
        assert!(!super::super::shorten(&*only_read), "it is closed at once");
        assert!(super::super::shorten(&*file));
        assert_eq!(file.len().unwrap(), 3 << 19);
        assert!(super::super::shorten(&*file));
        assert!(!super::super::shorten(&*file));
    }

    #[test]
    fn removed_file_with_another_name_stays_whole() {
        let dir = tempfile::tempdir().unwrap();
        let (fs, path) = (RealFs::new(), dir.path().join("x"));
        let file = fs.open(&path, OpenMode::CreateNew).unwrap();
        file.set_len(5 << 19).unwrap();
        fs::hard_link(&path, dir.path().join("copy")).unwrap();
        fs.remove(&path).unwrap();
        assert!(!super::super::shorten(&*file));
        assert_eq!(file.len().unwrap(), 5 << 19);
    }

    #[test]
    fn whatever_is_made_is_open_to_its_owner_alone() {
        let dir = tempfile::tempdir().unwrap();
        let (fs, new) = (RealFs::new(), dir.path().join("a/b"));
        fs.create_dir_all(&new).unwrap();
        fs.open(&new.join("file"), OpenMode::CreateNew).unwrap();
        let _lock = fs.lock(&new.join("LOCK")).unwrap();
        let mode = |name: &str| fs::metadata(dir.path().join(name)).unwrap().mode() & 0o777;
        assert_eq!(["a", "a/b"].map(mode), [0o700; 2]);
        assert_eq!(["a/b/file", "a/b/LOCK"].map(mode), [0o600; 2]);
        assert!(!is_open_to_others(&new).unwrap());
        fs::set_permissions(&new, fs::Permissions::from_mode(0o710)).unwrap();
        assert!(is_open_to_others(&new).unwrap());
    }

    /// A sync that has to open the directory first fails where clients have taken all descriptors, and that is no failed sync.
    #[test]
    fn directory_with_a_lock_stays_open_for_its_syncs_until_another_has_its_name() {
        let dir = tempfile::tempdir().unwrap();
        let (fs, here) = (RealFs::new(), dir.path().join("here"));
        fs.create_dir_all(&here).unwrap();
        assert!(fs.held(&here).is_none());
        let lock = fs.lock(&here.join("LOCK")).unwrap();
        assert!(fs.clone().held(&here).is_some());
        fs.sync_dir(&here).unwrap();

        fs.rename(&here, &dir.path().join("away")).unwrap();
        let error = fs.sync_dir(&here).unwrap_err();
        assert!(super::super::never_began(&error), "{error}");
        fs.create_dir_all(&here).unwrap();
        assert!(fs.held(&here).is_none());
        fs.sync_dir(&here).unwrap();
        let _next = fs.lock(&here.join("LOCK")).unwrap();
        drop(lock);
        assert!(fs.held(&here).is_some());
        drop(fs.lock(&here.join("OTHER")).unwrap());
        assert!(fs.held(&here).is_some(), "one of two locks is still held");
    }

    #[test]
    fn pinned_directory_gets_every_call_after_another_has_taken_its_name() {
        let dir = tempfile::tempdir().unwrap();
        let (plain, here, away) = (RealFs::new(), dir.path().join("a"), dir.path().join("b"));
        let fill = || {
            plain.create_dir_all(&here.join("empty")).unwrap();
            for name in ["removed", "renamed"] {
                plain.open(&here.join(name), OpenMode::CreateNew).unwrap();
            }
        };
        fill();
        let fs = plain.pinned(&here).unwrap();
        assert_eq!(fs.foreign_change(), None);
        plain.rename(&here, &away).unwrap();
        assert!(fs.foreign_change().is_some() && fs.available(&here).is_ok());
        fill();
        assert!(fs.foreign_change().is_some());

        fs.create_dir_all(&here.join("sub/deep")).unwrap();
        fs.open(&here.join("new"), OpenMode::CreateNew).unwrap();
        fs.rename(&here.join("renamed"), &here.join("to")).unwrap();
        fs.remove(&here.join("removed")).unwrap();
        fs.remove_dir(&here.join("empty")).unwrap();
        fs.lock(&here.join("LOCK")).unwrap();
        fs.sync_dir(&here.join("sub")).unwrap();
        assert_eq!(fs.list(&here).unwrap(), ["LOCK", "new", "sub", "to"]);
        assert_eq!(plain.list(&away).unwrap(), fs.list(&here).unwrap());
        assert_eq!(plain.list(&here).unwrap(), ["empty", "removed", "renamed"]);
    }

    #[test]
    fn want_of_descriptors_is_told_from_a_failed_sync_and_from_a_full_disk() {
        use rustix::io::Errno;
        for (errno, began, full) in [
            (Errno::MFILE, false, false),
            (Errno::NFILE, false, false),
            (Errno::ACCESS, false, false),
            (Errno::IO, true, false),
            (Errno::NOSPC, true, true),
            (Errno::DQUOT, true, true),
        ] {
            let error = io::Error::from(errno);
            let seen = (
                !super::super::never_began(&error),
                super::super::is_out_of_space(&error),
            );
            assert_eq!(seen, (began, full), "{error}");
        }
    }

    /// The engine makes its temporary files by this crate.
    #[test]
    fn errors_of_tempfile_keep_their_number_in_the_text() {
        use rustix::io::Errno;
        let dir = tempfile::tempdir().unwrap();
        let missing = dir.path().join("missing");
        let error = tempfile::NamedTempFile::new_in(missing).unwrap_err();
        assert_eq!(error.raw_os_error(), None, "{error}");
        let code = super::super::system_code(&error);
        assert_eq!(code, Some(Errno::NOENT.raw_os_error()), "{error}");
    }

    /// A volume that is mounted in an image: the file system around it has no syncs of directories. That of `/proc` has none
    /// either.
    #[cfg(target_os = "linux")]
    #[test]
    fn directory_that_exists_needs_no_parent_that_can_be_synced() {
        let fs = RealFs::new();
        let error = fs.sync_dir(Path::new("/proc")).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidInput, "{error}");
        assert!(error.to_string().contains("another file system"), "{error}");
        fs.create_dir_all(Path::new("/proc/self")).unwrap();
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn directory_in_a_parent_that_cannot_be_read_is_refused_at_every_attempt() {
        use rustix::thread::{CapabilitySet, capabilities, set_capabilities};
        use std::os::unix::fs::PermissionsExt;
        let parent = tempfile::tempdir().unwrap();
        let set_mode = |mode| fs::set_permissions(parent.path(), fs::Permissions::from_mode(mode));
        set_mode(0o300).unwrap();
        let new = parent.path().join("new");
        let attempts = std::thread::spawn(move || {
            // Root ignores the mode otherwise.
            let mut sets = capabilities(None).unwrap();
            sets.effective = CapabilitySet::empty();
            set_capabilities(None, sets).unwrap();
            [(); 2].map(|()| {
                RealFs::new()
                    .create_dir_all(&new)
                    .map_err(|error| error.kind())
            })
        });
        let attempts = attempts.join().unwrap();
        set_mode(0o700).unwrap();
        assert_eq!(attempts, [Err(io::ErrorKind::PermissionDenied); 2]);
    }

    /// A child process that is being started holds a copy of the lock's descriptor.
    #[test]
    fn lock_dropped_while_children_start_is_free_at_once() {
        use std::process::Command;
        use std::sync::atomic::AtomicBool;
        let dir = tempfile::tempdir().unwrap();
        let (fs, path, done) = (
            RealFs::new(),
            dir.path().join("LOCK"),
            AtomicBool::new(false),
        );
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !done.load(Ordering::Relaxed) {
                    Command::new("sh").arg("-c").arg(":").status().unwrap();
                }
            });
            let refused = (0..2_000).filter(|_| fs.lock(&path).is_err()).count();
            done.store(true, Ordering::Relaxed);
            assert_eq!(refused, 0);
        });
    }

    #[test]
    fn open_of_missing_or_existing_file_names_the_kind() {
        let dir = tempfile::tempdir().unwrap();
        let fs = RealFs::new();
        let path = dir.path().join("x");
        for mode in [OpenMode::Read, OpenMode::ReadWrite] {
            assert_eq!(
                fs.open(&path, mode).unwrap_err().kind(),
                io::ErrorKind::NotFound
            );
        }
        fs.open(&path, OpenMode::CreateNew).unwrap();
        let error = fs.open(&path, OpenMode::CreateNew).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
        let error = fs.list(&dir.path().join("none")).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
        let error = fs.create_dir_all(&path.join("below")).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotADirectory);
    }

    #[test]
    fn lock_held_twice_would_block_until_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let fs = RealFs::new();
        let path = dir.path().join("LOCK");
        let held = fs.lock(&path).unwrap();
        assert_eq!(
            fs.lock(&path).unwrap_err().kind(),
            io::ErrorKind::WouldBlock
        );
        drop(held);
        fs.lock(&path).unwrap();
    }

    #[test]
    fn observer_sees_each_sync_once() {
        let dir = tempfile::tempdir().unwrap();
        let seen = Arc::new(AtomicU64::new(0));
        let fs = RealFs::with_observer({
            let seen = Arc::clone(&seen);
            Arc::new(move |_| {
                seen.fetch_add(1, Ordering::Relaxed);
            })
        });
        let file = fs.open(&dir.path().join("x"), OpenMode::CreateNew).unwrap();
        file.sync_data().unwrap();
        file.sync_data().unwrap();
        fs.sync_dir(dir.path()).unwrap();
        assert_eq!(seen.load(Ordering::Relaxed), 2);
    }
}
