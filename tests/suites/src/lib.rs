//! Adapters between Flotilla and other libraries. Each is one self-contained file, which a program can copy.
//!
//! Each has a feature that brings its dependencies, and a test program in `tests/` that runs the other library's suite on it.

#[cfg(feature = "openraft-log")]
pub mod openraft_log;
#[cfg(feature = "raft-rs")]
pub mod raft_rs;
