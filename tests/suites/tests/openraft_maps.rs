//! openraft's storage suite with the log store and the state machine on maps. The suite never reopens a store, and has no data.

#[path = "common/raft_types.rs"]
mod raft_types;

use flotilla::{Db, Keep};
use flotilla_suites::openraft_maps::{DATA, LogStore, Machine};
use openraft::entry::RaftEntry;
use openraft::storage::RaftStateMachine;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::TypeConfigExt;
use openraft::{RaftSnapshotBuilder, RaftTypeConfig, StorageError};
use raft_types::{OneLeaderPerTerm, Types};

/// A machine that has a row for each entry.
fn machine<C: RaftTypeConfig<R = ()>>(db: &Db) -> Machine<C> {
    Machine::new(db.clone(), |data, entry: &C::Entry| {
        data.put(entry.index().to_string(), "applied")
    })
}

struct OnDisk;

impl<C: RaftTypeConfig<R = ()>> StoreBuilder<C, LogStore<C>, Machine<C>> for OnDisk {
    async fn build(&self) -> Result<((), LogStore<C>, Machine<C>), StorageError<C>> {
        let db = Db::options().history(Keep::None).open_temporary().unwrap();
        Ok(((), LogStore::new(db.clone()), machine(&db)))
    }
}

#[test]
fn suite_passes_with_default_leader_ids() {
    Types::run(Suite::<Types, _, _, _, _>::test_all(OnDisk)).unwrap();
}

#[test]
fn suite_passes_with_one_leader_per_term() {
    Types::run(Suite::<OneLeaderPerTerm, _, _, _, _>::test_all(OnDisk)).unwrap();
}

#[test]
fn installed_snapshot_replaces_the_data_and_survives_reopening() {
    let (leader, dir) = (Db::in_memory().unwrap(), tempfile::tempdir().unwrap());
    let (long, follower) = (vec![7; 5 << 20], Db::open(dir.path()).unwrap());
    leader.map(DATA).unwrap().put("new", &long).unwrap();
    follower.map(DATA).unwrap().put("old", "").unwrap();
    Types::run(async {
        let built = machine::<Types>(&leader).build_snapshot().await.unwrap();
        let mut receiver = machine::<Types>(&follower);
        let installed = receiver.install_snapshot(&built.meta, built.snapshot.clone());
        installed.await.unwrap();
        follower.close().unwrap();

        let follower = Db::open(dir.path()).unwrap();
        let current = machine::<Types>(&follower).get_current_snapshot().await;
        assert!(current.unwrap().unwrap().snapshot == built.snapshot);
        let rows = follower.map(DATA).unwrap().iter().map(Result::unwrap);
        assert!(rows.eq([(b"new".to_vec(), long)]));
    });
}
