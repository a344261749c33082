//! Fills, overwrites and removals in durable batches.
//!
//! One database is open at a time, so the counters of the process belong to it. They run until its background work has ended and it is
//! closed. The LSM trees take turns for several passes. The others get one pass with a time limit, which favours them in a fill: their
//! cost per key grows with the data.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use benches::compare::{Failure, median, mix, processor_time, ratio, thousands};

use crate::data::{BATCH, BULK, Shape, Written, write_all};
use crate::options::Options;
use crate::report::{Table, megabytes};
use crate::stores::{self, ALL_CACHED, Change, MEMORY, NO_HISTORY, OURS, TABLES, is_lsm};
use crate::system::{bytes_in, bytes_written, wait_until_idle, warm};

const HEADER: &str = "database | keys timed | keys/s | `flotilla-none` ÷ this | batch p50, p99, ms | CPU per key, us | bytes written per key";

/// Databases with the same keys, each in a directory of its name.
pub(crate) struct Dataset {
    pub(crate) engines: Vec<&'static str>,
    pub(crate) shape: Shape,
    pub(crate) keys: u64,
    pub(crate) root: tempfile::TempDir,
}

impl Dataset {
    pub(crate) fn dir(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    pub(crate) fn describe(&self) -> String {
        format!("{} {}", thousands(self.keys as f64), self.shape.describe())
    }
}

/// The figures of one database in one pass.
struct Pass {
    keys: u64,
    /// Bytes of the keys and values.
    data: u64,
    /// Keys per second, until the last batch was acknowledged.
    rate: f64,
    /// Microseconds per key.
    processor: f64,
    /// Bytes per key.
    written: f64,
    times: Vec<Duration>,
}

fn pass(
    name: &str,
    dir: &Path,
    changes: impl Iterator<Item = Change>,
    limit: Duration,
) -> Result<Pass, Failure> {
    let limit = if is_lsm(name) { Duration::MAX } else { limit };
    if dir.exists() {
        warm(dir)?;
    }
    let store = stores::open(name, dir, MEMORY)?;
    wait_until_idle();
    let (written, processor, start) = (bytes_written()?, processor_time(), Instant::now());
    let Written {
        keys,
        bytes: data,
        times,
    } = write_all(&*store, changes, BATCH, limit)?;
    let rate = keys as f64 / start.elapsed().as_secs_f64();
    wait_until_idle();
    drop(store);
    Ok(Pass {
        keys,
        data,
        rate,
        processor: (processor_time() - processor) / 1e3 / keys as f64,
        written: (bytes_written()? - written) as f64 / keys as f64,
        times,
    })
}

/// Calls `run` with each database and round, in rotating order. Returns the passes of each database.
fn alternate(
    engines: &[&'static str],
    rounds: usize,
    run: &dyn Fn(&str, u64) -> Result<Pass, Failure>,
) -> Result<Vec<Vec<Pass>>, Failure> {
    let mut passes: Vec<Vec<Pass>> = engines.iter().map(|_| Vec::new()).collect();
    for round in 0..rounds {
        for turn in 0..engines.len() {
            let at = (turn + round) % engines.len();
            if round == 0 || is_lsm(engines[at]) {
                eprintln!("  writing to {}", engines[at]);
                passes[at].push(run(engines[at], round as u64)?);
            }
        }
    }
    Ok(passes)
}

/// The row of the database at a position. A ratio is the median of the rounds' ratios.
fn cells(engines: &[&str], passes: &[Vec<Pass>], at: usize) -> Vec<String> {
    let all = |at: usize, figure: fn(&Pass) -> f64| Vec::from_iter(passes[at].iter().map(figure));
    let speed = |ours| {
        format!(
            "{:.2}",
            ratio(&all(ours, |pass| pass.rate), &all(at, |pass| pass.rate))
        )
    };
    let cost = |figure, digits: usize| {
        let ratio = ratio(&all(at, figure), &all(0, figure));
        format!("{:.digits$} ({ratio:.2})", median(all(at, figure)))
    };
    let mut times: Vec<_> = passes[at].iter().flat_map(|pass| &pass.times).collect();
    times.sort();
    let [p50, p99] = [50, 99].map(|rank| times[times.len() * rank / 100].as_secs_f64() * 1e3);
    let no_history = engines.iter().position(|name| *name == NO_HISTORY);
    vec![
        engines[at].to_owned(),
        thousands(passes[at][0].keys as f64),
        format!(
            "{} ({})",
            thousands(median(all(at, |pass| pass.rate))),
            speed(0)
        ),
        no_history.map_or("-".to_owned(), speed),
        format!("{p50:.1}, {p99:.1}"),
        cost(|pass| pass.processor, 2),
        cost(|pass| pass.written, 0),
    ]
}

/// Fills the databases `rounds` times, and keeps the last fill. `limit` is the time limit of the slow ones.
pub(crate) fn fill(set: &Dataset, rounds: usize, limit: Duration) -> Result<Table, Failure> {
    let puts = |first: u64| (first..set.keys).map(|number| set.shape.put(number));
    let passes = alternate(&set.engines, rounds, &|name, round| {
        let dir = set.dir(name);
        if round > 0 {
            std::fs::remove_dir_all(&dir)?;
        }
        let timed = pass(name, &dir, puts(0), limit)?;
        if timed.keys < set.keys {
            let store = stores::open(name, &dir, ALL_CACHED)?;
            write_all(&*store, puts(timed.keys), 4 * BULK, Duration::MAX)?;
        }
        Ok(timed)
    })?;
    let data = passes[0][0].data;
    let caption = format!(
        "Fill in durable batches of 1,000, with 64 MiB: {} ({} MB). Keys that are not timed are loaded in batches of {}.",
        set.describe(),
        megabytes(data),
        thousands((4 * BULK) as f64),
    );
    let mut table = Table::new(&caption, &format!("{HEADER} | on disk ÷ data"));
    let share = |dir: &Path| bytes_in(dir).map(|bytes| bytes as f64 / data as f64);
    for (at, &name) in set.engines.iter().enumerate() {
        let dir = set.dir(name);
        let mut size = format!("{:.2}", share(&dir)?);
        if name == OURS {
            size += &format!(", tables {:.2}", share(&dir.join(TABLES))?);
        }
        let mut row = cells(&set.engines, &passes, at);
        row.push(size);
        table.row(&row);
    }
    Ok(table)
}

/// Overwrites random keys. Each pass of an LSM tree writes as many keys as it has, so that it includes its share of large merges.
pub(crate) fn overwrite(set: &Dataset, options: &Options) -> Result<Table, Failure> {
    let change = |nth| set.shape.overwrite(mix(nth + 1) % set.keys, nth + 1);
    change_keys("Overwrites of random keys", set, options, set.keys, &change)
}

/// Removes keys in random order. The passes of an LSM tree together remove half of them.
pub(crate) fn remove(set: &Dataset, options: &Options) -> Result<Table, Failure> {
    let count = (set.keys / 2).div_ceil(options.rounds.div_ceil(2) as u64);
    change_keys("Removals of random keys", set, options, count, &|nth| {
        set.shape.delete(2 * nth)
    })
}

fn change_keys(
    what: &str,
    set: &Dataset,
    options: &Options,
    count: u64,
    change: &dyn Fn(u64) -> Change,
) -> Result<Table, Failure> {
    let passes = alternate(&set.engines, options.rounds.div_ceil(2), &|name, round| {
        let changes = (round * count..(round + 1) * count).map(change);
        pass(name, &set.dir(name), changes, options.limit)
    })?;
    let caption = format!(
        "{what} in durable batches of 1,000, with 64 MiB: {}.",
        set.describe()
    );
    let mut table = Table::new(&caption, &format!("{HEADER} | directory afterwards, MB"));
    for (at, name) in set.engines.iter().enumerate() {
        let mut row = cells(&set.engines, &passes, at);
        row.push(megabytes(bytes_in(&set.dir(name))?));
        table.row(&row);
    }
    Ok(table)
}
