//! The operations that the key commands need from a keyspace of any kind.

use bytes::Bytes;
use clap::ValueEnum;
use flotilla_keyspace::mvcc::KEY_BYTES_MAX;

use super::record::Record;
use crate::failure::Failure;

/// The longest key of a ranged keyspace.
const RANGED_KEY_BYTES_MAX: usize = 4 << 10;

/// The kind of a keyspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Kind {
    Etcd,
    Consul,
    Ranged,
}

impl Kind {
    /// Refuses a key that a keyspace of this kind cannot store.
    pub(super) fn check(self, record: &Record) -> Result<(), String> {
        let limit = match self {
            Self::Etcd | Self::Consul => KEY_BYTES_MAX,
            Self::Ranged => RANGED_KEY_BYTES_MAX,
        };
        let bytes = record.key.len();
        if bytes > limit {
            return Err(format!(
                "the key has {bytes} bytes; this keyspace allows at most {limit}"
            ));
        }
        if self == Self::Consul && str::from_utf8(&record.key).is_err() {
            return Err("the key is not valid UTF-8, which Consul's API requires".to_owned());
        }
        Ok(())
    }
}

/// Receives the keys of a scan. An error ends the scan.
pub(super) type Visit<'a> = &'a mut dyn FnMut(Record) -> Result<(), Failure>;

/// Receives the changes of a watch, and returns whether to continue.
pub(super) type Notify<'a> = &'a mut dyn FnMut(Event) -> Result<bool, Failure>;

/// What to watch.
pub(super) struct Watch {
    pub(super) key: Bytes,
    pub(super) is_prefix: bool,
    pub(super) from_revision: Option<i64>,
    /// A timestamp of a ranged keyspace.
    pub(super) from: Option<u64>,
}

/// A change of one key.
pub(super) struct Event {
    /// etcd's revision, Consul's index, or a transaction's timestamp.
    pub(super) revision: u64,
    /// Whether it is the last change of its transaction. Only a ranged keyspace has this.
    pub(super) is_last: Option<bool>,
    pub(super) is_delete: bool,
    pub(super) record: Record,
}

/// When a key is deleted.
#[derive(Clone, Copy)]
pub(super) enum Expiry {
    Seconds(u32),
    Lease(i64),
}

pub(super) fn needs_etcd(flag: &str) -> Failure {
    Failure::Usage(format!("{flag} needs an etcd keyspace"))
}

/// A failed write.
pub(super) enum WriteError {
    /// The request exceeds a limit, and nothing was written. A smaller one may succeed.
    TooLarge(Failure),
    Other(Failure),
}

impl WriteError {
    pub(super) fn new(is_too_large: bool, failure: Failure) -> Self {
        match is_too_large {
            true => Self::TooLarge(failure),
            false => Self::Other(failure),
        }
    }
}

impl From<WriteError> for Failure {
    fn from(error: WriteError) -> Self {
        let (WriteError::TooLarge(failure) | WriteError::Other(failure)) = error;
        failure
    }
}

/// One keyspace, on a server or in a directory. All calls block.
pub(super) trait Store {
    fn kind(&self) -> Kind;

    /// Whether a scan returns the keys in order.
    fn is_ordered(&self) -> bool {
        true
    }

    /// Makes `get` and `scan` read this revision.
    fn read_at(&mut self, _revision: i64) -> Result<(), Failure> {
        Err(needs_etcd("--rev"))
    }

    fn get(&self, key: &Bytes) -> Result<Option<Record>, Failure>;

    /// Visits the keys with a prefix, all from one snapshot. Fails if that snapshot becomes unreadable.
    fn scan(&self, prefix: &Bytes, visit: Visit<'_>) -> Result<(), Failure>;

    /// As [`Self::scan`], but fails instead of leaving out keys that the user may not read.
    fn scan_all(&self, prefix: &Bytes, visit: Visit<'_>) -> Result<(), Failure> {
        self.scan(prefix, visit)
    }

    /// Writes distinct keys atomically, without leases.
    fn write(&self, records: &[Record]) -> Result<(), WriteError>;

    fn write_expiring(&self, _record: &Record, _expiry: Expiry) -> Result<(), Failure> {
        Err(needs_etcd("--ttl or --lease"))
    }

    /// Returns the number of keys deleted.
    fn delete(&self, key: &Bytes, is_prefix: bool) -> Result<u64, Failure>;

    fn watch(&self, request: &Watch, notify: Notify<'_>) -> Result<(), Failure>;

    /// Closes a directory that was written to.
    fn close(&self) -> Result<(), Failure> {
        Ok(())
    }
}

/// The first key after all keys with this prefix; empty if there is none.
pub(super) fn end_of(prefix: &[u8]) -> Bytes {
    let Some(last) = prefix.iter().rposition(|byte| *byte != u8::MAX) else {
        return Bytes::new();
    };
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    end.into()
}

/// Adds to the failure of a write that the server did not refuse.
pub(super) fn outcome_unknown(failure: Failure) -> Failure {
    failure.map(|text| format!("{text}; the write may or may not have been applied"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_that_ends_in_the_highest_byte_carries_over() {
        assert_eq!(end_of(b"a/"), "a0");
        assert_eq!(end_of(b"a\xff\xff"), "b");
        assert_eq!(end_of(b"\xff"), "");
        assert_eq!(end_of(b""), "");
    }
}
