//! The cost of DDL and of catalog lookups does not depend on the number of tables.

use flotilla_sql::Session;

use crate::harness::Member;

const STATEMENTS: &[&str] = &[
    "create table probe (id serial primary key, a int unique check (a > 0), up int references t0)",
    "select count(*) from information_schema.columns where table_schema = 'public' and table_name = 'probe'",
    "create index on probe (up)",
    "select count(*) from pg_indexes where tablename = 'probe'",
    "alter table probe add column b text default 'x'",
    "select attname, format_type(atttypid, atttypmod), pg_get_expr(adbin, adrelid) from pg_attribute
        left join pg_attrdef on adrelid = attrelid and adnum = attnum where attrelid = 'probe'::regclass and attnum > 0 order by attnum",
    "select 1 from information_schema.tables where table_schema = current_schema() and table_name = 'probe'",
    "select constraint_type from information_schema.table_constraints where table_name = 'probe'",
    "select column_name from information_schema.key_column_usage where table_name = 'probe'",
    "select c.oid from pg_class c left join pg_namespace n on n.oid = relnamespace where relname = 'probe' and nspname = 'public'",
    "begin; alter table probe rename a to c; select column_name from information_schema.columns where table_name = 'probe'; commit",
    "begin isolation level serializable; select from probe; insert into probe default values; commit",
    "drop table probe",
];

/// The keys that each statement reads, and the bytes that it allocates, once the caches are filled.
fn costs(member: &Member, session: &mut Session) -> Vec<(usize, u64)> {
    let cost = |text: &&str| {
        let before = member.store.counts().keys_read;
        let allocated = allocation_counter::measure(|| {
            member.run(session, text);
            member.sweep();
        });
        (
            member.store.counts().keys_read - before,
            allocated.bytes_total,
        )
    };
    let mut all: Vec<_> = STATEMENTS.iter().chain(STATEMENTS).map(cost).collect();
    all.split_off(STATEMENTS.len())
}

#[test]
fn ddl_and_lookups_cost_the_same_with_many_tables() {
    let member = Member::new();
    let mut session = member.connect();
    let [few, many] = [0..20, 20..flotilla_effort::pick(400, 1000, 10_000)].map(|numbers| {
        for n in numbers {
            member.run(
                &mut session,
                &format!("create table t{n} (id int primary key, a int default 1)"),
            );
        }
        costs(&member, &mut session)
    });
    for ((text, few), many) in STATEMENTS.iter().zip(few).zip(many) {
        // The sequence of oids now and then reads its state.
        assert!(
            many.0 <= few.0 + 2 && many.1 < few.1 * 3 / 2,
            "{text}: {few:?}, then {many:?}"
        );
    }
}

#[test]
fn each_session_sees_its_own_version_of_the_system_tables() {
    let member = Member::new();
    let [mut old, mut changing, mut new] = [(); 3].map(|()| member.connect());
    let names = |session: &mut Session| {
        member.query(
            session,
            "select relname from pg_class where relname < 'f' and relkind = 'r' order by 1",
        )
    };
    member.run(&mut new, "create table a (); create table b ()");
    member.run(
        &mut old,
        "begin isolation level repeatable read; select from a",
    );
    member.run(&mut changing, "create temp table c ()");
    member.run(&mut changing, "begin; savepoint s; drop table a");
    assert_eq!(names(&mut changing), "b, c");
    member.run(&mut new, "alter table b rename to d; create table e ()");
    assert_eq!(names(&mut new), "a, d, e");
    assert_eq!(names(&mut old), "a, b");
    assert_eq!(names(&mut changing), "c, d, e");
    member.run(&mut changing, "rollback to s; drop table e; commit");
    assert_eq!(names(&mut changing), "a, c, d");
    // The store no longer knows what has changed.
    member.store.expire();
    member.run(&mut new, "drop table a");
    assert_eq!(names(&mut changing), "c, d");
    assert_eq!(names(&mut new), "d");
}
