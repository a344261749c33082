//! Reads many sorted keys and intervals of a range with one advancing cursor.

use bytes::Bytes;
use multiraft::ranged::{Span, Timestamp};

use super::Reading;
use crate::ranged::home::Rows;
use crate::state::codec::{PREFIX, RANGE_LIVE};
use flotilla_engine::{EngineError, Seeker};

/// Reads keys and intervals of one view at one timestamp. It lends each version as its key, timestamp and value.
pub struct SortedReader<'a> {
    reading: Reading<'a>,
    seeker: Option<Box<dyn Seeker + 'a>>,
    /// The sorted keys that the seeker misses because they were deleted since the timestamp, if they are known.
    deleted: Option<Vec<Bytes>>,
    /// Buffers for two engine keys. They keep their prefix.
    bounds: [Vec<u8>; 2],
}

#[inline]
fn engine_key<'b>(buffer: &'b mut Vec<u8>, key: &[u8]) -> &'b [u8] {
    buffer.truncate(PREFIX);
    buffer.extend_from_slice(key);
    buffer
}

impl<'a> SortedReader<'a> {
    pub(in crate::ranged) fn new(reading: Reading<'a>) -> Self {
        Self {
            reading,
            seeker: None,
            deleted: None,
            bounds: Default::default(),
        }
    }

    /// Promises that all further reads ascend, and stay within an interval. This pays off for more than a few of them.
    pub fn ascend_within(&mut self, bounds: &Span) {
        let home = self.reading.keys;
        let (from, to) = Rows { home, bounds }.of(RANGE_LIVE);
        self.seeker = Some(self.reading.snapshot.seeker(&from, &to));
        self.deleted = self.reading.recently_deleted(bounds);
        // The end of an unbounded interval has the prefix of the next table.
        self.bounds = [from.to_vec(), from.to_vec()];
    }

    /// Shows a key to `see`, if it exists.
    ///
    /// # Errors
    /// The engine's.
    #[inline]
    pub fn get(
        &mut self,
        key: &[u8],
        see: &mut impl FnMut(&[u8], Timestamp, &[u8]) -> bool,
    ) -> Result<(), EngineError> {
        let (reading, mut failure) = (&self.reading, None);
        if reading.overlay.is_some() && reading.may_be_uploaded(key) {
            if let Some((at, value)) = reading.find(key)? {
                see(key, at, &value);
            }
            return Ok(());
        }
        let mut show = |record: &[u8]| failure = reading.show(key, record, see).err();
        let is_live = match &mut self.seeker {
            Some(seeker) => seeker.get(engine_key(&mut self.bounds[0], key), &mut show)?,
            None => (reading.keys).with_key(RANGE_LIVE, key, |row| {
                reading.snapshot.get_with(row, &mut show)
            })?,
        };
        if !is_live && let Some((at, value)) = reading.deleted_version(key)? {
            see(key, at, &value);
        }
        failure.map_or(Ok(()), Err)
    }

    /// Shows the keys of an interval that is not empty to `see`, until it returns false.
    ///
    /// # Errors
    /// The engine's.
    pub fn scan(
        &mut self,
        (start, end): (&[u8], &[u8]),
        is_backward: bool,
        see: &mut impl FnMut(&[u8], Timestamp, &[u8]) -> bool,
    ) -> Result<(), EngineError> {
        let is_all_live = self.deleted.as_ref().is_some_and(|deleted| {
            let next = deleted.get(deleted.partition_point(|key| &key[..] < start));
            next.is_none_or(|key| &key[..] >= end)
        });
        let is_uploaded = self.reading.overlay.is_some() && self.reading.meets_upload(start, end);
        let Some(seeker) = self
            .seeker
            .as_mut()
            .filter(|_| is_all_live && !is_uploaded && !end.is_empty())
        else {
            let [start, end] = [start, end].map(Bytes::copy_from_slice);
            return self.reading.visit(&Span { start, end }, is_backward, see);
        };
        let ([from, to], mut failure) = (&mut self.bounds, None);
        seeker.visit(
            engine_key(from, start),
            engine_key(to, end),
            &mut |row, record| {
                let goes_on = self.reading.show(&row[PREFIX..], record, see);
                goes_on.map_err(|error| failure = Some(error)) == Ok(true)
            },
        )?;
        failure.map_or(Ok(()), Err)
    }
}
