//! Runs a statement of a routine, within the client's statement.
//!
//! In a volatile routine it is a statement like any other: it takes a new view, starts again on its own, and ends with its checks and
//! triggers. In any other function it only reads, and uses the view of the caller.

use std::sync::Arc;

use flotilla_sql_store::Pending;
use flotilla_sql_syntax::ast::StatementKind;
use flotilla_sql_types::{Error, Result, Value, budget, code};

use super::commands;
use super::portal::undo_statement;
use super::prepared::{Action, Prepared, has_plan};
use super::run::{self, Outcome, RESTARTS_MAX, too_many_restarts};
use crate::query::Binder;
use crate::txn::{Context, Variables, is_restart};
use crate::write;

#[derive(Clone)]
pub(super) struct Nested {
    pub(super) prepared: Arc<Prepared>,
    pub(super) variables: Arc<Variables>,
}

#[derive(Clone, Copy)]
pub(super) struct Rules {
    pub(super) is_volatile: bool,
    /// Whether `CALL` and `DO` may end the transaction.
    pub(super) may_commit: bool,
    /// The caller reads no more rows than this, so a query has no effects for further ones.
    pub(super) rows_max: usize,
}

impl Nested {
    /// `values` are those of all variables.
    pub(super) fn run<'a>(
        &'a self,
        values: &'a [Value],
        rules: Rules,
        cx: &'a mut Context,
    ) -> Pending<'a, Result<Outcome>> {
        Box::pin(async move {
            let kind = self
                .prepared
                .kind()
                .ok_or_else(|| Error::internal("a routine has an empty statement"))?;
            let start = rules.is_volatile.then(|| cx.mark_statement());
            for _ in 0..=RESTARTS_MAX {
                cx.separate_statements();
                (cx.routines.variables, cx.scratch) = (Some(self.variables.clone()), None);
                // The query of `OPEN` is a `DECLARE` without a name.
                let mut result = match has_plan(kind)
                    && !matches!(kind, StatementKind::Declare(it) if !it.name.text.is_empty())
                {
                    true => self.run_plan(kind, values, rules, cx).await,
                    false => Box::pin(self.run_utility(kind, values, rules, cx)).await,
                };
                cx.routines.variables = None;
                if result.is_ok() && cx.has_due_checks() {
                    result = Box::pin(write::enforce(cx)).await.and(result);
                }
                (cx.parameters, cx.scratch) = (Vec::new(), None);
                cx.separate_statements();
                match (result, &start) {
                    (Err(error), Some(start)) if is_restart(&error) => undo_statement(cx, start),
                    (result, _) => return result,
                }
            }
            Err(too_many_restarts())
        })
    }

    fn not_volatile(&self, command: Option<&str>) -> Error {
        let command = command
            .or(self.prepared.text.split_whitespace().next())
            .unwrap_or_default()
            .to_ascii_uppercase();
        Error::new(
            code::FEATURE_NOT_SUPPORTED,
            format!("{command} is not allowed in a non-volatile function"),
        )
    }

    async fn run_plan(
        &self,
        kind: &StatementKind,
        values: &[Value],
        rules: Rules,
        cx: &mut Context,
    ) -> Result<Outcome> {
        let mut early = write::EarlyRows::default();
        if rules.is_volatile {
            cx.routines.is_view_stale = false;
            // The variables that the last plan reads can name locks that come with the timestamp.
            cx.parameters = self.variables.parameters(values);
            early = super::view::open(&self.prepared, kind, cx).await?;
        } else if std::mem::take(&mut cx.routines.is_view_stale) {
            cx.open_view().await?;
        }
        let planned = cx.cancel.compute(|| self.prepared.plan(kind, cx)).await?;
        match &planned.action {
            _ if rules.is_volatile => {}
            Action::Query(plan) if plan.locks_rows() => {
                return Err(self.not_volatile(Some("SELECT FOR UPDATE")));
            }
            Action::Query(_) if planned.steps.is_empty() => {}
            _ => return Err(self.not_volatile(None)),
        }
        cx.parameters = self.variables.parameters(values);
        run::run_planned(cx, &self.prepared, kind, planned, early, rules.rows_max).await
    }

    async fn run_utility(
        &self,
        kind: &StatementKind,
        values: &[Value],
        rules: Rules,
        cx: &mut Context,
    ) -> Result<Outcome> {
        use StatementKind as S;
        let call = if let S::Call(call) = kind {
            Some(call)
        } else {
            None
        };
        match (kind, run::runs_alone(&self.prepared)) {
            _ if !rules.is_volatile => return Err(self.not_volatile(None)),
            (_, Some(name)) => {
                return Err(Error::new(
                    code::ACTIVE_SQL_TRANSACTION,
                    format!("{name} cannot be executed from a function"),
                ));
            }
            (
                S::Begin { .. }
                | S::Commit { .. }
                | S::Rollback { .. }
                | S::Savepoint(_)
                | S::Release(_)
                | S::RollbackTo(_)
                | S::SetSnapshot(_),
                _,
            ) => {
                return Err(Error::unsupported("this transaction command in a routine"));
            }
            (
                S::Copy(_)
                | S::Prepare { .. }
                | S::Execute { .. }
                | S::Deallocate(_)
                | S::Discard(_)
                | S::Explain { .. },
                _,
            ) => {
                return Err(Error::unsupported(
                    "COPY, DISCARD or a prepared statement in a routine",
                ));
            }
            _ => {}
        }
        let query = match kind {
            S::CreateTableAs(create) if !create.is_view => Some(&create.query),
            S::Declare(declare) => Some(&declare.query),
            _ => None,
        };
        if query.is_some() || call.is_some() {
            // Only binding tells which variables the statement reads.
            cx.catalog_for_parse().await?;
            let bind = || {
                let (_frame, mut binder) =
                    (budget::frame(), Binder::for_session(cx, Vec::new(), false));
                binder.is_dry_run = true;
                query.map(|query| binder.query(query, &[])).transpose()?;
                call.map(|call| binder.procedure_call(call))
                    .transpose()
                    .map(drop)
            };
            cx.cancel.compute(bind).await?;
            cx.parameters = self.variables.parameters(values);
        } else {
            cx.routines.variables = None;
        }
        cx.routines.is_view_stale = false;
        if let Some(tag) = commands::setting(cx, kind)? {
            return Ok(Outcome::Done(tag.to_owned()));
        }
        match commands::shared_command(cx, &self.prepared, kind).await? {
            Some(outcome) => Ok(outcome),
            None => run::utility(cx, &self.prepared, rules.may_commit).await,
        }
    }
}
