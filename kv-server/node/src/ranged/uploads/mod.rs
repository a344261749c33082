//! Transactions of any size. `docs/internals/transactions.md` has the protocol and its argument.
//!
//! The coordinator (`sender`) streams the sorted writes to the ranges, counts them there, and commits them with an ordinary attempt. The
//! leaders of the ranges (`upkeep`) then fold them into versions, or discard them if the coordinator has given up or died.

pub(super) mod sender;
pub(super) mod state;
pub(super) mod upkeep;
