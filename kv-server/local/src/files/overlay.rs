//! The file system of a read-only start: it reads the disk, and keeps every change to itself.
//!
//! A start recovers the log, replays its tail and elects a leader, and each of these writes files. With this overlay the same code runs, and
//! the disk is only ever opened for reading. The overlay stores changed pages, except pages of zeros, up to a limit. Beyond its share of
//! memory it puts them into a nameless temporary file, if the system has a place for one.
//!
//! Without a disk, it is the file system of a database in memory.

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{
    Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard, Weak,
};

use raft_log::sort::ColdSort;
use raft_log::vfs::{OpenMode, RealFs, Vfs, VfsFile, VfsLock, os};

const PAGE_BYTES: u64 = 4096;
/// The largest size of the temporary file.
const SCRATCH_BYTES_MAX: u64 = 2 << 30;
static ZEROS: [u8; PAGE_BYTES as usize] = [0; PAGE_BYTES as usize];

#[derive(Debug)]
pub(crate) struct Overlay {
    disk: Option<RealFs>,
    budget: Arc<Budget>,
    available_max: u64,
    names: Mutex<Names>,
}

#[derive(Debug)]
struct Budget {
    /// The bytes of the pages in memory. All file systems without a disk share this number.
    used: Arc<AtomicU64>,
    limit: u64,
    /// At its limit the file system is full, and has not failed.
    can_fill: bool,
    /// From this use of memory on, new pages go into `scratch`.
    share: u64,
    scratch: OnceLock<Option<File>>,
    places: Mutex<Places>,
}

/// The offsets of the pages of the temporary file.
#[derive(Debug, Default)]
struct Places {
    end: u64,
    free: Vec<u64>,
}

#[derive(Debug)]
enum Page {
    Memory(Vec<u8>),
    /// Its offset in the temporary file.
    Scratch(u64),
}

#[derive(Debug, Default)]
struct Names {
    changed: BTreeMap<PathBuf, Name>,
    /// Files of the disk that are open, so that all handles of one file see its changes. They close with their last handle.
    open: BTreeMap<PathBuf, Weak<RwLock<Content>>>,
    was_locked: bool,
}

#[derive(Debug)]
enum Name {
    File(Arc<RwLock<Content>>),
    Directory,
    Removed,
}

#[derive(Debug)]
struct Content {
    base: Option<Box<dyn VfsFile>>,
    /// The bytes of `base` that no truncation has cut off. Zeros follow them.
    base_len: u64,
    len: u64,
    pages: BTreeMap<u64, Page>,
    budget: Arc<Budget>,
}

impl Overlay {
    /// Stores at most `limit` bytes in memory, and only `share` while its temporary file has room. It reports at most `available_max`
    /// bytes as free, and none once half of the limit or of that file is used. That keeps optional work, such as the engine's merges,
    /// from taking the space that a recovery needs.
    pub(crate) fn sharing((limit, share): (u64, u64), available_max: u64) -> Self {
        let budget = Budget {
            used: Arc::default(),
            limit,
            can_fill: false,
            share,
            scratch: OnceLock::new(),
            places: Mutex::default(),
        };
        Self {
            disk: Some(RealFs::new()),
            budget: Arc::new(budget),
            available_max,
            names: Mutex::default(),
        }
    }

    /// The same without a temporary file.
    pub(crate) fn new(limit: u64, available_max: u64) -> Self {
        Self::sharing((limit, u64::MAX), available_max)
    }

    /// Reads the files of this disk.
    pub(crate) fn on(self, disk: &RealFs) -> Self {
        let disk = Some(disk.clone());
        Self { disk, ..self }
    }

    /// An empty file system, which is full once all such file systems together take half of the memory that the process may use.
    pub(crate) fn without_disk() -> Self {
        static USED: OnceLock<Arc<AtomicU64>> = OnceLock::new();
        let mut overlay = Self::new(
            crate::support::memory_limit::memory_limit().unwrap_or(u64::MAX >> 16) / 2,
            u64::MAX,
        );
        let budget = Arc::get_mut(&mut overlay.budget).expect("it is new");
        (budget.used, budget.can_fill) = (Arc::clone(USED.get_or_init(Arc::default)), true);
        overlay.disk = None;
        overlay
            .names()
            .changed
            .insert(PathBuf::new(), Name::Directory);
        overlay
    }

    fn disk(&self) -> io::Result<&RealFs> {
        self.disk.as_ref().ok_or(ErrorKind::NotFound.into())
    }

    fn names(&self) -> MutexGuard<'_, Names> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn content(&self, base: Option<Box<dyn VfsFile>>, len: u64) -> Arc<RwLock<Content>> {
        Arc::new(RwLock::new(Content {
            base,
            base_len: len,
            len,
            pages: BTreeMap::new(),
            budget: Arc::clone(&self.budget),
        }))
    }

    fn file(&self, names: &mut Names, path: &Path) -> io::Result<Arc<RwLock<Content>>> {
        match names.changed.get(path) {
            Some(Name::File(content)) => return Ok(Arc::clone(content)),
            Some(Name::Directory) => return Err(ErrorKind::IsADirectory.into()),
            Some(Name::Removed) => return Err(ErrorKind::NotFound.into()),
            None => {}
        }
        if let Some(content) = names.open.get(path).and_then(Weak::upgrade) {
            return Ok(content);
        }
        let base = self.disk()?.open(path, OpenMode::Read)?;
        let len = base.len()?;
        let content = self.content(Some(base), len);
        names.open.insert(path.to_owned(), Arc::downgrade(&content));
        Ok(content)
    }

    /// Without a disk there is no file to hide, and the names of a long run would add up.
    fn forget(&self, names: &mut Names, path: &Path) {
        match self.disk {
            Some(_) => names.changed.insert(path.to_owned(), Name::Removed),
            None => names.changed.remove(path),
        };
    }

    fn children(&self, names: &Names, path: &Path) -> io::Result<Vec<String>> {
        let mut children = match names.changed.get(path) {
            Some(Name::File(_)) => return Err(ErrorKind::NotADirectory.into()),
            Some(Name::Directory) => Vec::new(),
            Some(Name::Removed) => return Err(ErrorKind::NotFound.into()),
            None => self.disk()?.list(path)?,
        };
        children.retain(|child| !names.changed.contains_key(&path.join(child)));
        for (child, name) in &names.changed {
            if child.parent() == Some(path) && !matches!(name, Name::Removed) {
                children.extend(child.file_name().map(|name| name.to_string_lossy().into()));
            }
        }
        children.cold_sort();
        Ok(children)
    }
}

impl Vfs for Overlay {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn VfsFile>> {
        let mut names = self.names();
        let content = match (self.file(&mut names, path), mode) {
            (Ok(_), OpenMode::CreateNew) => return Err(ErrorKind::AlreadyExists.into()),
            (Err(error), OpenMode::CreateNew) if error.kind() == ErrorKind::NotFound => {
                self.children(&names, path.parent().unwrap_or(path))?;
                self.content(None, 0)
            }
            (found, _) => found?,
        };
        let is_writable = mode != OpenMode::Read;
        if is_writable {
            let name = Name::File(Arc::clone(&content));
            names.changed.insert(path.to_owned(), name);
        }
        Ok(Box::new(Handle {
            content,
            is_writable,
        }))
    }

    /// Renames only files. Only a member of a cluster renames a directory, when it rebuilds its log.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut names = self.names();
        let content = self.file(&mut names, from)?;
        self.forget(&mut names, from);
        names.changed.insert(to.to_owned(), Name::File(content));
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut names = self.names();
        self.file(&mut names, path)?;
        self.forget(&mut names, path);
        Ok(())
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        let mut names = self.names();
        if !self.children(&names, path)?.is_empty() {
            return Err(ErrorKind::DirectoryNotEmpty.into());
        }
        names.changed.insert(path.to_owned(), Name::Removed);
        Ok(())
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut names = self.names();
        for dir in path.ancestors() {
            match self.children(&names, dir) {
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    names.changed.insert(dir.to_owned(), Name::Directory);
                }
                listed => return listed.map(drop),
            }
        }
        Ok(())
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.children(&self.names(), path)
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn absolute(&self, path: &Path) -> io::Result<PathBuf> {
        self.disk()
            .map_or(Ok(path.into()), |disk| disk.absolute(path))
    }

    fn canonical(&self, dir: &Path) -> io::Result<PathBuf> {
        self.disk()?.canonical(dir)
    }

    fn available(&self, _: &Path) -> io::Result<u64> {
        let used = self.budget.used.load(Ordering::Relaxed);
        if self.budget.can_fill {
            return Ok(self.budget.limit.saturating_sub(used));
        }
        let free = (self.budget.limit / 2).saturating_sub(used);
        let places = self.budget.places();
        let scratch_used = places.end - places.free.len() as u64 * PAGE_BYTES;
        let scratch_free = (SCRATCH_BYTES_MAX / 2).saturating_sub(scratch_used);
        Ok(free.min(scratch_free).min(self.available_max))
    }

    fn capacity(&self, _: &Path) -> io::Result<u64> {
        Ok(self.budget.limit / if self.budget.can_fill { 1 } else { 2 })
    }

    /// Takes a shared lock, which admits other readers and excludes a writer. A writer creates the file, so nobody holds a missing one.
    #[expect(clippy::disallowed_methods, reason = "`Vfs` has no shared lock")]
    fn lock(&self, path: &Path) -> io::Result<Box<dyn VfsLock>> {
        let file = match self.disk().and_then(|_| File::open(path)) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            file => Some(file?),
        };
        match file.as_ref().map(|file| os::try_lock(file, true)) {
            Some(Err(TryLockError::WouldBlock)) => return Err(ErrorKind::WouldBlock.into()),
            Some(Err(TryLockError::Error(error))) => return Err(error),
            Some(Ok(())) | None => {}
        }
        let is_first = !std::mem::replace(&mut self.names().was_locked, true);
        let disk = self.disk.clone().filter(|_| is_first);
        let read = disk.map(|disk| (disk, path.with_file_name("")));
        Ok(Box::new(SharedLock { file, read }))
    }
}

#[derive(Debug)]
struct SharedLock {
    file: Option<File>,
    /// The files to close with the lock. Only the first lock, that of the data directory, has them: the log may lock its own directory
    /// twice, and changed files still read from their first handles then.
    read: Option<(RealFs, PathBuf)>,
}

impl VfsLock for SharedLock {}

impl Drop for SharedLock {
    fn drop(&mut self) {
        self.read.iter().for_each(|(disk, dir)| disk.release(dir));
        self.file.iter().for_each(os::unlock);
    }
}

/// Creates a file that only its owner can open, and removes its name.
#[expect(clippy::disallowed_methods, reason = "`Vfs` has no permissions")]
fn temporary_file() -> io::Result<File> {
    let number = crate::support::random::random_u64().map_err(io::Error::other)?;
    let path = std::env::temp_dir().join(format!("flotilla-{number:016x}"));
    let mut options = raft_log::vfs::real::private_file();
    options.read(true).write(true).create_new(true);
    let file = options.open(&path)?;
    std::fs::remove_file(&path)?;
    Ok(file)
}

impl Budget {
    fn places(&self) -> MutexGuard<'_, Places> {
        self.places.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// None if there is no temporary file, or it has no room.
    fn store_in_scratch(&self, bytes: &[u8]) -> Option<Page> {
        let file = self.scratch.get_or_init(|| temporary_file().ok());
        let mut places = self.places();
        let at = places.free.last().copied().unwrap_or(places.end);
        let file = file.as_ref().filter(|_| at < SCRATCH_BYTES_MAX)?;
        os::write_all_at(file, bytes, at).ok()?;
        if places.free.pop().is_none() {
            places.end += PAGE_BYTES;
        }
        Some(Page::Scratch(at))
    }

    fn store(&self, bytes: Vec<u8>) -> io::Result<Page> {
        if self.used.load(Ordering::Relaxed) >= self.share
            && let Some(page) = self.store_in_scratch(&bytes)
        {
            return Ok(page);
        }
        if self.used.fetch_add(PAGE_BYTES, Ordering::Relaxed) + PAGE_BYTES <= self.limit {
            return Ok(Page::Memory(bytes));
        }
        self.used.fetch_sub(PAGE_BYTES, Ordering::Relaxed);
        if self.can_fill {
            return Err(ErrorKind::StorageFull.into());
        }
        // Not `StorageFull`: the engine would wait for free space that never comes.
        Err(io::Error::other(format!(
            "a read-only open recovers or migrates the directory in memory and in a temporary file, and this one needs more than {} \
             MiB of memory; open the directory, or a copy of it, for writing first",
            self.limit >> 20
        )))
    }

    fn release(&self, pages: BTreeMap<u64, Page>) {
        for page in pages.into_values() {
            match page {
                Page::Memory(_) => {
                    self.used.fetch_sub(PAGE_BYTES, Ordering::Relaxed);
                }
                Page::Scratch(at) => self.places().free.push(at),
            }
        }
    }

    fn scratch(&self) -> &File {
        (self.scratch.get().and_then(Option::as_ref)).expect("it holds a page")
    }

    fn read(&self, page: &Page, within: usize, buf: &mut [u8]) -> io::Result<()> {
        match page {
            Page::Memory(bytes) => buf.copy_from_slice(&bytes[within..within + buf.len()]),
            Page::Scratch(at) => {
                if os::read_at(self.scratch(), buf, at + within as u64)? < buf.len() {
                    return Err(ErrorKind::UnexpectedEof.into());
                }
            }
        }
        Ok(())
    }

    fn write(&self, page: &mut Page, within: usize, buf: &[u8]) -> io::Result<()> {
        match page {
            Page::Memory(bytes) => bytes[within..within + buf.len()].copy_from_slice(buf),
            Page::Scratch(at) => os::write_all_at(self.scratch(), buf, *at + within as u64)?,
        }
        Ok(())
    }
}

impl Content {
    /// Fills `buf` with what the file holds where no page covers it.
    fn read_base(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        let stored = self.base_len.saturating_sub(offset).min(buf.len() as u64);
        let (stored, zeros) = buf.split_at_mut(stored as usize);
        zeros.fill(0);
        match &self.base {
            Some(base) => base.read_exact_at(stored, offset),
            None => Ok(()),
        }
    }

    fn read(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let count = self.len.saturating_sub(offset).min(buf.len() as u64);
        let end = offset + count;
        self.read_base(&mut buf[..count as usize], offset)?;
        for (number, page) in (self.pages).range(offset / PAGE_BYTES..end.div_ceil(PAGE_BYTES)) {
            let start = number * PAGE_BYTES;
            let (from, to) = (start.max(offset), (start + PAGE_BYTES).min(end));
            let part = &mut buf[(from - offset) as usize..(to - offset) as usize];
            self.budget.read(page, (from - start) as usize, part)?;
        }
        Ok(count as usize)
    }

    fn write(&mut self, mut buf: &[u8], mut offset: u64) -> io::Result<()> {
        while !buf.is_empty() {
            let (number, within) = (offset / PAGE_BYTES, (offset % PAGE_BYTES) as usize);
            let (part, rest) = buf.split_at(buf.len().min(ZEROS.len() - within));
            if let Some(page) = self.pages.get_mut(&number) {
                self.budget.write(page, within, part)?;
            } else if offset < self.base_len || part != &ZEROS[..part.len()] {
                let mut page = ZEROS.to_vec();
                self.read_base(&mut page, number * PAGE_BYTES)?;
                page[within..within + part.len()].copy_from_slice(part);
                self.pages.insert(number, self.budget.store(page)?);
            }
            (buf, offset) = (rest, offset + part.len() as u64);
            self.len = self.len.max(offset);
        }
        Ok(())
    }

    fn set_len(&mut self, len: u64) -> io::Result<()> {
        (self.budget).release(self.pages.split_off(&len.div_ceil(PAGE_BYTES)));
        if let Some(page) = self.pages.get_mut(&(len / PAGE_BYTES)) {
            let within = (len % PAGE_BYTES) as usize;
            self.budget.write(page, within, &ZEROS[within..])?;
        }
        (self.base_len, self.len) = (self.base_len.min(len), len);
        Ok(())
    }
}

impl Drop for Content {
    fn drop(&mut self) {
        self.budget.release(std::mem::take(&mut self.pages));
    }
}

#[derive(Debug)]
struct Handle {
    content: Arc<RwLock<Content>>,
    is_writable: bool,
}

impl Handle {
    fn reading(&self) -> RwLockReadGuard<'_, Content> {
        self.content.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn writing(&self) -> io::Result<RwLockWriteGuard<'_, Content>> {
        if !self.is_writable {
            return Err(ErrorKind::PermissionDenied.into());
        }
        Ok(self.content.write().unwrap_or_else(PoisonError::into_inner))
    }
}

impl VfsFile for Handle {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.reading().read(buf, offset)
    }

    fn write_all_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        self.writing()?.write(buf, offset)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.reading().len)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.writing()?.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn origin(&self) -> Option<raft_log::vfs::Origin> {
        let content = self.reading();
        (content.base.as_ref().filter(|_| content.pages.is_empty()))?.origin()
    }
}

#[cfg(test)]
mod tests {
    use raft_log::vfs::sim::Rng;

    use super::*;

    fn create(vfs: &dyn Vfs, path: &Path, bytes: &[u8]) -> io::Result<()> {
        vfs.open(path, OpenMode::CreateNew)?.write_all_at(bytes, 0)
    }

    fn read(file: &dyn VfsFile, offset: usize, len: usize) -> Vec<u8> {
        let mut bytes = vec![0xee; len];
        let count = file.read_at(&mut bytes, offset as u64).unwrap();
        bytes.truncate(count);
        bytes
    }

    #[test]
    fn random_changes_read_back_and_leave_the_disk_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let (path, original) = (dir.path().join("file"), vec![7; 10_000]);
        create(&RealFs::new(), &path, &original).unwrap();
        for seed in 0..20 {
            // From all pages in the temporary file to none.
            let overlay = Overlay::sharing((1 << 20, seed % 10 * PAGE_BYTES), u64::MAX);
            let reader = overlay.open(&path, OpenMode::Read).unwrap();
            let writer = overlay.open(&path, OpenMode::ReadWrite).unwrap();
            let (mut model, mut rng) = (original.clone(), Rng::new(seed));
            // Multiples of 512 often meet the edge of a page.
            let mut place = || (rng.below(32) * 512 + rng.below(2)) as usize;
            for step in 0..30_u8 {
                let (at, len) = (place(), place() / 2 + 1);
                if step % 5 == 4 {
                    writer.set_len(at as u64).unwrap();
                    model.resize(at, 0);
                } else {
                    let bytes = vec![step % 3; len];
                    writer.write_all_at(&bytes, at as u64).unwrap();
                    model.resize(model.len().max(at + len), 0);
                    model[at..at + len].copy_from_slice(&bytes);
                }
                let from = place();
                let expected = model.get(from..).unwrap_or_default();
                assert!(read(&*reader, from, 30_000) == expected, "seed {seed}");
            }
        }
        let file = RealFs::new().open(&path, OpenMode::Read).unwrap();
        assert!(read(&*file, 0, 30_000) == original);
    }

    #[test]
    fn changed_names_are_listed_only_by_the_overlay() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name| dir.path().join(name);
        let (disk, overlay) = (RealFs::new(), Overlay::new(1 << 20, u64::MAX));
        for name in ["a", "b", "c"] {
            create(&disk, &at(name), name.as_bytes()).unwrap();
        }
        let error = create(&overlay, &at("a"), b"").unwrap_err();
        assert_eq!(error.kind(), ErrorKind::AlreadyExists);
        overlay.remove(&at("a")).unwrap();
        overlay.create_dir_all(&at("d/e")).unwrap();
        overlay.rename(&at("b"), &at("d/e/b")).unwrap();
        assert_eq!(overlay.list(dir.path()).unwrap(), ["c", "d"]);
        let moved = overlay.open(&at("d/e/b"), OpenMode::Read).unwrap();
        assert_eq!(read(&*moved, 0, 9), b"b");
        assert_eq!(disk.list(dir.path()).unwrap(), ["a", "b", "c"]);
    }

    #[test]
    fn full_overlay_refuses_data_until_a_file_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name| dir.path().join(name);
        let overlay = Overlay::new(2 * PAGE_BYTES, u64::MAX);
        create(&overlay, &at("zeros"), &[0; 100_000]).unwrap();
        create(&overlay, &at("a"), &[1; 8192]).unwrap();
        let error = create(&overlay, &at("b"), b"1").unwrap_err();
        assert!(error.to_string().contains("for writing first"), "{error}");
        overlay.remove(&at("a")).unwrap();
        create(&overlay, &at("c"), &[1; 8192]).unwrap();
    }
}
