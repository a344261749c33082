//! History that is compacted by itself, and a quota that fills up and empties.

use flotilla_etcd::pb::etcdserverpb as pb;
use pb::alarm_request::AlarmAction;
use pb::kv_client::KvClient;
use pb::maintenance_client::MaintenanceClient;
use tonic::{Code, Status};

use super::{alarm, alarms, client_of, compact, range, setup, stop, wait};

#[test]
fn history_older_than_the_retention_is_compacted_by_itself() {
    let (_dir, setup) = setup(&["--auto-compaction-retention", "1s"]);
    let server = setup.start();
    let client = client_of(&server);
    for value in ["1", "2", "3"] {
        client.put("key", value).unwrap();
    }
    let old = || {
        let request = pb::RangeRequest {
            key: "key".into(),
            revision: 2,
            ..Default::default()
        };
        range(&client, request)
    };
    wait("compaction", || server.log(), || old().is_err());
    let text = "etcdserver: mvcc: required revision has been compacted";
    assert_eq!(old().unwrap_err().message(), text);
    assert_eq!(client.get("key", false).unwrap().as_deref(), Some("3"));
    server.wait_for_line("compacting history");
    stop(server);
}

#[test]
fn retention_continues_through_runs_that_are_shorter_than_it() {
    let (_dir, setup) = setup(&["--auto-compaction-retention", "3s"]);
    let first = pb::RangeRequest {
        key: "key".into(),
        revision: 2,
        ..Default::default()
    };
    let file = setup.data_dir.join("COMPACTION");
    let is_compacted = |run| {
        let (saved, server) = (std::fs::read(&file).ok(), setup.start());
        let client = client_of(&server);
        client.put("key", "1").unwrap();
        client.put("key", "2").unwrap();
        wait(
            "saved schedule",
            || server.log(),
            || std::fs::read(&file).ok() != saved,
        );
        // Each run lasts about a second, and ends with a kill.
        let is_compacted = range(&client, first.clone()).is_err();
        eprintln!("run {run}: compacted: {is_compacted}");
        is_compacted
    };
    assert!((0..12).any(is_compacted));
}

#[test]
fn server_obeys_the_retention_of_its_directory_unless_a_flag_sets_one() {
    let (_dir, mut setup) = setup(&["--auto-compaction-retention", "0"]);
    let options = flotilla::Db::options().history(flotilla::Keep::None);
    options.open(&setup.data_dir).unwrap().close().unwrap();
    let first = pb::RangeRequest {
        key: "key".into(),
        revision: 2,
        ..Default::default()
    };
    let server = setup.start();
    let client = client_of(&server);
    // The directory's setting would compact after each of these.
    for value in ["1", "2", "3", "4", "5"] {
        client.put("key", &value.repeat(1_200_000)).unwrap();
    }
    range(&client, first.clone()).unwrap();
    stop(server);

    setup.flags.clear();
    let server = setup.start();
    let client = client_of(&server);
    client.put("key", "6").unwrap();
    let is_compacted = || range(&client, first.clone()).is_err();
    wait("compaction", || server.log(), is_compacted);
    assert_eq!(client.get("key", false).unwrap().as_deref(), Some("6"));
    stop(server);
}

#[test]
fn server_without_a_setting_bounds_its_history_also_that_of_earlier_runs() {
    use flotilla_etcd::pb::command::{Command, command::Op};
    use flotilla_keyspace::upkeep::AutoCompaction;
    use flotilla_node::{DATA_GROUP, Node, NodeConfig, Observers};
    use prost::Message;
    const VALUE_BYTES: usize = 64 << 10;
    const KEPT_MAX: i64 = 16;

    let dir = tempfile::tempdir().unwrap();
    let bounded = AutoCompaction::Bounded(KEPT_MAX as u64 * VALUE_BYTES as u64);
    for (setting, puts) in [(AutoCompaction::Off, 40), (bounded, 1), (bounded, 40)] {
        let mut config = NodeConfig::from(flotilla_node::Config {
            alone: true,
            ..flotilla_node::Config::new(dir.path())
        });
        config.upkeep.auto_compaction = setting;
        let observers = Observers {
            sync: std::sync::Arc::new(drop),
            flush: std::sync::Arc::new(drop),
        };
        let failed = Box::new(|error: &str| panic!("{error}"));
        let node = Node::start(&config, failed, observers);
        let node = node.unwrap();
        assert!(node.wait_until_serving().unwrap());
        for _ in 0..puts {
            let op = Op::Put(pb::PutRequest {
                key: "key".into(),
                value: vec![7; VALUE_BYTES].into(),
                ..Default::default()
            });
            let command = Command::from(op).encode_to_vec().into();
            assert!(node.proposer().propose(DATA_GROUP, command).is_ok());
        }
        let store = &node.keyspace.store;
        let kept = || store.revision() - store.compact_revision();
        if setting == bounded {
            wait("compaction", || kept().to_string(), || kept() <= KEPT_MAX);
        }
        assert!(kept() > KEPT_MAX / 2, "{}", kept());
        assert_eq!(
            store.saved_retention(),
            flotilla_keyspace::mvcc::Retention::All
        );
        node.stop().unwrap();
    }
}

#[test]
fn directory_that_a_command_creates_stores_no_retention() {
    let (_dir, setup) = setup(&[]);
    for value in ["1", "2"] {
        let mut put = std::process::Command::new(crate::binary());
        put.args(["put", "key", value, "--data-dir"]);
        let output = put.arg(&setup.data_dir).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        assert!(!setup.data_dir.join("HISTORY").exists());
    }
}

const QUOTA: usize = 2 << 20;

fn put(client: &flotilla_tests::cluster::Client, key: String) -> Result<(), Status> {
    let request = pb::PutRequest {
        key: key.into(),
        value: vec![7; 32 << 10].into(),
        ..Default::default()
    };
    let answer = client.run(async |channel| KvClient::new(channel).put(request).await);
    answer.map(drop)
}

/// The alarm comes with the first write that does not fit, lasts through a restart, lets through what shrinks, comes again
/// when it is disarmed too early, and goes by itself once there is room.
#[test]
fn full_quota_refuses_what_grows_until_there_is_room_again() {
    let quota = QUOTA.to_string();
    let (_dir, setup) = setup(&["--quota-backend-bytes", &quota]);
    let server = setup.start();
    let client = client_of(&server);
    let mut written = 0;
    let refused = loop {
        match put(&client, format!("key-{written}")) {
            Ok(()) => written += 1,
            Err(refused) => break refused,
        }
        assert!(written < 100, "the quota is not looked at");
    };
    assert!(written > 10, "the quota is full too early");
    assert_eq!(refused.code(), Code::ResourceExhausted);
    assert_eq!(
        refused.message(),
        "etcdserver: mvcc: database space exceeded"
    );
    let full = |client: &_| {
        let raised = alarms(client);
        raised
            .iter()
            .any(|(_, kind)| *kind == pb::AlarmType::Nospace)
    };
    wait("alarm", || server.log(), || full(&client));
    let status = client.status().unwrap();
    assert_eq!(status.db_size_quota, QUOTA as i64);
    let member = status.header.unwrap().member_id;
    assert_eq!(status.errors, [format!("memberID:{member} alarm:NOSPACE ")]);
    stop(server);

    let server = setup.start();
    let client = client_of(&server);
    assert!(full(&client), "the alarm is part of what was applied");
    // Small enough to fit, but the alarm is for everything that grows.
    let small = client.put("small", "1").unwrap_err();
    assert_eq!(small.code(), Code::ResourceExhausted);
    let cleared = alarm(
        &client,
        AlarmAction::Deactivate,
        member,
        pb::AlarmType::Nospace,
    );
    assert_eq!(cleared, [(member, pb::AlarmType::Nospace)]);
    let again = || put(&client, "again".to_owned()).is_err() && full(&client);
    wait("second alarm", || server.log(), again);

    let delete = pb::DeleteRangeRequest {
        key: "key-".into(),
        range_end: "key.".into(),
        ..Default::default()
    };
    let deleted = client.run(async |channel| KvClient::new(channel).delete_range(delete).await);
    let answer = deleted.unwrap().into_inner();
    assert_eq!(answer.deleted, written);
    compact(&client, answer.header.unwrap().revision).unwrap();
    wait("room", || server.log(), || !full(&client));
    put(&client, "room".to_owned()).unwrap();
    assert_eq!(client.status().unwrap().errors, [""; 0]);
    server.wait_for_line("cleared the NOSPACE alarm");
    stop(server);
}

/// A script does not wait between etcd's steps out of a full quota.
#[test]
fn put_after_compaction_defragmentation_and_disarming_is_taken_at_once() {
    let quota = QUOTA.to_string();
    let (_dir, setup) = setup(&["--quota-backend-bytes", &quota]);
    let server = setup.start();
    let client = client_of(&server);
    let key = || "key".to_owned();
    while put(&client, key()).is_ok() {}
    let status = client.status().unwrap();
    let header = status.header.unwrap();
    let request = pb::CompactionRequest {
        revision: header.revision,
        physical: true,
    };
    client
        .run(async |channel| KvClient::new(channel).compact(request).await)
        .unwrap();
    let request = pb::DefragmentRequest {};
    client
        .run(async |channel| MaintenanceClient::new(channel).defragment(request).await)
        .unwrap();
    let left = client.status().unwrap();
    assert!(left.db_size < QUOTA as i64 / 4, "{} bytes", left.db_size);
    let (member, kind) = (header.member_id, pb::AlarmType::Nospace);
    alarm(&client, AlarmAction::Deactivate, member, kind);
    put(&client, key()).unwrap();
    stop(server);
}
