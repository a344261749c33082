//! An open database.

use std::fmt;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use flotilla_keyspace::Error as Refusal;
use flotilla_keyspace::mvcc::{CommandResult, Store};
use flotilla_keyspace::watch::WatchHub;
use flotilla_keyspace::{LocalKeyspace, reply};
use flotilla_local::files::identity::Identity;
use flotilla_proto::command::command::Op;
use flotilla_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use flotilla_proto::etcdserverpb::{CompactionRequest, Compare, ResponseHeader};
use raft_log::GroupId;
use raft_log::vfs::{RealFs, Vfs};
use tempfile::TempDir;

use crate::batch::Batch;
use crate::entry::Entry;
use crate::keys::{KeyRange, Keys};
use crate::keyspaces::{DEFAULT, Keyspace, Keyspaces};
use crate::options::{Keep, Options};
use crate::pending::Pending;
use crate::proposal::{Proposal, Write};
use crate::shared::{Backend, Failing, Shared, Syncs};
use crate::snapshot::{Entries, Snapshot};
use crate::start::{open_alone, retention, settings, while_in_use};
use crate::stored::deleted;
use crate::wait::block_on;
use crate::{Error, ErrorKind, Result};

/// An open database: keys and values, both bytes, in the order of the keys.
///
/// Clone it as you like, and use it from all threads; writers share their waits for the disk. The directory is given back when the
/// last clone goes, or with [`Db::close`]. Calls block, and need no runtime; in async code use [`Db::submit`],
/// [`Db::transact_async`] and [`Watch::changed`](crate::Watch::changed), and leave long ranges to threads that may block.
/// No call may be made after a `fork`.
#[derive(Clone)]
pub struct Db {
    shared: Arc<Shared>,
    keyspace: Arc<Keyspace>,
    /// See [`Db::raw`].
    is_raw: bool,
}

impl fmt::Debug for Db {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Db")
            .field("dir", &self.shared.dir)
            .field("revision", &self.store().revision())
            .finish_non_exhaustive()
    }
}

/// Opening and closing.
impl Db {
    /// Opens a directory, and creates a database where there is none. One process at a time can have it open; others, in any
    /// language, can use it as clients of `Db::serve`.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// let db = flotilla::Db::open(dir.path().join("app.data"))?;
    /// assert_eq!(db.count(..)?, 0);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::InUse`] when somebody has it open, [`ErrorKind::Damaged`] when files are not as they were written,
    /// [`ErrorKind::NoSpace`] when the disk is too full for the first write to the log.
    pub fn open(dir: impl AsRef<Path>) -> Result<Self> {
        Self::options().open(dir)
    }

    /// Opens a directory in another way than [`Db::open`].
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// let missing = flotilla::Db::options().create(false).open(dir.path().join("app.data"));
    /// assert_eq!(missing.unwrap_err().kind(), flotilla::ErrorKind::Missing);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    pub fn options() -> Options {
        Options::default()
    }

    /// Opens an empty database in a new temporary directory, for tests. The directory is removed when the database is closed or its last
    /// handle is dropped, but not if the process is killed.
    ///
    /// ```
    /// let db = flotilla::Db::temporary()?;
    /// db.put("a", "1")?;
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Failed`] when the directory cannot be created, and as for [`Db::open`].
    pub fn temporary() -> Result<Self> {
        Self::options().open_temporary()
    }

    /// Opens an empty database that has no files, for tests and caches. Its data ends with its last handle.
    ///
    /// All calls work, except those of a cluster. Writes fail with [`ErrorKind::NoSpace`] once it takes half of the memory that the process
    /// may use; [`Options::open_in_memory`] can set a lower limit.
    ///
    /// ```
    /// let db = flotilla::Db::in_memory()?;
    /// db.put("a", "1")?;
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Failed`] when its threads cannot be started.
    pub fn in_memory() -> Result<Self> {
        Self::options().open_in_memory()
    }

    pub(crate) fn open_with(
        dir: &Path,
        options: Options,
        temporary: Option<TempDir>,
    ) -> Result<Self> {
        if options.read_only && options.has_peers() {
            let text = "a read-only database cannot be a member of a cluster: remove `Options::listen` and `Options::join`";
            return Err(Error::new(ErrorKind::Invalid, text));
        }
        if !options.sync_every.is_zero() && options.has_peers() {
            let text = "a member of a cluster must sync each write, because its peers rely on that: remove `Options::sync_every`";
            return Err(Error::new(ErrorKind::Invalid, text));
        }
        let vfs = (!options.in_memory).then(RealFs::new);
        let absolute = vfs
            .as_ref()
            .map_or(Ok(dir.to_owned()), |vfs| vfs.absolute(dir));
        let dir = absolute.map_err(|error| {
            let text = format!("cannot find {}: {error}", dir.display());
            Error::new(ErrorKind::Failed, text)
        })?;
        let identity = || {
            vfs.as_ref()
                .map_or(Ok(None), |vfs| Identity::read(vfs, &dir))
        };
        if (options.read_only || !options.create) && identity()?.is_none() {
            let text = format!(
                "{} contains no database, and the options do not allow creating one",
                dir.display()
            );
            return Err(Error::new(ErrorKind::Missing, text));
        }
        let keyspaces = Keyspaces::default();
        let failing = Failing::new(keyspaces.clone(), options.on_failure.clone());
        let syncs = Arc::<Syncs>::default();
        let name = identity()?.map(|identity| identity.name);
        #[cfg(feature = "cluster")]
        let is_new = name.is_none();
        let config = settings(&dir, name, &options);
        let finish = |backend: Backend| {
            let keyspace = keyspaces.add(DEFAULT, backend.default_keyspace());
            let shared = Arc::new(Shared::new(
                backend,
                temporary,
                &options,
                failing.clone(),
                Arc::clone(&syncs),
            ));
            Self {
                shared,
                keyspace,
                is_raw: false,
            }
        };
        #[cfg(feature = "cluster")]
        if options.has_peers() {
            return crate::cluster::open_member(
                (config, is_new),
                &options,
                (&failing, &syncs),
                finish,
            );
        }
        let db = finish(while_in_use(options.wait_for_lock, || {
            open_alone(&config, &failing, &syncs)
        })?);
        // The library's tests run on both drivers.
        #[cfg(feature = "hosted-tests")]
        if std::env::var_os("FLOTILLA_TEST_HOSTED").is_some() {
            db.shared.with_node(|_| Ok(()))?;
        }
        db.expire_overdue_keys();
        Ok(db)
    }

    /// Another database in the same directory, with keys and revisions of its own, created when it is not there. All of them share
    /// the log and the waits for the disk; no write changes two of them together.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let db = flotilla::Db::open(dir.path())?;
    /// db.keyspace("staging")?.put("a", "1")?;
    /// assert_eq!(db.get("a")?, None);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] for a name that is none: letters `a` to `z`, digits and `-`, at most 63 of them; and for the name of a
    /// Consul datacenter. [`ErrorKind::Missing`] when a read-only database has no such keyspace.
    pub fn keyspace(&self, name: &str) -> Result<Self> {
        let keyspaces = self.shared.keyspaces();
        let keyspace = match keyspaces.get(name) {
            Some(keyspace) => keyspace,
            None => keyspaces.open(&self.shared, name)?,
        };
        let db = self.with_keyspace(keyspace);
        db.expire_overdue_keys();
        Ok(db)
    }

    /// A handle whose calls on plain keys also reach the stored keys of maps, below `.m/`. So do its snapshots, transactions, watches and
    /// keyspaces. Use it to copy or watch a whole database; its writes do not check the types of maps.
    ///
    /// ```
    /// let db = flotilla::Db::in_memory()?;
    /// db.map(<flotilla::Map>::new("boats"))?.put("Anna", "4")?;
    /// assert_eq!(db.get(".m/boats/Anna")?, None);
    /// assert_eq!(db.raw().get(".m/boats/Anna")?, Some("4".into()));
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    #[must_use]
    pub fn raw(&self) -> Self {
        Self {
            is_raw: true,
            ..self.clone()
        }
    }

    /// Closes the directory for all clones, and says whether that went well. What was acknowledged is on disk in any case; with
    /// [`Options::sync_every`], only if this succeeds.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let db = flotilla::Db::open(dir.path())?;
    /// let clone = db.clone();
    /// db.close()?;
    /// assert_eq!(clone.get("a").unwrap_err().kind(), flotilla::ErrorKind::Closed);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// Of the disk.
    pub fn close(self) -> Result<()> {
        self.shared.close()
    }
}

/// Reads of plain keys, which leave out maps. [`Snapshot`] and [`Txn`](crate::Txn) have the same.
impl Db {
    /// The value of a key.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let db = flotilla::Db::open(dir.path())?;
    /// db.put("a", "1")?;
    /// assert_eq!(db.get("a")?, Some("1".into()));
    /// assert_eq!(db.get("b")?, None);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// Of the disk; and when the database is closed.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        match self.guards(key.as_ref()) {
            true => Ok(self.entry(key)?.map(|entry| entry.value)),
            false => self.stored_value(key.as_ref()),
        }
    }

    /// A key with its value, and where both come from.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let db = flotilla::Db::open(dir.path())?;
    /// let (first, second) = (db.put("a", "1")?, db.put("a", "2")?);
    /// let entry = db.entry("a")?.expect("it was written");
    /// assert_eq!((entry.created, entry.changed, entry.version), (first, second, 2));
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Db::get`].
    pub fn entry(&self, key: impl AsRef<[u8]>) -> Result<Option<Entry>> {
        let key = key.as_ref();
        match self.guards(key) {
            true => self.snapshot_of(&Keys::one(key))?.entry(key),
            false => self.stored_entry(key),
        }
    }

    /// The keys of a range in their order, or backwards with [`Iterator::rev`]: all as of this moment, whatever is written
    /// meanwhile.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// let db = flotilla::Db::open(dir.path())?;
    /// db.put("a", "1")?;
    /// db.put("b", "2")?;
    /// let last = db.range(..).next_back().expect("there are two")?;
    /// assert_eq!((last.key, last.value), ("b".into(), "2".into()));
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    pub fn range(&self, keys: impl KeyRange) -> Entries {
        let keys = keys.keys();
        match self.snapshot_of(&keys) {
            Ok(snapshot) => snapshot.range(keys),
            Err(error) => Entries::failed(error),
        }
    }

    /// Shows the keys of a range and their values to `see`, in order, until it breaks. It copies nothing, so it is faster than
    /// [`Db::range`]. `see` may use the database; the scan does not see what it writes.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let db = flotilla::Db::open(dir.path())?;
    /// use std::ops::ControlFlow;
    /// db.put("log/1", "started")?;
    /// db.put("log/2", "done")?;
    /// let mut bytes = 0;
    /// db.scan(flotilla::prefix("log/"), |_key, value| {
    ///     bytes += value.len();
    ///     ControlFlow::Continue(())
    /// })?;
    /// assert_eq!(bytes, 11);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Db::get`].
    pub fn scan(
        &self,
        keys: impl KeyRange,
        see: impl FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<()> {
        let keys = keys.keys();
        self.snapshot_of(&keys)?.scan(keys, see)
    }

    /// How many keys a range has.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let db = flotilla::Db::open(dir.path())?;
    /// db.put("todo/1", "sail")?;
    /// db.put("done/1", "row")?;
    /// assert_eq!(db.count(flotilla::prefix("todo/"))?, 1);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Db::get`].
    pub fn count(&self, keys: impl KeyRange) -> Result<u64> {
        let keys = keys.keys();
        self.snapshot_of(&keys)?.count(keys)
    }

    /// All keys as they are now, for as long as this is held.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let db = flotilla::Db::open(dir.path())?;
    /// let revision = db.put("a", "1")?;
    /// let before = db.snapshot()?;
    /// db.delete("a")?;
    /// assert_eq!((before.revision(), before.count(..)?), (revision, 1));
    /// assert_eq!(before.get("a")?, Some("1".into()));
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Db::get`].
    pub fn snapshot(&self) -> Result<Snapshot> {
        self.fresh()?;
        self.local_snapshot()
    }

    /// All keys as they were at a revision, also those whose deadline has passed since. It needs [`Options::history`].
    ///
    /// ```
    /// let db = flotilla::Db::options().history(flotilla::Keep::All).open_temporary()?;
    /// let first = db.put("a", "1")?;
    /// db.put("a", "2")?;
    /// assert_eq!(db.at(first)?.get("a")?, Some("1".into()));
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Compacted`] when that history was removed, [`ErrorKind::Invalid`] for a revision that does not exist yet.
    pub fn at(&self, revision: i64) -> Result<Snapshot> {
        self.fresh()?;
        let view = self.store().snapshot(Some(revision))?;
        Ok(Snapshot::new(self, view))
    }
}

/// Writes. Each is on disk when it returns, unless [`Options::sync_every`] is set.
impl Db {
    /// Writes a key. Gives the revision that this made.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let db = flotilla::Db::open(dir.path())?;
    /// let revision = db.put("a", "1")?;
    /// assert_eq!(db.put("b", [1, 2, 3])?, revision + 1);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::NoSpace`] while the disk is full; nothing was written then. Only after [`ErrorKind::OutcomeUnknown`] it is not
    /// known whether the write happened. [`ErrorKind::Invalid`] for a key below `.m/`, where maps are stored.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<i64> {
        self.check_put(key.as_ref())?;
        let write = Write::new(key.as_ref(), Some((value.as_ref(), 0)));
        self.check_size(write.operand.len())?;
        self.execute(&Proposal::single(write)?).map(revision)
    }

    /// Deletes a key. Says whether there was one.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let db = flotilla::Db::open(dir.path())?;
    /// db.put("a", "1")?;
    /// assert!(db.delete("a")?);
    /// assert!(!db.delete("a")?);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Db::put`].
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        let key = key.as_ref();
        let proposal = Proposal::single(Write::new(key, None))?;
        if self.guards(key) || self.has_overdue_keys() {
            return self.swap_in_txn(key, &|old| old.is_some(), None);
        }
        Ok(deleted(self.execute(&proposal)?) > 0)
    }

    /// Deletes the keys of a range, but no map. Says how many there were.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let db = flotilla::Db::open(dir.path())?;
    /// for key in ["a", "b", "c"] {
    ///     db.put(key, "")?;
    /// }
    /// assert_eq!(db.delete_range("a".."c")?, 2);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Db::put`].
    pub fn delete_range(&self, keys: impl KeyRange) -> Result<u64> {
        self.delete_keys(keys.keys().with_maps_if(self.is_raw))
    }

    /// Makes several changes together. Gives the revision that they made.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let db = flotilla::Db::open(dir.path())?;
    /// db.put("todo/1", "sail")?;
    /// let mut batch = flotilla::Batch::new();
    /// batch.delete("todo/1").put("done/1", "sail");
    /// db.write(batch)?;
    /// assert_eq!(db.get("todo/1")?, None);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Db::put`]; [`ErrorKind::TooLarge`] for more than [`Options::batch_bytes_max`].
    pub fn write(&self, batch: Batch) -> Result<i64> {
        loop {
            let Some(proposal) = batch.to_proposal(self, true)? else {
                self.shared.check()?;
                return Ok(self.store().revision());
            };
            match self.execute(&proposal) {
                Err(error) if error.kind() == ErrorKind::Conflict => batch.check_maps(self)?,
                result => return result.map(revision),
            }
        }
    }

    /// As [`Db::write`], and does not wait: many writes of one thread can be under way, and share the waits for the disk. They
    /// happen in the order of the calls; after a crash those that happened are the first ones. Where another member leads, only writes
    /// that share a key keep their order.
    ///
    /// With 16 MiB or 16,384 writes under way the next one gives [`ErrorKind::Busy`], and has not happened; later ones may.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// let db = flotilla::Db::open(dir.path())?;
    /// let mut under_way = Vec::new();
    /// for n in 0..100 {
    ///     let mut batch = flotilla::Batch::new();
    ///     batch.put(format!("line/{n:04}"), "text");
    ///     under_way.push(db.submit(batch));
    /// }
    /// for write in under_way {
    ///     write.wait()?; // or `write.await?`
    /// }
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    pub fn submit(&self, batch: Batch) -> Pending<i64> {
        let known = |result| Pending::known(Arc::clone(&self.shared), result);
        let submit = || {
            self.shared.check()?;
            match batch.to_proposal(self, false)? {
                Some(proposal) => self
                    .propose((&proposal, Some(&batch)), revision)
                    .map(Pending::of_batch),
                None => Ok(known(Ok(self.store().revision()))),
            }
        };
        submit().unwrap_or_else(|error| known(Err(error)))
    }

    /// Writes a key if its value is `old`; none stands for no key, before and after. Says whether it was.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// let db = flotilla::Db::open(dir.path())?;
    /// assert!(db.compare_and_swap("leader", None, Some(b"me"))?);
    /// assert!(!db.compare_and_swap("leader", None, Some(b"you"))?);
    /// assert!(db.compare_and_swap("leader", Some(b"me"), None)?);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Db::put`].
    pub fn compare_and_swap(
        &self,
        key: impl AsRef<[u8]>,
        old: Option<&[u8]>,
        new: Option<&[u8]>,
    ) -> Result<bool> {
        let key = key.as_ref();
        let write = Write::new(key, new.map(|value| (value, 0)));
        self.check_size(write.operand.len() + old.map_or(0, <[u8]>::len))?;
        write.check()?;
        new.map_or(Ok(()), |_| self.check_put(key))?;
        if self.guards(key) || self.has_overdue_keys() {
            return self.swap_in_txn(key, &|found| found == old, new);
        }
        let (target, union) = match old {
            Some(value) => (
                CompareTarget::Value,
                TargetUnion::Value(Bytes::copy_from_slice(value)),
            ),
            None => (CompareTarget::Create, TargetUnion::CreateRevision(0)),
        };
        let compare = Compare {
            result: CompareResult::Equal.into(),
            target: target.into(),
            key: Bytes::copy_from_slice(key),
            target_union: Some(union),
            ..Compare::default()
        };
        let txn = Proposal::txn(&[compare], &[write])?;
        self.commit(&txn).map(|revision| revision.is_some())
    }

    /// Removes the history before a revision: [`Db::at`] and watches cannot go back behind it any more.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let db = flotilla::Db::open(dir.path())?;
    /// let (first, second) = (db.put("a", "1")?, db.put("a", "2")?);
    /// db.compact(second)?;
    /// assert_eq!(db.at(first).unwrap_err().kind(), flotilla::ErrorKind::Compacted);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Compacted`] when it was removed before, except under [`Keep::None`]; and as for [`Db::put`].
    pub fn compact(&self, before: i64) -> Result<()> {
        let request = CompactionRequest {
            revision: before,
            physical: false,
        };
        match self.run(Op::Compact(request)) {
            // The database compacts each revision by itself, perhaps before the caller can.
            Err(error) if error.kind() == ErrorKind::Compacted && self.keeps_no_history() => Ok(()),
            result => result.map(drop),
        }
    }
}

/// The ground for other modules.
impl Db {
    pub(crate) fn store(&self) -> &Arc<Store> {
        &self.keyspace.store
    }

    pub(crate) fn hub(&self) -> &Arc<WatchHub> {
        &self.keyspace.hub
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    pub(crate) fn keyspace_parts(&self) -> &Keyspace {
        &self.keyspace
    }

    pub(crate) fn is_raw(&self) -> bool {
        self.is_raw
    }

    /// The same database with its first keyspace, which knows the members.
    pub(crate) fn first(&self) -> Self {
        self.with_keyspace(self.shared.keyspaces().first())
    }

    pub(crate) fn with_keyspace(&self, keyspace: Arc<Keyspace>) -> Self {
        Self {
            keyspace,
            ..self.clone()
        }
    }

    pub(crate) fn keeps_no_history(&self) -> bool {
        self.store().retention() == retention(Keep::None)
    }

    /// Asks the keyspace as a front end does, also where another member leads.
    pub(crate) fn ask<T, F: Future<Output = std::result::Result<T, Refusal>>>(
        &self,
        ask: impl FnOnce(LocalKeyspace) -> F,
    ) -> Result<T> {
        let answer = block_on(ask(self.keyspace.as_root()));
        answer.map_err(|error| match error {
            Refusal::Group(error) => self.shared.explain(error),
            error => error.into(),
        })
    }

    /// Precedes every read: catches up, and fails if the local state is known to be wrong.
    pub(crate) fn fresh(&self) -> Result<()> {
        self.catch_up()?;
        self.keyspace.check_sound()
    }

    /// Waits until local state holds all that was acknowledged before this call.
    pub(crate) fn catch_up(&self) -> Result<()> {
        self.shared.check()?;
        if self.keyspace.is_fresh() {
            return Ok(());
        }
        let (sender, receiver) = mpsc::channel();
        let reply = Box::new(move |done| drop(sender.send(done)));
        self.keyspace.replica().read_barrier(reply);
        match receiver.recv() {
            Ok(done) => done.map_err(|error| self.shared.explain(error)),
            Err(_) => Err(self.shared.explain(flotilla_machine::HostError::Stopped)),
        }
    }

    /// Completes when the local state of a group holds all that was acknowledged before this call.
    pub(crate) async fn read_barrier(&self, group: GroupId) -> Result<()> {
        let (sender, answer) = reply::channel();
        let reply = Box::new(move |done| sender.send(done));
        match group == self.keyspace.group {
            true => self.keyspace.replica().read_barrier(reply),
            false => (self.shared).with_backend(|backend| {
                backend.read_barrier(group, reply);
                Ok(())
            })?,
        }
        let done = answer
            .await
            .unwrap_or(Err(flotilla_machine::HostError::Stopped));
        done.map_err(|error| self.shared.explain(error))
    }

    pub(crate) fn syncs(&self) -> (u64, Duration) {
        let syncs = &self.shared.syncs;
        let longest = syncs.longest_us.load(Ordering::Relaxed);
        let count = syncs.count.load(Ordering::Relaxed);
        (count, Duration::from_micros(longest))
    }
}

/// The revision that a command made.
pub(crate) fn revision(result: CommandResult) -> i64 {
    let header: Option<ResponseHeader> = match result {
        CommandResult::Put(response) => response.header,
        CommandResult::DeleteRange(response) => response.header,
        CommandResult::Txn(response) => response.header,
        _ => None,
    };
    header.map_or(0, |header| header.revision)
}

/// The revision of a transaction; none when a compare did not hold.
pub(crate) fn committed(result: CommandResult) -> Option<i64> {
    match result {
        CommandResult::Txn(response) if response.succeeded => {
            Some(response.header.map_or(0, |header| header.revision))
        }
        _ => None,
    }
}
