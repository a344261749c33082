//! What is kept in memory beside the engine's cache: the number of keys in each stretch. `ahead` fills the engine's cache for the writer.

pub(crate) mod ahead;
pub(crate) mod blocks;
pub(crate) mod counting;
pub(crate) mod counts;
