//! Executes the merges that the directory names. `docs/internals/durability.md` says what a crash after each step leaves.
//!
//! A merge copies small neighbours, its *sources*, into a new range. So their replicas need not be on the same stores, and no range grows.
//!
//! 1. A transaction on the directory records the merge (`merge_orders.rs`), and the stores start the new range empty (`reconciler.rs`).
//! 2. The leader of the new range has each source *sealed*: it then applies and responds to nothing.
//! 3. It copies their rows through its own log, compares the hashes, and logs `Loaded`.
//! 4. A transaction replaces the sources with the new range, and retires their numbers. This is the point of no return.
//!
//! Each step can be repeated, so any later leader continues. Before step 4 anybody may cancel the merge by deleting its row. A source
//! unseals itself only if it has seen its seal, and then a confirmed directory that has the source and lacks the merge.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use multiraft::ranged::{Timestamp, View as _, together};
use prost::Message;
use raft_log::GroupId;
use tracing::{error, info};

use super::messages::{self, PlacementAnswer};
use super::state::{Placement, lock};
use crate::ranged::Held;
use crate::ranged::map::Merge;
use flotilla_keyspace::mvcc::range::MAP_GROUP;
use flotilla_keyspace::ranged::merge::MergeBug;
use flotilla_proto::peer::{SourceCall, range_call::PlacementOp};
use flotilla_proto::range::command::Step;
use flotilla_proto::range::{Bounds, Summary};

/// The bytes of rows, history included, that an automatic merge and a manual one may copy.
pub(super) const AUTOMATIC_BYTES_MAX: u64 = 8 << 20;
pub(super) const MANUAL_BYTES_MAX: u64 = 64 << 20;
/// The election timeouts after which a sealed source cancels an automatic merge, and a manual one. Waiting requests outlast both.
const AUTOMATIC_SEAL_ELECTIONS: u32 = 2;
const MANUAL_SEAL_ELECTIONS: u32 = 5;
/// The election timeouts after which the leader of the directory cancels any merge.
pub(super) const MERGE_ELECTIONS: u32 = 60;
const PAUSE: Duration = Duration::from_millis(20);

/// The directory has changed, or a replica was sealed.
pub(super) fn wish(placement: &Arc<Placement>) {
    if !placement.shared.disk.member.is_read_only() {
        placement.wish(&placement.tasks.merging, run);
    }
}

/// A store's task in a merge, as the leader of one group.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Duty {
    /// In the new range.
    Fill,
    /// In a sealed source.
    Release(GroupId),
    /// In the directory.
    Expire,
}

async fn run(placement: Arc<Placement>) {
    let ranges = &placement.shared;
    let mut since = BTreeMap::<(GroupId, Duty), Instant>::new();
    while placement.tasks.merging.next_round() {
        let duties = placement.duties();
        since.retain(|duty, _| duties.contains(duty));
        if duties.is_empty() {
            continue;
        }
        for (merge, duty) in duties {
            let age = ranges
                .runtime
                .since(*since.entry((merge, duty)).or_insert(ranges.runtime.now()));
            let group = match duty {
                Duty::Fill => merge,
                Duty::Release(source) => source,
                Duty::Expire => MAP_GROUP,
            };
            if (duty != Duty::Expire || age >= MERGE_ELECTIONS * ranges.timing.election)
                && let Some(leader) = ranges.led(group)
                && let Some(turn) = placement.reshaping.turn(group)
            {
                let own = Arc::clone(&placement);
                ranges.runtime.spawn(Box::pin(async move {
                    // The next round repeats a step that fails.
                    match duty {
                        Duty::Fill => own.fill(&leader, merge).await,
                        Duty::Release(_) => own.release(&leader, merge, age).await,
                        Duty::Expire => own.cancel_merge(merge, "it took too long").await,
                    };
                    drop(turn);
                }));
            }
        }
        placement.tasks.merging.wish();
        if !ranges.runtime.sleep(PAUSE).await {
            return;
        }
    }
}

impl Placement {
    fn duties(&self) -> Vec<(GroupId, Duty)> {
        let mut duties = Vec::new();
        lock(&self.sealed).retain(|source| {
            let merge = self.shared.view(*source).and_then(|view| view.sealed_for());
            duties.extend(merge.map(|merge| (merge, Duty::Release(*source))));
            merge.is_some()
        });
        for (group, merge) in &self.shared.map().merges {
            duties.extend([(*group, Duty::Fill), (*group, Duty::Expire)]);
            // The new range is on the stores of the first source, whose leader keeps the keys.
            let first = merge
                .sources
                .first()
                .and_then(|source| self.shared.led(GroupId(source.range)));
            if first.is_some()
                && self.shared.handle.has(*group)
                && self.shared.handle.leader(*group).is_none()
            {
                self.shared.handle.hasten_election(*group);
            }
        }
        duties
    }

    async fn cancel_merge(&self, range: GroupId, reason: &str) -> Option<()> {
        self.shared
            .put_rows(self.shared.map().merges.get(&range)?.cancel())
            .await?;
        info!(%range, "cancelled a merge: {reason}");
        Some(())
    }

    /// Ends a seal whose merge was cancelled, or cancels a merge that keeps the source's clients waiting.
    async fn release(&self, source: &Held, merge: GroupId, age: Duration) -> Option<()> {
        let place = &source.ground().place;
        if !MergeBug::UnsealWithoutCancel.is_on() {
            if let Some(is_manual) = self
                .shared
                .map()
                .merges
                .get(&merge)
                .map(|merge| merge.is_manual)
            {
                let elections = if is_manual {
                    MANUAL_SEAL_ELECTIONS
                } else {
                    AUTOMATIC_SEAL_ELECTIONS
                };
                (age >= elections * self.shared.timing.election).then_some(())?;
                self.cancel_merge(merge, "its keys have waited too long")
                    .await?;
            }
            self.shared.catch_up(MAP_GROUP).await?;
            let map = self.shared.applied_map().ok()?;
            map.of(place.group)
                .filter(|_| !map.merges.contains_key(&merge))?;
        }
        place.merge(Step::Unseal(merge.0)).await.then_some(())
    }

    /// Steps 2 to 4.
    async fn fill(&self, leader: &Held, range: GroupId) -> Option<()> {
        self.shared.catch_up(range).await?;
        let (merge, began) = (
            self.shared.map().merges.get(&range)?.clone(),
            self.shared.runtime.now(),
        );
        if !self.shared.view(range)?.standing().has_begun
            && self.shared.map().complete_merge(&merge).is_some()
            && let Err(reason) = self.load(leader, &merge).await?
        {
            return self.cancel_merge(range, reason).await;
        }
        let Some(operations) = self.shared.map().complete_merge(&merge) else {
            return self
                .cancel_merge(range, "one of its ranges has changed")
                .await;
        };
        self.shared
            .view(range)
            .filter(|view| view.standing().has_begun)?;
        self.shared.put_rows(operations).await?;
        let sources: Vec<_> = merge.sources.iter().map(|source| source.range).collect();
        info!(%range, ?sources, took = ?self.shared.runtime.since(began), "merged ranges");
        Some(())
    }

    /// Seals and copies the sources. The error is a reason to cancel.
    async fn load(&self, leader: &Held, merge: &Merge) -> Option<Result<(), &'static str>> {
        let (range, bytes_max) = (
            merge.group(),
            if merge.is_manual {
                MANUAL_BYTES_MAX
            } else {
                AUTOMATIC_BYTES_MAX
            },
        );
        let mut total = self.summarize(&merge.sources, range.0, bytes_max).await?;
        if total.bytes > bytes_max {
            return Some(Err("its ranges have grown"));
        }
        let copied = together(merge.sources.iter().map(|source| self.copy(leader, source))).await;
        copied.into_iter().collect::<Option<()>>()?;
        let view = self
            .shared
            .view(range)
            .filter(|view| !view.standing().has_begun)?;
        let found = self.shared.runtime.run(move || {
            view.merged_rows()
                .summary(u64::MAX)
                .map_err(|error| view.failed(error))
        });
        if found.await?.ok()?.hash != total.hash {
            error!(%range, "the rows that a merge has copied differ from its sources; check the members' disks");
            return Some(Err("the copy is wrong"));
        }
        total.bounds = Some(Bounds {
            range: range.0,
            start: merge.sources.first()?.start.clone(),
            end: merge.range.end.clone(),
        });
        leader
            .ground()
            .place
            .merge(Step::Loaded(total))
            .await
            .then_some(Ok(()))
    }

    /// The total of some ranges. They are first sealed for the merge, unless that is 0.
    pub(super) async fn summarize(
        &self,
        sources: &[Bounds],
        merge: u64,
        bytes_max: u64,
    ) -> Option<Summary> {
        let calls = sources.iter().map(|source| {
            self.call_source(SourceCall {
                source: Some(source.clone()),
                merge,
                from: None,
                bytes_max,
            })
        });
        let mut total = Summary::default();
        for answer in together(calls).await {
            total.include(&answer?.summary?);
        }
        Some(total)
    }

    /// Reads each page of a source while the previous one is being logged.
    async fn copy(&self, leader: &Held, source: &Bounds) -> Option<()> {
        let place = &leader.ground().place;
        let read = |from| {
            self.call_source(SourceCall {
                source: Some(source.clone()),
                merge: place.group.0,
                from: Some(from),
                bytes_max: 0,
            })
        };
        let mut page = read(Bytes::new()).await?.page?;
        loop {
            let next = std::mem::take(&mut page.next);
            let logged = place.merge(Step::Load(page));
            if next.is_empty() {
                return logged.await.then_some(());
            }
            page = read(next).await?.page?;
            logged.await.then_some(())?;
        }
    }

    async fn call_source(&self, call: SourceCall) -> Option<PlacementAnswer> {
        let (range, call) = (
            GroupId(call.source.as_ref()?.range),
            messages::call(PlacementOp::Source(call)),
        );
        PlacementAnswer::decode(
            Box::pin(self.shared.call_encoded(range, call))
                .await?
                .encoded,
        )
        .ok()
    }

    pub(super) async fn serve_source(
        &self,
        leader: &Held,
        call: SourceCall,
    ) -> Option<PlacementAnswer> {
        let (place, merge) = (
            &leader.ground().place,
            (call.merge != 0).then_some(GroupId(call.merge)),
        );
        if merge.is_some() && place.store.view().ok()?.sealed_for() != merge {
            if !place.store.view().ok()?.standing().has_begun {
                // A range that nobody has used logs its bounds when its gate opens.
                Box::pin(leader.trim(Timestamp::ZERO, Timestamp::ZERO)).await;
            }
            self.shared.cleaning.let_go();
            place
                .merge(Step::Seal(Bounds {
                    range: call.merge,
                    ..call.source?
                }))
                .await;
        }
        let view = place
            .store
            .view()
            .ok()
            .filter(|view| view.sealed_for() == merge)?;
        // The seal would fail here, and the other sources would wait for it in vain.
        if view.standing().split.is_some() || place.store.uploads().block_seal() {
            return None;
        }
        let rows_max = self.shared.disk.member.merge_page_rows();
        self.shared
            .runtime
            .run(move || {
                let mut answer = PlacementAnswer::default();
                let read = match call.from {
                    Some(from) => view
                        .merged_rows()
                        .page(&from, rows_max)
                        .map(|page| answer.page = Some(page)),
                    None => view
                        .merged_rows()
                        .summary(call.bytes_max)
                        .map(|summary| answer.summary = Some(summary)),
                };
                read.map_err(|error| view.failed(error))
                    .ok()
                    .map(|()| answer)
            })
            .await?
    }
}
