//! `flotilla bench` on a ranged keyspace: what it sends and counts, not how long that takes.

use std::process::Command;

use flotilla_ranges::pb;
use flotilla_tests::cluster::Client;
use flotilla_tests::process::{PATIENCE, Setup};
use serde_json::Value;

use super::{KEYSPACE, create};
use crate::binary;

#[test]
fn workloads_run_on_a_ranged_keyspace_and_are_read_back() {
    let dir = tempfile::tempdir().unwrap();
    let server = Setup::new(binary(), &dir.path().join("data")).start();
    let request = pb::CreateRequest {
        name: KEYSPACE.to_owned(),
        split_keys: vec!["bench/0000000020".into()],
        ..pb::CreateRequest::default()
    };
    create(&Client::new(server.url(), PATIENCE), request).unwrap();
    let (etcd, ranged) = (
        server.url(),
        &format!("ranged+{}/{KEYSPACE}", server.url())[..],
    );
    let run = |endpoint: &str, flags: &str| {
        let line = format!(
            "bench {flags} --endpoint {endpoint} --clients 2 --conns 1 --key-space 40 --timeout 30s --json -"
        );
        Command::new(binary())
            .args(line.split(' '))
            .output()
            .unwrap()
    };
    let report = |endpoint, flags: &str| {
        let output = run(endpoint, flags);
        assert!(output.status.success(), "{flags}: {output:?}");
        serde_json::from_slice::<Value>(&output.stdout).unwrap()
    };
    let failed_checks = report(ranged, "txn --no-fill --total 2");
    assert!(failed_checks["read_back"][0].is_null());
    for (endpoint, flags, writes) in [
        (ranged, "put", 10),
        (ranged, "put --puts 2", 20),
        (etcd, "put --puts 2", 20),
        (ranged, "get", 40),
        (ranged, "txn", 50),
    ] {
        let back = &report(endpoint, &format!("{flags} --total 10"))["read_back"][0];
        assert!(
            back["acknowledged"] == writes && back["newer"] == 0,
            "{flags}: {back}"
        );
    }
    // Several pages each.
    for (flags, keys) in [
        ("--limit 0 --val-size 100000", 40),
        ("--limit 25 --no-fill", 25),
    ] {
        let scanned = report(
            ranged,
            &format!("range {flags} --distribution sequential --total 1"),
        );
        assert_eq!(
            scanned["rounds"][0]["bytes"].as_u64().unwrap() / 100_000,
            keys
        );
    }
    for (endpoint, flags, text) in [
        (ranged, "watch", "is for etcd's API"),
        (ranged, "put --puts 41", "must not exceed --key-space"),
        (
            format!("ranged+{etcd}").as_str(),
            "put",
            "name the keyspace",
        ),
        (
            format!("{ranged},{etcd}").as_str(),
            "put",
            "the same ranged keyspace",
        ),
        (
            format!("{ranged}s").as_str(),
            "get",
            "flotilla ranges create banks",
        ),
    ] {
        let output = run(endpoint, flags);
        let told = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && told.contains(text), "{told}");
    }
}
