//! Templates, renames, and the permissions of administrative statements.

use std::pin::pin;

use flotilla_sql::{Access, Limits};
use flotilla_sql_store::{Store, StoreErrorKind};
use futures_lite::future::{block_on, poll_once};

use crate::harness::{Member, query};

fn stored(member: &Member) -> Vec<String> {
    let all = member.finish(member.store.databases()).unwrap();
    all.into_iter().map(|database| database.0).collect()
}

#[test]
fn copy_of_a_template_is_complete_or_absent() {
    let member = Member::new();
    let admin = &mut member.connect();
    member.run(admin, "create database a locale 'C'");
    let source = &mut member.connect_to("a");
    member.run(source, "create table t (id serial primary key, n int unique); insert into t (n) select generate_series(1, 2100)");
    for commits in 0.. {
        member.store.fail_commit(commits, StoreErrorKind::NoSpace);
        if member.query(admin, "create database b template a") != "53100" {
            assert!(commits > 5);
            break;
        }
        assert_eq!(stored(&member), ["a"]);
    }
    assert_eq!(member.query(source, "delete from t where id = 1"), "53100");
    member.run(source, "drop table t");
    let copy = &mut member.connect_to("b");
    for (text, answer) in [
        ("select count(*), upper('é') from t", "2100 | é"),
        ("insert into t (n) values (0) returning id", "2101"),
        ("insert into t (n) values (2100)", "23505"),
        ("create table u (); select count(*) from u", "0"),
        ("create database c template missing", "3D000"),
        ("create database c template a locale 'C.UTF-8'", "22023"),
    ] {
        assert_eq!(member.query(copy, text), answer, "{text}");
    }
}

#[test]
fn database_whose_creator_crashed_is_hidden_and_dropped_after_the_start() {
    let member = Member::new();
    member
        .finish(member.store.create_database("pg_unfinished_1"))
        .unwrap();
    assert_eq!(
        member.query(
            &mut member.connect(),
            "select datname from pg_database order by 1"
        ),
        "postgres, template0, template1"
    );
    member.engine.start_janitors();
    member.sweep();
    member.sweep();
    assert!(stored(&member).is_empty());
}

#[test]
fn new_database_copies_template1_and_is_renamed_once_unused() {
    let member = Member::new();
    let admin = &mut member.connect_to("template1");
    member.run(admin, "create table t as select 7");
    member.run(admin, "create database a");
    member.run(admin, "create database b template template0");
    assert_eq!(
        member.query(&mut member.connect_to("b"), "table t"),
        "42P01"
    );
    let user = member.connect_to("a");
    for (names, answer) in [
        ("a rename to c", "55006"),
        ("a rename to b", "42P04"),
        ("a rename to postgres", "42P04"),
        ("x rename to c", "3D000"),
    ] {
        assert_eq!(
            member.query(admin, &format!("alter database {names}")),
            answer
        );
    }
    drop(user);
    member.run(admin, "alter database a rename to c");
    assert_eq!(stored(&member), ["b", "c", "template1"]);
    assert_eq!(member.query(&mut member.connect_to("c"), "table t"), "7");
}

#[test]
fn database_in_use_is_dropped_only_once_its_sessions_have_closed() {
    let member = Member::new();
    let admin = &mut member.connect();
    member.run(admin, "create user owner createdb");
    member.run(admin, "create database a owner owner");
    let mut user = member.connect_to("a");
    member.run(&mut user, "create table t as select 7");
    assert_eq!(member.query(admin, "drop database a"), "55006");
    assert_eq!(member.query(admin, "drop database if exists a"), "55006");
    member.run(admin, "set role owner");
    assert_eq!(member.query(admin, "drop database a (force)"), "42501");
    assert_eq!(member.query(&mut user, "table t"), "7");

    let mut waiting = pin!(query(admin, "drop database a"));
    assert_eq!(block_on(poll_once(waiting.as_mut())), None);
    drop(user);
    assert_eq!(member.finish(waiting), "DROP DATABASE");
}

#[test]
fn administrative_statement_needs_its_permission() {
    let member = Member::new();
    let session = &mut member.connect();
    member.run(session, "create table t (a int primary key references t)");
    for (text, needed) in [
        ("select; lock t in access share mode", Access::Read),
        ("set role postgres; table pg_locks", Access::Read),
        ("select; lock t in share mode", Access::Write),
        ("reindex table t", Access::Write),
        ("alter table t disable trigger all", Access::Root),
        ("set session_replication_role = replica", Access::Root),
        ("table pg_shadow", Access::Root),
        ("alter database a rename to b", Access::Root),
    ] {
        for access in [Access::Read, Access::Write, Access::Root] {
            session.set_access(access);
            assert_eq!(
                member.query(session, text) == "42501",
                access < needed,
                "{text}"
            );
        }
    }
}

#[test]
fn every_statistics_view_can_be_read() {
    let member = Member::new();
    let session = &mut member.connect();
    let names = member.query(
        session,
        "select relname from pg_class where relname ~ '^pg_(stat|avail|group)'",
    );
    names
        .split(", ")
        .for_each(|name| member.run(session, &format!("table {name}")));
}

#[test]
fn memory_of_statements_follows_the_caches_and_the_process() {
    for (cache, process, mib) in [
        (None, None, 1024),
        (Some(36), None, 256),
        (Some(4), None, 128),
        (Some(4096), None, 4096),
        (None, Some(512), 184),
        (None, Some(128), 16),
    ] {
        let [cache, process] = [cache, process].map(|mib: Option<u64>| mib.map(|mib| mib << 20));
        assert_eq!(Limits::within(cache, process).member_bytes >> 20, mib);
    }
}

#[test]
fn declared_distinct_values_reach_the_planner() {
    let member = Member::new();
    let session = &mut member.connect();
    member.run(
        session,
        "create table t as select generate_series(1, 1000) n",
    );
    for (declared, rows) in [("7", "rows=7 "), ("-0.25", "rows=250 ")] {
        member.run(
            session,
            &format!("alter table t alter n set (n_distinct = {declared}); analyze t"),
        );
        let plan = member.query(session, "explain select n from t group by n");
        assert!(plan.contains(rows), "{plan}");
    }
}
