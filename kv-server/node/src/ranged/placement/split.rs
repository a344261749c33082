//! Carries a split from the request to its end. `docs/internals/durability.md` says what a crash after each step leaves.
//!
//! 1. The leader takes a number from the map, and proposes the split. It is *open* from then on: the range keeps its log and makes no snapshot.
//! 2. Each member applies it, and begins the right half (`reconciler.rs`). The leader of the left half stands for its lead at once.
//! 3. Once the right half has committed an entry, a majority has its state. The leader of the left half enters it in the map.
//! 4. It ends the split by another entry.
//!
//! The open split is in the state of the left half, so any later leader goes on. Before its entry there is nothing to undo.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flotilla_sql_store::Pending;
use multiraft::ranged::{Fate, Full, Leader, Refusal, Split, Surroundings as _, View as _};
use raft_log::{GroupId, Index};
use raft_node::core::Membership;
use tracing::info;

use super::state::{Placement, lock};
use super::{merging, reconciler, sweeping};
use crate::ranged::map;
use crate::ranged::replica::RangePlace;
use crate::ranged::routing::client::pause_after;
use flotilla_keyspace::mvcc::range::{AFTER_SPLIT, MAP_GROUP, RangeStore, RangeView};
use flotilla_keyspace::ranged::RangedError;
use flotilla_proto::peer::range_answer::Kind;
use flotilla_proto::peer::range_call::Op;

/// Bytes of a key at which a range begins: each batch of the engine has the bounds.
pub(in crate::ranged) const KEY_BYTES_MAX: usize = 1_024;
/// Entries that a voter may lack. One that needs a snapshot would get none while the split is open.
const LAG_MAX: u64 = 500;
/// The wait for a flush before a split, in pauses of a millisecond.
const FLUSH_LOOKS_MAX: u32 = 1_000;

impl Placement {
    /// Splits at a key, and returns the right half. Automatic merges undo only automatic splits.
    pub(in crate::ranged) async fn split_as(
        &self,
        name: &str,
        key: Bytes,
        is_automatic: bool,
    ) -> Result<GroupId, RangedError> {
        loop {
            let map = self.shared.map_with(name).await?;
            let (row, right) = (
                &map.keyspaces[name],
                self.split_at(name, key.clone()).await?,
            );
            // Another round follows only if a merge has just removed the bound.
            if (is_automatic && row.ranges.contains_key(&key))
                || self
                    .set_mergeable(row.keyspace.creation, &key, is_automatic)
                    .await?
            {
                return Ok(right);
            }
        }
    }

    /// Returns the range that begins at a key, once the map has one.
    #[inline(never)]
    pub(in crate::ranged) fn split_at<'a>(
        &'a self,
        name: &'a str,
        key: Bytes,
    ) -> Pending<'a, Result<GroupId, RangedError>> {
        Box::pin(async move {
            let client = self.shared.client(None);
            loop {
                let map = self.shared.map_with(name).await?;
                let row = &map.keyspaces[name];
                if let Some(right) = row.ranges.get(&key).map(|right| GroupId(right.number)) {
                    // The split is made also if this member is slow to hear who leads.
                    client.reach(right).await;
                    return Ok(right);
                }
                map.check_room(1)?;
                let range = row
                    .layout
                    .holder(&key)
                    .expect("the ranges of a keyspace hold all keys");
                let heard = self.shared.call(range, Op::Split(key.clone())).await;
                let text = match heard.map(|heard| heard.kind) {
                    Some(Kind::FullDisk) => {
                        return Err(RangedError::Refused(range, Refusal::Full(Full::Disk)));
                    }
                    _ if client.pause().await => continue,
                    Some(Kind::Lags) => {
                        "a member is behind on the range's log; start or remove that member"
                    }
                    _ => "the split may still be in progress; try again",
                };
                return Err(RangedError::NotReady(format!(
                    "range {} has not been split: {text}",
                    range.0
                )));
            }
        })
    }

    /// Step 1, at the leader.
    pub(in crate::ranged) async fn divide(&self, leader: &Leader<RangePlace>, key: Bytes) -> Kind {
        let group = leader.ground().place.group;
        let may_split =
            (self.shared.view(group)).is_some_and(|view| view.standing().may_split(&key));
        let turn = self.reshaping.turn(group);
        if !may_split
            || group == MAP_GROUP
            || turn.is_none()
            || self.shared.map().moving.contains(&group)
            || self.shared.map().is_merging(group)
        {
            return Kind::Nothing;
        }
        if self.are_voters_near(group).await != Some(true) {
            return Kind::Lags;
        }
        let range = match self.take_number().await {
            Ok(range) => range,
            Err(Refusal::Full(Full::Disk)) => return Kind::FullDisk,
            Err(_) => return Kind::Nothing,
        };
        // Clients of the right half will wait for a flush: this one leaves little to it. An error stops the member at its next write.
        let engine = &self.shared.disk.engine;
        let applied = self.shared.handle.status(group).unwrap_or_default().applied;
        let _ = engine.request_persist();
        for _ in (0..FLUSH_LOOKS_MAX).take_while(|_| engine.durable_index(group) < applied) {
            self.shared.runtime.sleep(Duration::from_millis(1)).await;
        }
        if engine.out_of_space() {
            return Kind::FullDisk;
        }
        if self.are_voters_near(group).await != Some(true) {
            return Kind::Lags;
        }
        let settled = self
            .shared
            .asked(|handle, reply| handle.settled_members(group, reply));
        let Some((
            _,
            Membership {
                voters, learners, ..
            },
        )) = settled.await
        else {
            return Kind::Nothing;
        };
        // The right half would wait for the vote of a member that is leaving. A learner of a placed range belongs to a move.
        let is_moving = self.shared.is_placed(group) && !learners.is_empty();
        if is_moving || !voters.iter().all(|voter| self.shared.is_member(*voter)) {
            return Kind::Nothing;
        }
        match leader
            .split(Split {
                key,
                range,
                voters,
                learners,
            })
            .await
        {
            Fate::Applied => Kind::Yes,
            Fate::Full(Full::Disk) => Kind::FullDisk,
            _ => Kind::Nothing,
        }
    }

    /// Whether the other voters of a range that is led here can get the split from its log.
    async fn are_voters_near(&self, group: GroupId) -> Option<bool> {
        let status = self.shared.handle.status(group)?;
        let matched = self
            .shared
            .asked(|handle, reply| handle.matched(group, reply));
        let matched = matched.await?;
        let near = Index(status.commit.0.saturating_sub(LAG_MAX));
        let near = near.max(self.shared.disk.log.group(group)?.base.index);
        let mut voters = matched
            .iter()
            .filter(|(id, _)| *id != status.node && status.voters.contains(id));
        Some(voters.all(|(_, index)| *index >= near))
    }

    async fn take_number(&self) -> Result<GroupId, Refusal> {
        let client = self.shared.client(None);
        let looked = client.change_map(map::look_at_next()).await?;
        let (number, operations) = map::take_numbers(1, self.shared.unused_number(), &looked);
        match client.change_map(operations).await?.is_committed {
            true => Ok(GroupId(number)),
            false => Err(Refusal::NoLeader),
        }
    }

    /// Carries the splits of a range to their ends: one that a start finds open, and all that it applies from now on.
    pub(super) fn follow_splits(self: &Arc<Self>, left: GroupId, store: &RangeStore) {
        let weak = Arc::downgrade(self);
        let changed = move || {
            let Some(placement) = weak.upgrade() else {
                return;
            };
            let halves = placement
                .shared
                .held(left)
                .map(|held| held.ground().place.store.take_halves())
                .unwrap_or_default();
            halves
                .iter()
                .for_each(|half| placement.touch_replica(*half));
            lock(&placement.sealed).insert(left);
            merging::wish(&placement);
            if placement.splitting().insert(left) {
                let task = Arc::clone(&placement).finish(left);
                placement.shared.runtime.spawn(Box::pin(task));
            }
            reconciler::wish(&placement);
            // A snapshot leaves rows behind, and so does a replayed split whose right half this store knows already.
            sweeping::wish(&placement);
        };
        store.on_change(Box::new(changed.clone()));
        // The group may have applied entries or a snapshot before this call.
        let may_have_changed =
            |view: RangeView| view.split_at() > Index::ZERO || view.sealed_for().is_some();
        if store.view().is_ok_and(may_have_changed) || store.incoming().is_some() {
            changed();
        }
    }

    async fn finish(self: Arc<Self>, left: GroupId) {
        let (mut right, mut began) = (None, self.shared.runtime.now());
        while let Some(split) = self.open_split(left) {
            if right.replace(split.range) != Some(split.range) {
                began = self.shared.runtime.now();
            }
            if let Some(leader) = self.shared.led(left) {
                self.advance(&leader, &split).await;
            }
            // Clients wait for this task, so it looks more often than they do.
            let pause = pause_after(self.shared.runtime.since(began) / 8);
            if !self.shared.runtime.sleep(pause).await {
                return;
            }
        }
    }

    /// Without one the task of the range ends; under the lock, so that the next split finds the task or begins another.
    fn open_split(&self, left: GroupId) -> Option<Split> {
        let mut splitting = self.splitting();
        let split = self
            .shared
            .view(left)
            .and_then(|view| view.standing().split.clone());
        if split.is_none() {
            splitting.remove(&left);
        }
        split
    }

    /// The next of steps 2 to 4. One that fails is found undone at the next look.
    async fn advance(&self, leader: &Leader<RangePlace>, split: &Split) {
        let (left, right, map) = (leader.ground().place.group, split.range, self.shared.map());
        if map.of(right).is_some() || map.is_retired(right) {
            return leader.end_split(right).await;
        }
        if (self.shared.handle.status(right)).is_none_or(|status| status.commit <= AFTER_SPLIT.0) {
            return self.shared.handle.hasten_election(right);
        }
        if let Some(operations) = map.split(left, split)
            && self.shared.put_rows(operations).await.is_some()
        {
            info!(%left, %right, "split a range");
        }
    }
}
