//! One consensus group: the Raft core, which does no IO, and the driver that joins it to a log and a state machine.
//!
//! This crate is an internal part of Flotilla: only the names in its README's example are stable.
pub mod core;
pub mod driver;
mod state_machine;
#[cfg(feature = "seeded-bugs")]
pub mod testing;
#[cfg(not(feature = "seeded-bugs"))]
mod testing;

pub use raft_log::{Entry, EntryKind, GroupId, HardState, Index, NodeId, Term};
pub use state_machine::Pause;
pub use state_machine::{Applied, ApplyError, StateMachine, TickContext};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
