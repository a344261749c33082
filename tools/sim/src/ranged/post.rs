//! Messages between stores, and their way over the network.

use std::collections::BTreeMap;
use std::mem::discriminant;

use multiraft::forward::ForwardMessage;
use multiraft::liveness::Beat;
use multiraft::{Outbox, SnapshotTransfer};
use raft_log::{GroupId, NodeId};
use raft_node::core::{Body, Message};

use super::SECOND;
use super::settings::{id_of, place_of};
use super::world::{Event, World};
use crate::oracle::Shared;
use crate::world::brief_of_group;

/// A stray may come so late: after elections, moves and restarts.
const VERY_LATE_MS_MAX: u64 = 4 * SECOND;
/// Longer than any message takes that is no stray.
const STRAY_MS_MIN: u64 = 100;

#[derive(Clone)]
pub(super) enum Letter {
    Raft(GroupId, Message),
    Forward(GroupId, ForwardMessage),
    Beat(Beat),
}

impl Letter {
    fn group(&self) -> Option<GroupId> {
        match self {
            Self::Raft(group, _) | Self::Forward(group, _) => Some(*group),
            Self::Beat(_) => None,
        }
    }
}

#[derive(Default)]
struct Sent {
    letters: Vec<(NodeId, Letter)>,
    transfers: Vec<SnapshotTransfer>,
}

/// The outbox of a host. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Wire {
    sent: Shared<Sent>,
    pub(super) better_connected: Shared<Vec<NodeId>>,
}

impl Outbox for Wire {
    fn send(&mut self, group: GroupId, to: NodeId, message: Message) {
        let letter = Letter::Raft(group, message);
        self.sent.get().letters.push((to, letter));
    }

    fn forward(&mut self, group: GroupId, to: NodeId, message: ForwardMessage) {
        let letter = Letter::Forward(group, message);
        self.sent.get().letters.push((to, letter));
    }

    fn beat(&mut self, to: NodeId, beat: Beat) {
        self.sent.get().letters.push((to, Letter::Beat(beat)));
    }

    fn send_snapshot(&mut self, transfer: SnapshotTransfer) {
        self.sent.get().transfers.push(transfer);
    }

    fn is_better_connected(&self, member: NodeId) -> bool {
        self.better_connected.get().contains(&member)
    }
}

/// Trouble of the network for some stores or groups, each with the time at which it ends.
#[derive(Default)]
pub(super) struct Jams {
    /// All messages take so much longer, without an end.
    pub(super) delay_ms: u64,
    /// The store gets no message of the group. Its replica lags, while the store counts as alive.
    pub(super) deaf: BTreeMap<(usize, GroupId), u64>,
    /// The store gets no entry of the directory, but still timestamps.
    pub(super) stale: BTreeMap<usize, u64>,
    /// Messages from the one store to the other all arrive at the end.
    pub(super) held: BTreeMap<(usize, usize), u64>,
    /// Messages of the group do not pass between these stores and the others.
    pub(super) rifts: BTreeMap<GroupId, (Vec<NodeId>, u64)>,
    /// Messages of all groups above this one are lost, so that a split stays open.
    pub(super) mute_above: Option<(GroupId, u64)>,
    /// Copies of the calls and responses between stores, for a test that delivers them again.
    #[cfg(test)]
    pub(super) recorded: Option<Vec<(usize, usize, Letter)>>,
}

impl Jams {
    /// Whether a message of a group is lost.
    pub(super) fn stop(&self, now: u64, group: GroupId, from: usize, to: usize) -> bool {
        let is_deaf = self.deaf.get(&(to, group)).is_some_and(|end| *end > now);
        let is_parted = self.rifts.get(&group).is_some_and(|(side, end)| {
            *end > now && side.contains(&id_of(from)) != side.contains(&id_of(to))
        });
        let is_mute = self
            .mute_above
            .is_some_and(|(last, end)| end > now && group > last);
        is_deaf || is_parted || is_mute
    }
}

/// A group for the reader of a trace.
pub(super) fn name(group: GroupId) -> String {
    match group
        .0
        .checked_sub(flotilla_keyspace::mvcc::range::FIRST_RANGE.0)
    {
        Some(number) => format!("r{number}"),
        None if group.0 == 0 => "map".to_owned(),
        None => format!("g{}", group.0),
    }
}

impl World {
    /// Gives the network all that the host of a store has sent.
    pub(super) fn carry(&mut self, from: usize) {
        let Some(process) = &self.stores[from].up else {
            return;
        };
        let Sent { letters, transfers } = std::mem::take(&mut *process.wire.sent.get());
        for transfer in transfers {
            self.begin_transfer(from, transfer);
        }
        for (to, letter) in letters {
            if let Letter::Raft(group, message) = &letter {
                self.votes.sent(*group, id_of(from), to, message);
            }
            if letter.group().is_some_and(|group| group.0 != 0) {
                self.tally.count("messages of ranges");
            }
            if let Letter::Forward(..) = letter {
                self.tally.count("calls and responses");
            }
            self.post(from, place_of(to), letter);
        }
    }

    fn post(&mut self, from: usize, to: usize, letter: Letter) {
        let now = self.now;
        if (letter.group()).is_some_and(|group| self.jams.stop(now, group, from, to)) {
            return;
        }
        if let Letter::Raft(GroupId(0), message) = &letter
            && matches!(message.body, Body::Append { .. })
            && self.jams.stale.get(&to).is_some_and(|end| *end > now)
        {
            return;
        }
        #[cfg(test)]
        if let (Some(recorded), Letter::Forward(..)) = (&mut self.jams.recorded, &letter) {
            recorded.push((from, to, letter.clone()));
        }
        #[cfg(test)]
        if let Some(mesh) = &mut self.mesh {
            mesh.send(now, from, to, &letter);
            return self.trace_letter((from, to), now, &letter);
        }
        let leaves = self
            .jams
            .held
            .get(&(from, to))
            .map_or(now, |at| now.max(*at))
            + self.jams.delay_ms;
        let mut arrivals = self.network.send(from, to);
        let (first, second) = (arrivals.next(), arrivals.next());
        let copy = second.map(|ms| (ms, letter.clone()));
        for (mut ms, letter) in first.map(|ms| (ms, letter)).into_iter().chain(copy) {
            if ms >= STRAY_MS_MIN && self.rng.chance(1, 3) {
                ms = self.rng.below(VERY_LATE_MS_MAX);
            }
            self.trace_letter((from, to), leaves + ms, &letter);
            self.at(leaves + ms, Event::Deliver(from, to, Box::new(letter)));
        }
    }

    fn trace_letter(&mut self, (from, to): (usize, usize), due: u64, letter: &Letter) {
        let (group, kind, brief): (_, _, &dyn Fn() -> String) = match letter {
            Letter::Raft(group, message) => {
                let kind = (message.term.0, discriminant(&message.body));
                (*group, Some(kind), &|| brief_of_group(message))
            }
            Letter::Forward(group, message) => (*group, None, &move || format!("{message:?}")),
            Letter::Beat(_) => return,
        };
        let ms = due - self.now;
        self.trace
            .event(self.now, &(from, to, due, group, kind), || {
                let (from, to, group) = (from + 1, to + 1, name(group));
                format!("n{from} -> n{to} {group}: {} in {ms}", brief())
            });
    }

    pub(super) fn deliver(&mut self, from: usize, to: usize, letter: Letter) {
        let process = self.stores[to].up.as_ref();
        let Some(process) = process.filter(|_| self.network.carries(from, to)) else {
            return;
        };
        let (handle, from) = (&process.handle, id_of(from));
        match letter {
            Letter::Raft(group, message) => handle.deliver(group, from, message),
            Letter::Forward(group, message) => handle.deliver_forward(group, from, message),
            Letter::Beat(beat) => handle.deliver_beat(from, beat),
        }
    }
}
