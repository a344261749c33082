//! Definitions without a mark keep the results of the release that stored them, and queries still get PostgreSQL's.

use crate::compatibility::patch_descriptors;
use crate::harness::Member;

/// An expression over a text, that text, and its legacy and current results.
const CHANGED: [[&str; 4]; 11] = [
    ["substring(v, 'a|ab')", "ab", "a", "ab"],
    ["regexp_replace(v, 'a|ab', 'x', 'g')", "abab", "xbxb", "xx"],
    [r"v ~ '\d'", "٣", "true", "false"],
    [r"v ~ any (array['\d'])", "٣", "true", "false"],
    ["upper(v)", "ᾳ", "ᾳ", "ᾼ"],
    ["initcap(v)", "ᾳB", "ᾳb", "ᾼb"],
    ["host(v::inet)", "::1.2.3.4", "::102:304", "::1.2.3.4"],
    ["v::inet", "::1.2.3.4", "::102:304/128", "::1.2.3.4/128"],
    [
        "v::inet || ''",
        "::1.2.3.4",
        "::102:304/128",
        "::1.2.3.4/128",
    ],
    [
        "date_part('hour', to_timestamp(v::float8) at time zone 'MSK')",
        "1356998400",
        "3",
        "4",
    ],
    ["date_part(v, interval '1:00 1.5 days')", "hour", "13", "1"],
];

#[test]
fn legacy_index_answers_no_query_until_it_is_rebuilt() {
    for [expr, value, legacy, current] in CHANGED {
        let member = Member::new();
        let session = &mut member.connect();
        member.run(session, &format!("create table t (v text, g text generated always as (({expr})::text) stored); create unique index i on t ((({expr})::text))"));
        patch_descriptors(&member, "pg_oid.rules_2", "");
        patch_descriptors(&member, "/*2*/", "");
        let insert = format!("insert into t values ('{value}')");
        let select = format!("select g from t where ({expr})::text = '{current}'");
        for is_rebuilt in [false, true] {
            member.run(session, &format!("delete from t; {insert}"));
            assert_eq!(member.query(session, &insert), "23505", "{expr}");
            assert_eq!(member.query(session, &select), legacy, "{expr}");
            let plan = member.query(session, &format!("explain {select}"));
            assert_eq!(plan.contains("using i"), is_rebuilt, "{expr}: {plan}");
            member.sweep();
            assert_eq!(member.query(session, &select), legacy, "{expr}");
        }
    }
}

#[test]
fn legacy_index_with_duplicates_under_the_current_rules_stays() {
    let member = Member::new();
    let session = &mut member.connect();
    member.run(
        session,
        r"create table t (n int, v text); create unique index i on t (n) where v !~ '\d'",
    );
    patch_descriptors(&member, "pg_oid.rules_2", "");
    member.run(session, "insert into t values (1, 'a'), (1, '٣')");
    member.sweep();
    for (text, answer) in [
        ("select indexname from pg_indexes", "i"),
        (r"select count(*) from t where n = 1 and v !~ '\d'", "2"),
        (
            r"insert into t values (1, 'b') on conflict (n) where v !~ '\d' do nothing",
            "INSERT 0 0",
        ),
        ("reindex index i", "23505"),
    ] {
        assert_eq!(member.query(session, text), answer, "{text}");
    }
}

#[test]
fn legacy_syntax_keeps_working_in_checks_indexes_and_views() {
    for pattern in ["(?i:a)", "(?P<n>A)", r"\x{41}", "A{1,300}", "A++"] {
        let member = Member::new();
        let session = &mut member.connect();
        member.run(session, "create table t (v varchar(5) check (v ~ 'placeholder')); create index on t (v) where v ~ 'placeholder'; create view w as select 'A' ~ 'placeholder'");
        let literal = format!("'{pattern}'");
        for (from, to) in [
            ("/*2*/", ""),
            ("pg_oid.rules_2", ""),
            ("'placeholder'", &literal),
            ("'placeholder'", &literal),
        ] {
            patch_descriptors(&member, from, to);
        }
        member.sweep();
        member.run(session, "insert into t values ('A'); alter table t alter v type text; reindex table t; table pg_indexes");
        assert_eq!(member.query(session, "insert into t values ('b')"), "23514");
        assert_eq!(member.query(session, "table w"), "t");
    }
}

#[test]
fn new_check_keeps_the_current_rules_after_a_rename() {
    let member = Member::new();
    let session = &mut member.connect();
    member.run(
        session,
        r"create table t (v text check (v ~ '\d')); alter table t rename v to w",
    );
    assert_eq!(member.query(session, "insert into t values ('٣')"), "23514");
}

#[test]
fn rename_of_a_label_is_refused_while_a_literal_holds_it_as_text() {
    let member = Member::new();
    let session = &mut member.connect();
    member.run(
        session,
        "create type e as enum ('a'); create type w as (e e); create table t (w w default '(a)')",
    );
    let oid =
        |session: &mut _, name| member.query(session, &format!("select '{name}'::regtype::oid"));
    let constant = format!("ROW(pg_oid.\"{}\"(0))", oid(session, "e"));
    patch_descriptors(&member, &constant, "'(a)'");
    let rename = "alter type e rename value 'a' to 'b'";
    assert_eq!(member.query(session, rename), "0A000");
    member.run(
        session,
        &format!("alter table t alter w set default '(a)'; {rename}"),
    );
    assert_eq!(
        member.query(session, "insert into t default values returning w"),
        "(b)"
    );
}

#[test]
fn index_that_passes_no_collation_to_its_function_keeps_its_keys() {
    let member = Member::new();
    let session = &mut member.connect();
    member.run(session, "create function lo(x text) returns text language sql immutable as 'select lower(x)'; create table t (v text collate \"C\");
        create unique index on t (lo(v)); set enable_seqscan = off");
    patch_descriptors(&member, "pg_oid_collated", "pg_oid");
    member.run(session, "insert into t values ('É')");
    assert_eq!(member.query(session, "insert into t values ('é')"), "23505");
    assert_eq!(
        member.query(session, "select v from t where lo(v) = 'É'"),
        "É"
    );
}
