//! What the scripts cannot ask of PostgreSQL: our plans, our limits, and the features that we lack.

use std::pin::pin;

use flotilla_sql::{Limits, Session};
use futures_lite::future::{block_on, poll_once};

use crate::harness::{Member, query};

fn with_tables(member: &Member) -> Session {
    let mut session = member.connect();
    member.run(
        &mut session,
        "create table t (id int primary key, k int, s text, state text);
         create index by_k on t (k, s desc);
         create index by_lower on t (lower(s));
         create index waiting on t (id) where state = 'new';
         create table u (id int primary key, n int);
         insert into t values (1, 1, 'a', 'new'), (2, 1, 'b', 'new');
         insert into u values (1, 0), (2, 0)",
    );
    session
}

#[test]
fn planner_uses_indexes() {
    let member = Member::new();
    let mut session = with_tables(&member);
    let next_job =
        "select id from t where state = 'new' order by id limit 1 for update skip locked";
    let job_plan = "Limit; LockRows; Index Scan using waiting on t";
    #[rustfmt::skip]
    let cases = [
        ("select * from t where id = 1 and k = 1", "Index Scan using t_pkey on t"),
        ("select * from t where s = 'a'", "Seq Scan on t"),
        ("select * from t where lower(s) in ('a', 'b')", "Index Scan using by_lower on t"),
        ("select * from t where k = 1 order by s limit 1", "Limit; Index Scan Backward using by_k on t"),
        ("select * from t where k > 1 order by k, s", "Incremental Sort; Index Scan using by_k on t"),
        ("select * from t where (k, s) > (1, 'a')", "Index Scan using by_k on t"),
        ("select max(id) from t", "Aggregate; Append; Limit; Index Scan Backward using t_pkey on t"),
        ("select * from t join u using (id) where k = 1", "Nested Loop; Index Scan using by_k on t; Index Scan using u_pkey on u"),
        ("select * from t left join u on n = k", "Hash Left Join; Seq Scan on t; Hash; Seq Scan on u"),
        (next_job, job_plan),
        (&format!("select * from t where id = ({next_job})"), &format!("Index Scan using t_pkey on t; {job_plan}")),
        (&format!("select * from t where id in ({next_job})"), &format!("Index Scan using t_pkey on t; {job_plan}")),
        (
            &format!("with j as ({next_job}) select * from t, j where t.id = j.id"),
            &format!("Nested Loop; CTE Scan on j; {job_plan}; Index Scan using t_pkey on t"),
        ),
    ];
    for (text, expected) in cases {
        let plan = member.query(&mut session, &format!("explain (costs off) {text}"));
        let steps = plan
            .split(", ")
            .enumerate()
            .filter(|(at, line)| *at == 0 || line.contains("->  "))
            .map(|(_, line)| {
                line.trim_start_matches([' ', '-', '>'])
                    .trim_end_matches(" t_1")
            });
        assert_eq!(steps.collect::<Vec<_>>().join("; "), expected, "{text}");
    }
}

#[test]
fn locking_query_after_waiting_tests_the_changed_row_again() {
    #[rustfmt::skip]
    let cases = [
        ("select id from t where state = 'new' order by id limit 1 for update", "2"),
        ("select state from t order by id limit 1 for share", "done"),
        ("select t.id from t join u using (id) where state = 'new' for update of t", "2"),
        ("select t.id from t left join u using (id) where state = 'new' for update of t", "2"),
        ("update u set n = 1 where id = (select id from t where state = 'new' order by id limit 1 for update) returning id", "2"),
    ];
    for (text, expected) in cases {
        let member = Member::new();
        let (mut holder, mut waiter) = (with_tables(&member), member.connect());
        member.run(
            &mut holder,
            "begin; update t set state = 'done' where id = 1",
        );
        let mut waiting = pin!(query(&mut waiter, text));
        assert_eq!(block_on(poll_once(waiting.as_mut())), None, "{text}");
        member.run(&mut holder, "commit");
        assert_eq!(member.finish(waiting), expected, "{text}");
    }
}

#[test]
fn nested_subqueries_with_two_references_do_not_multiply() {
    let member = Member::new();
    let mut session = with_tables(&member);
    let mut allocations = |depth: usize| {
        let text = (0..depth).fold("select 1".to_owned(), |inner, _| {
            format!("select id from (select id, id in ({inner}) e from u) s where e and e is true limit 5")
        });
        allocation_counter::measure(|| assert_eq!(member.query(&mut session, &text), "1"))
            .count_total
    };
    let (shallow, deep) = (allocations(8), allocations(12));
    assert!(deep < 4 * shallow, "{shallow}, {deep}");
}

#[test]
fn missing_features_are_refused() {
    let member = Member::new();
    let mut session = with_tables(&member);
    for text in [
        "select xmin from t",
        "select from t where ctid = '(0,1)'",
        "select s collate \"de_DE\" from t",
        "select * from pg_config",
        "select * from (select * from t) s for update",
        "select (random(), 1) < (1, 2)",
    ] {
        assert_eq!(member.query(&mut session, text), "0A000", "{text}");
    }
}

#[test]
fn operators_that_hold_rows_stop_at_the_memory_limit() {
    let mut limits = Limits::default();
    limits.session_bytes = 1 << 20;
    let member = Member::with_limits(limits);
    let mut session = member.connect();
    let many = "generate_series(1, 50000) i";
    for text in [
        format!("select i from {many} order by -i"),
        format!("select count(distinct i) from {many}"),
        format!("select i from {many} group by i"),
        format!("select count(*) from (select distinct i from {many}) s"),
        format!("select count(*) over () from {many}"),
        format!("select 0 in (select i from {many})"),
        format!("select 0 except select i from {many}"),
        format!("select 1 from (select i from {many}) s left join {many} using (i)"),
        "with recursive n as (select 1 union all select * from n) select count(*) from n"
            .to_owned(),
    ] {
        assert_eq!(member.query(&mut session, &text), "53200", "{text}");
    }
    let top = format!("select i from {many} order by -i limit 1");
    assert_eq!(member.query(&mut session, &top), "50000");
}

/// Nests each form as deep as the parser allows. Each evaluates its operand once, or the time would be exponential.
fn run_deepest_statements() {
    let member = Member::new();
    let mut session = with_tables(&member);
    #[rustfmt::skip]
    let forms = [
        "abs(#)::int2", "abs(#)", "1 * (#)", "coalesce(#, 1.0)", "nullif(#, 0.0)", "case # when 1.0 then 1 end",
        "(# between 0.0 and 2.0)::int", "(# in (k, 1.0, 2))::int", "(array[#])[1]", "(select #)", "(1 in (select #))::int",
        "(select # from u where id = 1 for update)",
        "(select * from (select #) s)",
        "(select * from generate_series(1, #))",
        "(with w as (select #) table w)",
        "(select # union select 1 order by 1 limit 1)",
        "(select distinct max(n) + min(n + #) from u where id = 1 group by n having true order by 1 limit 1)",
        "(select max(n + #) over (order by n) from u where id = 1 order by 1 limit 1)",
        "(select 1 from u left join u v on v.id = # where u.id = 1 order by u.n limit 1)",
    ];
    for form in forms {
        let nest = |depth| (0..depth).fold("k".to_owned(), |inner, _| form.replace('#', &inner));
        let text = |depth| format!("select ({})::int from t where id = 1", nest(depth));
        let mut results = (1..=200)
            .rev()
            .map(|depth| member.query(&mut session, &text(depth)));
        assert_eq!(results.next().unwrap(), "54001", "{form}");
        let result = results.find(|result| result != "54001").unwrap();
        assert!(result == "1" || result == "2", "{form}: {result}");
    }
    for (head, link, tail) in [
        ("select k", " + k", " from t where id = 1"),
        ("select length(s", " || s", ") from t where id = 1"),
        (
            "select count(*) from (select 1",
            " union all select 1",
            ") s",
        ),
    ] {
        let text = format!("{head}{}{tail}", link.repeat(9_999));
        assert_eq!(member.query(&mut session, &text), "10000", "{link}");
    }
    let unions: String = (2..=1_000)
        .map(|n| format!(" union select {n} union all select 1"))
        .collect();
    let text = format!("select count(*) from (select 1{unions}) s");
    assert_eq!(member.query(&mut session, &text), "1001");
    #[rustfmt::skip]
    let chains = [
        ("select count(*) from u", " join u u# using (id)", ""),
        ("select count(*) from u", " full join u u# using (id)", ""),
        ("select count(*) from u", ", lateral (select u.id) u#", ""),
        ("with w as (table u)", ", w# as (select distinct * from w$ order by 1 limit 2)", " select count(*) from w$"),
    ];
    for (head, link, tail) in chains {
        let text = |length: usize| {
            let name = |at: usize| {
                if at == 0 {
                    String::new()
                } else {
                    at.to_string()
                }
            };
            let links =
                (1..=length).map(|at| link.replace('#', &name(at)).replace('$', &name(at - 1)));
            format!(
                "{head}{}{}",
                links.collect::<String>(),
                tail.replace('$', &name(length))
            )
        };
        let mut results = (1..=110)
            .rev()
            .map(|length| member.query(&mut session, &text(length)));
        assert_eq!(
            results.find(|result| result != "54001").unwrap(),
            "2",
            "{link}"
        );
    }
}

#[test]
fn deepest_statements_fit_in_the_stack_of_a_thread() {
    let thread = std::thread::Builder::new().stack_size(2 << 20);
    thread
        .spawn(run_deepest_statements)
        .unwrap()
        .join()
        .unwrap();
}
