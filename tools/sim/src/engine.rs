//! The storage engine of a simulated member: the engine in memory, or the real one.
//!
//! The real engine has a simulated disk of its own, which crashes together with the member and has no other faults. Its options, the pace of
//! its background work and the operation that a crash interrupts come from its own random numbers, so it takes none from the world.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use flotilla_engine::expiry::IntervalsOf;
use flotilla_engine::lsm::{FlushObserver, LsmEngine, LsmOptions};
use flotilla_engine::memory::MemoryEngine;
use flotilla_engine::{Encoded, Engine, EngineBatch, EngineError, Mark, Snapshot, Staged};
use multiraft::{Task, Tasks};
use raft_log::vfs::SimFs;
use raft_log::vfs::sim::{CrashKind, Rng};
use raft_log::{GroupId, Index};

use super::oracle::Shared;

const DIR: &str = "/engine";
/// The most background steps after one write or turn.
const BURST_STEPS_MAX: u64 = 8;
/// An engine that needs more steps for one request is taken to spin.
const STEPS_MAX: u32 = 100_000;
/// A crash interrupts one of so many disk operations of the background work, and of an open.
const WORK_OPS: u64 = 24;
const OPEN_OPS: u64 = 12;

/// A member's engine. A clone is another handle on the same engine.
#[derive(Clone)]
pub struct SimEngine(
    Kind,
    /// Present if the world decides when a flush ends. It is set while a request waits for that.
    Option<Arc<AtomicBool>>,
);

#[derive(Clone)]
enum Kind {
    Memory(MemoryEngine),
    Lsm(Arc<Lsm>),
}

/// The real engine, from one open to the next crash.
struct Lsm {
    engine: LsmEngine,
    fs: SimFs,
    driver: Arc<Driver>,
}

/// What outlasts crashes.
struct Driver {
    options: LsmOptions,
    /// Background work follows so many of 16 writes and turns.
    pace: u64,
    /// The number of completed flushes.
    saves: Arc<AtomicU64>,
    now_ms: AtomicU64,
    rng: Shared<Rng>,
    counts: Shared<BTreeMap<&'static str, u64>>,
}

/// The limit of keys above which a member on the real engine applies a command in a task. Even seeds have one, and members differ in it.
pub(super) fn large_keys(seed: u64, member: u64) -> Option<usize> {
    seed.is_multiple_of(2)
        .then_some(1 + ((seed / 2) ^ (member / 3)) as usize % 3)
}

/// Counts the large commands that it passes on.
struct Counting(Arc<dyn Tasks>, Arc<Driver>);

impl Tasks for Counting {
    fn run(&self, task: Task) -> Result<(), Task> {
        self.1.count("large commands");
        self.0.run(task)
    }
}

impl SimEngine {
    /// Lets [`Self::counts`] include the large commands that run on these tasks.
    pub(super) fn counting(&self, tasks: Arc<dyn Tasks>) -> Arc<dyn Tasks> {
        match &self.0 {
            Kind::Memory(_) => tasks,
            Kind::Lsm(lsm) => Arc::new(Counting(tasks, Arc::clone(&lsm.driver))),
        }
    }

    /// An empty engine in memory.
    pub(super) fn memory() -> Self {
        Self(Kind::Memory(MemoryEngine::new()), None)
    }

    /// An empty real engine, with options so small that a short run flushes and merges.
    pub(super) fn lsm(seed: u64) -> Self {
        Lsm::create(&Arc::new(Driver::new(seed))).into()
    }

    /// A handle whose flushes take time: it only notes requests, until [`Self::complete_persist`].
    pub(super) fn deferring(&self) -> Self {
        Self(self.0.clone(), Some(Arc::default()))
    }

    /// Whether such a handle was asked for a flush since the last call.
    pub(super) fn take_request(&self) -> bool {
        (self.1.as_ref()).is_some_and(|is_asked| is_asked.swap(false, Ordering::Relaxed))
    }

    fn after_write(&self) -> Result<(), EngineError> {
        match &self.0 {
            Kind::Memory(_) => Ok(()),
            Kind::Lsm(lsm) => lsm.work(),
        }
    }

    /// An empty engine of the same kind.
    pub(super) fn emptied(&self) -> Self {
        match &self.0 {
            Kind::Memory(_) => Self::memory(),
            Kind::Lsm(lsm) => Lsm::create(&lsm.driver).into(),
        }
    }

    /// The number of batches that [`SimEngine::crash`] can be told to keep. It is zero for the real engine, whose disk decides that.
    pub(super) fn unpersisted(&self) -> usize {
        match &self.0 {
            Kind::Memory(memory) => memory.unpersisted(),
            Kind::Lsm(_) => 0,
        }
    }

    /// Crashes, and returns the engine of the next process. The engine in memory keeps the oldest `keep` of its unpersisted batches.
    pub(super) fn crash(&self, kind: CrashKind, keep: usize) -> Self {
        match &self.0 {
            Kind::Memory(memory) => Self(Kind::Memory(memory.crash(keep)), None),
            Kind::Lsm(lsm) => lsm.crash(kind).into(),
        }
    }

    /// Sets the real engine's clock, and may do some of its background work.
    pub(super) fn work(&self, now_ms: u64) {
        if let Kind::Lsm(lsm) = &self.0 {
            lsm.driver.now_ms.fetch_max(now_ms, Ordering::Relaxed);
            lsm.work().expect("the engine's disk has no faults");
        }
    }

    /// Does what [`Engine::request_persist`] asks for, and waits for it. Unlike [`Engine::persist`], it counts the steps of the real engine.
    pub(super) fn complete_persist(&self) -> Result<(), EngineError> {
        let Kind::Lsm(lsm) = &self.0 else {
            return self.persist();
        };
        self.inner().request_persist()?;
        let marks = self.marks();
        let is_durable = |mark: &Mark| self.durable_index(mark.group) == mark.index;
        for _ in 0..STEPS_MAX {
            if marks.iter().all(is_durable) || !lsm.step()? {
                return Ok(());
            }
        }
        panic!("the engine does not persist within {STEPS_MAX} steps");
    }

    /// What the real engine has done in all processes of its member.
    pub(super) fn counts(&self) -> BTreeMap<&'static str, u64> {
        match &self.0 {
            Kind::Memory(_) => BTreeMap::new(),
            Kind::Lsm(lsm) => lsm.driver.counts.get().clone(),
        }
    }

    fn inner(&self) -> &dyn Engine {
        match &self.0 {
            Kind::Memory(memory) => memory,
            Kind::Lsm(lsm) => &lsm.engine,
        }
    }
}

impl From<Lsm> for SimEngine {
    fn from(lsm: Lsm) -> Self {
        Self(Kind::Lsm(Arc::new(lsm)), None)
    }
}

impl Driver {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed ^ 0x0e46_13e0);
        let mut pick = |from: &[u64]| from[rng.below(from.len() as u64) as usize];
        let saves = Arc::new(AtomicU64::new(0));
        let observed = Arc::clone(&saves);
        let observe = move |_: Duration| {
            observed.fetch_add(1, Ordering::Relaxed);
        };
        let memtable_bytes = pick(&[2 << 10, 4 << 10, 4 << 10, 16 << 10]);
        let options = LsmOptions {
            memtable_bytes,
            unpersisted_bytes_max: 4 * memtable_bytes,
            cache_bytes: pick(&[0, 4 << 10, 64 << 10]),
            block_bytes: pick(&[512, 512, 1_024]) as u32,
            table_bytes: pick(&[1 << 10, 2 << 10, 2 << 10, 8 << 10]),
            open_files_max: pick(&[8, 512]) as usize,
            observe_flush: FlushObserver(Some(Arc::new(observe))),
            ..LsmOptions::default()
        };
        let pace = pick(&[2, 6, 16]);
        Self {
            options,
            pace,
            saves,
            now_ms: AtomicU64::new(0),
            rng: Shared::new(rng),
            counts: Shared::default(),
        }
    }

    fn below(&self, bound: u64) -> u64 {
        self.rng.get().below(bound)
    }

    fn count(&self, what: &'static str) {
        *self.counts.get().entry(what).or_default() += 1;
    }
}

impl Lsm {
    fn create(driver: &Arc<Driver>) -> Self {
        let fs = SimFs::new(driver.rng.get().next_u64());
        Self::open(fs, driver, CrashKind::Power)
    }

    /// Opens the engine. One time in four, a crash of this kind ends a first attempt.
    fn open(fs: SimFs, driver: &Arc<Driver>, kind: CrashKind) -> Self {
        let open = || LsmEngine::open_stepped(fs.shared(), Path::new(DIR), driver.options.clone());
        if driver.below(4) == 0 {
            fs.fail_after(driver.below(OPEN_OPS));
            let outcome = open().map(drop);
            if fs.is_down() {
                driver.count("engine crashes within an open");
            } else {
                outcome.expect("the engine opens");
            }
            fs.crash(kind);
        }
        let engine = open().expect("the engine opens");
        if driver.below(2) == 0 {
            engine.compress_tables();
        }
        let driver = Arc::clone(driver);
        Self { engine, fs, driver }
    }

    /// Does one piece of background work, and counts what it has committed. Returns false if there was none.
    fn step(&self) -> Result<bool, EngineError> {
        let Self { engine, driver, .. } = self;
        let look = || {
            let saves = driver.saves.load(Ordering::Relaxed);
            (saves, engine.data_bytes())
        };
        let (saves, bytes) = look();
        let now = Duration::from_millis(driver.now_ms.load(Ordering::Relaxed));
        let has_worked = engine.step(now)?;
        let (saves_after, bytes_after) = look();
        match (saves_after > saves, bytes_after != bytes) {
            (true, _) => driver.count("engine flushes"),
            (false, true) => driver.count("engine merges"),
            (false, false) => {}
        }
        Ok(has_worked)
    }

    fn steps(&self, steps: u64) -> Result<(), EngineError> {
        for _ in 0..steps {
            if !self.step()? {
                break;
            }
        }
        Ok(())
    }

    fn work(&self) -> Result<(), EngineError> {
        if self.driver.below(16) >= self.driver.pace {
            return Ok(());
        }
        self.steps(1 + self.driver.below(BURST_STEPS_MAX))
    }

    /// In half of all crashes the background work goes on until the disk is cut off within an operation.
    fn crash(&self, kind: CrashKind) -> Self {
        let Self { engine, fs, driver } = self;
        let marks = engine.marks();
        if driver.below(2) == 0 {
            fs.fail_after(driver.below(WORK_OPS));
            let requested = match driver.below(3) {
                0 => engine.persist(),
                1 => engine.request_persist(),
                _ => Ok(()),
            };
            let outcome = requested.and_then(|()| self.steps(WORK_OPS));
            if fs.is_down() {
                driver.count("engine crashes within background work");
            } else {
                outcome.expect("the engine's disk has no faults");
            }
        }
        fs.crash(kind);
        let next = Self::open(fs.clone(), driver, kind);
        if next.engine.marks() != marks {
            driver.count("engine crashes that lost batches");
        }
        next
    }
}

impl Engine for SimEngine {
    fn write(&self, batch: EngineBatch) -> Result<(), EngineError> {
        self.inner().write(batch)?;
        self.after_write()
    }

    fn write_encoded(&self, changes: Encoded, mark: Option<Mark>) -> Result<(), EngineError> {
        self.inner().write_encoded(changes, mark)?;
        self.after_write()
    }

    fn stage(&self) -> Option<Box<dyn Staged>> {
        self.inner().stage()
    }

    fn try_persist(&self) -> Result<(), EngineError> {
        self.inner().try_persist()
    }

    fn is_saturated(&self) -> bool {
        self.inner().is_saturated()
    }

    fn is_behind(&self) -> bool {
        self.inner().is_behind()
    }

    fn tombstones(&self, from: &[u8], to: &[u8]) -> u64 {
        self.inner().tombstones(from, to)
    }

    fn expire_intervals_by(&self, floor_of: IntervalsOf) -> bool {
        self.inner().expire_intervals_by(floor_of)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.inner().get(key)
    }

    fn get_with(&self, key: &[u8], see: &mut dyn FnMut(&[u8])) -> Result<bool, EngineError> {
        self.inner().get_with(key, see)
    }

    fn get_long(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.inner().get_long(key)
    }

    fn snapshot(&self) -> Arc<dyn Snapshot> {
        self.inner().snapshot()
    }

    fn snapshot_of(&self, group: GroupId) -> (Arc<dyn Snapshot>, Option<Bytes>) {
        self.inner().snapshot_of(group)
    }

    fn marks(&self) -> Vec<Mark> {
        self.inner().marks()
    }

    fn request_persist(&self) -> Result<(), EngineError> {
        let Some(is_asked) = &self.1 else {
            return self.inner().request_persist();
        };
        is_asked.store(true, Ordering::Relaxed);
        Ok(())
    }

    fn persist(&self) -> Result<(), EngineError> {
        self.inner().persist()
    }

    fn durable_index(&self, group: GroupId) -> Index {
        self.inner().durable_index(group)
    }

    fn drop_range(&self, from: &[u8], to: &[u8]) -> Result<(), EngineError> {
        self.inner().drop_range(from, to)
    }

    fn disk_bytes(&self) -> u64 {
        self.inner().disk_bytes()
    }

    fn data_bytes(&self) -> u64 {
        self.inner().data_bytes()
    }

    fn data_bytes_without(&self, excluded: RangeInclusive<u8>) -> u64 {
        self.inner().data_bytes_without(excluded)
    }

    fn memory_bytes(&self) -> u64 {
        self.inner().memory_bytes()
    }

    fn request_reclaim(&self) -> Result<(), EngineError> {
        self.inner().request_reclaim()
    }

    fn is_reclaiming(&self) -> Result<bool, EngineError> {
        self.inner().is_reclaiming()
    }

    fn out_of_space(&self) -> bool {
        self.inner().out_of_space()
    }

    fn room_for_writes(&self) -> Option<u64> {
        self.inner().room_for_writes()
    }

    fn room_for_deletes(&self) -> Option<u64> {
        self.inner().room_for_deletes()
    }

    fn watch_space(&self, is_log_blocked: bool) {
        self.inner().watch_space(is_log_blocked);
    }

    fn correct_pages(&self) {
        self.inner().correct_pages();
    }

    fn compress_tables(&self) {
        self.inner().compress_tables();
    }

    fn set_quota(&self, bytes: u64) {
        self.inner().set_quota(bytes);
    }

    fn damage(&self) -> Option<String> {
        self.inner().damage()
    }

    fn begin_close(&self) {
        self.inner().begin_close();
    }

    fn close(&self) -> Result<(), EngineError> {
        self.inner().close()
    }

    fn unflushed_bytes(&self) -> u64 {
        self.inner().unflushed_bytes()
    }

    fn close_without_flush(&self) -> Result<(), EngineError> {
        self.inner().close_without_flush()
    }
}
