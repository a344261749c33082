//! Corruption checks of ranges, including the range directory.
//!
//! The leader of a range proposes a `Check` entry, collects the hashes that the replicas compute at it (`hashes`), and records any
//! difference in the directory. There it outlasts restarts and leader changes, every member's health status shows it, and the corrupt
//! replica's member finds it (`repair`). Only a later comparison removes the record. A store compares one of its ranges at a time.
//!
//! Each range is due at a fixed point of the interval by the wall clock. So the checks are spread out, and restarts do not postpone them.

mod condition;
pub(super) mod hashes;
mod quorums;
pub(super) mod repair;
mod state;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use multiraft::forward::CallReply;
use prost::Message;
use raft_log::{GroupId, Index, NodeId};
use tracing::{error, warn};

use super::Shared;
use super::map::{self, Map};
use super::routing::client::pause_after;
use flotilla_keyspace::series::{Series, SeriesSource, Value};
use flotilla_keyspace::upkeep::{StateChecks, Verdict};
use flotilla_proto::peer::range_call::CheckOp as Op;
use flotilla_proto::peer::{CheckAnswer, RangeCall, SendState};
pub(super) use state::Checks;

/// In units of `Timing::note_every`, so ten minutes: the wait for the hashes, and the longest time between two checks of a range whose
/// replicas differ.
const PATIENCE_NOTES: u32 = 60;
/// The wait for one response.
const CALL_WAIT: Duration = Duration::from_millis(750);

/// The result of a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Equal,
    Different,
    /// Hashes are missing, and the others do not prove a difference.
    Incomplete,
}

/// Whether the point of the interval at which a range is due lies between two times of the wall clock.
fn comes_due(range: GroupId, interval: Duration, (before, now): (Duration, Duration)) -> bool {
    let interval = interval.as_nanos().max(1);
    // Multiples of the golden ratio spread consecutive numbers evenly.
    let offset = (interval * u128::from(range.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 48)) >> 16;
    (before.as_nanos() + offset) / interval < (now.as_nanos() + offset) / interval
}

/// The outcome, and the record of the range after it. `known` is the record before. Members without a hash keep their verdicts.
fn evaluate(
    hashes: &BTreeMap<NodeId, u64>,
    voters: &[NodeId],
    members: &[NodeId],
    known: Option<&[NodeId]>,
) -> (Outcome, Option<Vec<NodeId>>) {
    let mut comparison = StateChecks::new(None, Duration::ZERO);
    for (member, hash) in hashes {
        comparison.report(*member, Index(1), *hash);
    }
    let verdict = |member: &NodeId| comparison.verdict(*member, Index::ZERO, voters);
    let any = |wanted| members.iter().any(|member| verdict(member) == wanted);
    let have_reported = |ids: &[NodeId]| ids.iter().all(|id| hashes.contains_key(id));
    if !any(Verdict::Right) {
        return match any(Verdict::Differs) && have_reported(voters) {
            true => (Outcome::Different, Some(Vec::new())),
            false => (Outcome::Incomplete, known.map(<[_]>::to_vec)),
        };
    }
    let outcome = match (any(Verdict::Wrong), have_reported(members)) {
        (true, _) => Outcome::Different,
        (false, true) => Outcome::Equal,
        (false, false) => Outcome::Incomplete,
    };
    let corrupt = members
        .iter()
        .copied()
        .filter(|member| match verdict(member) {
            Verdict::Unknown => {
                known.is_some_and(|known| known.is_empty() || known.contains(member))
            }
            verdict => verdict == Verdict::Wrong,
        });
    (
        outcome,
        Some(corrupt.collect::<Vec<_>>()).filter(|corrupt| !corrupt.is_empty()),
    )
}

fn has_work(ranges: &Shared, map: &Map) -> bool {
    let member = &ranges.disk.member;
    let is_scheduled = member.check_interval().is_some()
        && !map.keyspaces.is_empty()
        && member.stores().len() != 1;
    (is_scheduled || !map.mismatches.is_empty()) && !member.is_read_only()
}

/// Starts the rounds if there is anything to compare.
pub(super) fn wish(checks: &Arc<Checks>, map: &Map) {
    if has_work(&checks.shared, map) && checks.running.wish() {
        checks
            .shared
            .runtime
            .spawn(Box::pin(run(Arc::clone(checks))));
    }
}

async fn run(checks: Arc<Checks>) {
    let ranges = &checks.shared;
    let mut scheduled_to = ranges.runtime.today();
    while checks.running.next_round() {
        let map = ranges.map();
        if !has_work(ranges, &map) {
            continue;
        }
        let now = ranges.runtime.today();
        checks.schedule(&map, (std::mem::replace(&mut scheduled_to, now), now));
        let due: Vec<_> = checks.due().keys().copied().collect();
        for range in due {
            // A range stays due until its replica has applied a `Check`.
            checks.compare(range).await;
        }
        checks.running.wish();
        if !ranges.runtime.sleep(ranges.timing.balance_every).await {
            return;
        }
    }
}

impl Checks {
    /// Updates the ranges that are due. Followers do so too, in case they lead before the check is done.
    fn schedule(&self, map: &Map, passed: (Duration, Duration)) {
        let (now, interval) = (
            self.shared.runtime.now(),
            self.shared.disk.member.check_interval(),
        );
        let held: BTreeSet<_> = (self.shared.all_held().iter())
            .map(|held| held.ground().place.group)
            .collect();
        let checked_at = |range| self.hashes.last(range).map(|(_, at)| at);
        let is_older =
            |range, age| checked_at(range).is_none_or(|at| self.shared.runtime.since(at) >= age);
        let mut due = self.due();
        due.retain(|range, since| {
            held.contains(range) && checked_at(*range).is_none_or(|at| at < *since)
        });
        for range in held {
            // The leader's clock may be ahead of this one.
            let is_regular = interval.is_some_and(|interval| {
                comes_due(range, interval, passed) && is_older(range, interval / 2)
            });
            let is_repeated = map.mismatches.contains_key(&range)
                && is_older(range, PATIENCE_NOTES * self.shared.timing.note_every);
            if is_regular || is_repeated {
                due.entry(range).or_insert(now);
            }
        }
    }

    /// Compares the replicas of a range if this store leads it, and records the result.
    async fn compare(&self, range: GroupId) -> Option<()> {
        let (leader, status) = (self.shared.led(range)?, self.shared.handle.status(range)?);
        let members = [&status.voters[..], &status.learners].concat();
        if members.len() < 2 && !self.shared.map().mismatches.contains_key(&range) {
            self.due().remove(&range);
            return None;
        }
        leader.ground().place.check().await.then_some(())?;
        let (index, _) = self.hashes.last(range)?;
        let hashes = self.collect_hashes(range, index, members.clone()).await?;
        self.shared.catch_up(super::MAP_GROUP).await?;
        let map = self.shared.map();
        let known = map.mismatches.get(&range).map(Vec::as_slice);
        let (outcome, corrupt) = evaluate(&hashes, &status.voters, &members, known);
        self.outcomes[outcome as usize].fetch_add(1, Ordering::Relaxed);
        match corrupt.as_deref() {
            corrupt if corrupt == known => return Some(()),
            None => warn!(%range, %index, "the replicas of a range are equal again"),
            Some([]) => {
                error!(%range, %index, "the replicas of a range differ, and none has a majority; see \"Corruption checks\" in docs/reference/ranges.md")
            }
            Some(corrupt) => {
                for member in corrupt {
                    error!(%range, %index, %member, "a replica of a range differs from the majority");
                }
            }
        }
        let recorded = self
            .shared
            .put_rows(vec![map::set_mismatch(range, corrupt.as_deref())])
            .await;
        if recorded.is_none() {
            self.due().insert(range, self.shared.runtime.now());
        }
        recorded
    }

    /// Polls the reachable members until each has a hash or cannot get one. None if the runtime has stopped.
    async fn collect_hashes(
        &self,
        range: GroupId,
        index: Index,
        mut missing: Vec<NodeId>,
    ) -> Option<BTreeMap<NodeId, u64>> {
        let (began, mut hashes) = (self.shared.runtime.now(), BTreeMap::new());
        loop {
            for member in std::mem::take(&mut missing) {
                let answer = match member {
                    _ if member == self.shared.me => Some(self.hash_at(range, index)),
                    _ if self.shared.is_heard(member) => {
                        self.call_check(member, range, Op::Hash(index.0)).await
                    }
                    _ => continue,
                };
                hashes.extend(answer.and_then(|answer| Some((member, answer.hash?))));
                missing.extend(answer.is_none_or(|answer| answer.pending).then_some(member));
            }
            // A member that has left the range never applies the entry.
            let status = self.shared.handle.status(range).unwrap_or_default();
            missing.retain(|id| status.voters.contains(id) || status.learners.contains(id));
            let waited = self.shared.runtime.since(began);
            if missing.is_empty() || waited >= PATIENCE_NOTES * self.shared.timing.note_every {
                return Some(hashes);
            }
            self.shared
                .runtime
                .sleep(pause_after(waited))
                .await
                .then_some(())?;
        }
    }

    /// None if the member does not respond in time.
    pub(super) async fn call_check(
        &self,
        to: NodeId,
        range: GroupId,
        op: Op,
    ) -> Option<CheckAnswer> {
        let call = RangeCall {
            check_op: Some(op),
            range: range.0,
            ..RangeCall::default()
        }
        .encode_to_vec();
        let mut called = self.shared.call_store(to, call.into());
        CheckAnswer::decode(self.shared.answer_within(CALL_WAIT, &mut called).await??).ok()
    }

    async fn serve_check(&self, range: GroupId, op: Op) -> Option<CheckAnswer> {
        match op {
            Op::Hash(index) => Some(self.hash_at(range, Index(index))),
            Op::SendState(SendState { member, above }) => {
                // A corrupt leader is about to step down, and must not spread its state meanwhile.
                self.shared
                    .led(range)
                    .filter(|_| !self.shared.map().is_corrupt(range, self.shared.me))?;
                let sent = self.shared.asked(|handle, reply| {
                    handle.send_state(range, NodeId(member), Index(above), reply)
                });
                Some(CheckAnswer {
                    sending: sent.await?,
                    ..CheckAnswer::default()
                })
            }
            Op::Compare(_) => {
                self.shared.led(range)?;
                self.due().insert(range, self.shared.runtime.now());
                Some(CheckAnswer::default())
            }
        }
    }

    /// Responds to another member's [`Self::call_check`].
    pub(super) fn answer(self: &Arc<Self>, range: GroupId, op: Op, reply: CallReply) {
        let checks = Arc::clone(self);
        self.shared.runtime.spawn(Box::pin(async move {
            let answer = checks.serve_check(range, op).await;
            reply(answer.map(|answer| answer.encode_to_vec().into()));
        }));
    }

    /// The metrics of the corruption checks.
    pub(super) fn series(self: &Arc<Self>) -> SeriesSource {
        let weak = Arc::downgrade(self);
        Box::new(move || {
            let Some(checks) = weak
                .upgrade()
                .filter(|checks| checks.shared.held(super::MAP_GROUP).is_some())
            else {
                return Vec::new();
            };
            let counts = (checks.outcomes.iter()).map(|count| count.load(Ordering::Relaxed));
            let outcomes = ["equal", "different", "incomplete"].into_iter().zip(counts);
            let (ranges, map) = (&checks.shared, checks.shared.map());
            let suspect = map.mismatches.iter().filter(|(range, corrupt)| {
                (corrupt.is_empty() || corrupt.contains(&ranges.me)) && ranges.handle.has(**range)
            });
            vec![
                Series {
                    name: "flotilla_ranged_checks_total",
                    help: "Corruption checks of the ranges that this member leads.",
                    value: Value::Counters("outcome", outcomes.collect()),
                },
                Series {
                    name: "flotilla_ranged_corrupt_replicas",
                    help: "This member's replicas that differ from the majority of their range, or whose range has no majority of equal replicas.",
                    value: Value::Gauge(suspect.count() as i64),
                },
            ]
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_finds_a_replica_corrupt_and_only_its_own_hash_clears_it() {
        use Outcome::{Different, Equal, Incomplete};
        // Members 1 to 3 vote, and 4 is a learner. A hash of 0 is missing.
        let members = [1, 2, 3, 4].map(NodeId);
        let ids = |ids: Option<&[u64]>| {
            ids.map(|ids| ids.iter().copied().map(NodeId).collect::<Vec<_>>())
        };
        for (hashes, known, outcome, after) in [
            ([7, 7, 7, 7], None, Equal, None),
            ([8, 7, 7, 7], None, Different, Some(&[1][..])),
            ([7, 7, 0, 8], None, Different, Some(&[4])),
            ([7, 8, 9, 7], None, Different, Some(&[])),
            ([7, 8, 0, 7], None, Incomplete, None),
            ([7, 7, 0, 7], None, Incomplete, None),
            ([7, 7, 0, 7], Some(&[3][..]), Incomplete, Some(&[3])),
            ([7, 7, 0, 7], Some(&[]), Incomplete, Some(&[3])),
            ([7, 0, 0, 0], Some(&[3]), Incomplete, Some(&[3])),
            ([7, 7, 7, 7], Some(&[3, 9]), Equal, None),
        ] {
            let reported = members
                .into_iter()
                .zip(hashes)
                .filter(|(_, hash)| *hash != 0);
            let result = evaluate(
                &reported.collect(),
                &members[..3],
                &members,
                ids(known).as_deref(),
            );
            assert_eq!(result, (outcome, ids(after)), "{hashes:?} after {known:?}");
        }
    }

    #[test]
    fn each_range_comes_due_once_a_day_and_the_hours_have_equal_shares() {
        let hour = |count: u64| Duration::from_secs(1_800_000_000 + count * 3_600);
        let mut shares = [0; 24];
        for range in (1 << 32..).take(2_400).map(GroupId) {
            let is_due = |at: &u64| comes_due(range, hour(24) - hour(0), (hour(*at), hour(at + 1)));
            let due: Vec<_> = (0..24).filter(is_due).collect();
            assert_eq!(due.len(), 1);
            shares[due[0] as usize] += 1;
        }
        assert!(
            shares.iter().all(|share| (95..=105).contains(share)),
            "{shares:?}"
        );
    }
}
