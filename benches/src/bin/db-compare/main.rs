//! The library against redb, fjall, SQLite and sled, alternating on one machine.
//!
//! Each database in turn works for a short slice; the rounds repeat, and a figure is the median over the rounds. All have their own
//! defaults, and every put is synced before the next; SQLite is in WAL mode with `synchronous=FULL`. `write and sync` is no database: one
//! write of as many bytes as ours writes for a put, and one fdatasync. Nor is `shared sync`: threads that have their keys and values
//! written together. The files of all databases are read once before each kind of read, so that all find them in the page cache.
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a benchmark prints what it measures"
)]

mod bare;
mod puts;
mod reads;
mod report;
mod stores;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use benches::compare::{Failure, mix, write_table};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Threads and bytes of a value.
const PUTS: [(u64, usize); 4] = [(1, 100), (1, 1024), (16, 100), (16, 1024)];

const USAGE: &str = "\
usage: db-compare [--only puts|reads] [--keys N] [--rounds N] [--slice-ms N] [--dir DIR] [--write FILE]

  --only PART     measure one part                                            [default: both]
  --keys N        keys of the databases that are read                         [default: 1000000]
  --rounds N      slices of each database and workload                        [default: 9]
  --slice-ms N    length of a slice in milliseconds                           [default: 500]
  --dir DIR       an existing directory on the disk to measure                [default: target]
  --write FILE    where the table goes, between its markers                   [default: docs/BENCHMARKS.md;
                  an empty name, and a run of one part, write none]";

struct Options {
    only: Option<String>,
    keys: u64,
    rounds: usize,
    slice: Duration,
    dir: PathBuf,
    write: PathBuf,
}

fn options() -> Result<Options, Failure> {
    let mut found = Options {
        only: None,
        keys: 1_000_000,
        rounds: 9,
        slice: Duration::from_millis(500),
        dir: "target".into(),
        write: "docs/BENCHMARKS.md".into(),
    };
    let mut args = std::env::args().skip(1);
    while let Some(name) = args.next() {
        let mut value = || args.next().ok_or(format!("{name} needs a value\n{USAGE}"));
        match name.as_str() {
            "--only" => found.only = Some(value()?),
            "--keys" => found.keys = value()?.parse::<u64>()?.max(100_000),
            "--rounds" => found.rounds = value()?.parse::<usize>()?.max(1),
            "--slice-ms" => found.slice = Duration::from_millis(value()?.parse()?),
            "--dir" => found.dir = value()?.into(),
            "--write" => found.write = value()?.into(),
            "--help" => {
                println!("{USAGE}");
                std::process::exit(0);
            }
            _ => return Err(format!("unknown argument {name}\n{USAGE}").into()),
        }
    }
    Ok(found)
}

/// Keys in an order without a pattern.
fn key(number: u64) -> Vec<u8> {
    format!("{:016x}", mix(number + 1)).into_bytes()
}

fn run() -> Result<(), Failure> {
    let args: Vec<_> = std::env::args().collect();
    if let [_, child, name, dir, first, count] = &args[..]
        && child == "--child"
    {
        return reads::child(name, Path::new(dir), first.parse()?, count.parse()?);
    }
    let options = options()?;
    let began = Instant::now();
    let wanted = |part: &str| options.only.as_ref().is_none_or(|only| only == part);
    let mut table = String::new();
    if wanted("puts") {
        let mut points = Vec::new();
        for (threads, bytes) in PUTS {
            eprintln!("puts of {bytes} B by {threads}: {} rounds", options.rounds);
            let dir = tempfile::tempdir_in(&options.dir)?;
            let point = puts::run((threads, bytes), dir.path(), options.rounds, options.slice)?;
            points.push((threads, bytes, point));
        }
        table += &report::puts(&points);
    }
    if wanted("reads") {
        eprintln!("{} keys", options.keys);
        let dir = tempfile::tempdir_in(&options.dir)?;
        let found = reads::run(options.keys, dir.path(), options.rounds, options.slice)?;
        table += &report::reads(&found);
    }
    println!("{table}");
    if options.only.is_none() && !options.write.as_os_str().is_empty() {
        write_table(&options.write, "db-compare", &table)?;
        eprintln!("wrote the table into {}", options.write.display());
    }
    eprintln!("took {:.0} s", began.elapsed().as_secs_f64());
    Ok(())
}

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("db-compare: {error}");
            ExitCode::FAILURE
        }
    }
}
