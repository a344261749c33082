//! Locks, writes, indexes and waiters while members are killed or frozen, and while the disk or the quota is full.

use std::fs;

use flotilla_tests::process::{Setup, SmallDisk};
use serde_json::{Value, json};

use super::members::{leader, three};
use super::{ask, park, read, receive, served, try_ask, until, wait_for_node};
use crate::binary;

/// Puts something, again while there is no leader or no room.
fn insist(port: u16, path: &str, body: &str) -> Value {
    let mut reply = None;
    until(&format!("answer to {path}"), || {
        reply = try_ask(port, "PUT", path, body).filter(|reply| reply.status != 500);
        reply.is_some()
    });
    reply.unwrap().json()
}

fn session(port: u16, body: &Value) -> String {
    let created = insist(port, "/v1/session/create", &body.to_string());
    created["ID"].as_str().unwrap().to_owned()
}

/// A session that does not depend on the health of a member.
fn lasting(port: u16) -> String {
    session(port, &json!({"NodeChecks": [], "LockDelay": "60s"}))
}

fn acquire(port: u16, key: &str, session: &str) -> bool {
    insist(port, &format!("/v1/kv/{key}?acquire={session}"), "") == true
}

#[test]
fn killed_leader_loses_no_lock_no_delay_no_index_and_no_waiter() {
    let (mut cluster, ports) = three();
    let killed = leader(&cluster, ports[0]);
    let [old, one, other] = [0, 1, 2].map(|step| ports[(killed + step) % 3]);
    let [holder, ended, rival] = [(); 3].map(|()| lasting(old));
    assert!(acquire(old, "held", &holder) && acquire(old, "delayed", &ended));
    insist(old, &format!("/v1/session/destroy/{ended}"), "");
    // Stale, since another query may be told to ask again if it is not parked yet when the leader goes.
    let waiter = park(other, "/v1/kv/news?raw&stale");
    insist(old, "/v1/kv/last", "acknowledged");
    let mut index = read(old, "/v1/kv/?recurse").index;

    cluster.kill(killed);
    assert!(!acquire(one, "delayed", &rival));
    insist(one, "/v1/kv/news", "after");
    let news = receive(waiter).unwrap();
    assert_eq!(news.text(), "after");
    assert!(news.index > index);

    cluster.spawn(killed);
    for port in [one, other, old] {
        assert_eq!(read(port, "/v1/kv/last?raw").text(), "acknowledged");
        assert!(!acquire(port, "held", &rival));
        assert_eq!(read(port, "/v1/kv/held").json()[0]["Session"], holder);
        let now = read(port, "/v1/kv/?recurse").index;
        assert!(now >= index, "{now} after {index}");
        index = now;
    }
}

#[test]
fn frozen_leader_turns_critical_and_does_not_hold_its_lock_when_it_wakes() {
    let (cluster, ports) = three();
    let frozen = leader(&cluster, ports[0]);
    let (old, other) = (ports[frozen], ports[(frozen + 1) % 3]);
    let (holder, rival) = (session(old, &json!({"LockDelay": "1s"})), lasting(other));
    assert!(acquire(old, "lock", &holder));
    assert!(!acquire(other, "lock", &rival));
    let held = read(other, "/v1/kv/lock").index;
    let waiter = park(old, "/v1/kv/lock?stale");

    cluster.server(frozen).pause(true);
    let health = format!("/v1/health/node/{}", cluster.setups[frozen].name);
    let status = || read(other, &health).json()[0]["Status"].clone();
    until("critical node", || status() == "critical");
    // One entry did both.
    assert_eq!(read(other, "/v1/kv/lock").json()[0].get("Session"), None);
    until("end of the lock-delay", || acquire(other, "lock", &rival));

    cluster.server(frozen).pause(false);
    let lock = read(old, "/v1/kv/lock").json();
    assert_eq!(
        (&lock[0]["Session"], &lock[0]["LockIndex"]),
        (&json!(rival), &json!(2))
    );
    assert_eq!(
        read(old, &format!("/v1/session/info/{holder}")).text(),
        "[]"
    );
    let news = receive(waiter).unwrap();
    assert!(news.index > held && news.json()[0]["Session"] != holder);
    until("passing node", || status() == "passing");
}

/// Writes until there is no room, makes some, and kills the server.
fn fill_and_recover(mut setup: Setup, reason: &str, make_room: impl FnOnce()) {
    let (port, flags) = served();
    setup.flags.extend(flags);
    let server = setup.start();
    wait_for_node(port);
    let (holder, rival) = (lasting(port), lasting(port));
    assert!(acquire(port, "lock", &holder));
    let waiter = park(port, "/v1/kv/news?raw");
    let value = "x".repeat(400_000);
    let mut written = 0;
    until("refusal", || {
        let (status, text) = ask(port, "PUT", &format!("/v1/kv/fill/{written}"), &value);
        assert!(
            status == 200 || status == 500 && text.contains(reason),
            "{status} {text}"
        );
        written += u32::from(status == 200);
        status == 500
    });
    for at in 0..written {
        assert!(read(port, &format!("/v1/kv/fill/{at}?raw")).text() == value);
    }
    until("removal without room", || {
        ask(port, "DELETE", "/v1/kv/fill/?recurse", "").0 == 200
    });
    let index = read(port, "/v1/kv/?keys").index;

    make_room();
    insist(port, "/v1/kv/news", "after");
    let news = receive(waiter).unwrap();
    assert!(news.text() == "after" && news.index > index);
    server.kill_9();
    let _server = setup.start();
    let keys = read(port, "/v1/kv/?keys");
    assert_eq!(
        (keys.json(), keys.index),
        (json!(["lock", "news"]), news.index)
    );
    assert!(!acquire(port, "lock", &rival));
}

#[test]
fn full_disk_refuses_writes_with_500_and_loses_nothing() {
    let Some(disk) = SmallDisk::mount(72) else {
        return;
    };
    let ballast = disk.path().join("ballast");
    fs::write(&ballast, vec![0; 44 << 20]).unwrap();
    let setup = Setup::new(binary(), &disk.path().join("data"));
    fill_and_recover(setup, "the disk is full", || {
        fs::remove_file(&ballast).unwrap()
    });
}

#[test]
fn full_quota_refuses_writes_with_500_until_keys_are_removed() {
    let dir = tempfile::tempdir().unwrap();
    let mut setup = Setup::new(binary(), &dir.path().join("data"));
    setup.flags = vec!["--quota-backend-bytes=2000000".to_owned()];
    fill_and_recover(setup, "no space left", || ());
}

/// The alarm comes up to half a second late, so only the admission can stop these writes in time.
#[test]
fn no_way_to_write_exceeds_the_quota_and_all_ways_out_pass() {
    let dir = tempfile::tempdir().unwrap();
    let mut setup = Setup::new(binary(), &dir.path().join("data"));
    let (port, flags) = served();
    setup.flags = [
        flags.to_vec(),
        vec!["--quota-backend-bytes=1000000".to_owned()],
    ]
    .concat();
    let _server = setup.start();
    wait_for_node(port);
    let put = |path: &str, body: &str| {
        let (status, text) = ask(port, "PUT", &format!("/v1/{path}"), body);
        assert!(
            status == 200 || text.contains("no space left"),
            "{path}: {status} {text}"
        );
        status == 200
    };
    let (holder, value) = (lasting(port), "eHh4".repeat(90_000));
    assert!(acquire(port, "lock", &holder));
    assert!(put("kv/a", &value) && put("kv/b", &value));
    let set = |verb| json!({"KV": {"Verb": verb, "Key": "c", "Value": "eHh4".repeat(110_000)}});
    let delete = json!({"KV": {"Verb": "delete", "Key": "c"}});
    let service =
        json!({"Node": "n", "Address": "127.0.0.1", "Service": {"Service": "s", "Tags": [value]}});
    for (path, body) in [
        ("kv/c".to_owned(), value.clone()),
        ("kv/c?cas=0".to_owned(), value.clone()),
        (format!("kv/c?acquire={holder}"), value.clone()),
        (format!("kv/lock?release={holder}"), value.clone()),
        ("txn".to_owned(), json!([set("set")]).to_string()),
        ("txn".to_owned(), json!([delete, set("cas")]).to_string()),
        ("catalog/register".to_owned(), service.to_string()),
        (
            "session/create".to_owned(),
            json!({"Name": value}).to_string(),
        ),
    ] {
        assert!(!put(&path, &body), "{path}");
    }
    assert!(put("kv/a", &value[..300_000]), "it replaces more");
    assert!(put(&format!("kv/lock?release={holder}"), "free"));
    assert!(put(&format!("session/destroy/{holder}"), ""));
    assert_eq!(ask(port, "DELETE", "/v1/kv/?recurse", "").0, 200);
}
