//! The rules about restored clusters, quotas, corrupt replicas and zones.

use flotilla_node::health::{Judge, Moment, Sample};
use flotilla_tests::cluster::Cluster;
use flotilla_tests::http::metrics;

use super::{QUICK, STEP, VERSION, Watched, cluster};
use crate::maintenance::corrupt::change;
use crate::ranged::fleet::{Ended, flotilla};

/// Waits for a sample for which a rule holds, or does not.
fn when(rule: &'static str, is_so: bool) -> impl FnMut(&Watched) -> Sample {
    let holds = move |sample: &Sample| {
        let (mut judge, start) = (Judge::new(VERSION), Moment::default());
        judge.look(start, sample.clone());
        let (_, alerts) = judge.look(start.after(STEP), sample.clone());
        alerts.iter().any(|alert| alert.name == rule)
    };
    move |watched| watched.when(rule, |sample| holds(sample) == is_so)
}

/// Runs a command against the first member until it succeeds.
fn run(cluster: &Cluster, line: &str, last: &str) -> String {
    let (line, mut output) = (
        format!("{line} --endpoint {}", cluster.setups[0].url()),
        String::new(),
    );
    cluster.wait(&line, || {
        let Ended(code, text) = flotilla(&line, last);
        output = text;
        code == 0
    });
    output
}

#[test]
fn restored_cluster_raises_an_alert_until_its_ranged_keyspaces_are_filled() {
    let (saved, archive) = (
        Cluster::start(crate::binary(), 1, &QUICK),
        tempfile::TempDir::with_prefix("my backups").unwrap(),
    );
    let archive = archive.path().to_str().unwrap();
    run(&saved, "ranges create", "bank");
    run(&saved, "backup save", archive);
    let (_dir, cluster, mut watched) = cluster(|cluster| {
        for setup in &cluster.setups {
            let (name, members) = (&setup.name, setup.initial_cluster.as_ref().unwrap());
            let own = members
                .split(',')
                .find_map(|member| member.strip_prefix(&format!("{name}=")))
                .unwrap();
            let line = format!(
                "backup restore --name {name} --initial-cluster {members} --initial-advertise-peer-urls {own} --data-dir {}",
                setup.data_dir.display()
            );
            let Ended(code, text) = flotilla(&line, archive);
            let hint = format!("flotilla backup restore '{archive}' --finish");
            assert!(code == 0 && text.contains(&hint), "{text}");
        }
    });
    watched.begins("restore-incomplete", when("restore-incomplete", true));
    run(&cluster, "backup restore --finish", archive);
    watched.ends("restore-incomplete", when("restore-incomplete", false));
    watched.server.stop().unwrap();
}

#[test]
fn full_keyspace_raises_an_alert_until_its_quota_is_removed() {
    let (_dir, cluster, mut watched) = cluster(|_| ());
    run(&cluster, "ranges create", "bank");
    run(&cluster, "ranges set --quota-mib 1", "bank");
    for key in 0..11 {
        run(
            &cluster,
            "txn -k bank",
            &format!("put {key} {}", "v".repeat(100_000)),
        );
    }
    watched.begins("quota-full", when("quota-full", true));
    run(&cluster, "ranges set --quota-mib 0", "bank");
    watched.ends("quota-full", when("quota-full", false));
    watched.server.stop().unwrap();
}

#[test]
fn replicas_without_a_majority_raise_an_alert_and_with_one_are_repaired() {
    let (_dir, mut cluster, mut watched) = cluster(|cluster| {
        for setup in &mut cluster.setups {
            setup.flags.push("--range-check-time=500ms".to_owned());
        }
    });
    run(&cluster, "ranges create", "bank");
    run(&cluster, "txn -k bank", "put key value-0");
    let listed: serde_json::Value =
        serde_json::from_str(&run(&cluster, "ranges list --json", "bank")).unwrap();
    // The first member has the default interval, so another one has to lead. A leader has applied the value.
    let lead = format!(
        "ranges lead bank {}",
        listed["ranges"][0]["range"].to_string().trim_matches('"')
    );
    let read_at = |cluster: &Cluster, member: usize| {
        run(cluster, &lead, &cluster.setups[member].name);
        run(cluster, "txn -k bank", "get key")
    };
    let stop = |cluster: &mut Cluster, member| {
        read_at(cluster, member);
        cluster.stop(member);
    };
    let start_with = |cluster: &mut Cluster, member: usize, from: &[u8], to: &[u8]| {
        change(&cluster.data_dir(member).join("engine"), from, to);
        cluster.spawn(member);
    };
    // With both down, neither is repaired before the other one differs too.
    stop(&mut cluster, 1);
    stop(&mut cluster, 2);
    start_with(&mut cluster, 1, b"value-0", b"value-1");
    start_with(&mut cluster, 2, b"value-0", b"value-2");
    read_at(&cluster, 2);
    watched.begins("replica-corrupt", when("replica-corrupt", true));
    let url = cluster.setups[1].url();
    cluster.wait("the status", || {
        flotilla("status --endpoint", &url)
            .1
            .contains("of the keyspace bank differ")
    });
    assert!(metrics(&url).contains("flotilla_ranged_corrupt_replicas 1"));

    stop(&mut cluster, 2);
    start_with(&mut cluster, 2, b"value-2", b"value-0");
    read_at(&cluster, 2);
    watched.ends("replica-corrupt", when("replica-corrupt", false));
    assert!(read_at(&cluster, 1).contains("value-0"));
    watched.server.stop().unwrap();
}

#[test]
fn zone_with_a_majority_raises_an_alert_until_a_member_leaves_it() {
    let (_dir, mut cluster, mut watched) = cluster(|cluster| {
        for setup in &mut cluster.setups {
            setup.flags.push("--zone=eu-1a".to_owned());
        }
    });
    // The first member runs in this process, without a zone.
    let told = watched.begins("zone-vital", when("zone-vital", true));
    let text = "losing the zone eu-1a stops the cluster: it has 2 of 3 voters";
    assert!(
        told.alerts.iter().any(|alert| alert.what == text),
        "{:?}",
        told.alerts
    );
    cluster.stop(2);
    cluster.setups[2].flags.pop();
    cluster.spawn(2);
    watched.ends("zone-vital", when("zone-vital", false));
    watched.server.stop().unwrap();
}
