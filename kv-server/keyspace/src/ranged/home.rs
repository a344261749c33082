//! Where the rows of a range lie in the engine.
//!
//! The *home* of a range is the group number and the generation in its engine keys. A split hands it on, so both halves share one and nothing
//! is copied. All tables are ordered by the user's key first, so a range has one interval of each. A snapshot is installed in a new home, under
//! the range's own number. A replica that comes to a store later begins in a home under the number of that replica.

use bytes::{Bytes, BytesMut};
use multiraft::ranged::Span;

use crate::state::codec::{
    Keys, RANGE_ATTEMPT, RANGE_EXTENT, RANGE_LIVE, RANGE_PAST, RANGE_PIECE, RANGE_REQUEST,
    RANGE_UNDECIDED, RANGE_WRITTEN, escape,
};

/// The tables of a range in the engine.
pub(super) const STORED: [u8; 8] = [
    RANGE_PIECE,
    RANGE_REQUEST,
    RANGE_WRITTEN,
    RANGE_UNDECIDED,
    RANGE_ATTEMPT,
    RANGE_LIVE,
    RANGE_PAST,
    RANGE_EXTENT,
];

/// Engine keys from the first on, up to the second.
pub(super) type Interval = (Bytes, Bytes);

/// The part of a home that one range has.
#[derive(Clone, Copy)]
pub(super) struct Rows<'a> {
    pub(super) home: Keys,
    pub(super) bounds: &'a Span,
}

impl Rows<'_> {
    pub(super) fn of(self, table: u8) -> Interval {
        let before = |key: &[u8]| {
            if table == RANGE_LIVE {
                return self.home.with_rest(table, key);
            }
            let mut out = BytesMut::new();
            self.home.put_prefix(&mut out, table, self.home.generation);
            escape(key, &mut out);
            out.freeze()
        };
        let end = match self.bounds.end.is_empty() {
            true => self.home.end(table),
            false => before(&self.bounds.end),
        };
        (before(&self.bounds.start), end)
    }

    pub(super) fn of_all_tables(self) -> [Interval; STORED.len()] {
        STORED.map(|table| self.of(table))
    }
}
