//! Bounds the log: asks the state machines to become durable, and compacts the entries that they cover.

use raft_log::{GroupId, Index, WriteBatch};
use raft_node::StateMachine;
use raft_node::driver::GroupError;

use super::{HOUSEKEEPING_TICKS, HostCore};
use crate::handle::HostHandle;
use crate::inbox::Request;
use crate::{Promise, Reply};

/// Segments may take half of the budget above this.
const SEGMENT_MARGIN_BYTES: u64 = 2 << 20;

type Budget = Box<dyn Fn() -> u64 + Send>;

#[derive(Default)]
pub(super) struct Retention {
    budget: Option<Budget>,
    /// Its newest value.
    bytes: Option<u64>,
    /// The tick of the last comparison with the budget.
    checked_at: u64,
    /// A size of the log above the budget, and the entries that were not applied then. They may still raise the budget.
    suspected: Option<(u64, Vec<(GroupId, Index)>)>,
    /// The budget, while the log exceeds it.
    exceeded: Option<u64>,
    /// A persist was requested, and has not led to a compaction yet.
    is_persisting: bool,
    /// The callers of [`HostHandle::shrink_log`], and whether this turn has compacted for them.
    pub(super) shrinks: Vec<Promise<()>>,
    has_shrunk: bool,
}

impl<S: StateMachine> HostHandle<S> {
    /// Compacts the log as on a full disk. `reply` is called when the log has the records. The caller bounds how many calls wait.
    pub fn shrink_log(&self, reply: Reply<()>) {
        self.inbox.push(Request::Shrink(Promise::new(reply)));
    }
}

impl<S: StateMachine> HostCore<S> {
    /// Sets the bytes of entries that the log may hold, which the host asks for in each tick with work. Above them it requests a persist,
    /// and the groups keep no more than that. Without a budget it requests one for every finished segment.
    pub fn limit_log(&mut self, budget: Budget) {
        self.retention.budget = Some(budget);
    }

    /// Lets the log give up what the state machines have durably by now: for a host that has stopped, before its log is closed.
    ///
    /// # Errors
    /// The log's.
    pub fn compact(&mut self) -> Result<(), GroupError> {
        let mut batch = WriteBatch::new();
        for slot in self.slots.all_mut() {
            let id = slot.group.id();
            let now = self.housekeeping_at;
            slot.group.keep_log_after(self.readers.of(now, id));
            if !self.keeper.as_mut().is_some_and(|k| k.is_held(now, id)) {
                slot.group.compact(&mut batch, false);
            }
        }
        if !batch.is_empty() {
            self.log.write(batch)?;
        }
        Ok(())
    }

    /// Compacts once a second. Without peers it does so in each tick while the log is too long, because a second can fill a small budget
    /// many times.
    #[inline]
    pub(super) fn keep_house(&mut self, now: u64, batch: &mut WriteBatch) {
        let is_new_tick = std::mem::replace(&mut self.retention.checked_at, now) < now;
        if is_new_tick {
            self.retention.exceeded = self.exceeded_budget();
        }
        let is_regular = now >= self.housekeeping_at;
        let is_urgent = is_new_tick && self.retention.exceeded.is_some() && self.slots.is_alone();
        self.retention.has_shrunk = !self.retention.shrinks.is_empty();
        if is_regular || is_urgent || self.retention.has_shrunk {
            self.retention.is_persisting &= !is_regular;
            self.compact_groups(now, batch);
        }
        if is_regular {
            self.housekeeping_at = now + HOUSEKEEPING_TICKS;
            self.report_making();
        }
    }

    pub(super) fn answer_shrinks(&mut self) {
        if std::mem::take(&mut self.retention.has_shrunk) {
            self.retention
                .shrinks
                .drain(..)
                .for_each(|reply| reply.answer(Ok(())));
        }
    }

    fn exceeded_budget(&mut self) -> Option<u64> {
        let (slots, retention) = (&self.slots, &mut self.retention);
        let budget = retention.budget.as_ref()?();
        retention.bytes = Some(budget);
        self.log
            .limit_segments(budget.saturating_sub(SEGMENT_MARGIN_BYTES) / 2);
        let used = self.log.entry_bytes();
        retention
            .suspected
            .take_if(|(then, _)| used.min(*then) <= budget);
        if used <= budget {
            return None;
        }
        let (_, unapplied) = retention.suspected.get_or_insert_with(|| {
            // A group without a leader must not keep the others from compacting. A paused sole voter does: a restart may need the whole
            // log to rebuild its state.
            let groups = slots
                .all()
                .map(|slot| (slot.group.id(), slot.group.status()));
            let own = groups.filter(|(_, status)| status.is_sole_voter);
            (
                used,
                own.map(|(id, status)| (id, status.last_index)).collect(),
            )
        });
        unapplied.retain(|(id, last)| {
            slots
                .get(*id)
                .is_some_and(|slot| slot.group.applied() < *last)
        });
        unapplied.is_empty().then_some(budget)
    }

    fn compact_groups(&mut self, now: u64, batch: &mut WriteBatch) {
        let retention = &mut self.retention;
        let is_tight = self.full || retention.has_shrunk;
        let is_long = self.full || retention.budget.is_none() || retention.exceeded.is_some();
        let may_request = !retention.is_persisting;
        // On a full disk the log gives back what it can.
        let due_at = if self.full {
            1
        } else {
            self.options.snapshot_entries
        };
        let pinning = self.log.needs_compaction();
        let mut places = self.slots.take_dirty(is_tight);
        places.extend(pinning.iter().filter_map(|group| self.slots.place(*group)));
        places.sort_unstable();
        places.dedup();
        for at in places {
            let group = &mut self.slots.at(at).group;
            let id = group.id();
            let reader = self.readers.of(now, id);
            group.keep_log_after(reader);
            // A member that has gained peers may keep more again.
            let has_peers = group.membership().members().len() > 1;
            if let Some(budget) = retention.exceeded.or(retention.bytes.filter(|_| has_peers)) {
                group.keep_log_to(budget);
            }
            let held = self.keeper.as_mut().is_some_and(|k| k.is_held(now, id));
            let records = batch.records().len();
            if !held && retention.budget.is_some() {
                // This may free the oldest segment without another persist.
                group.compact(batch, is_tight);
            }
            if group.pause().is_some() && pinning.contains(&id) {
                group.move_waiting_entries();
            }
            let has_compacted = batch.records().len() > records;
            let pins = is_long
                && !has_compacted
                && pinning.contains(&id)
                && group.waits_for_state(self.full);
            retention.is_persisting &= !has_compacted;
            if may_request && (pins || group.entries_not_durable() >= due_at) {
                group.request_persist();
                retention.is_persisting = true;
            }
            if !held && retention.budget.is_none() {
                group.compact(batch, is_tight);
            }
            if held || reader.is_some() || group.entries_not_durable() > 0 {
                self.slots.keep_dirty(at);
            }
        }
    }
}
