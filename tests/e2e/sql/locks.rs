//! The lock service on three members: changes of the oracle, members that die or stall, and deadlocks across members.

use flotilla_tests::cluster::Cluster;
use flotilla_tests::process::READY;

use super::client::{Client, query, startup};
use crate::binary;

/// A cluster with three rows.
fn start() -> Cluster {
    let flags = ["--heartbeat-interval", "50", "--election-timeout", "500"];
    let cluster = Cluster::start(binary(), 3, &flags);
    connect(&cluster, 0).run("CREATE TABLE a (id int PRIMARY KEY, n int); INSERT INTO a VALUES (0, 0), (1, 0), (2, 0); CREATE SEQUENCE s");
    cluster
}

fn connect(cluster: &Cluster, member: usize) -> Client {
    Client::connect(cluster.setups[member % 3].port)
}

fn increment(id: usize) -> String {
    format!("UPDATE a SET n = n + 1 WHERE id = {id} RETURNING n")
}

/// Each member dies once, so one of them is the oracle.
#[test]
fn death_of_any_member_frees_its_locks_and_ends_no_transaction_of_the_others() {
    let (mut cluster, mut last_number) = (start(), 0);
    for dying in 0..3 {
        let [mut doomed, mut holder, mut waiter, mut heir] =
            [0, 1, 2, 2].map(|at| connect(&cluster, dying + at));
        doomed.run("BEGIN; UPDATE a SET n = 100 WHERE id = 0");
        holder.run(&format!("BEGIN; {}", increment(1)));
        waiter.run(&format!("BEGIN; {}", increment(2)));
        waiter.send(&query(&increment(1)));
        heir.send(&query(&increment(0)));
        cluster.kill(dying);
        assert_eq!(heir.response().value(), (dying + 1).to_string().as_bytes());
        let taken = heir.ask(&query("SELECT * FROM a WHERE id = 1 FOR UPDATE NOWAIT"));
        assert_eq!(taken.code(), Some("55P03"));
        holder.run("COMMIT");
        assert_eq!(
            waiter.response().value(),
            (2 * dying + 2).to_string().as_bytes()
        );
        waiter.run("COMMIT");
        for client in [&mut holder, &mut waiter] {
            let number = client.value("SELECT nextval('s')").parse().unwrap();
            assert!(number > std::mem::replace(&mut last_number, number));
        }
        cluster.spawn(dying);
        cluster.server(dying).wait_for_line(READY);
    }
    assert_eq!(connect(&cluster, 0).value("SELECT sum(n) FROM a"), "12");
}

#[test]
fn stalled_member_loses_its_locks_and_cannot_commit() {
    let cluster = start();
    let [mut stalled, mut leader, mut other] = [1, 1, 2].map(|at| connect(&cluster, at));
    stalled.run("BEGIN; UPDATE a SET n = 100 WHERE id = 0");
    leader.run("SELECT pg_advisory_lock(7)");
    cluster.server(1).pause(true);
    other.run("SELECT pg_advisory_lock(7)");
    assert_eq!(other.value(&increment(0)), "1");
    cluster.server(1).pause(false);
    assert_eq!(leader.response().code(), Some("57P01"));
    assert_eq!(stalled.ask(&query("COMMIT")).code(), Some("40001"));
    assert_eq!(stalled.value(&increment(0)), "2");
}

#[test]
fn deadlock_across_three_members_fails_one_transaction() {
    let cluster = start();
    let clients = [0, 1, 2].map(|at| {
        let mut client = connect(&cluster, at);
        client.run(&format!("BEGIN; {}", increment(at)));
        (at, client)
    });
    let mut codes = std::thread::scope(|scope| {
        let threads = clients.map(|(at, mut client)| {
            scope.spawn(move || {
                let response = client.ask(&query(&increment((at + 1) % 3)));
                client.run("COMMIT");
                response.code().unwrap_or_default().to_owned()
            })
        });
        threads.map(|thread| thread.join().unwrap())
    });
    codes.sort();
    assert_eq!(codes, ["", "", "40P01"]);
    assert_eq!(connect(&cluster, 0).value("SELECT sum(n) FROM a"), "4");
}

#[test]
fn member_without_a_majority_ends_holders_of_advisory_locks_whatever_they_wait_for() {
    let cluster = start();
    let holders = [
        "SELECT pg_advisory_lock(1), pg_sleep(1000)",
        "SELECT pg_advisory_xact_lock(2); COPY a FROM STDIN",
        "SELECT pg_advisory_lock(3)",
    ]
    .map(|text| {
        let mut holder = connect(&cluster, 0);
        holder.send(&query(text));
        holder
    });
    let mut other = connect(&cluster, 1);
    for key in 1..=3 {
        while other.value(&format!("SELECT pg_try_advisory_xact_lock({key})")) == "t" {}
    }
    let [sleeping, copying, mut idle] = holders;
    assert_eq!(idle.response().code(), None);
    cluster.server(1).pause(true);
    cluster.server(2).pause(true);
    for mut holder in [sleeping, copying, idle] {
        let messages = std::iter::from_fn(|| holder.message());
        let (kind, body) = messages.last().unwrap();
        let body = String::from_utf8_lossy(&body);
        assert!(kind == b'E' && body.contains("C57P01"), "{body}");
    }
    cluster.server(1).pause(false);
    cluster.server(2).pause(false);
}

#[test]
fn session_on_another_member_keeps_its_database_and_its_snapshot() {
    let cluster = start();
    let mut admin = connect(&cluster, 0);
    admin.run("CREATE USER app");
    admin.run("CREATE DATABASE shop OWNER app");
    let [mut exporter, mut importer] = [1, 2].map(|member| {
        let mut client = Client::open(cluster.setups[member].port);
        assert_eq!(client.ask(&startup("app", "shop")).code(), None);
        client
    });
    let snapshot = exporter.value("BEGIN; SELECT pg_export_snapshot()");
    let import = format!(
        "BEGIN ISOLATION LEVEL REPEATABLE READ; SET TRANSACTION SNAPSHOT '{snapshot}'; COMMIT"
    );
    importer.run(&import);
    exporter.run("COMMIT");
    assert_eq!(importer.ask(&query(&import)).code(), Some("22023"));

    assert_eq!(
        admin.ask(&query("DROP DATABASE shop")).code(),
        Some("55006")
    );
    admin.run("DROP DATABASE shop WITH (FORCE)");
    assert_eq!(exporter.response().code(), Some("57P01"));
}
