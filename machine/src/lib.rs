//! What a state machine and its drivers share: the trait, the membership of a group, replies, and background tasks.
//!
//! There are two drivers. `flotilla-local` runs the machines of a database without peers, and `raft-node` replicates them. This crate has no
//! part of either, so a state machine can be linked without Raft.
//!
//! This crate is an internal part of Flotilla: its interface may change in any release.

mod calls;
mod change;
mod error;
mod gather;
pub mod group;
mod membership;
mod origin;
mod outcomes;
pub mod repair;
pub mod reply;
mod snapshot;
mod state_machine;
mod status;
pub mod store_members;
mod tasks;
pub mod wait;

pub use calls::{CallReply, Calls};
pub use change::{ChangeError, ChangeStep, VOTERS_MAX};
pub use error::{Fatal, HostError};
pub use gather::Gather;
pub use membership::{Membership, MembershipError};
pub use origin::{OPEN_SEQUENCES_MAX, Origin};
pub use outcomes::{Outcome, Outcomes};
pub use snapshot::{Cut, SnapshotState, install, restore};
pub use state_machine::{Applied, ApplyError, Pause, StateMachine, TickContext};
pub use status::GroupStatus;
pub use tasks::{InlineTasks, Task, TaskThread, Tasks, panic_text};

/// Called exactly once with the outcome; never blocks.
pub type Reply<T> = Box<dyn FnOnce(Result<T, HostError>) + Send>;

/// Milliseconds of one tick.
pub const TICK_MS: u64 = 10;
