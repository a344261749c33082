//! A page: sorted rows, searched in the bytes as they are on disk.
//!
//! ```text
//! rows u16 | prefix length u16 | prefix | head u32 x rows | start u16 x rows | row x rows
//! row: flags and length of the suffix u16 | suffix | value
//! ```
//!
//! The prefix is common to all keys. A head is the next four bytes of a key, so most comparisons read no row. A start counts from the first
//! row, and the last row ends with the page. A page with one row has its whole key in the prefix, and can hold a value of any length.

use std::cmp::Ordering;
use std::ops::Range;

use super::keys::{common, compare, head, prefetch, strip};

/// The size limit of a page with several rows: the length of a suffix has 14 bits.
pub(super) const PAGE_BYTES_MAX: usize = 1 << 14;
const TOMBSTONE: usize = 1 << 15;
const HEADER_BYTES: usize = 4;
/// Head, start, and the flags with the length.
const ROW_BYTES: usize = 8;
/// The bytes before the first row, in a page of 4 KiB with rows of about 100 bytes.
const TYPICAL_INDEX_BYTES: usize = 320;

#[inline]
fn u16_at(bytes: &[u8], at: usize) -> usize {
    usize::from(u16::from_le_bytes([bytes[at], bytes[at + 1]]))
}

#[inline]
fn short_head(suffix: &[u8]) -> u32 {
    match suffix.first_chunk() {
        Some(four) => u32::from_be_bytes(*four),
        None => (head(suffix) >> 32) as u32,
    }
}

/// A page that has passed [`Page::is_valid`].
#[derive(Clone, Copy)]
pub(super) struct Page<'a> {
    bytes: &'a [u8],
    pub(super) rows: usize,
    /// Where the heads start.
    heads: usize,
}

impl<'a> Page<'a> {
    #[inline]
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self {
            bytes,
            rows: u16_at(bytes, 0),
            heads: HEADER_BYTES + u16_at(bytes, 2),
        }
    }

    /// As [`Page::new`], for a search in a page that is unlikely to be in the processor's cache.
    #[inline]
    pub(super) fn prefetched(bytes: &'a [u8]) -> Self {
        if let Some(start) = bytes.first_chunk::<TYPICAL_INDEX_BYTES>() {
            prefetch(start);
        }
        Self::new(bytes)
    }

    /// Whether all lengths and offsets stay within the page, so that no method panics.
    pub(super) fn is_valid(bytes: &[u8]) -> bool {
        if bytes.len() < HEADER_BYTES {
            return false;
        }
        let Page { rows, heads, .. } = Page::new(bytes);
        let Some((starts, mut data)) =
            (bytes.get(heads + 4 * rows..)).and_then(|rest| rest.split_at_checked(2 * rows))
        else {
            return false;
        };
        for start in starts.as_chunks().0.iter().rev() {
            let Some((before, [low, high, rest @ ..])) =
                data.split_at_checked(usize::from(u16::from_le_bytes(*start)))
            else {
                return false;
            };
            let suffix = usize::from(u16::from_le_bytes([*low, *high])) & !TOMBSTONE;
            if suffix > rest.len().min(PAGE_BYTES_MAX - 1) {
                return false;
            }
            data = before;
        }
        rows > 0
    }

    #[inline]
    pub(super) fn prefix(self) -> &'a [u8] {
        &self.bytes[HEADER_BYTES..self.heads]
    }

    /// The suffix of a row's key, and where its value lies in the page. A tombstone has no value.
    #[inline(always)]
    pub(super) fn row(self, row: usize) -> (&'a [u8], Option<Range<usize>>) {
        let (at, data) = (
            self.heads + 4 * self.rows + 2 * row,
            self.heads + 6 * self.rows,
        );
        let start = data + u16_at(self.bytes, at);
        let end = match row + 1 < self.rows {
            true => data + u16_at(self.bytes, at + 2),
            false => self.bytes.len(),
        };
        let word = u16_at(self.bytes, start);
        let value = start + 2 + (word & !TOMBSTONE);
        (
            &self.bytes[start + 2..value],
            (word & TOMBSTONE == 0).then_some(value..end),
        )
    }

    /// The row with this key, or else the number of rows with smaller keys.
    #[inline]
    pub(super) fn search(self, key: &[u8]) -> Result<usize, usize> {
        let suffix = match strip(key, self.prefix()) {
            Ok(suffix) => suffix,
            Err(Ordering::Less) => return Err(0),
            Err(_) => return Err(self.rows),
        };
        let wanted = short_head(suffix);
        // Counting has no branch that depends on a load, so the processor fetches all cache lines of the heads at once.
        let (mut below, mut not_above) = (0_u32, 0_u32);
        for head in self.bytes[self.heads..][..4 * self.rows].as_chunks().0 {
            let head = u32::from_le_bytes(*head);
            below += u32::from(head < wanted);
            not_above += u32::from(head <= wanted);
        }
        let (mut low, mut high) = (below as usize, not_above as usize);
        while low < high {
            let middle = low.midpoint(high);
            match compare(self.row(middle).0, suffix) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    /// The number of rows with smaller keys.
    #[inline]
    pub(super) fn rows_below(self, key: &[u8]) -> usize {
        self.search(key).unwrap_or_else(|below| below)
    }
}

/// Collects the rows of one page, in order.
#[derive(Default)]
pub(super) struct PageBuilder {
    /// Each row's whole key, then its value.
    bytes: Vec<u8>,
    rows: Vec<Row>,
    prefix: usize,
}

struct Row {
    start: usize,
    key: usize,
    end: usize,
    is_tombstone: bool,
}

impl PageBuilder {
    pub(super) fn last_key(&self) -> Option<&[u8]> {
        let row = self.rows.last()?;
        Some(&self.bytes[row.start..][..row.key])
    }

    /// Adds a row, unless the page has rows already and would exceed `limit` bytes.
    #[inline]
    pub(super) fn push(&mut self, key: &[u8], value: Option<&[u8]>, limit: usize) -> bool {
        let (start, data) = (self.bytes.len(), value.unwrap_or_default());
        let end = start + key.len() + data.len();
        let others = self.rows.len();
        let mut prefix = key.len();
        if others > 0 {
            prefix = common(&self.bytes[..self.prefix], key);
            if HEADER_BYTES + end + (others + 1) * ROW_BYTES - others * prefix > limit {
                return false;
            }
        }
        self.prefix = prefix;
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(data);
        self.rows.push(Row {
            start,
            key: key.len(),
            end,
            is_tombstone: value.is_none(),
        });
        true
    }

    /// Appends the page to `out`, and starts an empty one.
    pub(super) fn finish(&mut self, out: &mut Vec<u8>) {
        let short = |number: usize| {
            let number = u16::try_from(number).expect("keys and pages have size limits");
            number.to_le_bytes()
        };
        let prefix = self.prefix;
        out.extend_from_slice(&short(self.rows.len()));
        out.extend_from_slice(&short(prefix));
        out.extend_from_slice(&self.bytes[..prefix]);
        for row in &self.rows {
            let suffix = &self.bytes[row.start + prefix..row.start + row.key];
            out.extend_from_slice(&short_head(suffix).to_le_bytes());
        }
        let mut start = 0;
        for row in &self.rows {
            out.extend_from_slice(&short(start));
            start += 2 + row.end - row.start - prefix;
        }
        for row in &self.rows {
            let flags = if row.is_tombstone { TOMBSTONE } else { 0 };
            out.extend_from_slice(&short(flags | (row.key - prefix)));
            out.extend_from_slice(&self.bytes[row.start + prefix..row.end]);
        }
        self.rows.clear();
        self.bytes.clear();
    }
}
