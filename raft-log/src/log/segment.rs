//! Segment files: their names, and how one comes into being.
//!
//! A segment is allocated or filled with zeros under a temporary name, gets its header and its first batches, is synced, and only
//! then takes its real name. A file named `.seg` without a header that verifies is therefore damage, never a crash.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::LogOptions;
use crate::LogError;
use crate::testing::{Bug, bug};
use crate::vfs::{OpenMode, Vfs, VfsFile, is_out_of_space};

/// Bytes that are filled and synced at a time.
const FILL_STEP: u64 = 256 << 10;
/// Linux caches a longer write in larger units, and each small append then dirties a whole unit.
const PAGE: usize = 4096;

/// The zeros that the writer adds at a time to its segment.
const FIRST_ZEROS: u64 = 64 << 10;

/// The zeros that a start writes. A log with a first segment below 1 MiB is that of a program which may run briefly.
pub(super) fn first_zeros(options: &LogOptions) -> u64 {
    match options.segment_bytes_min < 1 << 20 {
        true => FIRST_ZEROS,
        false => u64::MAX,
    }
}

/// Writes further zeros into the unused part of a segment, and returns their end. A large write would make a large page in the
/// kernel's cache, which slows each later sync.
pub(super) fn fill_ahead(file: &dyn VfsFile, from: u64, size: u64) -> std::io::Result<u64> {
    let from = from.next_multiple_of(PAGE as u64);
    let to = (from + FIRST_ZEROS).min(size - size % PAGE as u64);
    let mut pages = (from..to).step_by(PAGE);
    pages
        .try_for_each(|at| file.write_all_at(&[0; PAGE], at))
        .map(|()| to.max(from))
}

/// A synced file that reads as zeros and waits to become a segment.
#[derive(Debug)]
pub(super) struct Prepared {
    pub(super) path: PathBuf,
    pub(super) file: Arc<dyn VfsFile>,
    pub(super) size: u64,
    /// Zeros were written up to here; the rest is only allocated.
    pub(super) filled: u64,
}

impl Prepared {
    /// Extends and syncs the file. It writes zeros only if the file system cannot allocate.
    pub(super) fn extend(&mut self, size: u64) -> Result<(), LogError> {
        let from = match self.file.allocate(size) {
            Ok(()) => size,
            Err(error) if is_out_of_space(&error) => {
                let what = format!("cannot fill a segment of {size} bytes");
                return Err(LogError::io(&what, &self.path, error));
            }
            Err(_) if bug(Bug::SegmentWithoutSpace) => size,
            // File systems refuse it with various errors. A failing disk refuses the zeros too.
            Err(_) => self.size,
        };
        fill(&*self.file, &self.path, from, size)?;
        if from == self.filled {
            self.filled = size;
        }
        self.size = size;
        Ok(())
    }

    /// Writes zeros over the next part of the allocated space. The file can become a segment after any step.
    pub(super) fn fill_step(&mut self) -> Result<(), LogError> {
        let to = self.size.min(self.filled + FILL_STEP);
        let mut pages = (self.filled..to).step_by(PAGE);
        pages
            .try_for_each(|at| self.file.write_all_at(&[0; PAGE], at))
            .and_then(|()| self.file.sync_data())
            .map_err(|error| LogError::io("cannot fill a segment", &self.path, error))?;
        self.filled = to;
        Ok(())
    }
}

pub(super) fn segment_path(dir: &Path, id: u64) -> PathBuf {
    dir.join(format!("{id:016x}.seg"))
}

/// The id in a segment's file name.
pub(super) fn segment_id(name: &str) -> Option<u64> {
    let hex = name.strip_suffix(".seg")?;
    let digits = |text: &str| {
        let mut bytes = text.bytes();
        bytes.all(|byte| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte))
    };
    (hex.len() == 16 && digits(hex))
        .then(|| u64::from_str_radix(hex, 16).ok())
        .flatten()
}

/// Makes an empty file under a temporary name. The caller writes and syncs it.
pub(super) fn create(vfs: &dyn Vfs, path: &Path) -> Result<Prepared, LogError> {
    match vfs.remove(path) {
        Ok(()) => {}
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
        Err(error) => return Err(LogError::io("cannot remove a left-over file", path, error)),
    }
    let file = vfs
        .open(path, OpenMode::CreateNew)
        .map_err(|error| LogError::io("cannot create a segment", path, error))?;
    Ok(Prepared {
        path: path.to_owned(),
        file: Arc::from(file),
        size: 0,
        filled: 0,
    })
}

/// Makes a file of `size` bytes under a temporary name, and syncs it. It writes only so many `zeros`, and allocates the rest.
pub(super) fn prepare(
    vfs: &dyn Vfs,
    path: &Path,
    size: u64,
    zeros: u64,
) -> Result<Prepared, LogError> {
    let mut prepared = create(vfs, path)?;
    (prepared.size, prepared.filled) = (zeros.min(size), zeros.min(size));
    let made = match zeros {
        0 if size > 0 => prepared.extend(size),
        _ if zeros >= size => fill(&*prepared.file, path, 0, size),
        _ => (prepared.file.write_all_at(&vec![0; zeros as usize], 0))
            .map_err(|error| {
                LogError::io(
                    &format!("cannot fill a segment of {size} bytes"),
                    path,
                    error,
                )
            })
            .and_then(|()| prepared.extend(size)),
    };
    if let Err(error) = made {
        drop(prepared);
        // What was filled would keep space from others; the next attempt removes it if this fails.
        let _ = vfs.remove(path);
        return Err(error);
    }
    Ok(prepared)
}

/// Writes zeros and syncs: a later write then changes no metadata, which makes its sync a third cheaper. Each step is
/// synced by itself: a disk that is given a whole segment at once keeps the batches' syncs waiting behind it. Nothing counts on
/// the file yet, so a disk that says only here that it is full is waited for like any other.
fn fill(file: &dyn VfsFile, path: &Path, from: u64, to: u64) -> Result<(), LogError> {
    let zeros = vec![0; (to.saturating_sub(from)).min(FILL_STEP) as usize];
    let mut at = from;
    loop {
        let step = (to - at).min(zeros.len() as u64);
        file.write_all_at(&zeros[..step as usize], at)
            .map_err(|error| {
                LogError::io(&format!("cannot fill a segment of {to} bytes"), path, error)
            })?;
        file.sync_data()
            .map_err(|error| LogError::io("cannot sync a segment", path, error))?;
        at += step;
        if at >= to {
            return Ok(());
        }
    }
}
