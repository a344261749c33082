//! No ranged keyspace before all members know them. The member of an older version is a transport alone.

use flotilla_tests::cluster::Cluster;
use kv_server::node::Level;
use kv_server::pb_ranged as pb;
use tonic::Code;

use super::{KEYSPACE, create, reason};
use crate::binary;
use crate::consul::levels::member;
use crate::consul::{level_of, until};
use crate::gateway::http::post;

#[test]
fn first_keyspace_waits_for_a_member_of_an_older_version_which_is_named() {
    let flags = ["--heartbeat-interval", "50", "--election-timeout", "400"];
    let mut cluster = Cluster::new(binary(), 3, &flags);
    cluster.start_all_but(2);
    let client = cluster.client(0);
    let refused = || {
        let request = pb::CreateRequest {
            name: KEYSPACE.to_owned(),
            ..pb::CreateRequest::default()
        };
        let refused = create(&client, request).unwrap_err();
        assert_eq!(refused.code(), Code::FailedPrecondition, "{refused}");
        assert_eq!(reason(&refused), "NOT_READY");
    };
    let has_line = |part: &str| cluster.logs().iter().any(|log| log.contains(part));
    let levels = || [0, 1].map(|at| level_of(cluster.data_dir(at)));
    // It knows Consul's keyspaces.
    let older = member(&cluster, 1, 2);
    refused();
    until("warning of the older version", || {
        has_line("runs an older version: upgrade it")
    });
    assert!(levels().iter().all(|level| *level < Level::CONSUL));
    let (_, feed) = post(
        cluster.server(0),
        "/v1/ranged/watch",
        r#"{"keyspace": "bank"}"#,
    );
    let is_named = feed
        .to_string()
        .contains("runs an older version without change feeds");
    assert!(feed["reason"] == "NOT_READY" && is_named, "{feed}");
    older.stop();
    let newer = member(&cluster, 2, Level::NEWEST.0);
    until("new protocol version", || {
        levels().iter().all(|level| *level >= Level::PLACED)
    });
    newer.stop();
}
