//! What the catalog reports about users, their privileges, and other databases.

use flotilla_sql::Access;

use crate::harness::Member;

fn permissions(user: &str, database: &str) -> Access {
    match (user, database) {
        ("admin", _) => Access::Root,
        ("writer", "postgres") => Access::Write,
        ("reader", "postgres") | ("stranger", "other") => Access::Read,
        _ => Access::None,
    }
}

#[test]
fn each_privilege_belongs_to_the_users_whose_access_grants_it() {
    let member = Member::new();
    let mut session = member.connect();
    let names = ["admin", "reader", "stranger", "writer"].map(str::to_owned);
    session.set_users(names.into(), Box::new(permissions));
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
                "select oid::regrole from pg_roles where oid <> 10 and {function}({user}, {arguments}) order by rolname"
            );
            assert_eq!(member.query(&mut session, &text), expected, "{text}");
        }
    }

    session.set_access(Access::Read);
    session.set_users(Vec::new(), Box::new(permissions));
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
