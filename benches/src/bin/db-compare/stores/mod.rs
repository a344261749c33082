//! The databases behind one interface.
//!
//! Unless a [`Mode`] says otherwise, every write is synced and nothing is compressed. Every read is a transaction of its own.
//! Flotilla's memory budget covers its cache
//! and its write buffers. The others get the whole budget as their cache, and fjall and RocksDB get their write buffers in addition.
//! LMDB has no budget: it reads from the kernel's page cache.

mod crates;
#[cfg(feature = "compare-system")]
#[expect(unsafe_code, reason = "calls the C interface of the system's LMDB")]
mod lmdb;
mod ours;
#[cfg(feature = "compare-rocksdb")]
#[expect(unsafe_code, reason = "calls the C interface of the system's RocksDB")]
mod rocksdb;
#[cfg(feature = "compare")]
mod sled;
#[cfg(feature = "compare")]
mod sqlite;

use std::hint::black_box;
use std::path::Path;
use std::sync::Mutex;

use benches::compare::Failure;

pub(crate) const OURS: &str = "flotilla";
/// Flotilla with `Keep::None`. It takes part only in fills, overwrites and removals.
pub(crate) const NO_HISTORY: &str = "flotilla-none";
/// Flotilla through a map. It takes part only in the parts `mixed`, `tiny` and `cold`.
pub(crate) const MAPS: &str = "flotilla-map";
/// All databases, ours first.
pub(crate) const NAMES: [&str; 8] = [
    OURS, NO_HISTORY, "redb", "fjall", "SQLite", "sled", "LMDB", "RocksDB",
];

/// The memory budget, unless a table names another.
pub(crate) const MEMORY: u64 = 64 << 20;
/// A budget that holds all data. It is the cache size of redb's benchmark.
pub(crate) const ALL_CACHED: u64 = 4 << 30;

/// The directory of Flotilla's tables, inside the database's directory.
pub(crate) const TABLES: &str = "engine/4";

/// A key with its new value, or with none to delete it.
pub(crate) type Change = (Vec<u8>, Option<Vec<u8>>);

/// A setting of the LSM trees.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Usual,
    /// A write returns once the kernel has it. Flotilla and redb sync every second, and the others never sync their logs.
    Unsynced,
    /// Tables use LZ4.
    Compressed,
}

/// An open database.
pub(crate) trait Store: Send + Sync {
    /// Applies the changes atomically. They are on disk when this returns.
    fn write(&self, changes: &[Change]) -> Result<(), Failure>;

    /// Writes one key, given as a change so that no database pays for an additional copy.
    fn put(&self, change: &Change) -> Result<(), Failure> {
        self.write(std::slice::from_ref(change))
    }

    /// Returns the [`digest`] of a key's value.
    fn get(&self, key: &[u8]) -> Result<Option<u64>, Failure>;

    /// Passes the entries from a key on to `tally` until that has enough. Uses the cheapest call that the database has.
    fn scan(&self, from: &[u8], tally: &mut Tally) -> Result<(), Failure>;

    /// Like [`Store::scan`], with Flotilla's iterator of owned entries. The others have only one kind of range.
    fn range(&self, from: &[u8], tally: &mut Tally) -> Result<(), Failure> {
        self.scan(from, tally)
    }

    /// Like [`Store::range`], from a key backwards.
    fn range_back(&self, _last: &[u8], _: &mut Tally) -> Result<(), Failure> {
        Err("the adapter cannot read backwards".into())
    }

    /// Like [`Store::range`] and [`Store::range_back`], with rows that Flotilla's iterator lends.
    fn lend(&self, start: &[u8], is_back: bool, tally: &mut Tally) -> Result<(), Failure> {
        match is_back {
            true => self.range_back(start, tally),
            false => self.range(start, tally),
        }
    }

    /// Reads existing keys and writes each with [`modified`], in one transaction. `is_hot` says that threads contend for the keys.
    ///
    /// By default a mutex is the transaction, as in fjall's single-writer mode.
    fn modify(&self, keys: &[Vec<u8>], _is_hot: bool) -> Result<(), Failure> {
        static WRITER: Mutex<()> = Mutex::new(());
        let _writer = WRITER.lock();
        let change =
            |key: &Vec<u8>| Ok((key.clone(), Some(modified(self.value(key)?.as_deref())?)));
        self.write(
            &keys
                .iter()
                .map(change)
                .collect::<Result<Vec<_>, Failure>>()?,
        )
    }

    /// A copy of a key's value, for the default of [`Store::modify`].
    fn value(&self, _key: &[u8]) -> Result<Option<Vec<u8>>, Failure> {
        Err("the adapter has no transactions".into())
    }

    /// Opens or creates another table of the same database.
    fn table(&self, _name: &str) -> Result<Box<dyn Store>, Failure> {
        Err("the adapter has no tables".into())
    }

    /// Merges all tables of an LSM tree that has a command for it, so that its reads are as fast as they can be.
    fn compact(&self) -> Result<(), Failure> {
        Ok(())
    }

    /// Opens a connection for a second reader, if threads cannot read through one handle concurrently.
    fn second_reader(&self) -> Result<Option<Box<dyn Store>>, Failure> {
        Ok(None)
    }
}

/// Another value with the same digest.
fn modified(value: Option<&[u8]>) -> Result<Vec<u8>, Failure> {
    let mut value = value.ok_or("a row is missing")?.to_vec();
    value[8] = value[8].wrapping_add(1);
    Ok(value)
}

/// Reads both ends of a value, and combines its first eight bytes with its length.
pub(crate) fn digest(value: &[u8]) -> u64 {
    black_box(value.last().copied());
    let head = value.first_chunk::<8>().copied().unwrap_or_default();
    digest_of(u64::from_le_bytes(head), value.len())
}

/// The digest of a value of `len` bytes that starts with `head`.
pub(crate) fn digest_of(head: u64, len: usize) -> u64 {
    head ^ ((len as u64) << 48)
}

/// The result of a scan: the number of entries, and the digests of the first and last values.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    limit: usize,
    pub(crate) count: usize,
    pub(crate) first: u64,
    pub(crate) last: u64,
}

impl Tally {
    pub(crate) fn up_to(limit: usize) -> Self {
        Self {
            limit,
            ..Self::default()
        }
    }

    /// Reads one entry. Returns whether the scan must continue.
    fn add(&mut self, key: &[u8], value: &[u8]) -> bool {
        black_box(key.last().copied());
        self.last = digest(value);
        if self.count == 0 {
            self.first = self.last;
        }
        self.count += 1;
        self.count < self.limit
    }

    fn add_all<K: AsRef<[u8]>, V: AsRef<[u8]>, E: Into<Failure>>(
        &mut self,
        rows: impl Iterator<Item = Result<(K, V), E>>,
    ) -> Result<(), Failure> {
        for row in rows {
            let (key, value) = row.map_err(Into::into)?;
            if !self.add(key.as_ref(), value.as_ref()) {
                break;
            }
        }
        Ok(())
    }
}

/// Whether this build includes the database.
pub(crate) fn is_built(name: &str) -> bool {
    match name {
        "LMDB" => cfg!(feature = "compare-system"),
        "RocksDB" => cfg!(feature = "compare-rocksdb"),
        "SQLite" | "sled" => cfg!(feature = "compare"),
        _ => true,
    }
}

/// Whether the database is an LSM tree. The others take many times as long for batches of random keys.
pub(crate) fn is_lsm(name: &str) -> bool {
    matches!(name, OURS | NO_HISTORY | MAPS | "fjall" | "RocksDB")
}

/// A quarter of the budget, and at most the default of fjall and RocksDB.
fn write_buffer_bytes(memory: u64) -> u64 {
    (memory / 4).min(64 << 20)
}

/// The name under which a database opens with its default history, which is none.
pub(crate) fn by_default(name: &str) -> &str {
    if name == OURS { NO_HISTORY } else { name }
}

/// Opens or creates one of [`NAMES`] with a budget of `memory` bytes.
pub(crate) fn open(name: &str, dir: &Path, memory: u64) -> Result<Box<dyn Store>, Failure> {
    open_as(name, dir, memory, Mode::Usual)
}

pub(crate) fn open_as(
    name: &str,
    dir: &Path,
    memory: u64,
    mode: Mode,
) -> Result<Box<dyn Store>, Failure> {
    std::fs::create_dir_all(dir)?;
    Ok(match name {
        OURS | NO_HISTORY => Box::new(ours::open(name, dir, memory, mode)?),
        MAPS => Box::new(ours::Mapped::new(
            ours::open(name, dir, memory, mode)?,
            "a",
        )?),
        "redb" => Box::new(crates::Redb::open(dir, memory, mode)?),
        "fjall" => Box::new(crates::Fjall::open(dir, memory, mode)?),
        #[cfg(feature = "compare")]
        "SQLite" => Box::new(sqlite::Sqlite::open(dir, memory)?),
        #[cfg(feature = "compare")]
        "sled" => Box::new(sled::Sled::open(dir, memory)?),
        #[cfg(feature = "compare-system")]
        "LMDB" => Box::new(lmdb::Lmdb::open(dir)?),
        #[cfg(feature = "compare-rocksdb")]
        "RocksDB" => Box::new(rocksdb::RocksDb::open(dir, memory, mode)?),
        _ => return Err(format!("this build has no database {name}").into()),
    })
}
