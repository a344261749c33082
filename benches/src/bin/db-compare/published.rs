//! The workload of the table in redb's README. As there, the databases run one after the other with 4 GiB each.
//!
//! It differs in two ways. The load and the removals use batches instead of one transaction, because Flotilla limits the size of a
//! batch. Each read is a transaction of its own.

use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

use benches::compare::{Failure, median, thousands};

use crate::data::{BATCH, BULK, Read, Shape, scan_all, write_all};
use crate::options::Options;
use crate::report::{Table, megabytes};
use crate::stores::{self, ALL_CACHED, Store};
use crate::system::{bytes_in, wait_until_idle};

const SHAPE: Shape = Shape::Binary;
const SINGLE_WRITES: u64 = 1_000;
const BATCHED_WRITES: u64 = 100_000;
const RANGE: usize = 10;

const RATES: [&str; 7] = [
    "bulk load, keys/s",
    "individual writes/s",
    "batches of 1,000, keys/s",
    "random reads/s",
    "random ranges of 10/s",
    "random reads/s, 2 threads",
    "removals/s",
];
const SIZES: [&str; 2] = [
    "size before the removals, MB",
    "size after the removals, MB",
];

fn rate(count: u64, work: &dyn Fn() -> Result<(), Failure>) -> Result<f64, Failure> {
    let start = Instant::now();
    work()?;
    Ok(count as f64 / start.elapsed().as_secs_f64())
}

fn median_of_three(count: u64, work: &dyn Fn() -> Result<(), Failure>) -> Result<f64, Failure> {
    let rates: Result<Vec<f64>, Failure> = (0..3).map(|_| rate(count, work)).collect();
    Ok(median(rates?))
}

fn read_all(store: &dyn Store, read: Read, mut numbers: Range<u64>) -> Result<(), Failure> {
    let mut key = Vec::new();
    numbers.try_for_each(|number| read.run(store, SHAPE, number, &mut key))
}

/// Returns the figures in the order of [`RATES`] and [`SIZES`].
fn measure(name: &str, dir: &Path, keys: u64) -> Result<([f64; 7], [u64; 2]), Failure> {
    let opened = stores::open(name, dir, ALL_CACHED)?;
    let store = &*opened;
    let write = |numbers: Range<u64>, batch: usize| {
        let puts = numbers.map(|number| SHAPE.put(number));
        write_all(store, puts, batch, Duration::MAX).map(drop)
    };
    let (more, all) = (keys + SINGLE_WRITES, keys + SINGLE_WRITES + BATCHED_WRITES);
    let load = rate(keys, &|| write(0..keys, BULK))?;
    let single = rate(SINGLE_WRITES, &|| {
        (keys..more).try_for_each(|number| store.put(&SHAPE.put(number)))
    })?;
    let batched = rate(BATCHED_WRITES, &|| write(more..all, BATCH))?;

    // In place of `len()`, which precedes the reads in the original.
    let end = scan_all(store, all)?;
    let (gets, scans) = (keys / 5, keys / 10);
    let get = median_of_three(gets, &|| read_all(store, Read::Get, 0..gets))?;
    let scan = median_of_three(scans, &|| {
        read_all(store, Read::Scan { len: RANGE, end }, 0..scans)
    })?;
    let second = store.second_reader()?;
    let other = &**second.as_ref().unwrap_or(&opened);
    let two = median_of_three(gets, &|| {
        std::thread::scope(|scope| {
            let thread = scope.spawn(|| read_all(other, Read::Get, 0..gets / 2));
            read_all(store, Read::Get, gets / 2..gets)?;
            thread.join().map_err(|_| "a reader panicked")?
        })
    })?;
    drop(second);
    wait_until_idle();
    let before = bytes_in(dir)?;

    let removals = rate(all / 2, &|| {
        let deletes = (0..all / 2).map(|number| SHAPE.delete(number));
        write_all(store, deletes, BULK, Duration::MAX).map(drop)
    })?;
    wait_until_idle();
    drop(opened);
    Ok((
        [load, single, batched, get, scan, two, removals],
        [before, bytes_in(dir)?],
    ))
}

pub(crate) fn run(options: &Options) -> Result<Table, Failure> {
    let mut all = Vec::new();
    for name in &options.engines {
        eprintln!("  redb's workload in {name}");
        let dir = tempfile::tempdir_in(&options.dir)?;
        all.push(measure(name, dir.path(), options.redb_keys)?);
    }
    let caption = format!(
        "The workload of redb's README, with 4 GiB: {} {}. The load and the removal of half the keys use durable batches of {}. Each \
         read is a transaction. No database is compacted by command, and Flotilla keeps the removed values as history.",
        thousands(options.redb_keys as f64),
        SHAPE.describe(),
        thousands(BULK as f64),
    );
    let mut table = Table::new(
        &caption,
        &format!("workload | {}", options.engines.join(" | ")),
    );
    for (at, label) in RATES.into_iter().enumerate() {
        let mut row = vec![label.to_owned()];
        for (rates, _) in &all {
            row.push(format!(
                "{} ({:.2})",
                thousands(rates[at]),
                all[0].0[at] / rates[at]
            ));
        }
        table.row(&row);
    }
    for (at, label) in SIZES.into_iter().enumerate() {
        let mut row = vec![label.to_owned()];
        row.extend(all.iter().map(|(_, sizes)| megabytes(sizes[at])));
        table.row(&row);
    }
    Ok(table)
}
