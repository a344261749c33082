//! Simulated stores and clusters: the real log, core, host and state machine on simulated disks and a simulated
//! network, on one thread, from one seed.
//!
//! - [`Node`](node::Node): one member, started, stepped and crashed on command.
//! - [`SimEngine`](engine::SimEngine): its storage engine, in memory or the real one.
//! - [`Solo`](solo::Solo): a store with one member under random clients, faults and crashes.
//! - [`World`](world::World): several members and a network between them.
//! - [`Oracle`](oracle::Oracle) and [`Model`](model::Model): what must be true of them. Whatever is not ends in a panic.
//! - [`ranged`]: stores with ranged keyspaces, whose ranges split and move.
//! - [`run`]: seeds, counts, and the line that runs a failing run again.
//! - [`hot_paths`] and [`leader`]: workloads for instruction counts and benchmarks.
//!
//! Everything random is drawn from the seed; a run reads no clock and starts no thread.
//!
//! This package is internal to the `flotilla` binary. Other programs use it as `flotilla_tests::sim`.

pub mod bugs;
mod check;
pub mod checkers;
pub mod consul;
pub mod engine;
pub mod forwarding;
pub mod model;
pub mod node;
pub mod oracle;
pub mod ranged;
pub mod run;
pub mod settings;
pub mod sinks;
pub mod solo;
pub mod tasks;
pub mod workload;
pub mod world;

pub use flotilla_hot_paths::{hot_paths, leader};
