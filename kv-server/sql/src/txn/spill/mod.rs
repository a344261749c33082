//! Data of a transaction that continues in temporary files: queues, and the write buffer.
//!
//! No file outlives its session, so none is synced and the formats have no version. Every read verifies a checksum. An engine without
//! temporary files keeps them in memory, within the session's limit.

mod buffer;
mod file;
mod memtable;
mod queue;
mod run;
mod scan;
#[cfg(test)]
mod tests;
mod values;

pub(crate) use buffer::SeenKeys;
pub(super) use buffer::{Buffer, Snapshot, Written};
pub(crate) use file::{Spill, damaged, file_error};
pub(super) use memtable::{Entry, storage_of};
pub(crate) use queue::{Records, RowQueue};
pub(super) use scan::Scan;
pub(crate) use values::{frame, framed, read_values, write_value};
