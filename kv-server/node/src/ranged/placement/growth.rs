//! Splits the ranges that are led here when they hold too many bytes, or get too many requests.
//!
//! In a SQL database, the rows of dropped tables do not count: they stay until the history has passed, and no merge could undo a split of
//! large halves.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use flotilla_sql_store::GARBAGE_STORAGE;
use multiraft::ranged::{
    Leader, Operation, Outcome, Request, Sample, Span, Timestamp, View as _, execute,
};
use raft_log::{GroupId, NodeId};
use tracing::warn;

use super::Placement;
use super::split::KEY_BYTES_MAX;
use crate::ranged::Shared;
use crate::ranged::map::Row;
use crate::ranged::replica::RangePlace;
use flotilla_keyspace::ranged::RangedError;

/// Looks that leave a range out after its split has failed, so that the others get their turn.
const RESTS: u32 = 2;
/// The entries of the janitor's list that are read.
const LISTED_MAX: usize = 10_000;

/// The earlier looks at all ranges.
#[derive(Default)]
pub(super) struct Growth(BTreeMap<GroupId, Seen>);

#[derive(Default)]
struct Seen {
    at: Option<Instant>,
    /// The range is not measured again before so many bytes were written to it in all.
    small_until: u64,
    /// The middle of its keys, while it is too large.
    large_around: Option<Bytes>,
    /// The middle of its requests.
    asked_around: Option<Bytes>,
    /// The place of a split by load, until another member leads the right half.
    spread_at: Option<Bytes>,
    rests: u32,
}

impl Growth {
    /// Looks at each range, and splits one after the other. After a split that fails the others wait for the next look.
    pub(super) async fn look(&mut self, placement: &Arc<Placement>) {
        let (ranges, map) = (&placement.shared, placement.shared.map());
        if !map.mergeable.is_empty() {
            // The balancer of a single-node server rests while nobody writes.
            placement.members_changed();
        }
        self.0.retain(|group, _| ranges.led(*group).is_some());
        for leader in ranges.all_held() {
            let group = leader.ground().place.group;
            let Some(keyspace) = map
                .name_around(group)
                .zip(map.of(group))
                .filter(|_| leader.ground().place.leads())
            else {
                continue;
            };
            let seen = self.0.entry(group).or_default();
            if seen.rests > 0 {
                seen.rests -= 1;
                continue;
            }
            if let Err(error) = seen.look(placement, keyspace, &leader).await {
                seen.rests = RESTS;
                return warn!(%group, %error, "cannot split a range yet; retrying");
            }
        }
    }
}

impl Seen {
    async fn look(
        &mut self,
        placement: &Placement,
        (name, row): (&str, &Row),
        leader: &Leader<RangePlace>,
    ) -> Result<(), RangedError> {
        let ranges = &placement.shared;
        let short = |key: Bytes| key.slice(..key.len().min(KEY_BYTES_MAX));
        let busy_around = self.busy_around(leader, row.keyspace.split_requests);
        self.measure(ranges, row, leader).await;
        if let Some(key) = self.large_around.clone() {
            let right = placement.split_as(name, short(key), true).await?;
            self.large_around = None;
            // The left half may be too large as well. Keys that differ only beyond the limit cannot be divided.
            if right != leader.ground().place.group {
                self.small_until = 0;
            }
        } else if let Some(key) = self.spread_at.clone().or(busy_around)
            && let Some(other) = least_busy(ranges, leader.ground().place.group)
        {
            self.spread_at = Some(key.clone());
            let right = placement.split_as(name, short(key), true).await?;
            placement.hand_over(name, right, other).await?;
            self.spread_at = None;
        }
        Ok(())
    }

    /// The key that divides too many requests, if it did so at the look before as well: the middle of ascending keys runs away from a split.
    fn busy_around(&mut self, leader: &Leader<RangePlace>, per_second: u32) -> Option<Bytes> {
        let load = leader.take_load();
        let before = std::mem::replace(&mut self.asked_around, load.middle());
        let runtime = &leader.ground().runtime;
        let time = runtime.since(self.at.replace(runtime.now())?);
        let is_busy = load.weight() > u64::from(per_second) * time.as_secs();
        before.filter(|key| is_busy && load.is_divided_by(key))
    }

    async fn measure(
        &mut self,
        ranges: &Arc<Shared>,
        row: &Row,
        leader: &Leader<RangePlace>,
    ) -> Option<()> {
        let (bytes_max, view) = (
            row.keyspace.split_bytes,
            leader.ground().place.store.view().ok()?,
        );
        let (written, bounds) = (view.written(), view.standing().bounds.clone());
        drop(view);
        if written <= self.small_until.max(bytes_max) {
            return None;
        }
        let (dropped, undecided) = match row.database {
            Some(_) => Box::pin(listed_storages(ranges, row)).await?,
            None => Default::default(),
        };
        let size = leader.measure_without(dropped).await?;
        // A table that is being rewritten exists twice for a moment.
        let may_shrink = undecided.iter().any(|span| bounds.contains(&span.start));
        if may_shrink && (bytes_max..bytes_max.saturating_mul(2)).contains(&size.weight()) {
            return None;
        }
        // A range that stays just below the limit is not walked at each look.
        self.small_until = written + bytes_max.saturating_sub(size.weight()).max(bytes_max / 8);
        let middle = size.middle().filter(|_| size.weight() > bytes_max);
        self.large_around = middle.map(|key| {
            row.database
                .as_ref()
                .and_then(|_| storage_bound(&size, &key))
                .unwrap_or(key)
        });
        Some(())
    }
}

fn storage_span(storage: u32) -> Span {
    let [start, end] = [storage, storage.saturating_add(1)]
        .map(|number| Bytes::copy_from_slice(&number.to_be_bytes()));
    Span { start, end }
}

/// A bound of the storage around a key, if it divides the range well enough. A table then stays in one range.
fn storage_bound(size: &Sample, key: &[u8]) -> Option<Bytes> {
    let Span { start, end } = storage_span(u32::from_be_bytes(*key.first_chunk()?));
    [start, end]
        .into_iter()
        .find(|bound| size.is_divided_by(bound))
}

/// The storages on the janitor's list: those that wait to be erased, and those that are being filled or were just retired.
async fn listed_storages(ranges: &Arc<Shared>, row: &Row) -> Option<(Vec<Span>, Vec<Span>)> {
    let scan = Operation::Scan {
        span: storage_span(GARBAGE_STORAGE),
        keys_max: LISTED_MAX,
    };
    let request = Request {
        operations: [scan].into(),
        id: None,
        at: Timestamp::ZERO,
    };
    let mut done = execute(&ranges.client(Some(row.keyspace.creation)), &request)
        .await
        .ok()?;
    let Outcome::Found(found) = done.outcomes.pop()? else {
        return None;
    };
    let (mut dropped, mut undecided) = (Vec::new(), Vec::new());
    for (key, unused_since) in found.pairs.into_shared() {
        let list = if unused_since.is_empty() {
            &mut undecided
        } else {
            &mut dropped
        };
        list.push(storage_span(u32::from_be_bytes(*key.last_chunk()?)));
    }
    Some((dropped, undecided))
}

/// The other voter of a range that leads the fewest groups. Two halves under one leader would be no faster than the whole.
fn least_busy(ranges: &Arc<Shared>, range: GroupId) -> Option<NodeId> {
    let handle = &ranges.handle;
    let status = handle.status(range)?;
    let leaders: Vec<_> = (handle.groups().into_iter())
        .filter_map(|group| handle.leader(group))
        .collect();
    let others =
        (status.voters.into_iter()).filter(|id| *id != status.node && ranges.is_heard(*id));
    others.min_by_key(|id| leaders.iter().filter(|(leader, _)| leader == id).count())
}
