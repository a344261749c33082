//! A keyspace: the state machine that applies the commands of a log, and what is asked of its state.
//!
//! [`mvcc`] holds keys with their revisions, [`lease`] the deadlines of leases, [`watch`] the events, [`auth`] users and what they may
//! do, [`upkeep`] decides what is due without being asked. A [`Replica`] orders commands. No runtime, no socket and no clock but a few
//! named ones is needed: front ends bring those.
//!
//! Front ends use a [`LocalKeyspace`], and the [`Cluster`] around it.
//!
//! The default feature `full` adds what a lone database cannot use: ranges, Consul's state, the import from etcd, the replay of archives,
//! the calls of front ends, and those between members. Without it `state/kinds.rs` and `consul/absent.rs` refuse the state of ranges and
//! datacenters. Every entry of an etcd keyspace has the same effect in both builds.
//!
//! This crate is an internal part of Flotilla: its interface may change in any release.

pub mod auth;
#[cfg(feature = "full")]
mod cluster;
#[cfg_attr(not(feature = "full"), path = "consul/absent.rs")]
pub mod consul;
pub mod durations;
mod error;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
pub mod ids;
#[cfg(feature = "full")]
pub mod import;
pub mod key_readers;
pub mod lease;
mod local;
pub mod mvcc;
mod prefix;
#[cfg(feature = "full")]
pub mod ranged;
#[cfg(feature = "full")]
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

#[cfg(feature = "full")]
pub use cluster::Cluster;
pub use error::Error;
pub use flotilla_machine::reply;
#[cfg(feature = "full")]
pub use local::linear::{BEFORE_AT_ONCE, KeySink, Revisions};
pub use local::{LocalKeyspace, LocalState};
pub use replica::Replica;
pub use scan::ScanPool;
pub use state::groups::{FIRST_RANGE, MAP_GROUP, RANGE_TABLES, is_range};
pub use state::size::DataSize;
