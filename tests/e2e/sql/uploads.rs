//! Large transactions on a full disk, and while their coordinator or a leader dies.

use flotilla_tests::cluster::Cluster;
use flotilla_tests::http::metrics;
use flotilla_tests::process::{READY, Setup, SmallDisk};

use super::client::{Client, query};
use crate::binary;
use crate::consul::until;

const TABLE: &str = "CREATE TABLE t (id int PRIMARY KEY, v text); INSERT INTO t VALUES (0, '')";

/// Inserts rows of 100 kB.
fn insert(rows: u32) -> Vec<u8> {
    query(&format!(
        "INSERT INTO t SELECT i, repeat('x', 100000) FROM generate_series(1, {rows}) i"
    ))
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
