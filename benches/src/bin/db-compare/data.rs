//! The keys and values of the workloads. Each entry is computed from its number, so a reader can check what it gets.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use benches::compare::{Failure, mix, random_bytes};
use bytes::Bytes;

use crate::stores::{Change, Store, Tally, digest_of};

/// Keys in an ordinary batch.
pub(crate) const BATCH: usize = 1_000;
/// Keys in a bulk batch. It stays below Flotilla's default limit of 16 MiB.
pub(crate) const BULK: usize = 50_000;

const POOL_BYTES: usize = 1 << 20;
/// Random bytes for the values.
static POOL: LazyLock<Bytes> = LazyLock::new(|| random_bytes(1, POOL_BYTES));

const KINDS: [&str; 4] = ["pods", "configmaps", "services/endpoints", "leases"];
const APPS: [&str; 4] = ["api", "checkout", "image-resizer", "notification-worker"];

/// A kind of keys and values.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    /// Keys of 16 hexadecimal digits in random order, and values of 100 bytes.
    Short,
    /// Paths with long shared prefixes, and values of 16 to 511 bytes.
    Paths,
    /// Keys of 24 random bytes and values of 150, as in redb's benchmark.
    Binary,
    /// Like `Short`, in ascending order.
    Ascending,
    /// Like `Short`, with values of so many bytes.
    Sized(usize),
}

/// Appends the last `digits` hexadecimal digits. `format!` would take a large part of the time of a get.
fn push_hex(key: &mut Vec<u8>, number: u64, digits: u32) {
    let digit = |at: u32| b"0123456789abcdef"[((number >> (4 * at)) & 15) as usize];
    key.extend((0..digits).rev().map(digit));
}

impl Shape {
    pub(crate) fn describe(self) -> &'static str {
        match self {
            Self::Short | Self::Ascending => "keys of 16 bytes, values of 100",
            Self::Sized(_) => "keys of 16 bytes",
            Self::Paths => "paths of 45 to 75 bytes, values of 16 to 511",
            Self::Binary => "keys of 24 bytes, values of 150",
        }
    }

    /// Replaces the contents of `key`.
    pub(crate) fn key(self, number: u64, key: &mut Vec<u8>) {
        key.clear();
        let hash = mix(number + 1);
        match self {
            Self::Short | Self::Sized(_) => push_hex(key, hash, 16),
            Self::Ascending => push_hex(key, number, 16),
            Self::Binary => {
                for word in [hash, mix(hash), mix(!hash)] {
                    key.extend_from_slice(&word.to_be_bytes());
                }
            }
            Self::Paths => {
                let choice = mix(hash);
                key.extend_from_slice(b"/registry/");
                key.extend_from_slice(KINDS[(choice % 4) as usize].as_bytes());
                key.extend_from_slice(b"/tenant-");
                push_hex(key, choice >> 8, 2);
                key.push(b'/');
                key.extend_from_slice(APPS[((choice >> 2) % 4) as usize].as_bytes());
                key.push(b'-');
                push_hex(key, hash, 16);
            }
        }
    }

    fn value_bytes(self, number: u64) -> usize {
        match self {
            Self::Short | Self::Ascending => 100,
            Self::Binary => 150,
            Self::Sized(bytes) => bytes,
            Self::Paths => {
                let hash = mix(!number);
                let least: usize = 16 << (hash % 5);
                least + ((hash >> 32) as usize & (least - 1))
            }
        }
    }

    pub(crate) fn digest(self, number: u64) -> u64 {
        digest_of(number, self.value_bytes(number))
    }

    pub(crate) fn delete(self, number: u64) -> Change {
        let mut key = Vec::with_capacity(80);
        self.key(number, &mut key);
        (key, None)
    }

    pub(crate) fn put(self, number: u64) -> Change {
        self.put_with(number, 0, self.value_bytes(number))
    }

    /// Each `version` has other bytes but the same digest. SQLite would skip the write of an unchanged value.
    pub(crate) fn overwrite(self, number: u64, version: u64) -> Change {
        self.put_with(number, version, self.value_bytes(number))
    }

    /// The value has `len` bytes, and starts with the number.
    pub(crate) fn put_with(self, number: u64, version: u64, len: usize) -> Change {
        let at = mix(number ^ mix(version)) as usize % (POOL_BYTES - len);
        let mut value = POOL[at..at + len].to_vec();
        value[..8].copy_from_slice(&number.to_le_bytes());
        (self.delete(number).0, Some(value))
    }
}

/// What [`write_all`] has written.
pub(crate) struct Written {
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
    /// Of each batch.
    pub(crate) times: Vec<Duration>,
}

/// Writes the changes in durable batches, and stops early once `limit` has passed.
pub(crate) fn write_all(
    store: &dyn Store,
    mut changes: impl Iterator<Item = Change>,
    batch: usize,
    limit: Duration,
) -> Result<Written, Failure> {
    let (start, mut keys, mut bytes) = (Instant::now(), 0, 0);
    let mut times = Vec::new();
    loop {
        let changes: Vec<Change> = changes.by_ref().take(batch).collect();
        if changes.is_empty() {
            break;
        }
        let before = Instant::now();
        store.write(&changes)?;
        times.push(before.elapsed());
        for (key, value) in &changes {
            keys += 1;
            bytes += (key.len() + value.as_ref().map_or(0, Vec::len)) as u64;
        }
        if start.elapsed() > limit {
            break;
        }
    }
    Ok(Written { keys, bytes, times })
}

/// A kind of read.
#[derive(Clone, Copy)]
pub(crate) enum Read {
    Get,
    /// [`Store::scan`] of `len` entries. It may end early only at the greatest key, whose value has the digest `end`.
    Scan {
        len: usize,
        end: u64,
    },
    /// The same with [`Store::range`].
    Range {
        len: usize,
        end: u64,
    },
}

impl Read {
    /// Reads at the key of `number`, and checks the result. `key` is a buffer.
    pub(crate) fn run(
        self,
        store: &dyn Store,
        shape: Shape,
        number: u64,
        key: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        shape.key(number, key);
        let first = shape.digest(number);
        let is_right = match self {
            Self::Get => store.get(key)? == Some(first),
            Self::Scan { len, end } | Self::Range { len, end } => {
                let mut tally = Tally::up_to(len);
                match self {
                    Self::Range { .. } => store.range(key, &mut tally)?,
                    _ => store.scan(key, &mut tally)?,
                }
                tally.first == first && (tally.count == len || tally.last == end)
            }
        };
        match is_right {
            true => Ok(()),
            false => Err(format!("a read at key {} has a wrong result", key.escape_ascii()).into()),
        }
    }
}

/// Scans the whole database, which must have `keys` keys. This fills its cache. Returns the digest at the greatest key.
pub(crate) fn scan_all(store: &dyn Store, keys: u64) -> Result<u64, Failure> {
    let mut tally = Tally::up_to(usize::MAX);
    // LMDB refuses an empty key.
    store.scan(&[0], &mut tally)?;
    match tally.count as u64 == keys {
        true => Ok(tally.last),
        false => Err(format!("a scan found {} keys instead of {keys}", tally.count).into()),
    }
}
