//! Sessions that wait for each other, and commits that fail.

use std::pin::pin;

use flotilla_sql::Session;
use flotilla_sql_store::{Pending, StoreErrorKind};
use futures_lite::future::{block_on, poll_once, yield_now};

use crate::harness::{Member, query};

const TABLE: &str = "create table t (id int primary key, u int unique, n int); insert into t values (1, 1, 0), (2, 2, 0)";

/// The result of `second`, which must wait until the transaction of `first` ends with `end`, and the rows afterwards.
fn race(first: &str, second: &str, end: &str) -> (String, String) {
    let member = Member::new();
    let (mut a, mut b) = (member.connect(), member.connect());
    member.run(&mut a, TABLE);
    member.run(&mut a, &format!("begin; {first}"));
    let mut waiting = pin!(query(&mut b, second));
    assert_eq!(
        block_on(poll_once(waiting.as_mut())),
        None,
        "{second} does not wait for {first}"
    );
    member.run(&mut a, end);
    let result = member.finish(waiting);
    (
        result,
        member.query(
            &mut a,
            "select id || ':' || u || ':' || n from t order by id",
        ),
    )
}

#[test]
fn writer_after_waiting_continues_with_the_committed_row() {
    let add = "update t set n = n + 1 where id = 1";
    let by_index = "insert into t values (9, 1, 0) on conflict (u) do update set n = t.n + 1";
    let by_key = "insert into t values (1, 9, 0) on conflict (id) do update set n = t.n + 1";
    let merge = "merge into t using (values (1)) s (k) on u = k when matched and n > 5 then delete when matched then update set n = n + 1 when not matched then insert values (9, 9, 9)";
    let strict_merge = format!("begin isolation level repeatable read; {merge}");
    let strict = format!("begin isolation level repeatable read; {add}");
    #[rustfmt::skip]
    let cases = [
        (add, add, "commit", "UPDATE 1", "1:1:2, 2:2:0"),
        (add, add, "rollback", "UPDATE 1", "1:1:1, 2:2:0"),
        (add, "update t set n = n + 1", "commit", "UPDATE 2", "1:1:2, 2:2:1"),
        (add, "delete from t where n = 0", "commit", "DELETE 1", "1:1:1"),
        (add, "delete from t where id = 1 and n = 0", "commit", "DELETE 0", "1:1:1, 2:2:0"),
        (add, "select n from t where id = 1 for update", "commit", "1", "1:1:1, 2:2:0"),
        (add, &strict, "commit", "40001", "1:1:1, 2:2:0"),
        (add, by_index, "commit", "INSERT 0 1", "1:1:2, 2:2:0"),
        (add, by_key, "commit", "INSERT 0 1", "1:1:2, 2:2:0"),
        (add, merge, "commit", "MERGE 1", "1:1:2, 2:2:0"),
        (add, &strict_merge, "commit", "40001", "1:1:1, 2:2:0"),
        ("update t set n = 6", merge, "commit", "MERGE 1", "2:2:6"),
        ("update t set u = -u", merge, "commit", "MERGE 1", "1:-1:0, 2:-2:0, 9:9:9"),
        ("update t set id = 5 where id = 1", merge, "commit", "MERGE 1", "2:2:0, 5:1:1"),
        ("delete from t", merge, "commit", "MERGE 1", "9:9:9"),
        ("alter index t_u_key rename to k", "alter table t add x int; alter index k rename to l", "commit", "ALTER INDEX", "1:1:0, 2:2:0"),
        // The waiter holds no key that the holder of the row needs later.
        (add, by_index, "delete from t where id = 1; commit", "INSERT 0 1", "2:2:0, 9:1:0"),
        ("delete from t where id = 1", add, "commit", "UPDATE 0", "2:2:0"),
        ("delete from t where id = 1", "insert into t values (3, 1, 0)", "commit", "INSERT 0 1", "2:2:0, 3:1:0"),
        ("delete from t where id = 1", "insert into t values (3, 1, 0)", "rollback", "23505", "1:1:0, 2:2:0"),
        ("insert into t values (3, 3, 0)", "insert into t values (4, 3, 0)", "commit", "23505", "1:1:0, 2:2:0, 3:3:0"),
        ("update t set id = 5 where id = 1", "update t set n = 7 where u = 1", "commit", "UPDATE 1", "2:2:0, 5:1:7"),
        ("select from t where id = 1 for key share", "update t set u = 5 where id = 1", "commit", "UPDATE 1", "1:5:0, 2:2:0"),
        ("lock t; insert into t values (3, 3, 0)", "update t set n = 1", "commit", "UPDATE 3", "1:1:1, 2:2:1, 3:3:1"),
        ("truncate t", "insert into t values (1, 1, 5)", "commit", "INSERT 0 1", "1:1:5"),
        ("create unique index on t (n) where n > 0", "update t set n = 1", "commit", "23505", "1:1:0, 2:2:0"),
    ];
    for (first, second, end, result, rows) in cases {
        assert_eq!(
            race(first, second, end),
            (result.to_owned(), rows.to_owned()),
            "{first} / {second} / {end}"
        );
    }
}

#[test]
fn waiter_finds_its_row_although_another_has_taken_its_primary_key() {
    let reuse = "update t set id = 5 where id = 1; insert into t values (1, 7, 0)";
    let swap = "update t set id = id + 10; update t set id = 13 - id";
    let add = "update t set n = n + 1 where u = 1";
    let merge = "merge into t using (values (1)) s (k) on u = k when matched then update set n = 1";
    let upsert = "insert into t values (9, 1, 0) on conflict (u) do update set n = 1";
    let strict =
        "begin isolation level repeatable read; select id from t where id = 1 for key share";
    let same_keys = "update t set id = 5, u = 5 where id = 1; insert into t values (1, 1, 9)";
    #[rustfmt::skip]
    let cases = [
        (reuse, add, "UPDATE 1", "1:7:0, 2:2:0, 5:1:1"),
        (reuse, merge, "MERGE 1", "1:7:0, 2:2:0, 5:1:1"),
        (reuse, upsert, "INSERT 0 1", "1:7:0, 2:2:0, 5:1:1"),
        // PostgreSQL keeps the new row, which a statement that starts again can see.
        (reuse, "delete from t where n = 0", "DELETE 3", ""),
        (swap, add, "UPDATE 1", "1:2:0, 2:1:1"),
        (swap, upsert, "INSERT 0 1", "1:2:0, 2:1:1"),
        (swap, "select id from t where u = 1 for update", "2", "1:2:0, 2:1:0"),
        (same_keys, strict, "40001", "1:1:9, 2:2:0, 5:5:0"),
        ("delete from t where id = 1; insert into t values (1, 7, 0)", add, "UPDATE 0", "1:7:0, 2:2:0"),
        ("delete from t where id = 1; update t set id = 1", add, "UPDATE 0", "1:2:0"),
    ];
    for (first, second, result, rows) in cases {
        let expected = (result.to_owned(), rows.to_owned());
        assert_eq!(
            race(first, second, "commit"),
            expected,
            "{first} / {second}"
        );
    }
    // Another transaction takes the key, while the statement still waits for an earlier row.
    let member = Member::new();
    let [mut a, mut b, mut c] = [(); 3].map(|()| member.connect());
    member.run(&mut a, TABLE);
    member.run(&mut a, "begin; select from t where id = 1 for update");
    let mut waiting = pin!(query(&mut b, "update t set n = 1 where u < 3"));
    assert_eq!(block_on(poll_once(waiting.as_mut())), None);
    member.run(&mut c, "update t set id = 5 where id = 2");
    member.run(&mut c, "insert into t values (2, 7, 0)");
    member.run(&mut a, "commit");
    assert_eq!(member.finish(waiting), "UPDATE 2");
}

#[test]
fn changed_row_is_computed_and_tested_again_as_in_postgresql() {
    let (add, renumber) = (
        "update t set n = n + 100 where id = 1",
        "update t set u = 3 - u + 10; update t set u = u - 10",
    );
    let with_new_row = format!("{add}; insert into t values (3, 3, 0)");
    let free = "select id, n - (select count(*) from t o where o.id = t.id) as free from t order by free, id limit 1 for update";
    let store =
        format!("with s as ({free}) update t set n = free from s where s.id = t.id returning n");
    let (both, first) = ("1:1:100, 2:2:0", "1:1:100");
    #[rustfmt::skip]
    let cases = [
        (add, free, "1 | 99", both),
        (add, &store, "99", "1:1:99, 2:2:0"),
        (add, "select n + (random() * 0)::int k from t order by k, id for update", "100, 0", both),
        // A new version has another `ctid`.
        (add, "delete from t where ctid in (select ctid from t where n = 0 limit 9)", "DELETE 1", first),
        (add, "delete from t where ctid = any (array(select ctid from t where n = 0))", "DELETE 1", first),
        (add, "delete from t where id = 1 and ctid = (select ctid from t where id = 1)", "DELETE 0", both),
        (add, "with b as (select ctid c from t) delete from t using b where t.ctid = b.c", "DELETE 1", first),
        (add, "merge into t using (select ctid c from t) b on t.ctid = b.c when matched then delete", "MERGE 1", first),
        ("update t set n = n", "delete from t where ctid in (select ctid from t)", "DELETE 0", "1:1:0, 2:2:0"),
        // The row of the subquery stays the same.
        (add, "delete from t where u in (select id from t)", "DELETE 2", ""),
        (renumber, "delete from t where u in (select id from t)", "DELETE 0", "1:2:0, 2:1:0"),
        (renumber, "delete from t where exists (select from t o where o.id = t.u)", "DELETE 0", "1:2:0, 2:1:0"),
        // The statement starts again only for another row of an outer join.
        (&with_new_row, "select t.n from t left join t o on o.id = t.u order by t.id for update of t", "100, 0", "1:1:100, 2:2:0, 3:3:0"),
        (renumber, "select o.id from t left join t o on o.id = t.u order by t.id for update of t", "2, 1", "1:2:0, 2:1:0"),
    ];
    for (first, second, result, rows) in cases {
        let found = race(first, second, "commit");
        assert_eq!((&*found.0, &*found.1), (result, rows), "{first} / {second}");
    }
}

#[test]
fn lock_stays_although_another_part_of_its_statement_does_not_need_it() {
    let locking = "select id, u from t for no key update";
    for text in [
        format!("insert into t select * from ({locking}) s on conflict do nothing"),
        format!("insert into t select id, u + 9 from ({locking}) s on conflict do nothing"),
        format!(
            "do $$ begin perform from ({locking}) s; update t set n = 1 where id = 1 and n = 9; end $$"
        ),
    ] {
        let member = Member::new();
        let (mut a, mut b) = (member.connect(), member.connect());
        member.run(&mut a, TABLE);
        member.run(&mut a, &format!("begin; {text}"));
        assert_eq!(
            member.query(&mut b, "select id from t for update skip locked"),
            "",
            "{text}"
        );
    }
}

#[test]
fn statement_that_changes_nothing_leaves_no_row_lock() {
    let member = Member::new();
    let (mut a, mut b) = (member.connect(), member.connect());
    member.run(&mut a, TABLE);
    member.run(
        &mut a,
        "begin; update t set n = 1 where id = 1 and n = 5; delete from t where id = 3",
    );
    member.run(
        &mut a,
        "insert into t values (2, 4, 0), (5, 1, 0) on conflict do nothing",
    );
    member.run(
        &mut b,
        "delete from t; insert into t values (3, 4, 0), (5, 5, 0)",
    );
}

#[test]
fn commit_that_conflicts_is_retried_only_if_the_client_has_seen_nothing() {
    let member = Member::new();
    let mut a = member.connect();
    member.run(&mut a, TABLE);
    let add = "update t set n = n + 1 where id = 1 returning n";
    for (kind, text, result, n) in [
        (StoreErrorKind::Conflict, add.to_owned(), "1", "1"),
        (StoreErrorKind::LocksLost, add.to_owned(), "2", "2"),
        (
            StoreErrorKind::Conflict,
            format!("{add}; {add}"),
            "40001",
            "2",
        ),
        (
            StoreErrorKind::LocksLost,
            format!("begin; {add}; commit"),
            "40001",
            "2",
        ),
        (StoreErrorKind::OutcomeUnknown, add.to_owned(), "40003", "3"),
        (StoreErrorKind::NoSpace, add.to_owned(), "53100", "3"),
    ] {
        member.store.fail_commit(0, kind);
        assert_eq!(member.query(&mut a, &text), result, "{kind:?}: {text}");
        assert_eq!(
            member.query(
                &mut member.connect(),
                "select n from t where id = 1 for update nowait"
            ),
            n
        );
    }
}

#[test]
fn serializable_transactions_with_write_skew_cannot_both_commit() {
    for (read, change) in [
        ("select sum(n) from t", "n = 1"),
        ("select n from t where id in (1, 2)", "n = 1"),
        ("select n from t where u between 1 and 2", "n = 1"),
        // The index alone answers this read.
        ("select from t where u between 1 and 2", "u = u + 100"),
    ] {
        let member = Member::new();
        let (mut a, mut b) = (member.connect(), member.connect());
        member.run(&mut a, TABLE);
        for (session, id) in [(&mut a, 1), (&mut b, 2)] {
            member.run(
                session,
                &format!(
                    "begin isolation level serializable; {read}; update t set {change} where id = {id}"
                ),
            );
        }
        assert_eq!(
            [
                member.query(&mut a, "commit"),
                member.query(&mut b, "commit")
            ],
            ["COMMIT", "40001"],
            "{read}"
        );
    }
}

fn random(state: &mut u64, bound: u64) -> u64 {
    *state = state
        .wrapping_mul(6_364_136_223_846_793_005)
        .wrapping_add(1_442_695_040_888_963_407);
    (*state >> 33) % bound
}

/// Runs random transactions, and returns how much the committed ones added to `sum(n)`.
async fn work(mut session: Session, mut state: u64) -> i64 {
    let mut total = 0;
    for _ in 0..12 {
        let level = [
            "read committed",
            "read committed",
            "repeatable read",
            "serializable",
        ][random(&mut state, 4) as usize];
        query(&mut session, &format!("begin isolation level {level}")).await;
        let mut added = 0;
        for _ in 0..3 {
            yield_now().await;
            let [x, y] = [(); 2].map(|()| random(&mut state, 6));
            let text = match random(&mut state, 8) {
                0 => format!("update t set n = n + 1 where id = {x} returning 1"),
                1 => format!("update t set n = n + 1 where u >= {x} returning 1"),
                2 => format!("update t set u = {x} where id = {y} returning 0"),
                3 => format!("update t set id = {x} where u = {y} returning 0"),
                4 => format!("delete from t where u = {x} returning -n"),
                5 => format!(
                    "insert into t values ({x}, {y}, 1), ({y}, {x}, 1) on conflict do nothing returning 1"
                ),
                6 => format!(
                    "insert into t values ({x}, {y}, 1) on conflict (u) do update set n = t.n + 1 returning 1"
                ),
                _ => format!(
                    "insert into t values ({x}, {y}, 1) on conflict (id) do update set n = t.n + 1, u = {y} returning 1"
                ),
            };
            let result = query(&mut session, &format!("savepoint s; {text}")).await;
            if ["23505", "40001", "40P01"].contains(&&*result) || random(&mut state, 8) == 0 {
                assert_eq!(query(&mut session, "rollback to s").await, "ROLLBACK");
                continue;
            }
            let numbers = result
                .split_terminator(", ")
                .map(|n| n.parse::<i64>().ok().filter(|n| *n <= 1));
            added += numbers
                .sum::<Option<i64>>()
                .unwrap_or_else(|| panic!("{text}: {result}"));
        }
        yield_now().await;
        if query(&mut session, "commit").await == "COMMIT" {
            total += added;
        }
    }
    total
}

#[test]
fn random_writers_lose_no_update_and_keep_the_indexes_whole() {
    for seed in 0..60 {
        let member = Member::new();
        let mut check = member.connect();
        member.run(&mut check, &format!("{TABLE}; create index on t (n)"));
        let workers =
            (0..4).map(|at| Box::pin(work(member.connect(), seed * 4 + at)) as Pending<'_, i64>);
        let (mut workers, mut total, mut state) = (workers.collect::<Vec<_>>(), 0, !seed);
        for step in 0.. {
            assert!(
                step < 100_000,
                "seed {seed}: the sessions wait for each other"
            );
            let at = random(&mut state, workers.len() as u64) as usize;
            if let Some(added) = block_on(poll_once(workers[at].as_mut())) {
                total += added;
                drop(workers.remove(at));
                if workers.is_empty() {
                    break;
                }
            }
        }
        assert_eq!(
            member.query(&mut check, "select coalesce(sum(n), 0) from t"),
            total.to_string(),
            "seed {seed}"
        );
        let rows = member.query(&mut check, "select * from t order by id");
        for column in ["u", "n"] {
            let text = format!("select * from t where {column} between 0 and 999 order by id + 0");
            assert!(
                member
                    .query(&mut check, &format!("explain {text}"))
                    .contains(&format!("t_{column}_"))
            );
            assert_eq!(member.query(&mut check, &text), rows, "seed {seed}");
        }
        assert_eq!(
            member.query(&mut check, "select count(*) - count(distinct u) from t"),
            "0",
            "seed {seed}"
        );
    }
}

#[test]
fn action_of_a_foreign_key_fails_at_a_child_that_is_newer_than_the_snapshot() {
    let statements = [
        "delete from p where id = 1",
        "update p set id = 3 where id = 1",
    ];
    for action in ["cascade", "set null", "set default"] {
        for level in ["read committed", "repeatable read", "serializable"] {
            for (change, is_conflict) in [
                ("insert into c values (3, 1, 0)", true),
                ("update c set n = 1 where id = 1", true),
                ("update c set p = 1 where id = 2", true),
                ("update c set n = 1 where id = 2", false),
                ("delete from c where id = 1", false),
            ] {
                for statement in statements {
                    let member = Member::new();
                    let (mut a, mut b) = (member.connect(), member.connect());
                    member.run(&mut a, &format!("create table p (id int primary key); insert into p values (1), (2);
                        create table c (id int primary key, p int references p on delete {action} on update {action}, n int);
                        insert into c values (1, 1, 0), (2, 2, 0)"));
                    member.run(
                        &mut a,
                        &format!("begin isolation level {level}; insert into c values (9, 1, 0)"),
                    );
                    member.run(&mut b, change);
                    let result = member.query(&mut a, statement);
                    let expected = match is_conflict && level != "read committed" {
                        true => "40001".to_owned(),
                        false => format!("{} 1", statement[..6].to_uppercase()),
                    };
                    assert_eq!(result, expected, "{action}, {level}: {change}; {statement}");
                }
            }
        }
    }
}
