//! The data structures of the executor: columns, batches of them, hash tables, and what continues on disk when memory runs out.
//!
//! Nothing here knows plans or waits.

mod batch;
mod codec;
mod column;
mod distinct;
mod keys;
mod sorter;
mod spool;
mod ties;

pub(super) use crate::txn::spill::write_value;
pub(super) use batch::{
    BATCH_ROWS, Batch, Columns, RUN_SLOT, Slots, TEMPORARY_SLOTS, all_rows, capture_in,
    capture_slot, is_carried, pick,
};
pub(super) use column::{Column, Data, Kind, NO_ROW, ORDINARY_DAYS, SCALE_MAX, Strings, Unit};
pub(super) use distinct::{FirstRows, KeySet, Seen};
pub(super) use keys::{KeyColumn, KeyTable, Keys, unpadded};
pub(super) use sorter::{KEY_SLOT, POSITION_SLOT, Sorter, sorted};
pub(super) use spool::Spool;
