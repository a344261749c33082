//! Splits the ranges that are led here when they hold too many bytes, or get too many requests.

use std::collections::BTreeMap;
use std::time::Instant;

use bytes::Bytes;
use multiraft::ranged::Leader;
use raft_log::{GroupId, NodeId};
use tracing::warn;

use super::split::KEY_BYTES_MAX;
use crate::ranged::Ranges;
use crate::ranged::ground::RangePlace;
use flotilla_keyspace::ranged::{RangedError, RangedKeyspaces as _};
use flotilla_proto::range::Keyspace;

/// Looks that leave a range out after its split has failed, so that the others get their turn.
const RESTS: u32 = 2;

/// The earlier looks at all ranges.
#[derive(Default)]
pub(in crate::ranged) struct Growth(BTreeMap<GroupId, Seen>);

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
    pub(in crate::ranged) async fn look(&mut self, ranges: &Ranges) {
        let map = ranges.0.map();
        self.0.retain(|group, _| map.of(*group).is_some());
        for (name, row) in &map.keyspaces {
            for group in row.ranges.values().map(|range| GroupId(range.number)) {
                let Some(leader) = ranges.0.led(group) else {
                    self.0.remove(&group);
                    continue;
                };
                let seen = self.0.entry(group).or_default();
                if seen.rests > 0 {
                    seen.rests -= 1;
                    continue;
                }
                if let Err(error) = seen.look(ranges, (name, &row.keyspace), &leader).await {
                    seen.rests = RESTS;
                    return warn!(%group, %error, "cannot split a range yet; retrying");
                }
            }
        }
    }
}

impl Seen {
    async fn look(
        &mut self,
        ranges: &Ranges,
        (name, settings): (&str, &Keyspace),
        leader: &Leader<RangePlace>,
    ) -> Result<(), RangedError> {
        let short = |key: Bytes| key.slice(..key.len().min(KEY_BYTES_MAX));
        let busy_around = self.busy_around(leader, settings.split_requests);
        self.measure(leader, settings.split_bytes).await;
        if let Some(key) = self.large_around.clone() {
            let right = ranges.split_at(name, short(key)).await?;
            self.large_around = None;
            // The left half may be too large as well. Keys that differ only beyond the limit cannot be divided.
            if right != leader.ground().place.group {
                self.small_until = 0;
            }
        } else if let Some(key) = self.spread_at.clone().or(busy_around)
            && let Some(other) = least_busy(ranges, leader.ground().place.group)
        {
            self.spread_at = Some(key.clone());
            let right = ranges.split_at(name, short(key)).await?;
            ranges.lead(name, right, other).await?;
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

    async fn measure(&mut self, leader: &Leader<RangePlace>, bytes_max: u64) {
        let written = leader
            .ground()
            .place
            .store
            .view()
            .map_or(0, |view| view.written());
        if written > self.small_until.max(bytes_max)
            && let Some(size) = leader.measure().await
        {
            // A range that stays just below the limit is not walked at each look.
            let room = bytes_max.saturating_sub(size.weight()).max(bytes_max / 8);
            self.small_until = written + room;
            self.large_around = size.middle().filter(|_| size.weight() > bytes_max);
        }
    }
}

/// The other voter of a range that leads the fewest groups. Two halves under one leader would be no faster than the whole.
fn least_busy(ranges: &Ranges, range: GroupId) -> Option<NodeId> {
    let handle = &ranges.0.handle;
    let status = handle.status(range)?;
    let leaders: Vec<_> = (handle.groups().into_iter())
        .filter_map(|group| handle.leader(group))
        .collect();
    let others =
        (status.voters.into_iter()).filter(|id| *id != status.node && ranges.0.is_heard(*id));
    others.min_by_key(|id| leaders.iter().filter(|(leader, _)| leader == id).count())
}
