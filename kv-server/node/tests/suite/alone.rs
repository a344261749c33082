//! A member without others, as a program has one that keeps its data itself. Passes with and without the feature `net`.

use bytes::Bytes;
use flotilla_node::{DATA_GROUP, Node, NodeConfig, NodeError, Observers};
use flotilla_proto::command::{Command, command::Op};
use flotilla_proto::etcdserverpb::{PutRequest, RangeRequest};
use prost::Message;
#[cfg(feature = "net")]
use raft_log::vfs::{RealFs, Vfs};

fn start(config: &NodeConfig) -> Result<Node, NodeError> {
    let failed = Box::new(|error: &str| panic!("{error}"));
    Node::start(config, failed, Observers::default())
}

fn put(node: &Node, key: &'static str) {
    let request = PutRequest {
        key: Bytes::from_static(key.as_bytes()),
        ..PutRequest::default()
    };
    let op = Op::Put(request);
    let command = Command::from(op).encode_to_vec();
    let output = node.proposer().propose(DATA_GROUP, command.into());
    assert!(output.is_ok());
}

fn keys(node: &Node) -> i64 {
    let all = RangeRequest {
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
        ..RangeRequest::default()
    };
    node.keyspace.store.range(&all).expect("it is there").count
}

#[test]
fn member_alone_keeps_what_is_written_whatever_memory_it_may_take() {
    let dir = tempfile::tempdir().unwrap();
    let config = NodeConfig::new(dir.path());
    let less = NodeConfig {
        local: flotilla_node::Config {
            alone: true,
            memory: Some(1),
            ..config.clone().local
        },
        ..config.clone()
    };
    for (run, config) in [(0, config), (1, less)] {
        let node = start(&config).unwrap();
        assert!(node.wait_until_serving().unwrap());
        assert_eq!(keys(&node), run);
        put(&node, ["a", "b"][usize::try_from(run).unwrap()]);
        node.stop().unwrap();
    }
}

/// Its log may hold what the others have not heard of, and alone it would wait for them for ever.
#[cfg(feature = "net")]
#[test]
fn member_of_a_cluster_is_refused_by_a_program_that_does_not_link_it() {
    let dir = tempfile::tempdir().unwrap();
    let of_two = NodeConfig::from(flotilla_node::Config {
        initial: flotilla_node::InitialCluster::parse("default=http://localhost:2380,b=http://b:1")
            .unwrap(),
        ..flotilla_node::Config::new(dir.path())
    });
    start(&of_two).unwrap().stop().unwrap();
    let files = || RealFs::default().list(dir.path()).unwrap();
    let before = files();
    let refused = start(&NodeConfig::from(flotilla_node::Config {
        alone: true,
        ..flotilla_node::Config::new(dir.path())
    }));
    let Err(error) = refused else {
        panic!("it was not refused");
    };
    assert!(matches!(error, NodeError::NotAlone { .. }), "{error}");
    assert_eq!(files(), before);
    start(&of_two).unwrap().stop().unwrap();
}
