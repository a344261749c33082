//! etcd's v3 protocol in front of a keyspace: its rules for requests, gRPC, JSON over HTTP, watches, locks and elections.
//!
//! This crate is an internal part of Flotilla: its interface may change in any release.
pub mod api;
pub mod auth;
pub mod codec;
pub mod error;
pub mod pb;
pub mod server;
pub mod watch;

pub use error::ApiError;
pub use multiraft::urls;
