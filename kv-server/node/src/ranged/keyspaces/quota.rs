//! Quotas of ranged keyspaces. The leader of the range directory adds up the sizes of a keyspace's ranges, and marks the keyspace as full
//! in the directory. Coordinators then refuse puts, so the limit is soft by the writes of one round.
//!
//! A round normally reads no keys: replicas report an upper bound from their last count. They count again only when those bounds add up to
//! the quota, or while the keyspace is full, and then only the ranges that have changed.

use std::sync::Arc;

use flotilla_sql_store::Pending;
use raft_log::GroupId;
use tracing::{info, warn};

use crate::ranged::Shared;
use crate::ranged::map::{Map, Quota, Row};
use crate::ranged::size::{Count, MEASURE_WAIT};
use flotilla_keyspace::mvcc::range::MAP_GROUP;
use flotilla_keyspace::ranged::RangedError;

/// The pause after a round is at least this many times as long as the round.
const PAUSE_FACTOR: u32 = 4;

/// The quota after an operator has set it; 0 removes it. A keyspace with a larger quota accepts puts until the next round.
pub(super) fn resized(old: Option<Quota>, bytes: u64) -> Option<Quota> {
    let is_full = old.is_some_and(|old| old.is_full && bytes <= old.bytes);
    (bytes != 0).then_some(Quota { bytes, is_full })
}

/// The sum of the sizes that a keyspace's ranges reported.
#[derive(Clone, Copy)]
struct Usage {
    bytes: u64,
    /// Every range has reported.
    is_complete: bool,
}

impl Usage {
    /// A full keyspace stays full until it is known to be within nine tenths of its quota.
    fn fills(self, quota: Quota) -> bool {
        match quota.is_full {
            true => !self.is_complete || self.bytes > quota.bytes - quota.bytes / 10,
            false => self.bytes >= quota.bytes,
        }
    }
}

fn has_quotas(map: &Map) -> bool {
    map.keyspaces.values().any(|row| row.quota.is_some())
}

/// Starts the rounds if a keyspace has a quota.
pub(in crate::ranged) fn wish(ranges: &Arc<Shared>, map: &Map) {
    if has_quotas(map) && !ranges.disk.member.is_read_only() && ranges.metering.wish() {
        ranges.runtime.spawn(Box::pin(run(Arc::clone(ranges))));
    }
}

async fn run(ranges: Arc<Shared>) {
    while ranges.metering.next_round() {
        let (map, began) = (ranges.map(), ranges.runtime.now());
        if !has_quotas(&map) {
            continue;
        }
        if ranges.led(MAP_GROUP).is_some() {
            for (name, row) in &map.keyspaces {
                // The next round repeats an update that fails.
                ranges.update_quota(name, row).await;
            }
        }
        ranges.metering.wish();
        let pause = PAUSE_FACTOR * ranges.runtime.since(began);
        if !ranges
            .runtime
            .sleep(pause.max(ranges.timing.balance_every))
            .await
        {
            return;
        }
    }
}

impl Shared {
    async fn update_quota(self: &Arc<Self>, name: &str, row: &Row) -> Option<()> {
        let quota = row.quota?;
        if !quota.is_full && !self.usage(row, Count::UpperBound).await.fills(quota) {
            return None;
        }
        let usage = self.usage(row, Count::EXACT).await;
        let is_full = Some(usage.fills(quota)).filter(|is_full| *is_full != quota.is_full)?;
        self.put_rows(row.set_quota(Some(Quota { is_full, ..quota })))
            .await?;
        let (keyspace, bytes, quota) = (name, usage.bytes, quota.bytes);
        match is_full {
            true => warn!(
                keyspace,
                bytes, quota, "a ranged keyspace has reached its quota, and refuses puts"
            ),
            false => info!(
                keyspace,
                bytes, quota, "a ranged keyspace is below its quota, and accepts puts again"
            ),
        }
        Some(())
    }

    async fn usage(self: &Arc<Self>, row: &Row, count: Count) -> Usage {
        let mut usage = Usage {
            bytes: 0,
            is_complete: true,
        };
        for group in row.ranges.values().map(|range| GroupId(range.number)) {
            // Any replica can count, but the leader's is the newest.
            self.find_leader(group);
            match self.size_of(group, count, MEASURE_WAIT).await {
                Some(bytes) => usage.bytes += bytes,
                None => usage.is_complete = false,
            }
        }
        usage
    }
}

impl Shared {
    /// Refuses a put into a keyspace that is full. It reads the current directory, because another member may just have raised the quota.
    #[inline(never)]
    pub(in crate::ranged) fn check_quota(
        self: &Arc<Self>,
        creation: u64,
    ) -> Pending<'_, Result<(), RangedError>> {
        Box::pin(async move {
            match self.fresh().await?.is_full(creation) {
                true => Err(RangedError::OverQuota),
                false => Ok(()),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keyspace_fills_at_its_quota_and_clears_at_nine_tenths_of_all_ranges() {
        let fills = |is_full, bytes, is_complete| {
            Usage { bytes, is_complete }.fills(Quota {
                bytes: 1_000,
                is_full,
            })
        };
        assert!(!fills(false, 999, true) && fills(false, 1_000, true));
        assert!(fills(true, 901, true) && !fills(true, 900, true));
        assert!(!fills(false, 999, false) && fills(false, 1_000, false) && fills(true, 0, false));
    }

    #[test]
    fn only_a_larger_quota_clears_a_full_keyspace() {
        let full = Some(Quota {
            bytes: 10,
            is_full: true,
        });
        let after = [0, 9, 10, 11].map(|bytes| resized(full, bytes).map(|quota| quota.is_full));
        assert_eq!(after, [None, Some(true), Some(true), Some(false)]);
    }
}
