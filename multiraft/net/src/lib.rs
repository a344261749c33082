//! TLS, listening sockets and URLs for the members and clients of a cluster. Nothing here depends on Raft.
//!
//! `multiraft` re-exports these modules with its feature `net`.
//!
//! This crate is an internal part of Flotilla: its interface may change in any release.

#[cfg(not(unix))]
compile_error!(
    "Flotilla's servers and clusters need Linux or macOS: on Windows, use `flotilla-db` without the features `serve` and `cluster`"
);

mod resolver;
pub mod sockets;
pub mod text;
pub mod tls;
pub mod urls;

/// A future that only this crate compiles, if the function that returns it is not inlined. An `async fn` compiles in each crate that awaits it.
type Boxed<'a, T> = std::pin::Pin<Box<dyn Future<Output = T> + Send + 'a>>;
