//! What the writer, the readers and the worker share.
//!
//! Readers load the newest view without a lock. The lock on [`State`] is never held during IO.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};

use arc_swap::ArcSwap;
use bytes::Bytes;
use raft_log::{GroupId, Index};

use super::files::{Files, lock};
use super::held::Holders;
use super::manifest::{Contents, Marks};
use super::memtable::{Active, Memtable};
use super::reserve;
use super::space::{Space, Usage};
use super::tree::{Run, Size, extents, file_bytes};
use super::view::{Base, LsmSnapshot, View};
use crate::{Encoded, EngineError, Mark};

/// Sealed memtables that may wait for their flush. While there are so many, the active one grows beyond its size.
pub(super) const SEALED_MAX: usize = 2;
/// An upper estimate of the memory for indexes and filters is this part of their tables.
const INDEX_SHARE: u64 = 32;
/// Rows of this size on average are usually chunks of a stream.
const LARGE_ROW_BYTES: u64 = 128 << 10;
/// A smaller memtable does not start the worker's thread for a flush by age, unless that flush may free space in tables of at least the
/// second size. The log replays it quickly.
const QUIET_MEMTABLE_BYTES: u64 = 64 << 10;
const QUIET_TABLE_BYTES: u64 = 1 << 20;

/// A memtable that takes no more writes.
pub(super) struct Sealed {
    pub(super) memtable: Memtable,
    /// The newest mark of each group that its batches moved.
    pub(super) marks: Marks,
    /// An interval that is removed from all runs in the commit of this memtable's flush.
    pub(super) dropped: Option<(Bytes, Bytes)>,
    /// The runs of a staged batch, the newest first. Readers see them already, and the same commit names them.
    pub(super) staged: Vec<Arc<Run>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    Open,
    /// A close flushes what is in memory.
    Closing,
    Stopped,
}

/// The requests to reclaim space.
#[derive(Default)]
pub(super) struct Reclaims {
    pub(super) requested: u64,
    pub(super) completed: u64,
    /// What was written before the last request is on disk once so many memtables are flushed.
    pub(super) after_flushes: u64,
    /// Why the last request found no room, or has found none yet.
    pub(super) failure: Option<&'static str>,
}

impl Reclaims {
    pub(super) fn is_wanted(&self) -> bool {
        self.requested > self.completed
    }
}

pub(super) struct State {
    pub(super) active: Active,
    /// The groups whose marks the active memtable has moved.
    moved: BTreeSet<GroupId>,
    /// The oldest first.
    pub(super) sealed: VecDeque<Arc<Sealed>>,
    pub(super) base: Arc<Base>,
    /// The number of the newest view, plus the rows of its tail.
    pub(super) view_number: u64,
    /// Memtables that were sealed, and flushed, since the open.
    pub(super) sealed_count: u64,
    pub(super) flushed_count: u64,
    /// A caller waits, or has waited, until so many are flushed.
    pub(super) awaited_flushes: u64,
    /// The bytes of all batches since the open.
    pub(super) written_bytes: u64,
    /// The size at which the active memtable is sealed.
    pub(super) memtable_limit: u64,
    /// The active memtable is to be sealed once no other waits for its flush.
    pub(super) wants_flush: bool,
    /// The active memtable is to be sealed after the next flush.
    pub(super) wants_seal: bool,
    /// The worker was woken for the active memtable, and flushes it when it is old.
    is_announced: bool,
    /// The open has found files that the worker removes after the first write.
    pub(super) has_leftovers: bool,
    pub(super) durable: BTreeMap<GroupId, Index>,
    /// The size of the files that readers use.
    pub(super) table_bytes: u64,
    pub(super) reclaims: Reclaims,
    pub(super) space: Space,
    /// The last attempt to flush or to commit has failed, and will be repeated.
    pub(super) is_stalled: bool,
    pub(super) is_closing_soon: bool,
    pub(super) phase: Phase,
    /// Why the engine has stopped.
    pub(super) failure: Option<String>,
}

impl State {
    pub(super) fn check(&self) -> Result<(), EngineError> {
        match (&self.failure, self.phase) {
            (Some(failure), _) => Err(EngineError::other(
                "the engine stopped after a failure",
                failure.clone(),
            )),
            (None, Phase::Stopped) => Err(EngineError::other("use the engine", "it was closed")),
            (None, Phase::Open | Phase::Closing) => Ok(()),
        }
    }

    /// Whether the active memtable has something to flush.
    pub(super) fn is_dirty(&self) -> bool {
        self.active.memtable.batches > 0 || !self.moved.is_empty()
    }

    /// Whether the writes in the active memtable are worth a thread.
    fn needs_worker(&self) -> bool {
        self.active.memtable.bytes >= QUIET_MEMTABLE_BYTES
            || (self.active.may_free_space && self.table_bytes >= QUIET_TABLE_BYTES)
            || (self.has_leftovers && self.sealed_count == 0)
    }

    pub(super) fn memtable_bytes(&self) -> u64 {
        let sealed = self.sealed.iter().map(|sealed| sealed.memtable.bytes);
        self.active.memtable.bytes + sealed.sum::<u64>()
    }
}

pub(super) fn disk_full(context: &str, text: impl Into<String>) -> EngineError {
    EngineError::new(
        context,
        io::Error::new(io::ErrorKind::StorageFull, text.into()),
    )
}

pub(super) struct Shared {
    pub(super) files: Arc<Files>,
    pub(super) view: ArcSwap<View>,
    pub(super) holders: Arc<Holders>,
    /// The newest mark of each group. The writer holds this lock while it publishes the view of a batch with a mark.
    pub(super) marks: Mutex<Marks>,
    state: Mutex<State>,
    /// The worker has committed something or failed to, or the phase has changed.
    pub(super) progress: Condvar,
    out_of_space: AtomicBool,
    /// The staged batches that wait for disk space.
    pub(super) starved: AtomicUsize,
    /// The id of the next staged table. Its lock is held while one is written, and is taken before that of the state.
    pub(super) staged_id: Mutex<u64>,
}

impl Shared {
    pub(super) fn new(files: &Arc<Files>, contents: &Contents) -> Self {
        let active = Active::new(files);
        let base = Arc::new(Base::new(Vec::new(), contents.runs.clone()));
        let view = View {
            number: 0,
            active: active.memtable.clone(),
            tail: Arc::clone(&active.tail),
            base: Arc::clone(&base),
        };
        let durable = contents.marks.values().map(|mark| (mark.group, mark.index));
        let state = State {
            active,
            moved: BTreeSet::new(),
            sealed: VecDeque::new(),
            base,
            view_number: 0,
            sealed_count: 0,
            flushed_count: 0,
            awaited_flushes: 0,
            written_bytes: 0,
            memtable_limit: files.options.memtable_bytes,
            wants_flush: false,
            wants_seal: false,
            is_announced: false,
            has_leftovers: false,
            durable: durable.collect(),
            table_bytes: file_bytes(&contents.runs),
            reclaims: Reclaims::default(),
            space: Space::default(),
            is_stalled: false,
            is_closing_soon: false,
            phase: Phase::Open,
            failure: None,
        };
        Self {
            files: Arc::clone(files),
            view: ArcSwap::from_pointee(view),
            holders: Arc::default(),
            marks: Mutex::new(contents.marks.clone()),
            state: Mutex::new(state),
            progress: Condvar::new(),
            out_of_space: AtomicBool::new(false),
            starved: AtomicUsize::new(0),
            staged_id: Mutex::new(0),
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    pub(super) fn is_out_of_space(&self) -> bool {
        self.out_of_space.load(Ordering::Acquire) || self.starved.load(Ordering::Relaxed) > 0
    }

    /// Measures the free space, and publishes whether the disk is full.
    #[cold]
    pub(super) fn measure_space(&self, state: &mut State) {
        let usage = Usage {
            tables: state.table_bytes,
            memtables: state.memtable_bytes(),
            written: state.written_bytes,
        };
        let (space, files) = (&mut state.space, &self.files);
        let before = (space.is_low, space.has_awaited, space.small_reserve());
        let free = files.free_bytes();
        space.update(free, usage, &files.options);
        space.has_awaited = !state.reclaims.is_wanted()
            && (free.zip(space.awaited)).is_some_and(|(free, awaited)| free >= awaited);
        self.out_of_space.store(space.is_full(), Ordering::Release);
        let small_reserve = space.small_reserve();
        let is_resized = before.2 != small_reserve
            && (space.reserved > 0 || small_reserve >= reserve::STEP_BYTES);
        if is_resized || (before.0, before.1) != (space.is_low, space.has_awaited) {
            space.wants_resize = true;
            files.signal.notify();
        }
        state.memtable_limit = self.memtable_limit(state);
    }

    /// Writers look up their keys, and an index that a memtable has evicted costs them more than an earlier flush.
    fn memtable_limit(&self, state: &State) -> u64 {
        let options = &self.files.options;
        if state.space.is_tight() {
            return options.small_memtable_bytes();
        }
        let tables = Size::sum(state.base.main().iter().map(|run| run.size)).bytes;
        let room = self.files.cache.room_beside_sections(tables / INDEX_SHARE);
        // The next memtable is at most half full when a flush ends.
        (room / 3 * 2)
            .min(state.space.below_quota() / 8)
            .clamp(options.small_memtable_bytes(), options.memtable_bytes)
    }

    /// The size at which the active memtable is full. Chunks arrive in order, so a large memtable would save them no merge.
    pub(super) fn active_limit(&self, state: &State) -> u64 {
        match state.active.memtable.bytes > LARGE_ROW_BYTES * state.active.rows as u64 {
            true => self.files.options.small_memtable_bytes(),
            false => state.memtable_limit,
        }
    }

    /// Shows readers what the state holds, together with a new mark.
    fn publish(&self, state: &mut State, mark: Option<Mark>) {
        state.view_number += 1;
        state.active.fold(state.view_number);
        let view = Arc::new(View {
            number: state.view_number,
            active: state.active.memtable.clone(),
            tail: Arc::clone(&state.active.tail),
            base: Arc::clone(&state.base),
        });
        drop(self.with_mark(mark, || self.view.swap(view)));
        self.files.cache.set_memtable_bytes(state.memtable_bytes());
    }

    /// Makes a batch visible in one step with its mark.
    fn with_mark<T>(&self, mark: Option<Mark>, show: impl FnOnce() -> T) -> T {
        let _marks = mark.map(|mark| {
            let mut marks = lock(&self.marks);
            match marks.get_mut(&mark.group) {
                Some(former) => *former = mark,
                None => _ = marks.insert(mark.group, mark),
            }
            marks
        });
        show()
    }

    /// All batches so far, with the record of a group's mark at that point.
    pub(super) fn snapshot(&self, group: Option<GroupId>) -> (LsmSnapshot, Option<Bytes>) {
        loop {
            let marks = group.map(|group| (lock(&self.marks), group));
            let snapshot = LsmSnapshot::new(self.view.load_full());
            // A view hands an empty tail on to the next one, so these rows may follow a batch that it lacks.
            if !snapshot.is_tail_of(&self.view) {
                continue;
            }
            if !snapshot.has_scanned_tail() {
                let mark = marks.as_ref().and_then(|(marks, group)| marks.get(group));
                return (snapshot, mark.map(|mark| mark.record.clone()));
            }
            drop(marks);
            let mut state = self.lock();
            state.active.notice_scans();
            self.publish(&mut state, None);
        }
    }

    /// Shows readers the sealed memtables of the state, over these runs.
    pub(super) fn rebase(&self, state: &mut State, runs: Vec<Arc<Run>>) {
        let sealed = state
            .sealed
            .iter()
            .rev()
            .map(|sealed| sealed.memtable.clone());
        let sealed = sealed.collect();
        state.base = Arc::new(Base::new(sealed, runs));
        self.publish(state, None);
    }

    /// Adds a batch to the active memtable, and publishes it.
    pub(super) fn add(&self, state: &mut State, batch: Encoded, mark: Option<Mark>) {
        state.written_bytes += batch.bytes.len() as u64;
        let for_tail = state.active.uses_tail(&batch);
        state.view_number += if for_tail { batch.rows as u64 } else { 0 };
        state.active.add(batch, for_tail);
        state.moved.extend(mark.as_ref().map(|mark| mark.group));
        if for_tail {
            self.with_mark(mark, || state.active.publish_tail());
            self.files.cache.set_memtable_bytes(state.memtable_bytes());
        } else {
            self.publish(state, mark);
        }
        if state.written_bytes >= state.space.measure_at {
            self.measure_space(state);
        }
        let is_full = state.active.memtable.bytes >= self.active_limit(state);
        if is_full && state.sealed.len() < SEALED_MAX {
            self.seal(state, None);
        } else if !state.is_announced && state.needs_worker() {
            state.is_announced = true;
            self.files.signal.notify();
        }
    }

    /// Publishes the runs of a staged batch with their mark. They become durable with the active memtable.
    pub(super) fn add_staged(&self, state: &mut State, staged: Vec<Arc<Run>>, mark: Mark) {
        for extent in extents(&staged) {
            (extent.table.written).store(state.view_number + 1, Ordering::Relaxed);
        }
        state.base = Arc::new(Base::new(
            state.base.sealed.clone(),
            [&staged[..], &state.base.runs].concat(),
        ));
        state.moved.insert(mark.group);
        self.publish(state, Some(mark));
        self.seal_with(state, None, staged);
    }

    /// As [`Sealed::marks`], of the active memtable.
    pub(super) fn active_marks(&self, state: &State) -> Marks {
        let marks = lock(&self.marks);
        let moved = state.moved.iter();
        moved.map(|group| (*group, marks[group].clone())).collect()
    }

    /// Hands the active memtable to the worker.
    pub(super) fn seal(&self, state: &mut State, dropped: Option<(Bytes, Bytes)>) {
        self.seal_with(state, dropped, Vec::new());
    }

    fn seal_with(&self, state: &mut State, dropped: Option<(Bytes, Bytes)>, staged: Vec<Arc<Run>>) {
        let sealed = Sealed {
            memtable: state.active.seal(state.view_number + 1),
            marks: self.active_marks(state),
            dropped,
            staged,
        };
        state.moved.clear();
        state.sealed.push_back(Arc::new(sealed));
        state.sealed_count += 1;
        (state.wants_flush, state.wants_seal, state.is_announced) = (false, false, false);
        self.rebase(state, state.base.runs.clone());
        self.files.signal.notify();
    }

    /// Has everything flushed that was written so far. Returns the value of `flushed_count` at which that is done.
    pub(super) fn request_flush(&self, state: &mut State) -> u64 {
        if state.is_dirty() {
            if state.sealed.len() < SEALED_MAX {
                self.seal(state, None);
            } else {
                state.wants_seal = true;
            }
        }
        state.sealed_count + u64::from(state.wants_seal)
    }

    /// Stops the engine: every later call returns this error.
    pub(super) fn fail(&self, error: &EngineError) {
        let mut state = self.lock();
        if state.failure.is_none() {
            tracing::error!(%error, "the storage engine is stopping");
            state.failure = Some(error.to_string());
        }
        self.progress.notify_all();
    }

    /// Enters a phase; false if the engine is in it or beyond it.
    pub(super) fn enter(&self, phase: Phase) -> bool {
        let mut state = self.lock();
        let is_new = state.phase < phase;
        state.phase = state.phase.max(phase);
        state.is_closing_soon = true;
        self.progress.notify_all();
        is_new
    }
}
