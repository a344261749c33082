//! Random calls on a simulated disk, compared with a model after reopening and after a crash in each file operation.

use std::io;

use fastrand::Rng;
use flotilla_suites::openraft_log::LogStore;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::testing::{blank_ent, log_id, membership_ent};
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::{EntryOf, LogIdOf, OneshotReceiverOf, VoteOf};
use openraft::{LogIdOptionExt, RaftLogReader, Vote};
use raft_log::GroupId;
use raft_log::vfs::sim::{CrashKind, Fault, SimFs};

use crate::Types;
use crate::common::{for_seeds, open_log};

type Store = LogStore<Types>;
type Synced = OneshotReceiverOf<Types, io::Result<()>>;

#[derive(Clone, Debug)]
enum Call {
    Vote(VoteOf<Types>),
    Commit(Option<LogIdOf<Types>>),
    Append(Vec<EntryOf<Types>>),
    Truncate(Option<LogIdOf<Types>>),
    Purge(LogIdOf<Types>),
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Contents {
    vote: Option<VoteOf<Types>>,
    committed: Option<LogIdOf<Types>>,
    purged: Option<LogIdOf<Types>>,
    entries: Vec<EntryOf<Types>>,
}

impl Contents {
    async fn read(store: &mut Store) -> Self {
        let mut reader = store.get_log_reader().await;
        let state = store.get_log_state().await.unwrap();
        let contents = Self {
            vote: reader.read_vote().await.unwrap(),
            committed: store.read_committed().await.unwrap(),
            purged: state.last_purged_log_id,
            entries: reader.try_get_log_entries(..).await.unwrap(),
        };
        assert_eq!(state.last_log_id, contents.last());
        contents
    }

    fn last(&self) -> Option<LogIdOf<Types>> {
        self.entries.last().map(RaftEntry::log_id).or(self.purged)
    }

    /// Applies a random call to the model, and returns it. Three steps share a term, so that votes also change within one.
    fn change(&mut self, step: u64, rng: &mut Rng) -> Call {
        let (term, node, next) = (step / 3, step % 3, self.last().next_index());
        let some_entry = rng.choice(&self.entries).map(RaftEntry::log_id);
        match rng.u8(..10) {
            0..2 => {
                let vote = if rng.bool() {
                    Vote::new(term, node)
                } else {
                    Vote::new_committed(term, node)
                };
                Call::Vote(*self.vote.insert(vote))
            }
            2 => {
                self.committed = self.last();
                Call::Commit(self.committed)
            }
            3 => {
                let kept = some_entry.filter(|_| rng.bool()).or(self.purged);
                self.entries.retain(|entry| Some(entry.log_id()) <= kept);
                Call::Truncate(kept)
            }
            4 => {
                let beyond = log_id::<Types>(term, node, next + rng.u64(..3));
                let purged = some_entry.filter(|_| rng.bool()).unwrap_or(beyond);
                self.entries.retain(|entry| entry.log_id() > purged);
                Call::Purge(*self.purged.insert(purged))
            }
            _ => {
                let entries = (next..next + rng.u64(..5)).map(|index| match rng.u8(..4) {
                    0 => blank_ent::<Types>(term, node, index),
                    1 => membership_ent::<Types>(term, node, index, vec![[node, 7].into()]),
                    _ => RaftEntry::new_normal(
                        log_id::<Types>(term, node, index),
                        "x".repeat(rng.usize(..2_000)),
                    ),
                });
                let entries = Vec::from_iter(entries);
                self.entries.extend(entries.clone());
                Call::Append(entries)
            }
        }
    }
}

/// Random calls, and the contents after each number of them.
fn script(seed: u64, len: u64) -> (Vec<Call>, Vec<Contents>) {
    let (mut rng, mut model) = (Rng::with_seed(seed), Contents::default());
    let (mut calls, mut contents) = (Vec::new(), vec![model.clone()]);
    for step in 0..len {
        calls.push(model.change(step, &mut rng));
        contents.push(model.clone());
    }
    (calls, contents)
}

fn open(fs: &SimFs) -> Store {
    LogStore::open(open_log(fs).unwrap(), GroupId(1)).unwrap()
}

async fn append(store: &mut Store, entries: Vec<EntryOf<Types>>) -> io::Result<Synced> {
    let (sender, synced) = Types::oneshot();
    store.append(entries, IOFlushed::signal(sender)).await?;
    Ok(synced)
}

/// Returns true if the store has reported the call as durable.
async fn execute(store: &mut Store, call: &Call) -> io::Result<bool> {
    match call.clone() {
        Call::Vote(vote) => store.save_vote(&vote).await?,
        Call::Commit(id) => store.save_committed(id).await?,
        Call::Append(entries) => append(store, entries).await?.await.unwrap()?,
        Call::Truncate(id) => store.truncate_after(id).await?,
        Call::Purge(id) => store.purge(id).await?,
    }
    Ok(!matches!(call, Call::Commit(_)))
}

#[test]
fn reopening_after_each_call_finds_the_same_contents() {
    for_seeds(20, |seed| {
        Types::run(async {
            let (fs, (calls, contents)) = (SimFs::new(seed), script(seed, 60));
            let mut store = open(&fs);
            for (call, expected) in calls.iter().zip(&contents[1..]) {
                execute(&mut store, call).await.unwrap();
                assert_eq!(Contents::read(&mut store).await, *expected, "{call:?}");
                drop(store);
                store = open(&fs);
                assert_eq!(
                    Contents::read(&mut store).await,
                    *expected,
                    "{call:?}, reopened"
                );
            }
        });
    });
}

#[test]
fn crash_in_each_file_operation_keeps_what_was_reported_durable() {
    for_seeds(8, |seed| {
        Types::run(async {
            let (calls, contents) = script(seed, 40);
            for fuse in 0.. {
                let fs = SimFs::new(seed << 32 | fuse);
                let mut store = open(&fs);
                fs.fail_after(fuse);
                let (mut durable, mut started) = (0, 0);
                for call in &calls {
                    started += 1;
                    match execute(&mut store, call).await {
                        Ok(true) => durable = started,
                        Ok(false) => {}
                        Err(error) => {
                            assert!(fs.is_down(), "{error}");
                            break;
                        }
                    }
                }
                drop(store);
                for kind in [CrashKind::Power, CrashKind::Process] {
                    let crashed = fs.fork(fuse);
                    crashed.crash(kind);
                    let found = Contents::read(&mut open(&crashed)).await;
                    let is_allowed = contents[durable..=started].contains(&found);
                    assert!(
                        is_allowed,
                        "{kind:?} in operation {fuse}, after {durable} durable calls"
                    );
                }
                if !fs.is_down() {
                    assert!(fuse > 40, "the calls took only {fuse} file operations");
                    break;
                }
            }
        });
    });
}

#[test]
fn appends_in_flight_are_readable_at_once_and_durable_at_their_callback() {
    Types::run(async {
        let fs = SimFs::new(1);
        let mut store = open(&fs);
        let (mut reader, mut callbacks) = (store.get_log_reader().await, Vec::new());
        for index in 0..50 {
            let entries = vec![blank_ent::<Types>(1, 1, index)];
            callbacks.push(append(&mut store, entries.clone()).await.unwrap());
            assert_eq!(
                reader.try_get_log_entries(index..=index).await.unwrap(),
                entries
            );
        }
        for (index, synced) in callbacks.into_iter().enumerate() {
            synced.await.unwrap().unwrap();
            let crashed = fs.fork(index as u64);
            crashed.crash(CrashKind::Power);
            assert!(Contents::read(&mut open(&crashed)).await.entries.len() > index);
        }
    });
}

#[test]
fn failed_sync_is_reported_by_the_callback_and_by_later_calls() {
    Types::run(async {
        let fs = SimFs::new(1);
        let mut store = open(&fs);
        fs.fail_next(Fault::Sync);
        // An append that waited for its sync would fail here.
        let synced = append(&mut store, vec![blank_ent::<Types>(1, 1, 0)])
            .await
            .unwrap();
        synced.await.unwrap().unwrap_err();
        store.save_vote(&Vote::new(2, 1)).await.unwrap_err();
    });
}

#[test]
fn append_that_leaves_a_gap_is_refused_except_as_the_first() {
    Types::run(async {
        let fs = SimFs::new(1);
        let mut store = open(&fs);
        let at = |index| Call::Append(vec![blank_ent::<Types>(1, 1, index)]);
        execute(&mut store, &at(5)).await.unwrap();
        execute(&mut store, &at(7)).await.unwrap_err();
        drop(store);
        let mut store = open(&fs);
        let found = Contents::read(&mut store).await;
        assert_eq!(
            (found.purged, found.entries),
            (None, vec![blank_ent::<Types>(1, 1, 5)])
        );
        store.purge(log_id::<Types>(1, 1, 5)).await.unwrap();
        execute(&mut store, &at(7)).await.unwrap_err();
    });
}

#[test]
fn stores_that_share_a_log_keep_their_own_contents() {
    Types::run(async {
        let log = open_log(&SimFs::new(1)).unwrap();
        let mut stores = [1, 2].map(|id| {
            (
                Store::open(log.clone(), GroupId(id)).unwrap(),
                script(id, 40),
            )
        });
        for step in 0..40 {
            for (store, (calls, contents)) in &mut stores {
                execute(store, &calls[step]).await.unwrap();
                assert_eq!(Contents::read(store).await, contents[step + 1]);
            }
        }
    });
}

#[test]
fn append_beyond_the_limit_of_a_batch_is_durable_at_its_callback() {
    Types::run(async {
        let fs = SimFs::new(1);
        let entry = |index| -> EntryOf<Types> {
            RaftEntry::new_normal(log_id::<Types>(1, 1, index), "x".repeat(1 << 20))
        };
        let mut store = open(&fs);
        let synced = append(&mut store, (5..265).map(entry).collect()).await;
        synced.unwrap().await.unwrap().unwrap();
        let crashed = fs.fork(1);
        crashed.crash(CrashKind::Power);
        let found = Contents::read(&mut open(&crashed)).await.entries;
        assert!(found.into_iter().eq((5..265).map(entry)));
    });
}
