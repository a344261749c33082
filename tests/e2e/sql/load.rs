//! Heavy statements: other clients are served meanwhile, and every way to end a statement works.

use std::time::{Duration, Instant};

use flotilla_effort::pick;
use flotilla_tests::process::{PATIENCE, Setup};

use super::client::{Client, bind, execute, frame, parse, query, sync};
use super::{Alone, alone};

/// Each takes far longer than the test: in a function, the binder, an aggregate, a key, a constraint, DDL, a sort or a join.
const ENDLESS: [&str; 10] = [
    "select count(sqrt(1e100000 + g)) from generate_series(1, 100000) g",
    "select SLOW",
    "select stddev(1e60000 * g) over (order by g) from generate_series(1, 100000) g",
    "select k from t where k = SLOW",
    "update t set k = 1 where k = SLOW",
    "insert into t values (1000000)",
    "create temp table u as select SLOW",
    "select * from generate_series(1, SLOW)",
    "select generate_series(1, 1e12::int8) order by 1 desc limit 50000",
    "select count(*) from generate_series(1, 1e12::int8) a, generate_series(1, 1000) b",
];

fn slow(size: &str) -> String {
    format!("length(translate(repeat('a', {size}), repeat('b', {size}), ''))")
}

fn endless() -> impl Iterator<Item = String> {
    ENDLESS
        .iter()
        .map(|text| text.replace("SLOW", &slow("1000000")))
}

fn server() -> (Alone, Client) {
    let member = alone(&[]);
    let mut client = Client::connect(member.setup.port);
    client.run(&format!(
        "create table t (k int primary key check ({} > 0)); insert into t values (1)",
        slow("k")
    ));
    (member, client)
}

/// Only the long run has the machine to itself.
#[track_caller]
fn promptly<T>(what: &str, action: impl FnOnce() -> T) -> T {
    let start = Instant::now();
    let output = action();
    assert!(
        start.elapsed() < Duration::from_secs(pick(5, 5, 1)),
        "{what:.100} took {:?}",
        start.elapsed()
    );
    output
}

fn wait_for_active(observer: &mut Client, count: usize) {
    let start = Instant::now();
    while observer
        .value("select count(*) - 1 from pg_stat_activity, pg_sleep(0.01) where state = 'active'")
        != count.to_string()
    {
        assert!(
            start.elapsed() < PATIENCE,
            "there are never {count} statements"
        );
    }
}

#[test]
fn timeout_ends_every_phase_of_a_statement() {
    let (_member, mut client) = server();
    client.run("set statement_timeout = 50");
    let tables = |table: &str| {
        (0..22)
            .map(|n| format!("{table} t{n}"))
            .collect::<Vec<_>>()
            .join(",")
    };
    let joins = tables(&format!("(select t0.k from {})", tables("t")));
    let long = [
        format!("select 1 in ({}1)", "1,".repeat(2_000_000)),
        format!(
            "select from {joins} where {}true",
            "t1.k < t2.k and ".repeat(2000)
        ),
    ];
    for text in endless().chain(long) {
        let extended = [parse(&text), bind(false, &[]), execute(0), sync()].concat();
        for messages in [query(&text), extended] {
            assert_eq!(
                promptly(&text, || client.ask(&messages)).code(),
                Some("57014"),
                "{text:.100}"
            );
        }
    }
    let document = format!("[{}1]", "1,".repeat(3_000_000));
    let messages = [
        parse("select $1::jsonb"),
        bind(false, &[document.as_bytes()]),
        sync(),
    ]
    .concat();
    assert_eq!(
        promptly("Bind", || client.ask(&messages)).code(),
        Some("57014")
    );
}

#[test]
fn heavy_statement_leaves_its_thread_to_others_and_ends_at_a_cancel() {
    let (member, mut observer) = server();
    // Connections alternate between two RPC threads, so one of the observers shares the client's.
    let mut second = Client::connect(member.setup.port);
    let mut client = Client::connect(member.setup.port);
    for text in endless() {
        client.send(&query(&text));
        promptly(&text, || wait_for_active(&mut observer, 1));
        promptly(&text, || wait_for_active(&mut second, 1));
        let response = promptly(&text, || client.cancel_through(member.setup.port));
        assert_eq!(response.code(), Some("57014"), "{text}");
    }
}

#[test]
fn disconnect_and_sigterm_end_heavy_statements() {
    let (mut member, mut observer) = server();
    let start = |text: String| {
        let mut client = Client::connect(member.setup.port);
        client.send(&query(&text));
        client
    };
    let clients: Vec<_> = endless().map(start).collect();
    wait_for_active(&mut observer, clients.len());
    drop(clients);
    promptly("the disconnect", || wait_for_active(&mut observer, 0));

    // On a small machine these are more than the pool has permits.
    let mut clients: Vec<_> = (0..20)
        .map(|_| start(format!("select {}", slow("1000000"))))
        .collect();
    wait_for_active(&mut observer, clients.len());
    // DDL always runs in the pool.
    observer.run("set statement_timeout = '20s'; create table beside ()");
    observer.run("set statement_timeout = 300");
    let queued = query(&format!("select {}", slow("1000000")));
    assert_eq!(
        promptly("the timeout", || observer.ask(&queued)).code(),
        Some("57014")
    );
    member.server.terminate();
    promptly("SIGTERM", || {
        clients
            .iter_mut()
            .for_each(|client| assert_eq!(client.response().code(), Some("57P01")))
    });
    assert!(member.server.wait_exit().success());
}

/// A server whose data may take 1 GB.
fn limited() -> Alone {
    under_ulimit("-d 1000000")
}

fn under_ulimit(limit: &str) -> Alone {
    let dir = tempfile::tempdir().unwrap();
    let mut setup = Setup::new(crate::binary(), &dir.path().join("data"));
    let script = format!("ulimit {limit} && exec \"$0\" \"$@\"");
    let shell = ["sh", "-c", &script];
    setup.program.splice(..0, shell.map(str::to_owned));
    Alone {
        server: setup.start(),
        setup,
        _dir: dir,
    }
}

#[test]
fn limit_of_the_address_space_is_left_for_statements() {
    for limit in ["-v 600000", "-v 1048576"] {
        let member = under_ulimit(limit);
        let mut client = Client::connect(member.setup.port);
        client.run("create table t (k int primary key, s text)");
        client.run("insert into t select g, repeat('x', 10000) from generate_series(1, 4000) g");
        let large = "select array_agg(repeat('x', 1000000) || g) from generate_series(1, 2000) g";
        assert_eq!(client.ask(&query(large)).code(), Some("53200"), "{limit}");
        assert_eq!(client.value("select count(*) from t"), "4000");
    }
}

#[test]
#[cfg(target_os = "linux")]
fn server_under_a_ulimit_sets_small_arenas_however_it_was_built() {
    for limit in ["-v 1048576", "-d 1075200"] {
        let member = under_ulimit(limit);
        let variables = std::fs::read(format!("/proc/{}/environ", member.server.pid())).unwrap();
        let variables = String::from_utf8_lossy(&variables);
        for wanted in ["ARENA_EAGER_COMMIT=0\0", "ARENA_RESERVE=64MiB\0"] {
            assert!(variables.contains(wanted), "{limit}: {wanted}");
        }
    }
}

/// The environment is the one that glibc 2.39 leaves for a program with file capabilities.
#[test]
#[cfg(target_env = "gnu")]
fn program_under_a_ulimit_executes_itself_at_most_once() {
    let script = "ulimit -v 1048576 && exec \"$0\" --version";
    let output = std::process::Command::new("sh")
        .args(["-c", script, crate::binary()])
        .env("_FLOTILLA_EXECUTED_AGAIN", "1")
        .env_remove("MALLOC_ARENA_MAX")
        .output()
        .unwrap();
    let warning = String::from_utf8_lossy(&output.stderr);
    assert!(warning.contains("removed MALLOC_ARENA_MAX"), "{warning}");
    assert!(output.status.success() && output.stdout.starts_with(b"flotilla "));
}

#[test]
fn commits_of_long_rows_succeed_or_change_nothing_under_a_ulimit() {
    let member = limited();
    let mut clients: Vec<_> = (0..40)
        .map(|_| Client::connect(member.setup.port))
        .collect();
    clients[0].run("create table t (k int primary key, s text)");
    let mut open = Vec::new();
    for (k, mut client) in clients.drain(1..).enumerate() {
        let insert = format!(
            "begin; insert into t select {k} + 100 * g, repeat(repeat('x', 1000), 7000) from generate_series(0, 1) g"
        );
        match client.ask(&query(&insert)).code() {
            None => open.push(client),
            code => assert_eq!(code, Some("53200")),
        }
    }
    open.iter_mut()
        .for_each(|client| client.send(&query("commit")));
    let mut rows = 0;
    for client in &mut open {
        match client.response().code() {
            None => rows += 2,
            code => assert_eq!(code, Some("53200")),
        }
    }
    clients[0].run("insert into t values (-1, repeat('x', 7000000))");
    assert_eq!(
        clients[0].value("select count(*) - 1 from t"),
        rows.to_string()
    );
}

#[test]
fn sessions_that_are_small_one_by_one_cannot_exhaust_a_ulimit() {
    let member = limited();
    let text = format!("create view v as select {}a", "a,".repeat(2_000));
    let mut clients = Vec::new();
    let refusal = (0..900).find_map(|_| {
        clients.push(Client::connect(member.setup.port));
        (0..7).find_map(|name| {
            let request = frame(b'P', format!("{name}\0{text}\0\0\0").as_bytes());
            let response = clients.last_mut()?.ask(&[request, sync()].concat());
            response.field(b'D').map(str::to_owned)
        })
    });
    assert!(refusal.unwrap().contains("memory limit of its process"));
    assert_eq!(clients[0].value("select 1"), "1");
}

#[test]
fn stacks_of_many_heavy_statements_leave_room_under_a_ulimit() {
    let member = limited();
    // Their stacks alone would exceed the limit.
    let mut clients: Vec<_> = (0..70)
        .map(|_| Client::connect(member.setup.port))
        .collect();
    for client in &mut clients {
        client.run("set statement_timeout = '6s'");
    }
    for client in &mut clients {
        client.send(&query(&format!(
            "select {}",
            slow("200000 + pg_backend_pid() % 2")
        )));
    }
    for client in &mut clients {
        assert_eq!(client.response().code(), Some("57014"));
    }
    assert_eq!(
        clients[0].value("select length(repeat('x', 30000000))"),
        "30000000"
    );
}

#[test]
fn large_rows_are_read_in_parts_through_every_access_path() {
    let (_member, mut client) = server();
    client.run("create table big (k int primary key, n int, s text); create index on big (n)");
    client.run("insert into big select g, 1, repeat('x', 400000 + g) from generate_series(1, 9) g");
    for source in [
        "big where n = 1",
        "big where k in (0, 1, 2, 3, 4, 5, 6, 7, 8, 9)",
        "generate_series(-1, 10) g left join big on k = nullif(g, 0)",
        "(select * from big where n = 1 for update) x",
    ] {
        let text = format!("select string_agg((octet_length(s) - 400000)::text, '') from {source}");
        assert_eq!(client.value(&text), "123456789", "{source}");
    }
}

#[test]
fn message_without_memory_fails_and_the_session_continues() {
    let (_member, mut client) = server();
    // The rows of these portals are counted but never computed, so the test needs little real memory.
    let subscripts = "generate_subscripts(string_to_array(repeat(',', 30000), ','), 1)";
    client.run(&format!("begin; prepare p as select {subscripts}"));
    let refusal = (0..1000).find_map(|n| {
        let open = frame(b'B', format!("c{n}\0p\0\0\0\0\0\0\0").as_bytes());
        let fetch = frame(b'E', format!("c{n}\0\0\0\0\x01").as_bytes());
        client.run("savepoint s");
        client
            .ask(&[open, fetch, sync()].concat())
            .code()
            .map(str::to_owned)
    });
    assert_eq!(refusal.as_deref(), Some("53200"));
    client.run("rollback to s");
    let long = format!("select 1 -- {}", "x".repeat(8 << 20));
    assert_eq!(client.ask(&query(&long)).code(), Some("53200"));
    client.run("rollback");
    assert_eq!(client.value(&long), "1");
}
