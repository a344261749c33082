//! Joins by inequalities give the answers of a comparison of all pairs, with nulls, repeated values and empty sides.

use crate::harness::Member;

const OPERATORS: [&str; 5] = ["<", "<=", ">", ">=", "<>"];
const TABLES: &str = "create table o as select i id, nullif(i % 12, 5) x, nullif(i % 7, 2) y from generate_series(0, 29) i;
    create table t (id int primary key, v int, w int);
    insert into t select i, nullif(2 + i % 8, 6), i % 8 from generate_series(0, 39) i";

/// Runs each query with its brackets as parentheses, and as a `CASE` that hides their condition from the planner and the operators.
fn compare(queries: &[String]) {
    let member = Member::new();
    let session = &mut member.connect();
    member.run(session, TABLES);
    let text = |query: &str, open, close| {
        let query = query.replace('[', open).replace(']', close);
        format!("select count(*), sum(hashtext(q::text)) from ({query}) q")
    };
    let expected: Vec<_> = queries
        .iter()
        .map(|query| {
            member.query(
                session,
                &text(query, "case when ", " then true else false end"),
            )
        })
        .collect();
    for change in [
        "analyze",
        "create index i on t (v)",
        "set enable_hashjoin = off; set enable_seqscan = off",
        "drop index i; create index on t (v desc)",
        "reset all; set enable_nestloop = off",
    ] {
        member.run(session, change);
        for (query, expected) in queries.iter().zip(&expected) {
            assert!(expected.contains(" | "), "{query}: {expected}");
            assert_eq!(
                &member.query(session, &text(query, "(", ")")),
                expected,
                "{change}: {query}"
            );
        }
    }
}

#[test]
fn one_or_two_rows_decide_semi_and_anti_joins() {
    let mut queries = Vec::new();
    for operator in OPERATORS {
        // All rows, one value, only nulls, no row, and nulls from a join.
        for rows in [
            "t where",
            "t where w = 1 and",
            "t where w = 4 and",
            "t where w = 9 and",
            "o p left join t on t.id = 3 * p.id where",
        ] {
            queries.push(format!(
                "select id from o where exists (select from {rows} [v {operator} o.x])"
            ));
            queries.push(format!(
                "select id from o where not exists (select from {rows} [o.x {operator} v])"
            ));
        }
    }
    compare(&queries);
}

#[test]
fn two_comparisons_of_one_column_both_apply() {
    let mut queries = Vec::new();
    for first in OPERATORS {
        for second in OPERATORS {
            queries.push(format!(
                "select o.id, t.id from o left join t on [v {first} x and v {second} y]"
            ));
        }
        queries.push(format!(
            "select o.id, t.id from o join t on [v = x and y {first} v]"
        ));
        queries.push(format!(
            "select o.id, t.id from o left join t on [v = x and y {first} v]"
        ));
        queries.push(format!(
            "select o.id, t.id from o left join t on [v {first} x or v is null or x is null]"
        ));
        queries.push(format!("select id, (select count(*) from t where [v {first} x and v {first} 4 and w <> y]) from o"));
    }
    compare(&queries);
}
