//! A database whose indexes are as large as its memory budget, read after the kernel has dropped its files from the page cache.

use std::path::Path;
use std::time::Instant;

use benches::compare::{Failure, mix, processor_time, thousands};

use crate::children::FLAG;
use crate::data::{BATCH, BULK, Shape};
use crate::options::Options;
use crate::report::Table;
use crate::stores::{self, Change, MAPS, MEMORY, OURS, is_lsm};
use crate::system::{evict, resident_bytes_max, wait_until_idle};

const GETS: u64 = 40_000;
/// The new keys are this part of the loaded ones.
const INSERT_SHARE: u64 = 30;

/// Loaded keys have even numbers, and inserted ones odd numbers.
fn row(number: u64) -> Change {
    Shape::Ascending.put(number)
}

/// Prints the microseconds of processor time for a loaded key, a get and an insert, and the peak of resident bytes.
pub(crate) fn child(name: &str, dir: &Path, keys: u64) -> Result<(), Failure> {
    let measure = |count: u64, work: &dyn Fn() -> Result<(), Failure>| {
        let before = processor_time();
        work()?;
        wait_until_idle();
        print!("{} ", (processor_time() - before) / 1e3 / count as f64);
        Ok::<_, Failure>(())
    };
    let store = stores::open(stores::by_default(name), dir, MEMORY)?;
    let write = |count: u64, batch: usize, key: &dyn Fn(u64) -> u64| {
        (0..count).step_by(batch).try_for_each(|first| {
            store.write(
                &(first..count)
                    .take(batch)
                    .map(|n| row(key(n)))
                    .collect::<Vec<_>>(),
            )
        })
    };
    measure(keys, &|| write(keys, BULK / 5, &|n| 2 * n))?;
    evict(dir)?;
    measure(GETS, &|| {
        (0..GETS).try_for_each(|n| {
            let found = store.get(&Shape::Ascending.delete(mix(n) % keys * 2).0)?;
            found.map(drop).ok_or("a row is missing".into())
        })
    })?;
    // A B-tree rewrites a page for each key.
    let inserts = keys / INSERT_SHARE / if is_lsm(name) { 1 } else { 20 };
    measure(inserts, &|| {
        write(inserts, BATCH, &|n| mix(!n) % keys * 2 + 1)
    })?;
    println!("{}", resident_bytes_max()?);
    Ok(())
}

pub(crate) fn run(options: &Options) -> Result<Table, Failure> {
    let keys = 30 * options.keys;
    let caption = format!(
        "{} keys of 16 bytes with values of 100, in 64 MiB. Microseconds of processor time for each key, with the background work; one run.",
        thousands(keys as f64)
    );
    let header = "database | sorted load | cold get | random insert in a batch | peak resident, MiB | seconds";
    let (mut table, mut ours) = (Table::new(&caption, header), Vec::new());
    let peers = ["redb", "fjall", "RocksDB"]
        .into_iter()
        .filter(|name| options.engines.contains(name));
    for name in [OURS, MAPS].into_iter().chain(peers) {
        let (dir, start) = (tempfile::tempdir_in(&options.dir)?, Instant::now());
        let mut child = std::process::Command::new(std::env::current_exe()?);
        child.args([FLAG, "cold", name]).arg(dir.path());
        let output = child.arg(keys.to_string()).output()?;
        let text = String::from_utf8(output.stdout)?;
        let figures = text.split_whitespace().map(str::parse);
        let [load, get, insert, resident] = figures.collect::<Result<Vec<f64>, _>>()?[..] else {
            return Err(String::from_utf8_lossy(&output.stderr).into());
        };
        if ours.is_empty() {
            ours = vec![load, get, insert];
        }
        let costs = [load, get, insert].into_iter().zip(&ours);
        let costs = costs.map(|(cost, ours)| format!("{cost:.1} ({:.2})", cost / ours));
        let rest = [resident / f64::from(1 << 20), start.elapsed().as_secs_f64()]
            .map(|it| format!("{it:.0}"));
        table.row(
            &[name.to_owned()]
                .into_iter()
                .chain(costs)
                .chain(rest)
                .collect::<Vec<_>>(),
        );
    }
    Ok(table)
}
