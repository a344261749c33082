//! SQL sessions in a program: values, transactions, errors, threads, and what a reopened directory holds.

use std::time::Duration;

use flotilla::sql::{Session, Value};
use flotilla::{Db, ErrorKind};

const ACCOUNTS: &str = "CREATE TABLE a (id int PRIMARY KEY, n int); INSERT INTO a VALUES (1, 0)";

#[track_caller]
fn number(sql: &mut Session, query: &str) -> i64 {
    sql.query(query, &[]).unwrap()[0].get(0).unwrap()
}

#[test]
fn values_take_the_types_of_the_statement_and_come_back() {
    let db = Db::temporary().unwrap();
    let mut sql = db.sql("app").unwrap();
    let table =
        "CREATE TABLE t (b bool, i bigint, f float8, t text, y bytea, d numeric(5, 2), n int)";
    sql.execute(table, &[]).unwrap();
    let insert = "INSERT INTO t VALUES ($1, $2, $3, $4, $5, $6, $7)";
    let inserted = sql.execute(
        insert,
        &[
            &true,
            &i64::MIN,
            &0.1,
            &"'ä",
            &vec![0_u8, 255],
            &"1.5",
            &None::<i32>,
        ],
    );
    assert_eq!(inserted.unwrap(), 1);
    let rows = sql.query("SELECT * FROM t", &[]).unwrap();
    let text = |text: &str| Value::Text(text.to_owned());
    let expected = [
        Value::Bool(true),
        Value::Int(i64::MIN),
        Value::Float(0.1),
        text("'ä"),
        Value::Bytes(vec![0, 255]),
        text("1.50"),
        Value::Null,
    ];
    assert_eq!(rows[0].values(), expected);
    assert_eq!(rows[0].get::<Option<i32>>("n").unwrap(), None);
    for column in ["n", "i", "t", "missing"] {
        assert_eq!(
            rows[0].get::<i32>(column).unwrap_err().kind(),
            ErrorKind::Invalid
        );
    }
    let mut refused = |statement, parameters| {
        sql.execute(statement, parameters)
            .unwrap_err()
            .sql_state()
            .unwrap()
    };
    assert_eq!(refused("UPDATE t SET n = $1", &[&i64::MAX]), "22003");
    assert_eq!(refused("UPDATE t SET t = $1", &[&"a\0b"]), "22021");
    assert_eq!(refused("UPDATE t SET n = $1", &[]), "08P01");
    assert_eq!(refused("COPY t TO STDOUT", &[]), "0A000");
}

#[test]
fn failed_or_dropped_transaction_leaves_nothing_and_commits_survive_a_reopen() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(dir.path()).unwrap();
    let mut sql = db.sql("app").unwrap();
    sql.execute_script(ACCOUNTS).unwrap();
    let duplicate = sql.execute_script("UPDATE a SET n = 1; INSERT INTO a VALUES (1, 0)");
    assert_eq!(duplicate.unwrap_err().sql_state(), Some("23505"));

    let mut other = db.sql("app").unwrap();
    other.execute_script("BEGIN; UPDATE a SET n = 10").unwrap();
    let locked = sql.query("SELECT * FROM a FOR UPDATE NOWAIT", &[]);
    assert_eq!(locked.unwrap_err().kind(), ErrorKind::Busy);
    drop(other);
    sql.execute("UPDATE a SET n = n + 2", &[]).unwrap();
    db.close().unwrap();
    assert_eq!(
        sql.query("SELECT 1", &[]).unwrap_err().kind(),
        ErrorKind::Closed
    );

    let db = Db::options().read_only(true).open(dir.path()).unwrap();
    let mut sql = db.sql("app").unwrap();
    assert_eq!(number(&mut sql, "SELECT n FROM a"), 2);
    assert_eq!(
        sql.execute("DELETE FROM a", &[]).unwrap_err().kind(),
        ErrorKind::ReadOnly
    );
    assert_eq!(db.sql("other").unwrap_err().kind(), ErrorKind::Missing);
}

#[test]
fn threads_wait_for_a_row_instead_of_failing() {
    let db = Db::temporary().unwrap();
    db.sql("app").unwrap().execute_script(ACCOUNTS).unwrap();
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                let mut sql = db.sql("app").unwrap();
                for _ in 0..10 {
                    sql.execute("BEGIN", &[]).unwrap();
                    let n = number(&mut sql, "SELECT n FROM a FOR UPDATE");
                    sql.execute("UPDATE a SET n = $1", &[&(n + 1)]).unwrap();
                    sql.execute("COMMIT", &[]).unwrap();
                }
            });
        }
    });
    assert_eq!(number(&mut db.sql("app").unwrap(), "SELECT n FROM a"), 40);
}

#[test]
fn listener_receives_committed_notifications_and_close_ends_its_waits() {
    let db = Db::temporary().unwrap();
    let [mut listener, mut sender, mut waiter] = [(); 3].map(|()| db.sql("app").unwrap());
    listener.execute("LISTEN jobs", &[]).unwrap();
    sender
        .execute_script("BEGIN; NOTIFY jobs, 'no'; ROLLBACK")
        .unwrap();
    assert_eq!(listener.next_notification(Duration::ZERO).unwrap(), None);
    sender
        .execute_script("NOTIFY jobs, 'yes'; SELECT pg_advisory_lock(1)")
        .unwrap();
    let long = Duration::from_secs(600);
    assert_eq!(
        listener.next_notification(long).unwrap().unwrap().payload,
        "yes"
    );
    std::thread::scope(|scope| {
        let waits = [
            scope.spawn(|| listener.next_notification(long).unwrap_err()),
            scope.spawn(|| {
                waiter
                    .execute("SELECT pg_advisory_lock(1)", &[])
                    .unwrap_err()
            }),
        ];
        sender.execute("SELECT pg_sleep(0.05)", &[]).unwrap();
        db.close().unwrap();
        for wait in waits {
            assert_eq!(wait.join().unwrap().kind(), ErrorKind::Closed);
        }
    });
}

#[cfg(feature = "cluster")]
#[test]
fn members_share_tables_and_locks() {
    let dir = tempfile::tempdir().unwrap();
    let members = super::clusters::members(dir.path(), 2);
    let [mut first, mut second] = [0, 1].map(|at| members[at].0.sql("app").unwrap());
    second.execute_script(ACCOUNTS).unwrap();
    first.execute_script("BEGIN; UPDATE a SET n = 7").unwrap();
    let locked = second.query("SELECT * FROM a FOR UPDATE NOWAIT", &[]);
    assert_eq!(locked.unwrap_err().kind(), ErrorKind::Busy);
    first.execute("COMMIT", &[]).unwrap();
    assert_eq!(number(&mut second, "SELECT n FROM a"), 7);
}

#[test]
fn commit_of_a_failed_transaction_rolls_back_and_fails() {
    let db = Db::temporary().unwrap();
    let mut sql = db.sql("app").unwrap();
    sql.execute_script(ACCOUNTS).unwrap();
    let fail = |sql: &mut Session| {
        let script = "BEGIN; UPDATE a SET n = 1; SAVEPOINT s; INSERT INTO a VALUES (1, 0)";
        sql.execute_script(script).unwrap_err();
    };
    fail(&mut sql);
    let commit = sql.execute("COMMIT", &[]);
    assert_eq!(commit.unwrap_err().sql_state(), Some("25P02"));
    fail(&mut sql);
    let script = sql.execute_script("END; UPDATE a SET n = 2");
    assert_eq!(script.unwrap_err().sql_state(), Some("25P02"));
    assert_eq!(number(&mut sql, "SELECT n FROM a"), 0);
    for rest in ["CREATE ROLE r", "SELECT n FROM a GROUP BY ROLLUP (n)"] {
        fail(&mut sql);
        let script = sql.execute_script(&format!("COMMIT; {rest}"));
        assert_eq!(script.unwrap_err().sql_state(), Some("25P02"), "{rest}");
    }
    fail(&mut sql);
    sql.execute_script("ROLLBACK TO s; COMMIT").unwrap();
    assert_eq!(number(&mut sql, "SELECT n FROM a"), 1);
}

#[test]
fn transaction_beyond_one_request_spills_and_commits_atomically() {
    let db = Db::temporary().unwrap();
    let [mut sql, mut other] = [(); 2].map(|()| db.sql("app").unwrap());
    let (rows, bytes) = flotilla_effort::pick((200, 100_000), (200, 100_000), (300_000, 100));
    sql.execute_script(
        "CREATE TABLE t (id int PRIMARY KEY, pad text); INSERT INTO t VALUES (0, '')",
    )
    .unwrap();
    let load = format!(
        "BEGIN; INSERT INTO t SELECT generate_series(1, {rows}), repeat('x', {bytes}); SAVEPOINT s; DELETE FROM t; ROLLBACK TO s"
    );
    sql.execute_script(&load).unwrap();
    let total = "SELECT sum(octet_length(pad)) FROM t";
    assert_eq!(number(&mut other, total), 0);
    sql.execute("COMMIT", &[]).unwrap();
    assert_eq!(number(&mut other, total), rows * bytes);
}

#[test]
fn deepest_statements_run_on_a_thread_with_a_small_stack() {
    let nest = |form: &str, core: &str, depth| {
        (0..depth).fold(core.to_owned(), |inner, _| form.replace('@', &inner))
    };
    let windows: Vec<_> = (1..=16)
        .map(|n| format!("max(k) over (order by k + {n})"))
        .collect();
    let level = format!("(select greatest({}) k from @ x)", windows.join(","));
    let queries = [
        format!("select {}", nest("abs(@)", "(select 1)", 90)),
        format!("select k from {} x", nest(&level, "(select 1 k)", 17)),
    ];
    let db = Db::temporary().unwrap();
    let run = || {
        let mut sql = db.sql("app").unwrap();
        for (at, query) in queries.iter().enumerate() {
            assert_eq!(number(&mut sql, query), 1);
            // The session keeps this plan until it is dropped.
            sql.execute_script(&format!("prepare p{at} as {query}; execute p{at}"))
                .unwrap();
        }
    };
    let small = std::thread::Builder::new().stack_size(64 << 10);
    std::thread::scope(|scope| small.spawn_scoped(scope, run).unwrap().join().unwrap());
}
