//! Routines and triggers under restarts, deep recursion, cancels and limits. The scripts `routine_*` have their results.

mod target;

use std::pin::pin;

use flotilla_sql::Limits;
use flotilla_sql_types::{Type, Value};
use futures_lite::future::{block_on, poll_once};

use crate::harness::{Member, Transcript, query};

const AUDITED: &str = "create table t (id int primary key, n int); insert into t values (1, 0), (2, 0); create table log (entry text);
    create function audit() returns trigger language plpgsql as
        'begin insert into log values (tg_name); raise notice ''fired''; return new; end';";
const LOG: &str = "select entry || count(*) from log group by entry order by 1";

#[test]
fn restarted_statement_leaves_no_effect_of_its_triggers() {
    // The second part of the statement restarts it, after the first has fired or queued each kind of trigger.
    let update = "with first as (update t set n = 1 where id = 1) update t set n = 1 where id > 1";
    for statement in [
        update,
        &format!("do 'begin {update}; exception when others then null; end'"),
    ] {
        let member = Member::new();
        let (mut a, mut b, mut client) =
            (member.connect(), member.connect(), Transcript::default());
        member.run(&mut a, AUDITED);
        member.run(&mut a, "create trigger b before update of n on t for each row execute function audit();
            create trigger s before update of n on t execute function audit();
            create trigger a after update of n on t for each row execute function audit();
            create constraint trigger d after update of n on t initially deferred for each row execute function audit()");
        member.run(&mut a, "begin; update t set id = 3 where id = 2");
        {
            let mut waiting = pin!(b.simple(statement, &mut client));
            assert!(block_on(poll_once(waiting.as_mut())).is_none());
            member.run(&mut a, "commit");
            member.finish(waiting).unwrap();
        }
        assert_eq!(member.query(&mut a, LOG), "a2, b2, d2, s1");
        assert_eq!(
            client
                .lines
                .iter()
                .filter(|line| line.ends_with("fired"))
                .count(),
            7
        );
    }
}

#[test]
fn writer_that_waits_for_a_new_trigger_fires_it() {
    let member = Member::new();
    let (mut a, mut b) = (member.connect(), member.connect());
    member.run(&mut a, AUDITED);
    member.run(
        &mut a,
        "begin; create trigger a after insert on t for each row execute function audit()",
    );
    let mut waiting = pin!(query(&mut b, "insert into t values (3, 0)"));
    assert_eq!(block_on(poll_once(waiting.as_mut())), None);
    member.run(&mut a, "commit");
    assert_eq!(member.finish(waiting), "INSERT 0 1");
    assert_eq!(member.query(&mut a, LOG), "a1");
}

#[test]
fn block_that_has_committed_is_not_retried() {
    let member = Member::new();
    let mut session = member.connect();
    member.run(&mut session, AUDITED);
    let block =
        "do 'begin insert into log values (''x''); commit; raise serialization_failure; end'";
    assert_eq!(member.query(&mut session, block), "40001");
    assert_eq!(member.query(&mut session, LOG), "x1");
}

#[test]
fn recursion_needs_little_stack_and_ends_at_its_limit() {
    let run = || {
        let member = Member::new();
        let mut session = member.connect();
        member.run(&mut session, "create function down(n int) returns int language sql as 'select case n when 0 then 0 else (select down(n - 1)) + 1 end';
            create table t (n int); create function again() returns trigger language plpgsql as 'begin insert into t values (1); return new; end';
            create trigger again before insert on t for each row execute function again();
            create function own(n int default 1) returns int return 1; create or replace function own(n int default own()) returns int return 1;
            create function asleep(n int) returns void language plpgsql as 'begin if n = 0 then perform pg_sleep(9); else perform asleep(n - 1); end if; end'");
        assert_eq!(member.query(&mut session, "select down(300)"), "300");
        let blocks = format!("do '{}{}'", "begin ".repeat(200), "end; ".repeat(200));
        let records = "do 'declare r record; begin select 1 into r; loop select r as x into r; end loop; end'";
        for text in ["insert into t values (0)", "select own()", &blocks, records] {
            assert_eq!(member.query(&mut session, text), "54001", "{text}");
        }
        // The client leaves in the middle.
        assert_eq!(
            block_on(poll_once(query(
                &mut session,
                "select pg_advisory_lock(1), asleep(300)"
            ))),
            None
        );
        drop(session);
        assert_eq!(
            member.query(&mut member.connect(), "select pg_try_advisory_lock(1)"),
            "t"
        );
    };
    std::thread::Builder::new()
        .stack_size(2 << 20)
        .spawn(run)
        .unwrap()
        .join()
        .unwrap();
}

#[test]
fn cancel_ends_every_loop_whatever_it_catches() {
    let member = Member::new();
    let mut session = member.connect();
    for body in [
        "loop end loop",
        "while true loop perform 1; end loop",
        "loop begin loop end loop; exception when query_canceled or others then null; end; end loop",
        "loop begin perform 1 / 0; exception when others then null; end; end loop",
        "loop commit; end loop",
        "perform from generate_series(1, 1e15)",
    ] {
        let block = format!("do 'begin perform pg_cancel_backend(pg_backend_pid()); {body}; end'");
        assert_eq!(member.query(&mut session, &block), "57014", "{body}");
    }
}

#[test]
fn variables_count_as_memory_and_results_and_events_spill() {
    let mut limits = Limits::default();
    (limits.session_bytes, limits.large_keys) = (2 << 20, Some(3));
    let member = Member::spilling(limits, || Ok(Box::new(tempfile::tempfile()?)));
    let mut session = member.connect();
    member.run(&mut session, "create table t (v text); create sequence fired;
        create function wide() returns setof text language plpgsql as 'begin for i in 1..300 loop return next repeat(''x'', 10000); end loop; end';
        create function count_it() returns trigger language plpgsql as 'begin perform nextval(''fired''); return null; end';
        create trigger a after insert on t referencing new table as added for each row execute function count_it()");
    assert_eq!(
        member.query(
            &mut session,
            "begin; insert into t select wide(); select currval('fired')"
        ),
        "300"
    );
    let grows = "do 'declare a text[] := array(select null::text from generate_series(1, 9000)); begin for i in 1..9000 loop a[i] := repeat(i::text, 200); end loop; end'";
    assert_eq!(member.query(&mut session, grows), "53200");
    member.run(&mut session, "rollback");
    for field in ["hint", "detail", "column", "table", "schema", "constraint"] {
        let handlers = format!(
            "create function catches(n int) returns int language plpgsql as $$ begin raise 'x' using {field} = repeat('x', 100000 + n);
             exception when raise_exception then return case n when 0 then 0 else catches(n - 1) end; end $$; select catches(40)"
        );
        assert_eq!(member.query(&mut session, &handlers), "53200", "{field}");
    }
}

#[test]
fn prepared_call_describes_its_outputs_and_follows_a_new_body() {
    let member = Member::new();
    let (mut a, mut b) = (member.connect(), member.connect());
    for factor in [2, 3] {
        member.run(&mut a, &format!("create or replace procedure p(inout n bigint) language plpgsql as 'begin commit; n := n * {factor}; end'"));
        if factor == 2 {
            member.finish(b.parse("p", "call p($1)", &[])).unwrap();
        }
        let (description, mut client) = (b.statement("p").unwrap(), Transcript::default());
        assert_eq!(
            (
                description.parameters[0],
                description.columns.as_ref().unwrap()[0].ty
            ),
            (Type::INT8, Type::INT8)
        );
        b.bind("", "p", vec![Value::Int(7)]).unwrap();
        member.finish(b.execute("", 0, true, &mut client)).unwrap();
        assert_eq!(client.lines, [&(7 * factor).to_string(), "CALL"]);
    }
}

#[test]
fn damaged_body_compiles_or_is_refused() {
    let script = include_str!("../../scripts/routine_plpgsql.sql");
    let words: Vec<&str> = script.split_whitespace().chain(["é", "'", "/*"]).collect();
    let (mut valid, mut turn) = (0, 0);
    for body in script.split("$$").skip(1).step_by(2) {
        for (at, _) in body
            .match_indices([' ', ';', '('])
            .step_by(flotilla_effort::pick(23, 7, 1))
        {
            let (head, tail) = body.split_at(at);
            let rest = tail[1..].trim_start_matches(char::is_alphanumeric);
            turn += 7919;
            let word = words[turn % words.len()];
            for damaged in [
                head,
                &format!("{head}{rest}"),
                &format!("{head} {word}{rest}"),
                &format!("{head} {word}{tail}"),
            ] {
                valid += usize::from(target::run(damaged));
            }
        }
    }
    assert!(valid > 0);
}

#[test]
fn a_loop_appends_to_an_array_without_copying_it() {
    let member = Member::new();
    let mut session = member.connect();
    for step in ["a[i] := i", "a := a || i", "a := array_append(a, i)"] {
        let block = format!(
            "do 'declare a int[]; begin for i in 1..5000 loop {step}; end loop; assert a[5000] = 5000; end'"
        );
        member.run(&mut session, &block);
        let bytes = allocation_counter::measure(|| member.run(&mut session, &block)).bytes_total;
        assert!(bytes < 20 << 20, "{step}: {bytes}");
    }
}
