//! `MERGE`: joins a source with the table, and applies to each row of the join the first clause whose condition holds.
//!
//! The statement locks only the rows that it will change. If another transaction has changed such a row meanwhile, the new version chooses
//! the clause. If the row is gone or no longer joins, its source row counts as not matched.

use std::sync::Arc;

use bytes::Bytes;
use flotilla_sql_store::{Mode, Wait};
use flotilla_sql_syntax::ast::{self, MergeAction};
use flotilla_sql_types::{Error, Result, Value, code};

use super::edit::{self, Edit};
use super::insert::{Targets, Template, expressions, new_row};
use super::{Assignments, Output, Row, text_of};
use crate::query::stored::TableRules;
use crate::query::{Binder, Expr, Plan, StateUse};
use crate::schema::{Catalog, Privileges, Table};
use crate::txn::{Context, Locked, address_of_new_version};

pub(super) struct Merge {
    /// Returns the table's columns, its row's key or null, and the source's columns.
    pub(super) plan: Plan,
    on: Expr,
    clauses: Vec<Clause>,
}

struct Clause {
    is_matched: bool,
    condition: Option<Expr>,
    action: Action,
}

enum Action {
    Nothing,
    Delete,
    Update(Assignments),
    Insert(Template),
}

impl Action {
    fn lock_mode(&self) -> Option<Mode> {
        match self {
            Self::Update(_) => Some(Mode::Exclusive),
            Self::Delete => Some(Mode::AccessExclusive),
            Self::Nothing | Self::Insert(_) => None,
        }
    }
}

fn key_of(row: &Row, table: &Table) -> Option<Bytes> {
    row[table.columns.len()]
        .as_bytes()
        .map(Bytes::copy_from_slice)
}

impl Merge {
    pub(super) fn plan(
        statement: &ast::Merge,
        table: &Arc<Table>,
        binder: &mut Binder<'_>,
    ) -> Result<Self> {
        let rows = binder.merged_rows(
            table,
            text_of(&statement.alias),
            &statement.source,
            &statement.on,
        )?;
        let (mut clauses, mut is_exhausted) = (Vec::new(), [false; 2]);
        for clause in &statement.clauses {
            let is_matched = clause.is_matched;
            if std::mem::replace(
                &mut is_exhausted[usize::from(is_matched)],
                clause.condition.is_none(),
            ) {
                let text = "unreachable WHEN clause specified after unconditional WHEN clause";
                return Err(Error::new(code::SYNTAX_ERROR, text));
            }
            let scope = if is_matched {
                &rows.scope
            } else {
                &rows.source_scope
            };
            let condition = clause
                .condition
                .as_ref()
                .map(|it| binder.condition(it, scope, "WHEN"))
                .transpose()?;
            let action = match &clause.action {
                MergeAction::Nothing => {
                    binder.require(table.oid, Privileges::SELECT, &[]);
                    Action::Nothing
                }
                MergeAction::Delete => {
                    binder.require(table.oid, Privileges::DELETE, &[]);
                    Action::Delete
                }
                MergeAction::Update(list) => {
                    Action::Update(Assignments::bind(list, table, scope, binder)?)
                }
                MergeAction::Insert {
                    columns,
                    overriding,
                    values,
                } => Action::Insert(
                    Targets::new(columns, *overriding, table)?.row(values, scope, binder)?,
                ),
            };
            clauses.push(Clause {
                is_matched,
                condition,
                action,
            });
        }
        let mut readers = Vec::new();
        for clause in &clauses {
            readers.extend(&clause.condition);
            match &clause.action {
                Action::Update(list) => readers.extend(list.0.iter().flat_map(|it| &it.1)),
                Action::Insert(template) => readers.extend(template.iter().flatten()),
                Action::Nothing | Action::Delete => {}
            }
        }
        let inserts = clauses
            .iter()
            .any(|clause| matches!(clause.action, Action::Insert(_)));
        let (plan, on) = binder.plan_merge(rows, inserts, &readers)?;
        Ok(Self { plan, on, clauses })
    }

    /// Whether its clauses insert and delete, and the `SET` lists of those that update.
    pub(super) fn changes(&self) -> (u8, Vec<&Assignments>) {
        let (mut events, mut lists) = (0, Vec::new());
        for clause in &self.clauses {
            match &clause.action {
                Action::Nothing => {}
                Action::Delete => events |= super::DELETE,
                Action::Insert(_) => events |= super::INSERT,
                Action::Update(list) => lists.push(list),
            }
        }
        (events, lists)
    }

    pub(super) fn add_stages(&self, state: &mut StateUse, rules: &TableRules, catalog: &Catalog) {
        let mut conditions = self.clauses.iter().flat_map(|it| &it.condition);
        state.add_stage(&mut conditions, catalog);
        let mut values = Vec::new();
        for clause in &self.clauses {
            match &clause.action {
                Action::Update(list) => values.extend(list.values(rules)),
                Action::Insert(template) => values.extend(expressions(template, rules)),
                Action::Nothing | Action::Delete => {}
            }
        }
        state.add_stage(&mut values.into_iter(), catalog);
    }

    pub(super) async fn run(
        &self,
        rules: &TableRules,
        output: &mut Output<'_>,
        cx: &mut Context,
    ) -> Result<()> {
        let mut cursor = self.plan.start();
        while let Some(rows) = cursor.next_at_most(cx, rules.batch(usize::MAX)).await? {
            let mut chosen = Vec::with_capacity(rows.len());
            for row in rows {
                chosen.push((self.choose(&row, &rules.table, cx).await?, row));
            }
            // The stronger lock comes last, because a changed row can turn an update into a deletion.
            for mode in [Mode::Exclusive, Mode::AccessExclusive] {
                self.lock(&mut chosen, &rules.table, mode, cx).await?;
            }
            write(&chosen, rules, output, cx).await?;
        }
        Ok(())
    }

    async fn choose(&self, row: &Row, table: &Table, cx: &mut Context) -> Result<&Action> {
        let is_matched = !row[table.columns.len()].is_null();
        for clause in &self.clauses {
            match &clause.condition {
                _ if clause.is_matched != is_matched => {}
                Some(condition) if !condition.is_true(row, cx).await? => {}
                _ => return Ok(&clause.action),
            }
        }
        Ok(&Action::Nothing)
    }

    /// Locks the rows whose actions need this mode, and chooses again for those that have changed.
    async fn lock<'a>(
        &'a self,
        chosen: &mut [(&'a Action, Row)],
        table: &Table,
        mode: Mode,
        cx: &mut Context,
    ) -> Result<()> {
        let rows: Vec<_> = chosen
            .iter_mut()
            .filter(|it| it.0.lock_mode() == Some(mode))
            .collect();
        let keys: Vec<_> = rows.iter().filter_map(|it| key_of(&it.1, table)).collect();
        if keys.is_empty() {
            return Ok(());
        }
        let states = cx.lock_rows(table, &keys, mode, Wait::Queue).await?;
        let key_slot = table.columns.len();
        for (((action, row), state), key) in rows.into_iter().zip(states).zip(&keys) {
            let still_joins = match state {
                Locked::Same => continue,
                Locked::Changed(stored) => {
                    row.splice(..key_slot, table.read_row(&stored)?);
                    row[key_slot] = address_of_new_version(key);
                    self.on.is_true(row, cx).await?
                }
                Locked::Gone | Locked::Skipped | Locked::NotTried => false,
            };
            row[key_slot] = match still_joins {
                true => Value::bytes(key),
                false => Value::Null,
            };
            *action = self.choose(row, table, cx).await?;
        }
        Ok(())
    }
}

async fn write(
    chosen: &[(&Action, Row)],
    rules: &TableRules,
    output: &mut Output<'_>,
    cx: &mut Context,
) -> Result<()> {
    let (mut edits, mut keys) = (
        Vec::with_capacity(chosen.len()),
        Vec::with_capacity(chosen.len()),
    );
    for (action, row) in chosen {
        let new = match action {
            Action::Nothing => continue,
            Action::Delete => None,
            Action::Update(assignments) => Some(assignments.apply(row, rules, cx).await?),
            Action::Insert(template) => Some(new_row(template, row, rules, cx).await?),
        };
        let key = key_of(row, &rules.table);
        edits.push(Edit::new(rules, key.as_ref().zip(Some(&row[..])), new, cx).await?);
        keys.push(key);
    }
    edit::lock(&mut edits, cx).await?;
    for (edit, key) in edits.iter_mut().zip(keys) {
        if let Some(key) = key
            && !edit.is_skipped
            && cx.is_written_since_view(&key)?
        {
            output.check_untouched(&key, !edit.row.is_empty(), cx)?;
            return Err(Error::new(
                code::CARDINALITY_VIOLATION,
                "MERGE command cannot affect row a second time",
            )
            .hint("Ensure that not more than one source row matches any one target row."));
        }
        output.write(edit, &[], rules, cx).await?;
    }
    Ok(())
}
