//! The host's part in store liveness: it exchanges beats with the stores that it shares groups with, and lets groups sleep
//! whose other members' stores are all alive. A range also sleeps beside a dead follower.
//!
//! A store that dies, comes to life or starts again wakes every group that has a member there, once. On a host with many ranges, only
//! the followers of that store wake at once: see `pacing`.

use std::collections::BTreeMap;

use raft_log::NodeId;
use raft_node::StateMachine;
use raft_node::core::Membership;

use raft_node::core::Role;

use super::slots::Slot;
use super::{HOUSEKEEPING_TICKS, HostCore, Outbox};
use crate::liveness::{Beat, Health, Liveness};
use crate::shards::is_shard;
use crate::silence::Silences;

/// The ticks between two attempts to transfer leaderships over lossy links. Writes wait during each attempt.
const YIELD_TICKS: u64 = 3 * HOUSEKEEPING_TICKS;

/// What is known of the stores.
pub(super) struct Stores {
    liveness: Liveness,
    /// In how many groups a member is.
    shared_with: BTreeMap<NodeId, usize>,
    /// The liveness knows other peers.
    is_stale: bool,
    /// Whether a store was alive, and in which run, when the groups were told.
    told: BTreeMap<NodeId, (bool, u64)>,
    /// The tick at which each store was heard last, or was first watched.
    heard: BTreeMap<NodeId, u64>,
    published_at: Option<u64>,
    /// The earliest tick for the next leadership transfers because of lossy links.
    yield_at: u64,
}

impl Stores {
    fn is_alive(&self, id: NodeId) -> bool {
        self.told.get(&id).is_some_and(|told| told.0)
    }

    /// Whether most voters of a group are alive.
    pub(super) fn has_majority<S: StateMachine>(&self, slot: &Slot<S>) -> bool {
        let (me, voters) = (slot.group.status().id, &slot.members.voters);
        let alive = voters.iter().filter(|id| **id == me || self.is_alive(**id));
        2 * alive.count() > voters.len()
    }

    /// Tells a group whether it may sleep.
    pub(super) fn permit_sleep<S: StateMachine>(&self, slot: &mut Slot<S>) {
        let (me, mut absent) = (slot.group.status().id, slot.members.members());
        absent.retain(|id| *id != me && !self.is_alive(*id));
        slot.group
            .allow_sleep(absent.is_empty() || is_shard(slot.group.id()));
        if is_shard(slot.group.id()) {
            slot.group.sleep_without(absent);
        }
    }

    /// The members of a group have changed.
    pub(super) fn replace(&mut self, before: &Membership, after: &Membership, me: NodeId) {
        for id in before.members().into_iter().filter(|id| *id != me) {
            let count = self.shared_with.get_mut(&id).expect("it was counted");
            *count -= 1;
            if *count == 0 {
                self.shared_with.remove(&id);
            }
        }
        for id in after.members().into_iter().filter(|id| *id != me) {
            *self.shared_with.entry(id).or_default() += 1;
        }
        self.is_stale = true;
    }

    /// A beat came. True when with it the store is there again, or has room again.
    fn receive(&mut self, now: u64, from: NodeId, beat: Beat) -> bool {
        let had_room = self.liveness.has_room(now, from);
        self.liveness.receive(now, from, beat);
        !had_room && self.liveness.has_room(now, from)
    }

    pub(super) fn health(&self, now: u64, id: NodeId) -> Health {
        self.liveness.health(now, id)
    }

    pub(super) fn set_full(&mut self, full: bool) {
        self.liveness.set_full(full);
    }

    pub(super) fn next_deadline(&self, now: u64) -> Option<u64> {
        self.liveness.next_deadline(now)
    }

    /// Tells other threads how long each store was silent, once for each tick.
    fn publish(&mut self, now: u64, silences: &Silences) {
        if self.published_at == Some(now) || (self.shared_with.is_empty() && self.heard.is_empty())
        {
            return;
        }
        self.published_at = Some(now);
        let known = &self.shared_with;
        self.heard.retain(|id, _| known.contains_key(id));
        for id in known.keys() {
            let heard = self.heard.entry(*id).or_insert(now);
            *heard = self.liveness.heard_at(*id).unwrap_or(*heard).max(*heard);
        }
        let is_full = |id| self.liveness.is_alive(now, id) && !self.liveness.has_room(now, id);
        let states = self.heard.iter();
        silences
            .publish(states.map(|(id, heard)| (*id, (now.saturating_sub(*heard), is_full(*id)))));
    }

    /// Looks at the stores. Those that are not what the groups were told; of these, those that groups cannot rely on.
    fn changes(&mut self, now: u64) -> Vec<NodeId> {
        if std::mem::take(&mut self.is_stale) {
            let peers = self.shared_with.keys().map(|id| (*id, None)).collect();
            self.liveness.set_peers(now, &peers);
            let known = &self.shared_with;
            self.told.retain(|id, _| known.contains_key(id));
        }
        let mut changed = Vec::new();
        for id in self.shared_with.keys() {
            let is = (
                self.liveness.is_alive(now, *id),
                self.liveness.epoch_of(*id),
            );
            if self.told.insert(*id, is) != Some(is) {
                changed.push(*id);
            }
        }
        changed
    }
}

impl<S: StateMachine> HostCore<S> {
    /// Exchanges beats with the stores of all members of all groups, from now on, and lets idle groups sleep. Beats leave by
    /// [`super::Outbox::beat`] and come in by [`crate::HostHandle::deliver_beat`].
    pub fn watch_stores(&mut self, liveness: Liveness) {
        let mut stores = Stores {
            liveness,
            shared_with: BTreeMap::new(),
            is_stale: true,
            told: BTreeMap::new(),
            heard: BTreeMap::new(),
            published_at: None,
            yield_at: 0,
        };
        for slot in self.slots.all() {
            let me = slot.group.status().id;
            stores.replace(&Membership::default(), &slot.members, me);
        }
        self.stores = Some(stores);
    }

    /// How the store of a member is doing; none when stores are not watched.
    #[must_use]
    pub fn store_health(&self, now: u64, id: NodeId) -> Option<Health> {
        Some(self.stores.as_ref()?.health(now, id))
    }

    /// A beat of a member's store came.
    pub(super) fn take_beat(&mut self, now: u64, from: NodeId, beat: Beat) {
        let stores = self.stores.as_mut();
        if stores.is_some_and(|stores| stores.receive(now, from, beat))
            && let Some(keeper) = &mut self.keeper
        {
            keeper.rests.has_room(now, from);
        }
    }

    /// Sends what is due, and tells groups what has changed.
    pub(super) fn watch(&mut self, now: u64) {
        let Some(stores) = &mut self.stores else {
            return;
        };
        let changed = stores.changes(now);
        stores.publish(now, &self.silences);
        let mut yields = false;
        for (to, beat) in stores.liveness.take_due(now) {
            self.outbox.beat(to, beat);
            yields |= now >= stores.yield_at && self.outbox.is_better_connected(to);
        }
        if changed.is_empty() {
            if yields {
                stores.yield_at = now + YIELD_TICKS;
                let reason = "the links to the majority are lossy";
                self.transfer_all(now, reason, |outbox, id| outbox.is_better_connected(id));
            }
            return;
        }
        for at in 0..self.slots.len() {
            let slot = self.slots.at(at);
            let is_touched = changed.iter().any(|id| slot.members.contains(*id));
            if !is_touched {
                continue;
            }
            let (status, is_asleep) = (slot.group.status(), slot.group.is_asleep());
            let is_paced = self.pacing.is_on && is_shard(slot.group.id());
            if is_paced && is_asleep && status.role == Role::Leader {
                if !std::mem::replace(&mut slot.is_uninformed, true) {
                    self.pacing.uninformed.push_back(slot.group.id());
                }
                continue;
            }
            let has_leader = status.leader.is_some_and(|id| !changed.contains(&id));
            // A store that started again knows nothing of what its groups were told: they begin anew.
            if is_asleep && !(is_paced && has_leader) {
                self.slots.wake_at(at).group.allow_sleep(false);
            }
            stores.permit_sleep(self.slots.at(at));
        }
    }

    /// On a full disk: hands the groups that are led here to members whose disks are not, as far as one knows. With nobody
    /// to lead elsewhere this member goes on, and serves reads.
    pub(super) fn leave_full_disk(&mut self, now: u64) {
        self.transfer_all(now, "the disk is full", |_, _| true);
    }

    /// Transfers each leadership to a voter that is alive, has free space, and `is_fit`.
    fn transfer_all(&mut self, now: u64, reason: &str, is_fit: fn(&dyn Outbox, NodeId) -> bool) {
        let Some(stores) = &self.stores else {
            return;
        };
        for at in 0..self.slots.len() {
            let group = &self.slots.at(at).group;
            let status = group.status();
            if status.role != Role::Leader || status.transferring.is_some() {
                continue;
            }
            let voters = group.membership().voters.iter().copied();
            let others = voters.filter(|id| *id != status.id && stores.liveness.has_room(now, *id));
            let others: Vec<_> = others.filter(|id| is_fit(&*self.outbox, *id)).collect();
            // One that lags does not take over in time; then it is another one's turn.
            let turn = usize::try_from(now / HOUSEKEEPING_TICKS).unwrap_or_default();
            if let Some(to) = others.get(turn % others.len().max(1)) {
                tracing::info!(group = %group.id(), %to, "transferring leadership: {reason}");
                self.slots.wake_at(at).group.transfer(*to);
            }
        }
    }

    /// The members of a group that is awake, as they are now.
    pub(super) fn note_members(&mut self, n: usize) {
        let slot = self.slots.awake(n);
        if slot.members == *slot.group.membership() {
            return;
        }
        let after = slot.group.membership().clone();
        let before = std::mem::replace(&mut slot.members, after);
        let me = slot.group.status().id;
        let Some(stores) = &mut self.stores else {
            return;
        };
        stores.replace(&before, &slot.members, me);
        stores.permit_sleep(slot);
    }
}
