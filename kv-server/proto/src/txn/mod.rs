//! Transactions on a ranged keyspace that read before they write, as `flotilla-client` and `flotilla-keyspace` both carry them out.
//!
//! Each of the two has a [`Backend`]: its way to the ranges. A [`Draft`] reads through it, remembers the digests, and keeps the writes until
//! the commit. A [`Session`] makes it a transaction of [`traits`]. Nothing here does IO or needs a runtime.

mod buffer;
mod draft;
mod fragments;
mod session;
pub mod traits;

pub use buffer::{Page, Savepoint};
pub use draft::{Backend, Draft};
pub use fragments::Fragments;
pub use session::{Commit, Session};
