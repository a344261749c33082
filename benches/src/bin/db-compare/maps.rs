//! Maps against the plain calls, and transactions and blobs against redb.

use std::hint::black_box;
use std::io::Read;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use benches::compare::{Failure, Values, Work, median, mix, ratio, take_turns, thousands};
use flotilla::{BlobMap, Db, Map};
use redb::{ReadableDatabase, ReadableTable, TableDefinition};

use crate::children::FLAG;
use crate::options::Options;
use crate::report::{Table, latencies};
use crate::stores::{MEMORY, OURS};
use crate::system::{resident_bytes_max, wait_until_idle};

const ROWS: Map<'_, u64> = Map::new("rows");
const FILES: BlobMap<'_, u64> = BlobMap::new("files");
const TABLE: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("rows");
/// The rows of one scan.
const SCANNED: usize = 1_000;

/// Times a call for ever other numbers below `keys`.
fn timed<'a>(keys: u64, call: impl Fn(u64) -> flotilla::Result<()> + Send + 'a) -> Vec<Work<'a>> {
    let mut calls = 0;
    vec![Box::new(move || {
        calls += 1;
        let (number, start) = (mix(calls) % keys, Instant::now());
        call(number)?;
        Ok(start.elapsed())
    })]
}

/// The plain calls use the stored keys of the map, so both sides read and write the same rows.
pub(crate) fn calls(options: &Options) -> Result<Table, Failure> {
    let (dir, keys) = (tempfile::tempdir_in(&options.dir)?, options.keys);
    let reopen = |interval| Db::options().memory(MEMORY).sync_every(interval).open(&dir);
    let key = |number: u64| {
        let mut key = *b".m/rows/........";
        key[8..].copy_from_slice(&number.to_be_bytes());
        key
    };
    let caption = format!(
        "A map against the plain calls: {} rows of 100 bytes, and one thread.",
        thousands(keys as f64)
    );
    let header = "call | plain: p50, p99, us | map: p50, p99, us | speed of the map ÷ plain";
    let mut table = Table::new(&caption, header);
    reopen(Duration::ZERO)?.update(|txn| {
        let rows = txn.map(ROWS)?;
        (0..keys).try_for_each(|number| rows.put(number, [7; 100]))
    })?;
    for call in ["get", "scan of 1,000 rows", "put", "put without a sync"] {
        let db = &reopen(Duration::from_secs(call.contains("without").into()))?.raw();
        let rows = &db.map(ROWS)?;
        wait_until_idle();
        let (plain, map) = match call {
            "get" => (
                timed(keys, |n| db.get(key(n)).map(|row| drop(black_box(row)))),
                timed(keys, |n| rows.get(n).map(|row| drop(black_box(row)))),
            ),
            "put" | "put without a sync" => (
                timed(keys, |n| db.put(key(n), [8; 100]).map(drop)),
                timed(keys, |n| rows.put(n, [8; 100])),
            ),
            _ => (
                timed(keys, |n| {
                    (db.range(key(n)..).take(SCANNED)).try_for_each(|row| black_box(row).map(drop))
                }),
                timed(keys, |n| {
                    (rows.range(n..).take(SCANNED)).try_for_each(|row| black_box(row).map(drop))
                }),
            ),
        };
        let sides = vec![("plain", plain), ("map", map)];
        let series = take_turns(sides, 4 * options.rounds, options.slice)?;
        table.row(&[
            call.to_owned(),
            latencies(&series[0]),
            latencies(&series[1]),
            format!("{:.2}", ratio(&series[1].rates, &series[0].rates)),
        ]);
    }
    Ok(table)
}

/// The rows that a task writes.
fn rows_of(task: &str, count: u64) -> impl Iterator<Item = (u64, bytes::Bytes)> {
    let is_random = task == "random";
    let keys = (0..count).map(move |number| if is_random { mix(number) } else { number });
    keys.zip(Values::new(1, if task == "long" { 1_000 } else { 16 }))
}

/// A stream that does not compress.
struct Noise(Values, bytes::Bytes);

impl Read for Noise {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        if self.1.is_empty() {
            self.1 = self.0.next().unwrap_or_default();
        }
        let part = self.1.split_to(buffer.len().min(self.1.len()));
        buffer[..part.len()].copy_from_slice(&part);
        Ok(part.len())
    }
}

fn noise(bytes: u64) -> impl Read {
    Noise(Values::new(1, 64 << 10), bytes::Bytes::new()).take(bytes)
}

fn ours(task: &str, dir: &Path, count: u64) -> Result<Duration, Failure> {
    let db = Db::options().memory(MEMORY).open(dir)?;
    let fill = || {
        db.update(|txn| {
            let rows = txn.map(ROWS)?;
            rows_of(task, count).try_for_each(|(key, value)| rows.put(key, &value))
        })
    };
    match task {
        "pop" => fill()?,
        // The first transaction of a new database records its protocol level.
        _ => db.update(|_| Ok(()))?,
    }
    let start = Instant::now();
    match task {
        "append" => db.update(|txn| {
            let rows = txn.map(ROWS)?;
            (0..count).try_for_each(|_| rows.put(rows.last()?.map_or(0, |row| row.0 + 1), [7; 16]))
        })?,
        "pop" => db.update(|txn| {
            let rows = txn.map(ROWS)?;
            (0..count).try_for_each(|_| rows.pop_first().map(|row| assert!(row.is_some())))
        })?,
        "blob" => {
            let files = db.blobs(FILES)?;
            files.put_from(1, noise(count))?;
            let mut blob = files.reader(1)?.ok_or("the blob is missing")?;
            assert_eq!(std::io::copy(&mut blob, &mut std::io::sink())?, count);
        }
        _ => fill()?,
    }
    Ok(start.elapsed())
}

fn theirs(task: &str, dir: &Path, count: u64) -> Result<Duration, Failure> {
    let db =
        (redb::Database::builder().set_cache_size(MEMORY as usize)).create(dir.join("redb"))?;
    type Rows<'t> = redb::Table<'t, u64, &'static [u8]>;
    let write = |run: &dyn Fn(&mut Rows<'_>) -> Result<(), Failure>| {
        let txn = db.begin_write()?;
        run(&mut txn.open_table(TABLE)?)?;
        Ok::<_, Failure>(txn.commit()?)
    };
    let fill = || {
        write(&|rows| {
            rows_of(task, count)
                .try_for_each(|(key, value)| rows.insert(key, &*value).map(drop))?;
            Ok(())
        })
    };
    if task == "pop" {
        fill()?;
    }
    let start = Instant::now();
    match task {
        "append" => write(&|rows| {
            for _ in 0..count {
                let next = rows.last()?.map_or(0, |row| row.0.value() + 1);
                rows.insert(next, &[7; 16][..])?;
            }
            Ok(())
        })?,
        "pop" => write(&|rows| {
            Ok((0..count).try_for_each(|_| rows.pop_first().map(|row| assert!(row.is_some())))?)
        })?,
        "blob" => {
            write(&|rows| {
                let mut place = rows.insert_reserve(1, count as usize)?;
                Ok(noise(count).read_exact(place.as_mut())?)
            })?;
            let rows = db.begin_read()?.open_table(TABLE)?;
            let blob = rows.get(1)?;
            assert_eq!(blob.map(|blob| blob.value().len() as u64), Some(count));
        }
        _ => fill()?,
    }
    Ok(start.elapsed())
}

/// Runs one task in a child process. Prints its seconds and the peak of resident bytes.
pub(crate) fn child(task: &str, name: &str, dir: &Path, count: u64) -> Result<(), Failure> {
    let took = [theirs, ours][usize::from(name == OURS)](task, dir, count)?;
    println!("{} {}", took.as_secs_f64(), resident_bytes_max()?);
    Ok(())
}

pub(crate) fn transactions(options: &Options) -> Result<Table, Failure> {
    let caption = "One durable transaction in a new database with 64 MiB, in a process of its own. Keys are `u64`, and values have 16 bytes \
                   unless stated. Resident memory includes the program.";
    let header = "work | number | Flotilla, ms: median, slowest | redb, ms: median, slowest | peak resident, MiB: Flotilla, redb";
    let (mut table, keys) = (Table::new(caption, header), options.keys);
    let tasks = [
        ("append", "look up the last row and append", keys / 100),
        ("pop", "pop the first row", keys / 10),
        ("ascending", "put ascending keys", keys),
        ("random", "put random keys", keys),
        ("long", "put values of 1,000 bytes", keys / 5),
        ("blob", "write and read the bytes of a blob", keys * 108),
    ];
    for (task, what, few) in tasks {
        for count in [few, 10 * few] {
            let (mut times, mut peaks) = ([Vec::new(), Vec::new()], [0.0_f64; 2]);
            let started = Instant::now();
            for _ in (0..options.rounds).take_while(|_| started.elapsed() < 5 * options.limit) {
                for (side, name) in [OURS, "redb"].into_iter().enumerate() {
                    let dir = tempfile::tempdir_in(&options.dir)?;
                    let mut child = Command::new(std::env::current_exe()?);
                    child.args([FLAG, task, name]).arg(dir.path());
                    let output = child.arg(count.to_string()).output()?;
                    let text = String::from_utf8(output.stdout)?;
                    let Some((seconds, peak)) = text.trim().split_once(' ') else {
                        return Err(String::from_utf8_lossy(&output.stderr).into());
                    };
                    times[side].push(seconds.parse::<f64>()? * 1e3);
                    peaks[side] = peaks[side].max(peak.parse::<f64>()? / f64::from(1 << 20));
                }
            }
            let [ours, theirs] =
                times.map(|all| (median(all.clone()), all.into_iter().fold(0.0, f64::max)));
            table.row(&[
                what.to_owned(),
                thousands(count as f64),
                format!("{:.1}, {:.1}", ours.0, ours.1),
                format!(
                    "{:.1}, {:.1} ({:.2})",
                    theirs.0,
                    theirs.1,
                    theirs.0 / ours.0
                ),
                format!("{:.0}, {:.0}", peaks[0], peaks[1]),
            ]);
        }
    }
    Ok(table)
}
