//! The CORRUPT alarm of a Consul datacenter, which operators manage through the default keyspace.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use flotilla_etcd::api::{ApiOptions, EtcdApi, ScanPool};
use flotilla_etcd::pb::command::{Command, SetAlarm, command::Op};
use flotilla_etcd::pb::etcdserverpb::alarm_request::AlarmAction;
use flotilla_etcd::pb::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType};
use flotilla_node::{Front, KeyspaceKind, Node, NodeConfig, Observers, WantedKeyspace};
use prost::Message;

const PATIENCE: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(10);

fn request(action: AlarmAction, alarm: AlarmType) -> AlarmRequest {
    AlarmRequest {
        action: action.into(),
        member_id: 0,
        alarm: alarm.into(),
    }
}

#[tokio::test]
async fn datacenters_under_the_alarm_of_the_cluster_are_disarmed_through_the_default_keyspace() {
    let dir = tempfile::tempdir().unwrap();
    let observers = Observers {
        sync: Arc::new(|_| ()),
        flush: Arc::new(|_| ()),
    };
    let failed = || Box::new(|error: &str| panic!("{error}"));
    let config = NodeConfig::from(flotilla_node::Config {
        alone: true,
        ..flotilla_node::Config::new(dir.path())
    });
    let mut node = Node::start(&config, failed(), observers).unwrap();
    assert!(node.wait_until_serving().unwrap());
    let (sender, served) = mpsc::channel();
    let serve = move |_: &str, front: Front| sender.send(front).map_err(|error| error.to_string());
    node.keep_keyspaces(Vec::new(), Box::new(serve), failed())
        .unwrap();
    let datacenters = ["dc1", "dc2"].map(|name| {
        let wanted = WantedKeyspace {
            name: name.to_owned(),
            client_urls: Vec::new(),
        };
        node.want_keyspace(KeyspaceKind::Consul, wanted);
        served.recv_timeout(PATIENCE).unwrap().keyspace
    });
    for datacenter in &datacenters {
        // The command that a corruption check proposes when no hash has a majority.
        let op = Op::SetAlarm(SetAlarm {
            request: Some(request(AlarmAction::Activate, AlarmType::Corrupt)),
            automatic: true,
        });
        let command = Command::from(op).encode_to_vec();
        // The new group may not have a leader yet.
        let is_raised = (0..PATIENCE.as_millis() / POLL.as_millis()).any(|_| {
            drop(
                node.proposer()
                    .propose(datacenter.group, command.clone().into()),
            );
            std::thread::park_timeout(POLL);
            datacenter.store.is_corrupt(0)
        });
        assert!(is_raised);
    }
    let front = node.front();
    let mut options = ApiOptions::new(front.cluster, front.member);
    // Request timeouts grow with it.
    options.election_ms = 30_000;
    let scans = Arc::new(ScanPool::start("flotilla-scan", 1, 16).unwrap());
    let api = EtcdApi::new(front.local(scans), Arc::new(front.view), options);
    let call = async |action, alarm| api.alarm(request(action, alarm)).await.unwrap().alarms;
    let raised = [AlarmMember {
        member_id: 0,
        alarm: AlarmType::Corrupt.into(),
    }];

    assert!(call(AlarmAction::Get, AlarmType::Nospace).await.is_empty());
    assert!(
        call(AlarmAction::Deactivate, AlarmType::Nospace)
            .await
            .is_empty()
    );
    assert_eq!(call(AlarmAction::Get, AlarmType::None).await, raised);
    assert!(api.is_sound(), "the default keyspace keeps serving");

    assert_eq!(
        call(AlarmAction::Deactivate, AlarmType::Corrupt).await,
        raised
    );
    assert!(datacenters.iter().all(|one| !one.store.is_corrupt(0)));
    assert!(call(AlarmAction::Get, AlarmType::None).await.is_empty());
    assert!(
        call(AlarmAction::Deactivate, AlarmType::Corrupt)
            .await
            .is_empty()
    );
}
