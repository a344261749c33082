//! Changes of the schema beside other sessions and failing commits, and what the janitor leaves of them.

use std::pin::pin;

use flotilla_sql::Session;
use flotilla_sql_store::StoreErrorKind::{LocksLost, OutcomeUnknown};
use futures_lite::future::{block_on, poll_once};

use crate::harness::{Member, query};

const WIDE_TABLE: &str = "CREATE TABLE t (a int, b int, pad text DEFAULT repeat('x', 1000));
    INSERT INTO t SELECT i, -i FROM generate_series(1, 50) i";
/// The keys of that table, its descriptor, and the counter of object ids.
const WIDE_KEYS: usize = 52;

/// Statements that fill storages in several chunks, each with the number of keys that it adds.
const FILLS: [(&str, usize); 4] = [
    ("CREATE UNIQUE INDEX i ON t (b)", 50),
    ("ALTER TABLE t ADD PRIMARY KEY (a), ADD UNIQUE (b)", 50),
    ("CREATE TABLE u AS SELECT * FROM t", 51),
    (
        "TRUNCATE t; INSERT INTO t SELECT i, -i FROM generate_series(1, 200) i",
        150,
    ),
];

fn wide_table() -> (Member, Session) {
    let member = Member::with_thresholds(20);
    let mut session = member.connect();
    member.run(&mut session, WIDE_TABLE);
    assert_eq!(keys_after_sweep(&member), WIDE_KEYS);
    (member, session)
}

fn keys_after_sweep(member: &Member) -> usize {
    member.sweep();
    member.store.counts().keys
}

#[test]
fn janitor_erases_what_was_dropped_truncated_or_rewritten() {
    let (member, mut a) = wide_table();
    for (statement, keys) in [
        ("CREATE INDEX i ON t (b)", WIDE_KEYS + 50),
        ("ALTER TABLE t ADD PRIMARY KEY (a)", WIDE_KEYS + 50),
        ("DROP INDEX i", WIDE_KEYS),
        ("ALTER TABLE t ADD c serial UNIQUE", WIDE_KEYS + 52),
        ("ALTER TABLE t DROP c, DROP pad", WIDE_KEYS),
        ("TRUNCATE t", 2),
        // So many rows also get statistics and a sample.
        ("INSERT INTO t SELECT generate_series(1, 9000)", 9004),
        ("DELETE FROM t WHERE a > 9", 13),
        ("UPDATE t SET a = 0 WHERE a = 1; DROP TABLE t", 1),
    ] {
        member.run(&mut a, statement);
        assert_eq!(keys_after_sweep(&member), keys, "{statement}");
    }
}

#[test]
fn large_table_is_erased_without_deletions_once_its_history_has_passed() {
    for failing_commit in [None, Some(0), Some(1)] {
        let member = Member::new();
        let (mut a, mut b) = (member.connect(), member.connect());
        member.run(
            &mut a,
            "CREATE TABLE t AS SELECT generate_series(1, 9000) a",
        );
        member.sweep();
        member.run(&mut b, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1");
        member.run(&mut a, "DROP TABLE t");
        let written = member.store.counts().keys_written;
        if let Some(passes) = failing_commit {
            member.store.fail_commit(passes, LocksLost);
        }
        for _ in 0..4 {
            assert!(keys_after_sweep(&member) > 9000);
        }
        assert_eq!(member.query(&mut b, "SELECT count(*) FROM t"), "9000");
        member.store.expire();
        (0..2).for_each(|_| member.sweep());
        assert_eq!(keys_after_sweep(&member), 1);
        assert_eq!(member.store.counts().keys_written, written + 2);
        assert_eq!(member.query(&mut b, "SELECT count(*) FROM t"), "72000");
        assert!(member.store.take_tasks().is_empty());
    }
}

#[test]
fn janitor_resumes_after_a_restart_without_any_session() {
    let (member, mut a) = wide_table();
    member.run(&mut a, "DROP TABLE t");
    drop(member.store.take_tasks());
    flotilla_sql::Engine::new(
        std::sync::Arc::new(member.store.clone()),
        flotilla_sql::Limits::default(),
    )
    .start_janitors();
    member.sweep();
    assert_eq!(keys_after_sweep(&member), 1);
}

#[test]
fn fill_that_is_rolled_back_or_abandoned_leaves_no_keys() {
    for (fill, _) in FILLS {
        for end in ["ROLLBACK", "ROLLBACK TO s; COMMIT", ""] {
            let (member, mut a) = wide_table();
            member.run(&mut a, &format!("BEGIN; SAVEPOINT s; {fill}; {end}"));
            drop(a);
            assert_eq!(keys_after_sweep(&member), WIDE_KEYS, "{fill}; {end}");
        }
    }
}

#[test]
fn janitor_spares_the_storages_of_a_commit_until_it_is_abandoned() {
    let reads: String = (0..30)
        .map(|k| format!("SELECT FROM r WHERE k = {k};"))
        .collect();
    for ((fill, added), commits) in FILLS
        .into_iter()
        .flat_map(|fill| [(fill, true), (fill, false)])
    {
        let (member, mut a) = wide_table();
        let (mut b, mut writer) = (member.connect(), member.connect());
        // After its chunks, the commit waits for the writer of a table that it has read.
        member.run(
            &mut writer,
            "CREATE TABLE r (k int PRIMARY KEY); COMMIT; BEGIN; DELETE FROM r",
        );
        member.run(
            &mut a,
            &format!("BEGIN ISOLATION LEVEL SERIALIZABLE; {reads} {fill}"),
        );
        let mut commit = Box::pin(async move { query(&mut a, "COMMIT").await });
        assert!(block_on(poll_once(&mut commit)).is_none());
        let keys = member.store.counts().keys;
        assert!(keys > WIDE_KEYS + 50, "{fill}");
        member.run(&mut b, "VACUUM");
        assert_eq!(keys_after_sweep(&member), keys, "{fill}");

        // This one is waiting for the storage's lock when the transaction ends.
        member.run(&mut b, "VACUUM");
        let mut janitor = member.store.take_tasks().remove(0);
        for _ in 0..100 {
            assert!(block_on(poll_once(&mut janitor)).is_none());
        }
        drop(writer);
        match commits {
            true => assert_eq!(member.finish(commit), "COMMIT"),
            false => drop(commit),
        }
        member.finish(janitor);
        assert_eq!(
            keys_after_sweep(&member),
            WIDE_KEYS + 1 + added * usize::from(commits),
            "{fill}"
        );
    }
}

#[test]
fn failure_of_any_commit_leaves_the_old_or_the_new_table_and_no_garbage() {
    for (fill, added) in FILLS {
        let (member, mut a) = wide_table();
        let before = member.store.counts().commits;
        member.run(&mut a, fill);
        member.sweep();
        let commits = member.store.counts().commits - before;
        assert!(commits > 3, "{fill}");
        for (passes, kind) in (0..commits).flat_map(|n| [(n, LocksLost), (n, OutcomeUnknown)]) {
            let (member, mut a) = wide_table();
            member.store.fail_commit(passes, kind);
            // The block keeps the session from retrying.
            member.run(&mut a, "BEGIN");
            let has_filled = member.query(&mut a, fill) != "40001";
            let end = member.query(&mut a, "COMMIT");
            let has_committed = has_filled && end != "40001";
            let keys = WIDE_KEYS + if has_committed { added } else { 0 };
            let case = format!("{fill}: {kind:?} after {passes}, {end}");
            assert_eq!(keys_after_sweep(&member), keys, "{case}");
            let row = member.query(&mut a, "SELECT a FROM t WHERE b = -50");
            assert_eq!(row, "50", "{case}");
        }
    }
}

#[test]
fn duplicate_in_an_earlier_chunk_is_found() {
    for change in ["ADD PRIMARY KEY (b)", "ADD UNIQUE (b)"] {
        let (member, mut a) = wide_table();
        member.run(&mut a, "UPDATE t SET b = -2 WHERE a = 49");
        let result = member.query(&mut a, &format!("ALTER TABLE t {change}"));
        assert_eq!(result, "23505");
        assert_eq!(keys_after_sweep(&member), WIDE_KEYS);
    }
}

#[test]
fn reader_keeps_its_snapshot_through_a_drop_and_the_janitor() {
    let (member, mut a) = wide_table();
    let mut b = member.connect();
    member.run(&mut b, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1");
    member.run(&mut a, "BEGIN; DROP TABLE t");
    assert_eq!(member.query(&mut b, "SELECT count(*) FROM t"), "50");
    member.run(&mut a, "COMMIT");
    assert_eq!(keys_after_sweep(&member), 1);
    assert_eq!(member.query(&mut b, "SELECT count(*) FROM t"), "50");
    assert_eq!(member.query(&mut b, "INSERT INTO t VALUES (0)"), "40001");
}

/// Runs `second`, which must wait for the transaction of `first`, and returns its result.
fn after(member: &Member, first: &str, second: &str) -> String {
    let (mut a, mut b) = (member.connect(), member.connect());
    member.run(&mut a, &format!("BEGIN; {first}"));
    let mut waiting = pin!(query(&mut b, second));
    for _ in 0..100 {
        assert!(block_on(poll_once(&mut waiting)).is_none(), "{second}");
    }
    member.run(&mut a, "COMMIT");
    member.finish(waiting)
}

#[test]
fn writer_and_fill_wait_for_each_other_and_lose_no_row() {
    let insert = "INSERT INTO t VALUES (1000, 1000)";
    for fill in [FILLS[0].0, FILLS[1].0] {
        for (first, second) in [(insert, fill), (fill, insert)] {
            let (member, mut a) = wide_table();
            after(&member, first, second);
            let found = member.query(&mut a, "SELECT a FROM t WHERE b = 1000");
            assert_eq!(found, "1000");
            assert_eq!(member.query(&mut a, insert), "23505");
            assert_eq!(keys_after_sweep(&member), WIDE_KEYS + 52);
        }
    }
}

#[test]
fn statement_that_waited_sees_the_schema_of_the_holder() {
    let uses_s = "CREATE TABLE u (a int DEFAULT nextval('s'))";
    for (first, second, result) in [
        ("CREATE TABLE u ()", "CREATE TABLE u ()", "42P07"),
        (
            "CREATE TABLE u ()",
            "CREATE TABLE IF NOT EXISTS u ()",
            "CREATE TABLE",
        ),
        ("DROP TABLE t", "DROP TABLE t", "42P01"),
        ("DROP TABLE t", "INSERT INTO t VALUES (1)", "42P01"),
        (
            "DROP TABLE t; CREATE TABLE t (n int)",
            "ALTER TABLE t DROP n",
            "ALTER TABLE",
        ),
        ("TRUNCATE t", "DELETE FROM t", "DELETE 0"),
        (
            "CREATE INDEX ON t (a)",
            "CREATE INDEX ON t (a); DROP INDEX t_a_idx, t_a_idx1",
            "DROP INDEX",
        ),
        (
            "INSERT INTO t VALUES (NULL)",
            "ALTER TABLE t ALTER a SET NOT NULL",
            "23502",
        ),
        (
            "ALTER TABLE t ADD CHECK (a > 0)",
            "INSERT INTO t VALUES (0)",
            "23514",
        ),
        ("ALTER SEQUENCE s RESTART 7", "SELECT nextval('s')", "7"),
        (uses_s, "DROP SEQUENCE s", "2BP01"),
        ("DROP SEQUENCE s", uses_s, "42P01"),
        (
            "LOCK t; INSERT INTO t VALUES (2)",
            "BEGIN ISOLATION LEVEL REPEATABLE READ; LOCK t; SELECT count(*) FROM t",
            "2",
        ),
    ] {
        let member = Member::new();
        let setup = "CREATE TABLE t (a int); INSERT INTO t VALUES (1); CREATE SEQUENCE s";
        member.run(&mut member.connect(), setup);
        assert_eq!(after(&member, first, second), result, "{first}; {second}");
    }
}

#[test]
fn transaction_that_fills_an_index_keeps_its_snapshot() {
    let read = "SET LOCAL enable_seqscan = off; SELECT a FROM t WHERE b >= -1 ORDER BY a";
    let other = "INSERT INTO t VALUES (0, 0); DELETE FROM t WHERE a = 1";
    for (change, meanwhile, result) in [
        ("CREATE INDEX ON t (b)", other, "1"),
        ("ALTER TABLE t ADD UNIQUE (b); REINDEX TABLE t", other, "1"),
        ("CREATE INDEX ON t (b); RESET ALL", other, "40001"),
        ("ALTER TABLE t ADD PRIMARY KEY (b)", other, "40001"),
        ("ALTER TABLE t ADD PRIMARY KEY (b)", "SELECT 1", "1"),
        // PostgreSQL's rewrite shows the newest rows too.
        ("ALTER TABLE t ALTER b TYPE numeric", other, "0"),
    ] {
        let (member, mut a) = wide_table();
        member.run(&mut a, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1");
        member.run(&mut member.connect(), meanwhile);
        member.run(&mut a, &format!("{change}; SAVEPOINT s"));
        assert_eq!(member.query(&mut a, read), result, "{change}");
        member.run(&mut a, "ROLLBACK TO s; COMMIT");
        let newest = if meanwhile == other { "0" } else { "1" };
        assert_eq!(member.query(&mut a, read), newest, "{change}");
    }
}

#[test]
fn splits_ahead_survive_a_load_into_new_storages() {
    let member = Member::new();
    let mut a = member.connect();
    let table =
        "CREATE TABLE t (a int, b text, pad text DEFAULT repeat('x', 100000), PRIMARY KEY (a, b))";
    member.run(&mut a, table);
    for (values, result) in [
        ("(100), ('50', 'm')", "ALTER TABLE"),
        ("(NULL)", "22004"),
        ("(1, 'a', 1)", "42601"),
        ("('x')", "22P02"),
    ] {
        let split = format!("ALTER TABLE t SPLIT AT VALUES {values}");
        assert_eq!(member.query(&mut a, &split), result);
    }
    member.run(&mut a, "INSERT INTO t SELECT generate_series(1, 200), ''");
    let starts = member.query(&mut a, "SELECT start_key FROM flotilla_ranges('t')");
    assert_eq!(starts, "NULL, 50, m, 100");
}

#[test]
fn databases_are_created_and_dropped_and_missing_features_are_named() {
    let member = Member::new();
    let mut a = member.connect();
    member.run(&mut a, "CREATE TABLE t (a int PRIMARY KEY)");
    for (statement, result) in [
        (
            "CREATE DATABASE d TEMPLATE template0 ENCODING 'UTF8'",
            "CREATE DATABASE",
        ),
        ("CREATE DATABASE d", "42P04"),
        ("CREATE DATABASE \"d/e\"", "42602"),
        ("DROP DATABASE postgres", "55006"),
        ("DROP DATABASE d", "DROP DATABASE"),
        ("DROP DATABASE d", "3D000"),
        ("CREATE DATABASE d IS_TEMPLATE true", "0A000"),
        ("CREATE TABLE u (a int PRIMARY KEY DEFERRABLE)", "0A000"),
        ("CREATE TABLE u (a text COLLATE \"de_DE\")", "0A000"),
        ("CREATE TABLE u (a int) WITH (buckets = 16)", "22023"),
        ("CREATE INDEX ON t (a) WITH (buckets = 65)", "22023"),
        (
            "CREATE INDEX ON t (a) WITH (buckets = 2, buckets = 4)",
            "22023",
        ),
        (
            "ALTER DATABASE postgres SET flotilla.history = '30d'",
            "ALTER DATABASE",
        ),
        (
            "ALTER DATABASE postgres RESET flotilla.history",
            "ALTER DATABASE",
        ),
        (
            "ALTER DATABASE postgres SET flotilla.history TO 'long'",
            "22023",
        ),
        ("ALTER DATABASE d SET flotilla.history = 600", "3D000"),
        ("SET work_mem = 'banana'", "22023"),
        ("SET work_mem = '1GB'", "SET"),
        ("CREATE INDEX ON t USING gist (a)", "0A000"),
        ("GRANT SELECT ON pg_class TO PUBLIC", "0A000"),
    ] {
        assert_eq!(member.query(&mut a, statement), result, "{statement}");
    }
}
