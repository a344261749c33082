//! Ranged keyspaces of an open directory. The calling thread coordinates its transaction, as a server's thread does for a client.

mod layer;
mod txn;
mod watch;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_keyspace::ranged::RangedKeyspaces;
use flotilla_node::Ranges;
use flotilla_proto::v1 as pb;

use crate::keyspaces::cannot_create;
use crate::shared::Shared;
use crate::wait::block_on;
use crate::{Db, ErrorKind, Result};
pub use flotilla_proto::txn::{Page, Savepoint};
pub(crate) use layer::explain;
pub use txn::RangedTxn;
pub use watch::{RangedChanges, RangedWatch};

/// The way in which a new keyspace spreads its keys over ranges.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Spread {
    /// Evenly over so many ranges. Keys have no order then, and are scanned only as a whole.
    Hashed(u32),
    /// In their order: a further range begins at each of these keys, which ascend.
    Ordered(Vec<Bytes>),
}

/// A keyspace whose keys are spread over several Raft groups. Cheap to clone; it keeps the directory open.
#[derive(Clone)]
pub struct Ranged {
    shared: Arc<Shared>,
    name: String,
    is_hashed: bool,
}

impl fmt::Debug for Ranged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Ranged({})", self.name)
    }
}

impl Db {
    /// Opens a ranged keyspace, and creates it if there is none of that name; only then does `spread` count. From the first one on,
    /// versions without ranged keyspaces refuse the directory. [`Db::backup`] does not hold its keys.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// let db = flotilla::Db::open(dir.path())?;
    /// let jobs = db.ranged("jobs", flotilla::Spread::Hashed(4))?;
    /// jobs.transact(|txn| {
    ///     if txn.get("done/1")?.is_none() {
    ///         txn.put("todo/1", "sail");
    ///     }
    ///     Ok(())
    /// })?;
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) for a name or a spread that cannot be, and as for [`Db::put`].
    pub fn ranged(&self, name: &str, spread: Spread) -> Result<Ranged> {
        let shared = self.with_ranges()?;
        let ranges = ranges(&shared)?;
        let known = block_on(ranges.list("")).map_err(explain)?;
        let keyspace = match known.into_iter().find(|known| known.name == name) {
            Some(keyspace) => keyspace,
            None if shared.is_read_only => return Err(cannot_create(name)),
            None => {
                let mut request = pb::CreateRequest {
                    name: name.to_owned(),
                    ..pb::CreateRequest::default()
                };
                match spread {
                    Spread::Hashed(count) => (request.hashed, request.ranges) = (true, count),
                    Spread::Ordered(keys) => request.split_keys = keys,
                }
                block_on(ranges.create(request)).map_err(explain)?
            }
        };
        Ok(Ranged {
            shared,
            name: keyspace.name,
            is_hashed: keyspace.hashed,
        })
    }

    /// Drops a keyspace of [`Db::ranged`] with all its keys, and frees its name. Returns whether the keyspace existed.
    ///
    /// ```
    /// let db = flotilla::Db::temporary()?;
    /// db.ranged("jobs", flotilla::Spread::Hashed(1))?;
    /// assert!(db.drop_ranged("jobs")?);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Db::put`].
    pub fn drop_ranged(&self, name: &str) -> Result<bool> {
        self.shared().check_writable()?;
        let ranges = ranges(&*self.with_ranges()?)?;
        match block_on(ranges.drop_keyspace(name)).map_err(explain) {
            Err(error) if error.kind() == ErrorKind::Missing => Ok(false),
            dropped => dropped.map(|()| true),
        }
    }

    /// Whether a ranged keyspace is sharded by hash, and so can be scanned only as a whole.
    #[doc(hidden)]
    pub fn is_hashed(&self, name: &str) -> Result<bool> {
        let shared = self.with_ranges()?;
        let listed = block_on(ranges(&shared)?.list(name)).map_err(explain)?;
        Ok(listed.iter().any(|keyspace| keyspace.hashed))
    }
}

pub(crate) fn names(shared: &Shared) -> Result<Vec<String>> {
    let listed = block_on(ranges(shared)?.list("")).map_err(explain)?;
    Ok(listed.into_iter().map(|known| known.name).collect())
}

pub(crate) fn ranges(shared: &Shared) -> Result<Ranges> {
    shared.with_node(|node| Ok(node.ranges().clone()))
}
