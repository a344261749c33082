//! The executor's shortcuts give the answers of its general code.

use crate::harness::Member;

/// Runs each query as it is, and with `slow` in place of `fast`.
fn compare(setup: &str, [fast, slow]: [&str; 2], queries: &[&str]) {
    let member = Member::new();
    let session = &mut member.connect();
    member.run(session, setup);
    for query in queries {
        assert!(query.contains(fast), "{query}");
        let answer = member.query(session, query);
        assert!(answer.len() != "42P01".len(), "{query}: {answer}");
        assert_eq!(
            answer,
            member.query(session, &query.replace(fast, slow)),
            "{query}"
        );
    }
}

#[test]
fn unparsed_jsonb_gives_the_answers_of_parsed_jsonb() {
    let setup = r#"create table t (id int primary key, k int, j jsonb);
        insert into t select i, i % 7, case i % 6
            when 0 then null when 1 then '[1, "a"]' when 2 then '"a"'
            when 3 then jsonb_build_object('a', i % 5, 'b', repeat('é"', i % 1500))
            else jsonb_build_object('a', jsonb_build_object('b', array[i % 3]), 'c', null) end
        from generate_series(1, 2500) i;
        update t set j = jsonb_build_object('a', 1, 'long', repeat('x', 40000)) where id = 2400;
        create table u as select generate_series(0, 9) n; analyze"#;
    compare(
        setup,
        ["t.j", "coalesce(t.j, null)"],
        &[
            "select t.j ->> 'a', t.j -> 'c', t.j #>> '{a,b,0}', t.j ? 'a', t.j @> '{\"a\": 1}' from t order by id",
            "select t.j -> 'a' ->> 'b', count(*), max(length(t.j ->> 'b')) from t group by 1 order by 1",
            "select id, t.j ->> 'a' from t order by t.j -> 'a' desc, k, id limit 900",
            "select n, count(t.j ->> 'a') from u left join t on k = n and id < 20 + n group by 1 order by 1",
            "select id, n from t join u on n = k and t.j ->> 'a' <> n::text order by 1",
            "select id, b.n from t join u b on b.n::text = t.j ->> 'a' order by 1",
            "select t.j ->> 'a', random() < 2, (select n from u where n = k) from t order by id",
            "select lag(t.j ->> 'a') over (order by k, id), t.j ->> 'c' from t order by id",
            "select t.j ->> 'a' from t where id < 40 order by id for update",
            "select id, e from t, jsonb_array_elements(t.j #> '{a,b}') e order by id",
        ],
    );
}

#[test]
fn lateral_functions_give_the_answers_of_one_run_for_each_row() {
    let setup = "create table t (id int primary key, n int);
        insert into t select i, case when i = 700 then 2500 else nullif(i % 5, 2) end from generate_series(1, 1500) i; analyze";
    // A volatile argument rules the shortcut out.
    compare(
        setup,
        ["(1, n)", "(1, n + (0 * random())::int)"],
        &[
            "select id, g from t, generate_series(1, n) g order by 1, 2",
            "select id, g, o from t left join generate_series(1, n) with ordinality s (g, o) on g > id % 3 order by 1, 2",
            "select id from t where exists (select from generate_series(1, n) g where g > id % 4) order by 1",
            "select id from t where not exists (select from generate_series(1, n) g where g > id % 4) order by 1",
            "select count(*) from t where exists (select from generate_series(1, n) g where 1 / (2 - g) = 1)",
            "select (select sum(g) from t, generate_series(1, n) g where id = x and g < x) from (values (3), (4), (700)) v (x)",
        ],
    );
}

#[test]
fn lateral_function_fails_only_for_a_row_that_is_read() {
    let member = Member::new();
    let session = &mut member.connect();
    let query =
        "select e from (values ('[1, 2]'::jsonb), ('[3]'), ('4')) v (j), jsonb_array_elements(j) e";
    assert_eq!(
        member.query(session, &format!("{query} limit 3")),
        "1, 2, 3"
    );
    assert_eq!(member.query(session, query), "22023");
}

#[test]
fn moving_variance_equals_that_of_each_frame() {
    let setup = "create table t as select i, nullif(i * i % 13, 3) n,
        case when i = 40 then 'NaN' else round(i * 37 % 11 / 7.0, i % 9) end x from generate_series(1, 90) i";
    // A frame with an exclusion is computed from its start for each row.
    compare(setup, ["1 preceding)", "1 preceding exclude ties)"], &[
        "select stddev(n) over w, var_pop(n) over w, variance(x) over w, stddev_pop(x) over w from t
            window w as (order by i rows between 5 preceding and 1 preceding)",
    ]);
}
