//! Nodes that end and begin again within one process, on a real disk.

use std::path::Path;

use bytes::Bytes;
use prost::Message;

use crate::Node;
use crate::startup::config::{ChangeRules, NodeConfig};
use flotilla_local::config::UpkeepConfig;
use flotilla_local::config::{DATA_GROUP, Observers};
use flotilla_local::error::NodeError;
use flotilla_local::membership::initial::{InitialCluster, InitialState};
use flotilla_proto::command::{Command, command::Op};
use flotilla_proto::etcdserverpb::PutRequest;

const MEMBERS: &str = "one=http://127.0.0.1:1,two=http://127.0.0.1:2";

fn start(dir: &Path) -> Result<Node, NodeError> {
    let urls = vec!["http://127.0.0.1:1".to_owned()];
    start_in(dir, InitialCluster::of_one("one", &urls))
}

fn start_in(dir: &Path, initial: InitialCluster) -> Result<Node, NodeError> {
    let urls = vec!["http://127.0.0.1:1".to_owned()];
    let config = NodeConfig {
        local: crate::Config {
            data_dir: dir.to_owned(),
            name: "one".to_owned(),
            initial,
            initial_token: "t".to_owned(),
            peer_urls: urls,
            snapshot_entries: 10_000,
            accept_suspect_tail: false,
            upkeep: UpkeepConfig::default(),
            ..crate::Config::default()
        },
        initial_state: InitialState::New,
        heartbeat_ms: 100,
        election_ms: 1_000,
        change_rules: ChangeRules::default(),
        ..NodeConfig::default()
    };
    Node::start(
        &config,
        Box::new(|error| panic!("{error}")),
        Observers::default(),
    )
}

fn put(node: &Node, key: &str) {
    let request = PutRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        ..PutRequest::default()
    };
    let op = Op::Put(request);
    let command = Command::from(op).encode_to_vec();
    let output = node.proposer().propose(DATA_GROUP, command.into());
    assert!(output.is_ok());
}

/// The threads of a node that was dropped went on, and kept its directory locked until the process ended.
#[test]
fn node_that_is_dropped_gives_its_directory_back_with_all_that_was_written() {
    let dir = tempfile::tempdir().unwrap();
    for run in 0..3 {
        let mut node = start(dir.path()).unwrap();
        assert!(node.wait_until_serving().unwrap());
        let revision = node.keyspace.store.revision();
        assert_eq!(revision, 1 + run);
        put(&node, "key");
        assert!(matches!(start(dir.path()), Err(NodeError::InUse(_))));
        // Once as a server has it, with all its threads.
        if run == 1 {
            node.connect(Vec::new(), |error| panic!("{error}")).unwrap();
        }
        // Parts that somebody still holds do not keep the directory.
        let (front, proposer) = (node.front(), node.proposer());
        drop(node);
        let next = start(dir.path()).unwrap();
        drop((front, proposer));
        next.stop().unwrap();
    }
}

/// A learner whose leader was gone before its first snapshot waited, and no signal was obeyed.
#[test]
fn start_that_waits_for_a_leader_ends_when_it_is_told_to() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_in(dir.path(), InitialCluster::parse(MEMBERS).unwrap()).unwrap();
    let mut asked = 0;
    let served = node.wait_until_serving_unless(&mut || {
        asked += 1;
        asked == 3
    });
    assert_eq!((served.unwrap(), asked), (None, 3));
    node.stop().unwrap();
}
