//! Routes requests to the leaders of ranges, and serves those that other members route here.

pub(super) mod ahead;
mod answers;
pub(super) mod batches;
pub(super) mod client;
mod damage;
pub(super) mod hashed;
pub(super) mod leaders;
mod pages;
pub(super) mod uploads;
mod way;
pub(super) mod wire;

use std::pin::Pin;
use std::time::Duration;

use multiraft::ranged::Timestamp;

/// The time that a request may take beside two elections.
pub(super) const PATIENCE: Duration = Duration::from_secs(5);

/// Draws the timestamp of an attempt to commit.
pub(super) trait Fence: Send + Sync {
    /// None if the oracle does not respond, or the fence is broken.
    fn draw(&self) -> Pin<Box<dyn Future<Output = Option<Timestamp>> + Send + '_>>;

    /// Whether no draw can succeed any more.
    fn is_broken(&self) -> bool;
}
