//! Rows that expire: the engine drops them without a tombstone from the writer.
//!
//! An expiring row has a number, in a header of its value or in its key. Once a group's mark has a floor at or above that number, the
//! engine may remove the row at any moment, or never. Readers therefore have to ignore such rows themselves. The engine uses only marks that
//! are durable or that it commits with the removal, so no crash returns to a mark whose rows are gone.

use std::collections::BTreeMap;
use std::panic::{RefUnwindSafe, UnwindSafe};

use bytes::{Bytes, BytesMut};
use raft_log::GroupId;
use raft_log::sort::ColdSort;

use crate::Mark;

/// The first byte of a header whose number has eight bytes, and of one whose number is a varint.
const FIXED: u8 = 255;
const SHORT: u8 = 254;
/// The length of [`header`].
pub const HEADER_BYTES: usize = 9;

/// The start of a value that expires when the floor reaches `until`.
#[must_use]
pub fn header(until: u64) -> [u8; HEADER_BYTES] {
    let mut header = [FIXED; HEADER_BYTES];
    header[1..].copy_from_slice(&until.to_le_bytes());
    header
}

/// Appends a header of variable length that means the same as [`header`].
#[inline]
pub fn put_short_header(out: &mut BytesMut, mut until: u64) {
    let (mut header, mut last) = ([SHORT; 11], 1);
    while until >= 0x80 {
        header[last] = until as u8 | 0x80;
        (until, last) = (until >> 7, last + 1);
    }
    header[last] = until as u8;
    out.extend_from_slice(&header[..=last]);
}

/// The number and the rest of a value that starts with a short header.
#[inline]
#[must_use]
pub fn split_short_header(value: &[u8]) -> Option<(u64, &[u8])> {
    let (mut rest, mut until) = (value.strip_prefix(&[SHORT])?, 0);
    for shift in (0..64).step_by(7) {
        let byte = *rest.split_off_first()?;
        until |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some((until, rest));
        }
    }
    None
}

/// The number in the header of a value; none if it has no header.
#[inline]
#[must_use]
pub fn until(value: &[u8]) -> Option<u64> {
    match value {
        [FIXED, rest @ ..] => Some(u64::from_le_bytes(*rest.first_chunk()?)),
        _ => Some(split_short_header(value)?.0),
    }
}

/// Where the rows of an interval have their numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NumberIn {
    /// In a header. A row without one does not expire, and its value must not look like a header.
    Value,
    /// In the eight bytes after [`Interval::from`], big-endian. All keys start with that prefix.
    Key,
}

/// Rows in an interval have expired up to a number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Interval {
    /// The first key.
    pub from: Bytes,
    /// The exclusive end. Different intervals do not overlap.
    pub to: Bytes,
    /// It never falls. Numbers start at one.
    pub floor: u64,
    /// Where the rows have their numbers.
    pub number_in: NumberIn,
}

impl Interval {
    /// The number of a row in the interval; none if the row does not expire.
    #[inline]
    #[must_use]
    pub fn number(&self, key: &[u8], value: &[u8]) -> Option<u64> {
        match self.number_in {
            NumberIn::Value => until(value),
            NumberIn::Key => Some(u64::from_be_bytes(
                *key.get(self.from.len()..)?.first_chunk()?,
            )),
        }
    }
}

/// Reads the floors out of a group's mark.
pub type IntervalsOf =
    Box<dyn Fn(&Mark) -> Vec<Interval> + Send + Sync + UnwindSafe + RefUnwindSafe>;

#[derive(Default)]
pub(crate) struct Floors {
    /// Sorted by key.
    intervals: Vec<Interval>,
    /// The group of each interval.
    groups: Vec<GroupId>,
}

impl Floors {
    /// The floors after some marks have changed. It decodes only those, since a store can have tens of thousands.
    pub(crate) fn with(&self, changed: &BTreeMap<GroupId, Mark>, floor_of: &IntervalsOf) -> Self {
        let old = self
            .intervals
            .iter()
            .cloned()
            .zip(self.groups.iter().copied());
        let kept = old.filter(|(_, group)| !changed.contains_key(group));
        let new = (changed.values())
            .flat_map(|mark| floor_of(mark).into_iter().map(|floor| (floor, mark.group)));
        let mut floors: Vec<_> = kept.chain(new).collect();
        floors.cold_sort_by(|a, b| (&a.0.from, a.1).cmp(&(&b.0.from, b.1)));
        let (intervals, groups) = floors.into_iter().unzip();
        Self { intervals, groups }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Interval> {
        self.intervals.iter()
    }

    /// Those that end after a key.
    fn from(&self, key: &[u8]) -> &[Interval] {
        &self.intervals[self.intervals.partition_point(|floor| floor.to <= key)..]
    }

    /// The floor whose interval has the key.
    pub(crate) fn find(&self, key: &[u8]) -> Option<&Interval> {
        self.from(key).first().filter(|floor| floor.from <= key)
    }

    /// As [`Floors::find`], for ascending keys. `passed` counts the floors that end at or before the key.
    #[inline]
    pub(crate) fn advance(&self, passed: &mut usize, key: &[u8]) -> Option<&Interval> {
        while self.intervals.get(*passed)?.to <= key {
            *passed += 1;
        }
        Some(&self.intervals[*passed]).filter(|floor| floor.from <= key)
    }

    pub(crate) fn has_expired(&self, key: &[u8], until: u64) -> bool {
        self.find(key).is_some_and(|floor| until <= floor.floor)
    }

    /// Those that overlap an interval. Rows that were written under one floor may have several now, or one for a part of them.
    pub(crate) fn overlapping(&self, from: &[u8], to: &[u8]) -> &[Interval] {
        let floors = self.from(from);
        &floors[..floors.partition_point(|floor| floor.from < to)]
    }

    /// Whether an interval may have expired rows, if none of its headers has a number below `least`.
    pub(crate) fn reach(&self, from: &[u8], to: &[u8], least: u64) -> bool {
        self.overlapping(from, to).iter().any(|floor| {
            let least = match floor.number_in {
                NumberIn::Value => least,
                NumberIn::Key if floor.from < from => floor.number(from, &[]).unwrap_or(0),
                NumberIn::Key => 0,
            };
            least.max(1) <= floor.floor
        })
    }
}
