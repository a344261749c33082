//! What the catalog reports about users, their privileges, and other databases.

use flotilla_sql::{Access, Session, Startup};
use flotilla_sql_store::StoreErrorKind;
use flotilla_sql_store::accounts::Account;
use std::sync::Arc;

use crate::harness::Member;

/// A member with users of another front end.
fn with_users() -> Member {
    let member = Member::new();
    member.store.edit_accounts(|all| {
        let user = |name: &str| Account {
            name: name.to_owned(),
            is_root: name == "admin",
            has_roles: true,
            ..Account::default()
        };
        all.users = ["admin", "reader", "stranger", "writer"].map(user).into();
        all.permissions = Some(Arc::new(|user, database| {
            (
                matches!(
                    (user, database),
                    ("reader" | "writer", "postgres") | ("stranger", "other")
                ),
                user == "writer",
            )
        }));
    });
    member
}

fn log_in(
    member: &Member,
    user: &str,
    database: &str,
    access: Access,
) -> Result<Session, &'static str> {
    let startup = Startup {
        user,
        database,
        process_id: 2,
        access,
        settings: &[],
    };
    member
        .finish(member.engine.log_in(startup))
        .map_err(|error| error.code)
}

/// Each line is a statement, ` -> `, and its result.
#[track_caller]
fn expect(member: &Member, session: &mut Session, lines: &str) {
    for (text, result) in lines.lines().map(|line| line.split_once(" -> ").unwrap()) {
        assert_eq!(member.query(session, text), result, "{text}");
    }
}

#[test]
fn each_privilege_belongs_to_the_users_whose_access_grants_it() {
    let member = with_users();
    let mut session = member.connect();
    member.run(&mut session, "create database other");
    member.run(&mut session, "create table t (id serial)");
    for (function, arguments, expected) in [
        (
            "has_table_privilege",
            "'t', 'insert, select'",
            "admin, reader, writer",
        ),
        ("has_table_privilege", "'t', 'DELETE'", "admin, writer"),
        (
            "has_table_privilege",
            "'t', 'select with grant option'",
            "admin",
        ),
        ("has_table_privilege", "'pg_class', 'update'", "admin"),
        ("has_any_column_privilege", "'t', 'update'", "admin, writer"),
        (
            "has_column_privilege",
            "'t', 'id', 'select'",
            "admin, reader, writer",
        ),
        (
            "has_sequence_privilege",
            "'t_id_seq', 'usage'",
            "admin, writer",
        ),
        (
            "has_schema_privilege",
            "'public', 'create'",
            "admin, writer",
        ),
        ("has_schema_privilege", "'pg_catalog', 'create'", "admin"),
        (
            "has_database_privilege",
            "'other', 'connect'",
            "admin, stranger",
        ),
        ("pg_has_role", "'reader', 'member'", "admin, reader"),
    ] {
        for user in ["rolname", "oid"] {
            let text = format!(
                "select oid::regrole from pg_roles where oid > 16383 and {function}({user}, {arguments}) order by rolname"
            );
            assert_eq!(member.query(&mut session, &text), expected, "{text}");
        }
    }

    let mut session = log_in(&member, "reader", "postgres", Access::Read).unwrap();
    for (call, expected) in [
        ("has_table_privilege(current_user, 't', 'select')", "t"),
        ("has_table_privilege('t', 'insert')", "f"),
        ("has_table_privilege('writer', 't', 'insert')", "42501"),
        ("has_table_privilege('nobody', 't', 'insert')", "42501"),
        ("pg_database_size('other')", "42501"),
    ] {
        assert_eq!(
            member.query(&mut session, &format!("select {call}")),
            expected,
            "{call}"
        );
    }
}

#[test]
fn every_database_has_a_size_before_the_first_write() {
    let member = Member::new();
    let mut session = member.connect();
    assert_eq!(
        member.query(&mut session, "select pg_database_size('postgres')"),
        "0"
    );
    member.run(&mut session, "create database other");
    let sizes =
        "select count(pg_database_size(datname)), count(pg_database_size(oid)) from pg_database";
    assert_eq!(member.query(&mut session, sizes), "4 | 4");
}

#[test]
fn users_of_other_front_ends_have_exactly_the_rights_of_their_permissions() {
    let member = with_users();
    let mut root = member.connect();
    member.run(&mut root, "create table t (id serial); create role boss createrole; create function f() returns int security definer return 1");
    assert_eq!(
        log_in(&member, "stranger", "postgres", Access::None).err(),
        Some("42501")
    );
    let mut writer = log_in(&member, "writer", "postgres", Access::Write).unwrap();
    expect(&member, &mut writer, "alter table t add v text; create table own (); create view w as table t; insert into t default values -> INSERT 0 1
         select tableowner from pg_tables where tablename = 'own' -> writer
         create or replace function f() returns int security definer return 2 -> 42501
         create function g() returns int security definer return 1; alter function g owner to postgres -> 42501
         create role r -> 42501
         set role admin -> 42501
         drop database template1 -> 42501");
    writer.set_access(Access::Read);
    expect(
        &member,
        &mut writer,
        "insert into own default values -> 42501
         drop table own -> 42501
         create temp table u () -> 42501
         select nextval('t_id_seq') -> 42501
         select from t for update -> 42501
         notify c -> 42501",
    );
    expect(&member, &mut root, "set role boss; alter role writer password 'x' -> 42501
         set role boss; grant writer to boss -> 42501
         grant connect on database postgres to stranger; grant select on t to stranger; grant delete on t to reader -> GRANT");
    let mut stranger = log_in(&member, "stranger", "postgres", Access::None).unwrap();
    expect(
        &member,
        &mut stranger,
        "select id from t -> 1\n table own -> 42501",
    );

    // A later user of the same name is another role.
    member.store.edit_accounts(|all| all.users[3].serial = 7);
    let mut reader = log_in(&member, "reader", "postgres", Access::Read).unwrap();
    expect(
        &member,
        &mut reader,
        "select id from w -> 1
         delete from t -> DELETE 1
         select tableowner from pg_tables where tablename = 'own' -> pg_database_owner",
    );
}

#[test]
fn login_obeys_the_attributes_and_settings_of_role_and_database() {
    let member = Member::new();
    let mut root = member.connect();
    member.run(
        &mut root,
        "create user app connection limit 1; create user other; create role team",
    );
    member.run(&mut root, "create database draft owner app");
    member.run(&mut root, "revoke connect on database draft from public; alter database draft set timezone = 'Asia/Tokyo';
         alter database draft set lock_timeout = 1; alter role app set lock_timeout = 2; alter role app set my.x = 'all';
         alter role app in database draft set my.x = 'one'");
    member.run(&mut root, "alter database draft rename to shop");
    let mut app = log_in(&member, "app", "shop", Access::None).unwrap();
    for (user, code) in [("app", "53300"), ("other", "42501"), ("team", "28000")] {
        assert_eq!(
            log_in(&member, user, "shop", Access::Root).err(),
            Some(code)
        );
    }
    expect(&member, &mut app, "reset all; select current_setting('timezone'), current_setting('lock_timeout'), current_setting('my.x') -> Asia/Tokyo | 2ms | one
         create table t (); grant select on t to team -> GRANT
         set session authorization postgres -> 42501
         create database mine -> 42501");
    expect(
        &member,
        &mut root,
        "drop role team -> 2BP01
         alter role app rename to seller -> ALTER ROLE",
    );
    expect(
        &member,
        &mut app,
        "select current_user, count(*) from t -> seller | 0",
    );
    drop(app);
    expect(
        &member,
        &mut root,
        "drop database shop -> DROP DATABASE\n drop role team, seller -> DROP ROLE",
    );
}

#[test]
fn changes_of_roles_commit_with_their_transaction_or_not_at_all() {
    let member = Member::new();
    let (mut first, mut second) = (member.connect(), member.connect());
    member.run(&mut first, "create table t (); create role old");
    member.run(
        &mut first,
        "begin; create role fresh; grant select on t to fresh; drop role old",
    );
    member.store.fail_commit(0, StoreErrorKind::NoSpace);
    expect(
        &member,
        &mut first,
        "commit -> 53100\n select rolname from pg_roles where oid > 16383 -> old",
    );
    member.run(&mut first, "begin; alter role old login; drop table t");
    member.run(&mut second, "alter role old createdb");
    expect(
        &member,
        &mut first,
        "commit -> 40001\n select count(*) from t -> 0",
    );
}

#[test]
fn cached_lookups_and_names_by_oid_need_their_privileges() {
    let member = Member::new();
    let mut root = member.connect();
    member.run(&mut root, "create user app; create schema s; create table s.t (id int primary key); insert into s.t values (1);
         create function s.f() returns int return 1; grant usage on schema s to app; grant select on s.t to app");
    let mut app = log_in(&member, "app", "postgres", Access::None).unwrap();
    let [table, function] = ["'s.t'::regclass", "'s.f'::regproc"]
        .map(|name| member.query(&mut root, &format!("select {name}::oid")));
    let texts = [
        "select id from s.t where id = 1".to_owned(),
        format!("table pg_oid.\"{table}\""),
        format!("select pg_oid.\"{function}\".f()"),
    ];
    for expected in ["1", "42501"] {
        for text in texts.iter().chain(&texts) {
            assert_eq!(member.query(&mut app, text), expected, "{text}");
        }
        member.run(&mut root, "revoke usage on schema s from app");
    }
}

#[test]
fn a_role_is_not_dropped_while_a_transaction_gives_it_something() {
    let member = Member::new();
    let [mut giver, mut dropper] = [(); 2].map(|()| member.connect());
    member.run(&mut dropper, "create table t (); create user al; grant all on schema public to public; set lock_timeout = 50");
    for gift in [
        "set local role al; create table u ()",
        "alter table t owner to al",
        "grant select on t to al",
    ] {
        member.run(&mut giver, &format!("begin; {gift}"));
        assert_eq!(
            member.query(&mut dropper, "drop role al"),
            "55P03",
            "{gift}"
        );
        member.run(&mut giver, "rollback");
    }
    member.run(&mut dropper, "drop role al");
}

/// Each case has a query, a change after the snapshot, and the query's result in a transaction of that time and in one that imports it.
#[test]
fn old_snapshot_has_the_privileges_of_the_present() {
    #[rustfmt::skip]
    let cases = [
        ("select a from t", "create table other (); revoke all on v from app", "1", "1"),
        ("select a from t", "update t set a = 2; create index on t (a)", "1", "1"),
        ("select a from t", "revoke all on t from app", "42501", "42501"),
        ("select b from t", "revoke all on t from app; grant select (a) on t to app", "42501", "42501"),
        ("select a from t", "revoke all on t from app; grant select (a) on t to app", "1", "1"),
        ("select a from t", "revoke usage on schema public from public", "42P01", "42P01"),
        ("select has_table_privilege('t', 'select')", "revoke all on t from app", "f", "f"),
        ("copy t to stdout", "revoke all on t from app", "42501", "42501"),
        ("select a from t", "create schema closed; alter table t set schema closed", "42501", "42501"),
        ("select a from own", "alter table own owner to nobody", "42501", "42501"),
        ("select a from v", "revoke all on v from app", "42501", "42501"),
        ("select a from v", "alter view v owner to nobody", "42501", "42501"),
        ("select f()", "revoke all on function f from public", "42501", "42501"),
        ("select a from hidden", "grant select on hidden to app", "1", "1"),
        ("select a from t", "alter table t drop b", "1", "42501"),
        // What is gone grants nothing, except to its owner.
        ("select a from t", "revoke all on t from app; drop table t cascade", "42P01", "42P01"),
        ("select a from v", "revoke all on v from app; drop view v", "42P01", "42P01"),
        ("select f()", "revoke all on function f from public; drop function f", "42883", "42883"),
        ("select a from own", "drop table own", "1", "42P01"),
        // An old definition does not get its owner's rights.
        ("select a from v", "create or replace view v as select a from t where false", "40001", "42501"),
        ("select f()", "create or replace function f() returns int security definer return 0", "40001", "42501"),
        ("select f()", "alter function f security invoker", "40001", "42501"),
        ("select f()", "alter function f set search_path = ''", "40001", "42501"),
        ("select f()", "alter function f owner to nobody", "42501", "42501"),
        ("select f()", "comment on function f is 'x'; grant all on function f to nobody", "1", "1"),
        ("select plain()", "create or replace function plain() returns int return 0", "1", "42501"),
        ("select around()", "create or replace function plain() returns int return 0", "40001", "40001"),
        ("select ddl(), f()", "alter function f security invoker", "40001", "25006"),
        ("select undone(), f()", "alter function f security invoker", "40001", "42501"),
        ("insert into fires values (1)", "alter function fire security invoker", "40001", "25006"),
        // A new privilege does not reach what was removed before it was granted.
        ("select b from hidden", "alter table hidden drop b; grant select on hidden to app", "42501", "42501"),
    ];
    for (text, change, own, imported) in cases {
        let member = Member::new();
        let mut root = member.connect();
        member.run(&mut root, "create user app; create user nobody; create table t as select 1 a, 1 b; create table hidden as table t;
            create table own as table t; alter table own owner to app; create view v as select a from t; grant select on t, v to app;
            create function f() returns int security definer return (select a from hidden);
            create function plain() returns int return 1; create function around() returns int security definer return plain();
            create function ddl() returns int language plpgsql as 'begin create temp table x () on commit drop; return 1; end';
            create function undone() returns int language plpgsql as 'begin perform ddl(); perform 1 from t; raise division_by_zero; exception when others then return 1; end';
            create function fire() returns trigger security definer language plpgsql as 'begin return new; end';
            create table fires (a int); grant insert on fires to app; create trigger fire before insert on fires for each row execute function fire()");
        let [mut early, mut late] =
            [(); 2].map(|()| log_in(&member, "app", "postgres", Access::None).unwrap());
        let begin = "begin isolation level repeatable read";
        // This also caches a plan.
        member.query(&mut early, text);
        member.run(&mut early, begin);
        let snapshot = member.query(&mut early, "select pg_export_snapshot()");
        member.run(&mut root, change);
        member.run(
            &mut late,
            &format!("{begin}; set transaction snapshot '{snapshot}'"),
        );
        let found = [&mut early, &mut late].map(|session| member.query(session, text));
        assert_eq!(found, [own, imported], "{change}; {text}");
    }
}

#[test]
fn transaction_with_an_old_snapshot_uses_its_own_objects_and_sees_each_revocation() {
    let member = Member::new();
    let mut root = member.connect();
    member.run(&mut root, "create user app; grant all on schema public to app; create table t as select 1 a; grant all on t to app");
    let mut app = log_in(&member, "app", "postgres", Access::None).unwrap();
    member.run(&mut app, "begin isolation level repeatable read; create table own as table t; create temp table tmp as table t");
    for (change, expected) in [
        ("create table other ()", "1"),
        ("revoke all on t from app", "42501"),
        ("grant select on t to app", "1"),
    ] {
        member.run(&mut root, change);
        member.run(&mut app, "savepoint p");
        assert_eq!(
            member.query(&mut app, "select a from own natural join tmp"),
            "1"
        );
        assert_eq!(member.query(&mut app, "table t"), expected, "{change}");
        member.run(&mut app, "rollback to p");
    }
}

#[test]
fn definer_of_a_transaction_with_an_old_snapshot_runs_in_that_transaction() {
    let member = Member::new();
    let (mut root, mut other) = (member.connect(), member.connect());
    member.run(
        &mut root,
        "create user app; begin isolation level repeatable read; select 1",
    );
    member.run(&mut other, "create table other ()");
    member.run(
        &mut root,
        "create table t as select 1 a; create view v as table t; grant select on v to app;
        create function f() returns int security definer return (table t); set role app",
    );
    assert_eq!(member.query(&mut root, "select a + f() from v"), "2");
}

#[test]
fn only_a_superuser_imports_a_snapshot_whose_transaction_has_ended() {
    let member = Member::new();
    let mut root = member.connect();
    member.run(
        &mut root,
        "create user app; create table t as select 1 a; grant select on t to app",
    );
    member.run(&mut root, "create database other");
    let [mut exporter, mut app] =
        [(); 2].map(|()| log_in(&member, "app", "postgres", Access::None).unwrap());
    let import = |session: &mut Session, snapshot: &str| {
        let begin = "begin isolation level repeatable read";
        let text = format!("{begin}; set transaction snapshot '{snapshot}'; table t");
        let result = member.query(session, &text);
        member.run(session, "rollback");
        result
    };
    let export = "begin; select pg_export_snapshot()";
    for end in ["commit", "rollback"] {
        let snapshot = member.query(&mut exporter, export);
        assert_eq!(import(&mut app, &snapshot), "1");
        let earlier = u64::from_str_radix(&snapshot, 16).unwrap() - 1;
        assert_eq!(import(&mut app, &format!("{earlier:X}")), "22023");
        member.run(&mut exporter, end);
        assert_eq!(import(&mut app, &snapshot), "22023");
        assert_eq!(import(&mut root, &snapshot), "1");
    }
    let snapshot = member.query(&mut exporter, export);
    drop(exporter);
    assert_eq!(import(&mut app, &snapshot), "22023");
    let mut elsewhere = member.connect_to("other");
    let snapshot = member.query(&mut elsewhere, export);
    assert_eq!(import(&mut app, &snapshot), "22023");
}
