//! Measures `Db::sql` beside SQLite (WAL, `synchronous=FULL`) in one process, in rounds that alternate.
//!
//! `cargo run --release -p benches --features compare-sql --bin sqlite-compare [DIRECTORY]`

#![expect(clippy::print_stdout, reason = "the program prints its figures")]

use std::error::Error;
use std::time::{Duration, Instant};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

type Outcome<T> = Result<T, Box<dyn Error>>;

const ROWS: i64 = 100_000;
const ROUNDS: usize = 7;
const ROUND: Duration = Duration::from_secs(1);
const READ: &str = "SELECT v FROM t WHERE id = $1";
const WRITE: &str = "UPDATE t SET n = n + 1 WHERE id = $1";

/// Operations per second, then p50 and p99 in microseconds.
fn round(id: &mut i64, operation: &mut dyn FnMut(i64) -> Outcome<bool>) -> Outcome<[f64; 3]> {
    let (began, mut times) = (Instant::now(), Vec::new());
    let mut last = began;
    while last - began < ROUND {
        *id = (*id + 61_813) % ROWS;
        if !operation(*id)? {
            return Err(format!("row {id} is wrong").into());
        }
        let now = Instant::now();
        times.push(now - std::mem::replace(&mut last, now));
    }
    times.sort_unstable();
    let percentile = |part: usize| times[times.len() * part / 100].as_secs_f64() * 1e6;
    Ok([
        times.len() as f64 / (last - began).as_secs_f64(),
        percentile(50),
        percentile(99),
    ])
}

fn compare(
    name: &str,
    ours: &mut dyn FnMut(i64) -> Outcome<bool>,
    theirs: &mut dyn FnMut(i64) -> Outcome<bool>,
) -> Outcome<()> {
    let (mut id, mut rounds) = (0, Vec::new());
    for _ in 0..ROUNDS {
        rounds.push([round(&mut id, ours)?, round(&mut id, theirs)?]);
    }
    for (at, figure) in ["per second", "p50, µs", "p99, µs"].iter().enumerate() {
        let median = |of: &dyn Fn(&[[f64; 3]; 2]) -> f64| {
            let mut figures: Vec<_> = rounds.iter().map(of).collect();
            figures.sort_by(f64::total_cmp);
            figures[ROUNDS / 2]
        };
        let (ours, theirs) = (median(&|round| round[0][at]), median(&|round| round[1][at]));
        let ratio = median(&|round| round[0][at] / round[1][at]);
        println!("{name:8} {figure:11} {ours:10.1} {theirs:10.1} {ratio:6.2}");
    }
    Ok(())
}

fn main() -> Outcome<()> {
    let dir = tempfile::tempdir_in(std::env::args().nth(1).as_deref().unwrap_or("/var/tmp"))?;
    let db = flotilla::Db::open(dir.path().join("flotilla"))?;
    let mut ours = db.sql("bench")?;
    let theirs = rusqlite::Connection::open(dir.path().join("sqlite"))?;
    theirs.execute_batch(
        "PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; PRAGMA cache_size = -65536",
    )?;
    let value = "v".repeat(100);
    let load = format!("CREATE TABLE t (id integer PRIMARY KEY, n integer, v text);
         WITH RECURSIVE s (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM s WHERE i + 1 < {ROWS}) INSERT INTO t SELECT i, 0, '{value}' FROM s");
    ours.execute_script(&load)?;
    theirs.execute_batch(&load)?;
    println!(
        "{:20} {:>10} {:>10} {:>6}",
        "", "Flotilla", "SQLite", "ratio"
    );
    compare(
        "read",
        &mut |id| Ok(ours.query(READ, &[&id])?[0].get::<String>(0)? == value),
        &mut |id| {
            Ok(theirs
                .prepare_cached(READ)?
                .query_row([id], |row| row.get::<_, String>(0))?
                == value)
        },
    )?;
    compare(
        "write",
        &mut |id| Ok(ours.execute(WRITE, &[&id])? == 1),
        &mut |id| Ok(theirs.prepare_cached(WRITE)?.execute([id])? == 1),
    )
}
