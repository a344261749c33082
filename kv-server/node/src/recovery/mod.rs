//! The ways back from damage: `repair` takes a lost log from the peers, `recover` survives a lost majority, `restore` starts from a backup,
//! and `salvage` copies what is readable.

pub(crate) mod recover;
pub(crate) mod repair;
pub(crate) mod restore;
pub mod salvage;
