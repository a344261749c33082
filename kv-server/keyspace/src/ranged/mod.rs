//! A range on disk: versions of its keys by timestamp, the requests that it knows, and what may be removed once the past is given up.
//!
//! [`RangeMachine`] applies what its leader has judged. [`RangeStore`] is the read side. The map of all ranges is
//! one itself, in group 0, and has the edge of the oracle's reservations as well.
//!
//! Front ends reach all ranged keyspaces through [`RangedKeyspaces`]. The protocol is in [`multiraft::ranged`]; it says what may be written.
//! [`RangedTransactions`] builds interactive transactions on top of [`RangedKeyspaces`].

mod answer;
mod attempts;
mod codec;
mod command;
mod deletions;
mod entry;
mod expiring;
mod extents;
mod feed;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
mod gaps;
mod hash;
mod home;
mod journal;
mod keyspaces;
mod machine;
pub mod marks;
pub mod merge;
mod piece;
mod reading;
pub(crate) mod salvage;
mod schema_writes;
mod store;
mod sweep;
#[cfg(test)]
mod tests;
mod transactions;
mod trim;
mod uploads;
mod versions;
pub mod wire;

use bytes::Bytes;
use raft_log::{Index, Term};

pub use crate::state::groups::{FIRST_RANGE, MAP_GROUP, is_range};
pub use answer::Answer;
pub(crate) use codec::RangeMeta;
pub(crate) use command::RangeCommand;
pub use entry::{
    adopt_op, encode, encode_bulk, encode_check, encode_erase, encode_reservation,
    is_worth_packing, packed_write, upload_op,
};
pub use feed::Feed;
pub use keyspaces::*;
pub use machine::RangeMachine;
pub use piece::{Piece, PieceBuilder};
pub use reading::{SortedReader, version_hash};
pub use store::{RangeStore, RangeView};
pub use sweep::{Incoming, Sweep};
pub use transactions::{RangedBackend, RangedSource, RangedTransactions};
pub use uploads::{Upload, UploadState, Uploads};
pub use versions::convert;

/// The key of the map that counts the keyspaces that were dropped.
pub const DROPS: Bytes = Bytes::from_static(b"gone");

/// The entry at which the state of the right half of a split stands when it is made. No log has that entry.
pub const AFTER_SPLIT: (Index, Term) = (Index(1), Term(1));
