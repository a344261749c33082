//! Opens the view of a planned statement in the cheapest way. A plan for the last known schema chooses the way, but only the plan for the
//! view's schema runs.

use flotilla_sql_store::testing::{Bug, bug};
use flotilla_sql_syntax::ast::{Expr, ExprKind, QueryBody, SelectItem, StatementKind};
use flotilla_sql_types::Result;

use super::prepared::{Action, Prepared};
use crate::txn::Context;
use crate::write::EarlyRows;

fn is_literal(expr: &Expr) -> bool {
    use ExprKind::{Bool, Integer, Null, Numeric, Operator, String};
    match &expr.kind {
        Operator { left, right, .. } => left
            .iter()
            .chain([right])
            .all(|side| matches!(side.kind, Integer(_))),
        kind => matches!(kind, Null | Bool(_) | Integer(_) | Numeric(_) | String(_)),
    }
}

/// Whether a statement is like `SELECT 1`: it names nothing that a schema could define.
pub(super) fn is_constant(kind: &StatementKind) -> bool {
    let StatementKind::Query(query) = kind else {
        return false;
    };
    let QueryBody::Select(select) = &query.body else {
        return false;
    };
    select.from.is_empty()
        && select
            .items
            .iter()
            .all(|item| matches!(item, SelectItem::Expr { expr, .. } if is_literal(expr)))
        && matches!(
            (&select.distinct, &select.filter, &select.having),
            (None, None, None)
        )
        && matches!(
            (&query.with, &query.limit, &query.offset),
            (None, None, None)
        )
        && matches!(
            (&*select.group_by, &*select.windows, &*query.order_by),
            ([], [], [])
        )
}

pub(super) async fn open(
    prepared: &Prepared,
    kind: &StatementKind,
    cx: &mut Context,
) -> Result<EarlyRows> {
    let parameters = &prepared.description.parameters;
    let is_worth_a_guess = match kind {
        StatementKind::Insert(_)
        | StatementKind::Update(_)
        | StatementKind::Delete(_)
        | StatementKind::Merge(_) => true,
        _ if parameters.is_empty() && is_constant(kind) && cx.can_skip_view() => {
            return Ok(EarlyRows::default());
        }
        StatementKind::Query(_) => cx.may_read_own_rows(),
        _ => false,
    };
    // A label of an enum is no key yet.
    let guesses = is_worth_a_guess && !parameters.iter().any(|ty| ty.needs_catalog());
    let guess = guesses
        .then(|| cx.cancel.attempt(|| prepared.plan(kind, cx).ok())?)
        .flatten();
    match guess.as_ref().map(|plan| (&plan.action, plan.is_lookup)) {
        Some((Action::Write(write), _)) => return Box::pin(write.open_view(cx)).await,
        Some((Action::Query(plan), true))
            if plan.reads_own_row(cx) || bug(Bug::LookupWithoutRound) =>
        {
            Box::pin(cx.open_view_of_own_row()).await?
        }
        _ => cx.open_view_with(&[]).await?,
    }
    Ok(EarlyRows::default())
}
