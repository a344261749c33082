//! The ways back from damage: `repair` restarts a log that has lost entries, `restore` starts from a backup, and `salvage` copies what is
//! readable.

pub(crate) mod repair;
pub mod restore;
pub mod salvage;
