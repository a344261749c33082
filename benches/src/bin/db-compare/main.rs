//! Compares the library with redb, fjall, SQLite, sled, LMDB and RocksDB on one machine, with equal memory and the system's allocator.
//!
//! For puts and reads, each database in turn works for a short slice. The rounds repeat, and a figure is the median over the rounds.
//! `write and sync` is a baseline: one write of as many bytes as Flotilla writes for a put, and one fdatasync. `shared sync` is the
//! baseline for many threads, whose keys and values it writes together. The module `stores` has the configuration of each database.
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a benchmark prints what it measures"
)]

mod bare;
mod batches;
mod children;
mod cold;
mod data;
mod deletes;
mod history;
mod maps;
mod mixed;
mod options;
mod published;
mod puts;
mod reads;
mod report;
mod sizes;
mod stores;
mod system;
mod values;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use benches::compare::{Failure, write_table};

use crate::batches::Dataset;
use crate::data::Shape;
use crate::options::Options;

fn dataset(shape: Shape, options: &Options) -> Result<Dataset, Failure> {
    Ok(Dataset {
        engines: options.engines.clone(),
        shape,
        keys: options.keys,
        root: tempfile::tempdir_in(&options.dir)?,
    })
}

/// Runs the parts that share one fill with short keys. The parts that write come last.
fn short_keys(options: &Options, report: &mut String) -> Result<(), Failure> {
    let mut set = dataset(Shape::Short, options)?;
    if options.has_no_history
        && ["fill", "overwrites", "removals"]
            .into_iter()
            .any(|part| options.wants(part))
    {
        set.engines.insert(1, stores::NO_HISTORY);
    }
    if options.wants("fill") {
        batches::fill(&set, options.rounds.div_ceil(2), options.limit)?.publish(report);
    } else {
        batches::fill(&set, 1, Duration::ZERO)?;
    }
    let writers = std::mem::replace(&mut set.engines, options.engines.clone());
    if options.wants("reads") {
        reads::run(&set, options)?.publish(report);
    }
    if options.wants("memory") {
        children::memory(&set)?.publish(report);
    }
    if options.wants("open") {
        children::open(&set, options)?.publish(report);
    }
    set.engines = writers;
    if options.wants("overwrites") {
        batches::overwrite(&set, options)?.publish(report);
    }
    if options.wants("removals") {
        batches::remove(&set, options)?.publish(report);
    }
    Ok(())
}

fn run() -> Result<(), Failure> {
    let args: Vec<String> = std::env::args().collect();
    if args.get(1).is_some_and(|first| first == children::FLAG) {
        return children::child(&args[2..]);
    }
    let options = &Options::parse()?;
    let start = Instant::now();
    let mut report = "A figure in brackets is Flotilla's speed divided by that database's. Above 1, Flotilla is faster.\n".to_owned();
    if !options.left_out.is_empty() {
        let names = options.left_out.join(", ");
        report += &format!(
            "This run leaves out {names}: it was built without the feature `compare-system`.\n"
        );
    }
    println!("{report}");
    report.push('\n');
    if options.wants("puts") {
        puts::run(options)?.publish(&mut report);
    }
    if options.wants("merges") {
        puts::during_merges(options)?.publish(&mut report);
    }
    let need_fill = ["fill", "reads", "memory", "open", "overwrites", "removals"];
    if need_fill.into_iter().any(|part| options.wants(part)) {
        short_keys(options, &mut report)?;
    }
    if options.wants("paths") {
        let mut set = dataset(Shape::Paths, options)?;
        set.engines
            .retain(|name| !matches!(*name, "SQLite" | "sled"));
        batches::fill(&set, 1, options.limit)?.publish(&mut report);
        reads::run(&set, options)?.publish(&mut report);
    }
    let parts: [(_, fn(&Options) -> _); _] = [
        ("unsynced", puts::unsynced),
        ("compressed", sizes::compressed),
        ("churn", sizes::churn),
        ("values", values::run),
        ("history", history::run),
        ("queue", deletes::queue),
        ("space", deletes::space),
        ("maps", maps::calls),
        ("transactions", maps::transactions),
        ("mixed", mixed::run),
        ("tiny", mixed::tiny),
        ("cold", cold::run),
        ("redb", published::run),
    ];
    for (_, run) in parts.into_iter().filter(|(part, _)| options.wants(part)) {
        run(options)?.publish(&mut report);
    }
    if let Some(path) = &options.write {
        write_table(path, "db-compare", &report)?;
        eprintln!("wrote the tables into {}", path.display());
    }
    eprintln!("took {:.0} s", start.elapsed().as_secs_f64());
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
