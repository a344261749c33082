//! The lock service of a cluster, as two state machines without IO: the [`Server`] at the oracle, and each member's [`Client`].
//!
//! A [`Request`] carries the commands of all sessions and asks for their timestamps. Commands, and the
//! messages that return in the [`Response`], are numbered within the oracle's term and the member's epoch. Both sides repeat them until
//! they are acknowledged, and apply each once, in order. When the server has a message for a member that is not asking, it prompts it.
//!
//! # What the driver provides
//!
//! - The *epoch rows*, replicated in the oracle's group and changed in one order. A member writes its row, with a number that was never
//!   used before, before its first command, and deletes it when it has been idle for a while. The oracle uses compare-and-swap.
//! - One server for each term, created from the rows as of that term.
//! - For a request that needs it, proof from a quorum that the oracle had no successor when the client made the request.
//! - [`TICKS_PER_ELECTION`] ticks in an election timeout. A server may get fewer.
//!
//! # Why no update is lost
//!
//! The server frees a lock only at its holder's command, or once the holder's row no longer has its epoch. A new server grants nothing
//! until each member with a row has declared its locks or has lost its epoch. An attempt to commit uses a timestamp `T` only if the
//! response that brought it confirmed the epoch, and the session has released nothing since the commit began. So the session held its
//! locks at `T`. The next holder reads at a timestamp that was allocated after its grant, and that read waits for the attempt or makes
//! the range reject it. No clock is involved.
//!
//! Advisory locks guard things outside the database, so they do need time. A client ends the sessions that hold one when its newest
//! confirmed request is four election timeouts old. The row of a silent member stays *revoked* for five, and while there is such a row
//! the server withholds the advisory locks that the member may hold.

mod client;
mod codec;
mod protocol;
mod server;
#[cfg(test)]
mod simulation;

pub use client::{Action, Client, Completion, Fence};
pub use protocol::Delivery;
pub use protocol::{EpochRow, Request, Response, TICKS_PER_ELECTION};
pub use server::{RowChange, Server};
