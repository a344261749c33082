//! Restores that are interrupted, what a restored keyspace says about its past, and the other calls of the administration service.

use flotilla_node::Level;
use flotilla_ranges::pb;
use flotilla_tests::cluster::{Client, Cluster};
use pb::admin_client::AdminClient;
use pb::restore_request::Step;
use prost::Message;
use tonic::Status;

use super::fleet::{Fleet, flotilla};
use super::{KEYSPACE, asked, create_bank, execute, found, get, put, reason};
use crate::binary;
use crate::consul::level_of;
use crate::consul::levels::member;

pub(crate) fn restore_step(client: &Client, step: Step) -> Result<pb::RestoreResponse, Status> {
    let request = pb::RestoreRequest { step: Some(step) };
    client.run(async |channel| {
        let response = AdminClient::new(channel).restore(request).await;
        response.map(tonic::Response::into_inner)
    })
}

fn begin(client: &Client) -> pb::RestoreResponse {
    let settings = pb::CreateRequest {
        name: KEYSPACE.to_owned(),
        ..pb::CreateRequest::default()
    };
    restore_step(client, Step::Begin(settings)).unwrap()
}

#[test]
fn restored_keyspace_serves_only_when_complete_and_has_no_past() {
    let mut cluster = Cluster::start(binary(), 1, &[]);
    let (url, dir) = (cluster.urls().remove(0), tempfile::tempdir().unwrap());
    let run = |line: &str| flotilla(&format!("{line} --endpoint"), &url);
    let with_file =
        |line: &str| flotilla(&format!("{line} --endpoint {url}"), dir.path().join("file"));
    let client = cluster.client(0);
    create_bank(&client, 1);
    let since = execute(&client, asked([])).unwrap().timestamp;
    let first = pb::ExecuteRequest {
        request_id: vec![7; 16].into(),
        since,
        ..asked([put("order", "new")])
    };
    execute(&client, first.clone()).unwrap();
    let at = execute(&client, asked([put("order", "paid")]))
        .unwrap()
        .timestamp;
    // The largest value that the limit on operations allows.
    let half = 3 << 18;
    let overhead = asked([put("large", "v".repeat(half))]).operations[0].encoded_len() - half;
    let large = "v".repeat(2 * half - overhead);
    let refused = execute(&client, asked([put("large", format!("{large}v"))]));
    assert_eq!(reason(&refused.unwrap_err()), "LIMIT");
    execute(&client, asked([put("large", &large)])).unwrap();
    with_file("ranges backup bank").with(0, "saved 2 keys");
    run("ranges drop bank --yes").with(0, "dropped");

    // The client of a restore stops half way, and the server crashes.
    let stalled = begin(&client);
    let fill = Step::Fill(pb::RestoreKeys {
        keyspace: KEYSPACE.to_owned(),
        restore: stalled.restore,
        puts: vec![pb::Put {
            key: "stray".into(),
            value: "1".into(),
        }],
        ..pb::RestoreKeys::default()
    });
    restore_step(&client, fill.clone()).unwrap();
    cluster.kill(0);
    cluster.start_all();
    let client = cluster.client(0);
    for request in [asked([get("stray")]), asked([put("a", 1)])] {
        assert_eq!(reason(&execute(&client, request).unwrap_err()), "NOT_READY");
    }
    run("ranges create bank").with(1, "is being restored");
    run("ranges list").with(0, "bank is being restored");
    let unfinished = "degraded: the keyspace bank is being restored";
    cluster.wait("the alert", || run("status").1.contains(unfinished));
    run("status").with(0, unfinished);
    run("status --strict").with(1, unfinished);

    let told = with_file("ranges restore bank").with(0, "restored 2 keys");
    assert!(!told.contains("warning"), "{told}");
    assert_eq!(reason(&restore_step(&client, fill).unwrap_err()), "INVALID");
    let old_read = pb::ExecuteRequest {
        at,
        ..asked([get("order")])
    };
    assert_eq!(reason(&execute(&client, old_read).unwrap_err()), "HISTORY");
    assert_eq!(reason(&execute(&client, first).unwrap_err()), "EXPIRED");
    for (key, expected) in [
        ("order", Some("paid")),
        ("large", Some(large.as_str())),
        ("stray", None),
    ] {
        let pair = found(&execute(&client, asked([get(key)])).unwrap())
            .remove(0)
            .pairs
            .pop();
        assert!(
            pair.map(|pair| pair.value).as_deref() == expected.map(str::as_bytes),
            "{key}"
        );
    }
    cluster.wait("health", || run("status --strict").0 == 0);

    // A keyspace that was created in the usual way has no past before that either.
    run("ranges create other").with(0, "other");
    flotilla(&format!("txn -k other --at {at} --endpoint {url}"), "get a")
        .with(1, "oldest readable");
}

#[test]
fn member_of_an_older_version_prevents_the_end_of_the_upgrade() {
    let flags = ["--heartbeat-interval", "50", "--election-timeout", "400"];
    let mut cluster = Cluster::new(binary(), 3, &flags);
    cluster.start_all_but(2);
    let older = member(&cluster, 1, Level::FLOOR.0);
    let finish = || flotilla("upgrade finish --endpoint", &cluster.urls()[0]);
    let reason = "runs an older version";
    cluster.wait("the older member's hello", || {
        finish().with(1, "cannot finish").contains(reason)
    });
    assert!(level_of(cluster.data_dir(0)) < Level::NEWEST);
    older.stop();
}

#[test]
fn operator_changes_settings_reads_sizes_and_finishes_the_upgrade() {
    let fleet = Fleet::start(3);
    create_bank(&fleet.cluster.client(0), 1);
    fleet.put(0, "key", "value");
    for replicas in [1, 2] {
        let line = format!("set bank --history 3600 --replicas {replicas}");
        (fleet.ranges(0, &line)).with(0, &format!("history 3600 s, replicas {replicas}"));
        fleet.settled(0, "the replicas", |ranges| {
            ranges[0].replicas.len() == replicas
        });
    }
    fleet
        .ranges(0, "set bank --history 5")
        .with(1, "history_seconds");
    for member in 0..3 {
        fleet.ranges(member, "list --sizes").with(0, ", 8 bytes\n");
    }
    fleet
        .ranges(0, "list --sizes --json")
        .with(0, r#""bytes":8"#);
    // The range has two replicas, so it needs both.
    let url = &fleet.cluster.urls()[0];
    let weakest = "healthy: 3 of 3 voters answer, 0 may fail";
    let status = || flotilla("status --strict --endpoint", url).1;
    fleet
        .cluster
        .wait("the status", || status().starts_with(weakest));

    flotilla("upgrade finish --endpoint", url).with(0, "all members use protocol version");
    for member in 0..3 {
        assert_eq!(level_of(fleet.cluster.data_dir(member)), Level::NEWEST);
    }
}
