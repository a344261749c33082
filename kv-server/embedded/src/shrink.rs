//! Returns disk space on request.

use flotilla_keyspace::mvcc::Cause;
use flotilla_local::error::NodeError;

use crate::room::{PAUSE, PAUSES_MAX};
use crate::{Db, Error, ErrorKind, Result};

/// Two seconds of pauses.
const STALLED_PAUSES_MAX: usize = 400;

impl Db {
    /// Shrinks the directory's files now, and waits for that. Reads and writes continue.
    ///
    /// It compacts the history of this keyspace that [`Options::history`](crate::Options::history) does not keep, rewrites the tables of
    /// all keyspaces that hold removed data, and drops the log's old entries. Call [`Db::compact`] first to remove more history. An open
    /// snapshot keeps its tables on disk, and with a history, what the newest write replaced or deleted stays until the next write.
    ///
    /// Afterwards the log cannot rebuild damaged tables, and the next [`Db::backup_all`] may have to save a full copy.
    ///
    /// ```
    /// # let db = flotilla::Db::temporary()?;
    /// db.put("a", vec![0; 1 << 20])?;
    /// db.put("a", "short")?;
    /// db.compact(db.put("b", "")?)?;
    /// db.shrink()?;
    /// assert!(db.stats()?.disk_bytes < 1 << 20);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Db::put`], and if the disk has no room to rewrite a table, or a table is damaged. [`ErrorKind::NoSpace`] also if the
    /// process has no file descriptor left. [`ErrorKind::Busy`] if the compaction makes no progress for a minute.
    #[doc(alias = "vacuum", alias = "defragment")]
    pub fn shrink(&self) -> Result<()> {
        self.shared().check_writable()?;
        let is_complete = self.compact_surplus()?;
        let rewrite_tables = || -> Result<()> {
            self.request_reclaim()?;
            while self
                .shared()
                .data
                .engine
                .is_reclaiming()
                .map_err(no_reclaim)?
            {
                self.pause()?;
            }
            Ok(())
        };
        let lacks_space = |result: Result<()>| match result {
            Err(error) if error.kind() == ErrorKind::NoSpace => Ok(true),
            result => result.map(|()| false),
        };
        if lacks_space(rewrite_tables())? {
            // The log may hold the space that the rewrite lacks.
            lacks_space(self.release_log())?;
            rewrite_tables()?;
        }
        self.release_log()?;
        if !is_complete {
            let text = "the files were shrunk, but the compaction of history has not finished; check the free disk space and `Db::health`, then try again";
            return Err(Error::new(ErrorKind::Busy, text));
        }
        Ok(())
    }

    /// Asks the engine to free the space of removed rows.
    pub(crate) fn request_reclaim(&self) -> Result<()> {
        (self.shared().data.engine.request_reclaim()).map_err(no_reclaim)
    }

    fn pause(&self) -> Result<()> {
        crate::room::sleep(PAUSE);
        self.shared().check()
    }

    /// Compacts the history beyond the retention, and waits for that. Returns whether it has finished.
    fn compact_surplus(&self) -> Result<bool> {
        let (keyspace, store) = (self.keyspace_parts(), self.store());
        self.fresh()?;
        let engine = &self.shared().data.engine;
        if let Some(floor) = keyspace.compaction_floor(Cause::Space)?
            && let Err(error) = self.compact(floor)
            && error.kind() != ErrorKind::Compacted
        {
            return Err(error);
        }
        let floor = store.compact_revision();
        let is_compacted = || store.finished_compact_revision().max(0) >= floor;
        let (mut bytes, mut stalled) = (store.bytes(), 0);
        while !is_compacted() && stalled < PAUSES_MAX {
            // The rewrite may free the space that the compaction lacks, or report the damage.
            if stalled >= STALLED_PAUSES_MAX && (engine.out_of_space() || engine.damage().is_some())
            {
                break;
            }
            self.pause()?;
            let before = std::mem::replace(&mut bytes, store.bytes());
            stalled = if bytes < before { 0 } else { stalled + 1 };
        }
        Ok(is_compacted())
    }

    /// Precedes a backup. Under [`Keep::None`](crate::Keep::None) the background compaction is up to a second late, so the backup would have
    /// deleted values. A backup with them is better than none, so a failure is only logged. A follower and a keyspace with watches only
    /// wait for earlier compactions: the leader may have another setting, and a backup must not end a watch.
    pub(crate) fn forget_deleted_values(&self) {
        for keyspace in self.shared().keyspaces().all() {
            let db = self.with_keyspace(keyspace);
            if db.keeps_no_history()
                && let Err(error) = db.compact_surplus()
            {
                tracing::warn!(%error, "cannot compact the history, so the backup may contain deleted values");
            }
        }
    }

    /// Frees the disk space of the log entries that the engine has.
    pub(crate) fn release_log(&self) -> Result<()> {
        let shared = self.shared();
        shared.check()?;
        let (engine, keyspace) = (&shared.data.engine, self.keyspace_parts());
        let attempt = || {
            keyspace
                .driver()
                .shrink_log()
                .map_err(|error| shared.explain(error))
        };
        // The driver may have stopped for a hand-over, which holds the backend.
        let compact_log = || {
            attempt().or_else(|error| match error.kind() {
                ErrorKind::Failed => shared.with_backend(|_| Ok(())).and_then(|()| attempt()),
                _ => Err(error),
            })
        };
        // The log may hold the space that this flush lacks.
        let persisted = engine.try_persist();
        compact_log()?;
        shared.log.shrink().map_err(NodeError::Log)?;
        // This measures the free space again, with what the log has freed.
        engine.room_for_writes();
        // The host refuses writes until a turn starts with the space free, and the first of these may join a turn that has started.
        compact_log()?;
        compact_log()?;
        Ok(persisted.map_err(NodeError::Engine)?)
    }
}

fn no_reclaim(error: flotilla_engine::EngineError) -> Error {
    flotilla_keyspace::Error::Full(error.to_string()).into()
}
