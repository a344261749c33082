//! Running a portal: the implicit transaction, restarts and retries, and the sending of rows.

use std::sync::Arc;

use flotilla_sql_syntax::ast::{Discard, StatementKind};
use flotilla_sql_types::{Error, Result, Value, budget, code, names_to_numbers, numbers_to_names};

use super::block::{Block, require_block};
use super::portal::{Portal, PortalState, Rows, Tag, end_portals, undo_statement};
use super::prepared::{Action, Planned, Prepared, has_plan};
use super::{Progress, Session};
use crate::client::{Client, Column};
use crate::query::provide_rows;
use crate::txn::{Access, Context, is_restart, output_size, without_restart};
use crate::{copy, ddl, write};

/// How often a statement starts again because the rows or the tables that it locked have changed.
pub(super) const RESTARTS_MAX: usize = 100;
/// How often a transaction of one statement is run again after a conflict.
const RETRIES_MAX: usize = 5;

#[derive(Clone, Copy)]
pub(super) struct Call {
    pub(super) rows_max: usize,
    /// Whether an implicit transaction ends with this statement.
    pub(super) is_last: bool,
    pub(super) is_simple: bool,
    /// Whether the message of the simple protocol has further statements.
    pub(super) has_others: bool,
}

pub(super) enum Outcome {
    Done(String),
    Rows(Box<Rows>),
}

/// The name of a statement that must be alone in its transaction.
pub(super) fn runs_alone(prepared: &Prepared) -> Option<&'static str> {
    let statement = prepared.statement.as_ref()?;
    match statement.kind {
        StatementKind::Discard(Discard::All) => Some("DISCARD ALL"),
        _ => ddl::forbids_block(statement),
    }
}

fn send_row(
    columns: &[Column],
    mut row: Vec<Value>,
    cx: &Context,
    client: &mut dyn Client,
) -> Result<()> {
    for (column, value) in columns.iter().zip(&mut row) {
        numbers_to_names(column.ty, value, &cx.types);
    }
    client.row(columns, &row, &cx.types)
}

pub(super) fn too_many_restarts() -> Error {
    let detail = format!(
        "The statement started again {RESTARTS_MAX} times, because rows that it locked kept changing."
    );
    Error::new(
        code::SERIALIZATION_FAILURE,
        "could not serialize access due to concurrent update",
    )
    .detail(detail)
}

impl Session {
    pub(super) async fn run(
        &mut self,
        portal: &mut Portal,
        call: Call,
        client: &mut dyn Client,
    ) -> Result<Progress> {
        self.check_block(portal.prepared.kind())?;
        self.cx.start_statement();
        self.cx
            .report(&self.activity, "active", Some(&portal.prepared.text));
        if call.has_others {
            self.cx.cancel.pause_if_long().await?;
        }
        if self.look_up(portal, call, client)? {
            if client.is_full() {
                client.flush().await?;
            }
            return Ok(Progress::Complete);
        }
        let tag = match portal.state {
            PortalState::New => match self.start(portal, call, client).await? {
                Outcome::Done(tag) => {
                    portal.state = PortalState::Done;
                    Some(tag)
                }
                Outcome::Rows(rows) => {
                    portal.state = PortalState::Rows(rows);
                    None
                }
            },
            PortalState::Rows(_) => None,
            PortalState::Done | PortalState::Failed => {
                return Err(Error::new(
                    code::OBJECT_NOT_IN_PREREQUISITE_STATE,
                    "portal cannot be run",
                ));
            }
        };
        let tag = match &mut portal.state {
            PortalState::Rows(rows) => self.send_rows(rows, call, client).await?,
            _ => tag,
        };
        let Some(tag) = tag else {
            return Ok(Progress::Suspended);
        };
        if call.is_last && self.block == Block::Implicit {
            self.commit().await?;
        }
        self.send_notices(client);
        client.complete(&tag);
        if client.is_full() {
            client.flush().await?;
        }
        Ok(Progress::Complete)
    }

    /// Runs a lookup by primary key that is a whole READ COMMITTED transaction. On a single-node server it needs no timestamp, and nothing to
    /// commit. Returns false if the statement has to take the ordinary path.
    pub(super) fn look_up(
        &mut self,
        portal: &mut Portal,
        call: Call,
        client: &mut dyn Client,
    ) -> Result<bool> {
        let (cx, prepared) = (&mut self.cx, &portal.prepared);
        let Some(kind @ StatementKind::Query(_)) = prepared.kind() else {
            return Ok(false);
        };
        let is_whole = self.block == Block::None
            && call.is_last
            && call.rows_max > 1
            && matches!(portal.state, PortalState::New);
        if !is_whole
            || !cx.reads_committed()
            || cx.access < Access::Read
            || prepared
                .description
                .parameters
                .iter()
                .any(|ty| ty.needs_catalog())
        {
            return Ok(false);
        }
        cx.types.transaction_us = cx.types.statement_us;
        let Some(planned) = cx
            .cancel
            .attempt(|| prepared.plan(kind, cx).ok())
            .flatten()
            .filter(|planned| planned.is_lookup)
        else {
            return Ok(false);
        };
        let (Action::Query(plan), Some(columns)) = (&planned.action, &planned.columns) else {
            return Ok(false);
        };
        std::mem::swap(&mut cx.parameters, &mut portal.parameters);
        let found = cx.cancel.attempt(|| plan.read_now(cx)).flatten();
        std::mem::swap(&mut cx.parameters, &mut portal.parameters);
        let Some(row) = found.transpose()? else {
            return Ok(false);
        };
        if output_size(row.as_deref().unwrap_or_default())? > budget::FREE_BYTES {
            return Ok(false);
        }
        portal.state = PortalState::Done;
        if call.is_simple {
            client.columns(columns);
        }
        let tag = if row.is_some() {
            "SELECT 1"
        } else {
            "SELECT 0"
        };
        if let Some(row) = row {
            send_row(columns, row, cx, client)?;
        }
        client.complete(tag);
        end_portals(&mut self.cx, true);
        Ok(true)
    }

    /// Returns the tag, unless it stops at the row limit.
    async fn send_rows(
        &mut self,
        rows: &mut Rows,
        call: Call,
        client: &mut dyn Client,
    ) -> Result<Option<String>> {
        self.cx.check_access(if rows.is_lazy() {
            Access::Read
        } else {
            Access::None
        })?;
        self.send_notices(client);
        if call.is_simple {
            client.columns(&rows.columns);
        }
        for count in 0..call.rows_max {
            let Some(row) = rows
                .next(call.rows_max - count, &mut self.cx)
                .await
                .map_err(without_restart)?
            else {
                return Ok(Some(match rows.tag {
                    Tag::Counted(command) => format!("{command} {count}"),
                    Tag::Plain(tag) => tag.to_owned(),
                }));
            };
            let _output = self.cx.hold_output(&row).await?;
            send_row(&rows.columns, row, &self.cx, client)?;
            if client.is_full() {
                client.flush().await?;
            }
        }
        Ok(None)
    }

    /// Runs a statement up to its first row. If it is a whole transaction, and its outcome is complete, this also commits.
    async fn start(
        &mut self,
        portal: &mut Portal,
        call: Call,
        client: &mut dyn Client,
    ) -> Result<Outcome> {
        let prepared = portal.prepared.clone();
        let Some(statement) = &prepared.statement else {
            return Ok(Outcome::Done(String::new()));
        };
        let is_first = self.block == Block::None;
        self.cx.is_in_block = call.has_others || self.block == Block::Explicit;
        self.cx.has_savepoints = !self.savepoints.is_empty();
        let alone = runs_alone(&prepared);
        if let Some(name) = alone.filter(|_| call.has_others || !is_first) {
            let text = format!("{name} cannot run inside a transaction block");
            return Err(Error::new(code::ACTIVE_SQL_TRANSACTION, text));
        }
        let is_whole = is_first && (call.is_last || alone.is_some());
        let can_retry = is_whole
            && !matches!(statement.kind, StatementKind::Copy(_))
            && alone.is_none_or(|name| !name.ends_with("CONCURRENTLY"));
        let (mut retries, commits) = (0, self.cx.routines.commits);
        loop {
            if is_first {
                self.begin_implicit();
            }
            let mut result = self.restarting(&prepared, &portal.parameters, client).await;
            let is_complete = match &result {
                Ok(Outcome::Rows(rows)) => !rows.is_lazy(),
                other => other.is_ok(),
            };
            if is_whole && is_complete && self.block == Block::Implicit {
                result = self.commit().await.and(result);
            }
            match result {
                Err(error)
                    if error.code == code::SERIALIZATION_FAILURE
                        && can_retry
                        && self.cx.routines.commits == commits
                        && retries < RETRIES_MAX =>
                {
                    self.roll_back().await;
                    self.cx.notices.clear();
                    self.cx.cancel.check()?;
                    retries += 1;
                }
                result => return result,
            }
        }
    }

    async fn restarting(
        &mut self,
        prepared: &Arc<Prepared>,
        parameters: &[Value],
        client: &mut dyn Client,
    ) -> Result<Outcome> {
        let start = self.cx.mark_statement();
        for _ in 0..=RESTARTS_MAX {
            self.cx.parameters = parameters.to_vec();
            let mut result = self.attempt(prepared, client).await;
            if result.is_ok() && self.cx.has_due_checks() {
                result = Box::pin(write::enforce(&mut self.cx)).await.and(result);
            }
            (self.cx.parameters, self.cx.scratch) = (Vec::new(), None);
            match result {
                Err(error) if is_restart(&error) => undo_statement(&mut self.cx, &start),
                result => return result,
            }
        }
        Err(too_many_restarts())
    }

    async fn attempt(
        &mut self,
        prepared: &Arc<Prepared>,
        client: &mut dyn Client,
    ) -> Result<Outcome> {
        let Some(statement) = &prepared.statement else {
            return Ok(Outcome::Done(String::new()));
        };
        if let Some(tag) = self.control(&statement.kind).await? {
            return Ok(Outcome::Done(tag.to_owned()));
        }
        self.cx.check_access(Access::Read)?;
        if has_plan(&statement.kind) && !matches!(statement.kind, StatementKind::Declare(_)) {
            return run_plan(&mut self.cx, prepared, &statement.kind).await;
        }
        if let Some(outcome) = Box::pin(self.command(prepared, &statement.kind)).await? {
            if let Outcome::Rows(rows) = &outcome {
                prepared.check_columns(Some(&rows.columns))?;
            }
            return Ok(outcome);
        }
        if let StatementKind::Copy(copy) = &statement.kind {
            self.cx.cancel.leave_shared_thread().await?;
            self.cx.open_view().await?;
            let count = Box::pin(copy::run(&mut self.cx, copy, client)).await?;
            return Ok(Outcome::Done(format!("COPY {count}")));
        }
        let may_commit = !self.cx.is_in_block;
        utility(&mut self.cx, prepared, may_commit).await
    }
}

/// Runs a query, a write or `EXPLAIN`.
pub(super) async fn run_plan(
    cx: &mut Context,
    prepared: &Prepared,
    kind: &StatementKind,
) -> Result<Outcome> {
    let early = super::view::open(prepared, kind, cx).await?;
    let planned = cx.cancel.compute(|| prepared.plan(kind, cx)).await?;
    run_planned(cx, prepared, kind, planned, early, usize::MAX).await
}

/// Runs a statement that has its view, and its plan for that view.
pub(super) async fn run_planned(
    cx: &mut Context,
    prepared: &Prepared,
    kind: &StatementKind,
    mut planned: Arc<Planned>,
    early: write::EarlyRows,
    rows_max: usize,
) -> Result<Outcome> {
    let columns = planned.columns.clone();
    for (ty, value) in prepared
        .description
        .parameters
        .iter()
        .zip(&mut cx.parameters)
    {
        names_to_numbers(*ty, value, &cx.types)?;
    }
    if !planned.premises.is_empty() {
        drop(planned);
        planned = Box::pin(prepared.plan_for_values(kind, cx)).await?;
    }
    let main = match &planned.action {
        Action::Write(write) => Some(&**write),
        _ => None,
    };
    for write in planned.steps.iter().map(|step| &step.1).chain(main) {
        write.lock(cx).await?;
    }
    for (id, write) in &planned.steps {
        let written = Box::pin(write.run(cx)).await?;
        provide_rows(cx, *id, written.rows);
    }
    Ok(match &planned.action {
        Action::Query(plan) => {
            let mut rows = Rows::lazy(columns.unwrap_or_default(), plan, cx);
            // Such a query may start again, which it cannot once the client has a row.
            // A cursor calls its functions as rows are fetched, and fails with 40001 instead.
            let has_effects = plan.has_side_effects() && !matches!(kind, StatementKind::Declare(_));
            if plan.locks_rows() || has_effects || !planned.steps.is_empty() {
                rows.materialize(rows_max, cx).await?;
            }
            Outcome::Rows(rows)
        }
        Action::Write(write) => {
            let written = Box::pin(write.run_with(early, cx)).await?;
            let command = match write.command() {
                "INSERT" => "INSERT 0",
                command => command,
            };
            match columns {
                Some(columns) => {
                    Outcome::Rows(Rows::buffered(columns, Tag::Counted(command), written.rows))
                }
                None => Outcome::Done(format!("{command} {}", written.count)),
            }
        }
        Action::Explain(explain) => {
            let rows = Box::pin(explain.run(cx)).await?;
            Outcome::Rows(Rows::buffered(
                columns.unwrap_or_default(),
                Tag::Plain("EXPLAIN"),
                rows.into(),
            ))
        }
    })
}

/// Runs `CALL`, `DO`, a change of the schema, or a maintenance command.
pub(super) fn utility<'a>(
    cx: &'a mut Context,
    prepared: &'a Prepared,
    may_commit: bool,
) -> flotilla_sql_store::Pending<'a, Result<Outcome>> {
    Box::pin(async move {
        let (Some(statement), types) = (&prepared.statement, &prepared.description.parameters)
        else {
            return Ok(Outcome::Done(String::new()));
        };
        match &statement.kind {
            StatementKind::Do { language, body } => {
                cx.open_view().await?;
                return super::call::run_block(cx, language, body, may_commit).await;
            }
            StatementKind::Call(call) => {
                cx.open_view().await?;
                return super::call::run_procedure(cx, call, prepared, may_commit).await;
            }
            // `LOCK TABLE` takes no snapshot, so that a later one includes the work of the transactions that it waited for.
            StatementKind::Lock { .. } => require_block(cx, "LOCK TABLE")?,
            _ => {
                cx.cancel.leave_shared_thread().await?;
                cx.open_view().await?;
            }
        }
        Ok(Outcome::Done(match &statement.kind {
            StatementKind::Truncate(truncate) => Box::pin(write::triggers::truncate(cx, truncate))
                .await
                .map(|()| "TRUNCATE TABLE".to_owned())?,
            _ => Box::pin(ddl::run(cx, statement, types)).await?,
        }))
    })
}
