//! Snapshots on their way between stores: one step for the offer, one for each chunk, and one for the answer.
//!
//! A step that the network loses is tried again, until the transfer has been silent for too long. The hosts do all else themselves. The frames
//! of a transfer are not doubled or reordered here; the [world of one group](crate::world) does that.
//!
//! One rule is checked here: no snapshot takes a replica over a split that is still open.

use multiraft::ranged::View as _;
use multiraft::{SnapshotTransfer, begin_receive};
use raft_log::snapshot::{SnapshotReceiver, SnapshotSender};

use super::SECOND;
use super::post::name;
use super::rest::view;
use super::settings::{id_of, place_of};
use super::store::Process;
use super::world::{Event, World};
use crate::node::Stopped;
use crate::oracle::Shared;

/// Until a step that was lost is tried again.
const AGAIN_MS: u64 = 30;
const SILENT_MS_MAX: u64 = SECOND;

pub(super) struct Transfer {
    pub(super) from: usize,
    pub(super) to: usize,
    transfer: SnapshotTransfer,
    sender: SnapshotSender,
    stage: Stage,
    heard_at: u64,
}

enum Stage {
    Offered,
    Receiving(Box<SnapshotReceiver>),
    /// The receiver's host has it, and will say whether it took it.
    Delivered(Shared<Option<bool>>),
    Ended {
        is_taken: bool,
    },
}

impl Transfer {
    fn step(&mut self, at: &Process) -> Result<(), Stopped> {
        let failed = Stage::Ended { is_taken: false };
        self.stage = match std::mem::replace(&mut self.stage, failed) {
            Stage::Offered => {
                let (disk, manifest) = (&at.disk, self.sender.manifest());
                let status = at.handle.status(manifest.group);
                let above = status.and_then(|status| status.wants_state_above);
                match begin_receive(&disk.log, &disk.snapshots, manifest, above)? {
                    Some(receiver) => Stage::Receiving(Box::new(receiver)),
                    None => Stage::Ended { is_taken: true },
                }
            }
            Stage::Receiving(mut receiver) if receiver.next() < receiver.chunks() => {
                self.sender.seek(receiver.next())?;
                let chunk = self.sender.next_chunk()?;
                let (number, bytes) = chunk.expect("it is below the number of chunks");
                receiver.push(number, &bytes)?;
                self.transfer.moving();
                Stage::Receiving(receiver)
            }
            Stage::Receiving(receiver) => {
                let answer = Shared::default();
                let for_host = answer.clone();
                let reply = move |taken: Result<(), _>| *for_host.get() = Some(taken.is_ok());
                let (from, sent_in) = (id_of(self.from), self.transfer.sent_in());
                (at.handle).deliver_snapshot(from, sent_in, receiver.finish()?, Box::new(reply));
                Stage::Delivered(answer)
            }
            Stage::Delivered(answer) => {
                let said = *answer.get();
                said.map_or(Stage::Delivered(answer), |is_taken| Stage::Ended {
                    is_taken,
                })
            }
            ended @ Stage::Ended { .. } => ended,
        };
        Ok(())
    }
}

impl World {
    pub(super) fn begin_transfer(&mut self, from: usize, transfer: SnapshotTransfer) {
        let Ok(sender) = transfer.open() else {
            return;
        };
        let (to, group) = (place_of(transfer.to()), transfer.group());
        // A store receives one snapshot of a group at a time.
        (self.transfers).retain(|_, other| (other.to, other.transfer.group()) != (to, group));
        let index = transfer.snapshot().index;
        // The receiver would have the left half without the right one.
        let state = view(&self.stores[from], group);
        // After a crash the state may lie before the snapshot, at a split that had ended by then.
        let open = state.split_at()..=state.applied();
        assert!(
            state.standing().split.is_none() || !open.contains(&index),
            "splits: store n{} sends a snapshot of {} in which a split is open",
            from + 1,
            name(group)
        );
        self.say(|| {
            format!(
                "n{} -> n{} {}: snapshot of {index}",
                from + 1,
                to + 1,
                name(group)
            )
        });
        let transfer = Transfer {
            from,
            to,
            transfer,
            sender,
            stage: Stage::Offered,
            heard_at: self.now,
        };
        let number = self.next_event;
        self.transfers.insert(number, transfer);
        self.at(self.now + 1, Event::Transfer(number));
    }

    pub(super) fn step_transfer(&mut self, number: u64) {
        let Some(mut one) = self.transfers.remove(&number) else {
            return;
        };
        let (now, from, to) = (self.now, one.from, one.to);
        if !one.transfer.is_wanted() || now - one.heard_at > SILENT_MS_MAX {
            return;
        }
        let ms = self.network.send(from, to).next();
        let is_jammed = self.jams.stop(now, one.transfer.group(), from, to);
        #[cfg(test)]
        let is_jammed = is_jammed || self.mesh.as_ref().is_some_and(|mesh| mesh.blocks(from, to));
        let ms = ms.filter(|_| self.network.carries(to, from) && !is_jammed);
        let receiver = self.stores[to].up.as_ref();
        if let Some(process) = receiver.filter(|at| ms.is_some() && at.tasks_paused_until <= now) {
            one.heard_at = now;
            let was_delivered = matches!(one.stage, Stage::Delivered(_));
            if let Err(Stopped(why)) = one.step(process) {
                self.say(|| format!("n{}: no snapshot: {why}", to + 1));
            }
            if let Stage::Ended { is_taken } = one.stage {
                if is_taken {
                    self.tally.add("snapshots taken", u64::from(was_delivered));
                    one.transfer.taken();
                }
                return;
            }
        }
        self.transfers.insert(number, one);
        self.at(now + ms.unwrap_or(AGAIN_MS), Event::Transfer(number));
    }
}
