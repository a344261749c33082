//! The library's paths for `benches/instructions`, with the arguments of `hot-paths`.

use std::error::Error;
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use flotilla::{Db, Map, Options};

const ROWS: Map<'_, u64, [u8; 100]> = Map::new("rows");
const KEYS: u64 = 256;

/// Overwrites rows in a scattered order, without waiting for syncs.
fn put(dir: &Path, count: u64) -> flotilla::Result<()> {
    let db = Options::default()
        .sync_every(Duration::from_secs(60))
        .open(dir)?;
    let rows = db.map(ROWS)?;
    (0..count).try_for_each(|at| rows.put(at * 97 % KEYS, [at as u8; 100]))?;
    drop(rows);
    db.close()
}

/// Reads and overwrites one row in each transaction. It is always the same, so that a flush by the clock does not move the reads to tables.
fn update(dir: &Path, count: u64) -> flotilla::Result<()> {
    put(dir, KEYS)?;
    let db = Options::default()
        .sync_every(Duration::from_secs(60))
        .open(dir)?;
    (0..count).try_for_each(|_| {
        db.update(|txn| {
            let (rows, key) = (txn.map(ROWS)?, 0);
            rows.put(key, rows.get(key)?.unwrap_or([0; 100]).map(|byte| !byte))
        })
    })?;
    db.close()
}

/// Opens a small database, reads a row, and closes it.
fn open(dir: &Path, count: u64) -> flotilla::Result<()> {
    put(dir, KEYS)?;
    (0..count).try_for_each(|_| {
        let db = Db::open(dir)?;
        assert!(db.map(ROWS)?.get(0)?.is_some());
        db.close()
    })
}

fn main() -> Result<(), Box<dyn Error>> {
    let (arguments, dir) = (
        Vec::from_iter(std::env::args().skip(1)),
        tempfile::tempdir()?,
    );
    match &arguments[..] {
        [] => writeln!(
            io::stdout(),
            "library-put\nlibrary-update\nlibrary-open-calls"
        )?,
        [path, count] if path == "library-put" => put(dir.path(), count.parse()?)?,
        [path, count] if path == "library-update" => update(dir.path(), count.parse()?)?,
        [path, count] if path == "library-open-calls" => open(dir.path(), count.parse()?)?,
        _ => Err("usage: library-paths [PATH COUNT]; without arguments it lists the paths")?,
    }
    Ok(())
}
