//! What a member does on its own, now and then: the decisions, without a thread and without a clock.
//!
//! `node::upkeep` has the thread that tells them the time and does what they say. What they decide becomes an entry of
//! the log before it changes anything.

mod compaction;
mod quota;
#[cfg(feature = "full")]
mod rebuild;
#[cfg(feature = "full")]
mod state;

pub use compaction::AutoCompaction;
pub(crate) use compaction::CompactionSchedule;
pub use quota::{QuotaAct, QuotaLook, QuotaWatch};
#[cfg(feature = "full")]
pub use rebuild::{Rebuild, RebuildAct, RebuildLook};
#[cfg(feature = "full")]
pub use state::{Finding, StateChecks, Verdict};
