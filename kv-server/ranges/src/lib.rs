//! The service of ranged keyspaces, `flotilla.v1.Ranged`: it checks requests and callers, and says what became of them. Carrying them out is
//! [`RangedKeyspaces`](flotilla_keyspace::ranged::RangedKeyspaces).
//!
//! It opens no socket: the server has it on the port of its other clients.
//!
//! This crate is an internal part of Flotilla: its interface may change in any release.

mod admin;
mod backup;
mod error;
mod request;
mod service;
mod turn;
mod watch;

/// The generated service, and its messages.
#[allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::allow_attributes_without_reason,
    reason = "generated code; the .proto file describes it"
)]
pub mod pb {
    pub use flotilla_proto::v1::*;
    include!("services/flotilla.v1.rs");
}

/// The gRPC path of [`RangedService::transact`].
pub const EXECUTE: &str = "/flotilla.v1.Ranged/Execute";

pub use pb::admin_server::AdminServer;
pub use pb::ranged_server::RangedServer;
pub use service::{Identify, RangedService};

/// The longest message that [`AdminServer`] has to accept: a step of a restore with one row of a SQL database.
pub const RESTORE_BYTES_MAX: usize = 9 << 20;
