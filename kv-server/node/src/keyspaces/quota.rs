//! How many bytes a keyspace of a member may take, and whether something was refused for it.
//!
//! What counts is what its own records take, see `flotilla_keyspace::mvcc`. The directory takes more, since what was removed is given
//! back later, and nobody can say whose that is; so that quotas bound the disk as well, the directory may take as much as
//! all quotas together: a keyspace counts an equal share of it, where that is more than its own. Ranged keyspaces have no quota, so the
//! share leaves out the engine's memory and every file that may hold their keys. Only deleted data can escape the count that way;
//! `docs/reference/disk.md` states how much.
//!
//! The keyspace's admission asks for each request that grows; the thread that looks after the member raises the alarm, and clears it.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};

use raft_log::vfs::SharedVfs;
use raft_log::{Log, Space};

use flotilla_engine::Engine;
use flotilla_keyspace::DataSize;
use flotilla_keyspace::RANGE_TABLES;
use flotilla_keyspace::mvcc::{SpaceLimits, Store, write_fits};

/// The data directory of a member, and how many keyspaces share it.
#[derive(Clone)]
pub(crate) struct SharedDirectory {
    engine: Arc<dyn Engine>,
    vfs: SharedVfs,
    path: PathBuf,
    keyspaces: Arc<AtomicU64>,
    stores: Arc<Mutex<Vec<Weak<Store>>>>,
    has_ranges: Arc<AtomicBool>,
}

impl SharedDirectory {
    pub(crate) fn new(engine: Arc<dyn Engine>, vfs: &SharedVfs, path: &Path) -> Self {
        Self {
            engine,
            vfs: SharedVfs::clone(vfs),
            path: path.to_owned(),
            keyspaces: Arc::default(),
            stores: Arc::default(),
            has_ranges: Arc::default(),
        }
    }

    /// Ranged keyspaces may use the directory from now on.
    pub(crate) fn share_with_ranges(&self) {
        self.has_ranges.store(true, Ordering::Relaxed);
    }

    /// What its disk has left, and all that it has; none when it does not say.
    pub(crate) fn space(&self) -> Option<(u64, u64)> {
        let free = self.vfs.available(&self.path).ok()?;
        Some((free, self.vfs.capacity(&self.path).ok()?))
    }

    /// The bytes of all keys and their history. Ranges count by the engine's size, which includes deleted data.
    pub(crate) fn data_bytes(&self) -> u64 {
        let stores = self.stores.lock().unwrap_or_else(PoisonError::into_inner);
        let linear = stores
            .iter()
            .filter_map(Weak::upgrade)
            .map(|store| store.bytes())
            .sum();
        match self.has_ranges.load(Ordering::Relaxed) {
            true => self.engine.data_bytes().max(linear),
            false => linear,
        }
    }

    /// An equal share of its bytes.
    fn share(&self) -> u64 {
        let bytes = match self.has_ranges.load(Ordering::Relaxed) {
            true => self.engine.data_bytes_without(RANGE_TABLES),
            false => self.engine.data_bytes(),
        };
        bytes / self.keyspaces.load(Ordering::Relaxed).max(1)
    }
}

/// The quota of one keyspace.
pub(crate) struct Quota {
    store: Arc<Store>,
    directory: SharedDirectory,
    log: Log,
    /// 0 for none.
    pub(crate) limit: u64,
    refused: AtomicBool,
    /// Who wants to hear of a refusal.
    watcher: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl Quota {
    /// One more keyspace shares the directory. Its admission applies the result.
    pub(crate) fn new(
        store: Arc<Store>,
        directory: SharedDirectory,
        log: Log,
        limit: u64,
    ) -> Arc<Self> {
        directory.keyspaces.fetch_add(1, Ordering::Relaxed);
        (directory
            .stores
            .lock()
            .unwrap_or_else(PoisonError::into_inner))
        .push(Arc::downgrade(&store));
        if limit > 0 {
            directory.engine.set_quota(limit);
        }
        let quota = Arc::new(Self {
            store,
            directory,
            log,
            limit,
            refused: AtomicBool::new(false),
            watcher: OnceLock::new(),
        });
        quota.store.limit_space(Arc::<Self>::downgrade(&quota));
        quota
    }

    /// Lets `watcher` be called when something is refused that was not asked for yet.
    pub(crate) fn on_refusal(&self, watcher: Box<dyn Fn() + Send + Sync>) {
        // There is one.
        let _ = self.watcher.set(watcher);
    }

    /// Its share of the directory.
    pub(crate) fn share(&self) -> u64 {
        self.directory.share()
    }

    /// What the disk has left; none when it does not say.
    pub(crate) fn room(&self) -> Option<u64> {
        self.directory.vfs.available(&self.directory.path).ok()
    }

    /// The bytes that count, and those of them that are in use.
    pub(crate) fn size(&self) -> DataSize {
        let in_use = self.store.bytes();
        let bytes = in_use.max(self.share());
        DataSize { bytes, in_use }
    }

    /// Whether something was refused since this was asked last.
    pub(crate) fn take_refused(&self) -> bool {
        self.refused.swap(false, Ordering::AcqRel)
    }
}

/// Whether the log and the engine have room for a write of this size.
pub(crate) fn fits_disk(log: &Log, engine: &dyn Engine, bytes: usize) -> bool {
    log.space() == Space::Available && write_fits(engine, bytes)
}

impl SpaceLimits for Quota {
    fn fits_disk(&self, bytes: usize) -> bool {
        fits_disk(&self.log, self.directory.engine.as_ref(), bytes)
    }

    fn fits_quota(&self, bytes: usize) -> bool {
        if self.limit == 0 || self.size().bytes.saturating_add(bytes as u64) < self.limit {
            return true;
        }
        if !self.refused.swap(true, Ordering::AcqRel)
            && let Some(watcher) = self.watcher.get()
        {
            watcher();
        }
        false
    }
}
