//! Fills and overwrites in durable batches.
//!
//! One database is open at a time, so the counters of the process belong to it. They run until its background work has ended and it is
//! closed. The LSM trees take turns for several passes. The others get one pass with a time limit, which favours them in a fill: their
//! cost per key grows with the data.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use benches::compare::{Failure, median, mix, processor_time, thousands};

use crate::data::{BATCH, BULK, Shape, write_all};
use crate::options::Options;
use crate::report::{Table, megabytes};
use crate::stores::{self, ALL_CACHED, Change, MEMORY, OURS, TABLES, is_lsm};
use crate::system::{bytes_in, bytes_written, wait_until_idle};

const HEADER: &str = "database | keys timed | keys/s | CPU per key, us | bytes written ÷ data";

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
    amplification: f64,
}

fn pass(
    name: &str,
    dir: &Path,
    changes: impl Iterator<Item = Change>,
    limit: Duration,
) -> Result<Pass, Failure> {
    let limit = if is_lsm(name) { Duration::MAX } else { limit };
    let store = stores::open(name, dir, MEMORY)?;
    wait_until_idle();
    let (written, processor, start) = (bytes_written()?, processor_time(), Instant::now());
    let (keys, data) = write_all(&*store, changes, BATCH, limit)?;
    let rate = keys as f64 / start.elapsed().as_secs_f64();
    wait_until_idle();
    drop(store);
    Ok(Pass {
        keys,
        data,
        rate,
        processor: (processor_time() - processor) / 1e3 / keys as f64,
        amplification: (bytes_written()? - written) as f64 / data as f64,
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

fn cells(name: &str, theirs: &[Pass], ours: &[Pass]) -> Vec<String> {
    let middle =
        |passes: &[Pass], figure: fn(&Pass) -> f64| median(passes.iter().map(figure).collect());
    let rate = middle(theirs, |pass| pass.rate);
    let our_rate = middle(ours, |pass| pass.rate);
    let processor = middle(theirs, |pass| pass.processor);
    let our_processor = middle(ours, |pass| pass.processor);
    vec![
        name.to_owned(),
        thousands(theirs[0].keys as f64),
        format!("{} ({:.2})", thousands(rate), our_rate / rate),
        format!("{processor:.2} ({:.2})", processor / our_processor),
        format!("{:.1}", middle(theirs, |pass| pass.amplification)),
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
    for (&name, theirs) in set.engines.iter().zip(&passes) {
        let dir = set.dir(name);
        let mut size = format!("{:.2}", share(&dir)?);
        if name == OURS {
            size += &format!(", tables {:.2}", share(&dir.join(TABLES))?);
        }
        let mut row = cells(name, theirs, &passes[0]);
        row.push(size);
        table.row(&row);
    }
    Ok(table)
}

/// Overwrites random keys. The passes of an LSM tree together write as many keys as it has.
pub(crate) fn overwrite(set: &Dataset, options: &Options) -> Result<Table, Failure> {
    let rounds = options.rounds.div_ceil(2);
    let count = set.keys.div_ceil(rounds as u64);
    let passes = alternate(&set.engines, rounds, &|name, round| {
        let versions = round * count + 1..=(round + 1) * count;
        let changes = versions.map(|version| set.shape.overwrite(mix(version) % set.keys, version));
        pass(name, &set.dir(name), changes, options.limit)
    })?;
    let caption = format!(
        "Overwrites of random keys in durable batches of 1,000, with 64 MiB: {}.",
        set.describe()
    );
    let mut table = Table::new(&caption, HEADER);
    for (name, theirs) in set.engines.iter().zip(&passes) {
        table.row(&cells(name, theirs, &passes[0]));
    }
    Ok(table)
}
