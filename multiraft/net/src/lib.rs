//! TLS, listening sockets and URLs for the members and clients of a cluster. Nothing here depends on Raft.
//!
//! `multiraft` re-exports these modules with its feature `net`.

mod resolver;
pub mod sockets;
pub mod tls;
pub mod urls;
