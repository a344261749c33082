//! What happens in a keyspace, for all who want to hear of it.
//!
//! [`WatchHub`] is the one event log of a keyspace: the applying thread publishes each revision once, after its engine
//! batch is visible, and recent ones stay in a ring. Readers have cursors of their own; what left the ring in the meantime is read
//! from the store's history. The order of revisions is the hub's: what the hub has not published does not exist for watchers, even if
//! the store has it.

mod budget;
#[cfg(feature = "full")]
mod follower;
mod hub;
#[cfg(feature = "full")]
mod interests;
mod key_range;
mod signal;

pub use budget::EventBudget;
#[cfg(feature = "full")]
pub(crate) use budget::Recent;
#[cfg(feature = "full")]
pub use follower::{Followed, Follower};
pub use hub::{Logged, Signal, Tail, WatchHub};
#[cfg(feature = "full")]
pub use interests::{Interests, Token};
pub use key_range::{End, KeyRange, Refused};
#[cfg(feature = "full")]
pub(crate) use signal::Source;
pub use signal::Subscription;
