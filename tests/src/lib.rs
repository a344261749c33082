//! Test support. `process` runs the real binary as a real process, `cluster` several of them with a network between them
//! that goes wrong on command, `file_calls` makes calls on files fail, `http` sends HTTP/1 requests, `frames` speaks HTTP/2 by hand;
//! `sim` simulates a cluster. `hot_paths` and `leader` are work to be measured.
//!
//! Used by the tests of this package and of `tools`, by `benches`, and by `flotilla sim`. Nothing here is part of the product.

#[cfg(feature = "processes")]
pub mod cluster;
#[cfg(feature = "processes")]
pub mod file_calls;
#[cfg(feature = "processes")]
pub mod frames;
pub mod hot_paths;
#[cfg(feature = "processes")]
pub mod http;
pub mod leader;
#[cfg(feature = "processes")]
pub mod pki;
#[cfg(feature = "processes")]
pub mod process;
pub mod sim;
#[cfg(feature = "processes")]
pub mod symbols;
