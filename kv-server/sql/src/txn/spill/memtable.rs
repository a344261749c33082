//! The newest writes of a buffer: a log in one allocation, a hash table of its keys, and their order, which is computed on demand.

use xxhash_rust::xxh3::xxh3_64;

const NONE: u32 = u32::MAX;
/// The memory of a write besides its key and value: its record, two slots and its place in the order.
const RECORD_BYTES: usize = size_of::<Record>() + 20;
/// An idle session keeps the allocations of a table up to this size.
const KEPT_BYTES: usize = 4 << 10;

/// One version of a key.
#[derive(Clone, Copy)]
pub(in crate::txn) struct Entry<'a> {
    pub(in crate::txn) key: &'a [u8],
    /// `None` is a deletion.
    pub(in crate::txn) value: Option<&'a [u8]>,
    pub(in crate::txn) version: u64,
}

/// The storage of a key: its first four bytes.
pub(in crate::txn) fn storage_of(key: &[u8]) -> u32 {
    key.first_chunk().map_or(0, |b| u32::from_be_bytes(*b))
}

/// The 16 bytes after the storage, padded with zeros. Within a storage, a lower head means a lower key.
#[inline]
pub(super) fn head_of(key: &[u8]) -> u128 {
    let rest = key.get(4..).unwrap_or_default();
    if let Some(head) = rest.first_chunk() {
        return u128::from_be_bytes(*head);
    }
    // Two overlapping loads are several times as fast as a copy into a buffer.
    if let Some((high, low)) = rest.first_chunk().zip(rest.last_chunk()) {
        let [high, low] = [high, low].map(|half| u128::from(u64::from_be_bytes(*half)));
        return high << 64 | low << (8 * (16 - rest.len()));
    }
    (rest.iter().enumerate()).fold(0, |head, (at, byte)| {
        head | u128::from(*byte) << (120 - 8 * at)
    })
}

/// The number of a key's first record is the *id* of the key.
#[derive(Clone, Copy)]
struct Record {
    version: u64,
    start: u32,
    key_bytes: u32,
    value_bytes: u32,
    hash: u32,
    /// The previous record of the key.
    older: u32,
    /// In a first record, the key's newest record. In the others, the id.
    link: u32,
}

#[derive(Default)]
pub(super) struct Memtable {
    bytes: Vec<u8>,
    /// Their versions ascend.
    records: Vec<Record>,
    /// Hashes and ids, with linear probing. Keys leave in the reverse order of their arrival, so removing one just empties its slot.
    slots: Vec<(u32, u32)>,
    /// The ids below `sorted`, by key.
    order: Vec<u32>,
    sorted: u32,
}

impl Memtable {
    pub(super) fn size(&self) -> usize {
        self.bytes.len() + self.records.len() * RECORD_BYTES
    }

    pub(super) fn len(&self) -> usize {
        self.records.len()
    }

    /// Whether a reader of a version sees any of it.
    pub(super) fn is_visible(&self, version: u64) -> bool {
        self.records
            .first()
            .is_some_and(|first| first.version <= version)
    }

    pub(super) fn key(&self, record: u32) -> &[u8] {
        let record = &self.records[record as usize];
        &self.bytes[record.start as usize..][..record.key_bytes as usize]
    }

    pub(super) fn entry(&self, record: u32) -> Entry<'_> {
        let record = &self.records[record as usize];
        let (key, rest) = self.bytes[record.start as usize..].split_at(record.key_bytes as usize);
        Entry {
            key,
            value: (record.value_bytes != NONE).then(|| &rest[..record.value_bytes as usize]),
            version: record.version,
        }
    }

    /// The versions of a key, newest first.
    pub(super) fn versions(&self, id: u32) -> impl Iterator<Item = Entry<'_>> {
        let older = |record: &u32| {
            Some(self.records[*record as usize].older).filter(|older| *older != NONE)
        };
        std::iter::successors(Some(self.records[id as usize].link), older)
            .map(|record| self.entry(record))
    }

    /// The slot with an id that `is_it` accepts, or else the empty one at which the search ends.
    fn probe(&self, hash: u32, is_it: impl Fn(u32) -> bool) -> usize {
        let mut at = hash as usize;
        loop {
            at &= self.slots.len() - 1;
            let (other, id) = self.slots[at];
            if id == NONE || other == hash && is_it(id) {
                return at;
            }
            at += 1;
        }
    }

    pub(super) fn get(&self, key: &[u8], version: u64) -> Option<Entry<'_>> {
        if !self.is_visible(version) {
            return None;
        }
        match self.slots[self.probe(xxh3_64(key) as u32, |id| self.key(id) == key)].1 {
            NONE => None,
            id => self.versions(id).find(|entry| entry.version <= version),
        }
    }

    /// Returns the length of the value that it supersedes, if the table has the key.
    pub(super) fn insert(
        &mut self,
        Entry {
            key,
            value,
            version,
        }: Entry<'_>,
    ) -> Option<usize> {
        if self.slots.len() <= 2 * self.records.len() {
            self.grow();
        }
        let (hash, number) = (xxh3_64(key) as u32, self.records.len() as u32);
        let slot = self.probe(hash, |id| self.key(id) == key);
        let (older, link) = match self.slots[slot].1 {
            NONE => (NONE, number),
            id => (
                std::mem::replace(&mut self.records[id as usize].link, number),
                id,
            ),
        };
        self.slots[slot] = (hash, link);
        self.records.push(Record {
            version,
            start: u32::try_from(self.bytes.len()).expect("a memtable spills far below 4 GiB"),
            key_bytes: key.len() as u32,
            value_bytes: value.map_or(NONE, |value| value.len() as u32),
            hash,
            older,
            link,
        });
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value.unwrap_or_default());
        (older != NONE).then(|| self.entry(older).value.map_or(0, <[u8]>::len))
    }

    #[cold]
    fn grow(&mut self) {
        self.slots = vec![(0, NONE); (2 * self.slots.len()).max(16)];
        for (record, id) in self
            .records
            .iter()
            .zip(0..)
            .filter(|(record, _)| record.older == NONE)
        {
            let slot = self.probe(record.hash, |_| false);
            self.slots[slot] = (record.hash, id);
        }
    }

    /// Removes the versions above one.
    pub(super) fn roll_back(&mut self, version: u64) {
        while let Some(record) = self.records.pop_if(|record| record.version > version) {
            self.bytes.truncate(record.start as usize);
            if record.older == NONE {
                let slot = self.probe(record.hash, |id| id == record.link);
                self.slots[slot].1 = NONE;
            } else {
                self.records[record.link as usize].link = record.older;
            }
        }
        let count = self.records.len() as u32;
        if self.sorted > count {
            self.order.retain(|id| *id < count);
            self.sorted = count;
        }
    }

    /// Removes a storage with all its versions. Their memory stays in use.
    pub(super) fn remove_storage(&mut self, storage: u32) {
        self.sort();
        let [start, end] = [storage, storage + 1].map(|bound| self.position(&bound.to_be_bytes()));
        for id in self.order.drain(start..end) {
            self.records[id as usize].key_bytes = 0;
        }
    }

    /// Removes all writes, and keeps the allocations.
    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.records.clear();
        self.slots.fill((0, NONE));
        self.order.clear();
        self.sorted = 0;
    }

    /// Like [`Self::clear`], but it frees large allocations.
    pub(super) fn reset(&mut self) {
        match self.bytes.capacity() + self.records.capacity() * RECORD_BYTES {
            ..=KEPT_BYTES => self.clear(),
            _ => *self = Self::default(),
        }
    }

    /// Brings the order up to date.
    pub(super) fn sort(&mut self) {
        let ids = std::mem::replace(&mut self.sorted, self.records.len() as u32)..self.sorted;
        let mut new = Vec::with_capacity(ids.len());
        for id in ids.filter(|id| self.records[*id as usize].older == NONE) {
            let key = self.key(id);
            new.push((head_of(key), storage_of(key), id));
        }
        // Rows and index entries alternate, but the keys of each storage often arrive in order.
        new.sort_by_key(|key| key.1);
        for storage in new.chunk_by_mut(|a, b| a.1 == b.1) {
            storage.sort_unstable_by(|a, b| {
                a.0.cmp(&b.0).then_with(|| self.key(a.2).cmp(self.key(b.2)))
            });
        }
        let mut end = self.order.len();
        self.order.resize(end + new.len(), 0);
        while let Some((.., id)) = new.pop() {
            let at = self.order[..end].partition_point(|other| self.key(*other) < self.key(id));
            if at < end {
                self.order.copy_within(at..end, at + new.len() + 1);
            }
            (self.order[at + new.len()], end) = (id, at);
        }
    }

    /// The ids by key, as of the last [`Self::sort`].
    pub(super) fn order(&self) -> &[u32] {
        &self.order
    }

    /// The number of keys in [`Self::order`] that are below one.
    pub(super) fn position(&self, key: &[u8]) -> usize {
        self.order.partition_point(|id| self.key(*id) < key)
    }
}
