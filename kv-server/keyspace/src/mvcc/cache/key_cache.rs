//! Single keys of the newest state that are read often, in memory: one look instead of two searches in the engine.
//!
//! Keys are those of the engine's `latest` table. They name group and generation, so all keyspaces of a node share one cache, and
//! what was read before a snapshot was installed is not found after it.
//!
//! # Why no reader finds an old value
//!
//! The writer of a keyspace begins a batch by making its count of [`Writes`] odd, then takes the keys of the batch out, writes to
//! the engine, and makes the count even. A reader that missed a key notes the count, reads the engine, and puts the key in only if
//! the count is still the same, and even. So a key of a batch is not here while some readers see the batch and others do not, and
//! what is here is in the engine.

use std::borrow::Borrow;
use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, Hasher, RandomState};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use crate::state::codec::PREFIX;
use flotilla_proto::mvccpb::KeyValue;

/// Parts with a lock each, so that readers seldom meet.
const SHARDS: usize = 64;
/// A longer value is not held: the engine's work is little beside copying it.
const VALUE_BYTES_MAX: usize = 16 << 10;
/// About what an entry takes beside key and value.
const ENTRY_BYTES: usize = 160;

/// Batches that one keyspace has written.
#[derive(Default)]
pub(crate) struct Writes {
    /// Odd while a batch is being written.
    count: AtomicU64,
    /// Somebody reads single keys. Until then the writer has nothing to take out.
    is_read: AtomicBool,
}

impl Writes {
    /// Called by the writer. True if keys of the batch may be held.
    pub(crate) fn begin(&self) -> bool {
        // It stays odd after a write that failed.
        self.count.fetch_or(1, Ordering::SeqCst);
        self.is_read.load(Ordering::SeqCst)
    }

    /// Called by the writer once the batch is visible.
    pub(crate) fn end(&self) {
        self.count.fetch_add(1, Ordering::SeqCst);
    }

    /// Called by a reader before it reads the engine.
    pub(crate) fn note(&self) -> u64 {
        // Before the count: a writer that does not see this yet has made the count odd.
        if !self.is_read.load(Ordering::SeqCst) {
            self.is_read.store(true, Ordering::SeqCst);
        }
        self.count.load(Ordering::SeqCst)
    }
}

/// Key of the engine and value, in one piece of memory; looked for by the key.
struct Pair {
    bytes: Bytes,
    key_len: usize,
}

impl Borrow<[u8]> for Pair {
    fn borrow(&self) -> &[u8] {
        &self.bytes[..self.key_len]
    }
}

impl Hash for Pair {
    fn hash<H: Hasher>(&self, state: &mut H) {
        Borrow::<[u8]>::borrow(self).hash(state);
    }
}

impl PartialEq for Pair {
    fn eq(&self, other: &Self) -> bool {
        Borrow::<[u8]>::borrow(self) == Borrow::<[u8]>::borrow(other)
    }
}

impl Eq for Pair {}

/// The numbers of a key.
#[derive(Clone, Copy)]
struct Numbers {
    created: i64,
    modified: i64,
    version: i64,
    lease: i64,
}

impl Pair {
    /// A copy, so that the block of the engine that both are in is not held.
    fn of(key: &[u8], value: &[u8]) -> Self {
        Self {
            bytes: [key, value].concat().into(),
            key_len: key.len(),
        }
    }

    fn key_value(&self, numbers: Numbers) -> KeyValue {
        KeyValue {
            key: self.bytes.slice(PREFIX..self.key_len),
            value: self.bytes.slice(self.key_len..),
            create_revision: numbers.created,
            mod_revision: numbers.modified,
            version: numbers.version,
            lease: numbers.lease,
        }
    }

    fn held_bytes(&self) -> usize {
        self.bytes.len() + ENTRY_BYTES
    }
}

/// New entries go to the young ones; when these are many they become the old ones, and the former old ones go.
#[derive(Default)]
struct Shard {
    young: HashMap<Pair, Numbers>,
    old: HashMap<Pair, Numbers>,
    young_bytes: usize,
    old_bytes: usize,
    /// Entries have been pushed out.
    is_full: bool,
    /// Parts of the hashes of keys that were missed lately, each in the place that another part gives.
    missed: Vec<u16>,
}

impl Shard {
    /// Whether a key that was missed is to be held. Once new keys push others out, it has to be missed twice within a short while:
    /// keys that are read once would cost a copy each, and take the place of those that are read often.
    fn admits(&mut self, hash: u64, bytes_max: usize) -> bool {
        if !self.is_full {
            return true;
        }
        let places = (bytes_max / ENTRY_BYTES).max(1);
        self.missed.resize(places, 0);
        let (place, part) = ((hash >> 32) as usize % places, (hash >> 16) as u16);
        std::mem::replace(&mut self.missed[place], part) == part
    }

    fn insert(&mut self, pair: Pair, numbers: Numbers, bytes_max: usize) {
        let bytes = pair.held_bytes();
        self.remove(pair.borrow());
        if self.young_bytes + bytes > bytes_max / 2 {
            self.is_full |= !self.old.is_empty();
            self.old = std::mem::take(&mut self.young);
            self.old_bytes = std::mem::take(&mut self.young_bytes);
        }
        self.young_bytes += bytes;
        self.young.insert(pair, numbers);
    }

    fn take_old(&mut self, key: &[u8]) -> Option<(Pair, Numbers)> {
        let (pair, numbers) = self.old.remove_entry(key)?;
        self.old_bytes -= pair.held_bytes();
        Some((pair, numbers))
    }

    fn remove(&mut self, key: &[u8]) {
        self.take_old(key);
        if let Some((pair, _)) = self.young.remove_entry(key) {
            self.young_bytes -= pair.held_bytes();
        }
    }
}

/// The keys, within a bound of bytes.
pub(crate) struct KeyCache {
    shards: Vec<Mutex<Shard>>,
    shard_bytes_max: usize,
    hasher: RandomState,
}

impl KeyCache {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
            shard_bytes_max: bytes_max / SHARDS,
            hasher: RandomState::new(),
        }
    }

    fn shard(&self, key: &[u8]) -> MutexGuard<'_, Shard> {
        self.shard_of(self.hasher.hash_one(key))
    }

    fn shard_of(&self, hash: u64) -> MutexGuard<'_, Shard> {
        let shard = &self.shards[hash as usize % SHARDS];
        shard.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<KeyValue> {
        let mut shard = self.shard(key);
        if let Some((pair, numbers)) = shard.young.get_key_value(key) {
            return Some(pair.key_value(*numbers));
        }
        let (pair, numbers) = shard.take_old(key)?;
        let found = pair.key_value(numbers);
        shard.insert(pair, numbers, self.shard_bytes_max);
        Some(found)
    }

    /// Holds what a reader found in the engine after it had noted a count of `writes`.
    pub(crate) fn insert(&self, key: &[u8], found: &KeyValue, writes: &Writes, noted: u64) {
        if noted % 2 == 1 || found.value.len() > VALUE_BYTES_MAX {
            return;
        }
        let hash = self.hasher.hash_one(key);
        if !self.shard_of(hash).admits(hash, self.shard_bytes_max) {
            return;
        }
        let pair = Pair::of(key, &found.value);
        let numbers = Numbers {
            created: found.create_revision,
            modified: found.mod_revision,
            version: found.version,
            lease: found.lease,
        };
        let mut shard = self.shard_of(hash);
        if writes.count.load(Ordering::SeqCst) == noted {
            shard.insert(pair, numbers, self.shard_bytes_max);
        }
    }

    pub(crate) fn remove(&self, key: &[u8]) {
        self.shard(key).remove(key);
    }

    pub(crate) fn bytes(&self) -> usize {
        let shards = self.shards.iter();
        let shards = shards.map(|shard| shard.lock().unwrap_or_else(PoisonError::into_inner));
        shards
            .map(|shard| shard.young_bytes + shard.old_bytes)
            .sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(cache: &KeyCache) -> usize {
        let shards = cache.shards.iter().map(|shard| shard.lock().unwrap());
        shards
            .map(|shard| shard.young.len() + shard.old.len())
            .sum()
    }

    #[test]
    fn keys_that_fit_stay_and_many_more_keep_to_the_bound() {
        let (cache, writes) = (KeyCache::new(4 << 20), Writes::default());
        let key = |number: u32| format!("{number:0width$}", width = PREFIX + 8);
        let found = |number: u32| KeyValue {
            key: key(number)[PREFIX..].to_owned().into(),
            value: vec![number as u8; 100].into(),
            mod_revision: i64::from(number),
            ..KeyValue::default()
        };
        let noted = writes.note();
        for number in 0..5_000 {
            cache.insert(key(number).as_bytes(), &found(number), &writes, noted);
        }
        for number in 0..5_000 {
            assert_eq!(cache.get(key(number).as_bytes()), Some(found(number)));
        }
        for number in 5_000..50_000 {
            for _ in 0..2 {
                cache.insert(key(number).as_bytes(), &found(number), &writes, noted);
            }
            assert_eq!(cache.get(key(number).as_bytes()), Some(found(number)));
        }
        let most = (4 << 20) / (PREFIX + 8 + 100 + ENTRY_BYTES);
        assert!(
            (most / 2..=most).contains(&held(&cache)),
            "{}",
            held(&cache)
        );
        assert_eq!(
            cache.bytes(),
            held(&cache) * (PREFIX + 8 + 100 + ENTRY_BYTES)
        );

        // Keys that are read once push none out.
        for number in 50_000..100_000 {
            cache.insert(key(number).as_bytes(), &found(number), &writes, noted);
        }
        for number in 49_000..50_000 {
            assert_eq!(cache.get(key(number).as_bytes()), Some(found(number)));
        }

        // Nothing is held that was read before a write.
        let cache = KeyCache::new(4 << 20);
        writes.begin();
        cache.insert(key(7).as_bytes(), &found(7), &writes, noted);
        writes.end();
        cache.insert(key(7).as_bytes(), &found(7), &writes, noted);
        assert_eq!(cache.get(key(7).as_bytes()), None);
    }
}
