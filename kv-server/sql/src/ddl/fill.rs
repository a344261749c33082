//! Fills new storages with rows and index entries, in chunks that commit on their own.
//!
//! Nobody else sees these storages, so the filler takes no lock on a key. It sorts each chunk, which
//! makes duplicates neighbours. To find a duplicate in an earlier chunk it reads the key, unless the
//! key is above all earlier ones or a Bloom filter excludes it. Memory does not grow with the table.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_sql_store::{COMMIT_BYTES_MAX, COMMIT_KEYS_MAX};
use flotilla_sql_types::{Error, Result, Value, code};
use xxhash_rust::xxh3::xxh3_128;

use crate::query::stored::TableRules;
use crate::schema::{Table, keys};
use crate::txn::{CommitInFlight, Context};

/// A chunk is committed once it has this many keys or bytes.
const CHUNK_KEYS: usize = 16_384;
const CHUNK_BYTES: usize = 2 << 20;
/// The store applies these while the session prepares the next chunk.
const CHUNKS_IN_FLIGHT_MAX: usize = 2;
/// A fill of at most this many keys joins the transaction's own commit.
const SMALL_KEYS: usize = 1024;
/// The filter takes 4 MiB. It lets one key in 1,000 through after a million keys.
const FILTER_BITS: usize = 1 << 25;

/// An error, and the line of `COPY` that caused it, or 0.
pub(crate) struct RowError {
    pub(crate) line: u64,
    pub(crate) error: Error,
}

impl From<Error> for RowError {
    fn from(error: Error) -> Self {
        Self { line: 0, error }
    }
}

impl From<RowError> for Error {
    fn from(error: RowError) -> Self {
        error.error
    }
}

/// What a [`Filler`] writes.
pub(super) enum Task {
    /// New rows and their index entries.
    Load,
    /// The same for existing rows, so that a duplicate is the fault of the index.
    Rewrite,
    /// The entries of the indexes at these positions.
    Indexes(Vec<usize>),
}

struct Pair {
    key: Bytes,
    value: Bytes,
    /// The position in [`Filler::rows`].
    row: usize,
    is_unique: bool,
}

/// One storage that is being filled.
struct Target {
    storage: u32,
    /// The position of the index; `None` for the rows.
    index: Option<usize>,
    chunk: Vec<Pair>,
    /// The greatest key of the committed chunks.
    greatest: Bytes,
}

/// A Bloom filter of the unique keys in the committed chunks.
#[derive(Default)]
struct Filter(Vec<u64>);

impl Filter {
    fn bits(key: &[u8]) -> [(usize, u64); 3] {
        let hash = xxh3_128(key);
        [0, 32, 64].map(|shift| {
            let bit = (hash >> shift) as usize % FILTER_BITS;
            (bit / 64, 1 << (bit % 64))
        })
    }

    fn insert(&mut self, key: &[u8]) {
        self.0.resize(FILTER_BITS / 64, 0);
        for (word, mask) in Self::bits(key) {
            self.0[word] |= mask;
        }
    }

    fn may_contain(&self, key: &[u8]) -> bool {
        let is_set = |(word, mask): (usize, u64)| self.0.get(word).is_some_and(|w| w & mask != 0);
        Self::bits(key).into_iter().all(is_set)
    }
}

pub(super) struct Filler {
    pub(super) rules: TableRules,
    is_load: bool,
    /// In the order of their storages.
    targets: Vec<Target>,
    /// The line and the stored form of each row in the chunk, for errors.
    rows: Vec<(u64, Bytes)>,
    keys: usize,
    bytes: usize,
    filter: Filter,
    is_listed: bool,
    in_flight: VecDeque<CommitInFlight>,
}

impl Filler {
    /// The storages of the task must be empty, and come from [`super::storages::allocate`].
    pub(super) fn new(cx: &Context, table: Arc<Table>, task: Task) -> Result<Self> {
        let is_load = matches!(task, Task::Load);
        let indexes: Vec<_> = match task {
            Task::Indexes(positions) => positions.into_iter().map(Some).collect(),
            _ => (0..table.indexes.len()).map(Some).chain([None]).collect(),
        };
        let target = |index: Option<usize>| Target {
            storage: index.map_or(table.storage, |i| table.indexes[i].storage),
            index,
            chunk: Vec::new(),
            greatest: Bytes::new(),
        };
        let mut targets: Vec<_> = indexes.into_iter().map(target).collect();
        targets.sort_by_key(|target| target.storage);
        Ok(Self {
            rules: TableRules::new(cx.catalog(), &table, &cx.types)?,
            is_load,
            targets,
            rows: Vec::new(),
            keys: 0,
            bytes: 0,
            filter: Filter::default(),
            is_listed: false,
            in_flight: VecDeque::new(),
        })
    }

    /// Adds a row that satisfies the table's constraints, apart from uniqueness. The caller may know its stored form.
    pub(super) async fn add(
        &mut self,
        cx: &mut Context,
        row: &[Value],
        stored: Option<Bytes>,
        line: u64,
    ) -> Result<(), RowError> {
        let (table, at) = (&self.rules.table, |error| RowError { line, error });
        Value::reserve_copies(row).map_err(at)?;
        let key = table.row_key(row).map_err(at)?;
        let key = key.unwrap_or_else(|| cx.new_row_key(table));
        let stored = stored
            .map_or_else(|| table.write_row(row), Ok)
            .map_err(at)?;
        self.add_stored(cx, row, key, stored, line).await
    }

    /// Like [`Self::add`], given the row's key and stored form.
    pub(super) async fn add_stored(
        &mut self,
        cx: &mut Context,
        row: &[Value],
        row_key: Bytes,
        stored: Bytes,
        line: u64,
    ) -> Result<(), RowError> {
        let has_key = self.rules.table.primary_key.is_some();
        for target in &mut self.targets {
            let (key, value, is_unique) = match target.index {
                None => (row_key.clone(), stored.clone(), has_key),
                Some(index) => {
                    let entry = self.rules.entry(index, row, &row_key, cx).await;
                    match entry.map_err(|error| RowError { line, error })? {
                        Some(entry) => (entry.key, entry.value, entry.is_unique),
                        None => continue,
                    }
                }
            };
            self.keys += 1;
            self.bytes += key.len() + target.index.map_or(0, |_| value.len());
            target.chunk.push(Pair {
                key,
                value,
                row: self.rows.len(),
                is_unique,
            });
        }
        self.bytes += stored.len();
        self.rows.push((line, stored));
        if self.keys >= CHUNK_KEYS || self.bytes >= CHUNK_BYTES {
            Box::pin(self.commit_chunk(cx)).await?;
        }
        Ok(())
    }

    /// Writes the rest. The caller then saves the descriptor that names the storages.
    pub(super) async fn finish(&mut self, cx: &mut Context) -> Result<(), RowError> {
        let (keys, bytes) = cx.room();
        let has_room = keys > COMMIT_KEYS_MAX / 2 && bytes > COMMIT_BYTES_MAX / 2;
        if self.is_listed || self.keys > SMALL_KEYS || !has_room {
            self.commit_chunk(cx).await?;
            wait_until(cx, &mut self.in_flight, 0).await?;
            for target in &self.targets {
                cx.delete(keys::garbage(target.storage))?;
            }
        } else {
            self.sort_and_check(cx).await?;
            for pair in self.targets.iter_mut().flat_map(|t| t.chunk.drain(..)) {
                cx.put(pair.key, pair.value)?;
            }
        }
        for storage in self.rules.table.storages() {
            cx.read_as_of_now(storage);
        }
        Ok(())
    }

    async fn commit_chunk(&mut self, cx: &mut Context) -> Result<(), RowError> {
        self.sort_and_check(cx).await?;
        let mut writes = Vec::with_capacity(self.keys + self.targets.len());
        let is_first = !std::mem::replace(&mut self.is_listed, true);
        if is_first {
            cx.request_janitor();
            let list = |target: &Target| (keys::garbage(target.storage), Some(Bytes::new()));
            writes.extend(self.targets.iter().map(list));
        }
        for target in &mut self.targets {
            if let Some(last) = target.chunk.last().filter(|p| p.key > target.greatest) {
                target.greatest = last.key.clone();
            }
            for pair in target.chunk.drain(..) {
                if pair.is_unique {
                    self.filter.insert(&pair.key);
                }
                writes.push((pair.key, Some(pair.value)));
            }
        }
        self.rows.clear();
        (self.keys, self.bytes) = (0, 0);
        // No key may be written before its storage is listed.
        if is_first {
            return Ok(cx.commit_apart(writes).await?);
        }
        wait_until(cx, &mut self.in_flight, CHUNKS_IN_FLIGHT_MAX - 1).await?;
        self.in_flight.extend(cx.start_commit_apart(writes).await?);
        Ok(())
    }

    /// Sorts the chunk, and fails for its first row that repeats a unique key.
    async fn sort_and_check(&mut self, cx: &mut Context) -> Result<(), RowError> {
        let mut duplicates = Vec::new();
        for target in &mut self.targets {
            target.chunk.sort_by(|a, b| a.key.cmp(&b.key));
            let (chunk, index) = (&target.chunk, target.index);
            let neighbours = chunk.windows(2).filter(|pair| pair[0].key == pair[1].key);
            duplicates.extend(neighbours.map(|pair| (pair[1].row, index)));
            let (mut rows, mut keys) = (Vec::new(), Vec::new());
            for pair in chunk.iter().take_while(|p| p.key <= target.greatest) {
                if pair.is_unique && self.filter.may_contain(&pair.key) {
                    rows.push(pair.row);
                    keys.push(pair.key.clone());
                }
            }
            if !keys.is_empty() {
                wait_until(cx, &mut self.in_flight, 0).await?;
            }
            let found = rows.into_iter().zip(cx.get_latest(&keys).await?);
            duplicates.extend(found.filter_map(|(row, value)| value.map(|_| (row, index))));
        }
        let Some((row, index)) = duplicates.into_iter().min() else {
            return Ok(());
        };
        let (table, (line, stored)) = (&self.rules.table, &self.rows[row]);
        let row = table.read_row(stored)?;
        let error = if self.is_load {
            self.rules.duplicate(index, &row, cx).await
        } else {
            duplicate(cx, &self.rules, index, &row).await?
        };
        Err(RowError { line: *line, error })
    }
}

/// Waits for the oldest commits until at most `left` are in flight.
async fn wait_until(
    cx: &mut Context,
    in_flight: &mut VecDeque<CommitInFlight>,
    left: usize,
) -> Result<()> {
    while in_flight.len() > left {
        cx.finish_commit_apart(in_flight.pop_front()).await?;
    }
    Ok(())
}

/// The error for an existing row that repeats a key of a new index.
pub(super) async fn duplicate(
    cx: &mut Context,
    rules: &TableRules,
    index: Option<usize>,
    row: &[Value],
) -> Result<Error> {
    let (table, key) = (&rules.table, rules.key_text(index, row, cx).await?);
    let index = index.map_or(table.primary_key.as_ref(), |i| table.indexes.get(i));
    let name = index.map_or("", |index| &index.name);
    let text = format!("could not create unique index \"{name}\"");
    Ok(Error::new(code::UNIQUE_VIOLATION, text)
        .detail(format!("Key {key} is duplicated."))
        .schema(&rules.schema)
        .table(&table.name)
        .constraint(name))
}
