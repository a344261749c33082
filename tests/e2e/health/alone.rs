//! Rules that a member alone can make true.

use std::fs;
use std::process::Command;
use std::time::{Duration, SystemTime};

use flotilla_etcd::pb::etcdserverpb as pb;
use flotilla_node::health::{Overall, Severity};
use flotilla_tests::cluster::Client;
use flotilla_tests::pki::Authority;
use flotilla_tests::process::{Setup, SmallDisk};
use kv_server::assembly::StartError;
use multiraft::tls::{NameRules, Protocol, ServerTls, ServerTlsOptions};
use pb::kv_client::KvClient;
use pb::maintenance_client::MaintenanceClient;
use pb::watch_client::WatchClient;
use pb::{CompactionRequest, DeleteRangeRequest};

use super::{Watched, client, put_many, start};
use crate::binary;
use crate::inspection::common::{damage_table, put_pages};
use crate::memory;

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3_600);
const DAY: Duration = Duration::from_secs(86_400);

#[test]
fn backup_and_certificate_are_told_of_by_the_clock_of_the_test() {
    let dir = memory::tempdir().unwrap();
    let authority = Authority::new(dir.path(), "authority");
    let issue = |year| authority.issue_until("server", 1, &["127.0.0.1"], (year, 1, 1));
    let identity = issue(2090);
    let setup = Setup::new(binary(), &dir.path().join("data"));
    // It has run for a while.
    let begun = SystemTime::UNIX_EPOCH.elapsed().unwrap() - 5 * HOUR;
    let event = format!(
        r#"{{"at":{}.000,"kind":"start","text":"started"}}"#,
        begun.as_secs()
    );
    fs::create_dir(&setup.data_dir).unwrap();
    fs::write(setup.data_dir.join("EVENTS"), event + "\n").unwrap();
    let server = start(&setup, 0, |metrics| {
        let tls = ServerTls::open(ServerTlsOptions {
            identity,
            client_ca: None,
            revoked: None,
            names: NameRules::default(),
            check_address: false,
            protocol: Protocol::default(),
        });
        let tls = tls.map_err(|cause| StartError::Failed {
            doing: "setting up TLS",
            cause,
        })?;
        metrics.show_certificate("client", tls);
        Ok(())
    });
    let mut watched = Watched::new(server);

    watched.server.expect_backups(6 * HOUR);
    assert!(!watched.told(SECOND, watched.sample()).has("backup-old"));
    watched.server.expect_backups(4 * HOUR);
    watched.begins("backup-old", Watched::sample);
    let read = client(&setup).run(async |channel| {
        let request = pb::SnapshotRequest {};
        let mut parts = MaintenanceClient::new(channel)
            .snapshot(request)
            .await?
            .into_inner();
        while parts.message().await?.is_some() {}
        Ok(())
    });
    read.unwrap();
    watched.ends("backup-old", |watched| {
        watched.when("backup that is noted", |sample| {
            sample.backup_at > begun + HOUR
        })
    });

    let ends = watched.sample().figures.certificates[0].1;
    let jump = |watched: &mut Watched, to: Duration| watched.now.date = ends - to;
    jump(&mut watched, 21 * DAY + 3 * SECOND);
    assert!(
        !watched
            .told(SECOND, watched.sample())
            .has("certificate-ends")
    );
    watched.begins("certificate-ends", Watched::sample);
    jump(&mut watched, 3 * DAY);
    let told = watched.told(SECOND, watched.sample());
    let alert = told
        .alerts
        .iter()
        .find(|alert| alert.name == "certificate-ends");
    assert_eq!(alert.unwrap().severity, Severity::Critical);
    issue(2100);
    watched.when("new certificate", |sample| {
        sample.figures.certificates[0].1 > ends
    });
    watched.ends("certificate-ends", Watched::sample);
    watched.server.stop().unwrap();
}

#[test]
fn quota_and_disk_that_fill_are_told_of_until_there_is_room() {
    const QUOTA: u64 = 4 << 20;
    let dir = memory::tempdir().unwrap();
    let disk = SmallDisk::mount(200);
    let data = disk
        .as_ref()
        .map_or(dir.path(), |disk| disk.path())
        .join("data");
    let setup = Setup::new(binary(), &data);
    let mut watched = Watched::new(start(&setup, QUOTA, |_| Ok(())));
    let client = client(&setup);
    if let Some(disk) = &disk {
        watched.begins("disk-near-full", Watched::sample);
        let grown = Command::new("mount")
            .args(["-o", "remount,size=3g"])
            .arg(disk.path())
            .status();
        assert!(grown.unwrap().success());
        watched.ends("disk-near-full", Watched::sample);
    }

    let mut numbers = 0..;
    let mut put = |bytes: usize| {
        let key = format!("key-{}", numbers.next().unwrap_or(0));
        client.put(&key, &"v".repeat(bytes))
    };
    // So little in each five minutes leaves days.
    for _ in 0..10 {
        put(10_000).unwrap();
        let told = watched.told(300 * SECOND, watched.sample());
        assert!(!told.has("quota-soon"));
    }
    watched.begins("quota-soon", |watched| {
        put(120_000).unwrap();
        watched.sample()
    });
    watched.begins("quota-near", |watched| {
        watched.when("keyspace that is nearly full", |sample| {
            let is_so = sample.keyspaces[0].bytes > QUOTA * 96 / 100;
            is_so || put(40_000).is_err()
        })
    });
    while put(40_000).is_ok() {}
    let told = watched.begins("alarm", |watched| {
        watched.when("alarm", |sample| !sample.keyspaces[0].alarms.is_empty())
    });
    assert_eq!(told.overall, Overall::Unavailable);
    remove(&client, &[0], &[0]);
    give_back(&client);
    watched.ends("alarm", |watched| {
        watched.when("space that is free", |sample| {
            let keyspace = &sample.keyspaces[0];
            keyspace.bytes < QUOTA / 2 && keyspace.alarms.is_empty()
        })
    });
    watched.ends("quota-near", Watched::sample);
    watched.ends("quota-soon", Watched::sample);
    watched.server.stop().unwrap();
}

/// Removes the keys of a range, and all history.
fn remove(client: &Client, key: &'static [u8], range_end: &'static [u8]) {
    let removed = client.run(async |channel| {
        let mut kv = KvClient::new(channel.clone());
        let request = DeleteRangeRequest {
            key: key.into(),
            range_end: range_end.into(),
            ..DeleteRangeRequest::default()
        };
        let deleted = kv.delete_range(request).await?.into_inner();
        let request = CompactionRequest {
            revision: deleted.header.map_or(0, |header| header.revision),
            physical: true,
        };
        kv.compact(request).await
    });
    removed.unwrap();
}

fn give_back(client: &Client) {
    let request = pb::DefragmentRequest {};
    let call = async |channel| MaintenanceClient::new(channel).defragment(request).await;
    client.run(call).unwrap();
}

#[test]
fn space_of_removed_keys_is_told_of_until_it_is_given_back() {
    const BYTES: usize = 1_100_000;
    let dir = memory::tempdir().unwrap();
    let setup = Setup::new(binary(), &dir.path().join("data"));
    let mut watched = Watched::new(start(&setup, 0, |_| Ok(())));
    let mut client = client(&setup);
    client.patience *= 4;
    // Those that stay are between the others, on the disk as well.
    let keys = (0..300).map(|number| match number % 3 {
        0 => format!("stays-{number}"),
        _ => format!("goes-{number}"),
    });
    let value = "v".repeat(BYTES);
    for key in keys {
        client.put(&key, &value).unwrap();
    }
    remove(&client, b"goes-", b"goes.");
    let sample = watched.when("unused space", |sample| {
        let keyspace = &sample.keyspaces[0];
        keyspace.bytes_in_use < keyspace.bytes / 2
    });
    watched.begins("space-unused", |_| sample.clone());
    give_back(&client);
    watched.ends("space-unused", |watched| {
        watched.when("space that is given back", |sample| {
            let keyspace = &sample.keyspaces[0];
            keyspace.bytes_in_use > keyspace.bytes / 2
        })
    });
    watched.server.stop().unwrap();
}

#[test]
fn watcher_that_does_not_read_is_told_of_until_it_does() {
    let dir = memory::tempdir().unwrap();
    let setup = Setup::new(binary(), &dir.path().join("data"));
    let mut watched = Watched::new(start(&setup, 0, |_| Ok(())));
    let mut client = client(&setup);
    client.patience *= 4;
    client
        .run(async |channel| {
            let create = pb::WatchCreateRequest {
                key: "key".into(),
                ..pb::WatchCreateRequest::default()
            };
            let request = pb::WatchRequest {
                request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)),
            };
            let (sender, requests) = tokio::sync::mpsc::channel(1);
            sender.try_send(request).unwrap();
            let requests = tokio_stream::wrappers::ReceiverStream::new(requests);
            let mut answers = WatchClient::new(channel.clone())
                .watch(requests)
                .await?
                .into_inner();
            // It exists, and reads nothing from then on.
            let created = answers.message().await?;
            assert!(created.is_some_and(|answer| answer.created));
            // A client's connection takes some megabytes that nobody reads.
            let mut changes = 0;
            while watched.sample().figures.watcher_behind < 10_000 {
                changes += put_many(&channel, 1_000, 2_000).await;
            }
            watched.begins("watcher-behind", Watched::sample);
            let mut seen = 0;
            while seen < changes {
                let answer = answers.message().await?;
                seen += answer.map_or(0, |answer| answer.events.len());
            }
            watched.ends("watcher-behind", |watched| {
                watched.when("watcher that caught up", |sample| {
                    sample.figures.watcher_behind < 10_000
                })
            });
            Ok(())
        })
        .unwrap();
    watched.server.stop().unwrap();
}

#[test]
fn damaged_table_raises_an_alert_until_a_merge_has_rewritten_it() {
    let dir = memory::tempdir().unwrap();
    let setup = Setup::new(binary(), &dir.path().join("data"));
    let server = start(&setup, 0, |_| Ok(()));
    put_pages(&client(&setup));
    server.stop().unwrap();
    damage_table(&setup.data_dir, "value-15", 1);
    let mut watched = Watched::new(start(&setup, 0, |_| Ok(())));
    client(&setup).get("key-15", false).unwrap_err();
    let told = watched.begins("table-damaged", Watched::sample);
    assert_eq!(told.overall, Overall::Degraded);
    client(&setup).put("key-15", "new").unwrap();
    watched.ends("table-damaged", |watched| {
        watched.when("rewritten table", |sample| {
            format!("{sample:?}").contains("damage: None")
        })
    });
    watched.server.stop().unwrap();
}
