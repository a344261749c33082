//! A wrapper for file systems that intercept a few calls and forward the rest.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use super::{OpenMode, Origin, Vfs, VfsFile, VfsLock};

/// Makes a type a [`Vfs`] on top of another one. A hook replaces its call, and forwards it by default.
///
/// Each open file holds a clone of the value. Its hooks get the inner file, and the path by which it was opened.
pub trait Hooks: Clone + fmt::Debug + Send + Sync + 'static {
    /// The wrapped file system.
    fn inner(&self) -> &dyn Vfs;

    /// Replaces [`Vfs::open`].
    fn on_open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn VfsFile>> {
        self.inner().open(path, mode)
    }

    /// Replaces [`Vfs::rename`].
    fn on_rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner().rename(from, to)
    }

    /// Runs just before a file is removed.
    fn on_remove(&self, _: &Path) {}

    /// Replaces [`Vfs::create_dir_all`].
    fn on_create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.inner().create_dir_all(path)
    }

    /// Replaces [`Vfs::sync_dir`].
    fn on_sync_dir(&self, path: &Path) -> io::Result<()> {
        self.inner().sync_dir(path)
    }

    /// Replaces [`Vfs::lock`].
    fn on_lock(&self, path: &Path) -> io::Result<Box<dyn VfsLock>> {
        self.inner().lock(path)
    }

    /// Replaces [`VfsFile::write_all_at`].
    fn on_write(&self, file: &dyn VfsFile, _: &Path, buf: &[u8], offset: u64) -> io::Result<()> {
        file.write_all_at(buf, offset)
    }

    /// Replaces [`VfsFile::sync_data`].
    fn on_sync(&self, file: &dyn VfsFile, _: &Path) -> io::Result<()> {
        file.sync_data()
    }

    /// Replaces [`VfsFile::allocate`].
    fn on_allocate(&self, file: &dyn VfsFile, len: u64) -> io::Result<()> {
        file.allocate(len)
    }

    /// Runs just before a file closes.
    fn on_close(&self, _: &Path) {}
}

impl<H: Hooks> Vfs for H {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn VfsFile>> {
        Ok(Box::new(HookedFile {
            file: self.on_open(path, mode)?,
            path: path.to_owned(),
            hooks: self.clone(),
        }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.on_rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.on_remove(path);
        self.inner().remove(path)
    }

    fn try_remove(&self, path: &Path) -> io::Result<()> {
        self.on_remove(path);
        self.inner().try_remove(path)
    }

    fn removes_open_files(&self) -> bool {
        self.inner().removes_open_files()
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.inner().remove_dir(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.on_create_dir_all(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.inner().create_dir(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.inner().list(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.on_sync_dir(path)
    }

    fn absolute(&self, path: &Path) -> io::Result<PathBuf> {
        self.inner().absolute(path)
    }

    fn canonical(&self, dir: &Path) -> io::Result<PathBuf> {
        self.inner().canonical(dir)
    }

    fn overwrite_in_place(&self, dir: &Path) {
        self.inner().overwrite_in_place(dir);
    }

    fn available(&self, path: &Path) -> io::Result<u64> {
        self.inner().available(path)
    }

    fn capacity(&self, path: &Path) -> io::Result<u64> {
        self.inner().capacity(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn VfsLock>> {
        self.on_lock(path)
    }
}

#[derive(Debug)]
struct HookedFile<H: Hooks> {
    file: Box<dyn VfsFile>,
    path: PathBuf,
    hooks: H,
}

impl<H: Hooks> VfsFile for HookedFile<H> {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buf, offset)
    }

    fn write_all_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        self.hooks.on_write(&*self.file, &self.path, buf, offset)
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.hooks.on_sync(&*self.file, &self.path)
    }

    fn discard_zeros(&self, from: u64, to: u64) -> io::Result<()> {
        self.file.discard_zeros(from, to)
    }

    fn start_writeback(&self, from: u64, to: u64) {
        self.file.start_writeback(from, to);
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.hooks.on_allocate(&*self.file, len)
    }

    fn allocated_bytes(&self) -> io::Result<u64> {
        self.file.allocated_bytes()
    }

    fn has_name(&self) -> io::Result<bool> {
        self.file.has_name()
    }

    fn origin(&self) -> Option<Origin> {
        self.file.origin()
    }
}

impl<H: Hooks> Drop for HookedFile<H> {
    fn drop(&mut self) {
        self.hooks.on_close(&self.path);
    }
}
