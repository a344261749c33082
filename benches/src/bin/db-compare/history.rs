//! The readers of Flotilla's history: old revisions, a watch that lags, and a backup. The other databases keep no history.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use benches::compare::{Failure, Work, median, mix, take_turns, thousands};
use flotilla::{Db, Keep};

use crate::data::{BATCH, Shape, write_all};
use crate::options::Options;
use crate::report::{Table, latencies};
use crate::stores::{MEMORY, digest};
use crate::system::wait_until_idle;

const SHAPE: Shape = Shape::Short;
const RANGE: usize = 100;

/// Times `read`, which gets a random number.
fn timed<'a>(read: impl Fn(u64) -> Result<bool, Failure> + Send + 'a) -> Vec<Work<'a>> {
    let mut drawn = 0;
    vec![Box::new(move || {
        drawn += 1;
        let start = Instant::now();
        match read(mix(!drawn))? {
            true => Ok(start.elapsed()),
            false => Err("a read of the history has a wrong result".into()),
        }
    })]
}

/// Fills a database, overwrites as many keys, and returns its readers.
fn readers(db: &Db, keys: u64) -> Result<Vec<(&'static str, Vec<Work<'_>>)>, Failure> {
    write_all(
        db,
        (0..keys).map(|number| SHAPE.put(number)),
        BATCH,
        Duration::MAX,
    )?;
    let first = db.snapshot()?.revision();
    let changes = (1..=keys).map(|version| SHAPE.overwrite(mix(version) % keys, version));
    write_all(db, changes, BATCH, Duration::MAX)?;
    let last = db.snapshot()?.revision();
    wait_until_idle();
    let revision = move |random: u64| first + (random >> 32) as i64 % (last - first);
    let key = move |random: u64| SHAPE.delete(random % keys).0;
    let get = move |random| {
        let value = db.at(revision(random))?.get(key(random))?;
        Ok(value.is_some_and(|value| digest(&value) == SHAPE.digest(random % keys)))
    };
    let scan = move |random| {
        let mut digests = Vec::with_capacity(RANGE);
        db.at(revision(random))?
            .scan(&key(random)[..].., |_, value| {
                digests.push(digest(value));
                match digests.len() {
                    RANGE => ControlFlow::Break(()),
                    _ => ControlFlow::Continue(()),
                }
            })?;
        Ok(digests.first() == Some(&SHAPE.digest(random % keys)))
    };
    let watch = move |random| {
        let changes = db.watch_from(.., revision(random))?.next().transpose()?;
        Ok(changes.is_some_and(|changes| changes.revision == revision(random)))
    };
    Ok(vec![
        ("get at an old revision", timed(get)),
        ("scan of 100 at an old revision", timed(scan)),
        ("first batch of a lagging watch", timed(watch)),
        (
            "backup",
            timed(move |_| Ok(db.backup(std::io::sink())? == last)),
        ),
    ])
}

pub(crate) fn run(options: &Options) -> Result<Table, Failure> {
    let dir = tempfile::tempdir_in(&options.dir)?;
    let db = Db::options().memory(MEMORY).history(Keep::All).open(&dir)?;
    let caption = format!(
        "Flotilla's history after a fill of {} keys and as many overwrites, with 64 MiB. Keys and revisions are random.",
        thousands(options.keys as f64)
    );
    let mut table = Table::new(
        &caption,
        "read | per second | p50, p99, us | CPU per read, us",
    );
    let readers = readers(&db, options.keys)?;
    for series in take_turns(readers, options.rounds, options.slice)? {
        table.row(&[
            series.engine.to_owned(),
            format!("{:.1}", median(series.rates.clone())),
            latencies(&series),
            format!("{:.1}", median(series.processor) / 1e3),
        ]);
    }
    Ok(table)
}
