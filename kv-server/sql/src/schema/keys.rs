//! The storages that a database reserves for itself, and the key prefix of every storage.

use bytes::Bytes;
use flotilla_sql_store::Span;
use flotilla_sql_types::{Error, Result};

/// The statistics of tables, by oid.
pub(super) const STATISTICS: u32 = 0;
/// Descriptors, by oid.
pub(super) const DESCRIPTORS: u32 = 1;
/// The state of sequences, by oid and generation.
pub(super) const SEQUENCE_STATES: u32 = 2;
/// The storages that the janitor may erase, by number.
pub(crate) const GARBAGE: u32 = flotilla_sql_store::GARBAGE_STORAGE;
/// The *moved* keys of tables, by oid.
pub(super) const MOVED: u32 = 4;
/// The samples of tables, by oid.
const SAMPLES: u32 = 5;

/// The reserved storages that a copy of a database needs.
pub(crate) const SCHEMA_STORAGES: [u32; 4] = [SAMPLES, STATISTICS, DESCRIPTORS, SEQUENCE_STATES];
/// The length of a storage number at the start of a key.
pub(crate) const PREFIX_BYTES: usize = 4;

/// A key that consists of big-endian numbers.
pub(super) fn numbers(numbers: &[u32]) -> Bytes {
    numbers.iter().flat_map(|n| n.to_be_bytes()).collect()
}

/// All keys of a storage.
pub(crate) fn storage_span(storage: u32) -> Span {
    Span {
        start: numbers(&[storage]),
        end: numbers(&[storage.saturating_add(1)]),
    }
}

/// The key of a descriptor.
pub(crate) fn descriptor(oid: u32) -> Bytes {
    numbers(&[DESCRIPTORS, oid])
}

pub(crate) fn statistics(oid: u32) -> Bytes {
    numbers(&[STATISTICS, oid])
}

pub(crate) fn sample(oid: u32) -> Bytes {
    numbers(&[SAMPLES, oid])
}

/// The key that lists a storage for the janitor. Its value is empty, or a timestamp since which the storage is unused.
pub(crate) fn garbage(storage: u32) -> Bytes {
    numbers(&[GARBAGE, storage])
}

/// The oid or storage number in a key of [`descriptor`] or [`garbage`].
pub(crate) fn number_in(key: &[u8]) -> Result<u32> {
    let number = key.get(PREFIX_BYTES..).and_then(|n| n.try_into().ok());
    let number = number.ok_or_else(|| Error::corrupt("a key of the schema has a wrong length"))?;
    Ok(u32::from_be_bytes(number))
}

/// The oid of the sequence whose state a key holds.
pub(crate) fn sequence_in(key: &[u8]) -> Option<u32> {
    let rest = key.strip_prefix(&SEQUENCE_STATES.to_be_bytes())?;
    rest.first_chunk().copied().map(u32::from_be_bytes)
}

/// The first oid of the objects that users create. Those below are built in.
pub(crate) const FIRST_OID: u32 = flotilla_sql_store::FIRST_STORAGE;
/// The bit that marks the oids and storages of temporary relations. Alone, it is the oid of their schema.
pub(crate) const TEMPORARY: u32 = 1 << 29;

pub(crate) fn is_temporary(id: u32) -> bool {
    id >> 29 == 1
}

/// Whether a key belongs to a temporary relation, so that it never leaves its session.
pub(crate) fn is_temporary_key(key: &[u8]) -> bool {
    let number = |at: usize| {
        key.get(at..)
            .and_then(<[u8]>::first_chunk)
            .map_or(0, |bytes| u32::from_be_bytes(*bytes))
    };
    is_temporary(match number(0) {
        ..=SAMPLES => number(PREFIX_BYTES),
        storage => storage,
    })
}

/// Whether a key holds statistics, a descriptor or the state of a sequence.
pub(crate) fn is_schema_key(key: &[u8]) -> bool {
    key.first_chunk().is_some_and(|storage| {
        matches!(
            u32::from_be_bytes(*storage),
            STATISTICS | DESCRIPTORS | SEQUENCE_STATES
        )
    })
}

/// The least key above all that start with a prefix.
pub(crate) fn after(mut prefix: Vec<u8>) -> Bytes {
    advance(&mut prefix);
    prefix.into()
}

/// [`after`], in place.
pub(crate) fn advance(prefix: &mut Vec<u8>) {
    while prefix.pop_if(|byte| *byte == u8::MAX).is_some() {}
    if let Some(last) = prefix.last_mut() {
        *last += 1;
    }
}
