//! Where each group stands, as records of the engine's own in the tree: see [`Mark`].

use bytes::{BufMut, Bytes, BytesMut};
use lsm_tree::{InternalValue, ValueType};
use raft_log::{GroupId, Index};

use super::shared::Shared;
use super::view::FIRST_USER_KEY;
use crate::{EngineError, Mark};

/// The first byte of the engine's own keys, before any key of a user.
const OWN: u8 = 0;
/// The second byte of a key that holds a group's mark: the group BE follows. The record is a version, the index LE, and the
/// mark's record.
const OWN_MARK: u8 = 1;
/// 1 had an index alone.
const MARK_FORMAT: u8 = 2;

/// A group's mark as an entry of the tree. It is written by the flush of the memtable that has the batch, and thus becomes
/// durable with it.
pub(super) fn entry(mark: &Mark, sequence: u64) -> InternalValue {
    let mut key = BytesMut::with_capacity(10);
    key.put_u8(OWN);
    key.put_u8(OWN_MARK);
    key.put_u64(mark.group.0);
    let mut value = BytesMut::with_capacity(9 + mark.record.len());
    value.put_u8(MARK_FORMAT);
    value.put_u64_le(mark.index.0);
    value.put_slice(&mark.record);
    InternalValue::from_components(key.freeze(), value.freeze(), sequence, ValueType::Value)
}

fn read(key: &Bytes, value: &Bytes) -> Option<Mark> {
    let (own, group) = key.split_first_chunk::<2>()?;
    let (format, rest) = value.split_first()?;
    if *own != [OWN, OWN_MARK] || *format != MARK_FORMAT {
        return None;
    }
    let (index, record) = rest.split_first_chunk::<8>()?;
    Some(Mark {
        group: GroupId(u64::from_be_bytes(group.try_into().ok()?)),
        index: Index(u64::from_le_bytes(*index)),
        record: value.slice_ref(record),
    })
}

/// The marks that a freshly opened engine holds.
pub(super) fn load(shared: &Shared) -> Result<Vec<Mark>, EngineError> {
    use std::ops::Bound::{Excluded, Included};
    let (view, at) = shared.read();
    let mut found = Vec::new();
    for pair in view.range(Included(&[OWN]), Excluded(FIRST_USER_KEY), at) {
        let (key, value) = pair?;
        found.push(read(&key, &value).ok_or_else(|| {
            let text = format!(
                "expected a group's applied position in format version {MARK_FORMAT}, found {key:?}: {value:?}; if the value starts \
                 with a different version number, a different version of the program wrote it"
            );
            EngineError::new("read the engine's own records", text)
        })?);
    }
    Ok(found)
}
