//! A node's life: its settings, the phases of `start`, the wait for a leader, and the order in which `running` stops.

pub(crate) mod config;
pub(crate) mod initial_check;
pub(crate) mod leadership;
pub(crate) mod pacer;
#[cfg(test)]
#[cfg(feature = "net")]
mod restarts;
pub(crate) mod running;
pub(crate) mod start;
