//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use benches::compare::Failure;

use crate::stores::{NAMES, NO_HISTORY, OURS, is_built};

const PARTS: [&str; 22] = [
    "puts",
    "merges",
    "fill",
    "reads",
    "memory",
    "open",
    "overwrites",
    "removals",
    "unsynced",
    "compressed",
    "churn",
    "values",
    "history",
    "paths",
    "queue",
    "space",
    "maps",
    "transactions",
    "mixed",
    "tiny",
    "cold",
    "redb",
];

const USAGE: &str = "\
usage: db-compare [OPTION]...

  --only PART,...     the parts to run                                  [default: from puts to space]
      puts            durable puts by 1 and 16 threads
      merges          puts while tables are merged
      fill            a fill in durable batches
      reads           gets and ranges, with 64 MiB and with all data cached
      memory          resident memory and gets, in a process of its own
      open            the time to open after kill -9
      overwrites      overwrites in durable batches
      removals        removals in durable batches
      unsynced        puts that do not wait for a sync
      compressed      the directory after a fill of JSON with compression
      churn           the directory while 1,000 keys are overwritten
      values          gets and scans by value size, also right after a fill
      history         Flotilla's old reads, lagging watches and backups
      paths           fill and reads with paths as keys, without SQLite and sled
      queue           taking the first key of a queue
      space           the time until Flotilla frees the space of deleted keys
      maps            Flotilla's maps against its plain calls
      transactions    long transactions and blobs, against redb
      mixed           YCSB, small transactions, counters, iterators, time series and many tables
      tiny            opening and closing small databases
      cold            30 times the keys, with a cold page cache
      redb            the workload of redb's README
  --rows TEXT|...     only the rows of the part mixed whose names contain such a text; $ is the end of a name
  --engines NAME,...  the databases beside flotilla: flotilla-none, redb, fjall, sqlite, sled, lmdb, rocksdb
                      [default: all that are built; the feature compare-system builds all]
  --keys N            keys of a database, and jobs of a queue           [default: 1000000]
  --values N,...      value sizes of the part values, from 8 to 524288  [default: 16,1000,1100,8192,65536]
  --redb-keys N       keys of the part redb                             [default: 5000000]
  --rounds N          slices of each database and workload              [default: 5]
  --slice-ms N        length of a slice in milliseconds                 [default: 100]
  --limit-s N         seconds after which slow peers stop a workload    [default: 2]
  --dir DIR           an existing directory on the disk to measure      [default: target]
  --write FILE        a file that gets the tables between its markers
                      [default: benches/results/library.md if all databases run the default parts; '' for none]";

pub(crate) struct Options {
    parts: Vec<&'static str>,
    rows: Vec<String>,
    /// The databases to measure, ours first.
    pub(crate) engines: Vec<&'static str>,
    /// The selected databases that this build does not include.
    pub(crate) left_out: Vec<&'static str>,
    /// Whether Flotilla without history is selected too.
    pub(crate) has_no_history: bool,
    pub(crate) values: Vec<usize>,
    pub(crate) keys: u64,
    pub(crate) redb_keys: u64,
    pub(crate) rounds: usize,
    pub(crate) slice: Duration,
    pub(crate) limit: Duration,
    pub(crate) dir: PathBuf,
    pub(crate) write: Option<PathBuf>,
}

/// Looks up each name of a comma-separated list.
fn select(list: &str, known: &[&'static str]) -> Result<Vec<&'static str>, Failure> {
    let mut selected = Vec::new();
    for name in list.split(',') {
        let found = known.iter().find(|one| one.eq_ignore_ascii_case(name));
        selected.push(*found.ok_or(format!("{name} is not one of {}", known.join(", ")))?);
    }
    Ok(selected)
}

impl Options {
    pub(crate) fn parse() -> Result<Self, Failure> {
        let usual: Vec<_> = PARTS
            .into_iter()
            .take_while(|part| *part != "maps")
            .collect();
        let mut found = Self {
            parts: usual.clone(),
            rows: Vec::new(),
            engines: Vec::new(),
            left_out: Vec::new(),
            has_no_history: false,
            values: vec![16, 1_000, 1_100, 8 << 10, 64 << 10],
            keys: 1_000_000,
            redb_keys: 5_000_000,
            rounds: 5,
            slice: Duration::from_millis(100),
            limit: Duration::from_secs(2),
            dir: "target".into(),
            write: None,
        };
        let mut engines = NAMES.to_vec();
        let mut args = std::env::args().skip(1);
        while let Some(name) = args.next() {
            let mut value = || args.next().ok_or(format!("{name} needs a value\n{USAGE}"));
            match name.as_str() {
                "--only" => found.parts = select(&value()?, &PARTS)?,
                "--rows" => found.rows = value()?.split('|').map(Into::into).collect(),
                "--engines" => engines = select(&value()?, &NAMES)?,
                "--keys" => found.keys = value()?.parse::<u64>()?.max(10_000),
                "--values" => {
                    let size =
                        |text: &str| text.parse().map(|bytes: usize| bytes.clamp(8, 1 << 19));
                    found.values = value()?.split(',').map(size).collect::<Result<_, _>>()?;
                }
                "--redb-keys" => found.redb_keys = value()?.parse::<u64>()?.max(10_000),
                "--rounds" => found.rounds = value()?.parse::<usize>()?.max(1),
                "--slice-ms" => {
                    found.slice = Duration::from_millis(value()?.parse::<u64>()?.max(1))
                }
                "--limit-s" => found.limit = Duration::from_secs(value()?.parse()?),
                "--dir" => found.dir = value()?.into(),
                "--write" => found.write = Some(value()?.into()),
                "--help" => {
                    println!("{USAGE}");
                    std::process::exit(0);
                }
                _ => return Err(format!("unknown argument {name}\n{USAGE}").into()),
            }
        }
        let selected = NAMES
            .into_iter()
            .filter(|name| *name == OURS || engines.contains(name));
        (found.engines, found.left_out) = selected.partition(|name| is_built(name));
        if found.write.is_none()
            && found.parts == usual
            && found.rows.is_empty()
            && found.engines == NAMES
        {
            found.write = Some("benches/results/library.md".into());
        }
        found.write.take_if(|path| path.as_os_str().is_empty());
        found.has_no_history = found.engines.contains(&NO_HISTORY);
        found.engines.retain(|name| *name != NO_HISTORY);
        Ok(found)
    }

    pub(crate) fn wants_row(&self, name: &str) -> bool {
        self.rows.is_empty()
            || self
                .rows
                .iter()
                .any(|text| [name, "$"].concat().contains(text))
    }

    pub(crate) fn wants(&self, part: &str) -> bool {
        self.parts.contains(&part)
    }
}
