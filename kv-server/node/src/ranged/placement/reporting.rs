//! Reports this store's disk and the ranges that it leads to the leader of the directory, and serves the calls about placement.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard};
use std::time::{Duration, Instant};

use multiraft::forward::CallReply;
use multiraft::ranged::together;
use prost::Message;
use raft_log::{GroupId, Index, NodeId};
use tracing::warn;

use super::census::{Census, Reported, SLOW_SYNC_MS};
use super::messages::{self, PlacementAnswer};
use super::shuffled;
use super::state::{Placement, lock};
use crate::ranged::Held;
use crate::ranged::routing::wire;
use crate::ranged::size::Count;
use flotilla_keyspace::mvcc::range::MAP_GROUP;
use flotilla_proto::peer::range_answer::Kind;
use flotilla_proto::peer::{DiskReport, RangeReport, StoreReport, range_call::PlacementOp};

/// The measuring task rests so many times as long as it has worked, once that is this long.
const REST_FACTOR: u32 = 4;
const WORK_TIME: Duration = Duration::from_millis(200);
/// The entries that the target of a leadership transfer may lack. Writes wait while it catches up.
const LAG_MAX: u64 = 64;
/// Faster syncs are reported as this.
const SYNC_MS_MIN: u64 = 8;
/// A store gives up its leaderships after so many consecutive reports with a slow disk. One flush can delay the syncs of a second.
const SLOW_REPORTS_MIN: u64 = 5;

/// Whether replicas may have to move or merge.
fn is_needed(placement: &Placement) -> bool {
    let ranges = &placement.shared;
    let map = ranges.map();
    let is_alone = ranges.disk.member.stores().len() == 1
        && map.replicas.keys().all(|id| *id == ranges.me)
        && map.moving.is_empty();
    let may_shrink = ranges.is_trimming.load(Ordering::Relaxed)
        || placement.awaits_merge.load(Ordering::Relaxed);
    let may_merge = may_shrink && !map.mergeable.is_empty() && !ranges.disk.member.is_read_only();
    !map.replicas.is_empty() && (!is_alone || may_merge)
}

/// Starts to report, unless the balancer has no work. Returns whether it has.
pub(super) fn wish(placement: &Arc<Placement>) -> bool {
    let is_needed = is_needed(placement);
    if is_needed {
        placement.wish(&placement.tasks.reporting, run);
    }
    is_needed
}

async fn run(placement: Arc<Placement>) {
    let ranges = &placement.shared;
    let mut reporter = Reporter {
        run: ranges.runtime.random(),
        ..Reporter::default()
    };
    while placement.tasks.reporting.next_round() {
        if !is_needed(&placement) {
            continue;
        }
        // The next round repeats a report that fails.
        reporter.report(&placement).await;
        placement.tasks.reporting.wish();
        if !ranges.runtime.sleep(ranges.timing.balance_every).await {
            return;
        }
    }
}

async fn measure(placement: Arc<Placement>) {
    let ranges = &placement.shared;
    while placement.tasks.measuring.next_round() {
        let (due, mut began) = (lock(&placement.unmeasured).clone(), ranges.runtime.now());
        for group in due {
            ranges.measure(group, Count::EXACT).await;
            lock(&placement.unmeasured).remove(&group);
            let worked = ranges.runtime.since(began);
            if worked >= WORK_TIME {
                // Ranges of unknown size move one at a time, so a rest would delay the moves.
                let may_rest = ranges.map().moving.is_empty();
                if may_rest && !ranges.runtime.sleep(REST_FACTOR * worked).await {
                    return;
                }
                began = ranges.runtime.now();
            }
        }
        ranges
            .runtime
            .sleep(REST_FACTOR * ranges.runtime.since(began))
            .await;
    }
}

/// A led range in the previous round.
#[derive(Clone, Copy)]
struct Sample {
    report: RangeReport,
    applied: Index,
    requests: u64,
}

#[derive(Default)]
struct Reporter {
    run: u64,
    sequence: u64,
    reported: Reported,
    samples: BTreeMap<GroupId, Sample>,
    sampled_at: Option<Instant>,
    slow_reports: u64,
}

impl Reporter {
    async fn report(&mut self, placement: &Arc<Placement>) -> Option<()> {
        let ranges = &placement.shared;
        let (now, map) = (ranges.runtime.now(), ranges.map());
        let millis = ranges
            .runtime
            .since(self.sampled_at.replace(now).unwrap_or(now))
            .as_millis()
            .max(1) as u64;
        let mut led = ranges.all_held();
        led.retain(|held| {
            held.ground().place.leads() && map.of(held.ground().place.group).is_some()
        });
        self.samples = led
            .into_iter()
            .filter_map(|held| self.sample(placement, &held, millis))
            .collect();
        if !lock(&placement.unmeasured).is_empty() {
            placement.wish(&placement.tasks.measuring, measure);
        }
        self.sequence += 1;
        let plain = StoreReport {
            store: ranges.me.0,
            term: ranges.handle.term(MAP_GROUP)?.0,
            disk: Some(placement.disk_report()),
            ranges: Vec::new(),
            run: self.run,
            sequence: self.sequence,
        };
        let whole = StoreReport {
            ranges: self.samples.values().map(|sample| sample.report).collect(),
            ..plain.clone()
        };
        // A store that may be slow keeps asking how it compares.
        let may_be_slow = plain.disk.and_then(|disk| disk.sync_ms) >= Some(SLOW_SYNC_MS);
        let report = self.reported.news(whole).or(may_be_slow.then_some(plain))?;
        let heard = ranges
            .call_encoded(
                MAP_GROUP,
                messages::call(PlacementOp::StoreReport(report.clone())),
            )
            .await?;
        let answer = PlacementAnswer::decode(heard.encoded)
            .ok()
            .filter(|answer| answer.is_accepted)?;
        self.reported.accepted(&report);
        self.slow_reports = match answer.slow_stores.contains(&ranges.me.0) {
            true => self.slow_reports + 1,
            false => 0,
        };
        if self.slow_reports >= SLOW_REPORTS_MIN {
            placement
                .leave_slow_disk(&answer.slow_stores, self.sequence)
                .await;
        }
        Some(())
    }

    fn sample(&self, placement: &Placement, held: &Held, millis: u64) -> Option<(GroupId, Sample)> {
        let (ground, group) = (held.ground(), held.ground().place.group);
        let (status, before) = (
            placement.shared.handle.status(group)?,
            self.samples.get(&group),
        );
        let requests = ground.requests.load(Ordering::Relaxed);
        let load = before.map(|before| {
            let load = requests.saturating_sub(before.requests) * 1_000 / millis;
            before
                .report
                .load
                .map_or(load, |former| former.midpoint(load))
        });
        let unchanged = before.filter(|before| before.applied == status.applied);
        let bytes = unchanged
            .and_then(|before| before.report.bytes)
            .or_else(|| {
                let view = ground.place.store.view().ok()?;
                match view.written() {
                    0 => Some(0),
                    _ => (*lock(&ground.measured))?.estimate(&ground.place.store, &view),
                }
            });
        if bytes.is_none() {
            lock(&placement.unmeasured).insert(group);
        }
        let report = RangeReport {
            range: group.0,
            term: status.term.0,
            bytes,
            load,
        };
        Some((
            group,
            Sample {
                report,
                applied: status.applied,
                requests,
            },
        ))
    }
}

impl Placement {
    fn disk_report(&self) -> DiskReport {
        let rounded = |figure: u64| figure.checked_ilog2().map_or(0, |bit| 1 << bit);
        let engine = &self.shared.disk.engine;
        DiskReport {
            free_bytes: engine
                .out_of_space()
                .then_some(0)
                .or(engine.room_for_writes())
                .map(rounded),
            sync_ms: self
                .shared
                .disk
                .member
                .sync_time()
                .map(|time| rounded(SYNC_MS_MIN.max(time.as_millis() as u64))),
        }
    }

    /// The census of this term, with all changes of the directory.
    pub(super) fn census(&self) -> MutexGuard<'_, Census> {
        let mut census = lock(&self.census);
        let term = self.shared.handle.term(MAP_GROUP).unwrap_or_default().0;
        // The first read collects the changes, and the second one returns a map that has them all.
        self.shared.map();
        let mut touched = std::mem::take(&mut *lock(&self.uncounted));
        if census.term != term {
            *census = Census::default();
            (census.term, touched.all) = (term, true);
        }
        census.follow(&self.shared.map(), touched);
        census
    }

    async fn receive_report(&self, report: StoreReport) -> Option<PlacementAnswer> {
        self.shared.led(MAP_GROUP)?;
        let map = self.shared.map();
        if report
            .ranges
            .iter()
            .any(|range| map.of(GroupId(range.range)).is_none())
        {
            self.shared.catch_up(MAP_GROUP).await?;
        }
        let mut census = self.census();
        census.receive(&report);
        Some(PlacementAnswer {
            is_accepted: census.term == report.term,
            slow_stores: census.slow_stores().iter().map(|id| id.0).collect(),
            ..PlacementAnswer::default()
        })
    }

    /// Transfers all leaderships to faster voters, those of the directory and of etcd's and Consul's keyspaces included.
    async fn leave_slow_disk(&self, slow: &[u64], round: u64) {
        let transfer = |group: GroupId| {
            let status = self
                .shared
                .handle
                .status(group)
                .filter(|status| status.leader == Some(self.shared.me))?;
            let fast = status
                .voters
                .into_iter()
                .filter(|id| !slow.contains(&id.0) && self.shared.is_heard(*id));
            Some((group, fast.min_by_key(|id| shuffled(*id, group.0 + round))?))
        };
        let transfers: Vec<_> = self
            .shared
            .handle
            .groups()
            .into_iter()
            .filter_map(transfer)
            .collect();
        if !transfers.is_empty() {
            warn!(
                groups = transfers.len(),
                "transferring leaderships: this member's disk is much slower than the others'"
            );
            self.transfer_all(transfers).await;
        }
    }

    /// Starts the transfers whose targets can take over at once.
    async fn transfer_all(&self, transfers: Vec<(GroupId, NodeId)>) {
        together(transfers.into_iter().map(|(group, to)| async move {
            let commit = self.shared.handle.status(group)?.commit;
            let matched = self
                .shared
                .asked(|handle, reply| handle.matched(group, reply))
                .await?;
            let is_near = matched
                .iter()
                .any(|(id, index)| *id == to && index.0 > 0 && index.0 + LAG_MAX >= commit.0);
            let is_well = self.shared.silent_for(to) < self.shared.timing.election / 2
                && !self.shared.handle.is_full(to);
            (is_near && is_well).then(|| self.shared.handle.transfer(group, to))
        }))
        .await;
    }

    /// Responds to a call that came by way of a group.
    pub(in crate::ranged) fn answer(
        self: &Arc<Self>,
        group: GroupId,
        op: PlacementOp,
        reply: CallReply,
    ) {
        let placement = Arc::clone(self);
        self.shared.runtime.spawn(Box::pin(async move {
            let answer = match op {
                PlacementOp::StoreReport(report) => placement.receive_report(report).await,
                PlacementOp::Transfer(call) => {
                    let pairs = call.ranges.iter().zip(&call.targets);
                    placement
                        .transfer_all(
                            pairs
                                .map(|(range, to)| (GroupId(*range), NodeId(*to)))
                                .collect(),
                        )
                        .await;
                    Some(PlacementAnswer::default())
                }
                PlacementOp::Source(call) => match call
                    .source
                    .as_ref()
                    .and_then(|source| placement.shared.led(GroupId(source.range)))
                {
                    Some(leader) => Some(
                        placement
                            .serve_source(&leader, call)
                            .await
                            .unwrap_or_default(),
                    ),
                    None if group == MAP_GROUP => {
                        return reply(Some(wire::plain(Kind::Elsewhere).encode_to_vec().into()));
                    }
                    None => None,
                },
            };
            reply(answer.map(|answer| answer.encode_to_vec().into()));
        }));
    }
}
