//! Strictly serializable transactions on the ranged keyspaces of a Flotilla cluster, for programs that run on tokio.
//!
//! ```no_run
//! use flotilla_client::{Client, Options};
//!
//! # async fn example() -> flotilla_client::Result<()> {
//! let client = Client::new(["http://127.0.0.1:2379"], Options::default())?;
//! let done = client.run("jobs", |txn| async move {
//!     if let Some(job) = txn.get("todo/1").await? {
//!         txn.put("done/1", job);
//!         txn.delete("todo/1");
//!     }
//!     Ok(())
//! });
//! println!("committed at {}", done.await?.timestamp);
//! # Ok(())
//! # }
//! ```
//!
//! A transaction reads one moment and keeps its writes to itself. Its commit is one request, which checks that nothing it read has changed.
//! [`Client::run`] begins again after a conflict; [`Client::begin`] leaves that to the caller. No member holds a session, so a transaction
//! outlives the member at which it began.
//!
//! After a conflict, the client regards the keys that the transaction both read and wrote as hot for ten seconds. In [`Client::run`], a get
//! of a hot key waits for a lock that the commit releases, so the clients of a busy counter take turns and need about one try each.
//!
//! Each request that writes has an id. After silence the same request goes to the next member, and takes effect once. If no member can tell
//! its outcome in time, the error is [`ErrorKind::OutcomeUnknown`], and [`Client::resend`] can ask later. Dropping a future that commits
//! leaves the outcome unknown as well.
//!
//! [`Client::watch`] follows the committed transactions of a keyspace.
//!
//! For TLS, give channels of your own to [`Client::with_channels`]. For a user, give a token to [`Client::set_token`].
//!
//! A layer that also runs inside a member, such as SQL, is written for [`traits`], which [`Client`] implements.
//!
//! # Limits
//!
//! A commit has at most 1.5 MiB and 10,000 operations: one for each key written, each key read, and each page scanned. Only [`traits`] scan
//! backwards. A long transaction on keys that change all the time may never commit.

mod client;
mod error;
mod layer;
mod retry;
mod turns;
mod txn;

pub use bytes::Bytes;
pub use client::{Client, Options, Watch};
pub use error::{Error, ErrorKind, Result};
pub use flotilla_proto::txn::{Page, Savepoint, traits};
pub use flotilla_proto::v1 as pb;
pub use txn::{Committed, Transaction, Txn};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
