//! What only PostgreSQL has fails with 0A000. `scripts/query_values.sql` has what both lack.

use flotilla_sql::{Access, Startup};
use flotilla_sql_types::{Type, reference};

use crate::harness::Member;

#[test]
fn missing_built_in_is_unsupported() {
    let member = Member::new();
    let mut session = member.connect();
    for text in [
        "select pg_current_wal_lsn()",
        "select 'a' ~<~ 'b'::text",
        "select macaddr('a')",
        "select null::money",
        "select to_regclass('pg_config')",
        "select pg_get_functiondef('now'::regproc)",
        "select variance(1e-9000)",
        "select variance(1e70000)",
        "select timestamp 'Y2024M01D02'",
        "set quote_all_identifiers = on",
        "show SHARED_BUFFERS",
        "select current_setting('wal_buffers', true)",
        "select * from unnest(variadic array[1])",
        "select * from json_to_record(variadic '{}') as t(a int)",
    ] {
        assert_eq!(member.query(&mut session, text), "0A000", "{text}");
    }
}

#[test]
fn stored_expression_cannot_rely_on_the_collation_of_a_domain() {
    let member = Member::new();
    let mut session = member.connect();
    member.run(
        &mut session,
        "create domain d as text collate \"C\"; create table t (v text, w d)",
    );
    for (text, result) in [
        ("create index on t (lower(v::d))", "0A000"),
        ("alter table t add check (v::d ilike 'é')", "0A000"),
        ("alter table t alter v set default lower('É'::d)", "0A000"),
        ("alter table t alter w set default 'É'::d", "ALTER TABLE"),
        (
            "create index on t (lower(v::d collate \"C\"), lower(w))",
            "CREATE INDEX",
        ),
    ] {
        assert_eq!(member.query(&mut session, text), result, "{text}");
    }
}

/// `flotilla-sql-types` tests the other functions.
#[test]
fn every_signature_of_a_system_function_has_its_result_type_or_is_unsupported() {
    let member = Member::new();
    let mut session = member.connect();
    let mut resolved = 0;
    for function in reference::FUNCTIONS.iter() {
        let name = function.name;
        if !["pg_", "has_", "to_reg", "current_", "set"]
            .iter()
            .any(|prefix| name.starts_with(prefix))
            || function
                .parameters
                .iter()
                .any(|ty| Type::from_oid(ty.0).is_none())
        {
            continue;
        }
        let arguments: Vec<_> = function
            .parameters
            .iter()
            .map(|ty| format!("null::{ty}"))
            .collect();
        let text = format!("select \"{name}\"({})", arguments.join(", "));
        if let Err(error) = member.finish(session.parse("", &text, &[])) {
            assert_eq!(error.code, "0A000", "{text}");
            member.finish(session.fail());
        } else {
            let columns = session.statement("").unwrap().columns.clone().unwrap();
            let wanted = match reference::data_type(function.result).unwrap().name {
                "cstring" | "pg_lsn" => Type::TEXT,
                "xid8" => Type::INT8,
                _ => function.result,
            };
            assert_eq!(columns[0].ty, wanted, "{text}");
            resolved += 1;
        }
    }
    assert!(resolved > 100);
}

#[test]
fn setting_that_asks_for_a_log_of_statements_is_refused_everywhere() {
    let member = Member::new();
    let mut session = member.connect();
    member.run(&mut session, "create user app");
    for (name, on, off) in [
        ("log_statement", "all", "none"),
        ("log_statement", "ddl", "NONE"),
        ("log_min_error_statement", "error", "log"),
        ("log_duration", "on", "off"),
        ("log_lock_waits", "true", "false"),
        ("log_min_duration_statement", "0", "-1"),
        ("log_min_duration_sample", "1", "-1"),
    ] {
        for (value, is_refused) in [(on, true), (off, false)] {
            for text in [
                format!("set {name} = '{value}'"),
                format!("select set_config('{name}', '{value}', true)"),
                format!("alter role app set {name} = '{value}'"),
                format!("alter database postgres set {name} = '{value}'"),
                format!(
                    "create or replace function f() returns int set {name} = '{value}' return 1"
                ),
            ] {
                let result = member.query(&mut session, &text);
                assert_eq!(result == "0A000", is_refused, "{text}: {result}");
            }
            let startup = Startup {
                user: "app",
                database: "postgres",
                process_id: 2,
                access: Access::None,
                settings: &[(name.to_owned(), value.to_owned())],
            };
            let refusal = member.finish(member.engine.log_in(startup)).err();
            assert_eq!(refusal.map(|it| it.code), is_refused.then_some("0A000"));
        }
    }
}

#[test]
fn what_would_ignore_a_domain_or_the_locale_is_refused() {
    let member = Member::new();
    member.run(
        &mut member.connect(),
        "create database c template template0 locale 'C'",
    );
    let mut session = member.connect_to("c");
    member.run(
        &mut session,
        "create domain d as int check (value > 0); prepare p (int) as select $1::d",
    );
    for (text, result) in [
        ("prepare q (d) as select $1", "0A000"),
        ("prepare q (d[]) as select $1", "0A000"),
        ("execute p (0)", "23514"),
        ("create extension citext", "0A000"),
    ] {
        assert_eq!(member.query(&mut session, text), result, "{text}");
    }
}
