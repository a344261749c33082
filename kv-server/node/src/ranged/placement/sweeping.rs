//! Removes the rows that no range of this store claims, in the background: after a start, a snapshot, and a replica that has left.

use std::sync::Arc;
use std::time::Duration;

use tracing::warn;

use super::Placement;
use crate::ranged::Shared;
use flotilla_engine::{EngineError, Trouble};
use flotilla_keyspace::mvcc::range::{Incoming, Sweep, is_range};

/// Keys that one look finds at most.
const FOUND_MAX: usize = 16_384;
/// Keys that the thread which applies removes at a time.
const REMOVED_MAX: usize = 256;
/// After each walk, also one that has failed.
const PAUSE: Duration = Duration::from_secs(1);
/// A walk seeks around each replica. So the pause is longer by one for so many replicas, unless space is short.
const REPLICAS_PER_PAUSE: usize = 200;

/// There may be such rows.
pub(super) fn wish(placement: &Arc<Placement>) {
    placement.wish(&placement.tasks.sweeping, run);
}

async fn run(placement: Arc<Placement>) {
    let ranges = &placement.shared;
    while placement.tasks.sweeping.next_round() {
        match sweep(ranges).await {
            Some(Ok(())) => {}
            Some(Err(error)) if matches!(error.trouble(), Trouble::Passing | Trouble::Full) => {
                warn!(%error, "cannot remove rows that belong to no range; retrying");
                if error.trouble() == Trouble::Full {
                    // The removals that wait in memory are what gives space back. A failed engine says so at its next write.
                    let _ = ranges.disk.engine.request_reclaim();
                }
                wish(&placement);
            }
            Some(Err(error)) if error.is_table_damage() => {
                ranges.disk.engine.correct_pages();
                warn!(%error, "cannot remove rows that belong to no range; the next sweep retries");
            }
            Some(Err(error)) => return ranges.disk.member.fail(error.to_string()),
            None => wish(&placement),
        }
        let replicas = ranges.map().replicas.get(&ranges.me).copied().unwrap_or(0);
        for _ in 0..=replicas / REPLICAS_PER_PAUSE {
            if !ranges.runtime.sleep(PAUSE).await {
                return;
            }
            if ranges.is_short_of_space() {
                break;
            }
        }
    }
}

/// One walk. None when a thread had no room for it.
async fn sweep(ranges: &Arc<Shared>) -> Option<Result<(), EngineError>> {
    let (mut sweep, mut has_removed) = (Sweep::default(), false);
    loop {
        let (disk, own) = (ranges.disk.clone(), Arc::clone(ranges));
        let step = move || {
            let incoming = || {
                let groups = disk.log.groups().into_iter().filter(|id| is_range(*id));
                let of = |group| {
                    let snapshot = disk.log.group(group)?.snapshot?;
                    let (index, number) = (snapshot.index, snapshot.number);
                    Some(Incoming {
                        group,
                        index,
                        number,
                    })
                };
                let held = own.all_held().into_iter();
                let repairs = held.filter_map(|held| held.ground().place.store.incoming());
                groups.filter_map(of).chain(repairs).collect()
            };
            let found = sweep.step(disk.engine.as_ref(), incoming, FOUND_MAX);
            found.map(|keys| (sweep, keys))
        };
        let keys;
        (sweep, keys) = match ranges.runtime.run(step).await? {
            Ok(found) => found,
            Err(error) => return Some(Err(error)),
        };
        if std::mem::replace(&mut has_removed, true) {
            flotilla_keyspace::mvcc::reclaim_if_short(ranges.disk.engine.as_ref(), keys.is_empty());
        }
        if keys.is_empty() {
            return Some(Ok(()));
        }
        for keys in keys.chunks(REMOVED_MAX).map(<[_]>::to_vec) {
            let removed = ranges.write_engine(|engine| Sweep::remove(engine, keys));
            if let Err(error) = removed.await? {
                return Some(Err(error));
            }
        }
    }
}
