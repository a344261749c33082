//! Numbers of a server that works: what etcd's alerts and dashboard read moves.

use flotilla_tests::cluster::Cluster;
use flotilla_tests::http;

use super::{client_of, setup, stop, wait};
use crate::binary;

/// The sum over all labels of a name; none when it is not there.
fn value(page: &str, name: &str) -> Option<f64> {
    let mut lines = page
        .lines()
        .filter(|line| {
            line.strip_prefix(name)
                .is_some_and(|rest| rest.starts_with([' ', '{']))
        })
        .map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap())
        .peekable();
    lines.peek()?;
    Some(lines.sum())
}

/// What etcd's dashboard draws and its alerts compare, of a member that has others.
const READ_BY_ETCDS_MIXIN: [&str; 21] = [
    "etcd_server_has_leader",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_committed_total",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_pending",
    "etcd_server_proposals_failed_total",
    "etcd_server_quota_backend_bytes",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_disk_wal_fsync_duration_seconds_bucket",
    "etcd_disk_backend_commit_duration_seconds_bucket",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_network_client_grpc_sent_bytes_total",
    "etcd_network_peer_received_bytes_total",
    "etcd_network_peer_sent_bytes_total",
    "etcd_network_peer_sent_failures_total",
    "etcd_network_peer_round_trip_time_seconds_bucket",
    "grpc_server_started_total",
    "grpc_server_handled_total",
    "grpc_server_handling_seconds_bucket",
    "process_resident_memory_bytes",
];

/// Calls that ended so, by the labels that the alerts about failed calls sum over.
fn ended(page: &str, codes: &[&str]) -> f64 {
    let lines = page.lines();
    let handled = lines.filter(|line| line.starts_with("grpc_server_handled_total{"));
    let of_code = |line: &&str| {
        let mut codes = codes.iter();
        codes.any(|code| line.contains(&format!("grpc_code=\"{code}\"")))
    };
    let count = |line: &str| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap();
    handled.filter(of_code).map(count).sum()
}

fn moved(names: &[&str], before: &str, after: &str) -> bool {
    let of = |page: &str, name: &str| value(page, name).unwrap_or(0.0);
    names.iter().all(|name| of(after, name) > of(before, name))
}

#[test]
fn numbers_of_one_member_move_with_what_it_does() {
    let (_dir, setup) = setup(&["--snapshot-count", "1"]);
    let server = setup.start();
    let client = client_of(&server);
    let before = http::metrics(server.url());
    let names = [
        "etcd_server_proposals_committed_total",
        "etcd_server_proposals_applied_total",
        "etcd_mvcc_db_total_size_in_bytes",
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        "etcd_disk_wal_fsync_duration_seconds_count",
        "etcd_disk_backend_commit_duration_seconds_count",
        "etcd_network_client_grpc_received_bytes_total",
        "etcd_network_client_grpc_sent_bytes_total",
        "grpc_server_started_total",
        "grpc_server_handled_total",
        "grpc_server_handling_seconds_count",
    ];
    for number in 0..20 {
        client
            .put(&format!("key-{number}"), &"x".repeat(10_000))
            .unwrap();
    }
    let log = || format!("{}\n{server}", http::metrics(server.url()));
    wait("movement", log, || {
        moved(&names, &before, &http::metrics(server.url()))
    });
    let after = http::metrics(server.url());
    assert_eq!(value(&after, "etcd_server_has_leader"), Some(1.0));
    assert_eq!(
        value(&after, "etcd_server_leader_changes_seen_total"),
        Some(1.0)
    );
    for line in [
        "# TYPE process_cpu_seconds_total counter\n",
        "# TYPE flotilla_disk_wal_fsync_recent_seconds summary\n",
        "flotilla_disk_wal_fsync_recent_seconds{quantile=\"0.99\"} ",
    ] {
        assert!(after.contains(line), "{line}: {after}");
    }
    assert_eq!(value(&after, "etcd_network_known_peers"), Some(1.0));
    let port = server.url().rsplit(':').next().unwrap().parse().unwrap();
    http::get(port, "/health").unwrap();
    let last = http::metrics(server.url());
    assert!(moved(&["etcd_server_health_success"], &after, &last));
    assert_eq!(value(&last, "etcd_server_health_failures"), Some(0.0));
    stop(server);
}

#[test]
fn numbers_between_members_move_and_a_new_leader_is_seen() {
    let mut cluster = Cluster::start(binary(), 3, &["--election-timeout", "500"]);
    let leader = cluster.leader();
    let left = [(leader + 1) % 3, (leader + 2) % 3];
    let urls = left.map(|member| cluster.setups[member].url());
    let before = urls.each_ref().map(|url| http::metrics(url));
    let names = [
        "etcd_network_peer_sent_bytes_total",
        "etcd_network_peer_received_bytes_total",
        "etcd_network_peer_round_trip_time_seconds_count",
        "etcd_server_leader_changes_seen_total",
    ];
    let client = cluster.client(left[0]);
    client.put("key", "value").unwrap();
    cluster.kill(leader);
    cluster.wait("movement", || {
        drop(client.put("key", "value"));
        let now = urls.each_ref().map(|url| http::metrics(url));
        // Only who leads sends anything to the one that is gone.
        let failures = ["etcd_network_peer_sent_failures_total"];
        let failed = (0..2).any(|at| moved(&failures, &before[at], &now[at]));
        failed && moved(&names, &before[0], &now[0])
    });
}

#[test]
fn read_without_a_quorum_is_counted_as_a_slow_or_failed_read_index() {
    let mut cluster = Cluster::start(binary(), 2, &["--election-timeout", "500"]);
    let leader = cluster.leader();
    let url = cluster.setups[leader].url();
    let unserved = || {
        let page = http::metrics(&url);
        assert_eq!(value(&page, "etcd_network_known_peers"), Some(2.0));
        let count = |name| value(&page, name).unwrap();
        count("etcd_server_slow_read_indexes_total")
            + count("etcd_server_read_indexes_failed_total")
    };
    let (before, client) = (unserved(), cluster.client(leader));
    cluster.kill(1 - leader);
    cluster.wait("failed read", || {
        drop(client.get("key", false));
        unserved() > before
    });
}

/// Each expression of etcd's alerts that does not depend on how fast the machine is, on what changed between two pages.
#[test]
fn alerts_of_etcd_are_silent_about_members_that_work() {
    const FAILURES: [&str; 7] = [
        "Unknown",
        "FailedPrecondition",
        "ResourceExhausted",
        "Internal",
        "Unavailable",
        "DataLoss",
        "DeadlineExceeded",
    ];
    let cluster = Cluster::start(binary(), 3, &[]);
    let clients: Vec<_> = (0..3).map(|member| cluster.client(member)).collect();
    let has_all = |page: &str| {
        let mut names = READ_BY_ETCDS_MIXIN.iter();
        names.all(|name| value(page, name).is_some())
    };
    let pages = || {
        let urls = cluster.setups.iter().map(|setup| setup.url());
        urls.map(|url| http::metrics(&url)).collect::<Vec<_>>()
    };
    for client in &clients {
        client.put("key", "value").unwrap();
    }
    cluster.wait("series", || pages().iter().all(|page| has_all(page)));
    let before = pages();
    for (number, client) in clients.iter().cycle().take(60).enumerate() {
        client.put(&format!("key-{number}"), "value").unwrap();
    }
    for (before, after) in before.iter().zip(pages()) {
        let now = |name: &str| value(&after, name).unwrap();
        let grown = |name: &str| now(name) - value(before, name).unwrap();
        assert!(now("etcd_server_has_leader") > 0.0);
        assert!(grown("etcd_server_leader_changes_seen_total") < 4.0);
        assert!(grown("etcd_server_proposals_failed_total") < 1.0);
        assert!(ended(&after, &["OK"]) > ended(before, &["OK"]));
        assert!(ended(&after, &FAILURES) - ended(before, &FAILURES) < 1.0);
        let (size, quota) = (
            now("etcd_mvcc_db_total_size_in_bytes"),
            now("etcd_server_quota_backend_bytes"),
        );
        assert!(size / quota * 100.0 <= 95.0, "{size} of {quota} bytes");
        let in_use = now("etcd_mvcc_db_total_size_in_use_in_bytes");
        assert!(in_use / size >= 0.5 || in_use <= 104_857_600.0);
    }
}
