//! What the recorded scripts cannot show: refusals of valid SQL, other databases, and definitions with the legacy rules.

use flotilla_sql_store::{Commit, Direction, Span, Store, StoreErrorKind};
use futures_lite::future::block_on;

use crate::harness::Member;

#[test]
fn valid_statements_without_an_implementation_get_0a000() {
    let member = Member::new();
    let mut session = member.connect();
    member.run(
        &mut session,
        "create table t (id int primary key, n int, a int[])",
    );
    for text in [
        "select t.to_json from t",
        "select t = row(1, 1.5, a) from t",
        "select 'é' collate \"C\" ~ '\\w'",
        "select 'é' collate \"C\" ~* 'É'",
        "select regexp_matches('é' collate \"C\", '[[:alpha:]]')",
        "update t set (n) = row(v.*) from (values (1)) v",
        "create view v (a, b) as select * from (select 1 x, 2 x) s",
        "alter table t alter n type bigint using id, drop id",
        "declare no cursor for select generate_series(1, 20000); move all no; fetch first from no",
    ] {
        assert_eq!(member.query(&mut session, text), "0A000", "{text}");
    }
}

#[test]
fn database_has_the_locale_of_its_creation() {
    let member = Member::new();
    let mut admin = member.connect();
    for (name, options, collate, ctype, upper) in [
        ("a", "locale 'C'", "C", "C", "é"),
        ("b", "lc_collate 'C'", "C", "C.UTF-8", "É"),
        ("c", "", "C.UTF-8", "C.UTF-8", "É"),
    ] {
        member.run(
            &mut admin,
            &format!("create database {name} template template0 {options}"),
        );
        let listed =
            format!("select datcollate, datctype from pg_database where datname = '{name}'");
        assert_eq!(
            member.query(&mut admin, &listed),
            format!("{collate} | {ctype}")
        );
        let mut session = member.connect_to(name);
        assert_eq!(member.query(&mut session, "show lc_ctype"), ctype);
        assert_eq!(member.query(&mut session, "select upper('é')"), upper);
    }
    member.store.fail_commit(0, StoreErrorKind::NoSpace);
    let create = "create database d template template0 locale 'C'";
    assert_eq!(member.query(&mut admin, create), "53100");
    member.run(&mut admin, create);
}

/// Replaces a text in the stored descriptors, padded to the same length.
pub(crate) fn patch_descriptors(member: &Member, from: &str, to: &str) {
    let (connection, to) = (member.store.connect(), format!("{to:0$}", from.len()));
    let database = block_on(member.store.databases()).unwrap()[0].1;
    let span = Span {
        start: vec![0, 0, 0, 1].into(),
        end: vec![0, 0, 0, 2].into(),
    };
    let now = block_on(connection.now()).unwrap().timestamp;
    let page = connection.scan(
        database,
        span,
        Direction::Forward,
        100,
        now,
        bytes::Bytes::new(),
    );
    let page = block_on(page).unwrap();
    let mut commit = Commit {
        changes_schema: true,
        ..Commit::default()
    };
    for (key, value) in page.pairs {
        if let Some(at) = value
            .windows(from.len())
            .position(|it| it == from.as_bytes())
        {
            let patched = [&value[..at], to.as_bytes(), &value[at + from.len()..]].concat();
            commit.writes.push((key, Some(patched.into())));
        }
    }
    assert!(!commit.writes.is_empty(), "no descriptor has {from}");
    block_on(connection.commit(database, commit)).unwrap();
}

#[test]
fn index_with_legacy_rules_keeps_its_keys_and_does_not_change_results() {
    let member = Member::new();
    let mut session = member.connect();
    member.run(
        &mut session,
        "create table t (v text collate \"C\"); create unique index on t (lower(v))",
    );
    patch_descriptors(&member, "pg_oid.rules_2", "");
    for (text, answer) in [
        ("insert into t values ('É')", "INSERT 0 1"),
        ("insert into t values ('é')", "23505"),
        (
            "insert into t values ('é') on conflict (lower(v)) do nothing",
            "INSERT 0 0",
        ),
        ("select v from t where lower(v) = 'É'", "É"),
    ] {
        assert_eq!(member.query(&mut session, text), answer, "{text}");
    }
}

#[test]
fn stored_view_has_legacy_rules_only_if_it_needs_them() {
    let placeholder = format!("'{}'::text", "x".repeat(150));
    for (query, answer) in [
        (
            "select jsonb_agg(e) from jsonb_array_elements('[1]') e",
            "[1]",
        ),
        ("select (e).value from jsonb_array_elements('[1]') e", "1"),
        (
            "select row_to_json(e) from unnest(array[1]) e (n)",
            "{\"n\":1}",
        ),
        (
            "with recursive r (n) as (select 1 union select max(n) from r) table r",
            "1",
        ),
    ] {
        let member = Member::new();
        let mut session = member.connect();
        member.run(
            &mut session,
            &format!("create view v as select {placeholder}"),
        );
        patch_descriptors(&member, &placeholder, &format!("({query})::text"));
        member.run(
            &mut session,
            "create view w as table v; select pg_get_viewdef('v')",
        );
        assert_eq!(member.query(&mut session, "table w"), answer, "{query}");
    }
}

#[test]
fn settings_are_accepted_or_refused_with_their_reason() {
    let member = Member::new();
    let session = &mut member.connect();
    for (text, answer) in [
        (
            "select length(set_config('app.k', repeat('x', 700000), true))",
            "700000",
        ),
        (
            "select set_config('app.k', repeat('x', 2000000), true)",
            "54000",
        ),
        (
            "select set_config('search_path', repeat('x', 70000), true)",
            "54000",
        ),
        (
            "set transaction_timeout = 0; set transaction_timeout = '0s'; show transaction_timeout",
            "0",
        ),
        ("set transaction_timeout = '0.5s'", "0A000"),
        ("set transaction_timeout = 10", "0A000"),
    ] {
        assert_eq!(member.query(session, text), answer, "{text}");
    }
}
