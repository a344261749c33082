//! A cluster of hosts in one thread, for tests and benchmarks. The caller controls the clock and the network.
//!
//! Nothing happens in the background: logs write inline to simulated disks, and packets wait until the caller delivers them.
//! For randomised runs with many kinds of faults, use the simulators in `flotilla-tests`.

use std::collections::BTreeMap;
use std::ops;
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use raft_log::vfs::SimFs;
use raft_log::{GroupId, IoMode, Log, LogOptions, NodeId, StoreId};
use raft_node::core::{Config, Membership, Message, Role};
use raft_node::driver::{Group, GroupConfig, GroupError, bootstrap};
use raft_node::{Applied, ApplyError, Entry, Index, StateMachine, TickContext};

use crate::forward::ForwardMessage;
use crate::liveness::Beat;
use crate::{HostCore, HostError, HostHandle, HostOptions, Outbox, Reply, SnapshotTransfer, Turn};

/// The most turns that a host takes between two deliveries.
const TURNS_MAX: usize = 100;

/// What one host sends to another.
#[derive(Clone, Debug)]
pub enum Packet {
    /// See [`Outbox::send`].
    Raft(GroupId, Message),
    /// See [`Outbox::forward`].
    Forward(GroupId, ForwardMessage),
    /// See [`Outbox::beat`].
    Beat(Beat),
}

/// What the hosts have sent and the network has not delivered yet.
#[derive(Default)]
pub struct InFlight {
    /// Sender, recipient and packet, in the order of sending.
    pub packets: Vec<(NodeId, NodeId, Packet)>,
    /// Snapshot transfers with their senders. The cluster does not carry them; a test that needs them does.
    pub transfers: Vec<(NodeId, SnapshotTransfer)>,
}

#[derive(Clone, Default)]
struct Network(Arc<Mutex<InFlight>>);

impl Network {
    fn lock(&self) -> MutexGuard<'_, InFlight> {
        self.0.lock().expect("a panic ends the test")
    }
}

/// The outbox of one host.
struct Wire(NodeId, Network);

impl Wire {
    fn push(&self, to: NodeId, packet: Packet) {
        self.1.lock().packets.push((self.0, to, packet));
    }
}

impl Outbox for Wire {
    fn send(&mut self, group: GroupId, to: NodeId, message: Message) {
        self.push(to, Packet::Raft(group, message));
    }

    fn forward(&mut self, group: GroupId, to: NodeId, message: ForwardMessage) {
        self.push(to, Packet::Forward(group, message));
    }

    fn beat(&mut self, to: NodeId, beat: Beat) {
        self.push(to, Packet::Beat(beat));
    }

    fn send_snapshot(&mut self, transfer: SnapshotTransfer) {
        self.1.lock().transfers.push((self.0, transfer));
    }
}

/// A running member.
pub struct Node<S: StateMachine> {
    /// The log that its groups share.
    pub log: Log,
    /// Its host.
    pub core: HostCore<S>,
    /// The handle of its host.
    pub handle: HostHandle<S>,
}

impl<S: StateMachine> Node<S> {
    /// Runs one turn of the host, and then lets the log write. The turn also counts as busy if the log wrote.
    pub fn turn(&mut self, now: u64) -> Result<Turn, GroupError> {
        let turn = self.core.turn(now)?;
        let busy = self.log.drive()? || turn.busy;
        Ok(Turn { busy, ..turn })
    }
}

/// Hosts, their disks, the network between them and a clock. `cluster[id]` is a running member.
pub struct Cluster<S: StateMachine> {
    /// The running members. Remove one to stop it; packets for it are then lost.
    pub nodes: BTreeMap<NodeId, Node<S>>,
    /// The current tick.
    pub now: u64,
    /// Members that are cut off: packets from and to them are lost.
    pub cut: Vec<NodeId>,
    /// Simulates slow disks: logs write only every N ticks. With zero, the default, they write at once.
    pub sync_every: u64,
    /// The number of Raft messages that were delivered or lost.
    pub messages: usize,
    disks: BTreeMap<NodeId, SimFs>,
    network: Network,
}

impl<S: StateMachine> Default for Cluster<S> {
    fn default() -> Self {
        Self {
            nodes: BTreeMap::new(),
            now: 0,
            cut: Vec::new(),
            sync_every: 0,
            messages: 0,
            disks: BTreeMap::new(),
            network: Network::default(),
        }
    }
}

impl<S: StateMachine> Cluster<S> {
    /// A member's disk, which outlasts its restarts.
    pub fn disk(&mut self, id: NodeId) -> &SimFs {
        self.disks.entry(id).or_insert_with(|| SimFs::new(id.0))
    }

    /// Opens the log on a member's [disk](Self::disk).
    pub fn open_log(&mut self, id: NodeId) -> Log {
        let mut options = LogOptions::new("/log", StoreId(id.0));
        options.io = IoMode::Inline;
        let opened = Log::open(self.disk(id).shared(), options);
        opened.expect("the disk works").0
    }

    /// Starts a member, or replaces a running one. Its log must be in [`IoMode::Inline`], and may be on any disk.
    pub fn start(
        &mut self,
        id: NodeId,
        log: Log,
        groups: Vec<Group<S>>,
        options: HostOptions,
    ) -> &mut Node<S> {
        let outbox = Box::new(Wire(id, self.network.clone()));
        let (core, handle) = HostCore::new(log.clone(), groups, options, outbox, Box::new(|| {}));
        self.nodes.insert(id, Node { log, core, handle });
        &mut self[id]
    }

    /// Locks the network. Drop the guard before a host takes a turn.
    pub fn in_flight(&self) -> MutexGuard<'_, InFlight> {
        self.network.lock()
    }

    /// Delivers the packets in flight. `copies` sees each one with its sender and recipient, even one that will be lost, and
    /// decides how many copies of it arrive.
    pub fn deliver(&mut self, mut copies: impl FnMut(NodeId, NodeId, &Packet) -> usize) {
        let packets = std::mem::take(&mut self.in_flight().packets);
        for (from, to, packet) in packets {
            self.messages += usize::from(matches!(packet, Packet::Raft(..)));
            let copies = copies(from, to, &packet);
            let is_cut = self.cut.contains(&from) || self.cut.contains(&to);
            let Some(Node { handle, .. }) = self.nodes.get(&to).filter(|_| !is_cut) else {
                continue;
            };
            for packet in std::iter::repeat_n(packet, copies) {
                match packet {
                    Packet::Raft(group, message) => handle.deliver(group, from, message),
                    Packet::Forward(group, message) => handle.deliver_forward(group, from, message),
                    Packet::Beat(beat) => handle.deliver_beat(from, beat),
                }
            }
        }
    }

    /// Runs turns on each host until it is idle.
    fn settle(&mut self) {
        for node in self.nodes.values_mut() {
            if self.now.is_multiple_of(self.sync_every) {
                node.log.drive().expect("the disk works");
            }
            for _ in 0..TURNS_MAX {
                let turn = match self.sync_every {
                    0 => node.turn(self.now),
                    _ => node.core.turn(self.now),
                };
                if !turn.expect("the host does not fail").busy {
                    break;
                }
            }
        }
    }

    /// Advances the clock on a network where a packet takes one tick.
    pub fn run(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.now += 1;
            self.deliver(|_, _, _| 1);
            self.settle();
        }
    }

    /// Advances the clock on a network with two round trips in each tick. `copies` is as for [`Self::deliver`].
    pub fn run_with(
        &mut self,
        ticks: u64,
        mut copies: impl FnMut(NodeId, NodeId, &Packet) -> usize,
    ) {
        for _ in 0..ticks {
            self.now += 1;
            for _ in 0..4 {
                self.settle();
                self.deliver(&mut copies);
            }
        }
    }

    /// The group's leader with the highest term, among those that have committed an entry in their term.
    pub fn leader(&self, group: GroupId) -> Option<NodeId> {
        let leaders = self.nodes.iter().filter_map(|(id, node)| {
            let status = node.core.core_status(group)?;
            (status.role == Role::Leader && status.committed_in_term).then_some((status.term, *id))
        });
        leaders.max().map(|(_, id)| id)
    }
}

impl<S: StateMachine> ops::Index<NodeId> for Cluster<S> {
    type Output = Node<S>;

    fn index(&self, id: NodeId) -> &Node<S> {
        self.nodes.get(&id).expect("the member runs")
    }
}

impl<S: StateMachine> ops::IndexMut<NodeId> for Cluster<S> {
    fn index_mut(&mut self, id: NodeId) -> &mut Node<S> {
        self.nodes.get_mut(&id).expect("the member runs")
    }
}

/// Opens the group that `config` names. If the log does not have the group yet, creates it with these voters.
pub fn open_group<S: StateMachine>(
    log: &Log,
    voters: &[NodeId],
    config: Config,
    catch_up_entries: u64,
    machine: S,
) -> Group<S> {
    let id = config.group;
    let membership = Membership::of_voters(voters.iter().copied());
    bootstrap(log, id, 1, &membership).expect("the disk works");
    let config = GroupConfig {
        core: config.validate().expect("the configuration is valid"),
        catch_up_entries,
    };
    Group::open(id, config, log.clone(), machine).expect("the group opens")
}

/// A reply to pass to a host, and the receiver of its result.
pub fn capture<T: Send + 'static>() -> (Reply<T>, Receiver<Result<T, HostError>>) {
    let (sender, receiver) = channel();
    // The test may have dropped the receiver.
    (Box::new(move |result| drop(sender.send(result))), receiver)
}

/// A state machine without data. The output of an entry is its index.
#[derive(Default)]
pub struct Stateless(Applied);

impl StateMachine for Stateless {
    type Output = Index;

    fn applied(&self) -> Applied {
        self.0.clone()
    }

    fn durable_index(&self) -> Index {
        self.0.index
    }

    fn request_persist(&mut self) {}

    fn apply(
        &mut self,
        entries: &[Entry],
        _: Option<&Membership>,
        outputs: &mut Vec<Index>,
    ) -> Result<(), ApplyError> {
        for entry in entries {
            (self.0.index, self.0.term) = (entry.index, entry.term);
            outputs.push(entry.index);
        }
        Ok(())
    }

    fn tick(&mut self, _: TickContext, _: &mut Vec<Bytes>) {}

    fn next_deadline(&self) -> Option<u64> {
        None
    }
}
