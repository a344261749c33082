//! The calls of the extended protocol, permissions, and the limits of a session.

use std::pin::pin;

use flotilla_sql::{Access, Limits, Progress, Session, Status};
use flotilla_sql_types::{Result, Type, Value};
use futures_lite::future::{block_on, poll_once};

use crate::harness::{Member, Transcript, query};

fn with_table() -> (Member, Session) {
    let member = Member::new();
    let mut session = member.connect();
    member.run(
        &mut session,
        "create table t (id int primary key, v text); insert into t select generate_series(1, 5)",
    );
    (member, session)
}

fn execute(
    session: &mut Session,
    statement: &str,
    values: &[i64],
    is_last: bool,
) -> Result<Vec<String>> {
    let mut client = Transcript::default();
    session.bind(
        "",
        statement,
        values.iter().copied().map(Value::Int).collect(),
    )?;
    let result = block_on(session.execute("", 0, is_last, &mut client));
    if result.is_err() {
        block_on(session.fail());
    }
    result.map(|_| client.lines)
}

#[test]
fn parse_infers_parameter_types_and_runs_nothing() {
    let (member, mut session) = with_table();
    for (text, oids, types) in [
        (
            "insert into t values ($1, $2) returning v",
            &[][..],
            &[Type::INT4, Type::TEXT][..],
        ),
        (
            "update t set v = $2 where id = $1",
            &[21, 0],
            &[Type::INT2, Type::TEXT],
        ),
        ("select id from t limit $1", &[705], &[Type::INT8]),
        ("", &[], &[]),
    ] {
        block_on(session.parse("", text, oids)).unwrap();
        assert_eq!(session.statement("").unwrap().parameters, types, "{text}");
    }
    for (text, code) in [
        ("select $2", "42P18"),
        ("select 1; select 2", "42601"),
        ("select nope", "42703"),
    ] {
        assert_eq!(
            block_on(session.parse("", text, &[])).unwrap_err().code,
            code
        );
        assert_eq!(session.statement("").unwrap_err().code, "26000");
    }
    assert_eq!(member.query(&mut session, "select count(*) from t"), "5");
}

#[test]
fn statements_before_sync_are_one_transaction() {
    let (member, mut session) = with_table();
    let mut other = member.connect();
    block_on(session.parse("add", "insert into t values ($1)", &[])).unwrap();
    assert_eq!(
        execute(&mut session, "add", &[6], false).unwrap(),
        ["INSERT 0 1"]
    );
    assert_eq!(
        execute(&mut session, "add", &[1], true).unwrap_err().code,
        "23505"
    );
    execute(&mut session, "add", &[7], false).unwrap();
    assert_eq!(
        member.query(&mut other, "select max(id), count(*) from t"),
        "5 | 5"
    );
    block_on(session.sync(&mut Transcript::default())).unwrap();
    assert_eq!(
        member.query(&mut other, "select max(id), count(*) from t"),
        "7 | 6"
    );
}

#[test]
fn suspended_portal_keeps_its_view_and_ends_with_the_transaction() {
    let (member, mut session) = with_table();
    member.run(&mut session, "begin");
    block_on(session.parse("q", "select id from t where id > $1 order by id", &[])).unwrap();
    session.bind("p", "q", vec![Value::Int(1)]).unwrap();
    let mut client = Transcript::default();
    assert_eq!(
        block_on(session.execute("p", 3, true, &mut client)),
        Ok(Progress::Suspended)
    );
    member.run(&mut session, "delete from t");
    assert_eq!(
        block_on(session.execute("p", 3, true, &mut client)),
        Ok(Progress::Complete)
    );
    assert_eq!(client.lines, ["2", "3", "4", "5", "SELECT 1"]);
    member.run(&mut session, "commit");
    assert!(!session.has_portal("p"));
}

#[test]
fn prepared_statement_follows_a_change_of_schema_by_another_session() {
    let (member, mut session) = with_table();
    let mut other = member.connect();
    block_on(session.parse("set", "update t set v = 'x' where id = $1", &[])).unwrap();
    block_on(session.parse("all", "select * from t", &[])).unwrap();
    member.run(
        &mut other,
        "create unique index on t (v); alter table t add column w int",
    );
    assert_eq!(
        execute(&mut session, "set", &[1], true).unwrap(),
        ["UPDATE 1"]
    );
    assert_eq!(
        execute(&mut session, "set", &[2], true).unwrap_err().code,
        "23505"
    );
    let error = execute(&mut session, "all", &[], true).unwrap_err();
    assert_eq!(
        (error.code, error.routine),
        ("0A000", Some("RevalidateCachedQuery"))
    );
    member.run(&mut other, "drop table t");
    assert_eq!(
        execute(&mut session, "set", &[1], true).unwrap_err().code,
        "42P01"
    );
}

#[test]
fn point_update_reads_one_key() {
    let (member, mut session) = with_table();
    member.run(&mut session, "select from t");
    let before = member.store.counts().keys_read;
    member.run(&mut session, "update t set v = 'x' where id = 3");
    assert_eq!(member.store.counts().keys_read - before, 1);
}

#[test]
fn user_without_write_permission_can_neither_write_nor_block() {
    let (member, mut session) = with_table();
    member.run(&mut session, "create sequence s");
    session.set_access(Access::Read);
    assert_eq!(
        member.query(&mut session, "listen c; select count(*) from t"),
        "5"
    );
    for text in [
        "insert into t values (9)",
        "update t set v = 'x' where id = 1",
        "delete from t",
        "select * from t for share",
        "begin; lock t",
        "select pg_advisory_lock(1)",
        "select nextval('s')",
        "select setval('s', 5)",
        "notify c",
        "truncate t",
        "drop table t",
        "create table u ()",
        "create index on t (v)",
        "alter table t add column w int",
        "alter table t split at values (3)",
        "copy t from stdin",
        "create database d",
    ] {
        assert_eq!(member.query(&mut session, text), "42501", "{text}");
        member.run(&mut session, "rollback");
    }
    session.set_access(Access::None);
    for text in [
        "select * from t",
        "copy t to stdout",
        "listen d",
        "explain select * from t",
    ] {
        assert_eq!(member.query(&mut session, text), "42501", "{text}");
    }
    assert_eq!(
        block_on(session.parse("", "select * from t", &[]))
            .unwrap_err()
            .code,
        "42501"
    );
}

#[test]
fn cancel_ends_a_wait_and_a_dropped_session_frees_its_locks() {
    let (member, mut holder) = with_table();
    let mut waiter = member.connect();
    member.run(
        &mut holder,
        "begin; delete from t; select pg_advisory_lock(1)",
    );
    member.run(&mut waiter, "begin");
    let cancel = waiter.cancel();
    {
        let mut waiting = pin!(query(&mut waiter, "delete from t"));
        assert_eq!(block_on(poll_once(waiting.as_mut())), None);
        cancel.cancel();
        assert_eq!(member.finish(waiting), "57014");
    }
    assert_eq!(waiter.status(), Status::Failed);
    drop(holder);
    assert_eq!(
        member.query(
            &mut waiter,
            "rollback; select pg_advisory_lock(1); delete from t"
        ),
        "DELETE 5"
    );
}

#[test]
fn session_past_a_limit_gets_its_code_and_continues() {
    let mut limits = Limits::default();
    limits.session_bytes = 1 << 20;
    let member = Member::with_limits(limits);
    let mut session = member.connect();
    member.run(
        &mut session,
        "create table t (v text); insert into t values ('')",
    );
    for (text, code) in [
        (
            "insert into t select repeat('x', 100000) from generate_series(1, 20) returning v",
            "53200",
        ),
        (
            "declare c cursor with hold for select generate_series(1, 100000)",
            "53200",
        ),
        (
            "insert into t select repeat('x', 1000000) from generate_series(1, 20)",
            "53200",
        ),
    ] {
        assert_eq!(member.query(&mut session, text), code, "{text}");
    }
    let refused =
        (0..20_000).position(|n| block_on(session.parse(&format!("s{n}"), "begin", &[])).is_err());
    assert_eq!(refused, Some(10_000));
    assert_eq!(
        member.query(
            &mut session,
            "deallocate all; prepare p as select count(*) from t; execute p"
        ),
        "1"
    );
}

#[test]
fn changed_settings_are_reported_once() {
    let (member, mut session) = with_table();
    assert!(
        session
            .changed_settings()
            .contains(&("client_encoding", "UTF8".to_owned()))
    );
    member.run(
        &mut session,
        "begin; set timezone = 'Asia/Tokyo'; set lock_timeout = 5",
    );
    assert_eq!(
        session.changed_settings(),
        [("TimeZone", "Asia/Tokyo".to_owned())]
    );
    assert_eq!(session.changed_settings(), []);
    member.run(&mut session, "rollback");
    assert_eq!(session.changed_settings(), [("TimeZone", "UTC".to_owned())]);
}

#[test]
fn repeated_unnamed_statement_follows_the_schema_and_the_clock() {
    let (member, mut session) = with_table();
    let mut run = |text: &str| {
        block_on(session.parse("", text, &[])).unwrap();
        execute(&mut session, "", &[], true).unwrap()
    };
    let (row, time) = ("select * from t where id = 1", "select 'now'::timestamp");
    let (first, earlier) = (run(row), run(time));
    assert_eq!(run(row), first);
    member.store.pass(std::time::Duration::from_secs(1));
    assert_ne!(run(time), earlier);
    member.run(&mut member.connect(), "alter table t add w int default 7");
    assert!(run(row).contains(&"1 | NULL | 7".to_owned()));
}

#[test]
fn composite_parameters_and_results_have_a_binary_form_that_names_domains() {
    use flotilla_sql_types::{composite, from_binary, from_text};
    let (member, mut session) = with_table();
    member.run(&mut session, "create domain d as int check (value > 0); create type c as (a d, b d[], v text); create table u (c c primary key)");
    block_on(session.parse("put", "insert into u values ($1)", &[])).unwrap();
    let ty = session.statement("put").unwrap().parameters[0];
    let domain: u32 = member
        .query(&mut session, "select 'd'::regtype::oid")
        .parse()
        .unwrap();
    for (text, expected) in [("(1,{2},)", Ok(())), ("(1,{0},x)", Err("23514"))] {
        let mut bytes = Vec::new();
        composite::write_binary(
            ty,
            &from_text(ty, text, session.context()).unwrap(),
            session.context(),
            &mut bytes,
        );
        assert_eq!([&bytes[4..8], &bytes[32..36]], [domain.to_be_bytes(); 2]);
        session
            .bind("", "put", vec![from_binary(ty, &bytes).unwrap()])
            .unwrap();
        let result = block_on(session.execute("", 0, true, &mut Transcript::default()));
        assert_eq!(result.map(drop).map_err(|error| error.code), expected);
    }
    block_on(session.fail());
    assert_eq!(member.query(&mut session, "table u"), "(1,{2},)");

    block_on(session.parse("get", "select (c).a, (c).b from u", &[])).unwrap();
    let columns = session.statement("get").unwrap().columns.clone().unwrap();
    let array = member.query(&mut session, "select 'd[]'::regtype::oid");
    assert_eq!(columns[0].wire_type(), (23, -1));
    assert_eq!(columns[1].wire_type().0.to_string(), array);
    assert_eq!(columns[1].element_domain(), Some(domain));
}
