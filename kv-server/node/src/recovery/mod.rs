//! The ways back from damage that need a node: `recover` survives a lost majority, `archive` restores a backup of all keyspaces, and
//! `salvage` verifies a copy with ranges.

pub(crate) mod archive;
pub(crate) mod recover;
pub mod salvage;
pub(crate) mod unfinished;
