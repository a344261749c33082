//! The keys that statements read, and their calls to the store.

use flotilla_sql::Session;

use crate::harness::Member;

/// The 20 open posts are the newest ones.
const TABLES: &str = "create table users (id int primary key, name text unique, team int);
    create table posts (id int primary key, author int not null, editor int, state text, created timestamp, day date, slug text, score int);
    insert into users select i, 'user' || i, i % 10 from generate_series(1, 400) i;
    insert into posts select i, i % 400 + 1, i * 7 % 400 + 1, case when i > 2980 then 'open' else 'done' end,
        now() - (3000 - i) * interval '1 hour', date '2020-01-01' + i / 3, 'p' || i, i % 97 from generate_series(1, 3000) i;
    create index on posts (author); create index on posts (editor); create index on posts (state, score);
    create index on posts (created); create index on posts (day); create index on posts (slug);
    create view totals as select author, count(*) n from posts group by author";

/// The result of a statement, its keys and its calls.
pub(crate) fn measure(
    member: &Member,
    session: &mut Session,
    text: &str,
) -> (String, usize, usize) {
    let (keys, calls) = (member.store.counts().keys_read, member.store.read_calls());
    let result = member.query(session, text);
    (
        result,
        member.store.counts().keys_read - keys,
        member.store.read_calls() - calls,
    )
}

#[test]
fn statements_read_few_keys_in_few_calls() {
    let member = Member::new();
    let session = &mut member.connect();
    member.run(session, TABLES);
    member.sweep();
    member.run(
        session,
        "select from users join posts on author = team where team = 0;
        prepare by_slug as select count(score) from posts where slug like $1;
        prepare by_state as select id from posts where state = $1 order by created limit $2;
        prepare optional(int) as select count(*) from posts where $1 is null or author = $1;
        prepare coalesced(int) as select count(*) from posts where author = coalesce($1, author);
        prepare chosen(int, text) as select count(*) from posts where case when $1 > 0 then author = $1 when $2 <> '' then slug = $2 else id < 3 end",
    );
    #[rustfmt::skip]
    let cases = [
        ("select name from users u where exists (select from posts where author = u.id and slug = 'p5' limit 1)", "user6", 3),
        ("select count(*) from posts where author in (select id from users where name = 'user6')", "8", 10),
        ("select count(*) from users u where id < 4 and not exists (select from posts where author = u.id)", "0", 30),
        ("select count(*) from users where id < 4 and id not in (select author from posts)", "0", 30),
        ("with p as (select * from posts) select score from p where id = 5", "5", 1),
        ("select count(*) from (select id from posts union all select id from users) s where id = 5", "2", 2),
        ("select * from (select id from posts union all select id from users) s order by id desc limit 1", "3000", 4),
        ("select n from totals where author = 6", "8", 8),
        ("select n from users left join totals on author = id where name = 'user6'", "8", 10),
        ("select sum((select count(*) from posts where author = x)) from (values (6), (7)) v (x)", "16", 16),
        ("select (select count(*) from posts where author = x) from (values (6), (7)) v (x)", "8, 8", 16),
        ("select count(*) from users u where id < 50 and 0 < (select count(*) from posts where score = u.id)", "49", 3050),
        ("select count(*) from users u where team > 0 and (id = 1 or exists (select from posts where author = u.id and state = 'open'))", "19", 440),
        ("select count(*) from (select u.id from posts left join users u on u.id = author) s where id in (select author from posts where id = 5)", "8", 12),
        ("select editor, max(id) from posts group by 1 order by 1, 2 limit 1", "1 | 2800", 300),
        ("select count(*) from posts where day <= date '2020-01-01' + interval '1 day'", "5", 5),
        ("select count(*) from posts where id is null", "0", 0),
        ("select count(*) from users where id <= any (select score from posts where slug like null)", "0", 0),
        ("select count(*) from posts where not author not in (6, null)", "8", 8),
        ("select count(*) from users where id = 3 and team > all (select id from posts where day > created::date - 99999)", "0", 30),
        ("select count(*) from users where exists (select from posts where editor <> team)", "400", 600),
        ("select n from totals where n > author / 1000 + random() order by author limit 1", "7", 200),
        ("select count(*) from posts where slug like 'p1' or author is null", "1", 2),
        ("select count(*) from posts where created > now() - interval '150 minutes'", "3", 3),
        ("select count(*) from posts where day < date '2020-01-01' + interval '36 hours'", "5", 5),
        ("select count(*) from posts where id between 1.5 and 4.5", "3", 4),
        ("select count(*) from posts where author = 6 or slug = 'p9'", "9", 18),
        ("select name from users u left join posts on author = u.id where slug = 'p5'", "user6", 3),
        ("select count(*) from posts p left join users u on u.id = author where p.id <= 10", "10", 10),
        ("select count(*) from posts p, users u where (u.id = author and p.id = 5 and team = 6) or (u.id = author and p.id = 6 and team = 0)", "1", 4),
        ("select count(p.slug) from users u join posts p on author = u.id where u.id between 2 and 11", "80", 170),
        ("select name from posts join users u on u.id = author order by created desc, slug limit 1", "user201", 200),
        ("select count(p.id) from users u left join posts p on author = u.id group by u.id, name order by u.id limit 2", "7, 8", 600),
        ("select score from posts where (state, score) > ('done', 90) order by state, score limit 1", "91", 150),
        ("select min(id), max(day) from posts", "1 | 2022-09-27", 4),
        ("select count(day) from posts where state = 'done'", "2980", 3000),
        ("select count(*) from users u where id = 1 or exists (select from posts where score = u.id + 95 and length(slug) > 1)", "1", 6500),
        ("select sum((with p as (select * from posts where author = u.id) select id from p where id = 5)) from users u where id = 6", "5", 3),
        ("select (select count(*) from users where id = 0 or id in (select score + 300 from posts where score % 97 = x)) from (values (6)) v (x)", "1", 6500),
        ("select id from (select id, row_number() over (order by day, id) n from posts) s where n = 2", "2", 30),
        ("select lead(id, 2) over w, sum(id) over w from posts window w as (order by id) order by id limit 2", "3 | 1, 4 | 3", 30),
        ("select count(*) from posts p, users u where score % 99 = 98 and editor + 0 = 0 and name = 'nobody'", "0", 1),
        ("select count(*) from (select g % 2 x from generate_series(1, 9000) g offset 0) s, lateral (select id from users where team = x order by -id limit 1) u", "9000", 800),
        ("select count(*) from posts where author = score and score = 6", "0", 20),
        ("select count(*) from posts join users u on u.id = author where author < u.id", "0", 0),
        ("select count(*) from posts where state = 'done' and state like 'o%'", "0", 0),
        ("select count(*) from posts where score not in (4, null)", "0", 0),
        ("select count(*) from posts p join users u on u.id = score where score = 7 and team = 8", "0", 1),
        ("select id from posts order by 5 + 0, id desc limit 1", "3000", 30),
        ("select count(*) from users where id = 1 and id < any (select author from posts where score < 50)", "1", 60),
        ("select count(*) from users where id * 7 <= any (select id + 0 from posts where score > 0)", "400", 12000),
        ("select count(*) from users where id <= any (select p.score from posts p join users u on u.id = author)", "96", 3800),
        ("select count(*) from users where id > all (select score from posts where id < 2000)", "304", 2400),
        ("select count(*) from users u where id < 4 and team not in (select editor from posts where editor > 0 and score >= u.id)", "0", 200),
        ("select count(*) from (select distinct (select name from users where id = author) n, slug from posts join users u on u.id = editor) s where n = 'x'", "0", 4500),
        ("select count(*) from users u where exists (select from posts p join users e on e.id = editor where p.score > u.id)", "95", 3800),
        ("select count(*) from users u where id < 9 and not exists (select from posts where author > u.id + 395 and score >= 0)", "4", 40),
        ("select count(*) from users u where id < 9 and exists (select from posts where state <> case when u.id > 0 then 'done' end)", "8", 40),
        ("select count(*) from users where id <= any (select p.score from posts p full join users u on u.id = author where u.id = author)", "96", 3800),
        ("select count(*) from users u where id between 301 and 304 and id > all (select author from posts where author <> u.team)", "0", 80),
        ("select count(p.id) from users u left join posts p on p.id < u.id + 2000 and p.id <= u.team where u.id < 4", "6", 12),
        ("select (select count(*) from posts where score <> x) from (values (null::int), (null)) v (x)", "0, 0", 0),
        ("select count(*) from users u join posts on author = u.id and author <= team", "71", 500),
        ("select sum(score) from users u join posts on editor < team where u.id in (2, 3)", "997", 60),
        ("select count(*) from users u where id < 3 and not exists (select from posts where score + 0 = u.id)", "0", 1100),
        ("select count(*) from (select id + 0 score from posts group by 1) s join users u on u.id <> score where u.id in (select author from posts where slug = 'none')", "0", 0),
        ("select n from (select id, (select count(*) from posts where score = u.id) n from users u) s order by n desc, id limit 1", "31", 3400),
        ("select id from users u order by team, id % 50, (select sum(score) from posts where author = u.id and length(slug) > 0), id limit 1", "300", 700),
        ("select id from users u where 0 < (select sum(score) from posts where author = u.id and length(slug) > 0) order by team, id limit 1", "10", 500),
        ("select u.id, n from users u, lateral (select sum(score) n from posts where author = u.id) s order by team, u.id limit 1", "10 | 408", 500),
        ("execute by_slug('p299%')", "11", 22),
        ("execute by_slug('%999')", "3", 3000),
        ("execute by_slug('p%')", "3000", 3000),
        ("execute by_slug(null)", "0", 3000),
        ("execute by_slug('p123_')", "10", 22),
        ("execute by_state('done', 1)", "1", 70),
        ("execute by_state('open', 1)", "2981", 40),
        ("execute by_state('done', 2)", "1, 2", 70),
        ("execute optional(6)", "8", 8),
        ("execute optional(null)", "3000", 3000),
        ("execute optional(7)", "8", 8),
        ("execute coalesced(6)", "8", 8),
        ("execute coalesced(null)", "3000", 3000),
        ("execute coalesced(7)", "8", 8),
        ("execute chosen(6, 'p9')", "8", 8),
        ("execute chosen(null, 'p9')", "1", 2),
        ("execute chosen(0, null)", "2", 2),
        ("select exists (select distinct score from posts order by score)", "t", 30),
        ("select min(x), max(x) from (select id x from posts union all select nullif(id, 400) from users where id > 398) s", "1 | 3000", 10),
        ("select count(*) from users u where id = 1 or exists (select from posts where author = u.id and editor = 8)", "2", 430),
        ("select count(*) from posts where ctid in (select ctid from posts where author = 6 limit 5)", "5", 20),
        ("select count(*) from posts where ctid = any (array(select posts.ctid from posts, generate_series(1, 2) where id < 3))", "2", 6),
        ("select count(*) from posts where ctid = (select ctid from users where id = 1)", "0", 1),
        ("select count(b.id) from posts a left join posts b on a.ctid = b.ctid and b.id > 1 where a.id < 4", "2", 6),
        ("update posts set score = 0 where ctid in (select ctid from posts where id < 9 limit 2 for update skip locked)", "UPDATE 2", 30),
        ("update posts set editor = team from users u where u.id = author and name = 'user6'", "UPDATE 8", 40),
        ("delete from posts where exists (select from users u where u.id = author and name = 'user6')", "DELETE 8", 40),
    ];
    let mut failures = String::new();
    for (text, expected, keys_max) in cases {
        let (result, keys, calls) = measure(&member, session, text);
        if result != expected || keys > keys_max || calls > 12 {
            let plan = member.query(session, &format!("explain {text}"));
            failures +=
                &format!("{text}\n  gave {result} from {keys} keys in {calls} calls: {plan}\n");
        }
    }
    assert!(failures.is_empty(), "{failures}");
}

#[test]
fn common_values_cause_no_needless_reads() {
    let member = Member::new();
    let session = &mut member.connect();
    member.run(
        session,
        "create table few (id int primary key, k int); create table many (id int primary key, k int, at int, pad text);
        insert into few select i, case when i % 3 = 0 then i else 1 end from generate_series(1, 150) i;
        insert into many select i, case when i % 2 = 0 then i else 1 end, i / 4, '' from generate_series(1, 4000) i;
        create index on many (k, at); analyze",
    );
    #[rustfmt::skip]
    let cases = [
        // The condition excludes the common value.
        ("select count(pad) from few f join many m using (k) where f.k % 3 = 0", "25", 250),
        ("select count(pad) from few f left join many m using (k) where f.k % 3 = 0", "25", 250),
        // The index has only the first key of the order.
        ("select sum((select id from many where k = f.k order by at desc, pad, id limit 1)) from few f where id < 7", "15994", 100),
    ];
    for (text, expected, keys_max) in cases {
        // The first run loads the samples.
        member.run(session, text);
        let (result, keys, _) = measure(&member, session, text);
        assert_eq!(result, expected, "{text}");
        assert!(keys <= keys_max, "{text}: {keys}");
    }
}

#[test]
fn incremental_sorts_of_many_runs_read_whole_groups_and_stop_early() {
    let member = Member::new();
    let session = &mut member.connect();
    // The key `k` has 200 rows, in groups of `k`.
    member.run(
        session,
        "create table t (id int primary key, k int, at int, tie int);
        insert into t select k * 200 + i, k, i / k, i * 37 % 101 from generate_series(1, 30) k, generate_series(0, 199) i;
        create index on t (k, at); analyze",
    );
    for (order, keys_max) in [
        ("at, tie, id limit 1", 3000),
        ("at desc, tie desc, id limit 1 offset 9", 3000),
        ("at, tie, id limit 1 offset 199", 12000),
    ] {
        let text = |test| {
            format!(
                "select (select id from t where k = n {test} order by {order}) from generate_series(0, 30) n"
            )
        };
        let expected = member.query(session, &text("and random() < 2"));
        let (result, keys, calls) = measure(&member, session, &text(""));
        assert_eq!(result, expected, "{order}");
        assert!(keys <= keys_max && calls < 16, "{order}: {keys} {calls}");
    }
}

#[test]
fn exists_runs_row_by_row_when_its_hashed_form_fails() {
    let member = Member::new();
    let query = "create table t as select generate_series(0, 9) n;
        select exists (select from t where n = x + 0 and 1 / n = 1) from (values (-1), (1), (2)) v (x)";
    assert_eq!(member.query(&mut member.connect(), query), "f, t, f");
}

#[test]
fn lookups_switch_to_hashing_when_the_estimate_is_wrong() {
    let member = Member::new();
    let session = &mut member.connect();
    member.run(
        session,
        "create table t (id int primary key); insert into t select generate_series(1, 2000)",
    );
    member.run(session, "analyze");
    let text = "select count(*) from generate_series(1, (select 20000)) i join t on id = i";
    assert!(
        member
            .query(session, &format!("explain {text}"))
            .contains("Nested Loop")
    );
    let (result, keys, _) = measure(&member, session, text);
    assert_eq!(result, "2000");
    assert!(keys < 6000, "{keys}");
}

#[test]
fn lookups_continue_while_their_matches_show_that_hashing_costs_more_than_estimated() {
    let member = Member::new();
    let session = &mut member.connect();
    member.run(
        session,
        "create table label (id int primary key, name text unique); insert into label select i, 'label' || i from generate_series(1, 2000) i;
        create table tag (item int primary key, label int); create index on tag (label);
        insert into tag select i, case when i % 10 > 0 then 1 else i / 10 end from generate_series(1, 20000) i",
    );
    member.run(session, "analyze");
    member.run(session, "set enable_hashjoin = off");
    for (name, absent, switches) in [("label1", "149", false), ("label7", "1499", true)] {
        let text = format!(
            "select count(*) from generate_series(1, 1500) i
            where not exists (select from tag join label on id = label where name = '{name}' and item = i)"
        );
        let plan = member.query(session, &format!("explain analyze {text}"));
        assert_eq!(plan.contains("remaining rows"), switches, "{plan}");
        assert_eq!(member.query(session, &text), absent);
    }
}

#[test]
fn samples_follow_their_tables() {
    let member = Member::new();
    let session = &mut member.connect();
    member.run(session, "create table first (a int)");
    let keys = member.store.counts().keys;
    member.run(
        session,
        "create table t (a int, b int, long text);
        insert into t select i % 10, i % 10, repeat('é', 100) from generate_series(1, 1000) i",
    );
    for (change, condition, rows) in [
        ("select", "a = 1 and b = 1", 100),
        ("select", "long like 'é%'", 1000),
        ("alter table t add c int default 7", "c = 7", 1000),
        ("update t set a = 1", "a = 1", 1000),
        ("alter table t alter b type text using 'x'", "b = 'x'", 1000),
    ] {
        member.run(session, change);
        member.sweep();
        let plan = member.query(session, &format!("explain select from t where {condition}"));
        assert!(plan.contains(&format!("rows={rows} ")), "{change}: {plan}");
    }
    member.run(session, "drop table t");
    member.sweep();
    assert_eq!(member.store.counts().keys, keys);
}

/// The tables have about 9,000 rows. A bad order of joins, or a subquery that runs for each row, exceeds one of the limits.
#[test]
fn analytic_queries_do_little_more_than_read_their_tables() {
    let member = Member::new();
    let session = &mut member.connect();
    let tables = include_str!("../../../../benches/sql/analytic-data.sql");
    member.run(session, &tables.replace(":size", "1500"));
    member.sweep();
    let queries = include_str!("../../../../benches/sql/analytic.sql");
    let mut failures = String::new();
    for query in queries.split("\n\n").skip(1) {
        let text = format!("explain (analyze, costs off, timing off, summary off) {query}");
        let (plan, keys, calls) = measure(&member, session, &text);
        let rows = plan.split("actual rows=").skip(1).map(|node| {
            let (rows, loops) = node
                .split_once(')')
                .unwrap()
                .0
                .split_once(" loops=")
                .unwrap();
            rows.parse::<usize>().unwrap() * loops.parse::<usize>().unwrap()
        });
        let rows = rows.max().expect(&plan);
        if keys > 9_000 || calls > 20 || rows > 6_100 {
            failures += &format!("{query}\n  {keys} keys, {calls} calls, {rows} rows: {plan}\n");
        }
    }
    assert!(failures.is_empty(), "{failures}");
}

#[test]
fn entries_are_rejected_before_their_rows_are_fetched() {
    let member = Member::new();
    let session = &mut member.connect();
    member.run(session, "create table t (id int primary key, a int, b int, c int, d int, e int, pad text);
        insert into t select i, i % 10, i, i % 97, i % 11, i, repeat('x', 200) from generate_series(1, 3000) i;
        create index on t (a, b, c); create index on t (d)");
    member.sweep();
    for (text, expected, keys_max) in [
        (
            "select e from t where a = 1 and c = 1 and e > 1 order by b desc",
            "2911, 1941, 971",
            304,
        ),
        ("select count(e) from t where a = 1 and d = 1", "28", 601),
        (
            "select (select sum(e) from t where a = x and d = x and e < 200) from (values (1), (2)) v (x) limit 2",
            "112, 114",
            1202,
        ),
        (
            "update t set e = -e where a = 1 and c = 1 and e > 2000 returning id, e",
            "2911 | -2911",
            310,
        ),
    ] {
        let plan = member.query(session, &format!("explain {text}"));
        let (result, keys, _) = measure(&member, session, text);
        assert_eq!(result, expected, "{plan}");
        assert!(
            keys <= keys_max && plan.contains("Index Only Scan"),
            "{keys} keys: {plan}"
        );
    }
}

#[test]
fn wide_interval_uses_an_index_only_if_its_rows_are_clustered() {
    let member = Member::new();
    let session = &mut member.connect();
    member.run(
        session,
        "create table t (id int primary key, near int unique, far int unique);
        insert into t select i, i, i * 7919 % 21001 from generate_series(1, 21000) i",
    );
    member.sweep();
    for (column, scan) in [("near", "Index Scan"), ("far", "Seq Scan")] {
        let plan = member.query(
            session,
            &format!("explain select * from t where {column} < 4000"),
        );
        assert!(plan.starts_with(scan), "{plan}");
    }
}

/// `random()` makes a subquery run row by row, which gives the expected result.
#[test]
fn correlated_subqueries_share_their_calls() {
    let member = Member::new();
    let session = &mut member.connect();
    member.run(session, TABLES);
    member.sweep();
    member.run(session, "set flotilla.disabled_rewrites = 'decorrelate'");
    let mut failures = String::new();
    for (change, calls_max) in [
        (
            "select from users join posts on author = team where team = 0",
            14,
        ),
        (
            "begin; delete from posts where id < 450 or id > 2900",
            usize::MAX,
        ),
    ] {
        member.run(session, change);
        #[rustfmt::skip]
let cases = [
            ("select (select slug from posts where author = u.id ? order by id desc limit 1 offset 1) from u", 500),
            ("select (select id from posts where author = u.id and score > u.team * 9 ? order by id limit 1) from u", 2000),
            ("select (select (min(score), max(score)) from posts where state = 'done' and score > u.team ?) from u where id < 4", 200),
            ("select (select count(distinct score / 40) + u.team from posts where author = u.id - 5 ?) from u", 1700),
            ("select (select string_agg(name, u.name order by name) from posts join users e on e.id = editor where author = u.id ?) from u", 2200),
            ("select array(select distinct score / 30 from posts where author = u.id ? order by 1 desc) from u", 1700),
            ("select (select json_agg(p) from (select slug, (select name from users where id = editor) from posts where author = u.id ? order by score, id limit 2) p) from u", 2000),
            ("select case when team = 1 then (select sum(score) from posts where author = u.id ?) end from u", 260),
            ("select id from u where team = 0 or exists (select from posts where author = 5 * u.id ?)", 200),
            ("select id from u where team < all (select score from posts where editor = u.id ?)", 1700),
            ("select u.id, p.* from u left join lateral (select slug, u.name from posts where author = team ? order by id limit 3) p on true", 700),
            ("select u.id, p.* from u, lateral (select score % 2, count(*) from posts where author = u.id ? group by 1) p", 1700),
        ];
        for (query, keys_max) in cases {
            let text = |test| {
                format!(
                    "with u as (select * from users where id <= 100) select count(*), sum(hashtext(q::text)) from ({}) q",
                    query.replace('?', test)
                )
            };
            let expected = member.query(session, &text("and random() < 2"));
            let (result, keys, calls) = measure(&member, session, &text(""));
            if result != expected
                || !result.contains(" | ")
                || calls > calls_max
                || (keys > keys_max && calls_max < usize::MAX)
            {
                let plan = member.query(session, &format!("explain (costs off) {}", text("")));
                failures += &format!(
                    "{query}\n  gave {result} for {expected} from {keys} keys in {calls} calls: {plan}\n"
                );
            }
        }
    }
    assert!(failures.is_empty(), "{failures}");
    member.run(session, "rollback");
    let (result, _, calls) = measure(
        &member,
        session,
        "update users u set team = (select count(*) from posts where author = u.id)",
    );
    assert!(result == "UPDATE 400" && calls < 20, "{result}: {calls}");
}

#[test]
fn batches_of_a_table_without_a_key_are_deleted_by_address() {
    let member = Member::new();
    let session = &mut member.connect();
    member.run(
        session,
        "create table t as select generate_series(1, 3000) n; analyze",
    );
    for _ in 0..2 {
        let text = "delete from t where ctid in (select ctid from t limit 10)";
        let (result, keys, _) = measure(&member, session, text);
        assert_eq!(result, "DELETE 10");
        assert!(keys < 100, "{keys}");
    }
    assert_eq!(member.query(session, "select count(*) from t"), "2980");
}
