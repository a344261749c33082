//! The interface between SQL sessions and the store below them.
//!
//! A [`Store`] is one member's view of the cluster. Each session has a [`Connection`] to it, which owns the session's locks. The store
//! buffers no writes and keeps no transaction: a session reads at timestamps, locks what it will write, and sends one [`Commit`].
//! The futures need no runtime, and the traits are object safe, so no SQL code is generic over the store.
//!
//! This crate is an internal part of Flotilla: its interface may change in any release.

pub mod accounts;
pub mod batch;
mod error;
pub mod extents;
pub mod locks;
#[cfg(feature = "memory")]
pub mod memory;
mod messages;
pub mod service;
pub mod testing;
mod traits;
pub mod upload;

pub use error::{StoreError, StoreErrorKind};
pub use messages::*;
pub use traits::{Confirmation, ConnectionId, Responder};
pub use traits::{Connection, DecodeFilter, Filter, Pending, Reply, Store};
