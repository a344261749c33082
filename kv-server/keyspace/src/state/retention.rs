//! The policy that compacts history, for the library and the server. It alone decides up to which revision.
//!
//! | limit | the leader compacts |
//! |---|---|
//! | a [`Retention`]: the library's, and by default the server's | whenever enough history has accumulated, and when the library names a [`Cause`] |
//! | the server's [`AutoCompaction`] | on etcd's schedule, whose clock runs only while the member does, and continues after a restart |
//!
//! The setting only decides what is proposed. Applying entries never depends on it, so a follower, a server or a restore reaches the same
//! state from the same log.

use std::ops::Bound;
use std::time::Duration;

use bytes::Bytes;
use flotilla_machine::TICK_MS;
use prost::Message;

use super::codec::{PREFIX, REVISION, Superseded};
use super::revisions::Record;
use super::store::{Retention, Store};
use super::types::EventSink;
use crate::Error;
use crate::mvcc::read::{Fail, Read};
use crate::upkeep::{AutoCompaction, CompactionSchedule};
use flotilla_engine::{EngineError, lsm::BulkRead};
use flotilla_proto::command::{Command, command::Op};
use flotilla_proto::etcdserverpb::CompactionRequest;

/// Surplus revisions are compacted when there are this many, and a tenth of the retained ones. Each compaction is a log entry.
const SURPLUS_REVISIONS_MIN: i64 = 1_000;
/// They are also compacted after so many bytes of new history.
const SURPLUS_BYTES: u64 = if cfg!(test) { 2_000 } else { 16 << 20 };
/// A limit in bytes is at least this while a watch is open, because a watch reads a batch from the history if the hub has evicted it.
pub(crate) const WATCHED_BYTES: u64 = if cfg!(test) { 3_000 } else { 32 << 20 };
/// Under a limit in bytes, less new history than this is compacted once in [`LAZY_TICKS`].
const URGENT_BYTES: u64 = 1 << 20;
const LAZY_TICKS: u64 = 100;
/// The bytes of revision records that one tick reads: about a millisecond.
const STEP_BYTES: usize = if cfg!(test) { 100 } else { 1 << 20 };
/// The bytes that a step counts for each row, beside its record.
const STEP_ROW_BYTES: usize = 64;

/// A schedule is saved after a second, and then whenever the run has become twice as long, or longer by this. A crash loses the rest.
const SAVE_PAUSE_MAX: Duration = Duration::from_secs(600);

/// A reason to compact outside the ticks of the state machine.
#[derive(Clone, Copy, Debug)]
pub enum Cause {
    /// The first write of a run. The ticks count only this run's history, and a short run may end before its next tick.
    FirstWrite,
    /// The user asks for space, or the quota is near.
    Space,
    /// A write does not fit, so open watches may lose their history.
    Refusal,
}

/// About the bytes that a compaction past one change frees: its part of the revision record, and the version that it supersedes.
#[inline]
pub(crate) fn history_bytes(key: &[u8], superseded: Option<Superseded>) -> u64 {
    let row = key.len() as u64 + 16;
    row + superseded.map_or(0, |old| row + u64::from(old.bytes))
}

fn has_surplus(store: &Store, kept: i64, added: u64) -> bool {
    let surplus = (store.revision() - store.compact_revision().max(0)).saturating_sub(kept);
    surplus >= SURPLUS_REVISIONS_MIN.max(kept / 10) || (surplus > 0 && added >= SURPLUS_BYTES)
}

fn byte_limit(bytes: u64, events: &dyn EventSink) -> u64 {
    match events.has_watchers() {
        true => bytes.max(WATCHED_BYTES),
        false => bytes,
    }
}

/// Whether the hub needs only the number of a new revision: nobody watches, and a later watch finds the events in the history.
/// Events that wait in the hub leave the processor's cache, which makes it slow to free them.
#[inline]
pub(super) fn skips_events(store: &Store, events: &dyn EventSink) -> bool {
    matches!(
        store.retention(),
        Retention::Revisions(SURPLUS_REVISIONS_MIN..)
    ) && events.reads_history()
        && !events.has_watchers()
}

/// Reads the revision table backwards, to find the lowest compaction that leaves no more than some bytes of history.
struct Search {
    left: u64,
    /// The key of the last record that it has read, without the prefix.
    before: Vec<u8>,
}

impl Search {
    fn new(left: u64) -> Self {
        let before = vec![u8::MAX];
        Self { left, before }
    }

    /// The revision to compact to; 0 if all history fits. None if it needs another step.
    fn step(&mut self, store: &Store) -> Result<Option<i64>, EngineError> {
        if self.left == 0 {
            return Ok(Some(store.revision()));
        }
        let state = store.open()?;
        let from = state.keys.revision(state.meta.compact + 1);
        let to = state.keys.with_rest(REVISION, &self.before);
        if from >= to || state.meta.bytes.is_some_and(|all| self.left >= all) {
            return Ok(Some(0));
        }
        let rows = (state.snapshot).range(Bound::Included(&from), Bound::Excluded(&to));
        let mut read = 0;
        for row in rows.rev() {
            let (key, record) = row?;
            read += STEP_ROW_BYTES + record.len();
            let (bytes, _) = sum_up_to(record.clone(), u64::MAX)?;
            if bytes > self.left {
                return Ok(Some(sum_up_to(record, bytes - self.left)?.1));
            }
            self.left -= bytes;
            if read >= STEP_BYTES && self.left > 0 {
                key[PREFIX..].clone_into(&mut self.before);
                return Ok(None);
            }
        }
        Ok(Some(0))
    }
}

/// Adds up the history of a record's changes until it reaches `enough`. Also returns the revision of the last of them.
fn sum_up_to(record: Bytes, enough: u64) -> Result<(u64, i64), EngineError> {
    let (mut record, mut bytes, mut last) = (Record::of(record)?, 0, 0);
    while bytes < enough
        && let Some((revision, change)) = record.next()?
    {
        bytes += history_bytes(&change.key, change.superseded);
        last = revision;
    }
    Ok((bytes, last))
}

/// The bytes of history in spans of revisions, each with its last revision. A span ends once it has this many.
pub(super) type HistorySums = std::collections::VecDeque<(i64, u64)>;
const SUM_BYTES: u64 = if cfg!(test) { 1 } else { 256 << 10 };

impl Store {
    /// The bytes that a compaction to the newest revision would free, and up to 256 KiB more. Each call reads the revision records that
    /// no call has read before. It counts up to the first damaged one, and stops at the end of a revision after `changes_max` changes.
    #[must_use]
    pub fn history_size(&self, mut changes_max: u64) -> u64 {
        let mut sums =
            (self.history_sums.lock()).unwrap_or_else(std::sync::PoisonError::into_inner);
        let mut count = || {
            let (state, _bulk) = (self.open()?, BulkRead::start());
            sums.retain(|(last, _)| *last > state.meta.compact);
            let known = sums.back().map_or(state.meta.compact, |sum| sum.0);
            for row in
                (state.snapshot).scan(&state.keys.revision(known + 1), &state.keys.end(REVISION))
            {
                let mut record = Record::of(row?.1)?;
                while let Some((revision, change)) = record.next()? {
                    let bytes = history_bytes(&change.key, change.superseded);
                    changes_max = changes_max.saturating_sub(1);
                    match sums.back_mut() {
                        _ if revision <= known => {}
                        Some(sum) if sum.0 < revision && changes_max == 0 => return Ok(()),
                        Some(sum) if sum.0 == revision || sum.1 + bytes <= SUM_BYTES => {
                            *sum = (revision, sum.1 + bytes)
                        }
                        _ => sums.push_back((revision, bytes)),
                    }
                }
            }
            Ok::<_, EngineError>(())
        };
        if let Err(error) = count() {
            tracing::warn!(%error, "cannot measure all history");
        }
        sums.iter()
            .map(|sum| sum.1)
            .sum::<u64>()
            .min(self.counted_bytes().unwrap_or(u64::MAX))
    }

    /// The revision to compact to, if there is history beyond the retention. A limit in bytes costs a read of the retained revision records.
    ///
    /// # Errors
    /// The engine's.
    pub fn compaction_floor(
        &self,
        cause: Cause,
        events: &dyn EventSink,
    ) -> Result<Option<i64>, Error> {
        let floor = match (cause, self.retention()) {
            (Cause::Refusal, _) | (Cause::Space, Retention::Revisions(_)) => {
                self.history_floor()?
            }
            (Cause::FirstWrite | Cause::Space, _) => self.overdue_floor(events)?,
        };
        Ok((floor > self.compact_revision().max(1)).then_some(floor))
    }

    /// The revision up to which the retention allows a compaction; not positive if there is none.
    ///
    /// # Errors
    /// The engine's.
    pub(crate) fn history_floor(&self) -> Result<i64, Error> {
        match self.retention() {
            Retention::All => Ok(0),
            Retention::Revisions(kept) => Ok(self.revision() - kept),
            Retention::Bytes(bytes) => self.floor_within(bytes),
        }
    }

    /// The same, if there is enough history for a compaction. It leaves what open watches need.
    ///
    /// # Errors
    /// The engine's.
    pub(crate) fn overdue_floor(&self, events: &dyn EventSink) -> Result<i64, Error> {
        match self.retention() {
            Retention::Revisions(kept) if !has_surplus(self, kept, self.bytes()) => Ok(0),
            Retention::Bytes(bytes) => self.floor_within(byte_limit(bytes, events)),
            _ => self.history_floor(),
        }
    }

    fn floor_within(&self, bytes: u64) -> Result<i64, Error> {
        let mut search = Search::new(bytes);
        loop {
            if let Some(floor) = search.step(self).map_err(Fail::Engine)? {
                return Ok(floor);
            }
        }
    }
}

/// The log entry of a compaction that the member itself proposes.
#[must_use]
pub fn compaction(revision: i64) -> Bytes {
    let physical = false;
    let op = Op::Compact(CompactionRequest { revision, physical });
    Command::from(op).encode_to_vec().into()
}

/// Receives a schedule as one line of text, for the next run. It must not block.
pub type SaveSchedule = Box<dyn Fn(String) + Send + Sync>;

/// A [`CompactionSchedule`] in one run of a member.
pub(super) struct Scheduled {
    schedule: CompactionSchedule,
    /// The time on its clock at the start of this run, and the first tick.
    resumed: Duration,
    first_tick: Option<u64>,
    /// The time and the revision of the last proposal, until its outcome is known.
    proposed: Option<(Duration, i64)>,
    save: SaveSchedule,
    save_at: Option<Duration>,
}

impl Scheduled {
    pub(super) fn new(what: AutoCompaction, saved: Option<&str>, save: SaveSchedule) -> Self {
        let resumed = saved.and_then(|saved| CompactionSchedule::resume(what, saved));
        let (schedule, resumed) = resumed.unwrap_or((
            CompactionSchedule::new(what, Duration::ZERO),
            Duration::ZERO,
        ));
        let save_at = Some(resumed + Duration::from_secs(1));
        Self {
            schedule,
            resumed,
            first_tick: None,
            proposed: None,
            save,
            save_at,
        }
    }

    fn deadline(&self) -> Option<u64> {
        let due = self.schedule.next().into_iter().chain(self.save_at).min()?;
        let ticks = (due.saturating_sub(self.resumed).as_millis() as u64).div_ceil(TICK_MS);
        Some(self.first_tick.map_or(0, |first| first + ticks))
    }

    fn tick(&mut self, tick: u64, leads: bool, store: &Store) -> Option<i64> {
        let uptime = Duration::from_millis((tick - *self.first_tick.get_or_insert(tick)) * TICK_MS);
        let now = self.resumed + uptime;
        if let Some((at, to)) = self
            .proposed
            .take_if(|(_, to)| *to <= store.compact_revision())
        {
            self.schedule.done(at, to);
        }
        // A member that is catching up may lack the revisions of its last run.
        let due =
            (self.schedule.poll(now, store.revision(), leads)).filter(|to| *to <= store.revision());
        self.proposed = due.map(|to| (now, to)).or(self.proposed);
        if self.save_at.is_some_and(|at| at <= now) {
            let saved = self.schedule.save(now).map(&self.save);
            self.save_at = saved.map(|()| now + uptime.min(SAVE_PAUSE_MAX));
        }
        let to = due.filter(|to| *to > store.compact_revision())?;
        tracing::info!(
            revision = to,
            "compacting history according to --auto-compaction-retention"
        );
        Some(to)
    }
}

/// Decides when to compact, in the ticks of a state machine. If a proposal is lost, later writes lead to another one.
#[derive(Default)]
pub(super) struct Trimmer {
    /// The bytes of history since the last round.
    pub(super) added: u64,
    /// The first tick of a round that is not urgent.
    lazy_from: u64,
    search: Option<Search>,
    /// Earlier runs may have left history that `added` does not count, so the leader measures it after the first write.
    pub(super) has_backlog: bool,
    /// It counts only without a [`Retention`].
    pub(super) scheduled: Option<Box<Scheduled>>,
}

impl Trimmer {
    /// The tick from which it has work.
    #[inline]
    pub(super) fn deadline(&self, store: &Store, events: &dyn EventSink) -> Option<u64> {
        match store.retention() {
            Retention::All => self.scheduled.as_ref()?.deadline(),
            _ if self.search.is_some() => Some(0),
            _ if self.added == 0 => None,
            Retention::Revisions(kept) => has_surplus(store, kept, self.added).then_some(0),
            Retention::Bytes(_) if self.has_backlog => Some(self.lazy_from),
            // A search reads all retained records, so each is read about four times.
            Retention::Bytes(bytes) if self.added < byte_limit(bytes, events) / 4 => None,
            Retention::Bytes(_) if self.added < URGENT_BYTES => Some(self.lazy_from),
            Retention::Bytes(_) => Some(0),
        }
    }

    /// Returns a command to propose. The leader's setting applies to all members.
    pub(super) fn tick(
        &mut self,
        now: u64,
        leads: bool,
        store: &Store,
        events: &dyn EventSink,
    ) -> Option<Bytes> {
        self.deadline(store, events).filter(|due| *due <= now)?;
        let search = self.search.take();
        if search.is_none() {
            (self.added, self.lazy_from) = (0, now + LAZY_TICKS);
        }
        let floor = match store.retention() {
            Retention::All => self.scheduled.as_mut()?.tick(now, leads, store)?,
            _ if !leads => return None,
            Retention::Revisions(kept) => store.revision() - kept,
            Retention::Bytes(bytes) => {
                self.has_backlog = false;
                let mut search = search.unwrap_or_else(|| Search::new(byte_limit(bytes, events)));
                let floor = search.step(store).unwrap_or_else(|error| {
                    tracing::warn!(%error, "cannot measure the history; retrying after further writes");
                    Some(0)
                });
                self.search = floor.is_none().then_some(search);
                floor?
            }
        };
        (floor > store.compact_revision().max(0)).then(|| compaction(floor))
    }
}
