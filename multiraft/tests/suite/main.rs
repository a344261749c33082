//! The integration tests of this package in one binary, because linking one for each file takes longer than running them.

mod changes;
mod forward;
mod host;
mod lagging;
mod liveness;
#[cfg(feature = "net")]
mod members;
mod proposer;
mod ranged;
mod sleep;
mod snapshots;
mod storms;
#[cfg(feature = "net")]
mod transport;
