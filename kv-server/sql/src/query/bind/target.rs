//! The rows that `UPDATE`, `DELETE` and `MERGE` change.

use std::sync::Arc;

use bytes::Bytes;
use flotilla_sql_store::{KEY_BYTES_MAX, Mode};
use flotilla_sql_syntax::ast::{self, LockWait};
use flotilla_sql_types::{Error, Result, Value, code};

use super::from::Sources;
use super::{Binder, Scope};
use crate::query::logical::{Group, Query, Select};
use crate::query::plan::{Expr, LockTarget, Op, Plan, Probe, Step, SubqueryKind};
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

/// The join of a `MERGE`. Its slots are laid out as those of [`TargetRows`].
pub(crate) struct MergedRows {
    pub(crate) scope: Scope,
    /// The scope without the table.
    pub(crate) source_scope: Scope,
    target: Group,
    source: Group,
    on: Expr,
}

/// The first slots, and those others that `readers` read.
fn outputs(first: usize, width: usize, readers: &[&Expr]) -> Vec<Expr> {
    let mut outputs: Vec<_> = (0..first).map(Expr::column).collect();
    outputs.resize(width, Expr::Constant(Value::Null));
    for expr in readers {
        expr.visit_columns(&mut |slot| outputs[slot] = Expr::column(slot));
    }
    outputs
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
        let target = match table.view {
            Some(_) => self.view_source(table, alias.unwrap_or(&table.name))?,
            None => self.add_table(table, alias)?,
        };
        // A view has no key, but its slot is reserved.
        self.level().scope.width = table.columns.len() + 1;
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

    /// The values of `SET (a, b) = (SELECT ...)`. They share one subquery, whose answer the executor keeps.
    pub(crate) fn selected_values(
        &mut self,
        query: &ast::Query,
        count: usize,
        scope: &Scope,
        offset: usize,
    ) -> Result<Vec<super::Typed>> {
        self.enter(scope.clone(), "UPDATE");
        let bound = self.subquery(query)?;
        let types: Vec<_> = bound.0.outputs.iter().map(|output| output.ty).collect();
        if types.len() != count {
            return super::fail(
                code::SYNTAX_ERROR,
                "number of columns does not match number of values",
                offset,
            );
        }
        let mut row = self.run_subquery(bound, SubqueryKind::Scalar, Vec::new());
        if count > 1 && row.is_volatile() {
            return Err(Error::unsupported(
                "assigning several columns from a volatile subquery that reads the row",
            )
            .at(offset));
        }
        self.leave();
        self.raise_denial()?;
        self.plan_subqueries(&mut row)?;
        let field = |number| match count {
            1 => row.copy(),
            _ => Expr::Apply(
                Op::Subscript,
                vec![row.copy(), Expr::Constant(Value::Int(number))],
            ),
        };
        Ok((1..)
            .zip(types)
            .map(|(number, ty)| super::Typed::new(field(number), ty, offset))
            .collect())
    }

    pub(crate) fn merged_rows(
        &mut self,
        table: &Arc<Table>,
        alias: Option<&str>,
        from: &ast::FromItem,
        on: &ast::Expr,
    ) -> Result<MergedRows> {
        self.enter(Scope::empty(), "FROM");
        let target = self.add_table(table, alias)?;
        let source = self.sources(Sources::default(), std::slice::from_ref(from))?;
        let (source_scope, name) = (self.level().scope.clone(), alias.unwrap_or(&table.name));
        if source_scope
            .entries
            .iter()
            .any(|entry| entry.relation.name == name)
        {
            return Err(Error::new(
                code::DUPLICATE_ALIAS,
                format!("name \"{name}\" specified more than once"),
            )
            .detail("The name is used both as MERGE target table and data source."));
        }
        self.level().scope.entries.extend(target.entries);
        let on = self.clause(on, "JOIN/ON")?;
        Ok(MergedRows {
            scope: self.leave().scope,
            source_scope,
            target: target.group,
            source,
            on,
        })
    }

    /// The plan of the join, which locks nothing, and its condition.
    pub(crate) fn plan_merge(
        &mut self,
        rows: MergedRows,
        keeps_unmatched: bool,
        readers: &[&Expr],
    ) -> Result<(Plan, Expr)> {
        let MergedRows {
            scope: Scope { width, .. },
            mut target,
            source: mut group,
            mut on,
            ..
        } = rows;
        let outputs = outputs(target.slots().end, width, &[readers, &[&on]].concat());
        on.copy().split_into(&mut target.conditions);
        match keeps_unmatched {
            true => group = group.left_join(target, Vec::new()),
            false => group.append(target),
        }
        let root = self.plan(Query::Select(Box::new(Select {
            width,
            outputs,
            group,
            ..Select::default()
        })))?;
        self.plan_subqueries(&mut on)?;
        Ok((
            Plan {
                root,
                locks_rows: true,
                has_side_effects: self.has_side_effects,
                is_row_by_row: false,
            },
            on,
        ))
    }

    /// The plan that locks the rows, and returns each once: the table's slots, and those others of the scope that `readers` read.
    pub(crate) fn plan_target(
        &mut self,
        rows: TargetRows,
        mode: Mode,
        readers: &[&Expr],
    ) -> Result<Plan> {
        let TargetRows {
            scope: Scope { width, .. },
            table,
            group,
            has_side_effects,
        } = rows;
        let outputs = outputs(table.columns.len() + 1, width, readers);
        let mut select = Box::new(Select {
            width,
            outputs,
            locks_once: group.items.len() > 1,
            group,
            ..Select::default()
        });
        if table.view.is_some() {
            (select.outputs[table.columns.len()], select.locks_once) =
                (Expr::Constant(Value::Null), false);
        } else {
            let target = LockTarget {
                table,
                base: 0,
                mode,
                wait: LockWait::Wait,
            };
            select.lock(vec![target], &self.statement);
        }
        Ok(Plan {
            root: self.plan(Query::Select(select))?,
            locks_rows: true,
            has_side_effects,
            is_row_by_row: false,
        })
    }
}

impl Point {
    /// The one row that a plan can lock, if its condition names it without subqueries, other tables or `ctid`.
    pub(crate) fn of(plan: &Plan) -> Option<Self> {
        let Step::Project(project) = &plan.root.step else {
            return None;
        };
        let Step::Lock(lock) = &project.input.step else {
            return None;
        };
        let Step::Scan(scan) = &lock.input.step else {
            return None;
        };
        let is_complex = |expr: &Expr| expr.may_wait() || expr.reads(&|it| it == scan.key_slot());
        if !scan.is_point()
            || lock.is_distinct
            || !lock.recheck.matched.is_empty()
            || !lock.recheck.joined.is_empty()
            || (lock.recheck.conditions.iter().chain(&scan.filter)).any(is_complex)
        {
            return None;
        }
        let parts = scan.access.equal.iter().filter_map(|probe| match probe {
            Probe::Value(expr) => Some(expr.clone()),
            Probe::Null | Probe::AnyOf(_) | Probe::Addresses(_) => None,
        });
        Some(Self {
            table: scan.table.clone(),
            parts: parts.collect(),
            filter: scan.filter.clone(),
        })
    }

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
