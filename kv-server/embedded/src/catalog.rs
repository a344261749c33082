//! Lists and drops the keyspaces of a directory.
//!
//! No command removes the Raft group of an etcd keyspace. Dropping one removes its keys, leases and history, and the list omits a keyspace in
//! that state.

use std::ops::ControlFlow;

use flotilla_keyspace::mvcc::{Store, group_of};
use flotilla_proto::command::KeyspaceKind as Registered;
use flotilla_proto::command::command::Op;
use flotilla_proto::etcdserverpb::LeaseRevokeRequest;
use raft_log::sort::ColdSort;

use crate::keyspaces::DEFAULT;
use crate::wait::block_on;
use crate::{Db, Error, ErrorKind, KeyRange, Result};

/// The kind of a keyspace, which decides how it is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum KeyspaceKind {
    /// Keys with revisions, watches and leases. [`Db::keyspace`] opens it.
    Etcd,
    /// A Consul datacenter. Only a server reads and writes it.
    Consul,
    /// Keys that are sharded over several Raft groups. [`Db::ranged`] opens it.
    Ranged,
}

/// An item of [`Db::keyspaces`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct KeyspaceInfo {
    /// Its name. The keyspace that [`Db::open`] returns is called `default`.
    pub name: String,
    /// Its kind.
    pub kind: KeyspaceKind,
}

impl Db {
    /// Lists the keyspaces of all kinds, sorted by name. It omits a named etcd keyspace that has no keys, no leases and
    /// no history, as after [`Db::drop_keyspace`].
    ///
    /// ```
    /// let db = flotilla::Db::temporary()?;
    /// db.keyspace("staging")?;
    /// let names: Vec<_> = db.keyspaces()?.into_iter().map(|keyspace| keyspace.name).collect();
    /// assert_eq!(names, ["default", "staging"]);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Db::get`].
    pub fn keyspaces(&self) -> Result<Vec<KeyspaceInfo>> {
        self.list_keyspaces(false)
    }

    /// As [`Db::keyspaces`], with every keyspace that a server can serve. An empty one may look dropped and still be in use.
    #[doc(hidden)]
    pub fn all_keyspaces(&self) -> Result<Vec<KeyspaceInfo>> {
        self.list_keyspaces(true)
    }

    fn list_keyspaces(&self, includes_dropped: bool) -> Result<Vec<KeyspaceInfo>> {
        let first = self.first();
        first.fresh()?;
        let shared = self.shared();
        // Only a node has ranged keyspaces, or keyspaces that another member has created.
        #[cfg(feature = "sharding")]
        let has_node = shared.host.get().is_some() && self.with_ranges().map(|_| true)?;
        let mut all = Vec::new();
        let mut add = |name: &str, kind| {
            let name = name.to_owned();
            all.push(KeyspaceInfo { name, kind });
        };
        add(DEFAULT, KeyspaceKind::Etcd);
        for (name, known) in first.store().keyspaces().iter() {
            match known.kind() {
                Registered::Etcd if includes_dropped => add(name, KeyspaceKind::Etcd),
                Registered::Etcd => {
                    let group = group_of(known);
                    if let Some(store) =
                        shared.with_backend(|backend| Ok(backend.store_of(group)))?
                    {
                        block_on(self.read_barrier(group))?;
                        if is_dropped(&store)? {
                            continue;
                        }
                    }
                    add(name, KeyspaceKind::Etcd);
                }
                Registered::Consul => add(name, KeyspaceKind::Consul),
                Registered::Map => {}
            }
        }
        #[cfg(feature = "sharding")]
        if has_node {
            (crate::ranged::names(shared)?.iter()).for_each(|name| add(name, KeyspaceKind::Ranged));
        }
        all.cold_sort();
        Ok(all)
    }

    /// Drops a keyspace of [`Db::keyspace`]: deletes all keys atomically, then revokes its leases and compacts its whole history. Returns
    /// whether [`Db::keyspaces`] listed it. After a crash or an error, call it again.
    ///
    /// A compaction keeps the changes of its own revision. So that the names of the keys are not among them, this call finally puts and
    /// deletes the key `flotilla.dropped`. Watchers see that.
    ///
    /// It works on a full disk and under the NOSPACE alarm. If the disk has no room to delete all keys at once, it deletes them in parts.
    /// If the final put is still refused, the names of the last part stay in the history until you call it again.
    ///
    /// The name stays reserved for an etcd keyspace, and keeps its revision number, users and roles. Handles of the keyspace stay valid, and
    /// the next write through any of them makes it appear in [`Db::keyspaces`] again.
    ///
    /// ```
    /// let db = flotilla::Db::temporary()?;
    /// db.keyspace("staging")?.put("a", "1")?;
    /// assert!(db.drop_keyspace("staging")?);
    /// assert_eq!(db.keyspaces()?.len(), 1);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] for `default` and for a keyspace of another kind; and as for [`Db::put`].
    pub fn drop_keyspace(&self, name: &str) -> Result<bool> {
        self.shared().check_writable()?;
        // The lists have an etcd keyspace before a ranged one of the same name.
        let find = |all: Vec<KeyspaceInfo>| all.into_iter().find(|one| one.name == name);
        let listed = find(self.keyspaces()?);
        let was_listed = listed.is_some();
        // An interrupted drop may have left the names of the keys in a keyspace that is no longer listed.
        let refusal = match listed.or(find(self.all_keyspaces()?)).map(|one| one.kind) {
            None => return Ok(false),
            Some(KeyspaceKind::Etcd) if name != DEFAULT => None,
            Some(KeyspaceKind::Etcd) => Some("the default keyspace; use `raw().delete_range(..)`"),
            Some(KeyspaceKind::Consul) => Some("a Consul datacenter"),
            Some(KeyspaceKind::Ranged) => Some("a ranged keyspace; use `drop_ranged`"),
        };
        if let Some(what) = refusal {
            let text = format!("cannot drop {name:?}, which is {what}");
            return Err(Error::new(ErrorKind::Invalid, text));
        }
        let keyspace = self.raw().keyspace(name)?;
        keyspace.delete_all()?;
        let rest = keyspace.forget_leases_and_history();
        rest.map_err(|error| error.after("the keys were deleted, but not their history"))?;
        Ok(was_listed)
    }

    /// Deletes all keys at once, or else in parts that fit on the disk.
    fn delete_all(&self) -> Result<()> {
        match self.delete_stored(&[(..).keys()]) {
            Err(error) if error.kind() == ErrorKind::NoSpace => {}
            deleted => return deleted.map(drop),
        }
        let mut part = (self.count(..)? / 2).max(1);
        let mut delete_part = || -> Result<bool> {
            self.compact_all()?;
            let (mut left, mut last) = (part, Vec::new());
            self.scan(.., |key, _| {
                key.clone_into(&mut last);
                left -= 1;
                match left {
                    0 => ControlFlow::Break(()),
                    _ => ControlFlow::Continue(()),
                }
            })?;
            match self.delete_range(..=&last[..]) {
                Err(error) if error.kind() == ErrorKind::NoSpace && part > 1 => part /= 2,
                Err(error) => return Err(error),
                Ok(_) if left > 0 => return Ok(false),
                // The compaction makes room for more.
                Ok(_) => part += part.div_ceil(2),
            }
            Ok(true)
        };
        while delete_part().map_err(|error| error.after("some keys may have been deleted"))? {}
        Ok(())
    }

    fn forget_leases_and_history(&self) -> Result<()> {
        self.catch_up()?;
        for lease in self.store().leases() {
            match self.run(Op::LeaseRevoke(LeaseRevokeRequest { id: lease.id })) {
                Err(error) if error.kind() != ErrorKind::LeaseGone => return Err(error),
                _ => {}
            }
        }
        // This frees the values, in case the quota or the disk would refuse the put.
        self.compact_all()?;
        let kept = match self.history(.., self.store().revision()).next() {
            Some(Err(error)) if error.kind() == ErrorKind::Compacted => None,
            kept => kept.transpose()?,
        };
        let mut kept = kept.iter().flat_map(|revision| &revision.changes);
        if kept.any(|change| change.key() != DROPPED) {
            let put = || unless_full(self.put(DROPPED, ""));
            if put()? || (unless_full(self.shrink())? && put()?) {
                self.delete(DROPPED)?;
                self.compact_all()?;
            } else {
                tracing::warn!(
                    "the history of a dropped keyspace keeps the names of its last keys; drop it again once writes are accepted"
                );
            }
        }
        Ok(())
    }

    fn compact_all(&self) -> Result<()> {
        self.catch_up()?;
        match self.compact(self.store().revision()) {
            Err(error) if error.kind() != ErrorKind::Compacted => Err(error),
            _ => Ok(()),
        }
    }
}

/// The last key of a dropped keyspace; see [`Db::drop_keyspace`].
const DROPPED: &str = "flotilla.dropped";

/// Whether a call has succeeded. The lack of space is no error.
fn unless_full<T>(result: Result<T>) -> Result<bool> {
    match result {
        Err(error) if error.kind() == ErrorKind::NoSpace => Ok(false),
        result => result.map(|_| true),
    }
}

fn is_dropped(store: &Store) -> Result<bool> {
    let now = store.snapshot(None)?;
    let is_empty = now.range(&[], None).next().is_none() && store.leases().is_empty();
    Ok(is_empty && store.compact_revision() >= now.revision())
}
