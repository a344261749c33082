//! What differs when the simulated keyspace is of Consul's kind: what clients do, and what must hold.
//!
//! - `Reference`: a machine without faults that applies the canonical log, and so says what each entry must answer.
//! - [`client`]: the commands. - [`waiter`]: clients that wait for changes. - `restorer`: one that restores archives.
//! - `LockSafety`: what must be true of locks after each entry.
//!
//! The rules of single commands are tested where they are applied, against a model. Here it is about what faults make of them.

pub mod client;
mod reference;
pub(crate) mod restorer;
pub mod waiter;

pub(crate) use reference::Reference;
