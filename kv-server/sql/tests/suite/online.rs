//! The locks of schema changes, and indexes that are built and dropped beside writers.

use std::cell::Cell;
use std::future::Future;
use std::pin::{Pin, pin};

use flotilla_sql::Session;
use futures_lite::future::{block_on, poll_once, yield_now};

use crate::harness::{Member, query};

const SETUP: &str = "CREATE DOMAIN d AS int; CREATE TABLE p (id int PRIMARY KEY); INSERT INTO p VALUES (1);
    CREATE TABLE t (id int PRIMARY KEY, p int, n d, u int UNIQUE DEFERRABLE); INSERT INTO t VALUES (1, 1, 1); CREATE INDEX i ON t (n);
    ALTER TABLE t ADD CONSTRAINT c CHECK (n > 0) NOT VALID, ADD CONSTRAINT k FOREIGN KEY (p) REFERENCES p NOT VALID;
    CREATE TRIGGER g BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()";
const CONCURRENT: [&str; 3] = [
    "CREATE INDEX CONCURRENTLY ON t (p)",
    "REINDEX INDEX CONCURRENTLY i",
    "DROP INDEX CONCURRENTLY i",
];

fn sessions<const N: usize>() -> (Member, [Session; N]) {
    let member = Member::new();
    member.run(&mut member.connect(), SETUP);
    let sessions = std::array::from_fn(|_| member.connect());
    (member, sessions)
}

fn waits(mut statement: Pin<&mut impl Future>) -> bool {
    (0..100).all(|_| block_on(poll_once(&mut statement)).is_none())
}

#[test]
fn statements_take_the_table_locks_of_postgresql() {
    let (member, [mut a]) = sessions();
    let held = "SELECT string_agg(relation::regclass || ' ' || replace(mode, 'Lock', ''), ', ' ORDER BY relation) FROM pg_locks
        WHERE relation IN ('t'::regclass, 'p'::regclass)";
    for (statement, locks) in [
        ("CREATE INDEX ON t (p)", "t Share"),
        ("REINDEX INDEX i", "t Share"),
        ("ALTER DOMAIN d SET NOT NULL", "t Share"),
        (
            "ALTER TABLE t VALIDATE CONSTRAINT c",
            "t ShareUpdateExclusive",
        ),
        (
            "ALTER TABLE t VALIDATE CONSTRAINT k",
            "p RowShare, t ShareUpdateExclusive",
        ),
        (
            "ALTER TABLE t ADD FOREIGN KEY (id) REFERENCES p",
            "p ShareRowExclusive, t ShareRowExclusive",
        ),
        (
            "ALTER TABLE t ALTER n SET STATISTICS 9, SET (fillfactor = 70)",
            "t ShareUpdateExclusive",
        ),
        ("ALTER TABLE t DISABLE TRIGGER g", "t ShareRowExclusive"),
        ("ANALYZE t", "t ShareUpdateExclusive"),
        ("COMMENT ON TABLE t IS 'x'", "t ShareUpdateExclusive"),
        ("COMMENT ON CONSTRAINT c ON t IS 'x'", "t AccessShare"),
        ("COMMENT ON TRIGGER g ON t IS 'x'", "t AccessShare"),
        ("COMMENT ON INDEX i IS 'x'", "NULL"),
        ("ALTER INDEX i RENAME TO j", "NULL"),
        ("ALTER INDEX i SET (fillfactor = 70)", "NULL"),
        ("GRANT SELECT ON t TO PUBLIC", "NULL"),
    ] {
        let found = member.query(&mut a, &format!("BEGIN; {statement}; {held}"));
        assert_eq!(found, locks, "{statement}");
        member.run(&mut a, "ROLLBACK");
    }
}

#[test]
fn two_changes_of_a_descriptor_both_take_effect_and_stall_no_writer() {
    let changes = [
        (
            "GRANT SELECT ON t TO PUBLIC",
            "relacl IS NOT NULL FROM pg_class WHERE relname = 't'",
        ),
        (
            "COMMENT ON INDEX i IS 'x'",
            "obj_description('i'::regclass) = 'x'",
        ),
        (
            "COMMENT ON CONSTRAINT c ON t IS 'y'",
            "count(*) = 1 FROM pg_description WHERE description = 'y'",
        ),
        ("CREATE INDEX j ON t (p)", "to_regclass('j') IS NOT NULL"),
        ("CREATE INDEX l ON t (p)", "to_regclass('l') IS NOT NULL"),
        (
            "ALTER TABLE t DROP CONSTRAINT k",
            "count(*) = 0 FROM pg_constraint WHERE conname = 'k'",
        ),
    ];
    for (first, second) in changes
        .iter()
        .flat_map(|a| changes.iter().map(move |b| (a, b)))
        .filter(|(a, b)| a != b)
    {
        let member = Member::new();
        let [mut a, mut b] = [(); 2].map(|()| member.connect());
        member.run(&mut a, &format!("{SETUP}; COMMIT; BEGIN; {}", first.0));
        let mut waiting = pin!(query(&mut b, second.0));
        assert!(waits(waiting.as_mut()), "{first:?} {second:?}");
        member.run(&mut a, "INSERT INTO t VALUES (2); COMMIT");
        member.finish(waiting);
        for (_, test) in [first, second] {
            let found = member.query(&mut a, &format!("SELECT {test}"));
            assert_eq!(found, "t", "{first:?} {second:?}");
        }
    }
}

#[test]
fn concurrent_statement_waits_for_an_open_writer_and_nobody_waits_for_it() {
    for statement in CONCURRENT {
        for level in ["READ COMMITTED", "REPEATABLE READ"] {
            let (member, [mut a, mut b, mut c]) = sessions();
            member.run(
                &mut a,
                &format!("BEGIN ISOLATION LEVEL {level}; UPDATE t SET n = 2"),
            );
            let mut migration = pin!(query(&mut b, statement));
            assert!(waits(migration.as_mut()), "{statement}");
            member.run(&mut c, "INSERT INTO t VALUES (2, 1, 1)");
            member.run(
                &mut a,
                "INSERT INTO t VALUES (3, 1); UPDATE t SET n = 3 WHERE id = 1; COMMIT",
            );
            assert!(
                statement.starts_with(&member.finish(migration)),
                "{statement}"
            );
        }
    }
}

#[test]
fn interrupted_concurrent_statement_leaves_an_index_that_can_be_rebuilt_or_dropped() {
    let invalid = "SELECT indexrelid::regclass FROM pg_index WHERE NOT indisvalid";
    for statement in CONCURRENT {
        for remedy in [
            "REINDEX INDEX",
            "REINDEX INDEX CONCURRENTLY",
            "DROP INDEX CONCURRENTLY",
        ] {
            let (member, [mut a, mut b]) = sessions();
            member.run(&mut a, "BEGIN; UPDATE t SET n = 2");
            member.run(&mut b, "SET lock_timeout = 50");
            assert_eq!(member.query(&mut b, statement), "55P03");
            member.run(&mut a, "COMMIT");
            let index = member.query(&mut b, invalid);
            member.run(&mut b, &format!("{remedy} {index}"));
            assert_eq!(member.query(&mut b, invalid), "");
            member.run(
                &mut a,
                "SET enable_seqscan = off; INSERT INTO t VALUES (2, 1, 2)",
            );
            for column in ["p = 1", "n = 2"] {
                let found = member.query(&mut a, &format!("SELECT id FROM t WHERE {column}"));
                assert_eq!(found, "1, 2", "{statement}; {remedy}");
            }
        }
    }
}

#[test]
fn change_that_does_not_wait_for_writers_restarts_none_of_them() {
    let others = [
        "ALTER TABLE t VALIDATE CONSTRAINT c",
        "GRANT SELECT ON t TO PUBLIC",
    ];
    for change in CONCURRENT.into_iter().chain(others) {
        let (member, [mut holder, mut writer, mut migration]) = sessions();
        member.run(
            &mut holder,
            "CREATE SEQUENCE s; INSERT INTO t SELECT g, 1, 1 FROM generate_series(2, 600) g",
        );
        member.run(
            &mut holder,
            "BEGIN; SELECT FROM t WHERE id = 300 FOR UPDATE",
        );
        let mut changing = pin!(query(&mut migration, change));
        let mut writing = pin!(query(&mut writer, "UPDATE t SET n = nextval('s') + 1"));
        assert!(waits(writing.as_mut()));
        let is_waiting = waits(changing.as_mut());
        member.run(&mut holder, "COMMIT");
        assert_eq!(member.finish(writing), "UPDATE 600", "{change}");
        if is_waiting {
            assert!(member.finish(changing).ends_with("INDEX"), "{change}");
        }
        let found = member.query(
            &mut holder,
            "SELECT min(n), count(*) FROM t WHERE n > 0 AND p = 1",
        );
        assert_eq!(found, "2 | 600", "{change}");
    }
}

#[test]
fn validation_beside_writers_finds_old_violations_only() {
    let (member, [mut a, mut b]) = sessions();
    let validate = "ALTER TABLE t VALIDATE CONSTRAINT c, VALIDATE CONSTRAINT k";
    member.run(&mut a, "ALTER TABLE t DISABLE TRIGGER ALL; INSERT INTO t VALUES (2, 2); ALTER TABLE t ENABLE TRIGGER ALL");
    member.run(
        &mut a,
        "BEGIN; INSERT INTO p VALUES (2), (3); INSERT INTO t VALUES (3, 3)",
    );
    assert_eq!(member.query(&mut b, validate), "23503");
    member.run(
        &mut a,
        "COMMIT; BEGIN; DELETE FROM t WHERE id = 3; DELETE FROM p WHERE id = 3",
    );
    member.run(&mut b, &format!("BEGIN; {validate}"));
    member.run(&mut a, "COMMIT");
    assert_eq!(member.query(&mut a, "INSERT INTO t VALUES (4, 4)"), "23503");
    assert_eq!(
        member.query(&mut a, "INSERT INTO t VALUES (4, 1, 0)"),
        "23514"
    );
    member.run(&mut b, "COMMIT");
}

#[test]
fn deferrable_key_stays_unique_while_reindex_swaps_its_storage() {
    let (member, [mut a, mut b, mut c]) = sessions();
    let lock = "BEGIN; LOCK t IN ROW EXCLUSIVE MODE";
    member.run(&mut a, lock);
    let mut migration = pin!(query(&mut c, "REINDEX INDEX CONCURRENTLY t_u_key"));
    // Each turn lets the statement pass one wait. So some turn has a writer on each side of the swap.
    for turn in 2..6 {
        member.run(
            &mut a,
            &format!("INSERT INTO t (id, u) VALUES ({turn}, {turn})"),
        );
        assert!(waits(migration.as_mut()));
        let duplicate = format!("INSERT INTO t (id, u) VALUES (-{turn}, {turn})");
        let mut duplicate = pin!(query(&mut b, &duplicate));
        assert!(waits(duplicate.as_mut()), "{turn}");
        member.run(&mut a, "COMMIT");
        assert_eq!(member.finish(duplicate), "23505");
        member.run(&mut a, lock);
    }
    member.run(&mut a, "COMMIT");
    assert_eq!(member.finish(migration), "REINDEX");
}

/// Writers and a migration advance in a seeded order. `u` follows from `id`, so a duplicate would be a stale entry.
#[test]
fn index_matches_its_table_in_every_order_of_writers_and_migration() {
    let migration = [
        "CREATE UNIQUE INDEX CONCURRENTLY x ON w (u)",
        "DROP INDEX CONCURRENTLY x",
        "CREATE UNIQUE INDEX CONCURRENTLY x ON w (u)",
        "CREATE INDEX CONCURRENTLY y ON w USING gin (a)",
        "CREATE INDEX CONCURRENTLY z ON w (u, id)",
        "REINDEX INDEX CONCURRENTLY x",
    ];
    for seed in 0..flotilla_effort::pick(10, 100, 2000) {
        let (member, state, is_done) = (&Member::new(), &Cell::new(seed), &Cell::new(false));
        let draw = &|bound: u64| {
            state.set(state.get() + (1 << 20));
            xxhash_rust::xxh3::xxh3_64(&u64::to_be_bytes(state.get())) % bound
        };
        let mut a = member.connect();
        member.run(&mut a, "CREATE TABLE w (id int PRIMARY KEY, u int, a int[]); INSERT INTO w VALUES (1, 1, '{1}'), (2, 2, '{2}')");
        let writer = |level: &'static str| async move {
            let mut session = member.connect();
            while !is_done.get() {
                query(&mut session, &format!("BEGIN ISOLATION LEVEL {level}")).await;
                for _ in 0..3 {
                    let key = 1 + draw(3);
                    let text = match draw(4) {
                        0 => format!("DELETE FROM w WHERE id = {key}"),
                        1 => format!(
                            "UPDATE w SET u = -u, a = ARRAY[{}] WHERE id >= {key}",
                            draw(9)
                        ),
                        _ => format!(
                            "INSERT INTO w VALUES ({key}, {key}, '{{0}}') ON CONFLICT (id) DO UPDATE SET u = -w.u, a = NULL"
                        ),
                    };
                    let result = query(&mut session, &text).await;
                    let is_expected =
                        result.contains(' ') || ["40001", "40P01", "25P02"].contains(&&*result);
                    assert!(is_expected, "seed {seed}: {text}: {result}");
                    yield_now().await;
                }
                query(&mut session, "COMMIT").await;
            }
        };
        let mut tasks: Vec<Pin<Box<dyn Future<Output = ()>>>> = vec![Box::pin(async {
            let mut session = member.connect();
            for text in migration {
                let tag = query(&mut session, text).await;
                assert!(tag.ends_with("INDEX"), "seed {seed}: {text}: {tag}");
            }
            is_done.set(true);
        })];
        for level in [
            "READ COMMITTED",
            "READ COMMITTED",
            "READ COMMITTED",
            "REPEATABLE READ",
        ] {
            tasks.push(Box::pin(writer(level)));
        }
        while !tasks.is_empty() {
            let at = draw(tasks.len() as u64) as usize;
            if block_on(poll_once(&mut tasks[at])).is_some() {
                drop(tasks.remove(at));
            }
        }
        let [keys, rebuilt] = ["ANALYZE w", "REINDEX TABLE w"].map(|text| {
            member.run(&mut a, text);
            (0..2).for_each(|_| member.sweep());
            let rows = "SET enable_seqscan = off; SELECT id FROM w WHERE u > -9 ORDER BY u";
            (member.query(&mut a, rows), member.store.counts().keys)
        });
        assert_eq!(keys, rebuilt, "seed {seed}");
    }
}
