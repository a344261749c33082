//! Paces the elections and wake-ups of ranges on a host that has many.
//!
//! After a restart, or the loss of a store, thousands of ranges want an election or a heartbeat at once. Their votes would delay each other
//! beyond the election timeout, and fill the queues to the peers, so that no group would ever elect a leader.

use std::collections::VecDeque;

use raft_log::GroupId;
use raft_node::StateMachine;
use raft_node::core::Role;

use super::{HOUSEKEEPING_TICKS, HostCore};
use crate::shards::is_shard;

/// The elections of ranges that a host runs at a time. A host with fewer groups paces nothing.
const ELECTIONS_MAX: usize = 64;
/// From so many on, a range whose majority seems dead starts none. It would only delay the others.
const UNLIKELY_ELECTIONS_MAX: usize = 8;
/// A lost election counts for this long, because it has woken a sleeping leader.
const LOST_ELECTION_TICKS: u64 = 10;
/// An election counts for at most this long: a leader with a full disk may never commit.
const ELECTION_TICKS_MAX: u64 = 3 * HOUSEKEEPING_TICKS;
/// The sleeping leaders that learn of a changed store per tick. Each then sends heartbeats for a second.
const WAKES_PER_TICK: u64 = 2;
/// The ticks between two turns while groups wait.
const PAUSE_TICKS: u64 = 5;

#[derive(Default)]
pub(super) struct Pacing {
    /// It stays on, because the groups keep deferring their elections.
    pub(super) is_on: bool,
    /// The elections in progress, each with the tick at which it started, and the groups that wait for one.
    running: Vec<(GroupId, u64)>,
    waiting: VecDeque<GroupId>,
    /// Sleeping leaders that have missed a change of a store.
    pub(super) uninformed: VecDeque<GroupId>,
    woken_at: u64,
}

impl Pacing {
    pub(super) fn deadline(&self, now: u64) -> Option<u64> {
        (!self.waiting.is_empty() || !self.uninformed.is_empty()).then_some(now + PAUSE_TICKS)
    }
}

impl<S: StateMachine> HostCore<S> {
    /// Comes before the groups learn the time, which may be past all their timeouts at the first turn.
    #[inline]
    pub(super) fn start_pacing_if_needed(&mut self) {
        if !self.pacing.is_on && self.slots.len() > ELECTIONS_MAX {
            self.pacing.is_on = true;
            for slot in self
                .slots
                .all_mut()
                .filter(|slot| is_shard(slot.group.id()))
            {
                slot.group.defer_elections();
            }
        }
    }

    #[inline]
    pub(super) fn pace(&mut self, now: u64) {
        if self.pacing.is_on {
            self.inform_leaders(now);
            self.start_elections(now);
        }
    }

    fn inform_leaders(&mut self, now: u64) {
        let ticks = now.saturating_sub(std::mem::replace(&mut self.pacing.woken_at, now));
        let mut left = WAKES_PER_TICK * ticks.min(PAUSE_TICKS);
        while left > 0
            && let Some(group) = self.pacing.uninformed.pop_front()
        {
            if self.slots.get(group).is_some_and(|slot| slot.is_uninformed) {
                self.slots.wake(group);
                left -= 1;
            }
        }
        for n in 0..self.slots.awake_len() {
            let slot = self.slots.awake(n);
            if std::mem::take(&mut slot.is_uninformed)
                && let Some(stores) = &self.stores
            {
                slot.group.allow_sleep(false);
                stores.permit_sleep(slot);
            }
        }
    }

    fn start_elections(&mut self, now: u64) {
        for n in 0..self.slots.awake_len() {
            let slot = self.slots.awake(n);
            if is_shard(slot.group.id())
                && slot.group.defer_elections()
                && !std::mem::replace(&mut slot.awaits_election, true)
            {
                self.pacing.waiting.push_back(slot.group.id());
            }
        }
        self.pacing.running.retain(|(group, began)| {
            let status = self.slots.get(*group).map(|slot| slot.group.status());
            status.is_some_and(|status| match status.role {
                Role::Follower => now < began + LOST_ELECTION_TICKS,
                _ => now < began + ELECTION_TICKS_MAX && !status.committed_in_term,
            })
        });
        while self.pacing.running.len() < ELECTIONS_MAX
            && let Some(group) = self.pacing.waiting.pop_front()
        {
            let Some(slot) = self.slots.place(group).map(|at| self.slots.at(at)) else {
                continue;
            };
            slot.awaits_election = false;
            // The group's next timeout queues it again.
            let is_worth_a_try = self.pacing.running.len() < UNLIKELY_ELECTIONS_MAX
                || (self.stores.as_ref()).is_none_or(|stores| stores.has_majority(slot));
            if slot.group.defer_elections() && is_worth_a_try {
                self.slots.wake(group).group.hasten_election();
                self.pacing.running.push((group, now));
            }
        }
    }
}
