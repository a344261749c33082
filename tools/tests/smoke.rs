//! Smoke test of the `flotilla` binary: acknowledged writes survive `kill -9` and the loss of a leader.
//!
//! These are the only tests with real servers that `cargo test` runs. The others are in `tests/e2e`.

use std::process::Command;

use flotilla_tests::cluster::Cluster;
use flotilla_tests::http;
use flotilla_tests::process::{Setup, free_port};

const FLOTILLA: &str = env!("CARGO_BIN_EXE_flotilla");
/// Writes before the leader is killed, and again afterwards.
const WRITES: usize = 10;

/// Runs a client command that must succeed, and returns its standard output and error.
fn flotilla(setup: &Setup, args: &[&str]) -> String {
    let mut command = Command::new(FLOTILLA);
    command
        .args(args)
        .env_clear()
        .env("FLOTILLA_ENDPOINTS", setup.url());
    let output = command.output().expect("the binary starts");
    assert!(output.status.success(), "{args:?}: {output:?}");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

#[test]
fn single_server_keeps_a_write_of_each_front_end_after_kill_9() {
    let dir = tempfile::tempdir().unwrap();
    let mut setup = Setup::new(FLOTILLA, &dir.path().join("data"));
    let consul = format!("http://127.0.0.1:{}", free_port());
    setup.flags = vec!["--consul".to_owned(), consul.clone()];
    let run = |args: &[&str]| flotilla(&setup, args);

    let server = setup.start();
    run(&["put", "key", "etcd"]);
    run(&["put", "--consul-url", &consul, "key", "consul"]);
    run(&["ranges", "create", "bank"]);
    run(&["put", "-k", "bank", "key", "ranged"]);
    run(&["sql", "-c", "CREATE TABLE boats (name text PRIMARY KEY)"]);
    run(&["sql", "-c", "INSERT INTO boats VALUES ('Hispaniola')"]);
    server.kill_9();

    let _server = setup.start();
    assert_eq!(run(&["get", "key"]), "etcd");
    assert_eq!(run(&["get", "--consul-url", &consul, "key"]), "consul");
    assert_eq!(run(&["get", "-k", "bank", "key"]), "ranged");
    let rows = run(&["sql", "-c", "SELECT name FROM boats"]);
    assert!(rows.contains("Hispaniola"), "{rows}");
    let page = http::get(setup.port, "/ui/").unwrap();
    assert!(page.starts_with("HTTP/1.1 200 "), "{page}");
}

#[test]
fn only_a_development_build_names_the_install_command_and_only_once() {
    let dir = tempfile::tempdir().unwrap();
    let setup = Setup::new(FLOTILLA, &dir.path().join("data"));
    let server = setup.start();
    let bench = flotilla(&setup, &["bench", "put", "--clients", "1", "--total", "10"]);
    for output in [server.log(), bench] {
        let count = output
            .matches("`cargo install --locked --path tools`")
            .count();
        assert_eq!(count, usize::from(cfg!(debug_assertions)), "{output}");
    }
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
