//! `tid`, the address of a version of a row. This module is internal: any release may change it.
//!
//! A value is the row's key followed by a hash of its columns. So addresses sort as the rows do, and an update that changes a row
//! changes its address.
//!
//! The text and binary forms have only 48 bits. They hold a *handle*: a hash of the value, which this process remembers once it has sent
//! it. Any other input is refused, so that it cannot name a wrong row.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};

use md5::{Digest, Md5};
use xxhash_rust::xxh3::xxh3_128;

use crate::{Error, Result, Type, Value, budget, row};

/// Keeps a client that sees only a handle from guessing the row's columns.
static SALT: LazyLock<u64> = LazyLock::new(|| RandomState::new().hash_one(0));

/// The address of the row with a key and these columns.
pub fn of_row(key: &[u8], types: &[Type], columns: &[Value]) -> Result<Value> {
    let mut bytes = Vec::new();
    row::write(types, columns, &mut bytes);
    budget::spend(bytes.len())?;
    let version = xxh3_128(&bytes).to_be_bytes();
    Ok(Value::bytes(&[key, &version].concat()))
}

/// The key in an address.
pub fn key_of(address: &Value) -> Option<&[u8]> {
    let parts = address
        .as_bytes()?
        .split_last_chunk::<{ size_of::<u128>() }>();
    parts.map(|(key, _)| key)
}

/// The size of each of the two generations of handles.
const GENERATION_BYTES_MAX: usize = 8 << 20;
const ENTRY_BYTES: usize = 64;

type Handle = [u8; 6];

struct Handles {
    /// The newer generation comes first.
    keys: [BTreeMap<Handle, Arc<[u8]>>; 2],
    bytes: usize,
}

static HANDLES: Mutex<Handles> = Mutex::new(Handles {
    keys: [BTreeMap::new(), BTreeMap::new()],
    bytes: 0,
});

impl Handles {
    fn key(&self, handle: Handle) -> Option<&Arc<[u8]>> {
        self.keys.iter().find_map(|keys| keys.get(&handle))
    }
}

/// The binary form: the number of a block, and an offset in it.
pub(crate) fn handle(key: &Arc<[u8]>) -> Handle {
    let mut hash = (Md5::new_with_prefix(SALT.to_be_bytes()).chain_update(key)).finalize();
    let mut all = HANDLES.lock().unwrap_or_else(PoisonError::into_inner);
    let handle = loop {
        // PostgreSQL takes an offset of 0, and the highest numbers, for invalid.
        let handle = [
            hash[0] >> 1,
            hash[1],
            hash[2],
            hash[3],
            hash[4] >> 1,
            hash[5].max(1),
        ];
        if all.key(handle).is_none_or(|known| known == key) {
            break handle;
        }
        hash = Md5::digest(hash);
    };
    if all.bytes > GENERATION_BYTES_MAX {
        all.keys[1] = std::mem::take(&mut all.keys[0]);
        all.bytes = 0;
    }
    if all.keys[0].insert(handle, key[..].into()).is_none() {
        all.bytes += ENTRY_BYTES + key.len();
    }
    handle
}

pub(crate) fn resolve(handle: Handle) -> Result<Value> {
    let all = HANDLES.lock().unwrap_or_else(PoisonError::into_inner);
    all.key(handle).map(|key| Value::bytes(key)).ok_or_else(|| {
        Error::unsupported("a tid that this member has not sent recently")
            .hint("Select the ctid again, or identify the row by its primary key.")
    })
}

pub(crate) fn format(key: &Arc<[u8]>) -> String {
    let [block @ .., high, low] = handle(key);
    format!(
        "({},{})",
        u32::from_be_bytes(block),
        u16::from_be_bytes([high, low])
    )
}

pub(crate) fn parse(text: &str) -> Result<Value> {
    let read = || {
        let (block, offset) = text
            .trim()
            .strip_prefix('(')?
            .strip_suffix(')')?
            .split_once(',')?;
        let [a, b, c, d] = block.trim_start().parse::<u32>().ok()?.to_be_bytes();
        let [high, low] = offset.trim_start().parse::<u16>().ok()?.to_be_bytes();
        Some([a, b, c, d, high, low])
    };
    resolve(read().ok_or_else(|| Error::invalid_text("tid", text))?)
}
