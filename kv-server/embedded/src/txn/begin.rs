//! The calls that start and run transactions.

use std::sync::mpsc::{RecvTimeoutError, channel};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use super::Txn;
use super::exclusive::{Exclusive, Scope, locked, now};
use crate::holder::Held;
use crate::room::{PAUSE, PAUSES_MAX, sleep};
use crate::turns::Turns;
use crate::{Db, Error, ErrorKind, Result};

/// How often a transaction is tried.
const TRIES: usize = 16;
/// After so many conflicts, `transact` makes other writers wait.
const OPTIMISTIC_TRIES: usize = 4;
/// The same for async transactions. They do not take turns, because without a timer one that awaits another could wait for ever. So of N
/// that conflict with each other, the last one needs N attempts.
const ASYNC_TRIES: usize = 1_024;

impl Db {
    /// Runs a write transaction of any size, once. All of its writes happen together when `run` returns `Ok`, and none after an error or a
    /// panic.
    ///
    /// It cannot conflict, because other writers of the keyspace wait meanwhile; readers do not. So `run` must write only through its
    /// transaction, and must not wait for a thread that writes. Many threads with small writes are faster with [`Db::transact`] or
    /// [`Db::write`], which share their disk syncs.
    ///
    /// Writes beyond 4 MiB move to disk, so the transaction needs little memory, and free disk space of about four times its size
    /// plus 100 bytes for each row.
    ///
    /// ```
    /// use flotilla::{Db, Map};
    /// const SEATS: Map<String, u32> = Map::new("seats");
    ///
    /// let db = Db::in_memory()?;
    /// db.update(|txn| {
    ///     let seats = txn.map(SEATS)?;
    ///     let free = seats.get("Anna")?.unwrap_or(4);
    ///     seats.put("Anna", free - 1)
    /// })?;
    /// assert_eq!(db.map(SEATS)?.get("Anna")?, Some(3));
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// Those of `run`; [`ErrorKind::NoSpace`] if it does not fit on the disk or into the quota; and as for [`Db::put`]. In a cluster,
    /// [`ErrorKind::Conflict`] if the other members cannot reach this one for ten seconds.
    pub fn update<T>(&self, run: impl FnOnce(&mut Txn) -> Result<T>) -> Result<T> {
        self.try_update(run)
    }

    /// As [`Db::update`], with your own error type.
    ///
    /// ```
    /// #[derive(Debug)]
    /// enum Booking {
    ///     SoldOut,
    ///     Storage(flotilla::Error),
    /// }
    /// impl From<flotilla::Error> for Booking {
    ///     fn from(error: flotilla::Error) -> Self {
    ///         Self::Storage(error)
    ///     }
    /// }
    ///
    /// let db = flotilla::Db::in_memory()?;
    /// let booked = db.try_update(|txn| txn.get("seat")?.ok_or(Booking::SoldOut));
    /// assert!(matches!(booked, Err(Booking::SoldOut)));
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Db::update`].
    pub fn try_update<T, E: From<Error>>(
        &self,
        run: impl FnOnce(&mut Txn) -> std::result::Result<T, E>,
    ) -> std::result::Result<T, E> {
        let (mut txn, _scope) = (self.begin_locked()?, Scope::enter(self, None));
        let value = run(&mut txn)?;
        txn.commit()?;
        Ok(value)
    }

    /// Begins a transaction like that of [`Db::update`], which you commit yourself. Dropping it writes nothing.
    ///
    /// All other writes of the keyspace wait until it ends, as long as the program uses it. Once it has been idle for two seconds, a
    /// blocking write on the thread that used it last fails with [`ErrorKind::Invalid`]. Other writes fail with [`ErrorKind::Busy`]
    /// after a minute, or after ten seconds if a task on that thread awaits them.
    ///
    /// ```
    /// let db = flotilla::Db::in_memory()?;
    /// let mut txn = db.begin_exclusive()?;
    /// txn.put("a", "1");
    /// txn.commit()?;
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Db::update`].
    #[doc(alias = "begin_write")]
    pub fn begin_exclusive(&self) -> Result<Txn> {
        let (mut txn, holder) = (self.begin_locked()?, &self.keyspace_parts().holder);
        holder.note_call();
        txn.held = Some(Held(Arc::clone(holder)));
        Ok(txn)
    }

    fn begin_locked(&self) -> Result<Txn> {
        self.shared().check_writable()?;
        let lock = Arc::new(Mutex::new(Some(Exclusive::take(self, true)?)));
        // The transaction may need the space that the engine is giving back.
        for _ in (0..PAUSES_MAX).take_while(|_| self.store().would_pin_garbage()) {
            self.shared().check()?;
            sleep(PAUSE);
        }
        Ok(Txn::new(self, self.snapshot()?, Some(lock), true))
    }

    /// Runs a transaction beside other writers, and again when something that it read was changed meanwhile. What `run` does beside it may
    /// thus happen more than once. An error that `run` returns ends the transaction, and nothing is written.
    ///
    /// After four conflicts it makes other writers wait, as [`Db::update`] does, so a long transaction finishes too. Its writes must fit
    /// into [`Options::batch_bytes_max`](crate::Options::batch_bytes_max).
    ///
    /// ```
    /// let db = flotilla::Db::in_memory()?;
    /// db.put("todo/1", "sail")?;
    /// db.transact(|txn| {
    ///     if let Some(job) = txn.get("todo/1")? {
    ///         txn.put("done/1", job);
    ///         txn.delete("todo/1");
    ///     }
    ///     Ok(())
    /// })?;
    /// assert_eq!(db.get("done/1")?.as_deref(), Some(&b"sail"[..]));
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// Those of `run`, and as for [`Txn::commit`]. [`ErrorKind::Conflict`] after 16 tries, if `run` itself makes or awaits other writes.
    pub fn transact<T>(&self, run: impl FnMut(&mut Txn) -> Result<T>) -> Result<T> {
        self.try_transact(run)
    }

    /// As [`Db::transact`], with your own error type.
    ///
    /// ```
    /// let db = flotilla::Db::in_memory()?;
    /// db.put("visits", "41")?;
    /// db.try_transact(|txn| {
    ///     let visits: u32 = std::str::from_utf8(&txn.get("visits")?.unwrap_or_default())?.parse()?;
    ///     txn.put("visits", (visits + 1).to_string());
    ///     Ok::<(), Box<dyn std::error::Error>>(())
    /// })?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Db::transact`].
    pub fn try_transact<T, E: From<Error>>(
        &self,
        mut run: impl FnMut(&mut Txn) -> std::result::Result<T, E>,
    ) -> std::result::Result<T, E> {
        let mut outcome = None;
        let committed = self.attempts(&mut |txn| outcome.insert(run(txn)).is_ok());
        committed?;
        outcome.expect("it has run")
    }

    /// Runs `run` until its transaction commits, or it returns false.
    fn attempts(&self, run: &mut dyn FnMut(&mut Txn) -> bool) -> Result<()> {
        let (mut tries, mut longest, mut has_yielded) = (0, Duration::ZERO, false);
        until_committed(&self.keyspace_parts().turns, || {
            tries += 1;
            if tries > OPTIMISTIC_TRIES && !has_yielded {
                return self.attempt_locked(
                    run,
                    10 * longest + Duration::from_secs(1),
                    &mut has_yielded,
                );
            }
            // Most transactions succeed at once, and need no clock.
            let (started, mut txn) = ((tries > 1).then(now), self.begin()?);
            let wants_commit = run(&mut txn);
            longest = longest.max(started.map_or(longest, |started| started.elapsed()));
            Ok(if wants_commit {
                txn.commit().map(drop)
            } else {
                Ok(())
            })
        })
    }

    /// An attempt that holds the write lock. Programs may rely on other writes during `run`, so the lock yields to a write of this thread,
    /// and after `patience`. The attempt therefore tracks its reads all the same.
    #[cold]
    fn attempt_locked(
        &self,
        run: &mut dyn FnMut(&mut Txn) -> bool,
        patience: Duration,
        has_yielded: &mut bool,
    ) -> Result<Result<()>> {
        let logs = !self.keyspace_parts().is_alone();
        let lock = Arc::new(Mutex::new(Some(Exclusive::take(self, logs)?)));
        let mut txn = Txn::new(self, self.snapshot()?, Some(Arc::clone(&lock)), false);
        let wants_commit = thread::scope(|threads| {
            let ((_running, ended), lock) = (channel::<()>(), &lock);
            let timer = thread::Builder::new().name("txn-timer".to_owned());
            let timer = timer.spawn_scoped(threads, move || {
                if ended.recv_timeout(patience) == Err(RecvTimeoutError::Timeout) {
                    locked(lock).take();
                }
            });
            locked(lock).take_if(|_| timer.is_err());
            let _scope = Scope::enter(self, Some(lock));
            run(&mut txn)
        });
        *has_yielded = locked(&lock).is_none();
        Ok(if wants_commit {
            txn.commit().map(drop)
        } else {
            Ok(())
        })
    }

    /// Begins a transaction that the caller commits. [`Db::transact`] tries again by itself.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let db = flotilla::Db::open(dir.path())?;
    /// let mut txn = db.begin()?;
    /// assert_eq!(txn.get("owner")?, None);
    /// txn.put("owner", "me");
    /// db.put("owner", "you")?;
    /// assert_eq!(txn.commit().unwrap_err().kind(), flotilla::ErrorKind::Conflict);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Db::get`].
    pub fn begin(&self) -> Result<Txn> {
        Ok(Txn::new(self, self.snapshot()?, None, false))
    }

    /// As [`Db::transact`], for async code on any runtime. No thread blocks for a disk sync or for another member, and `run` may await.
    /// The transaction's reads are ordinary local reads, which can block on a disk read.
    ///
    /// In a task that is spawned, write `async move |txn|` and give the closure clones. The compiler cannot prove that the future is `Send`
    /// if the closure borrows its surroundings.
    ///
    /// If the future is dropped during its commit, the transaction is applied completely or not at all.
    ///
    /// ```
    /// # futures_lite::future::block_on(async {
    /// let db = flotilla::Db::temporary()?;
    /// let is_mine = db.transact_async(async |txn| {
    ///     let is_free = txn.get("owner")?.is_none();
    ///     if is_free {
    ///         txn.put("owner", "me");
    ///     }
    ///     Ok(is_free)
    /// });
    /// assert!(is_mine.await?);
    /// # Ok::<(), flotilla::Error>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// Those of `run`, and as for [`Txn::commit_async`]; [`ErrorKind::Conflict`] after 1,024 attempts.
    pub async fn transact_async<T>(
        &self,
        mut run: impl AsyncFnMut(&mut Txn) -> Result<T>,
    ) -> Result<T> {
        for _ in 0..ASYNC_TRIES {
            let mut txn = self.begin_async().await?;
            let value = run(&mut txn).await?;
            match txn.commit_async().await {
                Err(error) if error.kind() == ErrorKind::Conflict => {}
                ended => return ended.map(|_| value),
            }
        }
        Err(conflict())
    }

    /// As [`Db::begin`], without blocking while this member catches up with its leader.
    ///
    /// # Errors
    /// As for [`Db::get`].
    pub async fn begin_async(&self) -> Result<Txn> {
        self.shared().check()?;
        let keyspace = self.keyspace_parts();
        if !keyspace.is_fresh() {
            self.read_barrier(keyspace.group).await?;
        }
        keyspace.check_sound()?;
        Ok(Txn::new(self, self.local_snapshot()?, None, false))
    }
}

/// Tries a transaction until its commit, the inner result of `attempt`, meets no conflict.
pub(crate) fn until_committed<T>(
    turns: &Turns,
    mut attempt: impl FnMut() -> Result<Result<T>>,
) -> Result<T> {
    let mut turn = None;
    for _ in 0..TRIES {
        match attempt()? {
            Err(error) if error.kind() == ErrorKind::Conflict => {}
            ended => return ended,
        }
        // Transactions that met a conflict take turns, so that they do not meet each other again.
        turn = turn.or_else(|| turns.take());
    }
    Err(conflict())
}

pub(crate) fn conflict() -> Error {
    let text = "data that the transaction read has changed since; retry the transaction";
    Error::new(ErrorKind::Conflict, text)
}
