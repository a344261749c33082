//! How many bytes a keyspace takes: its keys with their history, and its leases, as keys and records of its canonical rows.
//!
//! The writer counts as it goes, and the figure is part of the meta record, so it is right after every crash and costs no
//! look at anything. A member's own figure: it falls as compaction removes what it may. What a member's administrator
//! writes (users, roles, alarms, members) is not counted. A blind write does not know what it replaces, so it drops the count, unless
//! [`LinearMachine::count_bytes`](super::linear::LinearMachine::count_bytes) forbids such writes.

use bytes::Bytes;

use super::canonical;
use super::codec::{Keys, TABLES, TableKind};
use crate::mvcc::read::Read;
use flotilla_engine::EngineError;

/// What a pair of a table counts, its key as the engine has it.
pub(crate) fn counted(table: u8, key: &[u8], record: &Bytes) -> usize {
    if TableKind::of(table).is_some_and(TableKind::is_counted) {
        key.len() + record.len()
    } else {
        0
    }
}

/// Counts everything, which takes a look at everything.
pub(crate) fn walk(read: &dyn Read, keys: Keys, expired: u64) -> Result<u64, EngineError> {
    let mut bytes = 0;
    for (table, _) in TABLES.into_iter().filter(|(_, kind)| kind.is_counted()) {
        for pair in canonical::rows(read, keys, expired, table) {
            let (key, record) = pair?;
            bytes += counted(table, &key, &record) as u64;
        }
    }
    Ok(bytes)
}

/// The bytes of a keyspace on a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DataSize {
    /// Those that count for the quota; never less than `in_use`.
    pub bytes: u64,
    /// Those of its keys with their history, and of its leases.
    pub in_use: u64,
}
