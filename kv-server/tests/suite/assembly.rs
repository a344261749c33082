//! A whole server in one process: one call starts it, and its data directory is free again when it has ended, however it does.
#![expect(
    clippy::unwrap_used,
    reason = "a failed expectation of a test harness is a failed test"
)]

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use flotilla_etcd::server::Metrics;
use flotilla_node::{
    ChangeRules, InitialCluster, InitialState, Node, NodeConfig, UpkeepConfig, WantedKeyspace,
};
use kv_server::assembly::{FrontSetup, Listeners, Server, ServerSetup, StartError, observers};

const PATIENCE: Duration = Duration::from_secs(60);

fn setup(dir: &Path, members: &str) -> ServerSetup {
    ServerSetup {
        node: NodeConfig {
            local: flotilla_node::Config {
                data_dir: dir.to_owned(),
                name: "one".to_owned(),
                initial: InitialCluster::parse(members).unwrap(),
                initial_token: "t".to_owned(),
                peer_urls: vec!["http://127.0.0.1:1".to_owned()],
                snapshot_entries: 10_000,
                accept_suspect_tail: false,
                upkeep: UpkeepConfig::default(),
                ..flotilla_node::Config::default()
            },
            initial_state: InitialState::New,
            heartbeat_ms: 100,
            election_ms: 1_000,
            change_rules: ChangeRules::default(),
            ..NodeConfig::default()
        },
        initial_check: false,
        client_urls: vec!["http://127.0.0.1:0".to_owned()],
        keyspaces: vec![WantedKeyspace {
            name: "other".to_owned(),
            client_urls: vec!["http://127.0.0.1:0".to_owned()],
        }],
        front: FrontSetup {
            bcrypt_cost: 4,
            ..FrontSetup::default()
        },
        consul: None,
    }
}

fn listen() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

/// Connects at once, and waits until somebody answers.
fn health(address: SocketAddr) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let request = format!("GET /health HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

/// Follows the health of a member from now on.
fn follow(address: SocketAddr) -> impl Iterator<Item = String> {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let request = format!("GET /health?follow HTTP/1.1\r\nHost: {address}\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    BufReader::new(stream).lines().map(Result::unwrap)
}

fn start(
    setup: ServerSetup,
    listen: impl FnOnce(&Metrics) -> Result<Listeners, StartError>,
    is_told: &mut dyn FnMut() -> bool,
) -> Result<Option<Server>, StartError> {
    Server::start(
        setup,
        Box::new(listen),
        is_told,
        Arc::new(|error| panic!("{error}")),
    )
}

#[test]
fn start_serves_all_keyspaces_until_stop() {
    let dir = tempfile::tempdir().unwrap();
    for _run in 0..2 {
        let ((calls, first), (other, second)) = (listen(), listen());
        let listeners = |_: &_| {
            Ok(Listeners {
                calls: vec![calls.into()],
                keyspaces: vec![vec![other.into()]],
                ..Listeners::default()
            })
        };
        let setup = setup(dir.path(), "one=http://127.0.0.1:1");
        let server = start(setup, listeners, &mut || false);
        let server = server.unwrap().expect("nobody told it to end");
        let is_healthy = |address| health(address).contains(r#""health":"true""#);
        assert!(is_healthy(first));
        // It is served while it still elects its leader, which takes milliseconds.
        assert!((0..100_000).any(|_| is_healthy(second)));
        server.stop().unwrap();
        assert!(TcpStream::connect(first).is_err());
    }
}

/// The metrics own the watchdog and the transport. Both own the log, which reports its syncs to the metrics.
#[test]
fn stopped_server_frees_its_metrics_and_its_monitor() {
    let dir = tempfile::tempdir().unwrap();
    let (calls, address) = listen();
    let listeners = |_: &_| {
        Ok(Listeners {
            calls: vec![calls.into()],
            ..Listeners::default()
        })
    };
    let mut setup = setup(dir.path(), "one=http://127.0.0.1:1");
    setup.keyspaces.clear();
    let metrics = Arc::new(Metrics::new());
    let failed = Box::new(|error: &str| panic!("{error}"));
    let node = Node::start(&setup.node, failed, observers(&metrics)).unwrap();
    let weak_metrics = Arc::downgrade(&metrics);
    let weak_monitor = Arc::downgrade(node.monitor());
    let parts = (node, metrics);
    let server = Server::around(
        parts,
        setup,
        Box::new(listeners),
        &mut || false,
        Arc::new(|error| panic!("{error}")),
    );
    let server = server.unwrap().expect("nobody told it to end");
    assert!(health(address).contains(r#""health":"true""#));
    server.stop().unwrap();
    let owners = || (weak_metrics.strong_count(), weak_monitor.strong_count());
    // A thread that was not joined may still be exiting.
    for _ in 0..PATIENCE.as_millis() {
        if owners() == (0, 0) {
            break;
        }
        std::thread::park_timeout(Duration::from_millis(1));
    }
    assert_eq!(owners(), (0, 0));
}

#[test]
fn event_is_told_once_to_one_that_begins_to_follow() {
    let dir = tempfile::tempdir().unwrap();
    let (calls, address) = listen();
    let listeners = |_: &_| {
        Ok(Listeners {
            calls: vec![calls.into()],
            ..Listeners::default()
        })
    };
    let mut setup = setup(dir.path(), "one=http://127.0.0.1:1");
    setup.keyspaces.clear();
    let server = start(setup, listeners, &mut || false);
    let server = server.unwrap().expect("nobody told it to end");
    let mut other = follow(address);
    assert!(other.any(|line| line.contains("plots")));
    server.monitor().note("test", "it rains");
    let mut told = 0;
    for line in follow(address) {
        told += line.matches("it rains").count();
        // Only later lines have one.
        if line.contains(r#""point":"#) {
            break;
        }
    }
    assert_eq!(told, 1);
    server.stop().unwrap();
}

/// The other member is a socket that nobody accepts from.
#[test]
fn start_without_a_leader_ends_when_it_is_told_to() {
    // This test waits for timeouts of the product in real time.
    if flotilla_effort::effort() < flotilla_effort::Effort::Ci {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (_silent, other) = listen();
    let members = format!("one=http://127.0.0.1:1,two=http://{other}");
    for _run in 0..2 {
        let mut asked = 0;
        let mut is_told = || {
            asked += 1;
            asked == 3
        };
        let setup = setup(dir.path(), &members);
        let started = start(setup, |_| Ok(Listeners::default()), &mut is_told);
        assert!(started.unwrap().is_none());
    }
}

#[test]
fn start_without_certificates_says_why_and_gives_the_directory_back() {
    let dir = tempfile::tempdir().unwrap();
    for _run in 0..2 {
        let listeners = |_: &_| {
            Err(StartError::Failed {
                doing: "setting up TLS",
                cause: "no key".to_owned(),
            })
        };
        let setup = setup(dir.path(), "one=http://127.0.0.1:1");
        let Err(error) = start(setup, listeners, &mut || false) else {
            panic!("it started");
        };
        assert_eq!(error.to_string(), "setting up TLS: no key");
    }
}
