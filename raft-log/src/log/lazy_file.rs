//! A file that the log seldom writes, and that need not hold a descriptor meanwhile.

use std::path::PathBuf;

use crate::LogError;
use crate::vfs::{OpenMode, SharedVfs, VfsFile};

#[derive(Debug)]
pub(super) struct LazyFile {
    vfs: SharedVfs,
    path: PathBuf,
    file: Option<Box<dyn VfsFile>>,
}

impl LazyFile {
    pub(super) fn new(vfs: &SharedVfs, path: PathBuf, file: Option<Box<dyn VfsFile>>) -> Self {
        let vfs = SharedVfs::clone(vfs);
        Self { vfs, path, file }
    }

    /// Opens the file for writing unless it is open, and returns it with its path. The log waits for a descriptor as it waits for space.
    pub(super) fn get(&mut self) -> Result<(&dyn VfsFile, &PathBuf), LogError> {
        let file = match self.file.take() {
            Some(file) => file,
            None => (self.vfs.open(&self.path, OpenMode::ReadWrite)).map_err(|error| {
                LogError::io("cannot open a file of the log", &self.path, error)
                    .or_waits()
                    .or_waits_for_release()
            })?,
        };
        Ok((&**self.file.insert(file), &self.path))
    }

    /// Closes it until its next use.
    pub(super) fn release(&mut self) {
        self.file = None;
    }
}
