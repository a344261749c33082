//! A running openraft node on the adapter, so that the calls come in openraft's own order.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_suites::openraft_log::LogStore;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::storage::RaftLogStorage;
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::{SnapshotOf, VoteOf};
use openraft::{
    BasicNode, Config, EntryPayload, Raft, RaftLogReader, RaftNetworkFactory, RaftNetworkV2,
    ServerState,
};
use raft_log::GroupId;
use raft_log::vfs::sim::{CrashKind, SimFs};

use crate::Types;
use crate::common::open_log;
use crate::memory_machine::MemoryMachine;

struct NoPeers;

impl RaftNetworkFactory<Types> for NoPeers {
    type Network = Self;

    async fn new_client(&mut self, _: u64, _: &BasicNode) -> Self {
        Self
    }
}

impl RaftNetworkV2<Types> for NoPeers {
    type SnapshotData = ();

    async fn append_entries(
        &mut self,
        _: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        unreachable!("the node has no peers")
    }

    async fn vote(
        &mut self,
        _: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        unreachable!("the node has no peers")
    }

    async fn full_snapshot(
        &mut self,
        _: VoteOf<Types>,
        _: SnapshotOf<Types, ()>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        unreachable!("the node has no peers")
    }
}

#[test]
fn single_node_with_power_losses_keeps_acknowledged_writes() {
    Types::run(async {
        let (mut fs, mut written) = (SimFs::new(1), Vec::new());
        for round in 0..5 {
            let mut store = LogStore::<Types>::open(open_log(&fs).unwrap(), GroupId(1)).unwrap();
            let entries = store
                .get_log_reader()
                .await
                .try_get_log_entries(..)
                .await
                .unwrap();
            let found = entries.into_iter().filter_map(|entry| match entry.payload {
                EntryPayload::Normal(command) => Some(command),
                _ => None,
            });
            assert_eq!(Vec::from_iter(found), written);

            let (config, machine) = (Arc::new(Config::default()), MemoryMachine::default());
            let raft = Raft::new(1, config, NoPeers, store, machine).await.unwrap();
            if round == 0 {
                raft.initialize(BTreeMap::from([(1, BasicNode::default())]))
                    .await
                    .unwrap();
            }
            raft.wait(None)
                .state(ServerState::Leader, "the only voter leads")
                .await
                .unwrap();
            for number in 0..20 {
                let command = format!("{round}.{number}");
                raft.client_write(command.clone()).await.unwrap();
                written.push(command);
            }
            fs = fs.fork(round);
            fs.crash(CrashKind::Power);
            raft.shutdown().await.unwrap();
        }
    });
}
