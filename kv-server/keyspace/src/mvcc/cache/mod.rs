//! What is kept in memory beside the engine's cache: the number of keys in each stretch, and the decoded keys of stretches that requests list
//! often. `ahead` fills the engine's cache for the writer.

pub(crate) mod ahead;
pub(crate) mod cached;
pub(crate) mod counting;
pub(crate) mod counts;
pub(crate) mod range_cache;
