//! `UPDATE` and `DELETE`.

use bytes::Bytes;
use flotilla_sql_store::{Mode, Wait};
use flotilla_sql_types::{Result, Value};

use super::edit::Edit;
use super::{Assignments, Output, Row};
use crate::query::stored::TableRules;
use crate::query::{Binder, Expr, Plan, Point, TargetRows};
use crate::schema::{Table, arena};
use crate::txn::{Context, Isolation, LockName, Locked};

pub(super) struct Modify {
    /// Returns the rows, locked.
    pub(super) plan: Plan,
    /// Replaces the plan if the condition fixes the primary key.
    point: Option<Point>,
    mode: Mode,
    /// `None` for `DELETE`.
    pub(super) assignments: Option<Assignments>,
}

impl Modify {
    pub(super) fn new(
        rows: TargetRows,
        assignments: Option<Assignments>,
        returning: &[Expr],
        binder: &mut Binder<'_>,
    ) -> Result<Self> {
        let mode = match assignments {
            Some(_) => Mode::Exclusive,
            None => Mode::AccessExclusive,
        };
        let values = assignments
            .iter()
            .flat_map(|list| &list.0)
            .flat_map(|it| &it.1);
        let plan = binder.plan_target(rows, mode, &Vec::from_iter(values.chain(returning)))?;
        Ok(Self {
            point: Point::of(&plan),
            plan,
            mode,
            assignments,
        })
    }

    pub(super) fn command(&self) -> &'static str {
        match self.assignments {
            Some(_) => "UPDATE",
            None => "DELETE",
        }
    }

    /// The lock of the only row that can match. An error in its key is left for [`Self::run`].
    pub(super) fn known_lock(&self, cx: &Context) -> Option<(Bytes, Mode)> {
        Some((
            cx.cancel.attempt(|| self.point.as_ref()?.key(cx).ok()?)??,
            self.mode,
        ))
    }

    pub(super) async fn run(
        &self,
        rules: &TableRules,
        output: &mut Output<'_>,
        cx: &mut Context,
    ) -> Result<()> {
        if let Some(point) = &self.point {
            let row = self.lock_point(point, &rules.table, cx).await?;
            return self.write(row.as_slice(), rules, output, cx).await;
        }
        let mut cursor = self.plan.start();
        while let Some(rows) = cursor.next(cx).await? {
            for rows in rows.chunks(rules.batch(usize::MAX)) {
                self.write(rows, rules, output, cx).await?;
            }
        }
        Ok(())
    }

    async fn lock_point(
        &self,
        point: &Point,
        table: &Table,
        cx: &mut Context,
    ) -> Result<Option<Row>> {
        let Some(key) = cx.cancel.compute(|| point.key(cx)).await? else {
            return Ok(None);
        };
        let keys = std::slice::from_ref(&key);
        let stored = cx.get(keys).await?.pop().flatten();
        let Some(row) = matching(point, table, &key, stored, cx).await? else {
            cx.unlock(&[(LockName::Key(&key), self.mode)]);
            return Ok(None);
        };
        match cx
            .lock_rows(table, keys, self.mode, Wait::Queue)
            .await?
            .pop()
        {
            Some(Locked::Same) => Ok(Some(row)),
            Some(Locked::Changed(stored)) => matching(point, table, &key, Some(stored), cx).await,
            _ => Ok(None),
        }
    }

    async fn write<'a>(
        &self,
        rows: &'a [Row],
        rules: &TableRules,
        output: &mut Output<'_>,
        cx: &mut Context,
    ) -> Result<()> {
        let key_of = |row: &'a Row| {
            row[rules.table.columns.len()]
                .as_bytes()
                .unwrap_or_default()
        };
        // An earlier row of a join, or another part of a statement with `WITH`, may have changed a row.
        let (all, mut rows) = (rows, Vec::with_capacity(rows.len()));
        for row in all {
            output.check_untouched(key_of(row), self.assignments.is_some(), cx)?;
            if rules.table.view.is_some() || !cx.is_written_since_view(key_of(row))? {
                rows.push(row);
            }
        }
        // An action reads the newest rows, so that it leaves no orphan. It must not change one that the transaction cannot see.
        if rules.is_action && cx.isolation() != Isolation::ReadCommitted {
            let keys = rows.iter().map(|row| arena::copy(key_of(row))).collect();
            Box::pin(cx.check_unchanged_since_snapshot(keys)).await?;
        }
        for expr in self
            .assignments
            .iter()
            .flat_map(|list| &list.0)
            .flat_map(|it| &it.1)
        {
            if rows.len() > 1 && expr.has_correlated_subquery() {
                Box::pin(expr.prefetch(&rows, cx)).await?;
            }
        }
        if let Some(assignments) = self.assignments.as_ref().filter(|_| rows.len() > 1) {
            let mut oids = Vec::new();
            (assignments.values(rules)).for_each(|value| value.sequences(cx, &mut oids));
            cx.expect_numbers(&oids, rows.len());
        }
        let (mut edits, mut failure) = (Vec::with_capacity(rows.len()), Ok(()));
        for &row in &rows {
            let key = arena::copy(key_of(row));
            let new = match &self.assignments {
                Some(assignments) => Some(assignments.apply(row, rules, cx).await?),
                None => None,
            };
            let edit = Edit::new(rules, Some((&key, row)), new, cx).await;
            failure = edit.map(|edit| edits.push(edit));
            // An earlier row may be a duplicate, and the first error is the one to report.
            if failure.is_err() {
                break;
            }
        }
        super::parents::lock(&mut edits, rules, cx).await?;
        for (edit, old) in edits.iter_mut().zip(rows) {
            if !edit.is_skipped {
                output.check_untouched(key_of(old), self.assignments.is_some(), cx)?;
            }
            output.write(edit, old, rules, cx).await?;
        }
        failure
    }
}

/// A stored row, followed by its key, if it passes the rest of the condition.
async fn matching(
    point: &Point,
    table: &Table,
    key: &[u8],
    stored: Option<Bytes>,
    cx: &mut Context,
) -> Result<Option<Row>> {
    let Some(stored) = stored else {
        return Ok(None);
    };
    let mut row = table.read_row(&stored)?;
    row.push(Value::bytes(key));
    match &point.filter {
        Some(filter) if !filter.is_true(&row, cx).await? => Ok(None),
        _ => Ok(Some(row)),
    }
}
