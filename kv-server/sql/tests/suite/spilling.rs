//! Statements whose sorts and hash tables are ten times as large as the session's memory.

use std::cell::Cell;
use std::io::{self, Cursor, Read, Seek, SeekFrom, Write};

use flotilla_sql::Limits;

use crate::harness::Member;

fn small() -> Limits {
    let mut limits = Limits::default();
    limits.session_bytes = 256 << 10;
    limits
}

/// 6,000 rows, each of which takes about 450 bytes of memory.
const SETUP: &str = "create view t as select i, nullif(i * 7 % 5000, 3) as k, repeat(md5((i % 5900)::text), 9) as s from generate_series(1, 6000) i";

#[test]
fn spilled_statements_give_the_rows_of_those_in_memory() {
    let members = [
        Member::new(),
        Member::spilling(small(), || Ok(Box::new(Cursor::new(Vec::new())))),
        Member::with_limits(small()),
    ];
    let mut sessions = members.each_ref().map(|member| {
        let mut session = member.connect();
        member.run(&mut session, SETUP);
        session
    });
    // Of a query with `order by`, the order counts too.
    for query in [
        "select s, row(i, k / 3.0, array[i > 5], to_jsonb(k), interval '1 day' * i, '::1'::inet, date 'infinity', i::float8) from t order by k desc, i",
        "select s, array[[i, k], [k, i]], array_fill(k, array[2], array[-i]), time '24:00' from t order by k desc, i",
        "select s, count(*), sum(k) from t group by s",
        "select string_agg(s, ','), array_agg(distinct k), json_agg(k order by -i), count(*) from t group by i % 100 order by i % 100",
        "select distinct s from t order by s desc",
        "select s from t union select s || 'x' from t",
        "select s from t intersect all select s from t where i > 50",
        "select s from t except select s from t where i between 50 and 5950",
        "select a.i, b.s from t a full join t b on a.k = b.k and a.i + b.i > 900",
        "select a.i, b.s from generate_series(6000, 1, -1) a (i) left join t b on a.i = b.k order by 1, 2",
        "select i from t where s not in (select s from t where i % 3 > 0)",
        "select i, s in (select s from t where i % 3 > 0) from t",
        "select s, lag(s, 2000) over w, sum(k) over (w rows 1500 preceding) from t window w as (order by i)",
    ] {
        let position = if query.contains("order by") {
            "nextval('n')"
        } else {
            "1"
        };
        let digest = format!(
            "create temp sequence n; select count(*), sum(hashtext(q::text)::numeric * {position}) from ({query}) q"
        );
        let results: Vec<_> = members
            .iter()
            .zip(&mut sessions)
            .map(|(member, session)| {
                let result = member.query(session, &digest);
                member.run(session, "discard temp");
                result
            })
            .collect();
        assert!(results[0].contains(" | "), "{query}: {results:?}");
        assert_eq!(results[1..], [&*results[0], "53200"], "{query}");
    }
}

#[test]
fn ten_times_the_sessions_memory_passes_through_each_operator() {
    let limits = flotilla_effort::pick(small(), small(), Limits::default());
    let member = Member::spilling(limits, || Ok(Box::new(tempfile::tempfile()?)));
    let mut session = member.connect();
    let rows = (10 * limits.session_bytes).div_ceil(960);
    member.run(&mut session, &format!("create view t as select i, repeat(md5(i::text), 30) s from generate_series(1, {rows}) i"));
    for query in [
        "select count(s) from (select s from t order by s offset 0) q",
        "select sum(n) from (select count(*) n from t group by s) q",
        "select count(distinct s) from t",
        "select sum(length(l)) / 960 from (select string_agg(s, '') l from t group by i % 200) q",
        "select sum(cardinality(l)) from (select array_agg(s order by -i) l from t group by i % 200) q",
        "select sum(n)::int / 2 from (select count(*) n from t group by rollup (s)) q",
        "select count(s order by -i) from t",
        "select count(*) from t a join t b using (s)",
        "select sum((s in (select s from t))::int) from t",
        "with w as materialized (select s from t) select count(s) / 2 from (table w union all table w) q",
        "select count(l) + 1 from (select lead(s) over () l from t) q",
    ] {
        let mut result = String::new();
        let peak = allocation_counter::measure(|| result = member.query(&mut session, query))
            .bytes_max as usize;
        assert_eq!(result, rows.to_string(), "{query}");
        // The small limit makes chunks of one row, whose positions take much of it.
        assert!(
            peak < 2 * limits.session_bytes + (1 << 20),
            "{query}: {peak} bytes"
        );
    }
}

#[test]
fn full_disk_fails_the_statement() {
    let member = Member::spilling(small(), || Err(io::ErrorKind::StorageFull.into()));
    let mut session = member.connect();
    member.run(&mut session, SETUP);
    assert_eq!(
        member.query(&mut session, "select s from t order by s"),
        "53100"
    );
    assert_eq!(member.query(&mut session, "select count(*) from t"), "6000");
}

thread_local! {
    /// The number of file calls that succeed before one fails.
    static PASSES: Cell<usize> = const { Cell::new(usize::MAX) };
}

fn call() -> io::Result<()> {
    match PASSES.replace(PASSES.get().wrapping_sub(1)) {
        0 => Err(io::ErrorKind::PermissionDenied.into()),
        _ => Ok(()),
    }
}

#[derive(Default)]
struct Failing(Cursor<Vec<u8>>);

impl Read for Failing {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        call().and_then(|()| self.0.read(buffer))
    }
}

impl Write for Failing {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        call().and_then(|()| self.0.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        call()
    }
}

impl Seek for Failing {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        call().and_then(|()| self.0.seek(to))
    }
}

#[test]
fn failed_file_call_fails_the_statement_and_frees_its_memory() {
    let member = Member::spilling(small(), || call().map(|()| Box::<Failing>::default() as _));
    let mut session = member.connect();
    member.run(&mut session, &SETUP.replace("1, 6000", "1, 900"));
    let query = "select count(*) from (select distinct s from t order by s) q";
    assert_eq!(member.query(&mut session, query), "900");
    let calls = usize::MAX - PASSES.get();
    assert!(calls > 3);
    for passes in (0..calls).step_by(calls.div_ceil(20)) {
        PASSES.set(passes);
        assert_eq!(
            member.query(&mut session, query),
            "58030",
            "after {passes} calls"
        );
    }
    assert_eq!(member.query(&mut session, query), "900");
}
