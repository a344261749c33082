//! Gets and scans by the size of the values: right after a fill, and once the databases have settled.
//!
//! The first reads follow each database's own fill without a pause, so they compete with its merges. The later ones alternate.

use std::time::Duration;

use benches::compare::{Failure, Series, ratio, take_turns, thousands};

use crate::data::{BATCH, BULK, Read, Shape, write_all};
use crate::options::Options;
use crate::reads::{exercise, rate, reader};
use crate::report::{Table, latencies};
use crate::stores::{self, MEMORY, OURS, is_lsm};
use crate::system::wait_until_idle;

/// Returns each database's gets and scans, right after the fill and settled.
fn measure(bytes: usize, options: &Options) -> Result<[Vec<Series>; 2], Failure> {
    let shape = Shape::Sized(bytes);
    let keys = (options.keys * 116 / (16 + bytes as u64)).clamp(1, options.keys);
    let last = (0..keys).max_by_key(|number| shape.delete(*number).0);
    let (len, end) = (
        ((1 << 19) / bytes).clamp(2, 100),
        shape.digest(last.unwrap_or(0)),
    );
    let reads = [Read::Get, Read::Scan { len, end }];
    let root = tempfile::tempdir_in(&options.dir)?;
    let (mut all, mut fresh) = (Vec::new(), Vec::new());
    for &name in options
        .engines
        .iter()
        .filter(|name| !matches!(**name, "SQLite" | "sled"))
    {
        let store = stores::open(name, &root.path().join(name), MEMORY)?;
        let batch = if is_lsm(name) {
            BATCH.min((1 << 20) / bytes)
        } else {
            4 * BULK
        };
        write_all(
            &*store,
            (0..keys).map(|number| shape.put(number)),
            batch,
            Duration::MAX,
        )?;
        let works = reads.map(|read| (name, vec![reader(&*store, shape, keys, read)]));
        fresh.extend(take_turns(works.into(), options.rounds, options.slice / 4)?);
        store.compact()?;
        for read in reads.into_iter().rev() {
            let slices = if name.starts_with(OURS) { 10 } else { 2 };
            exercise(reader(&*store, shape, keys, read), slices * options.slice)?;
        }
        wait_until_idle();
        all.push((name, store));
    }
    let mut works = Vec::new();
    for (name, store) in &all {
        works.extend(reads.map(|read| (*name, vec![reader(&**store, shape, keys, read)])));
    }
    Ok([fresh, take_turns(works, options.rounds, options.slice)?])
}

pub(crate) fn run(options: &Options) -> Result<Table, Failure> {
    let caption = format!(
        "Gets and scans by the size of the values, with 64 MiB: up to {} keys and {} MB. A scan reads 100 values or 512 KiB.",
        thousands(options.keys as f64),
        options.keys * 116 / 1_000_000,
    );
    let header = "value, B | when | database | gets/s | p50, p99, us | scans/s | p50, p99, us";
    let mut table = Table::new(&caption, header);
    for &bytes in &options.values {
        eprintln!("  reading values of {bytes} B");
        for (when, all) in ["after the fill", "settled"]
            .into_iter()
            .zip(measure(bytes, options)?)
        {
            for pair in all.chunks(2) {
                let mut row = vec![
                    thousands(bytes as f64),
                    when.to_owned(),
                    pair[0].engine.to_owned(),
                ];
                for (theirs, ours) in pair.iter().zip(&all) {
                    let ratio = ratio(&ours.rates, &theirs.rates);
                    row.extend([
                        format!("{} ({ratio:.2})", thousands(rate(theirs))),
                        latencies(theirs),
                    ]);
                }
                table.row(&row);
            }
        }
    }
    Ok(table)
}
