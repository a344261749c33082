//! A keyspace: the state machine that applies the commands of a log, and what is asked of its state.
//!
//! [`mvcc`] holds keys with their revisions, [`lease`] the deadlines of leases, [`watch`] the events, [`auth`] users and what they may
//! do, [`upkeep`] decides what is due without being asked. A [`Replica`] orders commands. No runtime, no socket and no clock but a few
//! named ones is needed: front ends bring those.
//!
//! Front ends use a [`LocalKeyspace`], and the [`Cluster`] around it.
//!
//! This crate is an internal part of Flotilla: its interface may change in any release.
#![cfg_attr(
    not(feature = "sharding"),
    expect(dead_code, reason = "only ranges need some of the code")
)]
pub mod auth;
mod cluster;
pub mod consul;
pub mod durations;
mod error;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
pub mod ids;
pub mod import;
pub mod key_readers;
pub mod lease;
mod local;
pub mod mvcc;
#[cfg(feature = "sharding")]
pub mod ranged;
pub mod replay;
mod replica;
pub mod salvage;
mod scan;
pub mod series;
pub mod sha256;
mod state;
pub mod testing;
pub mod txn;
pub mod upkeep;
pub mod watch;

pub use cluster::{Cluster, DataSize};
pub use error::Error;
pub use flotilla_machine::reply;
pub use local::{BEFORE_AT_ONCE, KeySink, LocalKeyspace, LocalState, Revisions};
pub use replica::Replica;
pub use scan::ScanPool;
pub use state::groups::{FIRST_RANGE, MAP_GROUP, RANGE_TABLES, is_range};
