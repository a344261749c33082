//! The mixes of reads, writes and transactions that programs have. Each row compares Flotilla's plain calls and its maps with the peers.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use benches::compare::{Failure, Series, Work, median, mix, take_turns};

use crate::data::{BATCH, Shape};
use crate::options::Options;
use crate::report::{Table, latencies};
use crate::stores::{self, Change, MAPS, MEMORY, Mode, OURS, Store, Tally};
use crate::system::wait_until_idle;

const TABLES: u64 = 100;
const SERIES: u64 = 1_000;

/// One database with its data.
struct Subject {
    store: Box<dyn Store>,
    tables: Vec<Box<dyn Store>>,
    shape: Shape,
    /// The keys of the fill, and those with the inserted ones.
    keys: u64,
    inserted: AtomicU64,
    removed: AtomicU64,
}

/// One operation, given a random number.
type Operation = fn(&Subject, u64) -> Result<(), Failure>;

impl Subject {
    /// A key by Zipf's law with an exponent near 1, as in YCSB.
    fn popular(&self, random: u64) -> u64 {
        let share = (mix(random) >> 11) as f64 / (1_u64 << 53) as f64;
        ((self.keys as f64).powf(share) as u64 - 1).min(self.keys - 1)
    }

    fn key(&self, number: u64) -> Vec<u8> {
        self.shape.delete(number).0
    }

    fn get(&self, store: &dyn Store, number: u64) -> Result<(), Failure> {
        match store.get(&self.key(number))? == Some(self.shape.digest(number)) {
            true => Ok(()),
            false => Err(format!("key {number} has a wrong value").into()),
        }
    }

    fn overwrite(&self, number: u64, random: u64) -> Result<(), Failure> {
        self.store.put(&self.shape.overwrite(number, random))
    }

    fn new_rows(&self, count: usize) -> Vec<Change> {
        let first = self.inserted.fetch_add(count as u64, Relaxed);
        (first..).take(count).map(|n| self.shape.put(n)).collect()
    }

    fn insert(&self) -> Result<(), Failure> {
        self.store
            .put(&self.shape.put(self.inserted.fetch_add(1, Relaxed)))
    }

    /// YCSB's A, B and C, with so many per cent of overwrites.
    fn read_or_write(&self, random: u64, writes: u64) -> Result<(), Failure> {
        match random % 100 < writes {
            true => self.overwrite(self.popular(random), random),
            false => self.get(&*self.store, self.popular(random)),
        }
    }

    fn iterate(&self, random: u64, rows: usize, is_back: bool, lends: bool) -> Result<(), Failure> {
        let (key, mut tally) = (self.key(random % self.keys), Tally::up_to(rows));
        match (lends, is_back) {
            (true, _) => self.store.lend(&key, is_back, &mut tally)?,
            (false, true) => self.store.range_back(&key, &mut tally)?,
            (false, false) => self.store.range(&key, &mut tally)?,
        }
        (tally.count > 0)
            .then_some(())
            .ok_or("a row is missing".into())
    }

    fn modify(&self, random: u64, count: u64) -> Result<(), Failure> {
        let keys = (0..count).map(|n| self.key(mix(random ^ n) % self.keys));
        self.store.modify(&keys.collect::<Vec<_>>(), false)
    }

    fn table(&self, random: u64) -> (&dyn Store, u64) {
        (
            &*self.tables[(random % TABLES) as usize],
            (random >> 32) % (self.keys / TABLES),
        )
    }
}

/// Rows that share their data.
struct Group {
    shape: Shape,
    /// Its keys are this part of `--keys`, in thousandths.
    share: u64,
    has_tables: bool,
    /// The name, the threads, whether it runs without a sync and with one, and the operation.
    rows: &'static [(&'static str, usize, [bool; 2], Operation)],
}

const READS: [bool; 2] = [true, false];
const UNSYNCED: [bool; 2] = [true, false];
const SYNCED: [bool; 2] = [false, true];
const BOTH: [bool; 2] = [true, true];

#[rustfmt::skip]
const GROUPS: [Group; 6] = [
    Group { shape: Shape::Sized(200), share: 500, has_tables: false, rows: &[
        ("YCSB C: gets", 1, READS, |it, random| it.read_or_write(random, 0)),
        ("YCSB A: 50 % overwrites", 1, BOTH, |it, random| it.read_or_write(random, 50)),
        ("YCSB A, 8 threads", 8, BOTH, |it, random| it.read_or_write(random, 50)),
        ("YCSB B: 5 % overwrites", 1, BOTH, |it, random| it.read_or_write(random, 5)),
        ("YCSB D: newest keys, 5 % inserts", 1, BOTH, |it, random| match random % 20 {
            0 => it.insert(),
            _ => it.get(&*it.store, it.inserted.load(Relaxed) - 1 - it.popular(random)),
        }),
        ("YCSB E: up to 100 rows, 5 % inserts", 1, BOTH, |it, random| match random % 20 {
            0 => it.insert(),
            _ => it.store.scan(&it.key(it.popular(random)), &mut Tally::up_to(1 + (random >> 32) as usize % 100)),
        }),
        ("YCSB F: 50 % read-modify-write", 1, BOTH, |it, random| match random % 2 {
            0 => it.store.modify(&[it.key(it.popular(random))], false),
            _ => it.get(&*it.store, it.popular(random)),
        }),
    ] },
    Group { shape: Shape::Sized(32), share: 100, has_tables: false, rows: &[
        ("transaction of 2 keys", 1, BOTH, |it, random| it.modify(random, 2)),
        ("transaction of 20 keys", 1, UNSYNCED, |it, random| it.modify(random, 20)),
        ("transaction of 2 keys, 8 threads", 8, SYNCED, |it, random| it.modify(random, 2)),
        ("one counter by `update`, 8 threads", 8, BOTH, |it, _| it.store.modify(&[it.key(0)], true)),
        ("one counter by `transact`, 8 threads", 8, BOTH, |it, _| it.store.modify(&[it.key(0)], false)),
    ] },
    Group { shape: Shape::Short, share: 320, has_tables: false, rows: &[
        ("iterator over 10 rows", 1, READS, |it, random| it.iterate(random, 10, false, false)),
        ("iterator over 100 rows", 1, READS, |it, random| it.iterate(random, 100, false, false)),
        ("iterator over 10 rows, backwards", 1, READS, |it, random| it.iterate(random, 10, true, false)),
        ("iterator over 100 rows, backwards", 1, READS, |it, random| it.iterate(random, 100, true, false)),
        ("cursor over 10 rows", 1, READS, |it, random| it.iterate(random, 10, false, true)),
        ("cursor over 100 rows", 1, READS, |it, random| it.iterate(random, 100, false, true)),
        ("cursor over 10 rows, backwards", 1, READS, |it, random| it.iterate(random, 10, true, true)),
        ("cursor over 100 rows, backwards", 1, READS, |it, random| it.iterate(random, 100, true, true)),
        ("overwrite", 1, BOTH, |it, random| it.overwrite(random % it.keys, random)),
        ("insert", 1, BOTH, |it, _| it.insert()),
        ("insert, 16 threads", 16, BOTH, |it, _| it.insert()),
    ] },
    Group { shape: Shape::Short, share: 1_000, has_tables: false, rows: &[
        ("1,000 removals", 1, SYNCED, |it, _| match it.removed.fetch_add(BATCH as u64, Relaxed) {
            first if first >= it.keys => Err("all keys are removed: raise --keys, or lower --slice-ms".into()),
            first => it.store.write(&(first..).take(BATCH).map(|n| it.shape.delete(n)).collect::<Vec<_>>()),
        }),
    ] },
    Group { shape: Shape::Ascending, share: 500, has_tables: false, rows: &[
        ("ascending key", 1, UNSYNCED, |it, _| it.insert()),
        ("1,000 ascending keys", 1, SYNCED, |it, _| it.store.write(&it.new_rows(BATCH))),
        ("a point for each of 1,000 time series", 1, SYNCED, |it, _| {
            let time = it.inserted.fetch_add(1, Relaxed);
            it.store.write(&(1..=SERIES).map(|series| it.shape.put_with(series << 40 | time, 0, 24)).collect::<Vec<_>>())
        }),
    ] },
    Group { shape: Shape::Short, share: 100, has_tables: true, rows: &[
        ("get over 100 tables", 1, READS, |it, random| it.get(it.table(random).0, it.table(random).1)),
        ("overwrite over 100 tables", 1, BOTH, |it, random| it.table(random).0.put(&it.shape.overwrite(it.table(random).1, random))),
    ] },
];

/// Ours first. RocksDB's adapter has no tables and no backward iterator.
fn engines(options: &Options) -> Vec<&'static str> {
    let peers = ["redb", "fjall", "RocksDB"].into_iter();
    let peers = peers.filter(|name| options.engines.contains(name));
    [OURS, MAPS].into_iter().chain(peers).collect()
}

fn fill(store: &dyn Store, shape: Shape, keys: u64) -> Result<(), Failure> {
    let mut rows: Vec<_> = (0..keys).map(|number| shape.put(number)).collect();
    rows.sort_unstable();
    rows.chunks(20 * BATCH)
        .try_for_each(|rows| store.write(rows))
}

fn prepare(
    name: &str,
    dir: &Path,
    group: &Group,
    keys: u64,
    mode: Mode,
) -> Result<Subject, Failure> {
    let store = stores::open_as(stores::by_default(name), &dir.join(name), MEMORY, mode)?;
    let tables = (0..TABLES).take_while(|_| group.has_tables);
    let tables: Vec<_> = tables
        .map(|n| store.table(&format!("t{n}")))
        .collect::<Result<_, _>>()?;
    match group.has_tables {
        true => (tables.iter()).try_for_each(|table| fill(&**table, group.shape, keys / TABLES))?,
        false => fill(&*store, group.shape, keys)?,
    }
    Ok(Subject {
        store,
        tables,
        shape: group.shape,
        keys,
        inserted: keys.into(),
        removed: 0.into(),
    })
}

fn table(caption: &str, engines: &[&str]) -> Table {
    let columns = engines
        .iter()
        .map(|name| format!("{name}: mean (p50, p99), us"));
    let columns = columns.collect::<Vec<_>>().join(" | ");
    Table::new(
        caption,
        &format!("work | {columns} | plain ÷ better of redb and fjall | map ÷ the same"),
    )
}

fn row(work: String, engines: &[&str], all: &[Series]) -> Vec<String> {
    let of = |name: &str| all.iter().find(|series| series.engine == name);
    let rate = |name: &str| of(name).map_or(0.0, |series| median(series.rates.clone()));
    let cell = |name: &&str| match of(name) {
        Some(series) => format!("{:.1} ({})", 1e6 / rate(name), latencies(series)),
        None => "not run".to_owned(),
    };
    let ratios =
        [OURS, MAPS].map(|name| format!("{:.2}", rate(name) / rate("redb").max(rate("fjall"))));
    let cells = [work].into_iter().chain(engines.iter().map(cell));
    cells.chain(ratios).collect()
}

fn timed<'a>(mut number: u64, run: impl Fn(u64) -> Result<(), Failure> + Send + 'a) -> Work<'a> {
    Box::new(move || {
        number += 1;
        let start = Instant::now();
        run(mix(number)).map(|()| start.elapsed())
    })
}

pub(crate) fn run(options: &Options) -> Result<Table, Failure> {
    let caption = "Mixed workloads with 64 MiB. Rows of reads, and those that say so, run without a sync: Flotilla and redb then sync once a \
                   second, and the others never. The mean is the inverse of the rate of all threads. A table is a keyspace for the plain calls.";
    let engines = engines(options);
    let mut table = table(caption, &engines);
    for (group, is_synced) in GROUPS
        .iter()
        .flat_map(|group| [(group, false), (group, true)])
    {
        let name = |work: &str| format!("{work}{}", if is_synced { ", durable" } else { "" });
        let rows = group
            .rows
            .iter()
            .filter(|row| row.2[usize::from(is_synced)]);
        let rows: Vec<_> = rows.filter(|row| options.wants_row(&name(row.0))).collect();
        let (dir, keys) = (
            tempfile::tempdir_in(&options.dir)?,
            options.keys * group.share / 1_000,
        );
        let mode = if is_synced {
            Mode::Usual
        } else {
            Mode::Unsynced
        };
        let mut subjects = Vec::new();
        for name in &engines {
            let is_able = *name != "RocksDB" || !group.has_tables;
            if is_able && !rows.is_empty() {
                subjects.push((*name, prepare(name, dir.path(), group, keys, mode)?));
            }
        }
        for (number, (work, threads, _, operation)) in rows.into_iter().enumerate() {
            wait_until_idle();
            let able = subjects
                .iter()
                .filter(|it| !(it.0 == "RocksDB" && work.ends_with("backwards")));
            let crews = able.map(|(name, subject)| {
                let work = |thread| {
                    timed(((number * 100 + thread) as u64) << 40, |random| {
                        operation(subject, random)
                    })
                };
                (*name, (0..*threads).map(work).collect())
            });
            let series = take_turns(crews.collect(), options.rounds, options.slice)?;
            table.row(&row(name(work), &engines, &series));
        }
    }
    Ok(table)
}

pub(crate) fn tiny(options: &Options) -> Result<Table, Failure> {
    let mut engines = engines(options);
    engines.retain(|name| *name != "RocksDB");
    let mut table = table(
        "Small databases. Each operation ends with a close.",
        &engines,
    );
    let row_of = &Shape::Short.put(1);
    for (work, tables, creates, writes) in [
        ("create, put", 0, true, true),
        ("open, get", 0, false, false),
        ("open, put", 0, false, true),
        ("open 100 tables, get", TABLES, false, false),
    ] {
        let root = tempfile::tempdir_in(&options.dir)?;
        let session = |name: &str, number: u64, writes: bool| {
            let dir = root
                .path()
                .join(format!("{name}-{}", number * u64::from(creates)));
            let store = stores::open(stores::by_default(name), &dir, MEMORY)?;
            let tables = (0..tables).map(|n| store.table(&format!("t{n}")));
            let tables = tables.collect::<Result<Vec<_>, _>>()?;
            match writes {
                true => tables
                    .iter()
                    .chain([&store])
                    .try_for_each(|table| table.put(row_of)),
                false => (tables.last().unwrap_or(&store).get(&row_of.0)?.map(drop))
                    .ok_or("the row is missing".into()),
            }
        };
        engines.iter().try_for_each(|name| session(name, 0, true))?;
        let crews = (engines.iter()).map(|name| {
            (
                *name,
                vec![timed(0, |number| session(name, number, writes))],
            )
        });
        let series = take_turns(
            crews.collect(),
            options.rounds,
            options.slice.max(Duration::from_millis(50)),
        )?;
        table.row(&row(work.to_owned(), &engines, &series));
    }
    Ok(table)
}
