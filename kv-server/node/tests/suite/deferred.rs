//! Nothing that outlasts a power loss may get ahead of a log with deferred syncs.
#![expect(clippy::unwrap_used, reason = "a failed expectation is a failed test")]

use std::path::Path;
use std::time::Duration;

use flotilla_node::{DATA_GROUP, Node, NodeConfig, Observers};
use flotilla_proto::command::{Command, command::Op};
use flotilla_proto::etcdserverpb::PutRequest;
use multiraft::testing::capture;
use prost::Message;

fn start(dir: &Path) -> Node {
    let config = NodeConfig::from(flotilla_node::Config {
        alone: true,
        sync_interval: Duration::MAX,
        ..flotilla_node::Config::new(dir)
    });
    let node = Node::start(
        &config,
        Box::new(|error| panic!("{error}")),
        Observers::default(),
    )
    .unwrap();
    assert!(node.wait_until_serving().unwrap());
    node
}

/// Runs `work` after an unsynced put. Returns whether the put is synced afterwards.
fn syncs(node: &Node, work: &dyn Fn()) -> bool {
    let op = Op::Put(PutRequest {
        key: "key".into(),
        ..PutRequest::default()
    });
    let command = bytes::Bytes::from(Command::from(op).encode_to_vec());
    let ticket = (0..100).find_map(|_| {
        node.proposer()
            .propose(DATA_GROUP, command.clone())
            .unwrap()
            .unwrap();
        node.log.deferred()
    });
    work();
    let synced = node
        .log
        .poll_sync(ticket.unwrap(), std::task::Waker::noop());
    synced.is_ready()
}

#[test]
fn engine_commit_and_other_files_sync_the_log_first() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path());
    assert!(syncs(&node, &|| node.engine.persist().unwrap()), "a flush");
    let write_peers = || {
        flotilla_machine::wait::block_on(node.require_level(flotilla_node::Level::NEWEST)).unwrap()
    };
    assert!(syncs(&node, &write_peers), "PEERS");
    let make_snapshot = || {
        let (reply, made) = capture();
        node.handle.make_snapshot(DATA_GROUP, reply);
        made.recv().unwrap().unwrap();
    };
    assert!(syncs(&node, &make_snapshot), "a snapshot");
    node.stop().unwrap();
}
