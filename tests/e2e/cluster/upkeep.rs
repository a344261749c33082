//! An operator with only the binary: upkeep, a new cluster that lacks a member, tunnels, and members that have all moved.

use std::process::Command;

use flotilla_tests::cluster::Cluster;
use flotilla_tests::http;
use flotilla_tests::process::free_port;
use serde_json::Value;

use super::QUICK;
use crate::binary;

/// The exit code, and all output.
fn run(url: &str, args: &[&str]) -> (i32, String) {
    let output = Command::new(binary())
        .args(args)
        .env("FLOTILLA_ENDPOINTS", url)
        .output()
        .unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

#[track_caller]
fn says(url: &str, line: &str, code: i32, expected: &str) -> String {
    let (found, text) = run(url, &line.split(' ').collect::<Vec<_>>());
    assert!(
        found == code && text.contains(expected),
        "{line}: {found}, {text}"
    );
    text
}

fn wait_until_healthy(cluster: &Cluster, url: &str) {
    cluster.wait("healthy cluster", || {
        run(url, &["status", "--strict"]).0 == 0
    });
}

#[test]
fn history_leases_and_leaders_are_kept_up_and_counted() {
    let cluster = Cluster::start(binary(), 3, &[]);
    let url = &cluster.urls()[0];
    wait_until_healthy(&cluster, url);
    for line in [
        "put a/1 old",
        "put a/1 new",
        "put a/2 x --ttl 600",
        "put b y",
    ] {
        says(url, line, 0, "");
    }
    assert_eq!(says(url, "get a/ --prefix", 0, ""), "a/1 new\na/2 x\n");
    assert_eq!(says(url, "get a/ --prefix --rev 2", 0, ""), "a/1 old\n");
    says(url, "get b --rev 2", 4, "does not exist");
    says(url, "compact", 0, "compacted history before revision 5");
    says(url, "compact 4", 0, "already compacted");
    says(url, "compact 99", 1, "future revision");
    says(url, "get a/1 --rev 2", 1, "compacted");
    cluster.wait_for_equal_state();
    let hashes: Value = serde_json::from_str(&says(url, "hash --json", 0, "")).unwrap();
    assert!(
        hashes[0]["hash"].is_u64() && hashes[0]["hash"] == hashes[2]["hash"],
        "{hashes}"
    );
    says(url, "defrag", 0, "m2: defragmented");
    says(url, "alarm disarm", 0, "no alarm is raised");

    let of_ttl = says(url, "lease list", 0, "");
    says(
        url,
        &format!("lease get {}", of_ttl.trim()),
        0,
        "of 600 s remain\na/2\n",
    );
    let granted = says(url, "lease grant 300", 0, "");
    let id = granted.trim();
    says(url, &format!("put c z --lease {id}"), 0, "");
    says(url, &format!("lease renew {id}"), 0, "300 s remain");
    says(url, &format!("lease revoke {id}"), 0, "revoked");
    says(url, &format!("lease renew {id}"), 1, "has ended");
    says(url, "get c", 4, "does not exist");

    let next = (cluster.leader() + 1) % 3;
    says(url, &format!("move-leader m{next}"), 0, "is the leader");
    assert_eq!(
        cluster.client(next).status().unwrap().leader,
        cluster.id(next)
    );

    let nobody = format!("http://127.0.0.1:{}", free_port());
    says(
        url,
        &format!("member add late --learner --peer-urls {nobody}"),
        0,
        "",
    );
    let listed = says(url, "member list", 0, "");
    let learner = listed.lines().find(|line| line.contains(&nobody)).unwrap();
    let is_id = |word: &&str| word.len() > 8 && u64::from_str_radix(word, 16).is_ok();
    let id = learner.split_whitespace().find(is_id).unwrap();
    says(url, &format!("member promote {id}"), 1, "");
    assert_eq!(
        crate::gateway::http::ask_at(url, "GET", "/readyz", &[], "").0,
        200
    );

    let metrics = http::metrics(url);
    for sample in [
        r#"etcd_server_healthcheck{name="linearizable_read",type="readyz"} 1"#,
        r#"etcd_server_healthchecks_total{name="linearizable_read",status="success",type="readyz"} 1"#,
        "etcd_server_learner_promote_failures{Reason=",
        "etcd_server_learner_promote_successes 0",
        "etcd_server_snapshot_apply_in_progress_total 0",
    ] {
        assert!(metrics.contains(sample), "{sample}\n{metrics}");
    }
    let value = |name: &str| -> f64 {
        let line = metrics.lines().find_map(|line| line.strip_prefix(name));
        line.expect(name).trim().parse().unwrap()
    };
    let puts = r#"etcd_server_request_duration_seconds_count{success="true",type="Put"}"#;
    assert_eq!([puts, "etcd_disk_defrag_inflight"].map(value), [5.0, 0.0]);
    assert!(value("etcd_disk_wal_write_bytes_total") > 100.0);
    let age = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs_f64()
        - value("process_start_time_seconds");
    assert!((-2.0..600.0).contains(&age), "{age}");
}

#[test]
fn majority_of_a_new_cluster_uses_every_feature() {
    let sql = |cluster: &Cluster, statement: &str| {
        let mut last = String::new();
        cluster.wait(statement, || {
            let (code, text) = run(&cluster.urls()[0], &["sql", "-c", statement]);
            assert!(!text.contains("all members"), "{text} after {last}");
            last = text;
            code == 0
        });
    };
    // The third founder never starts.
    let mut cluster = Cluster::new(binary(), 3, &QUICK);
    cluster.start_all_but(2);
    sql(&cluster, "CREATE TABLE IF NOT EXISTS t (id int)");
    says(&cluster.urls()[0], "keyspaces", 0, "sql:postgres  sql");
    says(
        &cluster.urls()[0],
        "status",
        1,
        "m2 has never started: start it",
    );

    // It has run, but the others have not met it since their restart.
    let mut cluster = Cluster::start(binary(), 3, &QUICK);
    wait_until_healthy(&cluster, &cluster.urls()[0]);
    (0..3).for_each(|member| cluster.kill(member));
    cluster.start_all_but(2);
    sql(&cluster, "CREATE TABLE IF NOT EXISTS t (id int)");
}

#[test]
fn members_that_only_the_command_cannot_reach_leave_the_cluster_healthy() {
    let mut cluster = Cluster::new(binary(), 3, &[]);
    for setup in &mut cluster.setups[1..] {
        let nobody = format!("--advertise-client-urls=http://127.0.0.1:{}", free_port());
        setup.flags.push(nobody);
    }
    cluster.start_all();
    let url = &cluster.urls()[0];
    wait_until_healthy(&cluster, url);
    says(url, "status", 0, "m2 runs, but is not reachable from here");
    cluster.kill(2);
    says(url, "status", 1, "problem: m2 does not answer");
}

#[test]
fn cluster_whose_members_have_all_moved_comes_back_with_its_data() {
    let mut cluster = Cluster::start(binary(), 3, &QUICK);
    let url = &cluster.urls()[0];
    cluster.client(0).put("key", "kept").unwrap();
    (0..3).for_each(|member| cluster.stop(member));
    let moved = [0, 1, 2].map(|member| cluster.use_another_address_at(member));
    for setup in &mut cluster.setups {
        setup.initial_cluster = Some(format!("m0={},m1={},m2={}", moved[0], moved[1], moved[2]));
    }
    cluster.start_all();
    for (member, new) in moved.iter().enumerate() {
        let update = [
            "member",
            "update",
            &format!("m{member}"),
            "--peer-urls",
            new,
        ];
        cluster.wait("update", || run(url, &update).0 == 0);
    }
    wait_until_healthy(&cluster, url);
    says(url, "get key", 0, "kept");
    says(
        url,
        "status --events",
        0,
        &format!("m2 moved to {}", moved[2]),
    );
}
