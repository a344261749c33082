//! Replaces this store's corrupt replicas with their leaders' state.
//!
//! The range directory names the corrupt replicas (`checks`). Such a replica transfers its leadership, stops applying entries, and asks the
//! leader for a snapshot. It keeps its log and its vote. [`Rebuild`] decides the steps and bounds them, as it does for linear keyspaces. A
//! crash before the new state is durable leaves the old state and the directory's record, so the repair starts again.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use multiraft::{HostError, reply};
use raft_log::GroupId;
use tracing::{error, warn};

use super::Checks;
use crate::ranged::Shared;
use crate::ranged::map::Map;
use flotilla_keyspace::upkeep::{Rebuild, RebuildAct, RebuildLook};
use flotilla_proto::peer::SendState;
use flotilla_proto::peer::range_call::CheckOp as Op;

const PAUSE: Duration = Duration::from_millis(200);

/// The repair of one replica.
#[derive(Default)]
struct Repair {
    steps: Rebuild,
    /// The host's response to `replace_state`.
    replaced: Option<reply::Receiver<Result<(), HostError>>>,
    /// Counts the attempts to transfer leadership, so that each goes to the next voter.
    transfers: usize,
}

fn corrupt_here(ranges: &Shared, map: &Map) -> Vec<GroupId> {
    let all = map.mismatches.keys().copied();
    all.filter(|range| map.is_corrupt(*range, ranges.me) && ranges.handle.has(*range))
        .collect()
}

/// Starts the repairs if this store has a corrupt replica.
pub(in crate::ranged) fn wish(checks: &Arc<Checks>, map: &Map) {
    if !corrupt_here(&checks.shared, map).is_empty() && checks.repairing.wish() {
        checks
            .shared
            .runtime
            .spawn(Box::pin(run(Arc::clone(checks))));
    }
}

async fn run(checks: Arc<Checks>) {
    let ranges = &checks.shared;
    let (began, mut repairs) = (ranges.runtime.now(), BTreeMap::<GroupId, Repair>::new());
    while checks.repairing.next_round() {
        let map = ranges.map();
        let corrupt = corrupt_here(ranges, &map);
        for range in &corrupt {
            repairs.entry(*range).or_default();
        }
        for (range, repair) in &mut repairs {
            let (now, is_corrupt) = (ranges.runtime.since(began), corrupt.contains(range));
            repair.step(&checks, &map, (*range, is_corrupt), now).await;
        }
        // A busy host may drop the request to apply entries again, so `step` repeats it.
        let is_held = |range| {
            (ranges.handle.status(range)).is_some_and(|one| one.wants_state_above.is_some())
        };
        repairs.retain(|range, _| corrupt.contains(range) || is_held(*range));
        if !repairs.is_empty() {
            checks.repairing.wish();
            if !ranges.runtime.sleep(PAUSE).await {
                return;
            }
        }
    }
}

impl Repair {
    async fn step(
        &mut self,
        checks: &Checks,
        map: &Map,
        (range, is_corrupt): (GroupId, bool),
        now: Duration,
    ) -> Option<()> {
        let ranges = &checks.shared;
        if self.take_replaced() {
            let engine = Arc::clone(&ranges.disk.engine);
            if let Some(Err(error)) = ranges.runtime.run(move || engine.persist()).await {
                error!(%range, %error, "cannot persist a repaired replica; after a crash the next check finds it corrupt again");
            }
            warn!(%range, "replaced a corrupt replica with the leader's state; comparing the replicas again");
            self.steps.replaced(now);
        }
        let status = ranges.handle.status(range)?;
        if is_corrupt && status.leader == Some(ranges.me) {
            let sound = status
                .voters
                .iter()
                .filter(|id| !map.is_corrupt(range, **id) && ranges.is_heard(**id));
            if let Some(to) = sound
                .cycle()
                .nth(self.transfers % status.voters.len().max(1))
            {
                ranges.handle.transfer(range, *to);
                self.transfers += 1;
            }
        }
        let leader = status.leader.filter(|leader| *leader != ranges.me);
        let look = RebuildLook {
            wrong: is_corrupt,
            follows: leader.is_some(),
            waits: status.wants_state_above.is_some(),
        };
        if look.waits && self.replaced.is_none() {
            ranges.handle.keep_state(range);
        }
        match self.steps.look(now, look)? {
            RebuildAct::Begin => {
                let (sender, receiver) = reply::channel();
                ranges
                    .handle
                    .replace_state(range, Box::new(|replaced| sender.send(replaced)));
                self.replaced = Some(receiver);
            }
            RebuildAct::Ask => {
                let wanted = SendState {
                    member: ranges.me.0,
                    above: status.wants_state_above?.0,
                };
                let answer = checks
                    .call_check(leader?, range, Op::SendState(wanted))
                    .await?;
                self.steps.answered(now, answer.sending);
            }
            RebuildAct::CallOff => {
                self.replaced = None;
                ranges.handle.keep_state(range);
            }
            RebuildAct::Compare => {
                // If this call is lost, the leader's next repeated check clears the record.
                checks.call_check(leader?, range, Op::Compare(true)).await;
            }
            RebuildAct::GiveUp => error!(
                %range,
                "a corrupt replica could not be replaced with the leader's state, or differed again afterwards: move it away with \
                 \"flotilla ranges move\", or replace this member"
            ),
        }
        Some(())
    }

    /// True once, when a snapshot has replaced the state.
    fn take_replaced(&mut self) -> bool {
        let Some(receiver) = &mut self.replaced else {
            return false;
        };
        let Poll::Ready(answer) = Pin::new(receiver).poll(&mut Context::from_waker(Waker::noop()))
        else {
            return false;
        };
        self.replaced = None;
        if !matches!(answer, Ok(Ok(()))) {
            // The host was too busy for the request, or the replica has left and returned.
            self.steps = Rebuild::default();
        }
        matches!(answer, Ok(Ok(())))
    }
}
