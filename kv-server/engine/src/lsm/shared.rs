//! What the writer, the readers and the background thread share.
//!
//! The lock on [`State`] is never held over IO, and never while something large is dropped.
//!
//! A reader takes its view first and the published sequence number second. A batch is published after its last entry
//! is in the memtable, and a memtable is sealed between batches; so all that a view's tables and sealed memtables hold
//! was published before the view existed, and a reader of that view sees all of it. That is why a flush or compaction
//! may drop every superseded version: whoever needs an older one holds an older view. Had the reader taken the number
//! first, a compaction in between could drop the version that the number stands for. If batches are published
//! between the two, into a memtable that the view lacks, then the reader sees none of them: it reads at the boundary
//! at which the view's newest memtable was sealed.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use lsm_tree::{SequenceNumberCounter, Tree};
use raft_log::{GroupId, Index};

use super::memtable::Memtable;
use super::options::LsmOptions;
use super::retries::{Kind, Retries};
use super::view::{Tables, View};
use crate::{Change, EngineBatch, EngineError, Mark, Trouble};

/// Sealed memtables that may wait for their flush; while there are so many, the active one grows beyond its size.
const SEALED_MAX: usize = 2;
/// How long a write is held back at most while the active memtable grows beyond its size.
const SLOW_WRITE: Duration = Duration::from_millis(5);
/// The longest key that the tree can hold.
const KEY_BYTES_MAX: usize = 65_535;

/// A memtable that is complete.
pub(super) struct Sealed {
    pub(super) memtable: Arc<Memtable>,
    /// The newest mark of each group that its batches brought on.
    pub(super) marks: BTreeMap<GroupId, Mark>,
    /// The sequence number of its last batch.
    pub(super) sequence: u64,
}

/// Where the engine is in its life.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    Open,
    /// A close waits for what is in memory, but not for a full disk.
    Closing,
    Stopped,
}

/// Where a test lets something go wrong.
#[cfg(test)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// In the middle of a memtable's table.
    Flush,
    /// Before a version with the flushed tables is written.
    Register,
    /// After that version was named, when it is synced.
    Name,
    /// Before tables are dropped.
    Drop,
}

#[cfg(test)]
pub(super) enum Fault {
    Error(std::io::ErrorKind),
    Panic,
}

/// A range whose tables are to be dropped.
pub(super) type DropRange = (Bytes, Bytes);

pub(super) struct State {
    pub(super) active: Arc<Memtable>,
    /// As [`Sealed::marks`], of the active memtable.
    marks: BTreeMap<GroupId, Mark>,
    /// The oldest first.
    pub(super) sealed: VecDeque<Arc<Sealed>>,
    pub(super) tables: Arc<Tables>,
    /// Memtables sealed, and flushed, since the engine was opened.
    sealed_count: u64,
    pub(super) flushed_count: u64,
    pub(super) durable: BTreeMap<GroupId, Index>,
    /// Ranges to drop, each with the number of its request.
    pub(super) drops: VecDeque<(u64, DropRange)>,
    drop_requests: u64,
    /// The first of them is being dropped.
    pub(super) is_dropping: bool,
    /// Requests to merge all tables into one level, and how many of them are over.
    pub(super) reclaims_wanted: u64,
    reclaims_over: u64,
    /// What was written before the last one is on disk once so many memtables were flushed.
    reclaim_from: u64,
    /// Bytes that the running merge leaves free on the disk, so that the log and flushes go on.
    pub(super) merge_leaves: u64,
    /// Why the last of them found no room, or has found none yet.
    reclaim_failure: Option<String>,
    pub(super) retries: Retries,
    /// The engine is going to be closed.
    is_closing_soon: bool,
    /// A request to persist found no room for one more sealed memtable.
    persist_wanted: bool,
    /// Why nothing works any more.
    failure: Option<Arc<str>>,
    pub(super) phase: Phase,
    /// The background thread found nothing to do since the last memtable was sealed.
    #[cfg(test)]
    pub(super) idle: bool,
}

/// The newest mark of a group and the record of the one before, each with the sequence number of its batch.
struct Recent {
    newest: (u64, Mark),
    before: Option<(u64, Bytes)>,
}

pub(super) struct Shared {
    pub(super) dir: PathBuf,
    pub(super) options: LsmOptions,
    pub(super) tree: Tree,
    /// Batches, flushes and compactions draw from it.
    sequence: SequenceNumberCounter,
    /// Readers see what is below.
    published: AtomicU64,
    view: RwLock<Arc<View>>,
    /// A batch's mark is put here before the batch is published. Who takes a view while holding the lock finds the mark
    /// that belongs to it: at most the newest batch is here and not published.
    recent: Mutex<BTreeMap<GroupId, Recent>>,
    state: Mutex<State>,
    /// There is something to do in the background.
    pub(super) work: Condvar,
    /// Something was flushed or dropped, or the engine failed.
    pub(super) progress: Condvar,
    pub(super) out_of_space: AtomicBool,
    /// Asks a running compaction to look at the state.
    pub(super) interrupt: AtomicBool,
    /// Takes the views that were replaced, so that no reader or writer pays for dropping one.
    retired: Sender<Option<Arc<View>>>,
    #[cfg(test)]
    pub(super) faults: Mutex<VecDeque<(Step, Fault)>>,
}

impl State {
    fn check(&self) -> Result<(), EngineError> {
        if let Some(failure) = &self.failure {
            return Err(EngineError::new(
                "the engine stopped after a failure",
                failure.to_string(),
            ));
        }
        match self.phase {
            Phase::Stopped => Err(EngineError::new("use the engine", "it was closed")),
            Phase::Open | Phase::Closing => Ok(()),
        }
    }

    /// Whether the background work ends.
    pub(super) fn is_over(&self) -> bool {
        self.failure.is_some() || self.phase == Phase::Stopped
    }

    /// Whether everything is to be written anew.
    pub(super) fn wants_reclaim(&self) -> bool {
        self.reclaims_wanted > self.reclaims_over
    }

    /// The same, now that what was removed before is on disk.
    pub(super) fn is_reclaim_due(&self) -> bool {
        self.wants_reclaim() && self.flushed_count >= self.reclaim_from
    }

    /// Ends as many requests as there were when it began: what was removed since is not given back.
    pub(super) fn end_reclaim(&mut self, requests: u64, failure: Option<&str>) {
        self.reclaims_over = requests;
        // Those that wait for a later request wait for its own end.
        let failure = failure.filter(|_| !self.wants_reclaim());
        self.reclaim_failure = failure.map(str::to_owned);
    }

    /// Tells those that wait for a request that it cannot begin. It stays, and begins once there is room.
    pub(super) fn hold_reclaim(&mut self, failure: &str) {
        if self.wants_reclaim() && !self.is_reclaim_due() {
            self.reclaim_failure = Some(failure.to_owned());
        }
    }

    fn is_dirty(&self) -> bool {
        self.active.bytes() > 0 || !self.marks.is_empty()
    }

    pub(super) fn unpersisted_bytes(&self) -> u64 {
        let sealed = self.sealed.iter().map(|sealed| sealed.memtable.bytes());
        self.active.bytes() + sealed.sum::<u64>()
    }
}

impl Shared {
    pub(super) fn new(
        dir: PathBuf,
        options: LsmOptions,
        tree: Tree,
        sequence: SequenceNumberCounter,
        retired: Sender<Option<Arc<View>>>,
    ) -> Self {
        let active = Arc::new(Memtable::new());
        let tables = Arc::new(Tables::newest(&tree));
        let view = View {
            memtables: vec![Arc::clone(&active)],
            tables: Arc::clone(&tables),
        };
        let state = State {
            active,
            marks: BTreeMap::new(),
            sealed: VecDeque::new(),
            tables,
            sealed_count: 0,
            flushed_count: 0,
            durable: BTreeMap::new(),
            drops: VecDeque::new(),
            drop_requests: 0,
            is_dropping: false,
            reclaims_wanted: 0,
            reclaims_over: 0,
            reclaim_from: 0,
            merge_leaves: 0,
            reclaim_failure: None,
            retries: Retries::default(),
            is_closing_soon: false,
            persist_wanted: false,
            failure: None,
            phase: Phase::Open,
            #[cfg(test)]
            idle: false,
        };
        Self {
            dir,
            options,
            tree,
            published: AtomicU64::new(sequence.get()),
            sequence,
            view: RwLock::new(Arc::new(view)),
            recent: Mutex::default(),
            state: Mutex::new(state),
            work: Condvar::new(),
            progress: Condvar::new(),
            out_of_space: AtomicBool::new(false),
            interrupt: AtomicBool::new(false),
            retired,
            #[cfg(test)]
            faults: Mutex::default(),
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wait<'a>(&self, state: MutexGuard<'a, State>) -> MutexGuard<'a, State> {
        self.progress
            .wait(state)
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// The newest view, and below which sequence number to read it.
    pub(super) fn read(&self) -> (Arc<View>, u64) {
        let view = Arc::clone(&self.view.read().unwrap_or_else(PoisonError::into_inner));
        (view, self.published.load(Ordering::Acquire))
    }

    fn recent(&self) -> MutexGuard<'_, BTreeMap<GroupId, Recent>> {
        self.recent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What [`Shared::read`] gives, and the record of a group's mark as of it.
    pub(super) fn read_of(&self, group: GroupId) -> (Arc<View>, u64, Option<Bytes>) {
        let recent = self.recent();
        let (view, at) = self.read();
        let record = recent.get(&group).and_then(|recent| {
            let (sequence, mark) = &recent.newest;
            if *sequence < at {
                return Some(mark.record.clone());
            }
            recent.before.as_ref().map(|(_, record)| record.clone())
        });
        (view, at, record)
    }

    /// The newest mark of each group.
    pub(super) fn marks(&self) -> Vec<Mark> {
        let recent = self.recent();
        recent
            .values()
            .map(|recent| recent.newest.1.clone())
            .collect()
    }

    /// Notes the mark of a batch that is about to be published, or those that were found at the open.
    pub(super) fn note(&self, sequence: u64, mark: Mark) {
        use std::collections::btree_map::Entry;
        match self.recent().entry(mark.group) {
            Entry::Vacant(entry) => {
                entry.insert(Recent {
                    newest: (sequence, mark),
                    before: None,
                });
            }
            Entry::Occupied(mut entry) => {
                let recent = entry.get_mut();
                let (sequence, before) = std::mem::replace(&mut recent.newest, (sequence, mark));
                recent.before = Some((sequence, before.record));
            }
        }
    }

    /// Shows readers what the state holds now.
    pub(super) fn install(&self, state: &State) {
        let sealed = state.sealed.iter().rev().map(|sealed| &sealed.memtable);
        let memtables = std::iter::once(&state.active).chain(sealed);
        let view = Arc::new(View {
            memtables: memtables.cloned().collect(),
            tables: Arc::clone(&state.tables),
        });
        let old = std::mem::replace(
            &mut *self.view.write().unwrap_or_else(PoisonError::into_inner),
            view,
        );
        // Without the thread that takes it, the engine is being dropped, and the view goes with it.
        let _ = self.retired.send(Some(old));
    }

    /// Stops everything: each later call returns this error.
    pub(super) fn fail(&self, error: &EngineError) {
        let mut state = self.lock();
        if state.failure.is_none() {
            tracing::error!(%error, "the storage engine is stopping");
            state.failure = Some(error.to_string().into());
        }
        self.interrupt.store(true, Ordering::Release);
        self.work.notify_all();
        self.progress.notify_all();
    }

    /// Fails if the next fault that a test wants is for this step.
    #[cfg(test)]
    pub(super) fn strike(&self, step: Step) -> lsm_tree::Result<()> {
        let mut faults = self.faults.lock().unwrap_or_else(PoisonError::into_inner);
        let is_next = faults.front().is_some_and(|(at, _)| *at == step);
        let fault = is_next.then(|| faults.pop_front()).flatten();
        drop(faults);
        match fault {
            None => Ok(()),
            Some((_, Fault::Error(kind))) => Err(lsm_tree::Error::Io(kind.into())),
            Some((_, Fault::Panic)) => panic!("a test's panic in a flush"),
        }
    }

    /// Hands the active memtable over to be flushed. Called between batches only, as it holds the lock.
    fn seal(&self, state: &mut State) {
        let next = Arc::new(state.active.next());
        let memtable = std::mem::replace(&mut state.active, next);
        state.sealed.push_back(Arc::new(Sealed {
            memtable,
            marks: std::mem::take(&mut state.marks),
            sequence: self.published.load(Ordering::Acquire).saturating_sub(1),
        }));
        state.sealed_count += 1;
        #[cfg(test)]
        {
            state.idle = false;
        }
        self.install(state);
        self.interrupt.store(true, Ordering::Release);
        self.work.notify_all();
    }

    /// Waits until a batch may be added: see [`LsmOptions::unpersisted_bytes_max`].
    fn admit<'a>(
        &'a self,
        mut state: MutexGuard<'a, State>,
    ) -> Result<MutexGuard<'a, State>, EngineError> {
        let options = &self.options;
        loop {
            state.check()?;
            if state.phase != Phase::Open {
                return Err(EngineError::new("write a batch", "the engine is closing"));
            }
            if state.active.bytes() < options.memtable_bytes {
                return Ok(state);
            }
            if state.sealed.len() < SEALED_MAX {
                self.seal(&mut state);
                return Ok(state);
            }
            let unpersisted = state.unpersisted_bytes();
            if self.out_of_space.load(Ordering::Acquire) {
                if unpersisted < options.full_disk_bytes_max {
                    return Ok(state);
                }
                let text = format!("the disk is full, and {unpersisted} bytes wait in memory");
                let full = std::io::Error::new(std::io::ErrorKind::StorageFull, text);
                return Err(EngineError::new("write a batch", full));
            }
            if unpersisted < options.unpersisted_bytes_max {
                let flushed = state.flushed_count;
                let waited = self.progress.wait_timeout(state, SLOW_WRITE);
                state = waited.unwrap_or_else(PoisonError::into_inner).0;
                if state.flushed_count == flushed {
                    state.check()?;
                    return Ok(state);
                }
            } else {
                state = self.wait(state);
            }
        }
    }

    pub(super) fn write(&self, batch: EngineBatch) -> Result<(), EngineError> {
        for key in batch.changes.keys() {
            if key.len() > KEY_BYTES_MAX || key.as_ref() < super::view::FIRST_USER_KEY {
                let text = format!(
                    "invalid key of {} bytes: a key must have 1 to {KEY_BYTES_MAX} bytes and must not start with a zero byte",
                    key.len()
                );
                return Err(EngineError::new("write a batch", text));
            }
        }
        let mut state = self.admit(self.lock())?;
        let sequence = self.sequence.next();
        let versions = batch.changes.into_iter().map(|(key, change)| match change {
            Change::Put(value) => (key, Some(value)),
            Change::Delete => (key, None),
        });
        state.active.insert(sequence, versions);
        if let Some(mark) = batch.mark {
            self.note(sequence, mark.clone());
            state.marks.insert(mark.group, mark);
        }
        self.published.store(sequence + 1, Ordering::Release);
        if state.active.bytes() >= self.options.memtable_bytes && state.sealed.len() < SEALED_MAX {
            self.seal(&mut state);
        }
        Ok(())
    }

    /// Seals what was written so far if there is room for one more, which a later write or persist makes up for.
    pub(super) fn request_persist(&self) -> Result<(), EngineError> {
        let mut state = self.lock();
        state.check()?;
        if state.is_dirty() {
            if state.sealed.len() < SEALED_MAX {
                self.seal(&mut state);
            } else {
                state.persist_wanted = true;
            }
        }
        Ok(())
    }

    /// Lets the background thread flush what was written so far, then write everything anew.
    pub(super) fn request_reclaim(&self) -> Result<(), EngineError> {
        self.request_persist()?;
        let mut state = self.lock();
        state.reclaims_wanted += 1;
        state.reclaim_from = state.sealed_count + u64::from(state.persist_wanted);
        state.reclaim_failure = None;
        // There may be room by now, and the answer should not wait for the end of a pause.
        state.retries.hurry(Kind::Flush);
        #[cfg(test)]
        {
            state.idle = false;
        }
        drop(state);
        self.work.notify_all();
        Ok(())
    }

    /// Whether what was asked for last is still to be done.
    pub(super) fn is_reclaiming(&self) -> Result<bool, EngineError> {
        let state = self.lock();
        state.check()?;
        match &state.reclaim_failure {
            _ if state.wants_reclaim() && state.is_closing_soon => {
                Err(EngineError::new("reclaim space", "the engine is closing"))
            }
            Some(text) => Err(EngineError::new("reclaim space", text.clone())),
            None => Ok(state.wants_reclaim()),
        }
    }

    /// After a flush: seals for a request that found no room.
    pub(super) fn seal_if_wanted(&self, state: &mut State) {
        if std::mem::take(&mut state.persist_wanted) && state.is_dirty() {
            self.seal(state);
        }
    }

    /// Waits until all that was written so far is durable.
    pub(super) fn persist(&self) -> Result<(), EngineError> {
        let mut state = self.lock();
        while state.is_dirty() && state.sealed.len() >= SEALED_MAX {
            self.check_wait(&state, Kind::Flush)?;
            state = self.wait(state);
        }
        self.check_wait(&state, Kind::Flush)?;
        if state.is_dirty() {
            self.seal(&mut state);
        }
        let target = state.sealed_count;
        while state.flushed_count < target {
            self.check_wait(&state, Kind::Flush)?;
            state = self.wait(state);
        }
        state.check()
    }

    /// Fails if the engine closes and work of this kind finds no room.
    fn check_wait(&self, state: &State, kind: Kind) -> Result<(), EngineError> {
        state.check()?;
        if state.is_closing_soon && state.retries.pause(kind).is_some() {
            let full = std::io::ErrorKind::StorageFull;
            return Err(EngineError::new("persist", std::io::Error::from(full)));
        }
        Ok(())
    }

    /// Ends calls that wait for a full disk.
    pub(super) fn begin_close(&self) {
        self.lock().is_closing_soon = true;
        self.progress.notify_all();
    }

    /// Persists what there is room for. The log has the rest.
    pub(super) fn persist_at_close(&self) -> Result<(), EngineError> {
        match self.persist() {
            Err(error) if error.trouble() == Trouble::Full => {
                let dir = self.dir.display();
                tracing::warn!(%dir, "not enough disk space to persist: the next start replays the remaining writes from the log");
                Ok(())
            }
            persisted => persisted,
        }
    }

    /// Waits until the whole tables within a range are gone.
    pub(super) fn drop_range(&self, from: &[u8], to: &[u8]) -> Result<(), EngineError> {
        self.persist()?;
        let mut state = self.lock();
        let range = (Bytes::copy_from_slice(from), Bytes::copy_from_slice(to));
        let number = state.drop_requests;
        state.drop_requests += 1;
        state.drops.push_back((number, range));
        self.work.notify_all();
        while state.drops.iter().any(|(one, _)| *one == number) {
            let failed = self.check_wait(&state, Kind::Drop).err();
            // The caller may write in the range again, so nothing may go there after this.
            if let Some(error) = failed.filter(|_| !state.is_dropping || state.is_over()) {
                state.drops.retain(|(one, _)| *one != number);
                return Err(error);
            }
            state = self.wait(state);
        }
        Ok(())
    }

    /// Ends the thread that drops views.
    pub(super) fn end_reaper(&self) {
        // It is gone already where this is the second call.
        let _ = self.retired.send(None);
    }

    /// Enters a phase; false if the engine is in it or behind it.
    pub(super) fn enter(&self, phase: Phase) -> bool {
        let mut state = self.lock();
        let is_new = state.phase < phase;
        if is_new {
            state.phase = phase;
        }
        self.interrupt.store(true, Ordering::Release);
        self.work.notify_all();
        self.progress.notify_all();
        is_new
    }
}
