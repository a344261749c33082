//! Keys that expire by the clock.
//!
//! Such a key has its deadline in place of a lease id, so table 4 lists these keys in the order of their deadlines, and an overwrite
//! removes the deadline. No lease has that id: nobody can revoke or renew it, and it takes no memory. Clients may choose any id for their
//! own leases, so a deadline avoids ids that are in use, and a grant is refused an id that has keys.
//!
//! Table 30 has one row: a position in table 4 before which no such key lies. The expiry starts there instead of passing tombstones.

use bytes::{BufMut, Bytes};
use raft_log::Index;

use super::table::{Audience, Table};
use crate::mvcc::read::Read;
use crate::state::batch::Batch;
use crate::state::codec::{self, DEADLINE, Fields, Keys, Meta, PREFIX, damaged};
use flotilla_engine::EngineError;

/// The id of the deadline 0. It is negative, unlike the ids that servers choose.
const FIRST_ID: i64 = 0xdead_0000_0000_0000_u64.cast_signed();
/// Milliseconds up to the year 10889, and the last deadline, which leaves room to avoid ids.
const IDS: u64 = 1 << 48;
const LAST_MS: u64 = IDS - (1 << 32);

/// The id of a deadline in milliseconds since 1970.
#[must_use]
pub(crate) fn id_of_deadline(ms: u64) -> i64 {
    FIRST_ID + ms.min(LAST_MS).cast_signed()
}

/// The deadline that an id stands for, unless it is that of a lease.
#[must_use]
pub fn deadline_of_id(id: i64) -> Option<u64> {
    Some(id.wrapping_sub(FIRST_ID).cast_unsigned()).filter(|ms| *ms < IDS)
}

/// A deadline's id, and a key.
pub(crate) type Position = (i64, Bytes);

/// The rows of table 4 from a position to the last deadline.
pub(crate) fn from<'a>(
    read: &'a dyn Read,
    keys: Keys,
    (id, key): &Position,
) -> impl Iterator<Item = Result<Position, EngineError>> + use<'a> {
    let end = keys.lease_key(FIRST_ID + IDS.cast_signed(), b"");
    let rows = read.scan(&keys.lease_key(*id, key), &end);
    rows.map(|row| {
        let rest = row?.0.slice(PREFIX..);
        let id = rest.first_chunk().map(|id| i64::from_be_bytes(*id));
        Ok((
            id.ok_or_else(|| damaged("a lease's key is too short"))?,
            rest.slice(8..),
        ))
    })
}

pub(crate) fn record_of((id, key): &Position) -> Bytes {
    let mut out = codec::record(8 + key.len());
    out.put_i64_le(*id);
    out.put_slice(key);
    out.freeze()
}

/// The row of table 30.
pub(crate) fn read_first(read: &dyn Read, keys: Keys) -> Result<Option<Position>, EngineError> {
    let Some(record) = read.get(&keys.first(DEADLINE))? else {
        return Ok(None);
    };
    let mut fields = Fields::of(record)?;
    Ok(Some((fields.u64()?.cast_signed(), fields.rest())))
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Deadlines {
    pub(crate) first: Option<Position>,
    is_changed: bool,
}

impl Deadlines {
    /// Precedes a put with this deadline.
    pub(crate) fn cover(&mut self, id: i64, batch: &mut Batch<'_>) {
        let is_covered = self
            .first
            .as_ref()
            .is_some_and(|(first, key)| *first < id || (*first == id && key.is_empty()));
        if !is_covered {
            self.set(Some((id, Bytes::new())), batch);
        }
    }

    pub(crate) fn set(&mut self, first: Option<Position>, batch: &mut Batch<'_>) {
        let row = batch.rows.keys.first(DEADLINE);
        if let Some(former) = &self.first {
            batch.remove(row.clone(), record_of(former).len());
        }
        if let Some(first) = &first {
            batch.add(row, record_of(first));
        }
        (self.first, self.is_changed) = (first, true);
    }
}

impl Table for Deadlines {
    fn load(&mut self, read: &dyn Read, keys: Keys, _: &Meta) -> Result<(), EngineError> {
        (self.first, self.is_changed) = (read_first(read, keys)?, true);
        Ok(())
    }

    fn publish(&mut self, audience: &Audience, _: Index) {
        if std::mem::take(&mut self.is_changed) {
            let first = self.first.as_ref().and_then(|(id, _)| deadline_of_id(*id));
            audience.store.publish_deadline(first);
        }
    }
}
