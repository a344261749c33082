//! The state of an agent, without the routes in [`agent`](crate::agent) that change it.
//!
//! - [`owner`] finds an agent's registrations in applied state.
//! - [`local`] runs this member's checks by their [`definition`], and [`told`] queues their results.
//! - [`heartbeats`] batches the heartbeats of client agents.

pub(crate) mod definition;
pub(crate) mod heartbeats;
pub(crate) mod local;
pub(crate) mod owner;
pub(crate) mod told;
