//! Transactions on a ranged keyspace that read before they write, as `flotilla-client` and `flotilla-keyspace` both carry them out.
//!
//! Each of the two has a [`Backend`]: its way to the ranges. A [`Draft`] reads through it, remembers the digests, and keeps the writes until
//! the commit. A [`Session`] makes it a transaction of [`traits`]. Nothing here does IO or needs a runtime.

pub(crate) mod affected;
#[cfg(feature = "full")]
mod buffer;
#[cfg(feature = "full")]
mod draft;
#[cfg(feature = "full")]
mod fragments;
#[cfg(feature = "full")]
mod session;
pub mod traits;

#[cfg(feature = "full")]
pub use draft::{Backend, Draft};
#[cfg(feature = "full")]
pub use fragments::Fragments;
#[cfg(feature = "full")]
pub use session::{Commit, Session};
pub use traits::{Page, Savepoint};
