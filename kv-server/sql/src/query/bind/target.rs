//! The rows that `UPDATE` and `DELETE` change.

use std::sync::Arc;

use bytes::Bytes;
use flotilla_sql_store::{KEY_BYTES_MAX, Mode};
use flotilla_sql_syntax::ast::{self, LockWait};
use flotilla_sql_types::{Error, Result, Type, Value, code};

use super::{Binder, Scope};
use crate::query::plan::{Expr, LockTarget, Plan, Probe};
use crate::query::planner::{Group, Item, Select, Wanted};
use crate::schema::Table;
use crate::txn::Context;

/// The `FROM` and `WHERE` of a statement that changes a table.
pub(crate) struct TargetRows {
    /// The table's columns, then its row's key, then the columns of the other tables.
    pub(crate) scope: Scope,
    table: Arc<Table>,
    group: Group,
    has_side_effects: bool,
}

/// A condition that fixes the whole primary key.
pub(crate) struct Point {
    table: Arc<Table>,
    parts: Vec<Expr>,
    /// The rest of the condition, over the table's columns.
    pub(crate) filter: Option<Expr>,
}

impl Binder<'_> {
    pub(crate) fn target_rows(
        &mut self,
        table: &Arc<Table>,
        alias: Option<&str>,
        from: &[ast::FromItem],
        filter: Option<&ast::Expr>,
    ) -> Result<TargetRows> {
        self.enter(Scope::empty(), "FROM");
        let target = self.add_table(table, alias)?;
        let mut group = self.sources(target, from)?;
        if !from.is_empty() && group.reads(&(0..table.columns.len() + 1)) {
            let name = alias.unwrap_or(&table.name);
            let message = format!("invalid reference to FROM-clause entry for table \"{name}\"");
            return Err(Error::new(code::INVALID_COLUMN_REFERENCE, message));
        }
        if let Some(filter) = filter {
            self.clause(filter, "WHERE")?
                .split_into(&mut group.conditions);
        }
        let (scope, has_side_effects) = (self.leave().scope, self.has_side_effects);
        Ok(TargetRows {
            scope,
            table: table.clone(),
            group,
            has_side_effects,
        })
    }
}

impl TargetRows {
    /// The one row that can match, if the condition names it without subqueries or other tables.
    pub(crate) fn point(&self) -> Option<Point> {
        let ([Item::Table(item)], conditions) = (&self.group.items[..], &self.group.conditions)
        else {
            return None;
        };
        let path = item.path(conditions, Wanted::default());
        if !path.access.is_point() || conditions.iter().any(Expr::may_wait) {
            return None;
        }
        let filter = path.remaining(conditions.clone());
        let parts = path
            .access
            .equal
            .into_iter()
            .filter_map(|probe| match probe {
                Probe::Value(expr) => Some(expr),
                Probe::Null | Probe::AnyOf(_) => None,
            });
        Some(Point {
            table: self.table.clone(),
            parts: parts.collect(),
            filter,
        })
    }

    /// The plan that locks the rows, and returns each once with all slots of the scope.
    pub(crate) fn finish(self, mode: Mode) -> Plan {
        let width = self.scope.width;
        let select = Select {
            width,
            targets: (0..width)
                .map(|slot| (Expr::column(slot), Type::UNKNOWN))
                .collect(),
            locks: vec![LockTarget {
                table: self.table,
                base: 0,
                mode,
                wait: LockWait::Wait,
            }],
            locks_once: self.group.items.len() > 1,
            group: self.group,
            ..Select::default()
        };
        Plan {
            root: select.plan(width),
            locks_rows: true,
            has_side_effects: self.has_side_effects,
        }
    }
}

impl Point {
    /// The key of the row; `None` if no row can match.
    pub(crate) fn key(&self, cx: &Context) -> Result<Option<Bytes>> {
        let values = self.parts.iter().map(|part| part.eval_now(&[], cx));
        let values = values.collect::<Result<Vec<_>>>()?;
        let index = self
            .table
            .primary_key
            .as_ref()
            .filter(|_| !values.iter().any(Value::is_null));
        let key = index.map(|index| index.prefix(&values));
        Ok(key
            .filter(|key| key.len() <= KEY_BYTES_MAX)
            .map(Bytes::from))
    }
}
