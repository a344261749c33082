//! Ways to open a statement's view with fewer calls of the oracle, or with fewer quorum rounds.
//!
//! A round after the client has sent a statement proves that the oracle knows all commits before the statement. Its further calls need none:
//! if the oracle is deposed meanwhile, the statement is ordered before everything that the successor allows.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use flotilla_sql_store::testing::{Bug, bug};
use flotilla_sql_store::{Confirmation, Mode, Timestamp, Wait};
use flotilla_sql_types::Result;

use super::context::{Access, Context, Isolation};
use super::locks::LockName;
use super::shared::store_error;

#[derive(Default)]
pub(super) struct Rounds {
    is_shared: AtomicBool,
    /// The session asked for all later timestamps after the client had sent the next statement.
    fresh_after: Option<Timestamp>,
}

impl Context {
    /// Lets the calls of the current statement share one round.
    pub(crate) fn share_round(&self, confirmation: Confirmation) {
        self.rounds.is_shared.store(true, Relaxed);
        self.connection.set_confirmation(confirmation);
    }

    pub(super) fn end_shared_round(&self) {
        if self.rounds.is_shared.load(Relaxed) && !bug(Bug::RoundOutlivesStatement) {
            self.rounds.is_shared.store(false, Relaxed);
            self.connection.set_confirmation(Confirmation::Each);
        }
    }

    /// Says whether the next `Execute` has arrived already, so that it can read at the timestamp of its `Parse`.
    pub(crate) fn expect_execute(&mut self, has_arrived: bool) {
        if has_arrived || !bug(Bug::ParseOutlivesExecute) {
            self.rounds.fresh_after = has_arrived.then_some(self.txn.latest.timestamp);
        }
    }

    /// Whether a statement that reads nothing can do without a view. In a block, the first query ends the time for `SET TRANSACTION`.
    pub(crate) fn can_skip_view(&self) -> bool {
        self.txn.snapshot.is_some()
            || bug(Bug::ConstantSkipsSnapshot)
            || (!self.is_in_block && self.isolation() == Isolation::ReadCommitted)
    }

    /// Whether [`Self::open_view_with`] takes locks.
    pub(crate) fn can_lock_early(&self) -> bool {
        self.database.is_some() && self.access >= Access::Write && !self.is_read_only()
    }

    /// Whether the newest grant has the schema of the statement.
    pub(crate) fn has_schema_of_grant(&self) -> bool {
        self.txn.state.schema.stamp == Some(self.txn.latest.stamp)
    }

    /// Like [`Self::open_view`], but it asks for locks instead of a timestamp, and uses the grant's. It waits for none of them. Unless all are
    /// free, it keeps only the first, which is that of the table.
    pub(crate) async fn open_view_with(&mut self, locks: &[(LockName<'_>, Mode)]) -> Result<()> {
        let stale = (self.rounds.fresh_after).unwrap_or(self.txn.latest.timestamp);
        self.expect_execute(false);
        if !locks.is_empty()
            && self.can_lock_early()
            && self
                .lock(locks, Wait::Skip(locks.len()))
                .await?
                .contains(&false)
        {
            self.unlock(&locks[1..]);
        }
        let needs_moment =
            self.txn.snapshot.is_none() || self.isolation() == Isolation::ReadCommitted;
        match needs_moment && self.txn.latest.timestamp > stale {
            true => self.open_view_at(self.txn.latest).await,
            false => self.open_view().await,
        }
    }

    /// Whether the transaction has written rows, and each of its statements takes a new timestamp.
    pub(crate) fn may_read_own_rows(&self) -> bool {
        self.txn.needs_finish && self.has_writes() && self.isolation() == Isolation::ReadCommitted
    }

    /// Opens the view of a statement whose plan reads only a row that the transaction has written. No timestamp changes that row, and
    /// the table is locked, so it needs no round unless the plan may change.
    pub(crate) async fn open_view_of_own_row(&mut self) -> Result<()> {
        let moment = self
            .cancel
            .interruptible(self.connection.now_unconfirmed(), 0)
            .await?
            .map_err(store_error)?;
        if self.txn.state.schema.stamp != Some(moment.stamp) {
            return self.open_view().await;
        }
        self.expect_execute(false);
        self.txn.latest = moment;
        self.open_view_at(moment).await
    }
}
