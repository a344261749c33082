//! Micro benchmarks, and what the comparisons with the work of others share.

#[cfg(feature = "compare-db")]
pub mod compare;
