//! Statements that are large in every way we know. Each gives its result or an error within the member's memory, as the allocator measures it.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use flotilla_sql::Limits;
use flotilla_sql_types::{Type, from_text};
use futures_lite::future::block_on;

use crate::harness::Member;

const MEMBER_BYTES: usize = 16 << 20;

fn small_member(bytes: usize) -> Member {
    let mut limits = Limits::default();
    limits.member_bytes = bytes;
    Member::with_limits(limits)
}

/// Copies of `item` with commas between them, in which `#` is the copy's number from 1.
fn list(item: &str, count: usize) -> String {
    let items = (1..=count).map(|number| item.replace('#', &number.to_string()));
    items.collect::<Vec<_>>().join(",")
}

/// Puts `form` around `core` again and again, in the place of its `@`.
fn nest(form: &str, core: &str, depth: usize) -> String {
    (0..depth).fold(core.to_owned(), |inner, _| form.replace('@', &inner))
}

/// In the statements, `BIG` is a new value of 400 kB for each `g`, and `SERIES` gives 200 values of `g`.
fn check(cases: &[(&str, &str)]) {
    let member = small_member(MEMBER_BYTES);
    let mut session = member.connect();
    let setup = format!(
        "create table t (k int primary key, s text); insert into t values (0, repeat('x', 400000)); create table wide ({})",
        list("c# text", 1000)
    );
    member.run(&mut session, &setup);
    let mut faults = Vec::new();
    for (text, expected) in cases {
        let text = text
            .replace("BIG", "repeat(md5(g::text), 12500)")
            .replace("SERIES", "generate_series(1, 200) g");
        let mut result = String::new();
        let peak = allocation_counter::measure(|| result = member.query(&mut session, &text))
            .bytes_max as usize;
        if result != *expected || peak > 2 * MEMBER_BYTES {
            faults.push(format!("{text:.120}: {result:.20} with {peak} bytes"));
        }
        // This needs most of the memory, so the statement has returned its own.
        member.run(&mut session, "select octet_length(repeat('x', 3000000))");
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn definitions_count_towards_the_limits() {
    let create = |command: &str, ending: &str| {
        format!(
            "do $$ begin for g in 1..1000 loop execute format('{command}', g, repeat(md5(g::text), 1000)); {ending} end loop; end $$"
        )
    };
    let function = |schema| {
        format!("create function {schema}.f%s() returns text language sql as $f$ select %L $f$")
    };
    check(&[
        (&create(&function("pg_temp"), ""), "53200"),
        (&create(&function("public"), ""), "53200"),
        (
            &create("create temp view v%s as select %L::text", ""),
            "53200",
        ),
        (&create("create table u%s (a text default %L)", ""), "53200"),
        (&create(&function("public"), "commit;"), "53200"),
        ("drop function f1, f2", "DROP FUNCTION"),
        ("create table fits ()", "CREATE TABLE"),
    ]);
}

#[test]
fn state_of_a_session_and_its_copies_count_towards_the_limits() {
    let with_savepoints = |count: usize, command: &str| {
        let all = (1..=count).map(|n| command.replace('#', &n.to_string()));
        format!(
            "begin; savepoint s; {}",
            Vec::from_iter(all).join("; savepoint s; ")
        )
    };
    #[rustfmt::skip]
    check(&[
        ("select count(set_config('a.b' || g, repeat('x', 65000), false)) from generate_series(1, 900) g", "53200"),
        ("select count(length(set_config('a.b' || BIG, '', false))) from SERIES", "53200"),
    ]);
    let member = small_member(MEMBER_BYTES / 4);
    let setup = format!(
        "create table wide ({}); create function f(n int) returns int language plpgsql set a.n = '1' as $$ begin return f(n - 1) + 1; end $$",
        list("c# int", 300)
    );
    member.run(&mut member.connect(), &setup);
    let each = |count, command: &str| list(command, count).replace(";,", ";");
    let children = each(
        100,
        "create table child# (p int references parent initially deferred);",
    );
    member.run(
        &mut member.connect(),
        &format!("create table parent (p int primary key); {children}"),
    );
    let in_loop = |body: &str| {
        format!("do $$ declare c refcursor; begin for i in 1..1000 loop {body}; end loop; end $$")
    };
    let long = "select set_config('a.long', repeat('x', 60000), false), set_config('a.longer', repeat('x', 65000), false);";
    for text in [
        format!("{long} {}", with_savepoints(300, "set a.n = '#'")),
        format!("{long} select f(0)"),
        with_savepoints(1_000, "listen channel_#"),
        with_savepoints(200, "alter table wide alter c1 set default #"),
        with_savepoints(1_000, "create role r#"),
        format!(
            "begin; {} {}",
            each(100, "insert into child# values (1);"),
            "savepoint s;".repeat(3_000)
        ),
        in_loop(
            "c := null; open c scroll for select repeat('x', 200) || g from generate_series(1, 190) g; move last in c",
        ),
        in_loop(
            "alter table wide alter c1 set default 1; c := null; open c for select * from wide",
        ),
        "select count(pg_advisory_lock(g)) from generate_series(1, 100000) g".to_owned(),
    ] {
        let (mut session, mut result) = (member.connect(), String::new());
        let peak = allocation_counter::measure(|| result = member.query(&mut session, &text));
        assert_eq!(result, "53200", "{text:.200}");
        assert!(
            peak.bytes_max < MEMBER_BYTES as u64,
            "{text:.200}: {} bytes",
            peak.bytes_max
        );
    }
}

#[test]
fn what_recursion_and_prepared_statements_multiply_counts_towards_the_limits() {
    let member = small_member(MEMBER_BYTES / 4);
    let function = |name: &str, body: &str| {
        format!(
            "create function {name}(n int) returns int language plpgsql as $$ declare r record; begin {body}; return 0; end $$;"
        )
    };
    let setup = [
        format!("create table wide ({});", list("c# int", 1_000)),
        function(
            "loops",
            "for r in select repeat('x', 900) || i from generate_series(1, 50) i loop return loops(n - 1); end loop",
        ),
        function(
            "dynamic",
            "execute 'select dynamic(1);' || repeat('end;', 1000)",
        ),
    ];
    member.run(&mut member.connect(), &setup.concat());
    let each = |command: &str| list(command, 500).replace(";,", ";");
    for text in [
        "select loops(0)".to_owned(),
        "select dynamic(0)".to_owned(),
        each("prepare p# as insert into wide (c1) values (1);"),
        each("prepare p# as select * from wide; create temp table t# ();"),
    ] {
        let (mut session, mut result) = (member.connect(), String::new());
        let peak = allocation_counter::measure(|| result = member.query(&mut session, &text));
        assert_eq!(result, "53200", "{text:.60}");
        let bytes = peak.bytes_max as usize;
        assert!(bytes < MEMBER_BYTES * 3 / 4, "{text:.60}: {bytes} bytes");
    }
}

#[test]
fn only_small_statements_run_while_the_process_is_out_of_memory() {
    static IS_EXHAUSTED: AtomicBool = AtomicBool::new(false);
    let mut limits = Limits::default();
    limits.is_exhausted = || IS_EXHAUSTED.load(Relaxed);
    let member = Member::with_limits(limits);
    let mut session = member.connect();
    let prepare = format!(
        "create table t (k int primary key); prepare p as select 1 in ({})",
        list("#", 100_000)
    );
    member.run(&mut session, &prepare);
    IS_EXHAUSTED.store(true, Relaxed);
    let large = "select length(repeat('x', 3000000))";
    assert_eq!(member.query(&mut session, large), "53200");
    let medium = format!("prepare p as select 1 in ({})", list("#", 800));
    assert_eq!(member.query(&mut member.connect(), &medium), "53200");
    member.run(&mut session, "begin; rollback; deallocate all");
    member.run(&mut session, "insert into t values (1); select * from t");
    IS_EXHAUSTED.store(false, Relaxed);
    member.run(&mut session, large);
}

#[test]
fn replaced_descriptors_that_nothing_needs_are_freed_and_do_not_count() {
    let member = small_member(MEMBER_BYTES / 4);
    let [mut session, mut other] = [member.connect(), member.connect()];
    member.run(
        &mut session,
        &format!("create table wide ({})", list("c# int", 300)),
    );
    let alter = "alter table wide alter c1 set default 1";
    let peak = allocation_counter::measure(|| {
        for number in 0..100 {
            member.run(&mut other, alter);
            member.run(
                &mut session,
                &format!("prepare p{number} as select c1 from wide"),
            );
        }
    });
    assert!(peak.bytes_max < 6 << 20, "{} bytes", peak.bytes_max);
    let migration = format!("savepoint s; {alter}; release s;").repeat(100);
    member.run(
        &mut session,
        &format!("execute p0; begin; savepoint first; {migration} commit"),
    );
}

#[test]
fn rows_that_fit_one_by_one_stream_through_every_operator() {
    #[rustfmt::skip]
    let sources = [
        "SERIES, BIG s",
        "(select BIG s from SERIES offset 0) x",
        "(select BIG s from SERIES offset 0) x where s <> ''",
        "(select unnest(array[BIG]) s from SERIES) x",
        "(select (select BIG) s from SERIES) x",
        "(select g, BIG s from SERIES offset 0) x left join generate_series(1, 9) h on g = h",
        "(select BIG s from SERIES union all select null) x",
        "SERIES, lateral (select s from t where k < g) x",
        &format!("(values {}) x (s)", list("(repeat('#', 150000))", 200)),
        &format!("SERIES, md5(g::text) s, {}", list("(select) x# left join wide w# on true", 8)),
    ];
    let texts = sources.map(|source| format!("select count(s) from {source}"));
    check(&texts.each_ref().map(|text| (&**text, "200")));
}

#[test]
fn states_of_many_aggregates_count_together() {
    for function in [
        "string_agg(@, '')",
        "array_agg(@)",
        "json_agg(@)",
        "jsonb_object_agg(g, @)",
    ] {
        let texts = ["", "over ()"].map(|window| {
            let call = function.replace('@', "repeat('x', 5000 + # + g)");
            format!(
                "select {} from SERIES limit 1",
                list(&format!("{call} {window} is null"), 60)
            )
        });
        check(&texts.each_ref().map(|text| (&**text, "53200")));
    }
}

#[test]
fn values_that_do_not_fit_fail_the_statement() {
    let of_t = |outputs: String| format!("select {outputs} from t");
    #[rustfmt::skip]
    check(&[
        ("select repeat('x', 60000000) = ''", "53200"),
        ("select ('[' || repeat('1,', 1000000) || '1]')::jsonb is null", "53200"),
        ("select ('{' || repeat('1e99999,', 2000) || '1}')::text[]::numeric[] is null", "53200"),
        ("select array_agg(g::text)::char(1000000)[] is null from SERIES", "53200"),
        ("select array_agg(1e-16000)::text from generate_series(1, 50000)", "53200"),
        ("select repeat(',', 2000000)::regclass", "54000"),
        ("select to_regtype(repeat(',', 2000000))", "54000"),
        ("insert into t select g, BIG from SERIES", "53200"),
        ("insert into t select g, (select s from t) from SERIES", "53200"),
        (&format!("insert into wide {}", of_t(list("s", 1000))), "53200"),
        (&format!("copy ({}) to stdout", of_t(list("s", 300))), "53200"),
        (&of_t(list("s", 1000)), "54000"),
        (&of_t(list("s || #", 200)), "53200"),
        (&of_t(format!("array[{}]::text", list("s", 1000))), "54000"),
        (&of_t(format!("coalesce({})", list("nullif((select s || ''), s)", 200))), "53200"),
        (&of_t(format!("count(*) over (order by {})", list("s", 1000))), "53200"),
        (&format!("{0} union {0}", of_t(list("s", 1000))), "53200"),
        (&of_t(nest("left(s || s || s || @, 1)", "s", 30)), "53200"),
        (&of_t(nest("row(@)", "'\"'", 40)), "54000"),
        ("with recursive r (v) as (select row(1) union all select row(v) from r) select count(*) from r", "54001"),
    ]);
}

#[test]
fn trees_that_do_not_fit_fail_the_statement() {
    let long = format!("(select coalesce({}) v from t) x", list("k", 2000));
    #[rustfmt::skip]
    check(&[
        (&format!("insert into t values {}", list("(#, 'value')", 5000)), "INSERT 0 5000"),
        (&format!("select count(*) from t where k::text in ({})", list("'#'", 30_000)), "5000"),
        (&format!("select cardinality(array[{}])", list("1", 400_000)), "53200"),
        (&"select;".repeat(100_000), "53200"),
        (&format!("select 1 in ({})", list("1e99999", 2000)), "53200"),
        (&format!("select coalesce({})", list("'{1e99999}'::numeric[]", 2000)), "53200"),
        (&format!("insert into wide values {}", list("('')", 5000)), "53200"),
        (&format!("select coalesce({}) from wide", list("wide", 2000)), "53200"),
        (&format!("select coalesce({})", list("exists (table wide)", 2000)), "53200"),
        (&format!("select coalesce({}) from {long} where v = 7", list("v", 2000)), "7"),
        (&format!("select {} from {long} where v < 0", list("*", 1500)), ""),
        (&format!("select from ({}) x where coalesce({}) = 1", ["select k from t"; 300].join(" union all "), list("k", 3000)), "53200"),
        (&format!("select from t where k in ({})", list("k", 100_000)), "53200"),
        (&format!("select from t window w as (order by {}), {}", list("k", 1000), list("w# as (w)", 1000)), "53200"),
    ]);
}

#[test]
fn longest_accepted_lists_stay_within_the_memory() {
    const BYTES: usize = 4 << 20;
    let member = small_member(BYTES);
    let mut session = member.connect();
    member.run(&mut session, "create table t (k int primary key, s text)");
    #[rustfmt::skip]
    let forms = [
        ("explain insert into t values @", "(#)"), ("explain values @", "(#)"), ("select from t where k in (@)", "k"),
        ("select from t where (k, s) in (@)", "(#,'')"), ("select coalesce(@) from t", "-k"), ("select coalesce(@) from t", "abs(k)"),
        ("select coalesce(@) from t", "(select 1 from t)"), ("select coalesce(@) from t", "s::int"),
    ];
    for (form, item) in forms {
        for count in (10..).map(|power| 1 << power) {
            let (text, mut result) = (form.replace('@', &list(item, count)), String::new());
            let peak = allocation_counter::measure(|| result = member.query(&mut session, &text))
                .bytes_max as usize;
            assert!(
                peak < 2 * BYTES,
                "{form} with {count} of {item}: {peak} bytes"
            );
            if result == "53200" {
                break;
            }
        }
    }
}

#[test]
fn tallest_plans_fit_in_the_stack_of_a_thread() {
    let windows = (1..=16).map(|n| format!("max(k) over (order by k + {n})"));
    let forms = [
        format!("(select {} k from @ x)", nest("abs(@)", "k", 30)),
        format!(
            "(select greatest({}) k from @ x)",
            windows.collect::<Vec<_>>().join(",")
        ),
        format!(
            "(select k from @ x, (select from {}) y offset 0)",
            list("(select) a#", 40)
        ),
    ];
    let run = move || {
        let member = Member::new();
        let mut session = member.connect();
        for form in forms {
            let text = |depth| format!("select k from {} x", nest(&form, "(select 1 k)", depth));
            let mut results = (1..=40)
                .rev()
                .map(|depth| member.query(&mut session, &text(depth)));
            assert_eq!(
                results.find(|result| result != "54001").unwrap(),
                "1",
                "{form}"
            );
        }
        // Merged subqueries make one long chain of joins.
        let joins = list(
            &format!("(select from {}) b#", list("(values (1)) a#", 6)),
            7,
        );
        let form = format!("(select k from @ x, {joins} offset 0)");
        for (depth, result) in [(4, "1"), (20, "54001")] {
            let text = format!("select k from {} x", nest(&form, "(select 1 k)", depth));
            assert_eq!(member.query(&mut session, &text), result);
        }
        let joins = list(&format!("(select from {}) b#", list("(select) a#", 40)), 40);
        assert_eq!(
            member.query(&mut session, &format!("select 1 from {joins}")),
            "1"
        );
    };
    // Unoptimised code needs several times the stack.
    let thread = std::thread::Builder::new().stack_size(if cfg!(debug_assertions) {
        8 << 20
    } else {
        2 << 20
    });
    thread.spawn(run).unwrap().join().unwrap();
}

#[test]
fn statements_and_parameters_of_all_sessions_share_the_members_memory() {
    let member = small_member(MEMBER_BYTES);
    let (mut first, mut second) = (member.connect(), member.connect());
    let text = format!("select 1 in ({})", list("#", 200));
    let refusal = (0..2000).find_map(|n| block_on(first.parse(&format!("s{n}"), &text, &[])).err());
    assert_eq!(refusal.unwrap().code, "53200");
    assert_eq!(member.query(&mut second, &text), "t");
    let mut decode =
        || block_on(second.decode(&|context| from_text(Type::NUMERIC, "1e99999", context)));
    let mut bind = |count| {
        (0..count)
            .map(|_| decode())
            .collect::<Result<Vec<_>, _>>()
            .err()
            .map(|error| error.code)
    };
    assert_eq!(bind(100), Some("53200"));
    member.run(&mut first, "deallocate all");
    assert_eq!(bind(100), None);
    assert_eq!(bind(1000), Some("53200"));
}

#[test]
fn long_lists_give_the_results_of_single_comparisons() {
    let member = Member::new();
    let mut session = member.connect();
    for ty in ["int", "numeric", "float8", "text", "char(5)", "jsonb"] {
        for last in [
            "'7'",
            "null",
            "(select (g * 2 - 50)::text)",
            "(select '55')",
        ] {
            let items = format!("{},{last}::{ty}", list(&format!("'#'::{ty}"), 40));
            let single = format!("(v = {})", items.replace(',', " or v = "));
            let text = format!(
                "select count(*) from (select g, nullif(g, 3)::text::{ty} v from generate_series(0, 60) g offset 0) x
                 where (v in ({items}), not v <> all (array[{items}]), (select v = any (array[{items}])))
                 is not distinct from ({single}, {single}, {single})"
            );
            assert_eq!(member.query(&mut session, &text), "61", "{ty} {last}");
        }
    }
}

#[test]
fn locks_and_serializable_reads_count_towards_the_limits() {
    let mut limits = Limits::default();
    (limits.session_bytes, limits.member_bytes) = (1 << 20, 4 << 20);
    let member = Member::spilling(limits, || Ok(Box::new(tempfile::tempfile()?)));
    let [mut session, mut other] = [member.connect(), member.connect()];
    member.run(
        &mut session,
        "create table t as select generate_series(1, 30000) k; create table long (k text primary key)",
    );
    let mut ask = |text: &str| {
        let mut result = String::new();
        let peak = allocation_counter::measure(|| result = member.query(&mut session, text));
        assert!(peak.bytes_max < 4 << 20, "{text}: {} bytes", peak.bytes_max);
        member.run(&mut session, "rollback");
        result
    };
    assert_eq!(
        ask("begin; select count(*) from (select from t for update) x"),
        "30000"
    );
    assert_eq!(
        ask(
            "begin isolation level serializable; select count((select k from long where k = lpad(g::text, 2600, 'x'))) from generate_series(1, 4000) g"
        ),
        "0"
    );
    // The other session has a lock in every interval.
    member.run(
        &mut other,
        "begin; select from t where k % 100 = 0 for update",
    );
    assert_eq!(
        ask("begin; select count(*) from (select from t for update skip locked) x"),
        "53200"
    );
}
