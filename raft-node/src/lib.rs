//! One consensus group: the Raft core, which does no IO, and the driver that joins it to a log and a state machine.
//!
//! This crate is an internal part of Flotilla: only the names in its README's example are stable.
pub mod core;
pub mod driver;
#[cfg(feature = "seeded-bugs")]
pub mod testing;
#[cfg(not(feature = "seeded-bugs"))]
mod testing;

pub use flotilla_machine::{Applied, ApplyError, Pause, StateMachine, TickContext};
pub use raft_log::{Entry, EntryKind, GroupId, HardState, Index, NodeId, Term};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
