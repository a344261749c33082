//! Rules that need other members.

use std::fs;
use std::process::Command;
use std::time::{Duration, SystemTime};

use flotilla_node::health::{Judge, Moment, Overall, Sample};
use flotilla_ranges::pb::admin_client::AdminClient;
use flotilla_ranges::pb::ranged_client::RangedClient;
use flotilla_ranges::pb::restore_request::Step;
use flotilla_ranges::pb::{ConfigureRequest, CreateRequest, RestoreKeys};
use flotilla_tests::cluster::{Cluster, Fault};
use flotilla_tests::process::SmallDisk;

use super::live::member_is_told_of_everywhere;
use super::{Watched, client, cluster, has_leader, is_well, put_many};
use crate::ranged::restore::restore_step;

/// One cluster for many rules, because one of its members has to be dead for half a minute by the clock on the wall.
#[test]
fn members_that_die_and_come_back_are_told_of_until_all_is_well() {
    let (_dir, mut cluster, mut watched) = cluster(|_| ());
    let killed_at = SystemTime::now();
    cluster.kill(2);
    let told = watched.begins("member-silent", with_two);
    assert_eq!(told.overall, Overall::Degraded);

    majority_is_lost(&mut cluster, &mut watched);
    leader_changes(&cluster, &mut watched);
    members_are_far(&cluster, &mut watched);
    member_is_told_of_everywhere(&cluster, 2, killed_at);
    versions_differ(&mut cluster, &mut watched);
    log_is_repaired(&mut cluster, &mut watched);
    watched.server.stop().unwrap();
}

#[test]
fn other_settings_and_another_address_are_told_of() {
    let retention = "--auto-compaction-retention=1h".to_owned();
    let (_dir, mut cluster, mut watched) =
        cluster(|cluster| cluster.setups[1].flags.push(retention));
    let told = watched.begins("settings-differ", Watched::sample);
    let what = "the retention of history is unlimited on m0, and 1 h on m1";
    assert!(
        told.alerts.iter().any(|alert| alert.what == what),
        "{:?}",
        told.alerts
    );

    let listed = cluster.setups[0].peer_url.clone().unwrap();
    let update = |url: &str| {
        cluster.wait("update", || {
            cluster.client(0).member_update(cluster.id(0), url).is_ok()
        })
    };
    update(&format!(
        "http://127.0.0.1:{}",
        flotilla_tests::process::free_port()
    ));
    watched.begins("address-differs", Watched::sample);
    update(&listed);
    watched.ends("address-differs", Watched::sample);
    cluster.kill(1);
    watched.ends("settings-differ", with_two);
    watched.server.stop().unwrap();
}

/// While one of three is dead.
fn with_two(watched: &Watched) -> Sample {
    watched.when("silent member", |sample| {
        sample.voters() == (3, 2) && has_leader(sample)
    })
}

fn majority_is_lost(cluster: &mut Cluster, watched: &mut Watched) {
    watched.forget();
    cluster.kill(1);
    let alone = |watched: &Watched| {
        watched.when("lost majority", |sample| {
            sample.voters() == (3, 1) && sample.keyspaces[0].leader.is_none()
        })
    };
    watched.begins("no-leader", alone);
    let told = watched.begins("majority-lost", alone);
    assert_eq!(told.overall, Overall::Unavailable);

    let client = client(&cluster.setups[0]);
    // More than one each second between two looks.
    let get_many = || (0..320).filter(|_| client.get_with_leader("key").is_ok());
    let failing = |watched: &Watched| {
        assert_eq!(get_many().count(), 0);
        watched.sample()
    };
    watched.begins("calls-failed", failing);
    // Of five a second in a quarter of an hour, some before the first look. Each waits for seconds.
    let mut counts = [1_600, 4_600].into_iter();
    watched.forget();
    watched.begins("proposals-failed", |watched| {
        if let Some(count) = counts.next() {
            let written = client.run(async |channel| Ok(put_many(&channel, count, 0).await));
            assert_eq!(written.unwrap(), 0);
        }
        watched.sample()
    });
    // This judge is a new one.
    watched.begins("calls-failed", failing);

    cluster.spawn(1);
    watched.ends("calls-failed", |watched| {
        with_two(watched);
        get_many().count();
        with_two(watched)
    });
    watched.ends("majority-lost", with_two);
    watched.ends("no-leader", with_two);
    watched.ends("proposals-failed", with_two);
}

fn leader_changes(cluster: &Cluster, watched: &mut Watched) {
    watched.forget();
    let changes = |sample: &Sample| sample.keyspaces[0].leader_changes;
    let before = changes(&watched.sample());
    for count in 1..=4 {
        cluster.wait("other leader", || {
            let leader = cluster.leader_among(&[0, 1]);
            // Refused while the other one is not ready for it.
            let _ = cluster.client(leader).move_leader(cluster.id(1 - leader));
            changes(&watched.sample()) >= before + count
        });
    }
    watched.when("unknown lag of the dead member", |sample| {
        let mut members = sample.members.iter();
        has_leader(sample) && members.any(|one| one.is_silent(sample.me) && one.behind.is_none())
    });
    watched.begins("leader-changes", with_two);
    watched.ends("leader-changes", with_two);
}

fn members_are_far(cluster: &Cluster, watched: &mut Watched) {
    let trips = |sample: &Sample| {
        let trips = sample.members.iter().map(|member| member.trips);
        trips.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1))
    };
    let mut before = (0, 0);
    // Enough trips since the look before.
    let mut known = |watched: &Watched, is_enough: fn(u64, u64) -> bool| {
        let sample = watched.when("messages", |sample| {
            let now = trips(sample);
            is_enough(now.0 - before.0, now.1 - before.1)
        });
        before = trips(&sample);
        sample
    };
    known(watched, |_, _| true);
    watched.forget();
    let delay = Some(Fault::Delay(Duration::from_millis(200)));
    cluster.net.set(0, 1, delay);
    watched.begins("members-far", |watched| {
        known(watched, |all, slow| slow > all / 50)
    });
    cluster.net.set(0, 1, None);
    // There is one trip a second.
    watched.ends("members-far", |watched| known(watched, |all, _| all >= 2));
}

/// An upgrade of this member begins it, and it ends when the last member of the old version stops.
fn versions_differ(cluster: &mut Cluster, watched: &mut Watched) {
    watched.forget();
    watched.judge = Judge::new("99.0.0");
    watched.begins("versions-differ", with_two);
    cluster.kill(1);
    watched.ends("versions-differ", |watched| {
        watched.when("lost link", |sample| {
            sample
                .members
                .iter()
                .all(|one| one.id == sample.me || !one.linked)
        })
    });
}

/// Without a majority nobody can give back what a member has lost.
fn log_is_repaired(cluster: &mut Cluster, watched: &mut Watched) {
    watched.forget();
    watched.begins("member-silent", Watched::sample);
    watched.when("lost leader", |sample| sample.keyspaces[0].leader.is_none());
    for file in fs::read_dir(cluster.data_dir(2).join("log")).unwrap() {
        let path = file.unwrap().path();
        if path.extension().is_some_and(|kind| kind == "seg") {
            fs::remove_file(path).unwrap();
        }
    }
    cluster.spawn(2);
    let is_told = |sample: &Sample| is_reported(sample, "repairing");
    watched.begins("repairing", |watched| {
        watched.when("member that is repaired", |sample| {
            sample.voters() == (3, 2) && is_told(sample)
        })
    });
    cluster.spawn(1);
    watched.ends("repairing", |watched| {
        watched.when("member that has everything", |sample| {
            is_well(sample) && !is_told(sample)
        })
    });
    watched.ends("member-silent", |watched| {
        watched.when("cluster that is well", is_well)
    });
}

/// Another member tells of it.
fn is_reported(sample: &Sample, rule: &str) -> bool {
    let reports = sample.members.iter().filter_map(|one| one.heard.as_ref());
    let mut alerts = reports.flat_map(|(_, report)| &report.alerts);
    alerts.any(|alert| alert.rule == rule)
}

#[test]
fn range_without_a_leader_is_told_of_until_it_has_one() {
    let (_dir, mut cluster, mut watched) = cluster(|_| ());
    let client = client(&cluster.setups[0]);
    cluster.wait("ranged keyspace", || {
        let request = CreateRequest {
            name: "bank".to_owned(),
            ..CreateRequest::default()
        };
        client
            .run(async |channel| RangedClient::new(channel).create(request).await)
            .is_ok()
    });
    cluster.kill(1);
    cluster.kill(2);
    let told = watched.begins("no-leader", |watched| {
        watched.when("lost leaders", |sample| sample.leaderless_ranges.len() == 2)
    });
    for name in ["the map of ranges", "range 4294967296"] {
        let text = format!("{name} has had no leader for ");
        let is_told = told
            .alerts
            .iter()
            .any(|alert| alert.what.starts_with(&text));
        assert!(is_told, "{:#?}", told.alerts);
    }
    cluster.spawn(1);
    watched.ends("no-leader", |watched| {
        watched.when("leaders", |sample| {
            has_leader(sample) && sample.leaderless_ranges.is_empty()
        })
    });
    watched.server.stop().unwrap();
}

#[test]
fn unfinished_restore_and_missing_replica_raise_alerts_until_they_end() {
    let (_dir, mut cluster, mut watched) = cluster(|_| ());
    let client = client(&cluster.setups[0]);
    let has = |sample: &Sample, rule: &str| {
        let (mut judge, start) = (Judge::new(super::VERSION), Moment::default());
        judge.look(start, sample.clone());
        let (_, alerts) = judge.look(start.after(super::STEP), sample.clone());
        alerts.iter().any(|alert| alert.name == rule)
    };
    let when = |rule: &'static str, is_so: bool| {
        move |watched: &Watched| watched.when(rule, |sample| has(sample, rule) == is_so)
    };
    let keyspace = "bank".to_owned();
    let settings = CreateRequest {
        name: keyspace.clone(),
        replicas: 2,
        ..CreateRequest::default()
    };
    let mut restore = 0;
    cluster.wait("the start of a restore", || {
        let begun = restore_step(&client, Step::Begin(settings.clone()));
        restore = begun.map_or(0, |begun| begun.restore);
        restore != 0
    });
    watched.begins("restore-unfinished", when("restore-unfinished", true));
    let keys = RestoreKeys {
        keyspace: keyspace.clone(),
        restore,
        ..RestoreKeys::default()
    };
    restore_step(&client, Step::Finish(keys)).unwrap();
    watched.ends("restore-unfinished", when("restore-unfinished", false));

    // With a member down, the range cannot get a third replica: it lacks either that member or a majority.
    cluster.kill(2);
    watched.when("silent member", |sample| sample.voters() == (3, 2));
    let request = ConfigureRequest {
        keyspace,
        replicas: 3,
        ..ConfigureRequest::default()
    };
    cluster.wait("the new setting", || {
        let request = request.clone();
        let call = async |channel| AdminClient::new(channel).configure(request).await;
        client.run(call).is_ok()
    });
    watched.forget();
    watched.begins("replicas-missing", when("replicas-missing", true));
    cluster.spawn(2);
    watched.ends("replicas-missing", when("replicas-missing", false));
    watched.server.stop().unwrap();
}

/// A member whose disk is full takes neither entries nor snapshots, and goes on answering.
#[test]
fn member_that_cannot_catch_up_is_told_of_until_it_does() {
    let Some(disk) = SmallDisk::mount(48) else {
        return;
    };
    let (_dir, cluster, mut watched) = cluster(|cluster| {
        cluster.setups[2].data_dir = disk.path().join("data");
    });
    let behind = cluster.id(2);
    let mut client = client(&cluster.setups[0]);
    client.patience *= 4;
    let fill = |count: usize, bytes: usize| {
        let written = client.run(async |channel| Ok(put_many(&channel, count, bytes).await));
        // On a busy machine some may come too late.
        assert!(written.unwrap() > 0, "none of {count}");
    };
    let lag = |sample: &Sample| {
        let mut members = sample.members.iter();
        let member = members.find(|one| one.id.0 == behind).unwrap();
        (member.behind.unwrap_or(0), member.snapshots_failed)
    };
    (0..6).for_each(|_| fill(100, 100_000));
    // Most of the writes come before the wait, whose deadline they would use up on a busy machine.
    (0..5).for_each(|_| fill(1_000, 10));
    let mut fills = 0;
    let mut fill_unless = |is_so: bool| {
        if !is_so && fills < 20 {
            fills += 1;
            fill(1_000, 10);
        }
        is_so
    };
    watched.begins("member-behind", |watched| {
        watched.when("member that is behind", |sample| {
            fill_unless(lag(sample).0 >= 5_000)
        })
    });
    // A new leader probes from the end of its log, so it sends no snapshot until it has compacted that far.
    watched.begins("snapshot-fails", |watched| {
        watched.when("snapshots that fail", |sample| {
            fill_unless(lag(sample).1 >= 1 || is_reported(sample, "snapshot-fails"));
            lag(sample).1 >= 3 || is_reported(sample, "snapshot-fails")
        })
    });
    let grown = Command::new("mount")
        .args(["-o", "remount,size=2g"])
        .arg(disk.path())
        .status();
    assert!(grown.unwrap().success());
    let caught_up = |watched: &Watched| {
        watched.when("member that caught up", |sample| {
            lag(sample).0 == 0 && !is_reported(sample, "snapshot-fails")
        })
    };
    watched.ends("member-behind", caught_up);
    watched.ends("snapshot-fails", caught_up);
    watched.server.stop().unwrap();
}
