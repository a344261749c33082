//! The rows of an engine batch: one buffer that encoders append to, and a sorted index of offsets into it.
//!
//! The index is a B-tree with two levels, whose leaves each belong to one table. A batch with ascending keys therefore appends to the last
//! leaf of each table after one comparison, although it alternates between tables. Any other row costs a binary search.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::{Bytes, BytesMut};

use flotilla_engine::{Change, Encoded, Engine, EngineError, Mark};

const LEAF_SLOTS: usize = if cfg!(test) { 8 } else { 256 };
/// What a keyspace keeps between its batches.
const SPARE_LEAVES: usize = 4;
const SPARE_BYTES: usize = 4 << 10;
/// In place of a record's length.
const DELETED: u32 = u32::MAX;

/// A key with its record, or with none for a deletion.
pub(crate) type Row<'a> = (&'a [u8], Option<&'a [u8]>);

/// The position of a row in its buffer.
#[derive(Clone, Copy)]
pub(crate) struct Slot {
    start: usize,
    key_bytes: u32,
    record_bytes: u32,
}

impl Slot {
    /// Of its key and record.
    pub(crate) fn bytes(self) -> usize {
        self.record().unwrap_or(self.key()).end - self.start
    }

    #[inline]
    fn key(self) -> Range<usize> {
        self.start..self.start + self.key_bytes as usize
    }

    #[inline]
    fn record(self) -> Option<Range<usize>> {
        let start = self.key().end;
        (self.record_bytes != DELETED).then(|| start..start + self.record_bytes as usize)
    }
}

struct Leaf {
    table: u8,
    /// Sorted by key, and never empty.
    slots: Vec<Slot>,
}

/// Where a key is in the index, or would be: a leaf, and a position in it.
enum Place {
    Found(usize, usize),
    Absent(usize, usize),
    /// Its table has no leaf yet.
    NewLeaf(usize),
}

/// A sorted map of changes. A later row replaces an earlier one with the same key.
#[derive(Default)]
pub(crate) struct RowBuffer {
    bytes: BytesMut,
    leaves: Vec<Leaf>,
    /// The bytes of rows that [`Self::extract`] has removed.
    extracted: usize,
    /// Empty lists of slots for new leaves.
    spare: Vec<Vec<Slot>>,
}

fn table_of(key: &[u8]) -> u8 {
    key.first().copied().unwrap_or(0)
}

impl RowBuffer {
    pub(crate) fn new() -> Self {
        Self::default()
    }

    pub(crate) fn reserve(&mut self, bytes: usize) {
        self.bytes.reserve(bytes);
    }

    /// An empty buffer for the next batch, with this one's memory unless that is much.
    pub(crate) fn recycle(mut self) -> Self {
        self.clear();
        if self.bytes.capacity() <= SPARE_BYTES {
            self
        } else {
            Self::new()
        }
    }

    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        let reused = self.leaves.drain(..).map(|leaf| leaf.slots);
        (self.spare).extend(reused.take(SPARE_LEAVES - self.spare.len()));
        self.spare.iter_mut().for_each(Vec::clear);
        self.extracted = 0;
    }

    #[cfg(feature = "full")]
    pub(crate) fn len(&self) -> usize {
        self.leaves.iter().map(|leaf| leaf.slots.len()).sum()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.leaves.is_empty()
    }

    /// Adds a row. The two functions append its key and its record.
    #[inline]
    pub(crate) fn put_with(
        &mut self,
        key: impl FnOnce(&mut BytesMut),
        record: impl FnOnce(&mut BytesMut),
    ) -> Slot {
        let start = self.bytes.len();
        key(&mut self.bytes);
        let key_end = self.bytes.len();
        record(&mut self.bytes);
        self.index(start..key_end, Some(self.bytes.len() - key_end))
    }

    /// Adds the deletion of the key that the function appends.
    #[inline]
    pub(crate) fn delete_with(&mut self, key: impl FnOnce(&mut BytesMut)) {
        let start = self.bytes.len();
        key(&mut self.bytes);
        self.index(start..self.bytes.len(), None);
    }

    pub(crate) fn set(&mut self, (key, record): Row<'_>) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(record.unwrap_or_default());
        self.index(start..start + key.len(), record.map(<[u8]>::len));
    }

    pub(crate) fn insert(&mut self, key: Bytes, change: Change) {
        match change {
            Change::Put(record) => self.set((&key, Some(&record))),
            Change::Delete => self.set((&key, None)),
        }
    }

    fn index(&mut self, key: Range<usize>, record_bytes: Option<usize>) -> Slot {
        let length = |bytes| u32::try_from(bytes).expect("a row is shorter than 4 GiB");
        let slot = Slot {
            start: key.start,
            key_bytes: length(key.len()),
            record_bytes: record_bytes.map_or(DELETED, length),
        };
        let key = &self.bytes[key];
        let table = table_of(key);
        let (leaf, slots) = match self.find(key) {
            Place::NewLeaf(leaf) => {
                let mut slots = self.spare.pop().unwrap_or_default();
                slots.push(slot);
                (leaf, slots)
            }
            Place::Found(leaf, at) => {
                self.leaves[leaf].slots[at] = slot;
                return slot;
            }
            Place::Absent(leaf, at) => {
                let slots = &mut self.leaves[leaf].slots;
                slots.insert(at, slot);
                if slots.len() < LEAF_SLOTS {
                    return slot;
                }
                // Ascending keys leave full leaves behind.
                let mut right = Vec::with_capacity(LEAF_SLOTS);
                right.extend(slots.drain(at.max(LEAF_SLOTS / 2)..));
                (leaf + 1, right)
            }
        };
        self.leaves.insert(leaf, Leaf { table, slots });
        slot
    }

    fn find(&self, key: &[u8]) -> Place {
        let table = table_of(key);
        let end = self.leaves.partition_point(|leaf| leaf.table <= table);
        let Some(last) = self.leaves[..end].last().filter(|leaf| leaf.table == table) else {
            return Place::NewLeaf(end);
        };
        let is_below = |leaf: &Leaf| self.bytes[leaf.slots[leaf.slots.len() - 1].key()] < *key;
        if is_below(last) {
            return Place::Absent(end - 1, last.slots.len());
        }
        // A deletion adds two versions of its key, of which the second one sorts first.
        if let [.., before, after] = last.slots[..]
            && self.bytes[before.key()] < *key
        {
            return match self.bytes[after.key()] == *key {
                true => Place::Found(end - 1, last.slots.len() - 1),
                false => Place::Absent(end - 1, last.slots.len() - 1),
            };
        }
        let leaf = self.leaves[..end - 1].partition_point(is_below);
        match (self.leaves[leaf].slots).binary_search_by(|slot| self.bytes[slot.key()].cmp(key)) {
            Ok(at) => Place::Found(leaf, at),
            Err(at) => Place::Absent(leaf, at),
        }
    }

    #[inline]
    fn row(&self, slot: Slot) -> Row<'_> {
        let record = slot.record().map(|record| &self.bytes[record]);
        (&self.bytes[slot.key()], record)
    }

    /// A copy of the record of a key; `Some(None)` if the batch deletes it.
    pub(crate) fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        let Place::Found(leaf, at) = self.find(key) else {
            return None;
        };
        let (_, record) = self.row(self.leaves[leaf].slots[at]);
        Some(record.map(Bytes::copy_from_slice))
    }

    pub(crate) fn rows(&self) -> impl Iterator<Item = Row<'_>> + Clone {
        let slots = self.leaves.iter().flat_map(|leaf| &leaf.slots);
        slots.map(|slot| self.row(*slot))
    }

    /// The rows from `from` up to, but not including, `to`.
    pub(crate) fn range<'a>(
        &'a self,
        from: &[u8],
        to: &[u8],
    ) -> impl Iterator<Item = Row<'a>> + use<'a> {
        let [from, to] = [from, to.max(from)].map(|key| match self.find(key) {
            Place::Found(leaf, at) | Place::Absent(leaf, at) => (leaf, at),
            Place::NewLeaf(leaf) => (leaf, 0),
        });
        let slots = (from.0..self.leaves.len().min(to.0 + 1)).flat_map(move |leaf| {
            let slots = &self.leaves[leaf].slots;
            let start = if leaf == from.0 { from.1 } else { 0 };
            &slots[start..if leaf == to.0 { to.1 } else { slots.len() }]
        });
        slots.map(|slot| self.row(*slot))
    }

    /// Moves some rows into a new buffer. All other slots become invalid.
    #[cold]
    pub(crate) fn extract(&mut self, slots: &[Slot]) -> Self {
        let mut moved = Self::new();
        for slot in slots {
            if let Place::Found(leaf, at) = self.find(&self.bytes[slot.key()]) {
                let newest = self.leaves[leaf].slots.remove(at);
                moved.set(self.row(newest));
                if self.leaves[leaf].slots.is_empty() {
                    self.leaves.remove(leaf);
                }
            }
        }
        self.extracted += moved.bytes.len();
        if self.extracted > self.bytes.len() / 2 {
            std::mem::take(self).rows().for_each(|row| self.set(row));
        }
        moved
    }

    pub(crate) fn encode(&self) -> Result<Encoded, EngineError> {
        Encoded::from_rows(self.rows())
    }

    pub(crate) fn write(&self, engine: &dyn Engine, mark: Option<Mark>) -> Result<(), EngineError> {
        engine.write_encoded(self.encode()?, mark)
    }

    /// Its keys and records share the buffer.
    pub(crate) fn into_map(self) -> BTreeMap<Bytes, Change> {
        let bytes = self.bytes.freeze();
        let change = |slot: Slot| {
            let record = slot.record().map(|record| Change::Put(bytes.slice(record)));
            (bytes.slice(slot.key()), record.unwrap_or(Change::Delete))
        };
        let slots = self.leaves.into_iter().flat_map(|leaf| leaf.slots);
        slots.map(change).collect()
    }
}

impl FromIterator<(Bytes, Change)> for RowBuffer {
    fn from_iter<I: IntoIterator<Item = (Bytes, Change)>>(changes: I) -> Self {
        let mut rows = Self::new();
        for (key, change) in changes {
            rows.insert(key, change);
        }
        rows
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn random_changes_read_back_as_from_a_btree_map() {
        for seed in 0..20 {
            let rng = &mut StdRng::seed_from_u64(seed);
            let key = |rng: &mut StdRng| {
                let bytes = (0..rng.random_range(0..4)).map(|_| rng.random_range(0..6_u8));
                bytes.collect::<Vec<_>>()
            };
            let (mut rows, mut model, mut slots) = (RowBuffer::new(), BTreeMap::new(), Vec::new());
            for _ in 0..400 {
                let (one, other) = (key(rng), key(rng));
                match rng.random_range(0..100) {
                    0 => {
                        for (key, record) in rows.extract(&std::mem::take(&mut slots)).rows() {
                            assert_eq!(model.remove(key), Some(record.map(<[u8]>::to_vec)));
                        }
                    }
                    1..25 => {
                        rows.delete_with(|out| out.extend(&one));
                        model.insert(one.clone(), None);
                    }
                    _ => {
                        slots.push(rows.put_with(|out| out.extend(&one), |out| out.extend(&other)));
                        model.insert(one.clone(), Some(other.clone()));
                    }
                }
                let found = rows.get(&other).map(|record| record.map(Vec::from));
                assert_eq!(found.as_ref(), model.get(&other), "seed {seed}");
                let from = key(rng);
                let within = model.range(from.clone()..other.clone().max(from.clone()));
                let within = within.map(|(key, record)| (&key[..], record.as_deref()));
                assert!(rows.range(&from, &other).eq(within), "seed {seed}");
            }
            assert_eq!(rows.len(), model.len());
            assert!(rows.into_map().keys().eq(model.keys()));
        }
    }
}
