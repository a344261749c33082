//! Adapters between Flotilla and other libraries. Each is one self-contained file, which a program can copy.
//!
//! Each has a feature that brings its dependencies, and a test program in `tests/` that runs the other library's suite on it. The
//! feature `redb` has no adapter: its test compares maps with redb on random calls.

#[cfg(feature = "gluesql")]
pub mod gluesql;
#[cfg(feature = "kvdb")]
pub mod kvdb;
#[cfg(feature = "openraft-log")]
pub mod openraft_log;
#[cfg(feature = "openraft-maps")]
pub mod openraft_maps;
#[cfg(feature = "raft-rs")]
pub mod raft_rs;
