//! The members of a cluster: what this one remembers of them, their protocol levels, the calls between them, and how a cluster forms.
//!
//! `net` has the links themselves.

pub(crate) mod calls;
#[cfg(feature = "net")]
pub mod forming;
#[cfg(feature = "net")]
pub(crate) mod leaving;
pub(crate) mod publish;
pub(crate) mod refusals;
