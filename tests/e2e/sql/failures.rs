//! Clients that cancel, stall or disconnect, and servers that stop or die.

use flotilla_tests::cluster::Cluster;

use super::client::{Client, bind, execute, frame, parse, query, startup, sync};
use super::{Alone, alone};
use crate::binary;
use crate::consul::until;

const ACCOUNTS: &str =
    "CREATE TABLE a (id int PRIMARY KEY, n int); INSERT INTO a VALUES (1, 0), (2, 0)";

#[test]
fn disconnect_at_any_byte_leaves_no_lock_and_no_half_transaction() {
    let running = alone(&[]);
    let port = running.setup.port;
    let mut observer = Client::connect(port);
    observer.run(ACCOUNTS);
    let conversation = [
        startup("root", "postgres"),
        query("BEGIN; UPDATE a SET n=n+1 WHERE id=1"),
        parse("UPDATE a SET n=n-1 WHERE id=$1"),
        bind(false, &[b"2"]),
        execute(0),
        sync(),
        query("COPY a FROM STDIN"),
        frame(b'd', b"3\t0\n"),
        frame(b'c', &[]),
        query("COMMIT"),
    ]
    .concat();
    for end in 0..conversation.len() {
        let mut client = Client::open(port);
        client.send(&conversation[..end]);
        client.hang_up();
        let total =
            observer.value("SELECT sum(abs(n)) + count(*) FROM (SELECT n FROM a FOR UPDATE) rows");
        assert_eq!(total, "2", "after {end} bytes");
    }
    let mut client = Client::open(port);
    client.send(&conversation);
    assert!((0..5).all(|_| client.response().code().is_none()));
    assert_eq!(observer.value("SELECT sum(abs(n)) + count(*) FROM a"), "5");
}

#[test]
fn locks_are_released_when_their_holder_disconnects_while_it_waits_or_stalls() {
    let running = alone(&[]);
    let connect = || Client::connect(running.setup.port);
    let mut holder = connect();
    holder.run(ACCOUNTS);
    holder.run("BEGIN; UPDATE a SET n = 1 WHERE id = 1");
    for waiting in [
        "UPDATE a SET n = 2 WHERE id = 1",
        "SELECT pg_sleep(1000)",
        "SELECT * FROM generate_series(1, 1000000000)",
    ] {
        let mut leaver = connect();
        leaver.run("BEGIN; UPDATE a SET n = 2 WHERE id = 2");
        leaver.send(&query(waiting));
        drop(leaver);
        assert_eq!(
            connect().value("SELECT n FROM a WHERE id = 2 FOR UPDATE"),
            "0"
        );
    }
    holder.run("SET idle_in_transaction_session_timeout = 50");
    assert_eq!(holder.response().code(), Some("25P03"));
    assert_eq!(
        connect().value("SELECT n FROM a WHERE id = 1 FOR UPDATE"),
        "0"
    );
}

#[test]
fn cancel_fails_only_the_running_statement_and_a_stop_ends_all_sessions() {
    let mut running = alone(&[]);
    let port = running.setup.port;
    let [mut busy, mut idle] = [(); 2].map(|()| Client::connect(port));
    busy.send(&query("SELECT pg_sleep(1000)"));
    assert_eq!(busy.cancel_through(port).code(), Some("57014"));
    assert_eq!(busy.value("SELECT 1"), "1");
    // The response to the first query is not held back by the second.
    assert_eq!(
        busy.ask(&[query("SELECT 2"), query("SELECT pg_sleep(1000)")].concat())
            .value(),
        b"2"
    );
    // A client that reads no results does not delay the stop.
    let mut stalled = Client::connect(port);
    stalled.send(&query(
        "SELECT repeat('x', 100000) FROM generate_series(1, 1000000)",
    ));
    assert_eq!(stalled.byte(), Some(b'T'));
    running.server.terminate();
    for response in [busy.response(), idle.response()] {
        assert_eq!(
            (response.field(b'S'), response.code()),
            (Some("FATAL"), Some("57P01"))
        );
    }
    assert!(running.server.wait_exit().success());
}

#[test]
fn kill_9_keeps_commits_and_drops_open_transactions_with_their_locks() {
    let Alone {
        server,
        setup,
        _dir,
    } = alone(&[]);
    let mut client = Client::connect(setup.port);
    client.run(ACCOUNTS);
    client.run("UPDATE a SET n = 5");
    client.run("BEGIN; UPDATE a SET n = 6");
    server.kill_9();
    let _server = setup.start();
    assert_eq!(
        Client::connect(setup.port).value("UPDATE a SET n = n + 2 WHERE id = 1 RETURNING n"),
        "7"
    );
}

#[test]
fn three_members_share_tables_locks_cancels_and_notifications_and_survive_a_death() {
    let mut cluster = Cluster::start(
        binary(),
        3,
        &["--heartbeat-interval", "50", "--election-timeout", "500"],
    );
    let first = cluster.leader();
    let ports = [0, 1, 2].map(|at| cluster.setups[(first + at) % 3].port);
    let [mut doomed, mut waiter, mut listener] = ports.map(Client::connect);
    doomed.run(ACCOUNTS);
    listener.run("LISTEN jobs");
    waiter.run("NOTIFY jobs, 'x'");
    assert_eq!(&listener.message().unwrap().1[4..], b"jobs\0x\0");

    doomed.run("UPDATE a SET n = 1");
    doomed.run("BEGIN; UPDATE a SET n = 100");
    let update = query("UPDATE a SET n = n + 1 WHERE id = 1 RETURNING n");
    waiter.send(&update);
    assert_eq!(waiter.cancel_through(ports[2]).code(), Some("57014"));
    for _ in 0..20 {
        waiter.request_cancel(ports[2]);
        waiter.send(&query("SELECT pg_sleep(0.02)"));
        assert_eq!(waiter.response().code(), None, "a late cancel request");
    }
    waiter.send(&update);
    cluster.kill(first);
    assert_eq!(waiter.response().value(), b"2");
    cluster.spawn(first);
    cluster
        .server(first)
        .wait_for_line(flotilla_tests::process::READY);
    assert_eq!(Client::connect(ports[0]).value("SELECT sum(n) FROM a"), "3");
}

#[cfg(target_os = "linux")]
#[test]
fn commit_that_the_log_cannot_write_ends_with_an_unknown_outcome_and_service_resumes() {
    use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};
    let running = alone(&[]);
    let mut client = Client::connect(running.setup.port);
    client.run("CREATE TABLE t (id int PRIMARY KEY, v text); INSERT INTO t VALUES (0, '')");
    let pid = Pid::from_raw(running.server.pid().cast_signed());
    let none = Rlimit {
        current: Some(3),
        ..getrlimit(Resource::Nofile)
    };
    let limit = prlimit(pid, Resource::Nofile, none).unwrap();
    // The log soon needs another segment.
    let mut insert = |id| {
        let text = format!("INSERT INTO t VALUES ({id}, repeat('x', 500000))");
        Some((id, client.ask(&query(&text)).code()?.to_owned()))
    };
    let (last, code) = (1..200).find_map(&mut insert).unwrap();
    assert_eq!(code, "40003");
    assert_eq!(insert(200).unwrap().1, "53100");
    assert_eq!(client.value("SELECT count(*) FROM t WHERE id = 0"), "1");
    prlimit(pid, Resource::Nofile, limit).unwrap();
    let count = client.value("SELECT count(*) FROM t WHERE id > 0");
    assert_eq!(count, last.to_string());
    let update = query("UPDATE t SET v = '' WHERE id = 1");
    // The engine retries its failed flush after up to a second, and writes are refused until then.
    until("a write", || {
        let response = client.ask(&update);
        assert!(
            matches!(response.code(), None | Some("53100")),
            "{:?}",
            response.code()
        );
        response.code().is_none()
    });
}
