//! A durable, ordered key-value database inside your program. It needs no server and no async runtime.
//!
//! Declare each table as a [`Map`], and change any number of them in one transaction with [`Db::update`]:
//!
//! ```
//! use flotilla::{Db, Map};
//!
//! const BOATS: Map<u64, String> = Map::new("boats");
//! const BY_OWNER: Map<(String, u64), ()> = Map::new("boats by owner");
//!
//! # fn main() -> flotilla::Result<()> {
//! # let dir = tempfile::tempdir().unwrap();
//! # std::env::set_current_dir(dir.path()).unwrap();
//! let db = Db::open("app.data")?;
//! db.update(|txn| {
//!     txn.map(BOATS)?.put(7, "Hispaniola")?;
//!     txn.map(BY_OWNER)?.put(("Anna", 7), ())
//! })?; // both rows are on disk now
//!
//! let snapshot = db.snapshot()?;
//! let boats = snapshot.map(BOATS)?;
//! for key in snapshot.map(BY_OWNER)?.under("Anna").keys() {
//!     let (_, id) = key?;
//!     println!("{:?}", boats.get(id)?);
//! }
//! db.close()
//! # }
//! ```
//!
//! # History
//!
//! Each commit gets a number, its *revision*. A new database keeps no replaced or deleted values. If you need them, choose with
//! [`Options::history`]:
//!
//! | your program | choose |
//! |---|---|
//! | reads only current data | [`Keep::None`], the default. Snapshots, transactions and running watches still work |
//! | resumes watches after a restart, or reads the recent past | [`Keep::Bytes`], with the disk space that you can spare |
//! | needs a known number of past commits, or all | [`Keep::Revisions`], [`Keep::All`] |
//!
//! # Where to look
//!
//! | task | see |
//! |---|---|
//! | get, put, iterate and delete rows | [`Rows`], [`RowsMut`] |
//! | choose the types of keys and values | [`Codec`] |
//! | run a transaction of any size, which cannot conflict | [`Db::update`], [`Db::try_update`], [`Txn::savepoint`] |
//! | run small transactions on many threads, or in async code | [`Db::transact`], [`Db::transact_async`] |
//! | write without reading | [`Batch`], [`Db::submit`] |
//! | read several maps consistently, or read the past | [`Db::snapshot`], [`Db::at`] |
//! | stream large values | [`BlobMap`] |
//! | let rows expire | [`RowsMut::put_until`], [`Db::lease`] |
//! | follow changes | [`Db::watch`], [`Map::change`] |
//! | get a database for a test or a cache | [`Db::in_memory`] |
//! | use plain keys of bytes, without a map | [`Db::get`], [`Db::put`], [`Db::range`] |
//!
//! Each write is on disk when it returns, unless you choose [`Options::sync_every`]. Reads see all writes that have returned, and do not
//! wait for a running transaction.
//!
//! The features `postcard` and `json` store your own structs. `sql` adds PostgreSQL's dialect, `serve` a server for etcd's clients, and
//! `cluster` replication; `sharding` ranged keyspaces and backup archives. In the repository, `docs/manual/library.md` is the manual, and `docs/manual/switch.md` shows the calls of redb,
//! sled and fjall beside these.

#[cfg(feature = "sharding")]
mod archive;
mod backup;
mod batch;
mod catalog;
#[cfg(feature = "sharding")]
mod cli;
#[cfg(feature = "cluster")]
mod cluster;
mod commands;
mod db;
mod driver;
mod entry;
mod error;
mod gate;
mod handle;
pub mod health;
mod held;
mod holder;
#[cfg(feature = "sharding")]
mod hosted;
#[cfg(feature = "json")]
mod json;
mod keys;
mod keyspaces;
mod known;
mod lease;
mod load;
mod map;
mod options;
mod pending;
mod plain;
mod proposal;
#[cfg(feature = "sharding")]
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
mod start;
mod stats;
mod stored;
mod stuck;
mod sync;
mod turns;
mod txn;
mod watch;

use flotilla_machine::wait;

pub use batch::Batch;
pub use bytes::Bytes;
pub use catalog::{KeyspaceInfo, KeyspaceKind};
#[cfg(feature = "sharding")]
#[doc(hidden)]
pub use cli::Datacenter;
#[cfg(feature = "cluster")]
pub use cluster::{Certificates, Cluster, Member};
pub use db::Db;
pub use entry::{Change, Changes, Entry};
pub use error::{Error, ErrorKind, Result};
#[doc(hidden)]
pub use flotilla_keyspace::txn::descriptor_key_of;
#[doc(inline)]
pub use flotilla_local::recovery::salvage::Loss;
pub use flotilla_proto::txn::traits;
#[doc(hidden)]
pub use handle::{is_descriptor, may_replace_descriptor};
#[cfg(feature = "json")]
pub use json::{Key, Table, TxnTable};
pub use keys::{KeyRange, Keys, prefix};
pub use lease::Lease;
#[cfg(feature = "json")]
pub use map::Json;
#[cfg(feature = "postcard")]
pub use map::Postcard;
pub use map::{
    Blob, BlobMap, Blobs, BlobsMut, Codec, Encode, Iter, KeyIter, Map, MapInfo, MapRange, Ordered,
    Rows, RowsMut, Tuple,
};
pub use options::{Keep, Options};
pub use pending::Pending;
#[cfg(feature = "sharding")]
pub use ranged::{Page, Ranged, RangedChanges, RangedTxn, RangedWatch, Savepoint, Spread};
#[cfg(feature = "serve")]
pub use serve::Server;
pub use snapshot::{Entries, Snapshot};
pub use stats::Stats;
pub use txn::{Txn, TxnEntries, TxnSavepoint};
pub use watch::{History, Watch};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
