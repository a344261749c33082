//! The ways back from damage that need a node: `recover` survives a lost majority, and `salvage` verifies a copy with ranges.

pub(crate) mod recover;
pub mod salvage;
