//! Test support. `process` runs the real binary as a real process, `cluster` several of them with a network between them
//! that goes wrong on command, `file_calls` makes calls on files fail, `http` sends HTTP/1 requests, `frames` speaks HTTP/2 by hand.
//!
//! The process tests of `tools` use it. Nothing here is part of the product, except the re-exported simulator.

pub use flotilla_sim as sim;
pub use flotilla_sim::{hot_paths, leader};

#[cfg(feature = "processes")]
pub mod cluster;
#[cfg(feature = "processes")]
pub mod file_calls;
#[cfg(feature = "processes")]
pub mod frames;
#[cfg(feature = "processes")]
pub mod http;
#[cfg(feature = "processes")]
pub mod pki;
#[cfg(feature = "processes")]
pub mod process;
#[cfg(feature = "processes")]
pub mod symbols;

#[cfg(doctest)]
#[doc = include_str!("../../docs/manual/library.md")]
#[doc = include_str!("../../docs/manual/switch.md")]
struct Manual;
