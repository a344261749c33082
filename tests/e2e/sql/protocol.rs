//! The messages of both query protocols, the startup, and the flags.

use std::fs;

use flotilla_tests::http;
use flotilla_tests::process::free_port;

use super::alone;
use super::client::{Client, SSL_REQUEST, bind, execute, frame, parse, query, startup, sync};

#[test]
fn binary_array_keeps_its_lower_bound() {
    let running = alone(&[]);
    let mut client = Client::connect(running.setup.port);
    let array = [1, 0, 23, 2, 0, 4, 7, 4, 8].map(i32::to_be_bytes).concat();
    for (text, expected) in [
        ("SELECT 8 = ANY($1)", &[1][..]),
        ("SELECT 7 <> ALL($1::int[])", &[0]),
        ("SELECT ($1::int[])[1] = 8", &[1]),
        ("SELECT $1::int[]", &array),
    ] {
        let response =
            client.ask(&[parse(text), bind(true, &[&array]), execute(0), sync()].concat());
        assert_eq!(response.value(), expected, "{text}");
    }
}

#[test]
fn simple_protocol_shares_the_client_port_and_reports_errors_with_their_fields() {
    let running = alone(&[]);
    let mut client = Client::connect(running.setup.port);
    assert_eq!(client.run("").kinds(), "IZ");
    let script =
        "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1), (2); SELECT * FROM t";
    assert_eq!(client.run(script).kinds(), "CCTDDCZ");
    assert_eq!(
        client.run("SET application_name = 'x'").body(b'S'),
        b"application_name\0x\0"
    );

    let unknown = client.ask(&query("SELECT 'äö', nothing"));
    assert_eq!(
        (unknown.code(), unknown.field(b'P')),
        (Some("42703"), Some("14"))
    );
    let duplicate = client.ask(&query("BEGIN; INSERT INTO t VALUES (1)"));
    assert_eq!(
        b"Ctn".map(|name| duplicate.field(name).unwrap()),
        ["23505", "t", "t_pkey"]
    );
    assert_eq!(duplicate.body(b'Z'), b"E");
    assert_eq!(client.run("ROLLBACK").body(b'Z'), b"I");
    assert_eq!(
        client.ask(&frame(b'Q', b"SELECT '\xff'\0")).code(),
        Some("22021")
    );

    let large = "x".repeat(3 << 20);
    assert_eq!(client.value(&format!("SELECT '{large}'")), large);
    assert_eq!(
        client
            .run("SELECT * FROM generate_series(1, 20000)")
            .0
            .len(),
        20_003
    );

    let metrics = http::metrics(running.server.url());
    for line in [
        "flotilla_sql_sessions 1\n",
        "flotilla_sql_errors_total{code=\"23505\"} 1\n",
    ] {
        assert!(metrics.contains(line), "{line}");
    }
}

#[test]
fn extended_protocol_has_binary_values_portals_and_one_transaction_until_sync() {
    let running = alone(&[]);
    let mut client = Client::connect(running.setup.port);
    client.run("CREATE TABLE t (id int PRIMARY KEY)");
    let described =
        client.ask(&[parse("SELECT $1::int + 1"), frame(b'D', b"S\0"), sync()].concat());
    assert_eq!(
        (&*described.kinds(), described.body(b't')),
        ("1tTZ", &b"\0\x01\0\0\0\x17"[..])
    );
    let binary = client.ask(
        &[
            bind(true, &[&41_i32.to_be_bytes()]),
            frame(b'D', b"P\0"),
            execute(0),
            sync(),
        ]
        .concat(),
    );
    assert_eq!(binary.value(), 42_i32.to_be_bytes());
    assert!(binary.body(b'T').ends_with(&[0, 1]));
    assert_eq!(
        client
            .ask(&[bind(false, &[b"41"]), execute(0), sync()].concat())
            .value(),
        b"42"
    );
    assert_eq!(
        client
            .ask(&[bind(false, &[]), execute(0), sync()].concat())
            .code(),
        Some("08P01")
    );

    let insert = |id: &[u8]| [bind(false, &[id]), execute(0)].concat();
    let failed = client.ask(
        &[
            parse("INSERT INTO t VALUES ($1)"),
            insert(b"1"),
            insert(b"x"),
            insert(b"2"),
            sync(),
        ]
        .concat(),
    );
    assert_eq!((&*failed.kinds(), failed.code()), ("12CEZ", Some("22P02")));
    assert_eq!(client.value("SELECT count(*) FROM t"), "0");

    let series = [
        parse("SELECT * FROM generate_series(1, 3)"),
        bind(false, &[]),
        execute(2),
        frame(b'H', &[]),
    ];
    client.send(&series.concat());
    assert_eq!([(); 5].map(|()| client.message().unwrap().0), *b"12DDs");
    assert_eq!(client.ask(&[execute(2), sync()].concat()).kinds(), "DCZ");
}

#[test]
fn bind_takes_the_snapshot_and_describe_validates_the_plan() {
    let running = alone(&[]);
    let [mut client, mut other] = [(); 2].map(|()| Client::connect(running.setup.port));
    let create = [
        parse("CREATE TABLE t AS SELECT $1::int a"),
        bind(false, &[b"7"]),
        execute(0),
        sync(),
    ];
    assert_eq!(client.ask(&create.concat()).body(b'C'), b"SELECT 1\0");

    client.run("BEGIN");
    for (portal, text) in [
        (b"p", "SELECT sum(a) FROM t"),
        (b"q", "TABLE t"),
        (b"r", "TABLE t FOR SHARE"),
    ] {
        let bind = frame(b'B', &[&portal[..], &[0; 8]].concat());
        assert_eq!(
            client.ask(&[parse(text), bind, sync()].concat()).kinds(),
            "12Z"
        );
    }
    assert_eq!(client.value("FETCH 2 FROM r"), "7");
    client.run("INSERT INTO t VALUES (1)");
    other.run("INSERT INTO t VALUES (2)");
    assert_eq!(
        client
            .ask(&[frame(b'E', b"p\0\0\0\0\0"), sync()].concat())
            .value(),
        b"7"
    );
    assert_eq!(client.run("FETCH 2 FROM q").body(b'C'), b"FETCH 1\0");
    client.run("COMMIT");

    let row_type: u32 = client
        .value("SELECT reltype FROM pg_class WHERE relname = 't'")
        .parse()
        .unwrap();
    assert_eq!(
        client.run("SELECT t FROM t").body(b'T')[10..14],
        row_type.to_be_bytes()
    );

    let describe = [frame(b'D', b"S\0"), sync()].concat();
    client.ask(&[parse("TABLE t"), describe.clone()].concat());
    other.run("CREATE INDEX ON t (a)");
    assert_eq!(client.ask(&describe).kinds(), "tTZ");
    other.run("ALTER TABLE t ADD b int");
    assert_eq!(client.ask(&describe).code(), Some("0A000"));
}

#[test]
fn copy_takes_data_in_any_pieces_and_a_failed_one_leaves_nothing() {
    let running = alone(&[]);
    let mut client = Client::connect(running.setup.port);
    client.run("CREATE TABLE t (id int PRIMARY KEY, name text)");
    let mut copy = |data: &[u8], end: Vec<u8>| {
        client.send(&query("COPY t FROM STDIN"));
        assert_eq!(client.message().unwrap().0, b'G');
        data.chunks(3)
            .for_each(|piece| client.send(&frame(b'd', piece)));
        client.ask(&end)
    };
    assert_eq!(copy(b"1\ta\n", frame(b'f', b"no\0")).code(), Some("57014"));
    assert_eq!(
        copy(b"1\ta\nx\tb\n3\tc\n", frame(b'c', &[])).code(),
        Some("22P02")
    );
    assert_eq!(
        copy(b"1\ta\n2\tb\n", frame(b'c', &[])).body(b'C'),
        b"COPY 2\0"
    );
    let out = client.run("COPY t TO STDOUT");
    assert_eq!((&*out.kinds(), out.body(b'd')), ("HddcCZ", &b"1\ta\n"[..]));
}

#[test]
fn notifications_arrive_while_idle_and_wait_for_the_end_of_a_transaction() {
    let running = alone(&[]);
    let [mut listener, mut sender] = [(); 2].map(|()| Client::connect(running.setup.port));
    listener.run("LISTEN jobs");
    sender.run("NOTIFY jobs, 'one'");
    assert_eq!(&listener.message().unwrap().1[4..], b"jobs\0one\0");
    listener.run("BEGIN");
    sender.run("NOTIFY jobs, 'two'");
    assert_eq!(listener.run("SELECT pg_sleep(0.2)").kinds(), "TDCZ");
    let committed = listener
        .run("COMMIT")
        .0
        .into_iter()
        .find(|(kind, _)| *kind == b'A');
    assert_eq!(
        &committed.or_else(|| listener.message()).unwrap().1[4..],
        b"jobs\0two\0"
    );
}

#[test]
fn startup_negotiates_and_refuses_what_it_cannot_serve() {
    let running = alone(&[]);
    let open = || Client::open(running.setup.port);
    let first = |body: &[u8]| frame(0, body).split_off(1);
    let mut client = open();
    for request in [&first(b"\x04\xd2\x16\x30"), SSL_REQUEST] {
        client.send(request);
        assert_eq!(client.byte(), Some(b'N'));
    }
    let newer = client.ask(&first(
        b"\0\x03\0\x02user\0postgres\0_pq_.x\0y\0options\0-c lock_timeout=5s\0\0",
    ));
    assert_eq!(newer.body(b'v'), b"\0\x03\0\0\0\0\0\x01_pq_.x\0");
    assert_eq!(client.value("SHOW lock_timeout"), "5s");
    for (bytes, code) in [
        (first(b"\0\x02\0\0"), "0A000"),
        (first(b"\0\x03\0\0\0"), "28000"),
        (startup("postgres", "missing"), "3D000"),
        (10_001_u32.to_be_bytes().to_vec(), "54000"),
        ([SSL_REQUEST, b"ahead"].concat(), "08P01"),
    ] {
        let refused = open().ask(&bytes);
        assert_eq!(
            (refused.field(b'S'), refused.code()),
            (Some("FATAL"), Some(code))
        );
    }
    for (bytes, code) in [
        (&b"?\0\0\0\x04"[..], "08P01"),
        (b"Q\0\0\0\x03", "08P01"),
        (b"Q\x7f\0\0\0", "54000"),
    ] {
        let refused = Client::connect(running.setup.port).ask(bytes);
        assert_eq!((&*refused.kinds(), refused.code()), ("E", Some(code)));
    }
}

#[test]
fn flags_open_a_port_bound_sessions_and_turn_sql_off() {
    let port = free_port();
    let urls = format!("--listen-sql-urls=http://127.0.0.1:{port}");
    let running = alone(&[&urls, "--max-sql-sessions=1"]);
    let mut client = Client::connect(port);
    assert_eq!(client.value("SELECT 1"), "1");
    let login = startup("postgres", "postgres");
    assert_eq!(
        Client::open(running.setup.port).ask(&login).code(),
        Some("53300")
    );
    client.hang_up();
    Client::connect(running.setup.port);
    drop(running);

    let running = alone(&[&urls, "--no-sql"]);
    let mut client = Client::open(running.setup.port);
    client.send(&login);
    assert_ne!(client.byte(), Some(b'R'));
    assert!(std::net::TcpStream::connect(("127.0.0.1", port)).is_err());
}

#[test]
fn idle_session_takes_at_most_100_kib_also_after_large_messages() {
    const SESSIONS: usize = 200;
    let running = alone(&[]);
    let resident_kib = || -> usize {
        let status = fs::read_to_string(format!("/proc/{}/status", running.server.pid())).unwrap();
        let line = status.lines().find(|line| line.starts_with("RssAnon:"));
        line.unwrap()
            .split_whitespace()
            .nth(1)
            .unwrap()
            .parse()
            .unwrap()
    };
    Client::connect(running.setup.port).run("CREATE TABLE t (id int); INSERT INTO t VALUES (1)");
    let large = format!(
        "SELECT repeat('x', 200000) FROM t /*{}*/",
        "x".repeat(200_000)
    );
    let open = |count| -> Vec<_> {
        let sessions = (0..count).map(|_| Client::connect(running.setup.port));
        let used = |mut client: Client| {
            client.run(&large);
            client
        };
        sessions.map(used).collect()
    };
    let _warm = open(20);
    let before = resident_kib();
    let _idle = open(SESSIONS);
    let each = resident_kib().saturating_sub(before) / SESSIONS;
    assert!(each <= 100, "{each} KiB");
}

#[test]
fn library_serves_its_tables_to_clients() {
    let db = flotilla::Db::temporary().unwrap();
    let mut sql = db.sql("postgres").unwrap();
    sql.execute_script("CREATE TABLE t (id int); INSERT INTO t VALUES (1)")
        .unwrap();
    let server = db.serve("127.0.0.1:0").unwrap();
    Client::connect(server.address().port())
        .run("ALTER TABLE t ADD COLUMN n int; UPDATE t SET n = id + 1");
    assert_eq!(
        sql.query("SELECT n FROM t", &[]).unwrap()[0]
            .get::<i32>(0)
            .unwrap(),
        2
    );
}
