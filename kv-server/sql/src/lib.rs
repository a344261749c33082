//! PostgreSQL-compatible SQL over a transactional key-value [`Store`](flotilla_sql_store::Store).
//!
//! An [`Engine`] opens [`Session`]s, which run statements and send their results to a [`Client`]. The crate does no IO, and has no runtime
//! and no clock: the store provides them. `flotilla-postgres` serves sessions over the network, and `flotilla-db` inside a program.
//!
//! A module uses only those that follow it: `session`, `copy`, `write`, `ddl`, `query`, `txn`, `schema`.
//!
//! This crate is an internal part of Flotilla: its interface may change in any release.

mod client;
mod copy;
mod ddl;
mod query;
mod schema;
mod session;
mod txn;
mod write;

pub use client::{Client, Column};
pub use session::{Description, Engine, Progress, Session, Startup, Status};
pub use txn::{Access, Cancel, Charge, Limits, Notice, Severity, SpillFile};
