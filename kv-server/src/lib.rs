//! A server of etcd's v3 protocol over a replicated, durable keyspace.
//!
//! [`assembly`] wires a server together from its parts, which are packages of their own: `flotilla-engine`, `flotilla-keyspace`,
//! `flotilla-node`, `flotilla-http` and `flotilla-etcd`. This package has all of them under one name.
//!
//! This crate is an internal part of Flotilla: its interface may change in any release.
pub mod assembly;
pub mod backup;
pub mod consul;
mod exposure;
mod health;
pub mod locate;
mod services;
#[cfg(feature = "sql")]
mod sql;
#[cfg(feature = "sql")]
mod sql_page;

pub use flotilla_engine as engine;
pub use flotilla_etcd::{ApiError, api, auth, codec, error, pb, server, urls, watch};
pub use flotilla_http as http;
pub use flotilla_keyspace::import;
#[cfg(feature = "seeded-bugs")]
pub use flotilla_keyspace::testing;
pub use flotilla_keyspace::{Error, key_readers, lease, mvcc, upkeep};
pub use flotilla_node as node;
pub use flotilla_node::words;
/// Messages and the client of ranged keyspaces.
pub use flotilla_ranges::pb as pb_ranged;
