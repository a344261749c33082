//! openraft's storage suite on the adapter for `raft-log`. The suite never reopens a store; `durability` and `node` do.

#[path = "../common/mod.rs"]
mod common;
mod durability;
mod memory_machine;
mod node;
#[path = "../common/raft_types.rs"]
mod raft_types;

use std::sync::Arc;

use flotilla_suites::openraft_log::LogStore;
use memory_machine::MemoryMachine;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::TypeConfigExt;
use openraft::{RaftTypeConfig, StorageError};
use raft_log::vfs::RealFs;
use raft_log::{GroupId, Log, LogOptions, StoreId};
use raft_types::{OneLeaderPerTerm, Types};
use tempfile::TempDir;

/// Builds stores on real files, with the log's default options.
struct OnDisk;

impl<C: RaftTypeConfig<R = ()>> StoreBuilder<C, LogStore<C>, MemoryMachine<C>, TempDir> for OnDisk {
    async fn build(&self) -> Result<(TempDir, LogStore<C>, MemoryMachine<C>), StorageError<C>> {
        let dir = tempfile::tempdir().unwrap();
        let options = LogOptions::new(dir.path(), StoreId(1));
        let (log, _) = Log::open(Arc::new(RealFs::new()), options).unwrap();
        Ok((
            dir,
            LogStore::open(log, GroupId(1)).unwrap(),
            MemoryMachine::default(),
        ))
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
