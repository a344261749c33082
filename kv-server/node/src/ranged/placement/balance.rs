//! The leader of the map looks at where replicas and leaders are, and orders the changes that `placement` decides.
//!
//! A look at replicas costs no message. The stores are asked for their load only while somebody draws timestamps. A member alone does not look
//! again until its cluster or its map changes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use raft_log::{GroupId, NodeId};
use tracing::info;

use super::{SMALL_MOVES_MAX, belongs_beside_oracle, zones};
use crate::ranged::checks::repair;
use crate::ranged::keyspaces::quota;
use crate::ranged::size::Count;
use crate::ranged::{Inner, checks, history};
use flotilla_keyspace::mvcc::range::MAP_GROUP;
use flotilla_proto::peer::range_call::Op;
use flotilla_proto::range::{Move, Range};

/// While replicas move, looks come so many times as often.
const HASTE: u32 = 10;
/// The load is looked at after so many pauses between looks at replicas.
const LOAD_EVERY: u32 = 5;
/// Looks at the load that have to find a store too busy, in a row.
const BUSY_LOOKS: u32 = 3;
/// A move that takes longer is called off: its target may have no room.
const MOVE_TIME_MAX: Duration = Duration::from_secs(600);
/// Then that store is no target for so long.
const SHUNNED_FOR: Duration = Duration::from_secs(3_600);
/// The time of a move is for so many bytes. Ranges that may grow larger get more.
const MOVE_BYTES: u64 = 256 << 20;
/// A range with at most so many bytes of keys and current values is small: several of them are copied at a time.
const SMALL_BYTES: u64 = 8 << 20;
/// A range whose size is not known after this time counts as large. Older versions never respond.
const SIZE_WAIT: Duration = Duration::from_millis(750);

/// The members or the map have changed.
pub(in crate::ranged) fn wish(ranges: &Arc<Inner>) {
    if ranges.balancing.wish() {
        let task = run(Arc::clone(ranges));
        ranges.runtime.spawn(Box::pin(task));
    }
}

async fn run(ranges: Arc<Inner>) {
    let (mut balance, mut seen) = (Balance::default(), BTreeMap::new());
    while ranges.balancing.next_round() {
        let map = ranges.map();
        quota::wish(&ranges, &map);
        checks::wish(&ranges, &map);
        repair::wish(&ranges, &map);
        zones::wish(&ranges, &map);
        let is_here = |range: &Range| range.replicas.iter().all(|one| one.member == ranges.me.0);
        let is_alone = ranges.disk.member.stores().len() == 1;
        if map.placed().all(|(_, range)| is_alone && is_here(range)) {
            continue;
        }
        // This is the one task that every store of a cluster runs while nobody uses it.
        history::resume(&ranges, &mut seen);
        let mut pause = ranges.timing.balance_every;
        if ranges.led(MAP_GROUP).is_none() {
            balance = Balance::default();
        } else {
            balance.place(&ranges).await;
            balance.spread_leaders(&ranges).await;
            let is_young = |(_, at): &(Move, Instant)| ranges.runtime.since(*at) < HASTE * pause;
            if balance.began.values().any(is_young) {
                pause /= HASTE;
            }
        }
        ranges.balancing.wish();
        if !ranges.runtime.sleep(pause).await {
            return;
        }
    }
}

/// The findings of this leader's earlier looks.
#[derive(Default)]
struct Balance {
    /// When each move was seen first.
    began: BTreeMap<GroupId, (Move, Instant)>,
    /// Since when no move goes to a store, because one took too long.
    shunned: BTreeMap<NodeId, Instant>,
    /// Whether a range is small, for those that were measured since the replicas were last at rest.
    small: BTreeMap<GroupId, bool>,
    /// When the stores were asked for their load.
    asked_at: Option<Instant>,
    /// The requests that each leader had served by then.
    served: BTreeMap<(GroupId, NodeId), u64>,
    busy_looks: u32,
}

impl Balance {
    async fn place(&mut self, ranges: &Arc<Inner>) -> Option<()> {
        let (map, now) = (ranges.map(), ranges.runtime.now());
        let under_way = map.placed().filter_map(|(_, range)| {
            let (group, wish) = (GroupId(range.number), range.r#move?);
            let known = self.began.get(&group).filter(|(known, _)| *known == wish);
            Some((group, known.copied().unwrap_or((wish, now))))
        });
        self.began = under_way.collect();
        let is_overdue = |group| {
            let bytes = map.of(group).map_or(0, |row| row.keyspace.split_bytes);
            let taken = ranges.runtime.since(self.began[&group].1).as_secs();
            taken / MOVE_TIME_MAX.as_secs() >= bytes.div_ceil(MOVE_BYTES).max(1)
        };
        let slow = ranges.places(&map)?.slow_targets(&map, is_overdue);
        self.shunned.extend(slow.into_iter().map(|id| (id, now)));
        (self.shunned).retain(|_, at| ranges.runtime.since(*at) < SHUNNED_FOR);
        let decide = |small: &BTreeMap<GroupId, bool>, if_unknown: bool| {
            let mut places = ranges.places(&map)?;
            self.shunned.keys().for_each(|id| places.shun(*id));
            let unknown = |group| if_unknown && !self.began.contains_key(&group);
            let is_small = |group| small.get(&group).copied().unwrap_or_else(|| unknown(group));
            let moves = places.moves(&map, ranges.timing.dead_after, is_overdue, is_small);
            Some(moves).filter(|moves| !moves.is_empty())
        };
        let Some(candidates) = decide(&self.small, true) else {
            if map.moving.is_empty() {
                self.small.clear();
            }
            return None;
        };
        let copies = candidates
            .iter()
            .filter(|(_, wish)| wish.to != 0 && !wish.called_off);
        // The size of a range matters only if its move would run beside another one.
        if copies.clone().count() + map.moving.len() > 1 {
            let unknown = copies.map(|(group, _)| *group);
            let unknown: Vec<_> = unknown
                .filter(|group| !self.small.contains_key(group))
                .collect();
            for group in unknown.into_iter().take(SMALL_MOVES_MAX) {
                let size = ranges
                    .size_of(group, Count::UpTo(SMALL_BYTES), SIZE_WAIT)
                    .await;
                self.small
                    .insert(group, size.is_some_and(|bytes| bytes <= SMALL_BYTES));
                if size.is_none() {
                    break;
                }
            }
        }
        // An older list of members lacks those that have come. An older map is refused by the checks of the transaction.
        ranges.catch_up_with_members().await?;
        let (moves, mut operations) = (decide(&self.small, false)?, Vec::new());
        for (group, wish) in &moves {
            operations.extend(map.set_move(*group, *wish)?);
        }
        ranges.put_rows(operations).await?;
        for (group, wish) in moves {
            let (from, to) = (NodeId(wish.from), NodeId(wish.to));
            info!(%group, %from, %to, called_off = wish.called_off, "scheduled a replica move");
            self.began.insert(group, (wish, now));
        }
        Some(())
    }

    async fn spread_leaders(&mut self, ranges: &Arc<Inner>) {
        let time = self.asked_at.map(|at| ranges.runtime.since(at));
        let is_due = time.is_none_or(|time| time >= LOAD_EVERY * ranges.timing.balance_every);
        if !is_due || !ranges.has_drawn.swap(false, Ordering::Relaxed) {
            return;
        }
        self.asked_at = Some(ranges.runtime.now());
        let served = ranges.survey().await.into_iter();
        let served = served.map(|(leader, told)| ((GroupId(told.range), leader), told.requests));
        let before = std::mem::replace(&mut self.served, served.collect());
        let millis = time.map_or(1, |time| time.as_millis().max(1)) as u64;
        let loads = self.served.iter().filter_map(|(led, count)| {
            let load = count.saturating_sub(*before.get(led)?) * 1_000 / millis;
            Some((led.0, (led.1, load)))
        });
        let (map, loads) = (ranges.map(), loads.collect());
        let Some((group, to)) = ranges
            .places(&map)
            .and_then(|all| all.handover(&map, &loads))
            .or_else(|| Some((belongs_beside_oracle(&map, &loads, ranges.me)?, ranges.me)))
        else {
            self.busy_looks = 0;
            return;
        };
        self.busy_looks += 1;
        if self.busy_looks >= BUSY_LOOKS {
            info!(%group, %to, "transferring leadership of a range because of its load");
            ranges.call(group, Op::Lead(to.0)).await;
        }
    }
}
