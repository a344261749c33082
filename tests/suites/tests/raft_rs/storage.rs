//! The adapter beside `MemStorage` on random operations, and the cases in which the two differ on purpose.

use fastrand::Rng;
use flotilla_suites::raft_rs::LogStorage;
use raft::eraftpb::{ConfState, Entry, EntryType, HardState, Snapshot};
use raft::storage::MemStorage;
use raft::{GetEntriesContext, Storage, StorageError};
use raft_log::vfs::sim::{CrashKind, SimFs};

use crate::common::for_seeds;
use crate::open;

fn bytes(rng: &mut Rng, len_max: usize) -> Vec<u8> {
    (0..rng.usize(..=len_max)).map(|_| rng.u8(..)).collect()
}

fn entry(rng: &mut Rng, index: u64, term: u64) -> Entry {
    let types = [
        EntryType::EntryNormal,
        EntryType::EntryConfChange,
        EntryType::EntryConfChangeV2,
    ];
    Entry {
        entry_type: rng.choice(types).unwrap(),
        index,
        term,
        data: bytes(rng, 300).into(),
        context: bytes(rng, 4).into(),
        sync_log: rng.bool(),
        ..Entry::default()
    }
}

fn conf_state(rng: &mut Rng) -> ConfState {
    let mut ids = || (0..rng.usize(..3)).map(|_| rng.u64(1..)).collect();
    ConfState {
        voters: ids(),
        learners: ids(),
        voters_outgoing: ids(),
        learners_next: ids(),
        auto_leave: rng.bool(),
        ..ConfState::default()
    }
}

fn snapshot(index: u64, term: u64, conf: ConfState) -> Snapshot {
    let mut snapshot = Snapshot {
        data: format!("state at {index}").into(),
        ..Snapshot::default()
    };
    let meta = snapshot.mut_metadata();
    (meta.index, meta.term) = (index, term);
    meta.set_conf_state(conf);
    snapshot
}

fn read(storage: &impl Storage, low: u64, high: u64, max: Option<u64>) -> raft::Result<Vec<Entry>> {
    storage.entries(low, high, max, GetEntriesContext::empty(false))
}

#[derive(Default)]
struct Model {
    memory: MemStorage,
    /// The term before the first entry, which the trait requires and `MemStorage` forgets in a compaction.
    base_term: u64,
    /// `MemStorage` keeps no data of snapshots.
    snapshot: Option<Snapshot>,
}

impl Model {
    fn bounds(&self) -> (u64, u64) {
        (
            self.memory.first_index().unwrap(),
            self.memory.last_index().unwrap(),
        )
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        match (index + 1).cmp(&self.bounds().0) {
            std::cmp::Ordering::Less => Err(StorageError::Compacted.into()),
            std::cmp::Ordering::Equal => Ok(self.base_term),
            std::cmp::Ordering::Greater => self.memory.term(index),
        }
    }

    /// Makes one change that Raft allows, in both stores.
    fn change(&mut self, ours: &mut LogStorage, rng: &mut Rng) {
        let (first, last) = self.bounds();
        let mut state = self.memory.rl().hard_state().clone();
        match rng.u8(..12) {
            0..5 => {
                let from = if rng.bool() {
                    last + 1
                } else {
                    rng.u64(state.commit + 1..=last + 1)
                };
                let term = rng.u64(self.term(from - 1).unwrap()..=state.term);
                let entries = (from..from + rng.u64(..6)).map(|index| entry(rng, index, term));
                let entries = Vec::from_iter(entries);
                assert_eq!(ours.append(&entries), self.memory.wl().append(&entries));
            }
            5..8 => {
                if rng.bool() {
                    (state.term, state.vote) = (state.term + 1, 0);
                }
                if state.vote == 0 {
                    state.vote = rng.u64(..3);
                }
                state.commit = rng.u64(state.commit..=last);
                ours.set_hard_state(&state).unwrap();
                self.memory.wl().set_hardstate(state);
            }
            8 => {
                let conf = conf_state(rng);
                ours.set_conf_state(state.commit, &conf).unwrap();
                assert_eq!(ours.conf_index(), Ok(state.commit));
                self.memory.wl().set_conf_state(conf);
            }
            9 => {
                // `MemStorage` loses its indexes if no entry remains.
                let index = rng.u64(first - 1..=state.commit);
                self.base_term = self.term(index.max(first) - 1).unwrap();
                assert_eq!(ours.compact(index), self.memory.wl().compact(index));
            }
            10 => {
                let new = snapshot(
                    state.commit,
                    self.term(state.commit).unwrap(),
                    conf_state(rng),
                );
                ours.save_snapshot(&new).unwrap();
                self.snapshot = Some(new);
            }
            _ => {
                let is_stale = first > 2 && rng.bool();
                let index = if is_stale {
                    first - 2
                } else {
                    rng.u64(state.commit + 1..last + 4)
                };
                let new = snapshot(index, state.term, conf_state(rng));
                let expected = self.memory.wl().apply_snapshot(new.clone());
                assert_eq!(ours.apply_snapshot(&new), expected);
                if expected.is_ok() {
                    (self.base_term, self.snapshot) = (state.term, Some(new));
                }
            }
        }
    }

    fn compare(&self, ours: &LogStorage, rng: &mut Rng) {
        let (first, last) = self.bounds();
        assert_eq!(
            (ours.first_index(), ours.last_index()),
            (Ok(first), Ok(last))
        );
        let (found, expected) = (
            ours.initial_state().unwrap(),
            self.memory.initial_state().unwrap(),
        );
        assert_eq!(found.hard_state, expected.hard_state);
        assert_eq!(found.conf_state, expected.conf_state);
        assert_eq!(ours.last_snapshot().unwrap(), self.snapshot);
        for index in first.saturating_sub(3)..last + 3 {
            assert_eq!(ours.term(index), self.term(index), "term of {index}");
        }
        // `MemStorage` panics on any read of an empty log.
        if first <= last {
            let (low, max) = (rng.u64(first - 1..=last), Some(rng.u64(..1_500)));
            let high = rng.u64(low..=last + 1);
            for (low, high, max) in [
                (first, last + 1, None),
                (low, high, max),
                (low, high, Some(0)),
            ] {
                assert_eq!(
                    read(ours, low, high, max),
                    read(&self.memory, low, high, max)
                );
            }
        }
    }
}

#[test]
fn random_operations_with_power_losses_match_mem_storage() {
    for_seeds(100, |seed| {
        let (fs, mut rng) = (SimFs::new(seed), Rng::with_seed(seed));
        let (mut ours, mut model) = (open(&fs), Model::default());
        for _ in 0..300 {
            model.change(&mut ours, &mut rng);
            if rng.u8(..10) == 0 {
                fs.crash(CrashKind::Power);
                ours = open(&fs);
            }
            model.compare(&ours, &mut rng);
        }
    });
}

/// Entries 1 to 5 of term 1, with a vote for node 2 and nothing committed.
fn five_entries(fs: &SimFs) -> LogStorage {
    let (mut storage, mut rng) = (open(fs), Rng::with_seed(1));
    let state = HardState {
        term: 1,
        vote: 2,
        ..HardState::default()
    };
    storage.set_hard_state(&state).unwrap();
    storage
        .append(&Vec::from_iter(
            (1..=5).map(|index| entry(&mut rng, index, 1)),
        ))
        .unwrap();
    storage
}

#[test]
fn compaction_of_all_entries_keeps_last_index_and_term_and_raises_commit() {
    let fs = SimFs::new(1);
    let mut storage = five_entries(&fs);
    assert_eq!(storage.compact(7), Err(StorageError::Unavailable.into()));
    storage.compact(6).unwrap();
    drop(storage);
    let storage = open(&fs);
    assert_eq!(
        (storage.first_index(), storage.last_index()),
        (Ok(6), Ok(5))
    );
    assert_eq!(storage.term(5), Ok(1));
    assert_eq!(storage.initial_state().unwrap().hard_state.commit, 5);
}

#[test]
fn snapshot_of_a_later_term_drops_later_entries_and_the_vote() {
    let mut storage = five_entries(&SimFs::new(1));
    storage
        .apply_snapshot(&snapshot(3, 2, ConfState::default()))
        .unwrap();
    assert_eq!((storage.last_index(), storage.term(3)), (Ok(3), Ok(2)));
    let state = storage.initial_state().unwrap().hard_state;
    assert_eq!((state.term, state.vote, state.commit), (2, 0, 3));
}

#[test]
fn snapshot_that_cannot_help_the_follower_is_temporarily_unavailable() {
    let mut storage = five_entries(&SimFs::new(1));
    let unavailable = Err(StorageError::SnapshotTemporarilyUnavailable.into());
    assert_eq!(storage.snapshot(0, 2), unavailable);
    let saved = snapshot(3, 1, ConfState::from(([1, 2], [])));
    storage.save_snapshot(&saved).unwrap();
    assert_eq!(storage.snapshot(3, 2), Ok(saved));
    assert_eq!(storage.snapshot(4, 2), unavailable, "older than requested");
    assert_eq!(storage.snapshot(0, 3), unavailable, "not a member");
    storage.compact(5).unwrap();
    assert_eq!(storage.snapshot(0, 2), unavailable, "entry 4 is in neither");
}
