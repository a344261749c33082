//! A server of etcd's v3 protocol over a replicated, durable keyspace.
//!
//! [`assembly`] wires a server together from its parts, which are packages of their own: `flotilla-engine`, `flotilla-keyspace`,
//! `flotilla-node`, `flotilla-http` and `flotilla-etcd`.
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
