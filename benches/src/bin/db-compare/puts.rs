//! Single puts: their rate with and without a sync, and how much it drops while tables are merged.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use benches::compare::{Disk, Failure, Series, Work, median, ratio, take_turns, thousands};

use crate::bare::SharedSync;
use crate::data::Shape;
use crate::options::Options;
use crate::report::{Table, latencies};
use crate::stores::{self, MEMORY, Mode, Store, is_lsm};
use crate::system::{bytes_written, wait_until_idle};

/// Threads, and bytes of a value.
const WORKLOADS: [(u64, usize); 4] = [(1, 100), (1, 1024), (16, 100), (16, 1024)];
/// The workload that causes flushes and merges within seconds.
const SUSTAINED: (u64, usize) = (16, 1024);
const WINDOW: Duration = Duration::from_millis(100);
const KEY_BYTES: usize = 16;

/// Each thread's puts, of keys that no other thread writes.
fn puts(store: &dyn Store, (threads, bytes): (u64, usize)) -> Vec<Work<'_>> {
    static WRITERS: AtomicU64 = AtomicU64::new(0);
    let mut works: Vec<Work<'_>> = Vec::new();
    for _ in 0..threads {
        let mut number = WRITERS.fetch_add(1, Ordering::Relaxed) << 32;
        works.push(Box::new(move || {
            number += 1;
            let change = Shape::Short.put_with(number, 0, bytes);
            let start = Instant::now();
            store.put(&change)?;
            Ok(start.elapsed())
        }));
    }
    works
}

/// The same call for each thread.
fn baseline<'a>(
    threads: u64,
    write: impl Fn() -> Result<(), Failure> + Copy + Send + 'a,
) -> Vec<Work<'a>> {
    let work = move || -> Result<Duration, Failure> {
        let start = Instant::now();
        write()?;
        Ok(start.elapsed())
    };
    (0..threads).map(|_| Box::new(work) as Work<'a>).collect()
}

fn shared_sync(dir: &Path, (threads, bytes): (u64, usize)) -> Result<SharedSync, Failure> {
    let each = KEY_BYTES + bytes;
    let disk = Disk::open(&dir.join("shared"), threads * each as u64)?;
    Ok(SharedSync::new(disk, each))
}

/// Bytes that a put of ours writes.
fn bytes_of_put(store: &dyn Store, bytes: usize) -> Result<u64, Failure> {
    const PUTS: u64 = 100;
    let mut put = puts(store, (1, bytes)).remove(0);
    let before = bytes_written()?;
    for _ in 0..PUTS {
        put()?;
    }
    Ok((bytes_written()? - before) / PUTS)
}

fn measure(workload: (u64, usize), options: &Options) -> Result<Vec<Series>, Failure> {
    let (threads, bytes) = workload;
    let root = tempfile::tempdir_in(&options.dir)?;
    let mut all = Vec::new();
    for &name in &options.engines {
        all.push((name, stores::open(name, &root.path().join(name), MEMORY)?));
    }
    let disk = Disk::open(&root.path().join("disk"), bytes_of_put(&*all[0].1, bytes)?)?;
    let shared = shared_sync(root.path(), workload)?;
    let mut engines = Vec::new();
    for (name, store) in &all {
        engines.push((*name, puts(&**store, workload)));
    }
    engines.push(match threads {
        1 => ("write and sync", baseline(1, || disk.write())),
        _ => ("shared sync", baseline(threads, || shared.write())),
    });
    take_turns(engines, options.rounds, options.slice)
}

/// Flushes and merges are much of the cost, so each database has long turns, and is closed before the next one starts.
fn measure_unsynced(workload: (u64, usize), options: &Options) -> Result<Vec<Series>, Failure> {
    let mut all: Vec<Series> = Vec::new();
    for _ in 0..options.rounds.div_ceil(2) {
        for (at, &name) in options
            .engines
            .iter()
            .filter(|name| is_lsm(name))
            .enumerate()
        {
            let dir = tempfile::tempdir_in(&options.dir)?;
            let store = stores::open_as(name, dir.path(), MEMORY, Mode::Unsynced)?;
            wait_until_idle();
            let turn =
                take_turns(vec![(name, puts(&*store, workload))], 1, 10 * options.slice)?.remove(0);
            match all.get_mut(at) {
                None => all.push(turn),
                Some(series) => {
                    series.rates.extend(turn.rates);
                    series.processor.extend(turn.processor);
                    series.times.add(turn.times)?;
                }
            }
        }
    }
    Ok(all)
}

pub(crate) fn run(options: &Options) -> Result<Table, Failure> {
    let caption = "Durable puts of single keys, with 64 MiB.";
    table(caption, &WORKLOADS, &|workload| measure(workload, options))
}

pub(crate) fn unsynced(options: &Options) -> Result<Table, Failure> {
    let caption =
        "Puts that do not wait for a sync, with 64 MiB. Flotilla has `sync_every` of one second.";
    table(caption, &[(1, 100), (16, 100)], &|workload| {
        measure_unsynced(workload, options)
    })
}

type Measure<'a> = &'a dyn Fn((u64, usize)) -> Result<Vec<Series>, Failure>;

fn table(
    caption: &str,
    workloads: &[(u64, usize)],
    measure: Measure<'_>,
) -> Result<Table, Failure> {
    let header = "value, threads | database | puts/s | p50, p99, us | CPU per put, us";
    let mut table = Table::new(caption, header);
    for &(threads, bytes) in workloads {
        eprintln!("  puts of {bytes} B by {threads}");
        let all = measure((threads, bytes))?;
        for series in &all {
            let rate = thousands(median(series.rates.clone()));
            table.row(&[
                format!("{bytes} B, {threads}"),
                series.engine.to_owned(),
                format!("{rate} ({:.2})", ratio(&all[0].rates, &series.rates)),
                latencies(series),
                format!("{:.1}", median(series.processor.clone()) / 1e3),
            ]);
        }
    }
    Ok(table)
}

/// Runs the threads without a pause. Returns the rate in each of `count` windows, slowest first.
fn windows(works: Vec<Work<'_>>, count: usize) -> Result<Vec<f64>, Failure> {
    let (done, is_over) = (&AtomicU64::new(0), &AtomicBool::new(false));
    std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for mut work in works {
            threads.push(scope.spawn(move || -> Result<(), Failure> {
                while !is_over.load(Ordering::Relaxed) {
                    work()?;
                    done.fetch_add(1, Ordering::Relaxed);
                }
                Ok(())
            }));
        }
        let window = || {
            let (start, before) = (Instant::now(), done.load(Ordering::Relaxed));
            std::thread::sleep(WINDOW);
            (done.load(Ordering::Relaxed) - before) as f64 / start.elapsed().as_secs_f64()
        };
        // The threads start during the first window.
        window();
        let mut rates: Vec<f64> = (0..count).map(|_| window()).collect();
        is_over.store(true, Ordering::Relaxed);
        for thread in threads {
            thread.join().map_err(|_| "a writer panicked")??;
        }
        rates.sort_by(f64::total_cmp);
        Ok(rates)
    })
}

/// The databases do not report when they merge, so the slowest windows stand for the merges.
pub(crate) fn during_merges(options: &Options) -> Result<Table, Failure> {
    let count = 10 * options.rounds;
    let caption = format!(
        "Sustained puts of 1 KiB by 16 threads, in {count} windows of 100 ms. `shared sync` merges nothing, and shows the machine's noise."
    );
    let header = "database | puts/s, median window | slowest tenth ÷ median | bytes written ÷ data";
    let mut table = Table::new(&caption, header);
    let mut row = |name: &str, works: Vec<Work<'_>>| -> Result<(), Failure> {
        let before = bytes_written()?;
        let rates = windows(works, count)?;
        let written = (bytes_written()? - before) as f64;
        let mean = |rates: &[f64]| rates.iter().sum::<f64>() / rates.len() as f64;
        let puts = mean(&rates) * WINDOW.as_secs_f64() * (count + 1) as f64;
        let middle = median(rates.clone());
        table.row(&[
            name.to_owned(),
            thousands(middle),
            format!("{:.2}", mean(&rates[..count / 10]) / middle),
            format!("{:.1}", written / puts / (KEY_BYTES + SUSTAINED.1) as f64),
        ]);
        Ok(())
    };
    let root = tempfile::tempdir_in(&options.dir)?;
    for &name in options.engines.iter().filter(|name| is_lsm(name)) {
        let store = stores::open(name, &root.path().join(name), MEMORY)?;
        row(name, puts(&*store, SUSTAINED))?;
    }
    let shared = shared_sync(root.path(), SUSTAINED)?;
    row("shared sync", baseline(SUSTAINED.0, || shared.write()))?;
    Ok(table)
}
