//! Data of a transaction that continues in temporary files: queues, and the write buffer.
//!
//! No file outlives its session, so none is synced and the formats have no version. Every read verifies a checksum. An engine without
//! temporary files keeps them in memory, within the session's limit.

mod file;
mod queue;
mod values;

pub(crate) use file::{Spill, damaged, file_error};
pub(crate) use queue::{Records, RowQueue};
pub(crate) use values::{frame, framed, read_values, write_value};
