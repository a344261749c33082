//! Three `RawNode`s on simulated disks, with lost messages and power losses within writes. `Node::handle_ready` is a Ready loop to copy.

use std::collections::BTreeMap;

use fastrand::Rng;
use flotilla_suites::raft_rs::LogStorage;
use protobuf::Message as _;
use raft::eraftpb::{
    ConfChange, ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState, Entry, EntryType,
    Message, MessageType, Snapshot,
};
use raft::{Config, RawNode, SnapshotStatus, StateRole, Storage};
use raft_log::vfs::sim::{CrashKind, SimFs};

use crate::common::for_seeds;
use crate::open;

/// A learner that is added and removed, and never runs.
const LEARNER: u64 = 9;

struct Node {
    fs: SimFs,
    raw: RawNode<LogStorage>,
    /// The state machine: context and data of all commands, concatenated. It is lost in a restart.
    state: Vec<u8>,
    applied: u64,
}

/// What all nodes must agree on, across restarts.
#[derive(Default)]
struct History {
    states: BTreeMap<u64, Vec<u8>>,
    leaders: BTreeMap<u64, u64>,
    snapshots_received: u64,
    conf_changes: u64,
}

impl Node {
    fn start(id: u64, fs: SimFs) -> Self {
        let mut storage = open(&fs);
        if !storage.initial_state().unwrap().initialized() {
            storage
                .set_conf_state(0, &ConfState::from(([1, 2, 3], [])))
                .unwrap();
        }
        let snapshot = storage.last_snapshot().unwrap().unwrap_or_default();
        let applied = snapshot.get_metadata().index;
        let config = Config {
            applied,
            election_tick: 10,
            max_size_per_msg: 100,
            ..Config::new(id)
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raw = RawNode::new(&config, storage, &logger).unwrap();
        Self {
            fs,
            raw,
            state: snapshot.data.to_vec(),
            applied,
        }
    }

    fn handle_ready(&mut self, out: &mut Vec<Message>, history: &mut History) -> raft::Result<()> {
        while self.raw.has_ready() {
            let mut ready = self.raw.ready();
            out.extend(ready.take_messages());
            self.raw.mut_store().save_ready(&ready)?;
            out.extend(ready.take_persisted_messages());
            if !ready.snapshot().is_empty() {
                self.state = ready.snapshot().data.to_vec();
                self.applied = ready.snapshot().get_metadata().index;
                history.snapshots_received += 1;
            }
            self.apply(ready.take_committed_entries(), history)?;
            let mut light = self.raw.advance(ready);
            out.extend(light.take_messages());
            self.apply(light.take_committed_entries(), history)?;
            self.raw.advance_apply();
        }
        Ok(())
    }

    fn apply(&mut self, entries: Vec<Entry>, history: &mut History) -> raft::Result<()> {
        for entry in entries {
            let conf = match entry.entry_type {
                EntryType::EntryNormal => {
                    self.state.extend([entry.context, entry.data].concat());
                    None
                }
                _ if entry.index <= self.raw.store().conf_index()? => None,
                EntryType::EntryConfChange => {
                    let change = ConfChange::parse_from_bytes(&entry.data)?;
                    Some(self.raw.apply_conf_change(&change)?)
                }
                EntryType::EntryConfChangeV2 => {
                    let change = ConfChangeV2::parse_from_bytes(&entry.data)?;
                    Some(self.raw.apply_conf_change(&change)?)
                }
            };
            if let Some(conf) = conf {
                self.raw.mut_store().set_conf_state(entry.index, &conf)?;
                history.conf_changes += 1;
            }
            assert_eq!(entry.index, self.applied + 1);
            self.applied = entry.index;
            let agreed = history
                .states
                .entry(entry.index)
                .or_insert_with(|| self.state.clone());
            assert_eq!(*agreed, self.state, "state at {}", entry.index);
        }
        Ok(())
    }

    fn compact(&mut self) -> raft::Result<()> {
        let storage = self.raw.mut_store();
        // Until then the saved configuration is newer than the state.
        if self.applied < storage.conf_index()?.max(1) {
            return Ok(());
        }
        let mut snapshot = Snapshot {
            data: self.state.clone().into(),
            ..Snapshot::default()
        };
        let meta = snapshot.mut_metadata();
        (meta.index, meta.term) = (self.applied, storage.term(self.applied)?);
        meta.set_conf_state(storage.initial_state()?.conf_state);
        storage.save_snapshot(&snapshot)?;
        storage.compact(self.applied + 1)
    }

    /// A leader may drop any proposal, so the results do not matter.
    fn propose(&mut self, rng: &mut Rng) {
        let _ = match rng.u8(..20) {
            0 => {
                let mut add = ConfChange::default();
                (add.change_type, add.node_id) = (ConfChangeType::AddLearnerNode, LEARNER);
                self.raw.propose_conf_change(vec![], add)
            }
            1 => {
                let mut remove = ConfChangeSingle::default();
                (remove.change_type, remove.node_id) = (ConfChangeType::RemoveNode, LEARNER);
                let mut change = ConfChangeV2::default();
                change.changes.push(remove);
                self.raw.propose_conf_change(vec![], change)
            }
            _ => self.raw.propose(vec![rng.u8(..)], vec![rng.u8(..); 3]),
        };
    }

    /// One tick. An error means that the disk has lost power.
    fn step(
        &mut self,
        rng: &mut Rng,
        has_faults: bool,
        out: &mut Vec<Message>,
        history: &mut History,
    ) -> raft::Result<()> {
        // raft-rs draws this without a seed.
        self.raw
            .raft
            .set_randomized_election_timeout(rng.usize(10..20));
        self.raw.tick();
        let (id, term) = (self.raw.raft.id, self.raw.raft.term);
        if self.raw.raft.state == StateRole::Leader {
            assert_eq!(
                *history.leaders.entry(term).or_insert(id),
                id,
                "leader of term {term}"
            );
            if has_faults {
                self.propose(rng);
            }
        }
        self.handle_ready(out, history)?;
        if has_faults && rng.u8(..15) == 0 {
            self.compact()?;
        }
        Ok(())
    }
}

fn deliver(nodes: &mut [Node], message: Message, is_lost: bool) {
    let (from, to) = (message.from, message.to);
    let is_snapshot = message.msg_type == MessageType::MsgSnapshot;
    if !is_lost && to != LEARNER {
        nodes[to as usize - 1].raw.step(message).unwrap();
    }
    if is_snapshot {
        let status = if is_lost {
            SnapshotStatus::Failure
        } else {
            SnapshotStatus::Finish
        };
        nodes[from as usize - 1].raw.report_snapshot(to, status);
    }
}

fn run(seed: u64) {
    let mut rng = Rng::with_seed(seed);
    let mut nodes = [1, 2, 3].map(|id| Node::start(id, SimFs::new(seed * 3 + id)));
    let (mut history, mut isolated, mut restarts) = (History::default(), 0, 0);
    for tick in 0..1_200 {
        let has_faults = tick < 1_000;
        if tick % 50 == 0 {
            isolated = rng.u64(..=3);
        }
        let mut messages = Vec::new();
        for node in &mut nodes {
            // raft-rs panics if a read fails, so the node restarts before it gets another message.
            let loses_power = has_faults && rng.u8(..60) == 0;
            if loses_power {
                node.fs.fail_after(rng.u64(..4));
            }
            let stepped = node.step(&mut rng, has_faults, &mut messages, &mut history);
            assert!(stepped.is_ok() || node.fs.is_down(), "{stepped:?}");
            if loses_power || tick == 1_000 {
                node.fs.crash(CrashKind::Power);
                *node = Node::start(node.raw.raft.id, node.fs.clone());
                restarts += 1;
            }
        }
        // raft-rs sends in the order of a hash map.
        messages.sort_by_key(|message| (message.from, message.to));
        for message in messages {
            let is_cut = [message.from, message.to].contains(&isolated);
            deliver(
                &mut nodes,
                message,
                has_faults && (is_cut || rng.u8(..20) == 0),
            );
        }
    }
    let (index, state) = history.states.last_key_value().unwrap();
    for node in &nodes {
        assert_eq!((node.applied, &node.state), (*index, state));
    }
    let counts = [
        *index,
        restarts,
        history.snapshots_received,
        history.conf_changes,
    ];
    assert!(
        *index > 50 && !counts.contains(&0),
        "the run covers too little: {counts:?}"
    );
}

#[test]
fn three_nodes_with_power_losses_keep_every_applied_entry() {
    for_seeds(30, run);
}
