//! Starts merges: of neighbours that have stayed small and quiet, and of those that an operator names.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::Bytes;
use flotilla_sql_store::Pending;
use multiraft::ranged::{Full, Refusal, Span, Surroundings as _};
use raft_log::GroupId;
use tracing::debug;

use super::census::Census;
use super::merging::{AUTOMATIC_BYTES_MAX, MANUAL_BYTES_MAX, MERGE_ELECTIONS};
use super::{Placement, Places, WINDOW, holders};
use crate::ranged::map::{self, Cursor, Map, Row};
use flotilla_keyspace::mvcc::range::MAP_GROUP;
use flotilla_keyspace::ranged::RangedError;
use flotilla_proto::range::Bounds;
use flotilla_proto::range::Range;

/// The ranges of one merge, and the merges in progress above which no automatic one starts.
const SOURCES_MAX: usize = 16;
const MERGES_MAX: usize = 4;
/// Neighbours merge after they have together had fewer requests per second for this time.
const LOAD_MAX: u64 = 100;
const QUIET_SECONDS: u32 = 300;

/// A merged range stays far below the size at which it would split again.
fn bytes_max(row: &Row) -> u64 {
    AUTOMATIC_BYTES_MAX.min(row.keyspace.split_bytes / 4)
}

/// Divides a window into runs of neighbours that are small and quiet together. A range that cannot merge is a run of its own.
pub(super) fn runs(map: &Map, window: &[(&Row, &Range)], census: &Census) -> Vec<Vec<GroupId>> {
    let (mut runs, mut sum) = (Vec::<Vec<_>>::new(), None::<(u64, u64)>);
    for (row, range) in window {
        let group = GroupId(range.number);
        let figures = census
            .ranges
            .get(&group)
            .filter(|_| !row.is_closed() && map.is_at_rest(group));
        let own = figures.and_then(|figures| Some((figures.bytes?, figures.load)));
        let load_max = LOAD_MAX.min(row.keyspace.split_requests.div_ceil(4).into());
        let joined = sum
            .zip(own)
            .map(|(sum, own)| (sum.0 + own.0, sum.1 + own.1));
        let fits = joined.is_some_and(|(bytes, load)| bytes <= bytes_max(row) && load < load_max);
        match runs.last_mut() {
            Some(run) if fits && run.len() < SOURCES_MAX && map.mergeable.contains_key(&group) => {
                run.push(group);
                sum = joined;
            }
            _ => {
                runs.push(vec![group]);
                sum = own;
            }
        }
    }
    runs
}

/// The search for automatic merges, at the leader of the directory.
#[derive(Default)]
pub(super) struct Merges {
    cursor: Cursor,
    /// Since when a range could have merged with its left neighbour.
    quiet_since: BTreeMap<GroupId, Instant>,
    searched_at: Option<Instant>,
}

impl Merges {
    pub(super) fn order(&mut self, placement: &Arc<Placement>) {
        let ranges = &placement.shared;
        let (map, now) = (ranges.map(), ranges.runtime.now());
        if map.mergeable.is_empty()
            || self
                .searched_at
                .is_some_and(|at| ranges.runtime.since(at) < ranges.timing.balance_every)
        {
            return;
        }
        self.searched_at = Some(now);
        self.quiet_since
            .retain(|range, _| map.mergeable.contains_key(range));
        let runs = runs(
            &map,
            &map.window(&mut self.cursor, WINDOW),
            &placement.census(),
        );
        let mut due = Vec::new();
        for run in runs {
            self.quiet_since.remove(&run[0]);
            let since = run[1..]
                .iter()
                .map(|range| *self.quiet_since.entry(*range).or_insert(now))
                .max();
            let is_due = since.is_some_and(|at| {
                ranges.runtime.since(at) >= QUIET_SECONDS * ranges.timing.history_second
            });
            if is_due && due.len() + map.merges.len() < MERGES_MAX {
                // A merge that fails is retried after another quiet period.
                self.quiet_since.insert(run[1], now);
                due.push(run);
            }
        }
        placement
            .awaits_merge
            .store(!self.quiet_since.is_empty(), Ordering::Relaxed);
        if due.is_empty() {
            return;
        }
        let own = Arc::clone(placement);
        ranges.runtime.spawn(Box::pin(async move {
            for mut run in due {
                while let Err(error) = own.start_merge(&run, false).await {
                    debug!(range = %run[0], %error, "cannot merge ranges yet");
                    // The census does not count history, so fewer ranges may fit.
                    if run.len() == 2 || !matches!(error, RangedError::Beyond(_)) {
                        break;
                    }
                    run.truncate(run.len().div_ceil(2));
                }
            }
        }));
    }
}

impl Placement {
    /// Records a merge in the directory, and returns its new range.
    #[inline(never)]
    fn start_merge<'a>(
        &'a self,
        groups: &'a [GroupId],
        is_manual: bool,
    ) -> Pending<'a, Result<GroupId, RangedError>> {
        Box::pin(async move {
            let busy = || {
                RangedError::NotReady("the ranges are being split, loaded or replicated, or one has no leader; try again".to_owned())
            };
            let (map, mut sources) = (self.shared.map(), Vec::new());
            let (row, places) = map
                .of(groups[0])
                .zip(Places::current(&self.shared, &map))
                .ok_or_else(busy)?;
            for group in groups {
                let (start, range) = row.range(*group).ok_or_else(busy)?;
                if holders(range).any(|id| places.is_full(id)) {
                    return Err(RangedError::Refused(*group, Refusal::Full(Full::Disk)));
                }
                let silent = holders(range).find(|id| !places.is_heard(*id));
                let cause = (map.activity(*group).map(str::to_owned)).or_else(|| {
                    silent.map(|id| {
                        format!("has a replica on member {:x}, which is unreachable", id.0)
                    })
                });
                if let Some(cause) = cause {
                    return Err(RangedError::NotReady(format!(
                        "range {} {cause}; try again",
                        group.0
                    )));
                }
                sources.push(Bounds {
                    range: group.0,
                    start: start.clone(),
                    end: range.end.clone(),
                });
            }
            let limit = if is_manual {
                MANUAL_BYTES_MAX
            } else {
                AUTOMATIC_BYTES_MAX
            };
            if self
                .summarize(&sources, 0, limit)
                .await
                .ok_or_else(busy)?
                .bytes
                > limit
            {
                return Err(RangedError::Beyond(format!(
                    "the ranges hold more than {} MiB with their history; merge fewer, or wait until the history has expired",
                    limit >> 20
                )));
            }
            let client = self.shared.client(None);
            let looked = client.change_map(map::look_at_next()).await;
            let looked = looked.map_err(|refusal| RangedError::Refused(MAP_GROUP, refusal))?;
            let (number, mut operations) =
                map::take_numbers(1, self.shared.unused_number(), &looked);
            operations.extend(
                map.start_merge(groups, number, is_manual)
                    .ok_or_else(busy)?,
            );
            self.shared.put_rows(operations).await.ok_or_else(busy)?;
            Ok(GroupId(number))
        })
    }

    /// Merges the ranges of a keyspace that hold keys of an interval, and returns the resulting range.
    #[inline(never)]
    pub(in crate::ranged) fn merge_span<'a>(
        &'a self,
        name: &'a str,
        span: Span,
    ) -> Pending<'a, Result<GroupId, RangedError>> {
        Box::pin(async move {
            self.shared.check_usable(true)?;
            let (mut client, mut started) = (self.shared.client(None), None);
            loop {
                let map = self.shared.fresh().await?;
                let groups = sources_of(&map, name, &span)?;
                let obstacle = match (&groups[..], started) {
                    ([only], _) => return Ok(*only),
                    (_, Some(range)) if map.is_retired(range) => {
                        let text = "the merge was cancelled, and the ranges are unchanged: they were too busy, or a member failed; try again";
                        return Err(RangedError::NotReady(text.to_owned()));
                    }
                    (_, Some(range)) if map.of(range).is_some() => return Ok(range),
                    (_, Some(_)) => RangedError::NotReady(
                        "the merge is still in progress; try again".to_owned(),
                    ),
                    (_, None) => match self.start_merge(&groups, true).await {
                        Ok(range) => {
                            (started, client.terms.patience) =
                                (Some(range), MERGE_ELECTIONS * self.shared.timing.election);
                            continue;
                        }
                        Err(
                            error @ (RangedError::NotReady(_)
                            | RangedError::Damaged(_)
                            | RangedError::Corrupt),
                        ) => error,
                        Err(error) => return Err(error),
                    },
                };
                if !client.pause().await {
                    return Err(obstacle);
                }
            }
        })
    }

    /// Allows or forbids automatic merges across a key. False if no range starts there.
    #[inline(never)]
    pub(in crate::ranged) fn set_mergeable<'a>(
        &'a self,
        creation: u64,
        key: &'a Bytes,
        is_mergeable: bool,
    ) -> Pending<'a, Result<bool, RangedError>> {
        Box::pin(async move {
            let client = self.shared.client(None);
            loop {
                let map = self.shared.fresh().await?;
                let Some(range) = map.created(creation).and_then(|row| row.ranges.get(key)) else {
                    return Ok(false);
                };
                let group = GroupId(range.number);
                if map.mergeable.contains_key(&group) == is_mergeable
                    || self
                        .shared
                        .commit(
                            &client,
                            map.set_mergeable(group, is_mergeable).unwrap_or_default(),
                        )
                        .await?
                {
                    return Ok(true);
                }
                client.pause_for_map().await?;
            }
        })
    }
}

fn sources_of(map: &Map, name: &str, span: &Span) -> Result<Vec<GroupId>, RangedError> {
    let row = map
        .keyspaces
        .get(name)
        .ok_or_else(|| RangedError::NoKeyspace(name.to_owned()))?;
    let pieces = row
        .layout
        .pieces(&multiraft::ranged::Operation::Digest(span.clone()));
    Err(RangedError::Invalid(if row.keyspace.replicas == 0 {
        format!(
            "the ranges of {name:?} are replicated on every member, and cannot merge; restore a backup of the keyspace"
        )
    } else if span.is_empty() {
        "the end of the interval must be after its start".to_owned()
    } else if pieces.len() > SOURCES_MAX {
        format!(
            "the interval has {} ranges, but at most {SOURCES_MAX} can merge at a time",
            pieces.len()
        )
    } else {
        return Ok(pieces.iter().map(|piece| piece.range).collect());
    }))
}
