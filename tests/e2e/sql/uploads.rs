//! Large transactions on a full disk, and while their coordinator or a leader dies.

use std::fs::File;
use std::io::Write as _;

use flotilla_tests::cluster::Cluster;
use flotilla_tests::http::metrics;
use flotilla_tests::process::{READY, Setup, SmallDisk};

use super::client::{Client, query};
use crate::binary;
use crate::consul::until;
use crate::ranged::fleet::{Ended, flotilla};

const UNFOLDED: &str = "flotilla_ranged_unfolded_bytes ";
const TABLE: &str = "CREATE TABLE t (id int PRIMARY KEY, v text); INSERT INTO t VALUES (0, '')";

/// Inserts rows of 100 kB.
fn insert(rows: u32) -> Vec<u8> {
    query(&format!(
        "INSERT INTO t SELECT i, repeat('x', 100000) FROM generate_series(1, {rows}) i"
    ))
}

pub(crate) fn free_mib(disk: &SmallDisk) -> u64 {
    let space = rustix::fs::statvfs(disk.path()).unwrap();
    (space.f_bavail * space.f_frsize) >> 20
}

fn has_pieces(url: &str) -> bool {
    let text = metrics(url);
    ["uncommitted", "unfolded"]
        .iter()
        .any(|state| !text.contains(&format!("\nflotilla_ranged_{state}_bytes 0\n")))
}

#[test]
fn transaction_that_does_not_fit_fails_with_53100_and_frees_its_space() {
    let Some(disk) = SmallDisk::mount(300) else {
        return;
    };
    let setup = Setup::new(binary(), &disk.path().join("data"));
    let server = setup.start();
    let mut client = Client::connect(setup.port);
    client.run(TABLE);
    // The session's files fit, but not the pieces and their versions as well.
    assert_eq!(client.ask(&insert(1_100)).code(), Some("53100"));
    assert_eq!(client.value("SELECT count(*) FROM t"), "1");
    until("free space", || !has_pieces(server.url()));
    until("a commit", || client.ask(&insert(500)).code().is_none());
    assert_eq!(client.value("SELECT count(*) FROM t"), "501");
}

#[test]
fn failed_load_of_a_new_table_frees_its_space() {
    let Some(disk) = SmallDisk::mount(300) else {
        return;
    };
    let setup = Setup::new(binary(), &disk.path().join("data"));
    let _server = setup.start();
    let mut client = Client::connect(setup.port);
    let mut load = |rows: u32| {
        let text =
            format!("CREATE TABLE t AS SELECT repeat('x', 100000) FROM generate_series(1, {rows})");
        client.ask(&query(&text)).code().map(str::to_owned)
    };
    assert_eq!(load(1_700).as_deref(), Some("53100"));
    until("free space", || free_mib(&disk) > 200);
    assert_eq!(load(800), None);
}

#[test]
fn committed_upload_is_folded_on_a_disk_without_room_for_all_its_versions() {
    let Some(disk) = SmallDisk::mount(400) else {
        return;
    };
    let setup = Setup::new(binary(), &disk.path().join("data"));
    let server = setup.start();
    let mut client = Client::connect(setup.port);
    client.run(TABLE);
    assert_eq!(client.ask(&insert(600)).code(), None);
    server.kill_9();
    let mut other = File::create(disk.path().join("other")).unwrap();
    let mut fill = || while free_mib(&disk) > 10 && other.write_all(&vec![1; 1 << 20]).is_ok() {};
    fill();
    let server = setup.start();
    let unfolded = || {
        let text = metrics(server.url());
        let line = text.lines().find(|line| line.starts_with(UNFOLDED));
        line.unwrap().to_owned()
    };
    for round in (0..).take_while(|_| has_pieces(server.url())) {
        let before = unfolded();
        until("progress of the fold", || {
            // The other program also takes the space that the log and the reserve give back at first.
            if round < 5 {
                fill();
            }
            unfolded() != before || !has_pieces(server.url())
        });
    }
    assert_eq!(
        Client::connect(setup.port).value("SELECT count(*) FROM t"),
        "601"
    );
}

#[test]
fn transaction_that_alone_exceeds_the_quota_fails_with_53100() {
    let alone = super::alone(&[]);
    let mut client = Client::connect(alone.setup.port);
    client.run(TABLE);
    let line = format!("ranges set --quota-mib 20 --endpoint {}", alone.setup.url());
    let Ended(code, text) = flotilla(&line, "sql:postgres");
    assert_eq!(code, 0, "{text}");
    assert_eq!(client.ask(&insert(300)).code(), Some("53100"));
    until("free space", || !has_pieces(alone.server.url()));
    assert_eq!(client.ask(&insert(100)).code(), None);
    assert_eq!(client.value("SELECT count(*) FROM t"), "101");
}

#[test]
fn upload_keeps_long_rows_between_short_ones() {
    let dir = tempfile::tempdir().unwrap();
    let setup = Setup::new(binary(), &dir.path().join("data"));
    let _server = setup.start();
    let mut client = Client::connect(setup.port);
    client.run(TABLE);
    let value = |id: &str| format!("repeat(({id} % 10)::text, 1 + {id} % 2 * 2000000)");
    let (written, expected) = (value("i"), value("id"));
    client.run(&format!(
        "INSERT INTO t SELECT i, {written} FROM generate_series(1, 20) i"
    ));
    let count = format!("SELECT count(*) FROM t WHERE v = {expected}");
    assert_eq!(client.value(&count), "20");
}

#[test]
fn upload_survives_the_death_of_a_leader_and_is_discarded_after_that_of_its_coordinator() {
    let mut cluster = Cluster::start(
        binary(),
        3,
        &["--heartbeat-interval", "50", "--election-timeout", "500"],
    );
    let urls = cluster.urls();
    Client::connect(cluster.setups[0].port).run(TABLE);
    for (kills_coordinator, rows) in [(true, "1"), (false, "601")] {
        let mut leader = None;
        until("a leader", || {
            leader = urls
                .iter()
                .position(|url| metrics(url).contains("\nflotilla_ranged_ranges_led 1\n"));
            leader.is_some()
        });
        let [leader, coordinator, other] = [0, 1, 2].map(|nth| (leader.unwrap() + nth) % 3);
        let mut client = Client::connect(cluster.setups[coordinator].port);
        client.send(&insert(600));
        until("a piece", || has_pieces(&urls[leader]));
        let victim = if kills_coordinator {
            coordinator
        } else {
            leader
        };
        cluster.kill(victim);
        if !kills_coordinator {
            assert_eq!(client.response().code(), None);
        }
        cluster.spawn(victim);
        cluster.server(victim).wait_for_line(READY);
        until("the end of the upload", || {
            !urls.iter().any(|url| has_pieces(url))
        });
        assert_eq!(
            Client::connect(cluster.setups[other].port).value("SELECT count(*) FROM t"),
            rows
        );
    }
}
