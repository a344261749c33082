//! Statistics, the plans that follow from them, and filters at the range's leader.

use crate::harness::Member;

const TABLES: &str = "create table small (id int primary key, name text);
    create table big (id int primary key, kind int, small int);
    create index by_kind on big (kind); create index by_small on big (small);
    insert into small select i, 'n' || i from generate_series(0, 499) i;
    insert into big select i, i % 4, i % 500 from generate_series(1, 4000) i";
const ROWS: &str = "select reltuples from pg_class where relname = 'big'";

#[test]
fn statistics_choose_indexes_and_joins() {
    let member = Member::new();
    let session = &mut member.connect();
    member.run(session, TABLES);
    let selective = "select * from big where kind = 1 and small = 1";
    let whole = "select count(name) from big join small s on s.id = small";
    let one = "select count(*) from big join small s on s.id = small where name = 'n7'";
    let mut results = Vec::new();
    for plans in [
        ["by_kind", "Hash Join", "Nested Loop"],
        ["by_small", "Hash Join", "by_small"],
    ] {
        for (query, wanted) in [selective, whole, one].iter().zip(plans) {
            let plan = member.query(session, &format!("explain {query}"));
            assert!(plan.contains(wanted), "{query}: {plan}");
        }
        results.push([selective, whole, one].map(|query| member.query(session, query)));
        member.run(session, "analyze");
    }
    assert_eq!(results[0], results[1]);
    assert_eq!(member.query(&mut member.connect(), ROWS), "4000");
}

#[test]
fn tables_are_analyzed_after_enough_writes() {
    let member = Member::new();
    let session = &mut member.connect();
    member.run(session, TABLES);
    assert_eq!(member.query(session, ROWS), "-1");
    for (write, rows) in [
        ("select", "4000"),
        ("delete from big where id <= 800", "4000"),
        ("delete from big where id <= 2400", "1600"),
    ] {
        member.run(session, write);
        member.sweep();
        assert_eq!(member.query(session, ROWS), rows, "{write}");
    }
}

#[test]
fn analyze_disturbs_no_open_transaction() {
    let member = Member::new();
    let (writer, other) = (&mut member.connect(), &mut member.connect());
    member.run(writer, TABLES);
    member.run(
        writer,
        "begin isolation level serializable; update big set kind = 9 where id = 1",
    );
    member.run(other, "analyze big");
    member.run(
        writer,
        "update big set kind = 9 where id = 2; create table later (a int); commit",
    );
    member.run(
        other,
        "begin; delete from big where id < 100; analyze big; rollback",
    );
    assert_eq!(member.query(other, ROWS), "4000");
}

#[test]
fn leader_rejects_only_rows_that_the_session_would() {
    let member = Member::new();
    let session = &mut member.connect();
    member.run(session, "create type e as enum ('y', 'x');
        create table t (id int primary key, a int2, b text, c numeric, d bool, e e, f real, g char(3), wide text);
        insert into t select i, nullif(i % 7, 3), nullif('s' || i % 5, 's0'), i / 8.0, nullif(i % 3, 2) = 1, (array['x', 'y'])[i % 2 + 1]::e,
            case i % 9 when 0 then 'NaN' else i::real end, i % 4, repeat('w', i) from generate_series(1, 400) i;
        alter table t add added int default 5; update t set added = 6 + id % 20 where id % 10 = 0");
    member.run(
        session,
        "begin; update t set a = 1, b = null where id % 11 = 0; delete from t where id % 13 = 0",
    );
    for condition in [
        "a = 1",
        "4 > a",
        "a <> 2 and b >= 's2'",
        "b is null",
        "a in (1, null, 5)",
        "c <= 10.125",
        "d",
        "not d",
        "e > 'y'",
        "f > 300::real",
        "g = '1 '",
        "added = 5",
        "added = 6",
        "a = 1 and a + id > 50",
    ] {
        let query = |condition: &str| {
            format!("select count(*), sum(id), sum(added), max(b) from t where {condition}")
        };
        let before = member.store.counts().keys_filtered;
        let wanted = member.query(
            session,
            &query(&format!("({condition}) is not distinct from true")),
        );
        assert!(
            wanted.contains(" | ") && !wanted.starts_with("0 "),
            "{condition}: {wanted}"
        );
        assert_eq!(member.store.counts().keys_filtered, before, "{condition}");
        assert_eq!(
            member.query(session, &query(condition)),
            wanted,
            "{condition}"
        );
        assert!(member.store.counts().keys_filtered > before, "{condition}");
    }
}

#[test]
fn buckets_change_no_result_and_need_no_sort() {
    let results = ["", "with (buckets = 5)"].map(|option| {
let member = Member::new();
let session = &mut member.connect();
member.run(session, &format!("create table t (id int, k int, s text, primary key (id) {option}, unique (s) {option} deferrable);
    create index on t (k desc, s) {option}; create index on t ((k % 7));
    create table u (id int references t on delete cascade);
    insert into t select i, nullif(i % 40, 0), 's' || i from generate_series(1, 3000) i;
    insert into u values (7), (8); delete from t where id = 7; update t set id = -id where id between 20 and 30;
    insert into t values (9, 0, 'x') on conflict (id) do update set k = 77; alter table t split at values (100)"));
let ordered = ["select id from t order by id", "select id from t where id > 2900 and k < 5 order by id desc limit 9",
"select id from t where id in (5, 3, 7, 900) order by id", "select max(id), min(id) from t", "select s from t where k >= 39 order by k desc, s",
"select id from t where id in (1, 2, 3, 4, 5, 6, 8, 9) order by id offset 2",
"select s from t where k is null order by s limit 3"];
for query in ordered { let plan = member.query(session, &format!("explain {query}")); assert!(!plan.contains("Sort"), "{query}: {plan}"); }
let others = ["select * from t where id = 9", "select * from t where id = 7", "select id from t where s = 's77'", "select count(*) from t where id < null",
"select id from t where k % 7 = 3 order by id limit 5", "select * from u", "insert into u values (7)", "insert into t values (8, 1, 'y')",
"update t set s = 's1' where id = 2", "begin; delete from t where id < 2990; insert into t values (0); select id from t order by id", "rollback"];
let ranges = member.query(session, "select count(*) from flotilla_ranges('t')");
assert_eq!(ranges, if option.is_empty() { "2" } else { "6" });
ordered.iter().chain(&others).map(|query| member.query(session, query)).collect::<Vec<_>>() });
    assert_eq!(results[0], results[1]);
}

#[test]
fn lookup_without_a_transaction_follows_other_sessions_and_permissions() {
    let member = Member::new();
    let (a, b) = (&mut member.connect(), &mut member.connect());
    member.run(
        a,
        "create table t (id int primary key, v int); insert into t values (1, 1); select * from t",
    );
    let lookup = "select v from t where id = 1 and v > 0";
    for (change, result) in [
        ("select", "1"),
        ("begin; update t set v = 2", "1"),
        ("commit", "2"),
        ("update t set v = 0", ""),
        ("truncate t; insert into t values (1, 3)", "3"),
        ("alter table t rename v to w", "42703"),
        ("alter table t add v int default 4", "4"),
    ] {
        member.run(b, change);
        for _ in 0..2 {
            assert_eq!(member.query(a, lookup), result, "{change}");
        }
    }
    // A statement that allocates a timestamp advances the snapshot's.
    let now = |b: &mut _| {
        u64::from_str_radix(&member.query(b, "select pg_export_snapshot()"), 16).unwrap()
    };
    for (level, timestamps) in [("read committed", 0), ("serializable", 1)] {
        member.run(a, &format!("set default_transaction_isolation = '{level}'"));
        let before = now(b);
        member.run(a, lookup);
        assert_eq!(now(b) - before - 1, timestamps, "{level}");
    }
    member.run(a, "reset all");
    a.set_access(flotilla_sql::Access::None);
    assert_eq!(member.query(a, lookup), "42501");
}

#[test]
fn repeated_lookup_reuses_its_plan_only_for_another_key() {
    let member = Member::new();
    let (a, b) = (&mut member.connect(), &mut member.connect());
    member.run(a, "create table n (k int primary key, v int); insert into n values (1, 10), (22, 20); create table s (k text primary key, v int); insert into s values ('1', 10), ('02', 20), ('a''', 30)");
    let lookup = |table, key| format!("select v from {table} where k = {key} limit 21;");
    for (table, key) in [("n", "1"), ("s", "'1'")] {
        let text = lookup(table, key);
        let counts =
            [(); 20].map(|()| allocation_counter::measure(|| member.run(a, &text)).count_total);
        assert!(2 * counts[19] < counts[2], "{counts:?}");
    }
    for (table, key, result) in [
        ("n", "022", "20"),
        ("n", "4294967297", ""),
        ("n", "99999999999999999999", ""),
        ("n", "", "42601"),
        ("n", "23 - 1", "20"),
        ("s", "'02'", "20"),
        ("s", "'2'", ""),
        ("s", "'a'''", "30"),
        ("s", "'' or k = '1'", "10"),
    ] {
        assert_eq!(member.query(a, &lookup(table, key)), result, "{key}");
    }
    for (change, result) in [
        (
            "delete from s where v = 30; alter table s alter k type int using k::int",
            "20",
        ),
        ("drop table s", "42P01"),
    ] {
        member.run(b, change);
        for _ in 0..40 {
            assert_eq!(member.query(a, &lookup("s", "'2'")), result);
        }
    }
}

#[test]
fn early_sort_needs_few_bytes_and_joins_with_keys() {
    let member = Member::new();
    let session = &mut member.connect();
    member.run(session, TABLES);
    member.run(session, "create table wide as select id, repeat(md5(name), 600) name from small;
        create table bands as select id * 10 low, id * 10 + 2 high from small where id < 100; analyze");
    let lateral = "t, lateral (select sum(kind) from big where small = t.id) s order by name";
    for (from, is_early) in [
        (format!("small {lateral}"), true),
        (format!("wide {lateral}"), false),
        (
            "small join bands on id between low and high order by name".to_owned(),
            false,
        ),
    ] {
        let plan = member.query(session, &format!("explain select * from {from} limit 1"));
        assert_eq!(
            plan.find("Nested Loop").unwrap() < plan.find("Sort").unwrap(),
            is_early,
            "{plan}"
        );
    }
}

#[test]
fn rejected_row_raises_no_error_in_a_shorter_plan() {
    let member = Member::new();
    let session = &mut member.connect();
    member.run(session, TABLES);
    member.run(session, "alter table big add day date; update big set day = '5000000-01-01' where id = 4000; analyze");
    for (query, expected) in [
        (
            "select count(*) from small s where exists (select from big where id > s.id + 4000 and 1 / (4000 - id) = 0)",
            "0",
        ),
        (
            "select kind from big b where exists (select from small where id + 0 = b.id offset 0)
            and (select 1 / (4000 - b.id) from small where id = 1) = 0 order by day, kind limit 1",
            "0",
        ),
        (
            "select day is null from big b, lateral (select from small where id = b.id limit 1) s order by day::timestamp limit 1",
            "t",
        ),
    ] {
        assert_eq!(member.query(session, query), expected, "{query}");
    }
}

#[test]
fn planning_does_little_work_on_the_sample_whatever_a_condition_costs() {
    thread_local!(static CHECKS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) });
    let member = Member::new();
    let session = &mut member.connect();
    member.run(session, "create extension pgcrypto; create sequence s;
        create table u (id int primary key, email text unique, name text unique, pw text, n int);
        insert into u select g, 'u' || g, 'n' || g, '$2a$08$' || repeat('a', 22), case when g > 3 then 30000 else g end from generate_series(1, 400) g;
        create index on u (length(repeat(pw, n))); analyze u");
    // The session calls this after each 64 Ki units of work, and after each round of bcrypt.
    session
        .cancel()
        .on_long_work(|| CHECKS.set(CHECKS.get() + 1));
    for condition in [
        "pw = crypt('wrong', pw)",
        "length(repeat(pw, n)) = 29",
        "md5(repeat(email, n)) < pw",
        "n::numeric ^ 20000 < id",
        "nextval('s') < id",
    ] {
        for form in [
            "u where (email = 'u7' or name = 'u7') and",
            "u join (select n as m from u) x on m = n and",
        ] {
            CHECKS.set(0);
            member.run(session, &format!("explain select from {form} {condition}"));
            assert!(CHECKS.get() < 20, "{condition}: {}", CHECKS.get());
        }
    }
    assert_eq!(member.query(session, "select nextval('s')"), "1");
}
