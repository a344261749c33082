//! What all tables of an engine share: the directory, the limit on open files, the cache, the notes, and a way to wake the worker.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

use arc_swap::ArcSwap;
use raft_log::vfs::{SharedVfs, Vfs, never_began};

use super::cache::Cache;
use super::notes::Notes;
use super::options::LsmOptions;
use super::table::Table;
use crate::EngineError;
use crate::expiry::{Floors, IntervalsOf};

pub(super) const TABLE_SUFFIX: &str = ".tab";
pub(super) const MANIFEST_SUFFIX: &str = ".edits";
/// An empty file that says that a read of the table with the same id has found damage.
pub(super) const SUSPECT_SUFFIX: &str = ".suspect";

/// The engine stops when a thread panics, so a poisoned lock guards nothing that is changed again.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Wraps the error of an operation on a file.
pub(super) fn failed(what: &str, path: &Path) -> impl FnOnce(io::Error) -> EngineError {
    move |error| EngineError::new(format!("{what} {}", path.display()), error)
}

/// An error that [`Trouble`](crate::Trouble) classifies as damage.
pub(super) fn damaged(path: &Path, what: impl Into<String>) -> EngineError {
    EngineError::new(format!("check {}", path.display()), what.into())
}

/// The id in a file name with this suffix.
pub(super) fn id_of(name: &str, suffix: &str) -> Option<u64> {
    let digits = name.strip_suffix(suffix)?;
    digits
        .parse()
        .ok()
        .filter(|id: &u64| id.to_string() == digits)
}

/// Syncs a directory. After a failed sync nobody knows which names are durable, so that error is final.
pub(super) fn sync_dir(vfs: &dyn Vfs, dir: &Path) -> Result<(), EngineError> {
    vfs.sync_dir(dir)
        .map_err(|error| match never_began(&error) {
            true => error,
            false => io::Error::other(error),
        })
        .map_err(failed("sync", dir))
}

/// Removes a file, unless it is gone already.
pub(super) fn remove(vfs: &dyn Vfs, path: &Path) -> Result<(), EngineError> {
    match vfs.remove(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed("remove", path)(error)),
        _ => Ok(()),
    }
}

pub(super) struct Files {
    pub(super) vfs: SharedVfs,
    /// The directory of tables and manifest.
    pub(super) dir: PathBuf,
    pub(super) options: LsmOptions,
    pub(super) cache: Arc<Cache>,
    pub(super) notes: Notes,
    /// The number of the newest view when the last flush began. No table has a row of a later view.
    pub(super) saved_view: AtomicU64,
    pub(super) floor_of: OnceLock<IntervalsOf>,
    /// Those of the durable marks.
    pub(super) floors: ArcSwap<Floors>,
    pub(super) signal: Signal,
    /// Reads have paid for a merge since the planner last looked.
    pub(super) has_paid: AtomicBool,
    /// The planners postpone merges during a burst of writes.
    pub(super) is_lazy: AtomicBool,
    /// An engine is running on the directory. An inspection, or a snapshot that outlives its engine, must not create files.
    pub(super) is_running: AtomicBool,
    /// See [`Engine::correct_pages`](crate::Engine::correct_pages).
    pub(super) corrects_pages: AtomicBool,
    /// See [`Engine::compress_tables`](crate::Engine::compress_tables).
    pub(super) compresses: AtomicBool,
    /// The directory may have a suspect file.
    pub(super) has_suspects: AtomicBool,
    /// The ids of tables that no state names and nobody reads any more, for the reaper.
    pub(super) unread: Mutex<Vec<u64>>,
    /// Tables with an open file, in the order in which they were opened.
    open: Mutex<VecDeque<Weak<Table>>>,
}

impl Files {
    pub(super) fn new(vfs: SharedVfs, dir: PathBuf, options: LsmOptions) -> Arc<Self> {
        let budget = (options.cache_bytes).saturating_add(options.unpersisted_bytes_max);
        Arc::new(Self {
            vfs,
            dir,
            cache: Arc::new(Cache::new(budget)),
            options,
            notes: Notes::new(),
            saved_view: AtomicU64::new(0),
            floor_of: OnceLock::new(),
            floors: ArcSwap::default(),
            signal: Signal::default(),
            has_paid: AtomicBool::new(false),
            is_lazy: AtomicBool::new(false),
            is_running: AtomicBool::new(false),
            corrects_pages: AtomicBool::new(false),
            compresses: AtomicBool::new(false),
            has_suspects: AtomicBool::new(false),
            unread: Mutex::default(),
            open: Mutex::default(),
        })
    }

    pub(super) fn path(&self, id: u64, suffix: &str) -> PathBuf {
        self.dir.join(format!("{id}{suffix}"))
    }

    /// A table below this size is merged with its neighbours instead of being kept as it is.
    pub(super) fn small_bytes(&self) -> u64 {
        self.options.table_bytes / 8
    }

    /// Tells the worker that a flush or merge now costs less than reads have lost without it.
    pub(super) fn report_paid(&self) {
        self.has_paid.store(true, Ordering::Release);
        self.signal.notify();
    }

    /// Counts a table that has opened its file, and closes the oldest one beyond the limit.
    pub(super) fn opened(&self, table: &Arc<Table>) {
        let mut open = lock(&self.open);
        open.push_back(Arc::downgrade(table));
        if open.len() > self.options.open_files_max {
            open.retain(|table| table.strong_count() > 0);
        }
        if open.len() > self.options.open_files_max {
            let oldest = open.pop_front().and_then(|table| table.upgrade());
            drop(open);
            oldest.inspect(|table| table.close());
        }
    }

    /// Closes the files of all tables. The next read of each opens it again.
    pub(super) fn close_all(&self) {
        let open = std::mem::take(&mut *lock(&self.open));
        let tables = open.iter().filter_map(Weak::upgrade);
        tables.for_each(|table| table.close());
    }

    /// Whether the disk is known to have less room. Some file systems report no size.
    pub(super) fn lacks(&self, bytes: u64) -> bool {
        self.free_bytes().is_some_and(|free| free < bytes)
    }

    /// Whether a merge step of the usual size may leave no room to rewrite a table.
    pub(super) fn is_cramped(&self) -> bool {
        self.lacks(self.options.table_bytes.saturating_mul(5))
    }

    /// None if the file system reports no sizes.
    pub(super) fn free_bytes(&self) -> Option<u64> {
        let has_size = || self.vfs.capacity(&self.dir).is_ok_and(|all| all > 0);
        (self.vfs.available(&self.dir).ok()).filter(|free| *free > 0 || has_size())
    }
}

/// Wakes the worker's thread, or starts it. It does nothing in an engine that its owner steps.
#[derive(Default)]
pub(super) struct Signal(OnceLock<Box<dyn Fn() + Send + Sync>>);

impl Signal {
    pub(super) fn connect(&self, wake: impl Fn() + Send + Sync + 'static) {
        self.0.get_or_init(|| Box::new(wake));
    }

    pub(super) fn notify(&self) {
        if let Some(wake) = self.0.get() {
            wake();
        }
    }
}

/// A read buffer from the thread's pool, which saves allocating and zeroing one for each read.
#[derive(Default)]
pub(super) struct Buffer(Vec<u8>);

const SPARE_BUFFERS_MAX: usize = 8;
const SPARE_BYTES_MAX: usize = 64 << 10;

thread_local! {
    static SPARE: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

impl Buffer {
    /// The first `len` bytes, with the content that they had.
    pub(super) fn first(&mut self, len: usize) -> &mut [u8] {
        if self.0.is_empty() {
            let spare = SPARE.try_with(|spare| spare.borrow_mut().pop());
            self.0 = spare.ok().flatten().unwrap_or_default();
        }
        if self.0.len() < len {
            self.0.resize(len, 0);
        }
        &mut self.0[..len]
    }

    #[inline]
    pub(super) fn bytes(&self) -> &[u8] {
        &self.0
    }

    #[inline]
    pub(super) fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.0
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if (1..=SPARE_BYTES_MAX).contains(&self.0.capacity()) {
            // The pool is gone while the thread ends; the buffer is then freed.
            let _ = SPARE.try_with(|spare| {
                let mut spare = spare.borrow_mut();
                if spare.len() < SPARE_BUFFERS_MAX {
                    spare.push(std::mem::take(&mut self.0));
                }
            });
        }
    }
}
