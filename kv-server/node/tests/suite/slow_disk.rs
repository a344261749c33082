//! The rule of slow syncs, on a disk that is slow while the test wants it to be.

use std::sync::Arc;
use std::time::Duration;

use flotilla_node::health::{Judge, Moment, Severity};
use flotilla_node::{DATA_GROUP, Node, NodeConfig, Observers};
use flotilla_proto::command::{Command, command::Op};
use flotilla_proto::etcdserverpb::PutRequest;
use prost::Message;
use raft_log::vfs::{SlowFs, Slowness};

#[test]
fn slow_syncs_are_told_of_after_ten_minutes_and_worse_ones_as_critical() {
    // This test waits for slow syncs in real time.
    if flotilla_effort::effort() < flotilla_effort::Effort::Ci {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let slowness = Slowness::default();
    let disk = slowness.clone();
    let config = NodeConfig::from(flotilla_node::Config {
        alone: true,
        disk: Some(Arc::new(move |observer| {
            Arc::new(SlowFs::new(disk.clone(), observer))
        })),
        ..flotilla_node::Config::new(dir.path())
    });
    let failed = Box::new(|error: &str| panic!("{error}"));
    let node = Node::start(&config, failed, Observers::default()).unwrap();
    assert!(node.wait_until_serving().unwrap());
    let put = || {
        let op = Op::Put(PutRequest {
            key: "key".into(),
            ..PutRequest::default()
        });
        let command = Command::from(op).encode_to_vec();
        assert!(node.proposer().propose(DATA_GROUP, command.into()).is_ok());
    };
    let (mut judge, mut now) = (
        Judge::new("1.0.0"),
        Moment::default().after(Duration::from_secs(1)),
    );
    let mut after = |minutes: u64| {
        put();
        now = now.after(Duration::from_secs(60 * minutes));
        let (_, alerts) = judge.look(now, node.monitor().sample());
        let slow = alerts.into_iter().find(|alert| alert.name == "sync-slow");
        slow.map(|alert| alert.severity)
    };
    assert_eq!(after(0), None);
    slowness.set(600);
    assert_eq!([after(4), after(4), after(4)], [None; 3]);
    assert_eq!(after(4), Some(Severity::Warning));
    slowness.set(1_200);
    assert_eq!([after(5), after(5)], [Some(Severity::Warning); 2]);
    assert_eq!(after(5), Some(Severity::Critical));
    slowness.set(0);
    after(5);
    after(5);
    assert_eq!(after(1), None);
    node.stop().unwrap();
}
