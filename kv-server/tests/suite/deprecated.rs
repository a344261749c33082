//! The deprecated API, used as a program written against release `eb54525` uses it.
#![expect(deprecated, reason = "the deprecated API is under test")]
#![expect(
    clippy::unwrap_used,
    reason = "a failed expectation of a test harness is a failed test"
)]

use std::sync::Arc;

use bytes::Bytes;
use kv_server::ApiError;
use kv_server::api::{Api, ApiOptions, EtcdApi, Replica, ScanPool, View};
use kv_server::lease::Renewal;
use kv_server::mvcc::{ListShare, first_members, group_of};
use kv_server::node::{
    ChangeRules, Front, GroupReplica, InitialCluster, InitialState, Node, NodeConfig, NodeView,
    Observers, UpkeepConfig,
};
use kv_server::pb::command::Keyspace;
use kv_server::pb::etcdserverpb::{self as pb, request_op::Request};
use raft_log::{GroupId, NodeId};
use tempfile::TempDir;

/// A single-node server. The fields are dropped in this order, the directory last.
struct Running {
    api: EtcdApi<GroupReplica, NodeView>,
    front: Front,
    node: Node,
    _dir: TempDir,
}

fn start() -> Running {
    let dir = tempfile::tempdir().unwrap();
    let urls = vec!["http://127.0.0.1:1".to_owned()];
    let config = NodeConfig {
        data_dir: dir.path().into(),
        name: "one".into(),
        initial: InitialCluster::of_one("one", &urls),
        initial_state: InitialState::New,
        initial_token: "t".into(),
        peer_urls: urls,
        heartbeat_ms: 100,
        // Request timeouts grow with it, and a single node does not wait for an election.
        election_ms: 30_000,
        snapshot_entries: 10_000,
        change_rules: ChangeRules::default(),
        accept_suspect_tail: false,
        upkeep: UpkeepConfig::default(),
        peer_tls: None,
        ..NodeConfig::default()
    };
    let observers = Observers {
        sync: Arc::new(|_| ()),
        flush: Arc::new(|_| ()),
    };
    let node = Node::start(&config, Box::new(|error| panic!("{error}")), observers).unwrap();
    assert!(node.wait_until_serving().unwrap());
    let front = node.front();
    let mut options = ApiOptions::new(front.cluster, front.member);
    options.election_ms = config.election_ms;
    let scans = Arc::new(ScanPool::start("flotilla-scan", 2, 1024).unwrap());
    let view = Arc::new(front.view.clone());
    Running {
        api: EtcdApi::new(front.replica.clone(), view, scans, options),
        front,
        node,
        _dir: dir,
    }
}

fn put(key: impl Into<Bytes>, lease: i64) -> pb::PutRequest {
    pb::PutRequest {
        key: key.into(),
        value: "value".into(),
        lease,
        ..Default::default()
    }
}

fn range(from: &'static str, to: &'static str) -> pb::RangeRequest {
    pb::RangeRequest {
        key: from.into(),
        range_end: to.into(),
        ..Default::default()
    }
}

fn txn(requests: impl IntoIterator<Item = Request>) -> pb::TxnRequest {
    let operation = |request| pb::RequestOp {
        request: Some(request),
    };
    pb::TxnRequest {
        success: requests.into_iter().map(operation).collect(),
        ..Default::default()
    }
}

#[tokio::test]
async fn view_validates_requests_and_reads_keys() {
    let server = start();
    let view: &dyn View = &server.front.view;
    for key in ["a", "b", "c"] {
        server.api.put(put(key, 0)).await.unwrap();
    }
    let all = range("a", "z");
    let reads = txn([all.clone(), range("b", "")].map(Request::RequestRange));

    assert_eq!(view.check_range(&all), Ok(()));
    assert_eq!(view.check_range(&range("", "")), Err(ApiError::EmptyKey));
    assert_eq!(view.check_put(&put("", 0)), Err(ApiError::EmptyKey));
    assert_eq!(
        view.check_delete(&Default::default()),
        Err(ApiError::EmptyKey)
    );
    assert_eq!(view.check_txn(&reads, 1), Err(ApiError::TooManyOps));

    let found = view.range(&all).unwrap().kvs;
    assert_eq!(found.len(), 3);
    let mut listed = Vec::new();
    assert_eq!(view.list(&all, &mut |kv| listed.push(kv)).unwrap().count, 3);
    assert_eq!(listed, found);
    let part = view.range_part(&all, 2, usize::MAX).unwrap();
    assert_eq!((&part.kvs[..], part.more), (&found[..2], true));
    assert_eq!(view.read_txn(&reads).unwrap().responses.len(), 2);
    assert_eq!((view.revision(), view.backup().unwrap().revision()), (4, 4));
    let hash = server.api.hash_kv(Default::default()).await.unwrap().hash;
    assert_eq!(view.hash_kv(0).unwrap().hash, hash);

    let state_hash = view.state_hash().unwrap();
    let compact = pb::CompactionRequest {
        revision: 3,
        physical: true,
    };
    server.api.compact(compact).await.unwrap();
    assert_eq!(
        (view.compact_revision(), view.finished_compact_revision()),
        (3, 3)
    );
    assert_ne!(view.state_hash().unwrap(), state_hash);
    let compacted = pb::RangeRequest { revision: 2, ..all };
    assert_eq!(view.range(&compacted), Err(ApiError::Compacted));
    assert_eq!(view.list(&compacted, &mut drop), Err(ApiError::Compacted));
}

#[tokio::test]
async fn view_splits_a_long_range_and_reads_a_cached_one_at_once() {
    let server = start();
    let view = &server.front.view;
    for batch in 0..70 {
        let puts = (0..128).map(|key| Request::RequestPut(put(format!("k{batch:02}{key:03}"), 0)));
        server.api.txn(txn(puts)).await.unwrap();
    }
    let (long, short) = (range("k", "l"), range("k01", "k01005"));

    // Repeated reads make the store count its keys in the background, and then cache them.
    let shares = (0..10_000).find_map(|_| {
        view.list(&long, &mut drop).unwrap();
        view.list_in_shares(&long)
    });
    let shares: [ListShare; 2] = shares.unwrap();
    let mut listed = Vec::new();
    let counts = shares.map(|share| share.read(&mut |kv| listed.push(kv)).unwrap().count);
    assert!(counts[0] > 0 && counts[1] > 0, "{counts:?}");
    assert_eq!(counts[0] + counts[1], 70 * 128);
    assert_eq!(listed, view.range(&long).unwrap().kvs);
    assert!(view.list_in_shares(&short).is_none());

    let cached = (0..100).find_map(|_| {
        view.range(&short).unwrap();
        view.range_at_once(&short)
    });
    assert_eq!(cached, Some(view.range(&short).unwrap()));
    assert_eq!(view.range_at_once(&long), None);
}

#[tokio::test]
async fn view_reads_and_renews_leases() {
    let server = start();
    let view = &server.front.view;
    let ttl = 3_600;
    let grant = pb::LeaseGrantRequest { id: 7, ttl };
    server.api.lease_grant(grant).await.unwrap();
    server.api.put(put("leased", 7)).await.unwrap();
    // A keepalive returns only once the new leader tracks lease deadlines.
    let keep_alive = pb::LeaseKeepAliveRequest { id: 7 };
    server.api.lease_keep_alive(keep_alive).await.unwrap();

    assert_eq!(view.leases(), [7]);
    assert_eq!(view.lease(7).unwrap().id, 7);
    assert_eq!(view.lease_keys(7).unwrap(), ["leased"]);
    assert!((1..=ttl).contains(&view.lease_remaining(7).unwrap()));
    assert_eq!(view.lease_remaining(8), None);
    let term = server.front.replica.term();
    assert!(view.lease_leads_in(term) && !view.lease_leads_in(term + 1));
    assert!(matches!(
        view.lease_renew(7, 0),
        Renewal::Renewed { ttl: 3_600 }
    ));
    assert!(matches!(view.lease_renew(8, 0), Renewal::NotFound));
    view.lease_record_rests();
    // The leader proposes the checkpoint at one of its next ticks.
    for _ in 0..100_000 {
        if view.lease_rests_recorded() {
            return;
        }
        server.api.put(put("other", 0)).await.unwrap();
    }
    panic!("the checkpoint was not applied");
}

#[tokio::test]
async fn view_reports_members_space_and_alarms() {
    let server = start();
    let (view, member) = (&server.front.view, server.front.member);
    server.api.put(put("a", 0)).await.unwrap();

    assert_eq!(
        Vec::from_iter(view.members().iter().map(|member| member.id)),
        [member]
    );
    assert!(!view.joins_as_voter(member + 1));
    assert!(view.data_size().in_use > 0);
    assert_eq!(view.quota_bytes(), server.api.gauges().quota_bytes);
    assert_eq!(view.check_space(1), Ok(()));
    assert!(!view.auth_enabled());
    assert_eq!(
        view.auth().revision(),
        server.front.keyspace.store.auth().revision()
    );

    assert_eq!((view.check_sound(), view.alarms().len()), (Ok(()), 0));
    let corrupt = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate.into(),
        member_id: member,
        alarm: pb::AlarmType::Corrupt.into(),
    };
    server.api.alarm(corrupt).await.unwrap();
    assert_eq!(
        (view.check_sound(), view.alarms().len()),
        (Err(ApiError::Corrupt), 1)
    );
}

#[test]
fn keyspace_record_gives_its_group_and_initial_members() {
    let keyspace = Keyspace {
        group: 5,
        voters: vec![1, 2],
        learners: vec![3],
        ..Default::default()
    };
    assert_eq!(keyspace.group(), GroupId(5));
    assert_eq!(keyspace.group(), group_of(&keyspace));
    assert_eq!(keyspace.first().learners, [NodeId(3)]);
    assert_eq!(keyspace.first(), first_members(&keyspace));
}
