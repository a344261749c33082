//! The executor's fast paths, each compared with a statement that cannot take them.

use std::io::Cursor;

use flotilla_sql::Limits;

use crate::harness::Member;

/// Its batches have a few dozen rows, so that small tables cross their bounds.
fn small_member() -> Member {
    let mut limits = Limits::default();
    limits.session_bytes = 128 << 10;
    Member::spilling(limits, || Ok(Box::new(Cursor::new(Vec::new()))))
}

fn digest(query: &str) -> String {
    format!("select count(*), sum(hashtext(q::text)) from ({query}) q")
}

#[test]
fn copies_of_a_condition_search_their_own_lists() {
    let member = Member::new();
    let text = "select count(*), max(g) from (
        select g, array[1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16] a from generate_series(1, 20) g
        union all select g, array[20] from generate_series(1, 20) g) s where g = any (a)";
    let mut session = member.connect();
    let wanted = member.query(&mut session, "select 17, 20");
    assert_eq!(member.query(&mut session, text), wanted);
}

#[test]
fn whole_columns_give_the_values_and_errors_of_single_rows() {
    let member = Member::new();
    let mut session = member.connect();
    member.run(
        &mut session,
        "create table t (k int primary key, i int, b bigint, n numeric(18, 2), m numeric, f float8, d date, s text, c char(4), o bool);
         insert into t select g, nullif(g % 7, 3) - 2, (g - 9) * 7::int8 ^ g, nullif(g, 5) * 1.25 - 9, g * 0.5, nullif(g, 6) / 4.0 - 1,
             date '1999-12-25' + nullif(g, 2), (array['ab', 'aBc', '', 'b%a', 'abab'])[g % 6], chr(97 + g % 3), nullif(g % 3, 0) = 1
             from generate_series(1, 20) g;
         insert into t values (21, 2147483647, -9223372036854775808, 9999999999999999.99, 1e30, 1e308, 'infinity', 'Éa', 'é', null),
             (22, -1, 0, 0, 'NaN', 'NaN', '5000000-01-01', repeat('ab', 900), '', true);
         alter table t add e int default 7; update t set e = null where k = 4",
    );
    member.run(&mut session, "set timezone = 'Europe/Berlin'");
    #[rustfmt::skip]
    let exprs = [
        "i + k", "i * i", "k / i", "b % nullif(i, 0)", "b - 1", "b * 1000", "i::int2", "b::float8", "e + 1", "n + m", "n * (1 - m)", "n * n * n",
        "n - 0.001", "n > m", "n = i", "n / 3", "f * f", "f * 1e-320 * 1e-9", "1 / f", "f - i", "f >= 0", "d + i", "d - date '2000-01-01'",
        "d < timestamp '2000-01-01 12:00'", "(date '1999-12-31' + i * interval '13 hours')::date", "s < 'ab'", "'ab' <> s", "c = 'a'", "c::text = s", "length(c)", "length(s)", "upper(s)",
        "substr(s, 2, 2)", "substr(s, 0, 2)", "s like 'ab%ab'", "s not like '%b%a%'", "s like 'b\\%%'", "s like 'a_'", "s ilike '%Bc'",
        "s ilike 'é%'", "c like 'a'", "s like 'a\\'", "o and i > 0", "not (o or i > 0)", "i = 0 or 1 / i = 1", "i in (1, 2)",
        "i not in (1, null)", "s like any (array['a%', '%a'])", "i > all ('{}')", "case when i <> 0 then k / i when o then null else 0 end",
        "case i + 0 when 1 then n when 2 then 0 end", "coalesce(s, nullif(c, 'a'), 'x')", "k + 1 between i and 9",
        "i in (select nullif(k, 9) from t)", "(i, o) not in (select k, o from t)",
        "d::timestamp::timestamptz", "(timestamp '2021-10-31' + nullif(k, 3) * interval '15 min')::timestamptz",
        "(timestamptz '2021-03-28' + k * interval '15 min')::timestamp",
    ];
    for (expr, last) in exprs.iter().flat_map(|expr| [(expr, 20), (expr, 22)]) {
        // A volatile call forces the evaluation by rows.
        let [columns, rows] = ["true", "random() < 2"].map(|test| {
            let text = format!(
                "select case when {test} then {expr} end from t where k <= {last} order by k"
            );
            member.query(&mut session, &text)
        });
        assert!(
            rows.contains(", ") || rows.starts_with("22"),
            "{expr}: {rows}"
        );
        assert_eq!(columns, rows, "{expr} up to {last}");
    }
    for last in [20, 22] {
        let points: Vec<_> = (1..=last)
            .map(|k| member.query(&mut session, &format!("select * from t where k = {k}")))
            .collect();
        assert_eq!(
            member.query(
                &mut session,
                &format!("select * from t where k <= {last} order by k")
            ),
            points.join(", ")
        );
    }
}

#[test]
fn searches_in_stored_json_give_the_results_of_parsed_json() {
    let member = Member::new();
    let mut session = member.connect();
    member.run(
        &mut session,
        r#"create table t (k serial primary key, j jsonb); insert into t (j) values (null), ('{}'), ('{"a": null}'), ('{"a": 1.0, "b": true}'),
           ('{"": "\\", "a": "x\"\n}, é", "b": 1}'), ('{"0": {"a": [2, "]"]}, "a": {"b": "x", "0": 1}}'), ('{"a": 1, "b": "true", "\"": "null"}'),
           ('{"a": [1, {"b": 2}], "b": []}'), ('["a", {"a": 1}]'), ('"a"')"#,
    );
    #[rustfmt::skip]
    let tails = [
        "-> 'a'", "->> 'a'", "->> 'b'", "->> '\"'", "->> 0", "-> 'a' ->> 'b'", "#>> '{a,0}'", "#> '{}'", "#> '{a,null}'", "? 'a'", "@> '{}'",
        "#>> '{a,1,b}'", "#> '{a,-1}'", "#> '{a,-3}'", "#>> '{0,a,1}'", "#> '{0,a,2}'", "#> '{1}'", "-> '0'", "#> '{a,\" 1\"}'", "#> '{b,0}'",
        r#"@> '{"a": 1}'"#, r#"@> '{"a": 1, "b": true}'"#, r#"@> '{"a": {"b": "x"}}'"#, r#"@> '{"a": [1]}'"#, r#"@> '{"a": null}'"#,
    ];
    for (tail, last) in tails.iter().flat_map(|tail| [(tail, 7), (tail, 10)]) {
        let text = format!(
            "select count(*) from t where k <= {last} and (j {tail}) is not distinct from (j::text::jsonb {tail})"
        );
        assert_eq!(
            member.query(&mut session, &text),
            last.to_string(),
            "{tail}"
        );
    }
}

#[test]
fn hash_join_keeps_searched_json_as_text_beside_long_documents_and_in_files() {
    let mut limits = Limits::default();
    limits.session_bytes = 2 << 20;
    // The texts of 600 documents fit into the limit, and the parsed documents do not. Those of 3,000 do not fit either.
    for (member, rows) in [
        (Member::with_limits(limits), 600),
        (
            Member::spilling(limits, || Ok(Box::new(Cursor::new(Vec::new())))),
            3000,
        ),
    ] {
        let mut session = member.connect();
        member.run(
            &mut session,
            &format!(
                "create table t (k int primary key, j jsonb); set enable_nestloop = off;
                insert into t select k, j from (select ('{{\"a\": 1, \"b\": [' || repeat('[0],', 150) || '0]}}')::jsonb j offset 0) d,
                    generate_series(1, {rows} - 1) k;
                insert into t values ({rows}, jsonb_build_object('a', 1, 'b', repeat('x', 40000)))"
            ),
        );
        let text = "select sum((j ->> 'a')::int) from generate_series(1, 20000) g left join t on k + 0 = g";
        assert_eq!(member.query(&mut session, text), rows.to_string());
    }
}

#[test]
fn rows_beyond_a_limit_cause_neither_errors_nor_effects() {
    let member = Member::new();
    let mut session = member.connect();
    member.run(&mut session, "create sequence n; create table t (k int primary key); insert into t select generate_series(1, 50)");
    for (query, expected) in [
        ("select k from t where 9 / (5 - k) > 2 limit 3", "2, 3, 4"),
        ("select k from t where 9 / (5 - k) > 2 limit 4", "22012"),
        (
            "select q from (select 9 / (5 - k) q from t offset 0) x where q = 9 limit 1",
            "9",
        ),
        // The second column fails in an earlier row.
        ("select 1 / (5 - k), 2147483645 + k from t", "22003"),
        (
            "select k from t where k > 3 and nextval('n') > 1 limit 2",
            "5, 6",
        ),
        (
            "select nextval('n'), nextval('n') from t limit 2",
            "4 | 5, 6 | 7",
        ),
        ("select sum(9 / (5 - k)) filter (where k < 5) from t", "18"),
        // The innermost subquery has the same argument for different rows of `a`.
        (
            "select (select sum((select max(k) from t where k < a.k + b.k)) from t b where k < 3) from t a limit 2",
            "3, 5",
        ),
    ] {
        assert_eq!(member.query(&mut session, query), expected, "{query}");
    }
}

#[test]
fn joins_and_indexes_give_the_rows_of_plain_loops() {
    let member = small_member();
    let mut session = member.connect();
    member.run(
        &mut session,
        "create table b (k int primary key, v int, s text, n numeric(6, 2)); create index on b (v desc, n); create index on b (s);
         insert into b select g, case when g % 4 = 0 then 7 else nullif(g * 11 % 200, 1) end, md5((g % 300)::text), g % 9 from generate_series(1, 600) g;
         create table a as select g k, nullif(g * 37 % 13, 5) v from generate_series(1, 16) g; analyze",
    );
    let forms = [
        "select a.k, b.* from a join b on @",
        "select a.k, b.k, b.n from a left join b on @",
        "select a.k, b.k from b left join a on @",
        "select k from a where exists (select from b where @)",
        "select k from a where not exists (select from b where @)",
        "select k from b where not exists (select from a where @)",
    ];
    let conditions = [
        "b.k = a.v",
        "b.v = a.v and b.k > a.k * 40",
        "b.v between a.v and a.v + 1 and b.n > 6",
        "(b.v = a.v or b.k = a.k)",
        "b.v + 0 = a.v",
    ];
    for (form, condition) in forms
        .iter()
        .flat_map(|form| conditions.map(|it| (form, it)))
    {
        let [fast, plain] = [condition, &format!("coalesce({condition}, false)")]
            .map(|it| member.query(&mut session, &digest(&form.replace('@', it))));
        assert!(plain.contains(" | "), "{form} with {condition}: {plain}");
        assert_eq!(fast, plain, "{form} with {condition}");
    }
}

#[test]
fn offsets_skip_the_rows_of_an_index_in_its_order() {
    let member = Member::new();
    let mut session = member.connect();
    member.run(
        &mut session,
        "create table t (k int primary key, v int, s text); create index on t (v);
         insert into t select g, g % 40, g from generate_series(1, 1200) g",
    );
    member.run(
        &mut session,
        "begin; set enable_seqscan = off; delete from t where k % 50 = 0",
    );
    for (test, offset) in [
        ("true", 1100),
        ("true", 1200),
        ("v in (3, 10, 11)", 35),
        ("k in (1, 50, 3, 4)", 2),
    ] {
        let [indexed, sorted] = ["v", "v + 0"].map(|key| {
            member.query(&mut session, &format!("select s from t where {test} order by {key} desc, k desc limit 3 offset {offset}"))
        });
        assert_eq!(indexed, sorted, "{test} after {offset}");
    }
}

#[test]
fn moving_frames_give_the_aggregates_of_their_rows() {
    let member = small_member();
    let mut session = member.connect();
    member.run(
        &mut session,
        "create table t as select g k, g / 30 p, g / 4 o, round(nullif(g % 5, 0), (g % 17 = 0)::int) n, repeat('x', 300) s from generate_series(1, 70) g",
    );
    for (frame, test) in [
        (
            "k rows between 3 preceding and 1 following",
            "k between a.k - 3 and a.k + 1",
        ),
        ("k rows between 2 following and 1 following", "false"),
        (
            "o range between 2 preceding and 1 preceding",
            "o between a.o - 2 and a.o - 1",
        ),
        (
            "o desc groups between 1 following and unbounded following",
            "o < a.o",
        ),
        (
            "o groups 1 preceding exclude ties",
            "(o = a.o - 1 or k = a.k)",
        ),
    ] {
        let calls = "row(count(n) @, sum(n) @, avg(k) @, min(n + k * 9) @)";
        let [window, plain] = [
            format!(
                "select k, s, {} from t window w as (partition by p order by {frame})",
                calls.replace('@', "over w")
            ),
            format!(
                "select k, s, (select {} from t where p = a.p and {test}) from t a",
                calls.replace('@', "")
            ),
        ]
        .map(|query| member.query(&mut session, &digest(&query)));
        assert!(plain.starts_with("70 | "), "{frame}: {plain}");
        assert_eq!(window, plain, "{frame}");
    }
}

#[test]
fn common_operators_allocate_by_batch() {
    const ROWS: u64 = 8000;
    let member = Member::new();
    let mut session = member.connect();
    member.run(
        &mut session,
        &format!("create table t as select g k, g % 9 v, g * 0.25 n, 'name ' || g % 50 s, date '2020-01-01' + g d from generate_series(1, {ROWS}) g"),
    );
    let mut allocations =
        |query: &str| allocation_counter::measure(|| member.run(&mut session, query)).count_total;
    // The store's own are not the executor's.
    let scan = allocations("select count(k) from t");
    for (query, scans) in [
        (
            "select v, sum(n * (1 - n)), avg(k), max(d) from t where s like '%e 1%' or v in (1, 2) group by v",
            1,
        ),
        (
            "select count(distinct s), sum(case when v > 3 then n else 0 end) from t",
            1,
        ),
        ("select s from t order by s, n desc, d limit 3", 1),
        (
            "select count(a.s) from t a join t b on a.k = b.k and a.s = b.s and a.n <= b.n",
            2,
        ),
    ] {
        let count = allocations(query);
        assert!(
            count < scans * scan + ROWS / 2,
            "{query}: {count} allocations, and {scan} for a scan"
        );
    }
}
