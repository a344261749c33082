//! A durable, ordered key-value database inside your program.
//!
//! ```
//! use flotilla::{Db, prefix};
//!
//! # fn main() -> flotilla::Result<()> {
//! # let dir = tempfile::tempdir().unwrap();
//! # std::env::set_current_dir(dir.path()).unwrap();
//! let db = Db::open("app.data")?;
//! db.put("todo/1", "sail")?; // on disk when this returns
//! db.transact(|txn| {
//!     if let Some(job) = txn.get("todo/1")? {
//!         txn.put("done/1", job);
//!         txn.delete("todo/1");
//!     }
//!     Ok(())
//! })?;
//! for entry in db.range(prefix("done/")) {
//!     println!("{:?}", entry?.value);
//! }
//! db.close()
//! # }
//! ```
//!
//! [`Db`] has all calls. Each write is on disk when it returns, and threads that write at the same time share the wait for it;
//! [`Db::submit`] does not wait, and [`Options::sync_every`] trades the newest writes for speed.
//! Reads see all writes that returned. [`Db::watch`] tells of changes, [`Db::at`] reads the past, and
//! [`Db::lease`] lets keys end by themselves. [`Db::ranged`] opens a keyspace whose keys are spread over several Raft groups.
//!
//! The directory is that of a Flotilla server: `flotilla server --data-dir app.data` serves the same keys to clients of etcd, when
//! this program does not have it open.
mod backup;
mod batch;
mod catalog;
mod cli;
#[cfg(feature = "cluster")]
mod cluster;
#[cfg(not(feature = "cluster"))]
#[path = "alone.rs"]
mod cluster;
mod commands;
mod db;
mod entry;
mod error;
pub mod health;
mod held;
#[cfg(feature = "json")]
mod json;
mod keys;
mod keyspaces;
mod lease;
mod load;
mod options;
mod pending;
mod proposal;
mod ranged;
mod room;
mod salvage;
#[cfg(feature = "serve")]
mod serve;
mod shared;
mod shrink;
mod snapshot;
#[cfg(feature = "sql")]
pub mod sql;
mod stats;
mod stuck;
mod sync;
mod txn;
mod watch;

use flotilla_node::wait;

pub use batch::Batch;
pub use bytes::Bytes;
pub use catalog::{KeyspaceInfo, KeyspaceKind};
#[doc(hidden)]
pub use cli::Datacenter;
#[cfg(feature = "cluster")]
pub use cluster::{Certificates, Cluster, Member};
pub use db::Db;
pub use entry::{Change, Changes, Entry};
pub use error::{Error, ErrorKind, Result};
#[doc(inline)]
pub use flotilla_node::salvage::Loss;
pub use flotilla_proto::txn::traits;
#[cfg(feature = "json")]
pub use json::{Key, Table, TxnTable};
pub use keys::{KeyRange, Keys, prefix};
pub use lease::Lease;
pub use options::{Keep, Options};
pub use pending::Pending;
pub use ranged::{Page, Ranged, RangedChanges, RangedTxn, RangedWatch, Savepoint, Spread};
#[cfg(feature = "serve")]
pub use serve::Server;
pub use snapshot::{Entries, Snapshot};
pub use stats::Stats;
pub use txn::{Txn, TxnEntries};
pub use watch::{History, Watch};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
