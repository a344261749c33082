//! Closes files for a rename or a removal, which Windows may otherwise refuse.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, RwLock, Weak};

use super::{Hooks, OpenMode, SharedVfs, Vfs, VfsFile, VfsLock};

/// A file system that closes the files at and below a name while it renames that, and then opens them again. The handles of a file that is
/// removed or replaced fail from then on. So do those at and below the directory of a lock, once that lock ends: they would obstruct the
/// directory's next owner.
///
/// [`RealFs`](super::RealFs) does this on Windows. Put it over a simulated file system with Windows' rules to test a store as it runs there.
#[derive(Clone, Debug)]
pub struct ClosingFs {
    inner: SharedVfs,
    handles: Arc<Mutex<Vec<Named>>>,
}

/// The file, or the reason why it is closed.
type Slot = RwLock<Result<Box<dyn VfsFile>, String>>;

#[derive(Debug)]
struct Named {
    path: PathBuf,
    mode: OpenMode,
    slot: Weak<Slot>,
}

impl ClosingFs {
    /// All renames must go through clones of the result.
    #[must_use]
    pub fn new(inner: SharedVfs) -> Self {
        let handles = Arc::default();
        Self { inner, handles }
    }

    /// Closes the files below a directory for good.
    pub(super) fn release(&self, dir: &Path) {
        self.close(|open| open.starts_with(dir), "its directory was released");
    }

    fn close(&self, selects: impl Fn(&Path) -> bool, reason: &str) {
        let mut handles = self.handles.lock().unwrap_or_else(PoisonError::into_inner);
        let selected = handles.extract_if(.., |handle| selects(&handle.path));
        for slot in selected.filter_map(|handle| handle.slot.upgrade()) {
            *slot.write().unwrap_or_else(PoisonError::into_inner) = Err(reason.to_owned());
        }
    }
}

impl Hooks for ClosingFs {
    fn inner(&self) -> &dyn Vfs {
        &*self.inner
    }

    fn on_open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn VfsFile>> {
        let slot = Arc::new(RwLock::new(Ok(self.inner.open(path, mode)?)));
        let mut handles = self.handles.lock().unwrap_or_else(PoisonError::into_inner);
        handles.retain(|handle| handle.slot.strong_count() > 0);
        handles.push(Named {
            path: path.to_owned(),
            mode: match mode {
                OpenMode::CreateNew => OpenMode::ReadWrite,
                mode => mode,
            },
            slot: Arc::downgrade(&slot),
        });
        Ok(Box::new(Handle(slot)))
    }

    fn on_rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut handles = self.handles.lock().unwrap_or_else(PoisonError::into_inner);
        let is_affected = |handle: &mut Named| handle.path.starts_with(from) || handle.path == to;
        let affected = handles.extract_if(.., is_affected);
        let affected: Vec<_> = (affected.filter_map(|it| Some((it.slot.upgrade()?, it)))).collect();
        // These locks wait for calls in flight, and keep further ones waiting.
        let mut files: Vec<_> = (affected.iter())
            .map(|(slot, _)| slot.write().unwrap_or_else(PoisonError::into_inner))
            .collect();
        files
            .iter_mut()
            .for_each(|file| **file = Err("it was replaced".to_owned()));
        let renamed = self.inner.rename(from, to);
        for ((_, old), file) in affected.iter().zip(&mut files) {
            let path = match (&renamed, old.path.strip_prefix(from)) {
                (Err(_), _) => old.path.clone(),
                (Ok(()), Ok(rest)) => to.iter().chain(rest).collect(),
                (Ok(()), Err(_)) => continue,
            };
            **file = (self.inner.open(&path, old.mode))
                .map_err(|error| format!("it could not be opened after a rename: {error}"));
            let (mode, slot) = (old.mode, old.slot.clone());
            handles.extend(file.is_ok().then_some(Named { path, mode, slot }));
        }
        renamed
    }

    fn on_remove(&self, path: &Path) {
        self.close(|open| open == path, "it was removed");
    }

    fn on_lock(&self, path: &Path) -> io::Result<Box<dyn VfsLock>> {
        Ok(Box::new(Lock {
            _inner: self.inner.lock(path)?,
            fs: self.clone(),
            dir: super::os::parent_of(path).to_owned(),
        }))
    }
}

#[derive(Debug)]
struct Lock {
    _inner: Box<dyn VfsLock>,
    fs: ClosingFs,
    dir: PathBuf,
}

impl VfsLock for Lock {}

impl Drop for Lock {
    fn drop(&mut self) {
        self.fs.release(&self.dir);
    }
}

#[derive(Debug)]
struct Handle(Arc<Slot>);

impl Handle {
    fn with<T>(&self, call: impl FnOnce(&dyn VfsFile) -> io::Result<T>) -> io::Result<T> {
        let file = self.0.read().unwrap_or_else(PoisonError::into_inner);
        let closed = |reason| io::Error::other(format!("the file is closed, because {reason}"));
        call(file.as_deref().map_err(closed)?)
    }
}

impl VfsFile for Handle {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.with(|file| file.read_at(buf, offset))
    }

    fn write_all_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        self.with(|file| file.write_all_at(buf, offset))
    }

    fn len(&self) -> io::Result<u64> {
        self.with(|file| file.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.with(|file| file.set_len(len))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.with(|file| file.sync_data())
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.with(|file| file.allocate(len))
    }

    fn has_name(&self) -> io::Result<bool> {
        self.with(|file| file.has_name())
    }
}
