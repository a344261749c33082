//! Many consensus groups on one disk: the host loop that steps them on one log, and the handle by which any thread
//! proposes, reads and looks.
//!
//! - [`HostCore`] makes all decisions and owns no thread and no clock: a simulator calls [`HostCore::turn`].
//! - [`Host`] runs one on a thread of its own, with the real clock.
//! - [`HostHandle`] reaches it from any thread, through an inbox with bounds.
//! - [`Proposer`] lets a thread that waits for its write do the host's work for it.
//! - [`liveness`] says which stores are alive, by one exchange per pair of them.
//! - [`SnapshotTransfer`] and [`begin_receive`] carry a snapshot to a member that lags.
//! - [`forward`] lets a member serve clients while another one leads.
//! - [`ranged`] orders transactions over keys of several groups.
//!
//! The default feature `net` adds the network; without it the crate needs neither tokio nor TLS:
//!
//! - `transport` carries messages between members.
//! - `sockets` and `tls` limit and protect connections, those of clients too.
//!
//! The feature `tap` adds `tap`, which listens to what members say to each other, and can make their network a bad one.
//!
//! This crate is an internal part of Flotilla: only the names in its README's example are stable.

pub mod forward;
mod handle;
mod host;
mod inbox;
pub mod liveness;
mod promise;
mod proposer;
pub mod ranged;
mod rests;
#[cfg(feature = "net")]
pub mod routes;
mod seat;
mod shards;
mod silence;
mod snapshots;
mod status;
#[cfg(feature = "tap")]
pub mod tap;
#[cfg(any(feature = "seeded-bugs", feature = "testing"))]
pub mod testing;
#[cfg(not(any(feature = "seeded-bugs", feature = "testing")))]
mod testing;
mod thread;
mod transfer;
#[cfg(feature = "net")]
pub mod transport;
mod waker;
mod writer;

pub use flotilla_machine::{
    Cut, GroupStatus, InlineTasks, Reply, SnapshotState, TICK_MS, Task, TaskThread, Tasks, install,
    reply, restore, store_members,
};
pub use flotilla_machine::{Fatal, HostError};
pub use handle::HostHandle;
pub use host::{HostCore, HostOptions, Outbox, Turn};
pub use inbox::InboxLimits;
#[cfg(feature = "net")]
pub use multiraft_net::{sockets, text, tls, urls};
pub use proposer::Proposer;
pub use snapshots::{HOLD_TICKS, Pace, SnapshotSetup, snapshots_being_installed};
pub use thread::Host;
pub use transfer::{SnapshotTransfer, begin_receive};

pub(crate) use promise::Promise;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
