//! Listens between a host and its network, and can make that network a bad one.
//!
//! A [`Tap`] tells what members say to each other as [`Event`]s: votes and what is rare one by one, the rest as a sum for each way, once
//! [`Tap::flush`] is called. It loses or delays messages as [`Faults`] say, in the way of a network: nobody is told. `flotilla demo` gives
//! one to each of its members; a server has none, and no way to get one.
//!
//! What it loses are the messages of hosts. A snapshot has a connection of its own: its pieces go on once they have begun, and it is not
//! taken up while its sender is cut off.

mod event;
mod late;
mod lead;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use raft_log::snapshot::{PendingSnapshot, SnapshotError, SnapshotManifest, SnapshotReceiver};
use raft_log::{GroupId, NodeId, Term};
use raft_node::core::Message as Raft;
use serde::{Deserialize, Serialize};

use crate::forward::ForwardMessage;
use crate::liveness::Beat;
use crate::transport::{Between, Inbound, SnapshotInbound};
use crate::{HostError, Outbox, Reply, SnapshotTransfer};
use late::Late;

pub use event::{Event, Grouped, Message, Says};
pub use lead::Lead;

/// What is wrong with the network of one member. Members have names here.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Faults {
    /// Members that get nothing from this one.
    pub to: BTreeSet<String>,
    /// Members from which nothing arrives.
    pub from: BTreeSet<String>,
    /// How much longer each message takes until it arrives here, in milliseconds.
    pub late_ms: u64,
}

/// Called for each event, on the threads of the host and of the transport: it must not block.
pub type Listener = Box<dyn Fn(Event) + Send + Sync>;

/// Listens to one member. Clones are the same tap.
#[derive(Clone)]
pub struct Tap(Arc<Shared>);

struct Shared {
    group: GroupId,
    listener: Listener,
    state: Mutex<State>,
}

struct State {
    me: String,
    names: BTreeMap<NodeId, String>,
    faults: Faults,
    /// By the other member, the way, and whether they were lost.
    sums: BTreeMap<(NodeId, Way, bool), Sum>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Way {
    Out,
    In,
}

/// Messages that are not told one by one.
#[derive(Default)]
struct Sum {
    entries: u64,
    last: u64,
    has: u64,
    requests: u64,
}

impl State {
    fn name(&self, id: NodeId) -> String {
        self.names
            .get(&id)
            .cloned()
            .unwrap_or_else(|| id.to_string())
    }

    fn is_lost(&self, other: NodeId, way: Way) -> bool {
        let lost = match way {
            Way::Out => &self.faults.to,
            Way::In => &self.faults.from,
        };
        !lost.is_empty() && lost.contains(&self.name(other))
    }

    fn message(&self, other: NodeId, way: Way, says: Says, lost: bool) -> Event {
        let (me, other) = (self.me.clone(), self.name(other));
        let (from, to) = match way {
            Way::Out => (me, other),
            Way::In => (other, me),
        };
        Event::Message(Message {
            from,
            to,
            says,
            lost,
            late_ms: if lost { 0 } else { self.faults.late_ms },
        })
    }
}

impl Tap {
    /// For the member of this name. It tells of one Raft group; faults are those of the whole network.
    #[must_use]
    pub fn new(me: impl Into<String>, group: GroupId, listener: Listener) -> Self {
        Self(Arc::new(Shared {
            group,
            listener,
            state: Mutex::new(State {
                me: me.into(),
                names: BTreeMap::new(),
                faults: Faults::default(),
                sums: BTreeMap::new(),
            }),
        }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // A panic of another holder leaves nothing half done.
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Names the other members. Without its name a member cannot be cut off.
    pub fn name(&self, names: BTreeMap<NodeId, String>) {
        self.state().names = names;
    }

    /// From now on this is wrong, and nothing else.
    pub fn suffer(&self, faults: Faults) {
        self.state().faults = faults;
    }

    /// Tells what was summed up since the last call.
    pub fn flush(&self) {
        let mut state = self.state();
        let sums = std::mem::take(&mut state.sums);
        let mut events = Vec::new();
        for ((other, way, lost), sum) in sums {
            let Sum {
                entries: count,
                last,
                has,
                requests,
            } = sum;
            let mut said = Vec::new();
            said.extend((count > 0).then_some(Says::Entries { count, last }));
            said.extend((has > 0).then_some(Says::Has { last: has }));
            said.extend((requests > 0).then_some(Says::Requests { count: requests }));
            if said.is_empty() {
                said.push(Says::Here);
            }
            let said = said.into_iter();
            events.extend(said.map(|says| state.message(other, way, says, lost)));
        }
        drop(state);
        events.into_iter().for_each(&self.0.listener);
    }

    /// Notes a message; false when it is lost. One that leaves is told of by the member that gets it.
    fn pass(&self, other: NodeId, way: Way, note: impl FnOnce(&mut Sum) -> Option<Says>) -> bool {
        let mut state = self.state();
        let lost = state.is_lost(other, way);
        if way == Way::Out && !lost {
            return true;
        }
        let says = note(state.sums.entry((other, way, lost)).or_default());
        let event = says.map(|says| state.message(other, way, says, lost));
        drop(state);
        event.into_iter().for_each(&self.0.listener);
        !lost
    }

    fn note(&self, group: GroupId, message: &Raft) -> impl FnOnce(&mut Sum) -> Option<Says> {
        let is_told = group == self.0.group;
        move |sum| is_told.then(|| note(sum, message)).flatten()
    }

    fn note_request(
        &self,
        group: GroupId,
        message: &ForwardMessage,
    ) -> impl FnOnce(&mut Sum) -> Option<Says> {
        let asks = matches!(
            message,
            ForwardMessage::Propose { .. } | ForwardMessage::Ask { .. }
        );
        let count = u64::from(asks && group == self.0.group);
        move |sum| {
            sum.requests += count;
            None
        }
    }
}

/// Adds a message to the sum, unless it is told by itself.
fn note(sum: &mut Sum, message: &Raft) -> Option<Says> {
    match Says::of(message) {
        Says::Entries { count, last } => {
            sum.entries += count;
            sum.last = last;
            None
        }
        Says::Has { last } => {
            sum.has = sum.has.max(last);
            None
        }
        Says::Here => None,
        rare => Some(rare),
    }
}

impl Between for Tap {
    fn outbox(&self, outbox: Box<dyn Outbox>) -> Box<dyn Outbox> {
        Box::new(TappedOutbox {
            tap: self.clone(),
            outbox,
        })
    }

    fn inbound(&self, inbound: Arc<dyn Inbound>) -> Arc<dyn Inbound> {
        Arc::new(TappedInbound {
            tap: self.clone(),
            inbound,
            late: Late::start(),
        })
    }

    fn snapshots(&self, snapshots: Arc<dyn SnapshotInbound>) -> Arc<dyn SnapshotInbound> {
        Arc::new(TappedSnapshots {
            tap: self.clone(),
            snapshots,
        })
    }
}

struct TappedOutbox {
    tap: Tap,
    outbox: Box<dyn Outbox>,
}

impl Outbox for TappedOutbox {
    fn send(&mut self, group: GroupId, to: NodeId, message: Raft) {
        if self.tap.pass(to, Way::Out, self.tap.note(group, &message)) {
            self.outbox.send(group, to, message);
        }
    }

    fn forward(&mut self, group: GroupId, to: NodeId, message: ForwardMessage) {
        let note = self.tap.note_request(group, &message);
        if self.tap.pass(to, Way::Out, note) {
            self.outbox.forward(group, to, message);
        }
    }

    fn beat(&mut self, to: NodeId, beat: Beat) {
        if self.tap.pass(to, Way::Out, |_| None) {
            self.outbox.beat(to, beat);
        }
    }

    fn send_snapshot(&mut self, transfer: SnapshotTransfer) {
        if self.tap.pass(transfer.to(), Way::Out, |_| None) {
            self.outbox.send_snapshot(transfer);
        }
    }

    fn is_better_connected(&self, member: NodeId) -> bool {
        self.outbox.is_better_connected(member)
    }
}

struct TappedInbound {
    tap: Tap,
    inbound: Arc<dyn Inbound>,
    late: Late,
}

impl TappedInbound {
    fn arrive(&self, arrival: impl FnOnce(&dyn Inbound) + Send + 'static) {
        match self.tap.state().faults.late_ms {
            0 => arrival(self.inbound.as_ref()),
            ms => {
                let inbound = Arc::clone(&self.inbound);
                let arrival = Box::new(move || arrival(inbound.as_ref()));
                self.late.hold(Duration::from_millis(ms), arrival);
            }
        }
    }
}

impl Inbound for TappedInbound {
    fn deliver(&self, group: GroupId, from: NodeId, message: Raft) {
        if self.tap.pass(from, Way::In, self.tap.note(group, &message)) {
            self.arrive(move |inbound| inbound.deliver(group, from, message));
        }
    }

    fn forward(&self, group: GroupId, from: NodeId, message: ForwardMessage) {
        let note = self.tap.note_request(group, &message);
        if self.tap.pass(from, Way::In, note) {
            self.arrive(move |inbound| inbound.forward(group, from, message));
        }
    }

    fn beat(&self, from: NodeId, beat: Beat) {
        if self.tap.pass(from, Way::In, |_| None) {
            self.arrive(move |inbound| inbound.beat(from, beat));
        }
    }

    fn report(&self, from: NodeId, report: Bytes) {
        if self.tap.pass(from, Way::In, |_| None) {
            self.arrive(move |inbound| inbound.report(from, report));
        }
    }
}

struct TappedSnapshots {
    tap: Tap,
    snapshots: Arc<dyn SnapshotInbound>,
}

impl SnapshotInbound for TappedSnapshots {
    fn begin(&self, manifest: SnapshotManifest) -> Result<Option<SnapshotReceiver>, SnapshotError> {
        let index = manifest.snapshot.index.0;
        let receiver = self.snapshots.begin(manifest)?;
        if let Some(receiver) = &receiver {
            (self.tap.0.listener)(Event::TakesState {
                member: self.tap.state().me.clone(),
                index,
                pieces: receiver.chunks(),
                there: receiver.next(),
            });
        }
        Ok(receiver)
    }

    fn deliver(&self, from: NodeId, sent_in: Term, pending: PendingSnapshot, reply: Reply<()>) {
        if !self.tap.pass(from, Way::In, |_| None) {
            return reply(Err(HostError::Timeout));
        }
        let (tap, index) = (self.tap.clone(), pending.reference().index.0);
        let told: Reply<()> = Box::new(move |taken| {
            if taken.is_ok() {
                let member = tap.state().me.clone();
                (tap.0.listener)(Event::TookState { member, index });
            }
            reply(taken);
        });
        self.snapshots.deliver(from, sent_in, pending, told);
    }
}

#[cfg(test)]
mod tests;
