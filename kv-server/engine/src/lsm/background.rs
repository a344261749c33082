//! The thread that moves memtables to disk and keeps the tables in order.
//!
//! There is one such thread, and a compaction can take seconds. A memtable must not wait for that long, so the running
//! compaction is left from time to time, by way of the tree's compaction filter, to flush what was sealed meanwhile.
//! The filter changes nothing. It is called between two entries of the merge, where the tree holds no lock.
//!
//! The thread has the usual priority and takes no rests: a lower priority made the slowest writes slower as often as faster, and
//! rests cost 4 % of the writes and left the longest pause as it was.
//!
//! A step that fails for want of space, or for a temporary reason, is undone and tried again; see [`Background::put_off`].

use std::io::ErrorKind;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use lsm_tree::compaction::CompactionStrategy;
use lsm_tree::{AbstractTree, SeqNo, Table, Tree};

use super::reserve::{self, Reserve};
use super::retries::{Kind, PAUSE_MAX};
#[cfg(test)]
use super::shared::Step;
use super::shared::{DropRange, Sealed, Shared, State};
use super::view::Tables;
use super::writeback::Writeback;
use super::{files, marks, removed};
use crate::{EngineError, Trouble};

/// All versions but the newest of a key may go, as may all versions of the tree but the newest: readers hold what they
/// need themselves; see [`super::shared`].
const KEEP_NEWEST: SeqNo = SeqNo::MAX;
/// Overlapping runs of flushed tables above which compactions go before flushes: each run makes every read slower.
const FLUSHED_RUNS_MAX: usize = 16;
/// Runs past which a flush waits for a compaction. The tree writes their number into one byte, and does not look at the rest.
pub(super) const FLUSHED_RUNS_LIMIT: usize = if cfg!(test) { 24 } else { 200 };
/// The pause at which a compaction is given up that is under way: it may hold the space that the flush needs.
const RETRY_ALONE: Duration = Duration::from_millis(400);

/// How often a merge that leaves room on the disk looks how much there is.
const ROOM_LOOK: Duration = Duration::from_millis(20);

#[expect(
    clippy::disallowed_methods,
    reason = "how long a flush took is told to whoever looks after the server, and a full disk is looked at again after a while"
)]
pub(super) fn now() -> Instant {
    Instant::now()
}

/// What the filter answers when the compaction is to end: the tree undoes it.
fn stopped() -> lsm_tree::Error {
    lsm_tree::Error::Io(ErrorKind::Interrupted.into())
}

/// How an attempt to flush went.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flush {
    Done,
    /// Nothing is sealed, or the engine stops.
    Nothing,
    /// It is to be tried again.
    PutOff,
}

#[derive(Debug)]
enum Job {
    Flush,
    Drop(DropRange),
    Reclaim,
    Compact,
    /// Empty the reserve file, so that removals can be flushed and tables merged.
    Release,
    /// Look whether there is room for the reserve again.
    Keep,
}

impl Job {
    fn kind(&self) -> Kind {
        match self {
            Self::Flush => Kind::Flush,
            Self::Drop(_) => Kind::Drop,
            Self::Reclaim | Self::Compact => Kind::Compaction,
            Self::Release | Self::Keep => Kind::Reserve,
        }
    }
}

/// How an attempt to replace tables went.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rewrite {
    Changed,
    Nothing,
    /// There was no space for it.
    Full,
    /// Something else was in the way that passes.
    PutOff,
}

/// Files of a failed change of the tree that still have to be removed.
#[derive(Clone, Copy)]
struct Leftovers {
    /// Tables from this id on.
    first: u64,
    /// If a version was named that the tree does not hold, it was a sync that failed.
    sync_failed: bool,
}

pub(super) struct Background {
    pub(super) shared: Arc<Shared>,
    strategy: Arc<dyn CompactionStrategy + Send + Sync>,
    /// Tables of the oldest sealed memtable that are written, but not part of the tree yet.
    written: Mutex<Option<Vec<Table>>>,
    /// While there are some the tree may not change anything.
    leftovers: Mutex<Option<Leftovers>>,
    reserve: Mutex<Reserve>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Background {
    pub(super) fn new(shared: Arc<Shared>) -> Arc<Self> {
        let strategy = shared.options.strategy();
        let reserve = Reserve::of(&shared.dir, shared.options.memtable_bytes);
        let is_awaited = reserve.is_awaited();
        let background = Self {
            shared,
            strategy,
            written: Mutex::default(),
            leftovers: Mutex::default(),
            reserve: Mutex::new(reserve),
        };
        if is_awaited {
            background.look_at_space();
        }
        Arc::new(background)
    }

    /// The thread. A panic stops the engine.
    pub(super) fn run(&self) {
        if catch_unwind(AssertUnwindSafe(|| self.work())).is_err() {
            let error = EngineError::new("background work", "the thread panicked");
            self.shared.fail(&error);
        }
    }

    fn work(&self) {
        let mut compact = true;
        while let Some(job) = self.next_job(compact) {
            let done = match job {
                Job::Flush => self.flush_oldest().map(|flush| match flush {
                    Flush::Done => compact = true,
                    Flush::PutOff => compact |= self.is_over_limit(),
                    Flush::Nothing => (),
                }),
                Job::Drop(range) => self.drop_first(&range),
                Job::Compact => self.compact().map(|changed| compact = changed),
                Job::Reclaim => self.reclaim().map(|()| compact = true),
                Job::Release => {
                    tracing::warn!(dir = %self.shared.dir.display(), "the disk is full: releasing the reserved space so that deletions \
                        can proceed");
                    lock(&self.reserve).release();
                    self.shared.lock().retries.end(Kind::Reserve);
                    Ok(())
                }
                Job::Keep => {
                    self.look_at_space();
                    Ok(())
                }
            };
            if let Err(error) = done {
                self.shared.fail(&error);
            }
        }
        files::forget_versions(&self.shared.dir, &self.shared.tree);
    }

    /// Waits for something to do; `None` when the engine stops.
    fn next_job(&self, compact: bool) -> Option<Job> {
        let mut state = self.shared.lock();
        loop {
            if state.is_over() {
                return None;
            }
            let is_full = self.shared.out_of_space.load(Ordering::Acquire);
            if is_full && state.wants_reclaim() && lock(&self.reserve).is_kept() {
                return Some(Job::Release);
            }
            let mut pause: Option<Duration> = None;
            for job in self.jobs(&state, compact) {
                let Some(rest) = state.retries.rest(job.kind()) else {
                    state.is_dropping = matches!(job, Job::Drop(_));
                    return Some(job);
                };
                pause = Some(pause.map_or(rest, |pause| pause.min(rest)));
            }
            if let Some(pause) = pause {
                let woken = self.shared.work.wait_timeout(state, pause);
                state = woken.unwrap_or_else(PoisonError::into_inner).0;
                continue;
            }
            #[cfg(test)]
            {
                state.idle = true;
                self.shared.progress.notify_all();
            }
            let woken = self.shared.work.wait(state);
            state = woken.unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// All that there is to do, the most urgent first.
    fn jobs(&self, state: &State, compact: bool) -> impl Iterator<Item = Job> + use<> {
        // The tree's lock is free: this thread alone holds it for long.
        let crowded = compact && self.shared.tree.l0_run_count() >= FLUSHED_RUNS_MAX;
        let is_sealed = !state.sealed.is_empty();
        let jobs = [
            // A merge lets flushes in between, so it goes first: under steady writes there is always a flush to do.
            state.is_reclaim_due().then_some(Job::Reclaim),
            crowded.then_some(Job::Compact),
            is_sealed.then_some(Job::Flush),
            (state.drops.front()).map(|(_, range)| Job::Drop(range.clone())),
            compact.then_some(Job::Compact),
            lock(&self.reserve).is_awaited().then_some(Job::Keep),
        ];
        jobs.into_iter().flatten()
    }

    pub(super) fn is_flush_put_off(&self) -> bool {
        self.shared.lock().retries.pause(Kind::Flush).is_some()
    }

    /// Takes a failed attempt back so that it can be repeated, if its error may pass. `first` is the id of its first table.
    ///
    /// # Errors
    /// That error, if it does not pass.
    fn put_off(&self, what: &str, first: u64, error: lsm_tree::Error) -> Result<(), EngineError> {
        let trouble = Trouble::of(&error);
        let error = EngineError::new(format!("{what} in {}", self.shared.dir.display()), error);
        if !matches!(trouble, Trouble::Passing | Trouble::Full) {
            return Err(error);
        }
        tracing::warn!(%error, "rolled back the operation; retrying later");
        let mut leftovers = lock(&self.leftovers);
        *leftovers = Some(match *leftovers {
            Some(before) => Leftovers {
                first: first.min(before.first),
                ..before
            },
            // `ENOSPC` after `current` was renamed can only come from a sync.
            None => Leftovers {
                first,
                sync_failed: trouble == Trouble::Full,
            },
        });
        drop(leftovers);
        self.clean_up().map(drop)
    }

    /// Removes what failed attempts have left; false if that has to be tried again as well.
    fn clean_up(&self) -> Result<bool, EngineError> {
        let mut leftovers = lock(&self.leftovers);
        let Some(Leftovers { first, sync_failed }) = *leftovers else {
            return Ok(true);
        };
        let Shared { dir, tree, .. } = &*self.shared;
        let kept = lock(&self.written);
        let kept = kept.as_deref().unwrap_or_default();
        let cleaned = files::take_back(dir, tree, sync_failed)
            .and_then(|()| files::remove_tables(dir, tree, first, kept));
        match cleaned {
            Ok(()) => {
                *leftovers = None;
                Ok(true)
            }
            Err(error) if matches!(error.trouble(), Trouble::Passing | Trouble::Full) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Moves the oldest sealed memtable to disk.
    pub(super) fn flush_oldest(&self) -> Result<Flush, EngineError> {
        let shared = &self.shared;
        let Some(sealed) = shared.lock().sealed.front().cloned() else {
            return Ok(Flush::Nothing);
        };
        let begun = now();
        if !self.clean_up()? {
            return Ok(self.put_flush_off(false));
        }
        if self.is_over_limit() {
            tracing::warn!(dir = %shared.dir.display(), "flushed tables are waiting for a compaction, which lacks disk space");
            return Ok(self.put_flush_off(true));
        }
        let first = shared.tree.next_table_id();
        match self.try_flush(&sealed) {
            Ok(()) => {
                if let Some(observe) = &shared.options.observe_flush.0 {
                    observe(begun.elapsed());
                }
            }
            Err(_) if shared.lock().is_over() => return Ok(Flush::Nothing),
            Err(error) => {
                let is_full = Trouble::of(&error) == Trouble::Full;
                self.put_off("a flush", first, error)?;
                return Ok(self.put_flush_off(is_full));
            }
        }
        lock(&self.reserve).end_full();
        let tables = Arc::new(Tables::newest(&shared.tree));
        self.keep_reserve(tables.bytes);
        let is_full = lock(&self.reserve).is_awaited();
        let mut state = shared.lock();
        state.sealed.pop_front();
        state.flushed_count += 1;
        for (group, mark) in &sealed.marks {
            state.durable.insert(*group, mark.index);
        }
        state.tables = tables;
        state.retries.end(Kind::Flush);
        shared.out_of_space.store(is_full, Ordering::Release);
        shared.install(&state);
        shared.seal_if_wanted(&mut state);
        drop(state);
        shared.progress.notify_all();
        Ok(Flush::Done)
    }

    /// Reserves disk space beside tables of so many bytes, unless a merge needs it now. Until there is room for a reserve that was
    /// released, the disk counts as full: more data would take the space that the next removals need.
    fn keep_reserve(&self, tables_bytes: u64) {
        if !self.shared.lock().wants_reclaim() {
            lock(&self.reserve).keep(tables_bytes);
        }
    }

    /// After something may have given space back.
    fn look_at_space(&self) {
        let bytes = self.shared.lock().tables.bytes;
        self.keep_reserve(bytes);
        let is_awaited = lock(&self.reserve).is_awaited();
        let mut state = self.shared.lock();
        if is_awaited {
            state.retries.put_off(Kind::Reserve);
        } else {
            state.retries.end(Kind::Reserve);
        }
        // A flush that is put off has said itself whether the disk is full.
        if is_awaited || state.retries.pause(Kind::Flush).is_none() {
            self.shared
                .out_of_space
                .store(is_awaited, Ordering::Release);
        }
        drop(state);
        self.shared.progress.notify_all();
    }

    /// Lets the flush wait, and tells others. An error that lasts counts as a full disk: proposals are refused.
    fn put_flush_off(&self, is_full: bool) -> Flush {
        let mut state = self.shared.lock();
        state.retries.put_off(Kind::Flush);
        if is_full || state.retries.pause(Kind::Flush) == Some(PAUSE_MAX) {
            self.shared.out_of_space.store(true, Ordering::Release);
            if !lock(&self.reserve).is_kept() {
                state.hold_reclaim("not enough disk space to record the deletions");
            }
        }
        drop(state);
        self.shared.progress.notify_all();
        Flush::PutOff
    }

    fn is_over_limit(&self) -> bool {
        self.shared.tree.l0_run_count() >= FLUSHED_RUNS_LIMIT
    }

    /// Writes and syncs the tables of a memtable, then a version of the tree that has them. Both steps start afresh
    /// when they failed: the first with new files, the second by writing the version file anew. So no sync is asked
    /// for a second time over the same pages.
    fn try_flush(&self, sealed: &Sealed) -> lsm_tree::Result<()> {
        let shared = &self.shared;
        let mut written = lock(&self.written);
        if written.is_none() {
            *written = Some(self.write_tables(sealed)?);
        }
        let tables = written.as_deref().unwrap_or_default();
        #[cfg(test)]
        {
            shared.strike(Step::Register)?;
            shared.strike(Step::Name).inspect_err(|_| {
                files::name_next_version(&shared.dir, &shared.tree);
            })?;
        }
        shared
            .tree
            .register_tables(tables, None, None, &[], KEEP_NEWEST)?;
        *written = None;
        Ok(())
    }

    fn write_tables(&self, sealed: &Sealed) -> lsm_tree::Result<Vec<Table>> {
        let shared = &self.shared;
        let marks = sealed.marks.values();
        let marks = marks.map(|mark| marks::entry(mark, sealed.sequence));
        let entries = marks.chain(sealed.memtable.newest());
        let mut writeback = Writeback::default();
        let unless_over = entries.enumerate().map(|(count, entry)| {
            #[cfg(test)]
            if count > 0 {
                shared.strike(Step::Flush)?;
            }
            if count % 1024 == 1023 && shared.lock().is_over() {
                return Err(stopped());
            }
            writeback.entry(shared);
            Ok(entry)
        });
        let tables = shared.tree.flush_to_tables(unless_over)?;
        Ok(tables.map(|(tables, _)| tables).unwrap_or_default())
    }

    /// Takes one step towards the shape that the levels should have; false if there is none to take.
    fn compact(&self) -> Result<bool, EngineError> {
        let step = |tree: &Tree| tree.compact(self.strategy.clone(), KEEP_NEWEST);
        let rewritten = self.rewrite(step)?;
        Ok(rewritten == Rewrite::Changed)
    }

    /// Drops tables of which nothing is left, and merges all others into one level: what superseded versions and removals took is
    /// given back. Where the disk has no room for that at once, they go down level by level.
    pub(super) fn reclaim(&self) -> Result<(), EngineError> {
        let table_bytes = self.shared.options.table_bytes;
        let requests = self.shared.lock().reclaims_wanted;
        self.drop_removed()?;
        let is_empty = {
            let mut state = self.shared.lock();
            if state.is_over() {
                return Ok(());
            }
            let bytes = state.tables.bytes;
            state.merge_leaves = self.shared.options.memtable_bytes + reserve::share(bytes);
            bytes == 0
        };
        let rewritten = if is_empty {
            Rewrite::Nothing
        } else {
            self.rewrite(|tree| tree.major_compact(table_bytes, KEEP_NEWEST))?
        };
        self.shared.lock().merge_leaves = 0;
        let rewritten = match rewritten {
            Rewrite::Full => self.sink()?,
            rewritten => rewritten,
        };
        let failure = match rewritten {
            Rewrite::PutOff => return Ok(()),
            Rewrite::Full => Some("not enough disk space to rewrite the tables"),
            Rewrite::Changed | Rewrite::Nothing => None,
        };
        self.shared.lock().end_reclaim(requests, failure);
        self.look_at_space();
        Ok(())
    }

    /// Drops the tables of stretches without a key. Between two of them flushes go on, and it ends with the engine.
    fn drop_removed(&self) -> Result<(), EngineError> {
        let shared = &self.shared;
        let newer = shared.tree.next_table_id();
        let tables = Arc::clone(&shared.lock().tables);
        let mut stretches: Vec<DropRange> = Vec::new();
        for part in removed::parts(&tables) {
            if self.pause_compaction(false).is_err() {
                return Ok(());
            }
            if !removed::is_empty(&tables, &part) {
                continue;
            }
            match stretches.last_mut() {
                Some((_, end)) if *end == part.0 => *end = part.1,
                _ => stretches.push(part),
            }
        }
        // Their files go with their last reader.
        drop(tables);
        for stretch in stretches {
            if self.pause_compaction(false).is_err() || !self.drop_tables(&stretch, newer)? {
                return Ok(());
            }
        }
        Ok(())
    }

    /// Merges flushed tables at once, and others in small steps.
    fn sink(&self) -> Result<Rewrite, EngineError> {
        let strategy = Arc::new(self.shared.options.strategy_in_small_steps());
        let mut all = Rewrite::Full;
        loop {
            let step = |tree: &Tree| tree.compact(strategy.clone(), KEEP_NEWEST);
            match self.rewrite(step)? {
                Rewrite::Changed => all = Rewrite::Changed,
                Rewrite::Nothing | Rewrite::Full | Rewrite::PutOff => return Ok(all),
            }
        }
    }

    /// Lets the tree replace tables by others of the same content. What fails for a while is not repeated here: the next flush is
    /// followed by a compaction in any case.
    pub(super) fn rewrite(
        &self,
        step: impl FnOnce(&Tree) -> lsm_tree::Result<()>,
    ) -> Result<Rewrite, EngineError> {
        let shared = &self.shared;
        if !self.clean_up()? {
            shared.lock().retries.put_off(Kind::Compaction);
            return Ok(Rewrite::PutOff);
        }
        let before = shared.tree.current_version().id();
        let flushed = shared.lock().flushed_count;
        let first = shared.tree.next_table_id();
        let mut rewritten = Rewrite::Nothing;
        if let Err(error) = step(&shared.tree) {
            if shared.lock().is_over() {
                return Ok(Rewrite::Nothing);
            }
            rewritten = match Trouble::of(&error) {
                Trouble::Full => Rewrite::Full,
                _ => Rewrite::PutOff,
            };
            self.put_off("a compaction", first, error)?;
            let mut state = shared.lock();
            state.retries.put_off(Kind::Compaction);
            // The tables that it had written are gone.
            state.retries.hurry(Kind::Flush);
        } else {
            shared.lock().retries.end(Kind::Compaction);
        }
        let flushes = shared.lock().flushed_count - flushed;
        let changes = shared.tree.current_version().id() - before;
        if changes != flushes {
            self.install_tables();
            rewritten = Rewrite::Changed;
        }
        Ok(rewritten)
    }

    fn install_tables(&self) {
        let tables = Arc::new(Tables::newest(&self.shared.tree));
        let mut state = self.shared.lock();
        state.tables = tables;
        self.shared.install(&state);
    }

    /// Drops the tables of the first range that waits for it. On a full disk they stay until there are the few kilobytes that a
    /// version of the tree takes.
    fn drop_first(&self, range: &DropRange) -> Result<(), EngineError> {
        let is_done = self.drop_tables(range, u64::MAX)?;
        let mut state = self.shared.lock();
        if is_done {
            state.drops.pop_front();
            state.retries.end(Kind::Drop);
        } else {
            state.retries.put_off(Kind::Drop);
        }
        state.is_dropping = false;
        drop(state);
        self.shared.progress.notify_all();
        Ok(())
    }

    /// Drops the tables that lie within a range, but for those with ids from `newer` up, and those that hide something in another
    /// table: they may go once that one is gone. False if that is to be tried again.
    fn drop_tables(&self, range: &DropRange, newer: u64) -> Result<bool, EngineError> {
        let shared = &self.shared;
        if !self.clean_up()? {
            return Ok(false);
        }
        let first = shared.tree.next_table_id();
        let drop_all = || {
            #[cfg(test)]
            shared.strike(Step::Drop)?;
            loop {
                let tables = Arc::clone(&shared.lock().tables);
                let ranges = removed::droppable(&tables, range, newer);
                for (from, to) in &ranges {
                    shared
                        .tree
                        .drop_range::<&[u8], _>(from.as_ref()..=to.as_ref())?;
                }
                if ranges.is_empty() {
                    return Ok(());
                }
                // The tree would keep its older versions, and with them these files, until the next flush.
                let mut versions = shared.tree.get_version_history_lock();
                versions.maintenance(&shared.dir, KEEP_NEWEST)?;
                drop(versions);
                self.install_tables();
            }
        };
        let dropped = drop_all();
        if let Err(error) = dropped {
            self.install_tables();
            self.put_off("dropping tables", first, error)?;
            return Ok(false);
        }
        Ok(true)
    }

    /// Called from within a compaction: flushes what was sealed since it began. Says when to look again, if a flush is put off or the
    /// compaction has to leave room on the disk.
    ///
    /// # Errors
    /// The compaction is to end: the engine stops; it takes room that it has to leave; or it `gives_way`, and may be what the flush has
    /// no space for.
    pub(super) fn pause_compaction(&self, gives_way: bool) -> lsm_tree::Result<Option<Instant>> {
        let shared = &self.shared;
        loop {
            let (is_reclaiming, leaves, rest) = {
                let state = shared.lock();
                if state.is_over() {
                    return Err(stopped());
                }
                let rest = state.retries.rest(Kind::Flush);
                (state.is_reclaim_due(), state.merge_leaves, rest)
            };
            // Too many runs are what this compaction is there for. One of everything takes too long for writes to wait.
            let crowded = !is_reclaiming && shared.tree.l0_run_count() >= FLUSHED_RUNS_MAX;
            let is_full = shared.out_of_space.load(Ordering::Acquire);
            // On a full disk the reserve was released for this very merge.
            if !is_full && leaves > 0 && reserve::lacks(&shared.dir, leaves) {
                return Err(lsm_tree::Error::Io(ErrorKind::StorageFull.into()));
            }
            let look_at = (leaves > 0).then(|| now() + ROOM_LOOK);
            if (crowded && !is_full) || self.is_over_limit() {
                return Ok(look_at);
            }
            if let Some(rest) = rest {
                return Ok(look_at.or_else(|| Some(now() + rest)));
            }
            match self.flush_oldest() {
                Ok(Flush::Done) => (),
                Ok(Flush::Nothing) => return Ok(look_at),
                Ok(Flush::PutOff) => {
                    let pause = shared.lock().retries.pause(Kind::Flush);
                    let lasts = pause >= Some(RETRY_ALONE);
                    if (gives_way && lasts) || lock(&self.leftovers).is_some() {
                        return Err(stopped());
                    }
                }
                Err(error) => {
                    shared.fail(&error);
                    return Err(stopped());
                }
            }
        }
    }
}
