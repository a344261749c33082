//! Rows that expire: merges drop them without a tombstone from the writer.
//!
//! An expiring value starts with [`header`]. Once a group's mark has a [`Floor`] at or above its number, the engine may remove the row at any
//! moment, or never. Readers therefore have to ignore such rows themselves. The engine uses only marks that are durable or that it commits
//! with the removal, so no crash returns to a mark whose rows are gone.

use bytes::Bytes;

use crate::Mark;

const EXPIRES: u8 = 255;
/// The length of [`header`].
pub const HEADER_BYTES: usize = 9;

/// The start of a value that expires when the floor reaches `until`.
#[must_use]
pub fn header(until: u64) -> [u8; HEADER_BYTES] {
    let mut header = [EXPIRES; HEADER_BYTES];
    header[1..].copy_from_slice(&until.to_le_bytes());
    header
}

/// The number in the header of a value; none if it has no header.
#[inline]
#[must_use]
pub fn until(value: &[u8]) -> Option<u64> {
    match value.first_chunk::<HEADER_BYTES>()? {
        [EXPIRES, until @ ..] => Some(u64::from_le_bytes(*until)),
        _ => None,
    }
}

/// Rows in an interval have expired up to a number. No other value there may look like a header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Floor {
    /// The first key.
    pub from: Bytes,
    /// The exclusive end. The intervals of different groups do not overlap.
    pub to: Bytes,
    /// It never falls.
    pub floor: u64,
}

/// Reads the floor out of a group's mark.
pub type FloorOf = fn(&Mark) -> Option<Floor>;

/// Sorted by key.
#[derive(Default)]
pub(crate) struct Floors(Vec<Floor>);

impl Floors {
    pub(crate) fn of<'a>(marks: impl Iterator<Item = &'a Mark>, floor_of: Option<FloorOf>) -> Self {
        let mut floors: Vec<_> = marks.filter_map(|mark| floor_of?(mark)).collect();
        floors.sort_unstable_by(|a, b| a.from.cmp(&b.from));
        Self(floors)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Floor> {
        self.0.iter()
    }

    /// Those that end after a key.
    fn from(&self, key: &[u8]) -> &[Floor] {
        &self.0[self.0.partition_point(|floor| floor.to <= key)..]
    }

    pub(crate) fn has_expired(&self, key: &[u8], until: u64) -> bool {
        (self.from(key).first()).is_some_and(|floor| floor.from <= key && until <= floor.floor)
    }

    /// Whether an interval may have expired rows, if none of its rows has a number below `least`.
    pub(crate) fn reach(&self, from: &[u8], to: &[u8], least: u64) -> bool {
        let mut floors = self.from(from).iter().take_while(|floor| floor.from < to);
        floors.any(|floor| least <= floor.floor)
    }
}
