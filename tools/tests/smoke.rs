//! Smoke test of the `flotilla` binary: acknowledged writes survive `kill -9` and the loss of a leader.
//!
//! These are the only tests with real servers that `cargo test --workspace` runs. The others are in `tests/e2e`.

use flotilla_tests::cluster::{Client, Cluster};
use flotilla_tests::process::{PATIENCE, Setup};

const FLOTILLA: &str = env!("CARGO_BIN_EXE_flotilla");
/// Writes before the leader is killed, and again afterwards.
const WRITES: usize = 10;

#[test]
fn single_server_keeps_a_write_after_kill_9() {
    let dir = tempfile::tempdir().unwrap();
    let setup = Setup::new(FLOTILLA, &dir.path().join("data"));
    let server = setup.start();
    let client = Client::new(server.url(), PATIENCE);
    client.put("greeting", "hello").unwrap();
    server.kill_9();

    let server = setup.start();
    let client = Client::new(server.url(), PATIENCE);
    let found = client.get("greeting", false).unwrap();
    assert_eq!(found.as_deref(), Some("hello"));
}

/// Writes one key through a member. Retries, because a busy machine can cause an election at any time.
fn write(cluster: &Cluster, member: usize, number: usize) {
    let client = cluster.client(member);
    let (key, value) = (format!("key-{number}"), number.to_string());
    cluster.wait("acknowledged write", || client.put(&key, &value).is_ok());
}

#[test]
fn three_members_keep_every_acknowledged_write_when_the_leader_is_killed() {
    let mut cluster = Cluster::start(FLOTILLA, 3, &[]);
    for number in 0..WRITES {
        write(&cluster, number % 3, number);
    }

    let leader = cluster.leader();
    cluster.kill(leader);
    let survivors = [(leader + 1) % 3, (leader + 2) % 3];
    for number in WRITES..2 * WRITES {
        write(&cluster, survivors[number % 2], number);
    }

    cluster.start_all();
    for member in 0..3 {
        let client = cluster.client(member);
        for number in 0..2 * WRITES {
            // Only an error is retried. The first response must have the value.
            let mut found = None;
            cluster.wait("linearizable read", || {
                let response = client.get(&format!("key-{number}"), false);
                response.map(|value| found = value).is_ok()
            });
            assert_eq!(found, Some(number.to_string()), "member {member}");
        }
    }
}
