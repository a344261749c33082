//! Transaction blocks and savepoints.

use flotilla_sql_store::Pending;
use flotilla_sql_syntax::ast::{self, StatementKind, TransactionModes};
use flotilla_sql_types::{Error, Result, code};

use super::Session;
use super::cursors;
use super::portal::{close_since, end_portals, undo_statement};
use super::run::{RESTARTS_MAX, too_many_restarts};
use crate::txn::{Context, Severity, is_restart};
use crate::{ddl, write};

const SAVEPOINTS_MAX: usize = 1_000_000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Block {
    None,
    /// A transaction that ends with the message, or with `Sync`.
    Implicit,
    Explicit,
    /// The work since the last savepoint, or all of it, has been rolled back.
    Failed,
}

fn outside_block(command: &str) -> String {
    format!("{command} can only be used in transaction blocks")
}

impl Session {
    /// Aborts the transaction after an error. Its locks, or those since its last savepoint, are released at once.
    pub async fn fail(&mut self) {
        self.fail_boxed().await
    }

    #[inline(never)]
    fn fail_boxed(&mut self) -> Pending<'_, ()> {
        Box::pin(async move {
            self.cx.notices.clear();
            self.cx.routines.raised_memory = None;
            self.cx.expect_execute(false);
            // The failure may be a lack of memory.
            self.cx.routines.calls = None;
            match self.block {
                Block::None => end_portals(&mut self.cx, false),
                Block::Implicit => self.roll_back().await,
                Block::Explicit => {
                    match self.savepoints.last() {
                        Some((_, savepoint)) => self.cx.roll_back_to(savepoint),
                        None => self.cx.roll_back().await,
                    }
                    self.block = Block::Failed;
                }
                Block::Failed => {}
            }
            self.report_idle();
        })
    }

    /// In a failed block, fails for every statement that does not end the failure.
    pub(super) fn check_block(&self, statement: Option<&StatementKind>) -> Result<()> {
        use StatementKind::{Commit, Rollback, RollbackTo};
        match (self.block, statement) {
            (_, None | Some(Commit { .. } | Rollback { .. } | RollbackTo(_))) => Ok(()),
            (Block::Failed, _) => {
                let text = "current transaction is aborted, commands ignored until end of transaction block";
                Err(Error::new(code::IN_FAILED_SQL_TRANSACTION, text))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn begin_implicit(&mut self) {
        self.cx.begin();
        self.block = Block::Implicit;
    }

    pub(super) async fn commit(&mut self) -> Result<()> {
        let result = commit(&mut self.cx).await;
        self.end_block(result.is_ok());
        result
    }

    pub(super) async fn roll_back(&mut self) {
        self.cx.roll_back().await;
        self.end_block(false);
    }

    fn end_block(&mut self, is_committed: bool) {
        self.block = Block::None;
        self.savepoints = Vec::new();
        end_portals(&mut self.cx, is_committed);
        self.start_janitor();
        self.schedule_analyze();
    }

    pub(super) fn begin_block(&mut self, modes: &TransactionModes) -> Result<()> {
        if self.block == Block::Explicit {
            let text = "there is already a transaction in progress".to_owned();
            self.cx
                .notice(Severity::Warning, code::ACTIVE_SQL_TRANSACTION, text);
        }
        self.block = Block::Explicit;
        set_modes(&mut self.cx, modes, false)
    }

    /// `COMMIT` or `ROLLBACK`. It returns the tag.
    pub(super) async fn finish_block(
        &mut self,
        wants_commit: bool,
        is_chained: bool,
    ) -> Result<&'static str> {
        let is_commit = wants_commit && self.block != Block::Failed;
        let tag = if is_commit { "COMMIT" } else { "ROLLBACK" };
        if self.block == Block::Implicit {
            if is_chained {
                self.require_explicit(&format!("{tag} AND CHAIN"))?;
            }
            let text = "there is no transaction in progress".to_owned();
            self.cx
                .notice(Severity::Warning, code::NO_ACTIVE_SQL_TRANSACTION, text);
        }
        let previous = is_chained.then(|| Box::new(self.cx.mark_statement()));
        if is_commit {
            self.commit().await?;
        } else {
            self.roll_back().await;
        }
        if let Some(previous) = previous {
            self.cx.begin_chained(&previous);
            self.block = Block::Explicit;
        }
        Ok(tag)
    }

    fn require_explicit(&self, command: &str) -> Result<()> {
        match self.block {
            Block::Explicit | Block::Failed => Ok(()),
            _ => Err(Error::new(
                code::NO_ACTIVE_SQL_TRANSACTION,
                outside_block(command),
            )),
        }
    }

    pub(super) fn add_savepoint(&mut self, name: &str) -> Result<()> {
        self.require_explicit("SAVEPOINT")?;
        if self.savepoints.len() >= SAVEPOINTS_MAX {
            let text = format!("a transaction can have at most {SAVEPOINTS_MAX} savepoints");
            return Err(Error::new(code::PROGRAM_LIMIT_EXCEEDED, text));
        }
        self.cx.count_savepoints(self.savepoints.len())?;
        self.savepoints.push((name.to_owned(), self.cx.savepoint()));
        Ok(())
    }

    fn find_savepoint(&self, command: &str, name: &str) -> Result<usize> {
        self.require_explicit(command)?;
        self.savepoints
            .iter()
            .rposition(|(other, _)| other == name)
            .ok_or_else(|| {
                let text = format!("savepoint \"{name}\" does not exist");
                Error::new(code::INVALID_SAVEPOINT_SPECIFICATION, text)
            })
    }

    pub(super) fn release_savepoint(&mut self, name: &str) -> Result<()> {
        let at = self.find_savepoint("RELEASE SAVEPOINT", name)?;
        self.cx.release(&self.savepoints[at].1);
        self.savepoints.truncate(at);

        Ok(())
    }

    pub(super) fn roll_back_to(&mut self, name: &str) -> Result<()> {
        let at = self.find_savepoint("ROLLBACK TO SAVEPOINT", name)?;
        self.savepoints.truncate(at + 1);
        self.cx.roll_back_to(&self.savepoints[at].1);
        close_since(&mut self.cx, &self.savepoints[at].1);
        self.block = Block::Explicit;
        Ok(())
    }
}

/// Runs the deferred triggers and checks, and applies `ON COMMIT`.
async fn prepare_commit(cx: &mut Context) -> Result<()> {
    cursors::hold(cx).await?;
    let start = cx.mark_statement();
    for _ in 0..=RESTARTS_MAX {
        let mut result = Ok(());
        while result.is_ok() && cx.has_deferred_work() {
            cx.end_deferral();
            result = write::enforce(cx).await;
            if result.is_ok() {
                // A deferred trigger can declare a cursor.
                result = cursors::hold(cx).await;
            }
        }
        let result = match result {
            Ok(()) => ddl::before_commit(cx).await,
            failure => failure,
        };
        (cx.parameters, cx.scratch) = (Vec::new(), None);
        match result {
            Err(error) if is_restart(&error) => undo_statement(cx, &start),
            result => return result,
        }
    }
    Err(too_many_restarts())
}

/// Sets the characteristics of this transaction, or the defaults of the session.
pub(super) fn set_modes(
    cx: &mut Context,
    modes: &TransactionModes,
    is_session: bool,
) -> Result<()> {
    let level = modes.isolation.map(|level| match level {
        ast::Isolation::ReadUncommitted => "read uncommitted",
        ast::Isolation::ReadCommitted => "read committed",
        ast::Isolation::RepeatableRead => "repeatable read",
        ast::Isolation::Serializable => "serializable",
    });
    let flag = |flag: Option<bool>| flag.map(|is_on| if is_on { "on" } else { "off" });
    for (name, value) in [
        ("default_transaction_isolation", level),
        ("default_transaction_read_only", flag(modes.is_read_only)),
        ("default_transaction_deferrable", flag(modes.is_deferrable)),
    ] {
        let name = if is_session {
            name
        } else {
            name.trim_start_matches("default_")
        };
        if value.is_some() {
            cx.set(name, value, !is_session)?;
        }
    }
    Ok(())
}

/// Warns about a statement whose effect ends with its transaction, unless that can have further statements.
pub(super) fn expect_block(cx: &mut Context, command: &str) {
    if !cx.is_in_block {
        cx.notice(
            Severity::Warning,
            code::NO_ACTIVE_SQL_TRANSACTION,
            outside_block(command),
        );
    }
}

/// Fails unless the transaction can have further statements.
pub(super) fn require_block(cx: &Context, command: &str) -> Result<()> {
    cx.is_in_block
        .then_some(())
        .ok_or_else(|| Error::new(code::NO_ACTIVE_SQL_TRANSACTION, outside_block(command)))
}

/// Commits the transaction, or rolls it back and fails.
async fn commit(cx: &mut Context) -> Result<()> {
    if (cx.has_deferred_work() || cx.has_temporary() || cursors::next_to_hold(cx).is_some())
        && let Err(error) = Box::pin(prepare_commit(cx)).await
    {
        cx.roll_back().await;
        return Err(error);
    }
    cx.commit().await
}

/// `COMMIT` or `ROLLBACK` within a procedure.
pub(super) async fn start_next_transaction(
    cx: &mut Context,
    is_commit: bool,
    is_chained: bool,
) -> Result<()> {
    const WRITTEN_MAX: usize = 1024;
    let (previous, mut result) = (is_chained.then(|| cx.mark_statement()), Ok(()));
    match is_commit {
        true => result = commit(cx).await,
        false => cx.roll_back().await,
    }
    cx.routines.commits += 1;
    end_portals(cx, is_commit && result.is_ok());
    match previous {
        Some(previous) => cx.begin_chained(&previous),
        None => cx.begin(),
    }
    (cx.types.transaction_us, cx.routines.is_view_stale) = (cx.types.host.now_us(), true);
    if cx.written.len() > WRITTEN_MAX {
        let mut sums = std::collections::BTreeMap::new();
        cx.written
            .drain(..)
            .for_each(|(storage, keys)| *sums.entry(storage).or_default() += keys);
        cx.written.extend(sums);
    }
    result
}
