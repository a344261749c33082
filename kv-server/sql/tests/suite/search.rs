//! GIN indexes find the rows that a full scan finds. `scripts/search_*.sql` compare the operators themselves with PostgreSQL.

use flotilla_effort::pick;
use flotilla_sql::Session;

use crate::harness::Member;
use crate::reading::measure;

/// Each `#` becomes a random number, and the small ones are common in the data.
const CONDITIONS: &[&str] = &[
    "tags @> '{#}'",
    "tags @> '{#,#}'",
    "'{#,#}' && tags",
    "tags && '{#,#,#,#,#,#,#,#,#,NULL}'",
    "tags <@ '{0,1,#}'",
    "tags = '{0,0,#}'",
    "doc @> '{\"k#\": [#.0]}'",
    "doc @> '{\"k#\": []}'",
    "doc ?| '{k#,k#}'",
    "doc ?& '{o,k#}'",
    "doc @? '$.k#[*] ? (@ == # || @ == #)'",
    "doc @@ '$.o.n == # && $.k#[0] != #'",
    "doc -> 'o' @> '{\"n\": #}' and n < 3",
    "words @@ 'w# & !w#'",
    "words @@ 'w#:* & (w# | !w#:*)'",
    "words @@ 'w# <-> !w# | w#:A'",
    "words @@ 'w# & !(w# <-> w#)'",
    "words @@ any ('{w#,w# & w#}')",
    "words @@ (select string_agg('w# & w' || g, '|')::tsquery from generate_series(0, 130) g) and id < 50",
    "tags @> (select '{}'::int[])",
    "body like '%w# w#%'",
    "body ilike 'W_ W#'",
    "body ~ '^w#+ (w#|w#)$'",
    "body % 'w# w# w#'",
    "'w# w#' <% body",
    "n = #",
    "n > # and n <= 1#",
    "long = repeat('x', 200) || #",
    "long < repeat('x', 200) || #",
    "tags @> '{#}' or id in (#, 10#)",
    "tags @> '{#}' or id between 1# and 2#",
];

fn insert(first: u64, last: u64) -> String {
    let skewed = |salt| {
        format!("(20 * (('x' || md5(g || '{salt}'))::bit(16)::int / 65536.0::float8) ^ 4)::int")
    };
    format!(
        "insert into t select g, case g % 19 when 0 then null when 1 then '{{}}' else array[a, b, nullif(c, 5)] end,
            jsonb_build_object('k' || a, array[b, c], 'o', jsonb_build_object('n', c)), 'w' || nullif(b, 7) || ' w' || c, a, repeat('x', 200) || b
         from (select g, {} a, {} b, {} c from generate_series({first}, {last}) g offset 0) s",
        skewed('a'), skewed('b'), skewed('c')
    )
}

fn rows(member: &Member, session: &mut Session, condition: &str, uses_index: bool) -> String {
    member.run(
        session,
        &format!(
            "set enable_bitmapscan = {uses_index}; set enable_seqscan = {}",
            !uses_index
        ),
    );
    let text = format!(
        "select (select count(*) from t where {condition}), array(select id from t where {condition} order by id)"
    );
    member.query(session, &text)
}

#[test]
fn index_finds_the_rows_of_a_full_scan_after_any_change() {
    let (member, size) = (Member::new(), pick(200, 300, 6000));
    let session = &mut member.connect();
    let mut state = flotilla_effort::number("FLOTILLA_SEED").unwrap_or(1);
    let mut random = |bound: usize| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (state >> 33) as usize % bound
    };
    member.run(
        session,
        "create extension pg_trgm; create extension btree_gin;
         create table t (id int primary key, tags int[], doc jsonb, body text, n int, long text,
            words tsvector generated always as (to_tsvector('simple', body)) stored);
         create index gin_a on t using gin (tags, n, long); create index gin_b on t using gin ((doc -> 'o') jsonb_path_ops) where n < 3",
    );
    member.run(session, &insert(1, size));
    member.run(session, "create index gin_c on t using gin (doc, words)");
    member.run(
        session,
        "create index concurrently gin_d on t using gin (body gin_trgm_ops)",
    );
    let changes = format!(
        "analyze t; begin; delete from t where id % 11 = 0; update t set id = -id where id % 13 = 0;
         update t set tags = tags[2:], n = 3 - n, body = 'w1 ' || body, doc = doc - 'k0' where id % 7 = 0; {}",
        insert(size + 1, size + 20)
    );
    let mut found = 0;
    for (change, is_combined) in [(&*changes, false), ("commit", true)] {
        member.run(session, change);
        for pattern in CONDITIONS
            .iter()
            .cycle()
            .take(CONDITIONS.len() * pick(1, 1, 4))
        {
            let mut condition = match is_combined {
                true => format!(
                    "({pattern}) {} ({})",
                    ["and", "or"][random(2)],
                    CONDITIONS[random(CONDITIONS.len())]
                ),
                false => (*pattern).to_owned(),
            };
            while condition.contains('#') {
                condition =
                    condition.replacen('#', &[0, 0, 0, 1, 1, 2, 9, 17][random(8)].to_string(), 1);
            }
            let [scanned, searched] =
                [false, true].map(|uses_index| rows(&member, session, &condition, uses_index));
            assert!(scanned.contains('{'), "{condition}: {scanned}");
            assert_eq!(searched, scanned, "{condition}");
            found += usize::from(!scanned.contains("{}"));
            let plan = member.query(
                session,
                &format!("explain select id from t where {condition}"),
            );
            assert!(is_combined || plan.contains("using gin_"), "{plan}");
        }
    }
    assert!(found > CONDITIONS.len());
}

#[test]
fn planner_uses_the_index_for_rare_terms_and_in_joins() {
    let member = Member::new();
    let session = &mut member.connect();
    member.run(
        session,
        "create table t (id int primary key, tags int[]); create index tags on t using gin (tags);
         insert into t select g, array[0, g] from generate_series(1, 1000) g; analyze t;
         prepare p as select * from t where tags @> $1",
    );
    for (text, uses_index) in [
        ("execute p ('{0}')", false),
        ("execute p ('{}')", false),
        ("execute p ('{0,7}')", true),
        (
            "select * from t where tags @> '{7}' order by id desc limit 5",
            true,
        ),
        (
            "select * from t a join t b on b.tags @> a.tags where a.id < 4",
            true,
        ),
    ] {
        let plan = member.query(session, &format!("explain {text}"));
        assert_eq!(plan.contains("using tags"), uses_index, "{text}: {plan}");
    }
    // A common term costs one page, and a count fetches no row.
    for (tags, rows, keys_max) in [
        ("{0,900}", "1", 70),
        ("{900,0}", "1", 70),
        ("{0}", "1000", 1000),
    ] {
        member.run(session, "set enable_seqscan = off");
        let (result, keys, _) = measure(
            &member,
            session,
            &format!("select count(*) from t where tags @> '{tags}'"),
        );
        assert!(
            result == rows && keys <= keys_max,
            "{tags}: {result} from {keys} keys"
        );
    }
}

#[test]
fn serializable_search_conflicts_with_a_new_match() {
    let member = Member::new();
    let (a, b) = (&mut member.connect(), &mut member.connect());
    member.run(
        a,
        "create table t (tags int[]); create index on t using gin (tags)",
    );
    for (inserted, outcome) in [(3, "COMMIT"), (1, "40001")] {
        member.run(a, "begin isolation level serializable; select from t where tags @> '{1}'; insert into t values ('{2}')");
        member.run(b, &format!("insert into t values ('{{{inserted}}}')"));
        assert_eq!(member.query(a, "commit"), outcome);
    }
}
