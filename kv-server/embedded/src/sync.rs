//! Waits for the syncs that [`Options::sync_every`](crate::Options::sync_every) has deferred.

use std::future::poll_fn;

use flotilla_local::error::NodeError;
use flotilla_local::support::testing::{Bug, is_on};
use raft_log::{Log, Ticket};

use crate::{Db, Result};

impl Db {
    /// Waits until all writes that have returned are on disk, in all keyspaces of the directory. Other threads can write meanwhile. Without
    /// [`Options::sync_every`](crate::Options::sync_every) it has nothing to do.
    ///
    /// # Errors
    /// [`ErrorKind::Failed`](crate::ErrorKind::Failed) if the sync fails. The database stops then, and the unsynced writes may be lost.
    pub fn sync(&self) -> Result<()> {
        let shared = self.shared();
        shared.check()?;
        shared.log.sync().map_err(|error| {
            shared.failing.report(&error.to_string());
            NodeError::Log(error).into()
        })
    }
}

/// Holds back what a watch has read until it is synced. Its consumer may record a revision, which a power loss must not reuse.
pub(crate) struct SyncBarrier {
    /// None without deferred syncs. A watch may outlive its database, and would keep the log's files open.
    log: Option<Log>,
    ticket: Option<Ticket>,
}

impl SyncBarrier {
    pub(crate) fn new(log: &Log) -> Self {
        Self {
            log: (log.may_defer() && !is_on(Bug::WatchBeforeSync)).then(|| log.clone()),
            ticket: None,
        }
    }

    /// Covers all writes that are visible now.
    pub(crate) fn raise(&mut self) {
        self.ticket = self.log.as_ref().and_then(Log::deferred);
    }

    /// Can be dropped, and called again.
    pub(crate) async fn pass(&mut self) -> Result<()> {
        let (Some(log), Some(ticket)) = (&self.log, self.ticket) else {
            return Ok(());
        };
        let synced = poll_fn(|context| log.poll_sync(ticket, context.waker())).await;
        self.ticket = None;
        Ok(synced.map_err(NodeError::Log)?)
    }
}
