//! A data directory, and the driver that runs it without Raft.
//!
//! [`DataDir`] locks a directory, and opens its log and its engine. [`Local`] runs the keyspaces of a database without peers on the threads of
//! its callers. A node starts on a `DataDir` too, or takes the keyspaces of a running `Local`; both drivers write the same entries into the
//! same files.
//!
//! This crate is an internal part of Flotilla: its interface may change in any release.

pub mod chores;
pub mod config;
mod directory;
mod driver;
pub mod error;
pub mod files;
pub mod health;
mod keyspace;
pub mod membership;
pub mod quota;
pub mod recovery;
mod shares;
pub mod support;

pub use directory::DataDir;
pub use driver::{Local, LocalReplica};
pub use keyspace::{Keyspace, Undriven};
