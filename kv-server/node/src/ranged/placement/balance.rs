//! The leader of the map looks at where replicas and leaders are, and orders the changes that `placement` decides.
//!
//! A round examines a window of the ranges, so its cost does not depend on their number. It sends nothing unless something has to change.
//! A single-node server runs rounds only while ranges may merge.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raft_log::{GroupId, NodeId};
use tracing::info;

use super::census::Census;
use super::leaders::Leaders;
use super::merge_orders::Merges;
use super::messages;
use super::replicas::Replicas;
use super::state::{Placement, lock};
use super::{LEADER_WINDOW, Places, WINDOW, reporting, zones};
use crate::ranged::checks::repair;
use crate::ranged::keyspaces::quota;
use crate::ranged::map::Cursor;
use crate::ranged::{checks, history};
use flotilla_keyspace::mvcc::range::MAP_GROUP;
use flotilla_proto::peer::{Transfers, range_call::PlacementOp};
use flotilla_proto::range::Move;

/// While replicas move, looks come so many times as often.
const HASTE: u32 = 10;

/// The search for expiring history visits each replica, so it comes one pause later for so many.
const REPLICAS_PER_PAUSE: usize = 2_000;
/// Leaders are balanced after so many pauses, by when the stores have reported the previous transfers.
const LEADERS_EVERY: u32 = 3;
/// Consecutive rounds that have to find a store overloaded.
const BUSY_ROUNDS: u32 = 4;
/// A move that takes longer is called off: its target may have no room.
const MOVE_TIME_MAX: Duration = Duration::from_secs(600);
/// Then that store is no target for so long.
const SHUNNED_FOR: Duration = Duration::from_secs(3_600);
/// The time of a move is for so many bytes. Ranges that may grow larger get more.
const MOVE_BYTES: u64 = 256 << 20;

/// The members or the map have changed.
pub(super) fn wish(placement: &Arc<Placement>) {
    placement.wish(&placement.tasks.balancing, run);
}

async fn run(placement: Arc<Placement>) {
    let ranges = &placement.shared;
    let (mut balance, mut seen, mut resumed_at) = (Balance::default(), BTreeMap::new(), None);
    while placement.tasks.balancing.next_round() {
        let map = ranges.map();
        quota::wish(ranges, &map);
        checks::wish(&placement.checks, &map);
        repair::wish(&placement.checks, &map);
        zones::wish(&placement, &map);
        let (has_work, mut pause) = (reporting::wish(&placement), ranges.timing.balance_every);
        // Every store of a cluster runs this task, even while nobody uses it.
        let interval = pause * (1 + seen.len() / REPLICAS_PER_PAUSE) as u32;
        if has_work && resumed_at.is_none_or(|at| ranges.runtime.since(at) >= interval) {
            resumed_at = Some(ranges.runtime.now());
            history::resume(ranges, &mut seen);
        }
        if has_work && ranges.led(MAP_GROUP).is_some() {
            balance.place(&placement).await;
            balance.spread_leaders(&placement);
            balance.merges.order(&placement);
            if balance
                .ordered_at
                .is_some_and(|at| ranges.runtime.since(at) < HASTE * pause)
            {
                pause /= HASTE;
            }
        } else {
            balance = Balance::default();
            let mut census = lock(&placement.census);
            // Within one term the stores would not repeat their reports.
            if ranges
                .handle
                .term(MAP_GROUP)
                .is_none_or(|term| term.0 != census.term)
            {
                *census = Census::default();
                lock(&placement.uncounted).ranges.clear();
            }
        }
        if !has_work {
            continue;
        }
        placement.tasks.balancing.wish();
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
    /// When the last move was ordered, and when leaders were last balanced.
    ordered_at: Option<Instant>,
    spread_at: Option<Instant>,
    busy_rounds: u32,
    of_replicas: Cursor,
    of_leaders: Cursor,
    merges: Merges,
}

impl Balance {
    async fn place(&mut self, placement: &Placement) -> Option<()> {
        let ranges = &placement.shared;
        let (map, now) = (ranges.map(), ranges.runtime.now());
        let under_way = map.moving.iter().filter_map(|&group| {
            let wish = map.range(group)?.r#move?;
            let known = self.began.get(&group).filter(|(known, _)| *known == wish);
            Some((group, known.copied().unwrap_or((wish, now))))
        });
        self.began = under_way.collect();
        let is_overdue = |group| {
            let bytes = map.of(group).map_or(0, |row| row.keyspace.split_bytes);
            let taken = ranges.runtime.since(self.began[&group].1).as_secs();
            taken / MOVE_TIME_MAX.as_secs() >= bytes.div_ceil(MOVE_BYTES).max(1)
        };
        let slow = Places::current(ranges, &map)?.slow_targets(&map, is_overdue);
        self.shunned.extend(slow.into_iter().map(|id| (id, now)));
        (self.shunned).retain(|_, at| ranges.runtime.since(*at) < SHUNNED_FOR);
        let window = map.window(&mut self.of_replicas, WINDOW);
        let decide = || {
            let (mut places, census) = (Places::current(ranges, &map)?, placement.census());
            self.shunned.keys().for_each(|id| places.shun(*id));
            let replicas = Replicas::new(
                places.with_census(&census),
                &census,
                ranges.timing.dead_after,
            );
            Some(replicas.moves(&map, &window, &is_overdue)).filter(|moves| !moves.is_empty())
        };
        decide()?;
        // An older list of members lacks those that have come. An older map is refused by the checks of the transaction.
        ranges.catch_up_with_members().await?;
        let (moves, mut operations) = (decide()?, Vec::new());
        for (group, wish) in &moves {
            operations.extend(map.set_move(*group, *wish)?);
        }
        ranges.put_rows(operations).await?;
        self.ordered_at = Some(now);
        for (group, wish) in moves {
            let (from, to) = (NodeId(wish.from), NodeId(wish.to));
            info!(%group, %from, %to, called_off = wish.called_off, "scheduled a replica move");
            self.began.insert(group, (wish, now));
        }
        Some(())
    }

    fn spread_leaders(&mut self, placement: &Placement) -> Option<()> {
        let ranges = &placement.shared;
        let interval = LEADERS_EVERY * ranges.timing.balance_every;
        if ranges
            .runtime
            .since(*self.spread_at.get_or_insert(ranges.runtime.now()))
            < interval
        {
            return None;
        }
        self.spread_at = Some(ranges.runtime.now());
        let map = ranges.map();
        let (places, census) = (Places::current(ranges, &map)?, placement.census());
        let mut leaders = Leaders::new(&map, &places.with_census(&census), &census);
        self.busy_rounds = if leaders.has_overloaded_store() {
            self.busy_rounds + 1
        } else {
            0
        };
        if self.busy_rounds >= BUSY_ROUNDS {
            leaders.spread_load(ranges.me);
        }
        if leaders.has_uneven_counts() {
            for (_, range) in map.window(&mut self.of_leaders, LEADER_WINDOW) {
                leaders.spread_count(GroupId(range.number));
            }
        }
        for (from, transfers) in leaders.transfers {
            info!(%from, ranges = transfers.len(), "transferring leaderships to balance their number and load");
            let (groups, targets) = transfers.iter().map(|(group, to)| (group.0, to.0)).unzip();
            let call = messages::call(PlacementOp::Transfer(Transfers {
                ranges: groups,
                targets,
            }));
            // The next round repeats the transfers that fail.
            ranges
                .handle
                .call_member(MAP_GROUP, from, call, Box::new(drop));
        }
        Some(())
    }
}
