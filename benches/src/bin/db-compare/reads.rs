//! Gets and ranges at random keys, in alternating slices.
//!
//! The figures describe a settled database. fjall and RocksDB are compacted by command first. Flotilla merges tables when reads pay for
//! it, so it serves reads for three seconds instead. Then a scan of all keys and a slice of gets fill each cache.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use benches::compare::{Failure, Series, Work, median, mix, ratio, take_turns, thousands};

use crate::batches::Dataset;
use crate::data::{Read, Shape, scan_all};
use crate::options::Options;
use crate::report::{Table, latencies};
use crate::stores::{self, ALL_CACHED, MEMORY, OURS, Store};
use crate::system::wait_until_idle;

/// Keys of one range.
const RANGE: usize = 100;
/// One of this many reads is timed. Reading the clock for each would lower the rate of the fastest databases.
const SAMPLE: u32 = 32;

/// One thread's reads of the first `keys` keys. A call does [`SAMPLE`] reads, and times the last.
pub(crate) fn reader(store: &dyn Store, shape: Shape, keys: u64, read: Read) -> Work<'_> {
    // Each reader has its own sequence, so that none finds its keys cached by an earlier one.
    static READERS: AtomicU64 = AtomicU64::new(0);
    let mut drawn = READERS.fetch_add(1, Ordering::Relaxed) << 40;
    let mut key = Vec::new();
    let mut one = move || {
        drawn += 1;
        read.run(store, shape, mix(drawn) % keys, &mut key)
    };
    Box::new(move || {
        for _ in 1..SAMPLE {
            one()?;
        }
        let start = Instant::now();
        one()?;
        Ok(start.elapsed())
    })
}

/// Reads per second of a series of [`reader`]s.
pub(crate) fn rate(series: &Series) -> f64 {
    median(series.rates.clone()) * f64::from(SAMPLE)
}

/// Runs `work` for a while without measuring it.
pub(crate) fn exercise(work: Work<'_>, length: Duration) -> Result<(), Failure> {
    take_turns(vec![("", vec![work])], 0, length).map(drop)
}

pub(crate) fn run(set: &Dataset, options: &Options) -> Result<Table, Failure> {
    let caption = format!(
        "Gets and ranges of {RANGE} at random keys: {}. Scans use each database's cheapest call. The last column divides the rate of \
         `Db::range`, which returns owned entries, by that of the row's scans. LMDB always uses the whole page cache.",
        set.describe(),
    );
    let header = "memory | database | gets/s | p50, p99, us | 2 threads ÷ 1 | scans/s | p50, p99, us | `Db::range` ÷ this";
    let mut table = Table::new(&caption, header);
    for (label, memory) in [("64 MiB", MEMORY), ("all cached", ALL_CACHED)] {
        eprintln!("  reading with {label}");
        let (gets, scans) = measure(set, memory, options)?;
        let owned = &scans[set.engines.len()];
        let speed = |series: &Series, ours: &Series| {
            format!(
                "{} ({:.2})",
                thousands(rate(series)),
                ratio(&ours.rates, &series.rates)
            )
        };
        for (at, &name) in set.engines.iter().enumerate() {
            let (one, two, scan) = (&gets[2 * at], &gets[2 * at + 1], &scans[at]);
            let mut range = format!("{:.2}", ratio(&owned.rates, &scan.rates));
            if name == OURS {
                range += &format!("; {} us", latencies(owned));
            }
            table.row(&[
                label.to_owned(),
                name.to_owned(),
                speed(one, &gets[0]),
                latencies(one),
                format!("{:.2}", ratio(&two.rates, &one.rates)),
                speed(scan, &scans[0]),
                latencies(scan),
                range,
            ]);
        }
    }
    Ok(table)
}

/// Returns each database's gets on one and on two threads, and each database's scans followed by our owned ranges.
fn measure(
    set: &Dataset,
    memory: u64,
    options: &Options,
) -> Result<(Vec<Series>, Vec<Series>), Failure> {
    let (shape, keys, len) = (set.shape, set.keys, RANGE);
    let mut all = Vec::new();
    let mut end = 0;
    for &name in &set.engines {
        let store = stores::open(name, &set.dir(name), memory)?;
        store.compact()?;
        if name == OURS {
            end = scan_all(&*store, keys)?;
            for read in [Read::Scan { len, end }, Read::Get] {
                exercise(
                    reader(&*store, shape, keys, read),
                    Duration::from_millis(1500),
                )?;
            }
            wait_until_idle();
        }
        let second = store.second_reader()?;
        for handle in std::iter::once(&store).chain(&second) {
            if scan_all(&**handle, keys)? != end {
                return Err(format!("{name} and {OURS} differ in their last key").into());
            }
            exercise(reader(&**handle, shape, keys, Read::Get), 2 * options.slice)?;
        }
        all.push((name, store, second));
    }
    wait_until_idle();
    let (mut gets, mut scans) = (Vec::new(), Vec::new());
    for (name, store, second) in &all {
        let (first, second) = (&**store, &**second.as_ref().unwrap_or(store));
        let get = |store| reader(store, shape, keys, Read::Get);
        gets.push((*name, vec![get(first)]));
        gets.push((*name, vec![get(first), get(second)]));
        scans.push((
            *name,
            vec![reader(first, shape, keys, Read::Scan { len, end })],
        ));
    }
    scans.push((
        OURS,
        vec![reader(&*all[0].1, shape, keys, Read::Range { len, end })],
    ));
    let gets = take_turns(gets, options.rounds, options.slice)?;
    let scans = take_turns(scans, options.rounds, options.slice)?;
    Ok((gets, scans))
}
