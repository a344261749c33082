//! The write buffer: a small log-structured merge tree that belongs to one session.
//!
//! Each write has a version, and a [`Snapshot`] is just a version. The first write after a snapshot was cloned starts a new version. So a
//! statement, a cursor or a savepoint takes a few bytes, and keeps neither a memtable nor a file alive. Spills and merges keep the newest
//! version of each key, and those that live snapshots read. A rollback cuts off the end of the memtable, and hides versions in runs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use flotilla_sql_store::Direction;
use flotilla_sql_store::testing::{Bug, bug};
use flotilla_sql_types::Result;

use super::file::Spill;
use super::memtable::{Entry, Memtable, storage_of};
use super::run::{Run, Tail, Writer};
use super::scan::{Scan, Source};
use crate::txn::limits::Reservation;

const MEMTABLE_BYTES: usize = 8 << 20;
/// A smaller memtable does not count against the limits, and does not spill when memory is short.
const UNCOUNTED_BYTES: usize = 64 << 10;
/// This many runs of a similar size become one.
const MERGED_RUNS: usize = 8;
/// The same for runs that nobody has read. The commit merges them anyway.
const MERGED_UNREAD_RUNS: usize = 32;
/// Temporary tables keep this many deletions in any case.
const DELETIONS_MIN: usize = 1024;
/// Spills look for dead pins once they have written one entry for this many pins.
const PINS_PER_ENTRY_MAX: usize = 16;

/// The writes up to some point. It is valid until the buffer is cleared, or rolled back to an earlier one.
#[derive(Clone, Default)]
pub(in crate::txn) struct Snapshot(Option<Arc<u64>>);

impl Snapshot {
    pub(in crate::txn) fn version(&self) -> u64 {
        self.0.as_deref().map_or(0, |version| *version)
    }

    pub(in crate::txn) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// A scan for [`Buffer::open`].
    pub(in crate::txn) fn scan<'a>(&self, direction: Direction) -> Scan<'a> {
        Scan::new(self.version(), direction)
    }
}

/// The result of a lookup.
pub(in crate::txn) struct Written<'a>(Source<'a>);

impl Written<'_> {
    /// `None` is a deletion.
    pub(in crate::txn) fn value(&self) -> Option<&[u8]> {
        self.0.entry().value
    }

    pub(in crate::txn) fn version(&self) -> u64 {
        self.0.entry().version
    }
}

#[derive(Default)]
pub(in crate::txn) struct Buffer {
    memtable: Memtable,
    /// By storage, oldest first.
    runs: BTreeMap<u32, Vec<Run>>,
    tail: Tail,
    /// The versions of snapshots, ascending. Those without another owner are dead.
    pins: Vec<Arc<u64>>,
    /// The entries that were spilled since the dead pins were last removed.
    unswept: usize,
    /// The last version that was started, and the highest ones that the buffer and its runs may have.
    started: u64,
    newest: u64,
    spilled: u64,
    /// Whether the store has none of its keys, so that a deletion hides only its own versions.
    is_complete: bool,
    deletions: usize,
    is_full: bool,
    wants_purge: bool,
    wants_filter: AtomicBool,
    memory: Option<Reservation>,
    /// The memory of the runs.
    run_bytes: usize,
}

impl Buffer {
    pub(in crate::txn) fn for_temporary_tables() -> Self {
        Self {
            is_complete: true,
            ..Self::default()
        }
    }

    /// Adds a write to the newest snapshot. Returns the length of the value that it supersedes, if that is in memory.
    pub(in crate::txn) fn insert(
        &mut self,
        snapshot: &mut Snapshot,
        key: &[u8],
        value: Option<&[u8]>,
        spill: &Spill,
    ) -> Option<usize> {
        self.roll_back(snapshot);
        if snapshot
            .0
            .as_ref()
            .is_none_or(|pin| Arc::strong_count(pin) != 2)
        {
            if self.pins.len() == self.pins.capacity() {
                self.drop_dead_pins();
                self.pins.reserve(self.pins.len());
            }
            self.started += 1;
            self.pins
                .push(snapshot.0.insert(Arc::new(self.started)).clone());
        }
        let version = snapshot.version();
        self.newest = version;
        self.deletions += usize::from(value.is_none());
        let superseded = self.memtable.insert(Entry {
            key,
            value,
            version,
        });
        let size = self.memtable.size();
        self.is_full |= size > spill.bytes(MEMTABLE_BYTES);
        if size > UNCOUNTED_BYTES {
            let memory = self.memory.get_or_insert_with(|| spill.reservation());
            self.is_full |= memory.grow_to(size + self.run_bytes).is_err();
        }
        superseded
    }

    fn drop_dead_pins(&mut self) {
        self.pins.retain(|pin| Arc::strong_count(pin) > 1);
        self.unswept = 0;
    }

    /// Undoes the writes that a snapshot does not have.
    #[inline]
    pub(in crate::txn) fn roll_back(&mut self, snapshot: &Snapshot) {
        if self.newest > snapshot.version() {
            self.roll_back_to(snapshot.version());
        }
    }

    fn roll_back_to(&mut self, version: u64) {
        (self.newest, self.is_full) = (version, false);
        if version == 0 {
            self.memtable.reset();
            self.pins.clear();
            self.pins.shrink_to(64);
        }
        self.memtable.roll_back(version);
        if self.spilled > version {
            self.spilled = version;
            self.runs.retain(|_, runs| {
                runs.retain_mut(|run| run.roll_back(version));
                !runs.is_empty()
            });
            self.count_runs();
        }
        self.count_memory();
    }

    fn count_runs(&mut self) {
        self.run_bytes = self.runs.values().flatten().map(Run::memory_size).sum();
    }

    fn count_memory(&mut self) {
        if let Some(memory) = &mut self.memory {
            memory.clear();
            // The bytes count even beyond the limit. Then the next writes spill.
            let _ = memory.grow(self.run_bytes + self.memtable.size());
        }
    }

    /// Removes a storage from all snapshots.
    pub(in crate::txn) fn remove_storage(&mut self, storage: u32) {
        self.memtable.remove_storage(storage);
        self.runs.remove(&storage);
        self.count_runs();
        self.count_memory();
    }

    /// Schedules the removal of deleted keys if they are many. The buffer must be one for temporary tables.
    pub(in crate::txn) fn consider_purge(&mut self) {
        let spilled = || {
            self.runs
                .values()
                .flatten()
                .map(|run| run.entries)
                .sum::<usize>()
        };
        if self.deletions > DELETIONS_MIN && 4 * self.deletions > self.memtable.len() + spilled() {
            (self.wants_purge, self.deletions) = (true, 0);
        }
    }

    pub(in crate::txn) fn has_files(&self) -> bool {
        !self.runs.is_empty()
    }

    fn runs_of(&self, key: &[u8]) -> &[Run] {
        self.runs.get(&storage_of(key)).map_or(&[], Vec::as_slice)
    }

    /// The last write of a key in a snapshot, unless the earlier snapshot `since` has it too.
    pub(in crate::txn) fn get(
        &self,
        key: &[u8],
        snapshot: &Snapshot,
        since: &Snapshot,
    ) -> Result<Option<Written<'_>>> {
        let (version, since) = (snapshot.version(), since.version());
        if version <= since {
            return Ok(None);
        }
        if let Some(entry) = self.memtable.get(key, version) {
            return Ok((entry.version > since).then_some(Written(Source::Memory(entry))));
        }
        for run in self
            .runs_of(key)
            .iter()
            .rev()
            .take_while(|run| run.newest > since)
        {
            if let Some(cursor) = run.get(key, version)? {
                return Ok((cursor.entry().version > since).then_some(Written(Source::Run(cursor))));
            } else if run.wants_filter() {
                self.wants_filter.store(true, Relaxed);
            }
        }
        Ok(None)
    }

    /// Prepares for [`Self::next_storage`] and [`Self::open`].
    pub(in crate::txn) fn sort(&mut self, snapshot: &Snapshot) {
        if self.memtable.is_visible(snapshot.version()) {
            self.memtable.sort();
        }
    }

    /// The first storage from one on in which a snapshot may have keys.
    pub(in crate::txn) fn next_storage(&self, from: u32, snapshot: &Snapshot) -> Option<u32> {
        let id = self
            .memtable
            .order()
            .get(self.memtable.position(&from.to_be_bytes()));
        let id = id.filter(|_| self.memtable.is_visible(snapshot.version()));
        let is_visible = |runs: &[Run]| {
            runs.first()
                .is_some_and(|run| run.oldest <= snapshot.version())
        };
        let spilled = self.runs.range(from..).find(|(_, runs)| is_visible(runs));
        let in_memory = id.map(|id| storage_of(self.memtable.key(*id)));
        in_memory
            .into_iter()
            .chain(spilled.map(|(storage, _)| *storage))
            .min()
    }

    /// Starts a scan on an interval within one storage.
    pub(in crate::txn) fn open<'a>(
        &'a self,
        scan: &mut Scan<'a>,
        start: &[u8],
        end: &[u8],
    ) -> Result<()> {
        scan.open(&self.memtable, self.runs_of(start), start, end)
    }

    /// Whether [`Self::maintain`] has work.
    #[inline]
    pub(in crate::txn) fn is_due(&self) -> bool {
        self.is_full || self.wants_purge || self.wants_filter.load(Relaxed)
    }

    /// Whether that work cannot wait any longer.
    pub(in crate::txn) fn is_overdue(&self) -> bool {
        self.memtable.size() > 2 * MEMTABLE_BYTES
    }

    /// Spills, merges and builds filters, which can take long. After an error, every snapshot still has its content.
    #[cold]
    pub(in crate::txn) fn maintain(&mut self, spill: &Spill) -> Result<()> {
        let purges = std::mem::take(&mut self.wants_purge);
        let mut result = Ok(());
        if std::mem::take(&mut self.is_full) || purges {
            // A dead pin only keeps needless versions, so small spills need not visit many savepoints.
            self.unswept += self.memtable.len();
            if purges || PINS_PER_ENTRY_MAX * self.unswept >= self.pins.len() {
                self.drop_dead_pins();
            }
            result = self.flush(spill).and_then(|()| self.merge(purges, spill));
            self.count_runs();
        }
        if std::mem::take(self.wants_filter.get_mut()) {
            result = result.and_then(|()| self.build_filters(spill));
        }
        self.count_memory();
        result
    }

    fn file_bytes(&self) -> u64 {
        self.runs.values().flatten().map(|run| run.bytes).sum()
    }

    fn flush(&mut self, spill: &Spill) -> Result<()> {
        self.memtable.sort();
        let mut writer = Writer::new(spill, &self.pins, self.tail.clone(), self.file_bytes());
        let (mut ids, mut new) = (self.memtable.order(), Vec::new());
        while let Some(first) = ids.first() {
            let storage = storage_of(self.memtable.key(*first));
            let count = ids.partition_point(|id| storage_of(self.memtable.key(*id)) == storage);
            writer.drops_deletions = self.is_complete && !self.runs.contains_key(&storage);
            for id in &ids[..count] {
                self.memtable
                    .versions(*id)
                    .try_for_each(|entry| writer.add(entry))?;
            }
            new.extend(writer.take_run().map(|run| (storage, run)));
            ids = &ids[count..];
        }
        (self.tail, self.spilled) = (writer.finish()?, self.newest);
        for (storage, run) in new {
            let runs = self.runs.entry(storage).or_default();
            let left = match runs.last_mut() {
                Some(last) => last.append(run),
                None => Some(run),
            };
            runs.extend(left);
        }
        match self.memtable.size() > spill.bytes(MEMTABLE_BYTES) && !self.is_complete {
            true => self.memtable.clear(),
            false => self.memtable.reset(),
        }
        Ok(())
    }

    fn merge(&mut self, is_total: bool, spill: &Spill) -> Result<()> {
        let total_bytes = self.file_bytes();
        for runs in self.runs.values_mut() {
            let count = match runs.iter().any(Run::was_read) {
                true => spill.count(MERGED_RUNS).max(2),
                false => spill.count(MERGED_UNREAD_RUNS).max(2),
            };
            let Some(first) = is_total
                .then_some(0)
                .or_else(|| first_to_merge(runs, count))
            else {
                continue;
            };
            let mut writer = Writer::new(spill, &self.pins, self.tail.clone(), total_bytes);
            writer.drops_deletions =
                first == 0 && (self.is_complete || bug(Bug::MergeDropsDeletions));
            let mut scan = Scan::of_runs(&runs[first..])?;
            while let Some(entry) = scan.entry() {
                writer.add(entry)?;
                scan.advance()?;
            }
            let merged = writer.take_run();
            self.tail = writer.finish()?;
            runs.truncate(first);
            runs.extend(merged);
        }
        self.runs.retain(|_, runs| !runs.is_empty());
        Ok(())
    }

    /// Filters get less exact as they approach their share of the session's memory.
    fn build_filters(&mut self, spill: &Spill) -> Result<()> {
        for run in self
            .runs
            .values_mut()
            .flatten()
            .filter(|run| run.wants_filter())
        {
            let before = run.memory_size();
            run.build_filter(spill.filter_bytes().saturating_sub(self.run_bytes) / 2)?;
            self.run_bytes += run.memory_size() - before;
        }
        Ok(())
    }
}

/// A set of stored keys of any size.
#[derive(Default)]
pub(crate) struct SeenKeys(Buffer, Snapshot);

impl SeenKeys {
    /// Returns whether the key is new.
    pub(crate) fn insert(&mut self, key: &[u8], spill: &Spill) -> Result<bool> {
        let Self(buffer, snapshot) = self;
        let is_new = buffer.get(key, snapshot, &Snapshot::default())?.is_none();
        if is_new {
            buffer.insert(snapshot, key, None, spill);
        }
        if buffer.is_due() {
            buffer.maintain(spill)?;
        }
        Ok(is_new)
    }
}

/// The oldest run that starts a series of at least `count` runs, and is small beside their sum.
fn first_to_merge(runs: &[Run], count: usize) -> Option<usize> {
    let mut bytes: u64 = runs.iter().map(|run| run.bytes).sum();
    runs.windows(count).position(|series| {
        let is_small = 3 * count as u64 * series[0].bytes <= 4 * bytes;
        bytes -= series[0].bytes;
        is_small
    })
}
