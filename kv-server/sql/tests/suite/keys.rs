//! The cost of foreign keys and upserts, and their conflicts with changes of the schema. `scripts/write_key_order.sql` has their order.

use std::io::Cursor;

use flotilla_sql::Limits;

use crate::harness::Member;
use crate::reading::measure;

#[test]
fn cascades_and_serial_inserts_share_their_calls() {
    let member = Member::new();
    let session = &mut member.connect();
    member.run(
        session,
        "create table org (id serial primary key, n serial);
         create table project (id int primary key, org int references org on delete cascade, up int references project on delete cascade);
         create table doc (id int primary key, org int references org on delete cascade, project int references project on delete cascade);
         create table pair (a int references org on delete cascade, b int references org on delete cascade, c int references org on delete set null);
         create table invoice (org int references org on delete restrict, project int references project);
         create function pass() returns trigger language plpgsql as 'begin return new; end';
         create trigger pass before insert on org for each row execute function pass();
         create trigger pass before update on pair for each row execute function pass();
         create temp table log (org int);
         create function note() returns trigger language plpgsql as 'begin insert into log values (old.org); return null; end';
         create trigger note after delete on doc for each row execute function note()",
    );
    #[rustfmt::skip]
    let cases = [
        ("insert into org select from generate_series(1, 600)", "INSERT 0 600"),
        ("insert into project select g, 601 - g, nullif(g / 2, 0) from generate_series(1, 600) g", "INSERT 0 600"),
        ("insert into doc select g, g, 601 - g from generate_series(1, 600) g", "INSERT 0 600"),
        ("insert into pair select g, 601 - g from generate_series(1, 600) g union all select null, null", "INSERT 0 601"),
        ("update pair set c = 7 where a is null", "UPDATE 1"),
        ("delete from org", "DELETE 600"),
        ("select count(*) + count(c) + (select count(*) from project) + (select count(*) from doc) from pair", "1"),
    ];
    for (text, wanted) in cases {
        let (result, _, calls) = measure(&member, session, text);
        assert_eq!(result, wanted, "{text}");
        assert!(calls < 300, "{text}: {calls} calls");
    }
}

#[test]
fn events_of_a_batch_keep_their_order_when_they_spill() {
    for member in [Member::new(), Member::with_thresholds(4)] {
        let session = &mut member.connect();
        member.run(
            session,
            "create table p (id int primary key); create table c (id int primary key, p int references p on delete cascade);
             create table log (n serial, p int);
             create function note() returns trigger language plpgsql as 'begin insert into log (p) values (old.p); return null; end';
             create trigger note after delete on c for each row execute function note();
             insert into p select generate_series(1, 50); insert into c select g, 50 - g % 50 from generate_series(1, 300) g;
             delete from p",
        );
        let text = "select count(*) from log where p = (n + 5) / 6";
        assert_eq!(member.query(session, text), "300");
    }
}

#[test]
fn insert_beside_long_rows_holds_few_of_them() {
    let mut limits = Limits::default();
    limits.session_bytes = 4 << 20;
    let member = Member::spilling(limits, || Ok(Box::new(Cursor::new(Vec::new()))));
    let session = &mut member.connect();
    member.run(
        session,
        "create table t (id int primary key, u int unique, s text)",
    );
    for id in 1..=60 {
        member.run(
            session,
            &format!("insert into t values ({id}, {id}, repeat('x', 100000))"),
        );
    }
    for order in ["g", "61 - g"] {
        let insert =
            format!("insert into t (id, u) select {order}, {order} from generate_series(1, 60) g");
        #[rustfmt::skip]
        let cases = [
            ("", "23505"),
            ("on conflict do nothing", "INSERT 0 0"),
            ("on conflict (id) do update set s = 'y' where length(t.s) <> 100000", "INSERT 0 0"),
            ("on conflict (u) do update set s = t.s where length(t.s) = 100000 and t.id = 9", "INSERT 0 1"),
        ];
        for (clause, wanted) in cases {
            let text = format!("{insert} {clause}");
            assert_eq!(member.query(session, &text), wanted, "{text}");
        }
    }
}

#[test]
fn repeatable_read_conflicts_with_changes_of_the_objects_that_it_needs() {
    #[rustfmt::skip]
    let cases = [
        ("truncate c", "delete from p"),
        ("alter table p add n int", "insert into c values (1)"),
        ("create table d (p int references p)", "delete from p"),
        ("create index on other (a)", "alter table other add b int"),
        ("create index on other (a)", "create view v as table other"),
        ("create table new ()", "create table if not exists new ()"),
        ("drop table c", "drop table p"),
    ];
    for (change, text) in cases {
        let member = Member::new();
        let (a, b) = (&mut member.connect(), &mut member.connect());
        member.run(
            a,
            "create table p (id int primary key); create table c (p int references p); create table other (a int); insert into p values (1)",
        );
        member.run(a, "begin isolation level repeatable read; table p");
        member.run(b, change);
        assert_eq!(member.query(a, text), "40001", "{text} after {change}");
    }
}

#[test]
fn reader_of_a_writing_query_fails_if_it_could_notice_the_order() {
    let member = Member::new();
    let session = &mut member.connect();
    member.run(
        session,
        "create table t (id serial); create table u (n int8, who name default current_user);
        create function f() returns trigger language plpgsql as $$ begin
            perform pg_advisory_xact_lock(1), set_config('app.id', new.id::text, true); return new; end $$;
        create trigger f before insert on t for each row execute function f()",
    );
    #[rustfmt::skip]
    let cases = [
        (1, "select currval('t_id_seq') from new", "1"),
        (2, "select max(id) - lastval() from new", "0"),
        (2, "insert into u select id from new", "INSERT 0 2"),
        (2, "select currval('t_id_seq') from new", "0A000"),
        (2, "insert into u select id from new returning lastval()", "0A000"),
        (2, "select current_setting('app.id') from new", "0A000"),
    ];
    for (rows, rest, wanted) in cases {
        let text = format!(
            "with new as (insert into t select from generate_series(1, {rows}) returning id) {rest}"
        );
        assert_eq!(member.query(session, &text), wanted, "{text}");
    }
}
