//! `flotilla import`: validates the whole input, and only then writes it in batches.
//!
//! The input is read once, into a temporary file. So standard input works like a file, and memory does not grow with the input.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufReader, BufWriter, IsTerminal, Read, Seek, Write};
use std::path::PathBuf;

use bytes::Bytes;
use clap::{Args, ValueEnum};
use flotilla_cli_common::failure::Cause;
use prost::Message;

use super::out::{Progress, count_of_keys};
use super::record::Record;
use super::store::{Kind, Store, Visit, WriteError};
use super::{input, maps};
use crate::failure::{Failure, print};

/// A batch fits the default limits of all kinds of keyspaces. It shrinks if a server has lower ones.
const BATCH_KEYS_MAX: usize = 128;
const BATCH_BYTES_MAX: usize = 256 << 10;
/// A key of this size may exceed a server's limit by itself.
const LARGE_BYTES: usize = 1 << 10;
const NONE_KNOWN: &str = "no key is known to be imported";

#[derive(Args)]
pub(super) struct ImportArgs {
    /// The file to read [default: standard input]
    file: Option<PathBuf>,
    /// What to do with keys that had an etcd lease or a Consul session, which cannot be imported [default: refuse the input]
    #[arg(long, value_name = "ACTION")]
    leased: Option<Leased>,
    /// Discard Consul's flags; without this, only a Consul keyspace accepts keys that have flags
    #[arg(long)]
    drop_flags: bool,
    /// Accept output of etcdctl in which no key has a value
    #[arg(long)]
    allow_keys_only: bool,
    /// Accept output of etcdctl that --limit has cut short
    #[arg(long)]
    allow_partial: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Leased {
    /// Leave these keys out
    Skip,
    /// Import them as keys that never expire
    Permanent,
}

pub(super) fn run(
    args: &ImportArgs,
    open: &dyn Fn() -> Result<Box<dyn Store>, Failure>,
) -> Result<(), Failure> {
    let (name, mut input): (String, Box<dyn Read>) = match &args.file {
        Some(path) if path.as_os_str() != "-" => {
            let file = File::open(path).map_err(|error| Failure::failed(path.display(), error))?;
            (path.display().to_string(), Box::new(file))
        }
        None if io::stdin().is_terminal() => {
            let text = "name a file to import, or pipe it to standard input";
            return Err(Failure::Usage(text.to_owned()));
        }
        _ => ("standard input".to_owned(), Box::new(io::stdin())),
    };
    let refused =
        |failure: Failure| failure.map(|text| format!("{name}: {text}; nothing was imported"));
    let spool = Spool::fill(&mut input, args).map_err(refused)?;
    // Not earlier: an `export` at the other end of the pipe may hold the same directory.
    let store = open()?;
    let largest = check(&spool, &*store).map_err(refused)?;
    // The server does not tell its size limit. If it refuses the largest key, the keyspace is still unchanged.
    if let Some(record) = &largest {
        match store.write(std::slice::from_ref(record)) {
            Ok(()) => {}
            Err(WriteError::TooLarge(failure)) => {
                let place = &record.place;
                return Err(refused(failure.map(|text| format!("{place}: {text}"))));
            }
            Err(WriteError::Other(failure)) => {
                let place = &record.place;
                return Err(failure.map(|text| format!("{place}: {text}; {NONE_KNOWN}")));
            }
        }
    }
    write(&spool, &*store, largest)?;
    store.close()?;
    let Spool { keys, skipped, .. } = spool;
    print(&match (args.json, skipped) {
        (true, _) => format!("{{\"imported\":{keys},\"skipped\":{skipped}}}\n"),
        (false, 0) => format!("imported {}\n", count_of_keys(keys)),
        (false, _) => format!(
            "imported {}, and skipped {skipped} with a lease\n",
            count_of_keys(keys)
        ),
    })
}

/// The parsed input, in a file without a name. Each record follows its length.
struct Spool {
    file: File,
    keys: u64,
    skipped: u64,
}

fn spool_failed(error: io::Error) -> Failure {
    let directory = std::env::temp_dir();
    let doing = format!("using a temporary file in {} (TMPDIR)", directory.display());
    Failure::failed(doing, error)
}

impl Spool {
    fn fill(input: &mut dyn Read, args: &ImportArgs) -> Result<Self, Failure> {
        let file = tempfile::tempfile().map_err(spool_failed)?;
        let mut writer = BufWriter::new(&file);
        let (mut progress, mut skipped) = (Progress::new("checked", None), 0);
        let allows = input::Allows {
            keys_only: args.allow_keys_only,
            partial: args.allow_partial,
        };
        input::read(input, allows, &mut |mut record| {
            match args.leased {
                _ if record.lease.is_empty() => {}
                Some(Leased::Permanent) => {}
                Some(Leased::Skip) => {
                    skipped += 1;
                    return Ok(());
                }
                None => {
                    return Err(Failure::Usage(format!(
                        "{}: the key has a lease, and would never expire here; pass --leased skip or --leased permanent",
                        record.place
                    )));
                }
            }
            if args.drop_flags {
                record.flags = 0;
            }
            progress.add(1);
            let bytes = record.encode_to_vec();
            let length = (bytes.len() as u64).to_le_bytes();
            writer.write_all(&length).map_err(spool_failed)?;
            writer.write_all(&bytes).map_err(spool_failed)
        })?;
        writer.flush().map_err(spool_failed)?;
        drop(writer);
        Ok(Self {
            file,
            keys: progress.count(),
            skipped,
        })
    }

    fn each(&self, visit: Visit<'_>) -> Result<(), Failure> {
        let mut reader = BufReader::new(&self.file);
        reader.rewind().map_err(spool_failed)?;
        let mut next = || -> io::Result<Record> {
            let mut length = [0; 8];
            reader.read_exact(&mut length)?;
            let mut bytes = vec![0; u64::from_le_bytes(length) as usize];
            reader.read_exact(&mut bytes)?;
            Record::decode(Bytes::from(bytes)).map_err(io::Error::other)
        };
        for _ in 0..self.keys {
            visit(next().map_err(spool_failed)?)?;
        }
        Ok(())
    }
}

fn size(record: &Record) -> usize {
    record.key.len() + record.value.len()
}

/// Refuses what this kind of keyspace cannot store, and other types for a map. Returns the largest key, if it is large.
fn check(spool: &Spool, store: &dyn Store) -> Result<Option<Record>, Failure> {
    let (kind, mut largest, mut descriptors) = (store.kind(), None, BTreeMap::new());
    spool.each(&mut |record| {
        let place = &record.place;
        let checked = kind.check(&record);
        checked.map_err(|reason| Failure::Damaged(format!("{place}: {reason}")))?;
        if record.flags != 0 && kind != Kind::Consul {
            return Err(Failure::Usage(format!(
                "{place}: the key has Consul's flags, which this keyspace cannot store; pass --drop-flags"
            )));
        }
        if maps::is_descriptor_key(store, &record.key) {
            let earlier = descriptors.insert(record.key.clone(), record.value.clone());
            let checked = maps::check_put(store, &record, earlier);
            checked.map_err(|failure| failure.map(|text| format!("{place}: {text}")))?;
        }
        if size(&record) > largest.as_ref().map_or(LARGE_BYTES, size) {
            largest = Some(record);
        }
        Ok(())
    })?;
    Ok(largest)
}

/// Writes the keys in the order of the input, so that the last of several lines with one key wins. `early` is written already.
fn write(spool: &Spool, store: &dyn Store, mut early: Option<Record>) -> Result<(), Failure> {
    let mut batch = Batch {
        store,
        records: Vec::new(),
        keys: BTreeSet::new(),
        bytes: 0,
        keys_max: BATCH_KEYS_MAX,
        progress: Progress::new("imported", Some(spool.keys)),
        is_refused: false,
    };
    let written_early = u64::from(early.is_some());
    // Only the first line with that key can be left out: after any other, the key has changed again.
    let mut add = |record: Record| match early.take_if(|early| early.key == record.key) {
        Some(early) if early == record => Ok(()),
        _ => batch.add(record),
    };
    let written = spool.each(&mut add).and_then(|()| batch.flush());
    written.map_err(|failure| {
        let all = count_of_keys(spool.keys);
        let imported = match batch.progress.count().max(written_early) {
            0 => NONE_KNOWN.to_owned(),
            done => format!("at least {done} of {all} were imported"),
        };
        let advice = match batch.is_refused {
            true => "",
            false => ", and it is safe to run the import again",
        };
        failure.map(|text| format!("{text}; {imported}{advice}"))
    })
}

struct Batch<'a> {
    store: &'a dyn Store,
    records: Vec<Record>,
    /// A transaction may write each key only once.
    keys: BTreeSet<Bytes>,
    bytes: usize,
    /// Invariant: at least 1.
    keys_max: usize,
    progress: Progress,
    /// Whether a write failed in a way that the same import would repeat.
    is_refused: bool,
}

impl Batch<'_> {
    fn add(&mut self, record: Record) -> Result<(), Failure> {
        if self.records.len() >= self.keys_max
            || self.bytes + size(&record) > BATCH_BYTES_MAX
            || self.keys.contains(&record.key)
        {
            self.flush()?;
        }
        self.bytes += size(&record);
        self.keys.insert(record.key.clone());
        self.records.push(record);
        Ok(())
    }

    fn flush(&mut self) -> Result<(), Failure> {
        while !self.records.is_empty() {
            let count = self.records.len().min(self.keys_max);
            match self.store.write(&self.records[..count]) {
                Ok(()) => {
                    self.records.drain(..count);
                    self.progress.add(count as u64);
                }
                Err(WriteError::TooLarge(_)) if count > 1 => self.keys_max = count / 2,
                Err(error) => {
                    let is_too_large = matches!(error, WriteError::TooLarge(_));
                    let failure = Failure::from(error);
                    let is_denied = failure.cause() == Some(Cause::Denied);
                    self.is_refused = is_too_large || is_denied;
                    // The server does not tell which key of the batch it refused.
                    let (first, last) = (&self.records[0].place, &self.records[count - 1].place);
                    return Err(failure.map(|text| match count {
                        1 => format!("{first}: {text}"),
                        _ => format!("the batch from {first} to {last}: {text}"),
                    }));
                }
            }
        }
        self.keys.clear();
        self.bytes = 0;
        Ok(())
    }
}
