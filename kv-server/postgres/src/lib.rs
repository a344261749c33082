//! PostgreSQL's wire protocol, version 3.0, in front of the sessions of `flotilla-sql`.
//!
//! A [`Server`] is a protocol of `flotilla-http`, which accepts the connections and runs each on one RPC thread. The crate reads and
//! writes messages, authenticates [`Users`], and routes cancel requests. It does not interpret SQL. Long statements run on a pool of threads.
//!
//! A call of a session always runs to its end. To end a connection (the client has gone, the server stops, the user was deleted), the
//! server interrupts the statement, waits for it, and drops the session, which releases its locks. Only then does it send the reason.
//!
//! This crate is an internal part of Flotilla: its interface may change in any release.

mod decode;
mod encode;
mod events;
mod keepalive;
mod login;
mod lookahead;
mod pool;
mod queries;
mod registry;
mod results;
mod scram;
mod server;
mod slow;
mod socket;
mod tcp_info;
mod users;

pub use decode::fuzz;
pub use scram::client::ScramClient;
pub use server::{Options, Server};
pub use slow::SlowStatement;
pub use users::Users;
