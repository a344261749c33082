//! Common table expressions: `WITH` and `WITH RECURSIVE`.

use flotilla_sql_syntax::ast::{self, CommonQuery, QueryBody, SetOperator};
use flotilla_sql_types::{Error, Result, code};

use super::query::{Rows, computed_column};
use super::{Binder, Collation, OutputColumn, Scope, fail};
use crate::client;
use crate::query::logical::{self, Query};
use crate::query::plan::Expr;

/// A name that `WITH` defines.
pub(super) struct CommonTable {
    name: String,
    columns: Vec<OutputColumn>,
    /// What a reference reads, or why there must be none here.
    query: Result<Query, (&'static str, String)>,
    /// The outermost level on which its rows depend.
    reach: Option<usize>,
    /// The number of levels around its `WITH`.
    pub(super) depth: usize,
}

impl Binder<'_> {
    /// Defines the names of a `WITH` for the rest of the statement.
    pub(crate) fn with(&mut self, with: &ast::With) -> Result<()> {
        self.define(with).map(drop)
    }

    /// Binds a statement whose own `WITH` is not visible afterwards.
    pub(crate) fn enclosed<T>(&mut self, bind: impl FnOnce(&mut Self) -> T) -> T {
        let visible = self.commons.len();
        let bound = bind(self);
        self.commons.truncate(visible);
        bound
    }

    /// Binds something under a `WITH`, if there is one.
    pub(super) fn under(
        &mut self,
        with: Option<&ast::With>,
        bind: &mut dyn FnMut(&mut Self) -> Result<Rows>,
    ) -> Result<Rows> {
        let Some(with) = with else {
            return bind(self);
        };
        let (visible, mut correlated) = (self.commons.len(), self.define(with)?);
        self.height.end_with();
        let mut rows = bind(self)?;
        self.commons.truncate(visible);
        self.inline_correlated(&mut rows.query, &mut correlated);
        if !correlated.is_empty() {
            rows.query = Query::With(correlated, Box::new(rows.query));
        }
        Ok(rows)
    }

    /// Turns correlated tables into subqueries, and removes their ids, where `FROM` has their only reference. The rewrite `inline_with`
    /// cannot, because it does not know the values that they capture.
    fn inline_correlated(&mut self, query: &mut Query, ids: &mut Vec<usize>) {
        let (Query::Select(select), false) = (query, ids.is_empty()) else {
            return;
        };
        select.group.for_each_item(&mut |item| {
            if let logical::Item::Derived(derived) = item
                && let Query::Common(id) = derived.query
                && let Some(at) = ids.iter().position(|own| *own == id)
                && let Some(common) = self.statement.commons.get(&id)
                && common.is_only_correlated
                && common.references == 1
                && let Some(around) = self.levels.iter().rfind(|level| !level.is_recursion)
            {
                derived.query = common.query.copy();
                derived.captures = around
                    .captures
                    .iter()
                    .map(|it| (it.0, Expr::Outer(it.0)))
                    .collect();
                ids.remove(at);
                self.inline_correlated(&mut derived.query, ids);
            }
        });
    }

    /// Defines names, and returns the ids of the tables that depend on an enclosing query.
    fn define(&mut self, with: &ast::With) -> Result<Vec<usize>> {
        let mut correlated = Vec::new();
        for table in self.binding_order(with)? {
            correlated.extend(self.define_query(table, with.is_recursive)?);
        }
        Ok(correlated)
    }

    /// Defines one name. Returns its id if it depends on an enclosing query.
    pub(crate) fn define_query(
        &mut self,
        table: &ast::CommonTable,
        is_recursive: bool,
    ) -> Result<Option<usize>> {
        let CommonQuery::Query(query) = &table.query else {
            return fail(
                code::FEATURE_NOT_SUPPORTED,
                "WITH clause containing a data-modifying statement must be at the top level",
                table.name.offset,
            );
        };
        let (rows, dependencies) = self.nested(|binder| match is_recursive {
            true => binder.recursive(table, query),
            false => binder.resolved_rows(query),
        })?;
        let must_materialize = dependencies.is_volatile
            || matches!(rows.query, Query::Recursive { .. } | Query::With(..));
        let id = self.add_common(
            table,
            rows.query,
            &rows.columns,
            dependencies.reach,
            must_materialize,
        )?;
        Ok(dependencies.reach.map(|_| id))
    }

    /// Defines the name of a statement that writes. The session provides its rows under the id that this returns.
    pub(crate) fn define_write(
        &mut self,
        table: &ast::CommonTable,
        columns: &[client::Column],
    ) -> Result<usize> {
        let column = |(at, column): (usize, &client::Column)| OutputColumn {
            collation: Collation::declared(self.result_collation(at)),
            table: column.table,
            number: column.number,
            ..computed_column(&column.name, column.ty, column.modifier)
        };
        let columns = &columns.iter().enumerate().map(column).collect::<Vec<_>>()[..];
        let id = self.add_common(table, Query::EMPTY, columns, None, true)?;
        if let ([], Some(common)) = (columns, self.commons.last_mut()) {
            common.query = Err((
                code::FEATURE_NOT_SUPPORTED,
                format!(
                    "WITH query \"{}\" does not have a RETURNING clause",
                    common.name
                ),
            ));
        }
        Ok(id)
    }

    fn add_common(
        &mut self,
        table: &ast::CommonTable,
        query: Query,
        columns: &[OutputColumn],
        reach: Option<usize>,
        must_materialize: bool,
    ) -> Result<usize> {
        let (id, name, columns) = (
            self.statement.new_id(),
            table.name.text.clone(),
            named_columns(table, columns)?,
        );
        let is_materialized = must_materialize.then_some(true).or(table.is_materialized);
        let common = logical::CommonQuery {
            name: name.clone(),
            query,
            references: 0,
            is_materialized: reach.map(|_| true).or(is_materialized),
            is_only_correlated: reach.is_some() && is_materialized != Some(true),
        };
        self.statement.commons.insert(id, common);
        let query = Ok(Query::Common(id));
        self.commons.push(CommonTable {
            name,
            columns,
            query,
            reach,
            depth: self.levels.len(),
        });
        self.has_subqueries = true;
        Ok(id)
    }

    /// A table of `WITH RECURSIVE`, which need not refer to itself.
    fn recursive(&mut self, table: &ast::CommonTable, query: &ast::Query) -> Result<Rows> {
        let (name, own) = (&table.name.text, self.commons.len());
        let mut refuse = |code, message| {
            let (name, query) = (name.clone(), Err((code, message)));
            self.commons.push(CommonTable {
                name,
                columns: Vec::new(),
                query,
                reach: None,
                depth: self.levels.len(),
            });
        };
        let is_bare = query.order_by.is_empty()
            && query.locking.is_empty()
            && query.limit.is_none()
            && query.offset.is_none();
        let rows = match &query.body {
            QueryBody::SetOperation {
                operator: SetOperator::Union,
                is_all,
                left,
                right,
            } if is_bare => {
                refuse(
                    code::INVALID_RECURSION,
                    misplaced(name, "within its non-recursive term"),
                );
                self.under(query.with.as_ref(), &mut |binder| {
                    binder.recursive_union(table, own, [left, right], *is_all)
                })
            }
            QueryBody::SetOperation {
                operator: SetOperator::Union,
                ..
            } => {
                let feature = "ORDER BY, LIMIT, OFFSET or FOR UPDATE in a recursive query";
                refuse(
                    code::FEATURE_NOT_SUPPORTED,
                    format!("{feature} is not implemented"),
                );
                self.resolved_rows(query)
            }
            _ => {
                let form = "non-recursive-term UNION [ALL] recursive-term";
                let message = format!("recursive query \"{name}\" does not have the form {form}");
                refuse(code::INVALID_RECURSION, message);
                self.resolved_rows(query)
            }
        };
        self.commons.truncate(own);
        rows
    }

    /// `own` is the position of the table in `commons`.
    fn recursive_union(
        &mut self,
        table: &ast::CommonTable,
        own: usize,
        [left, right]: [&ast::Query; 2],
        is_all: bool,
    ) -> Result<Rows> {
        let first = self.resolved_rows(left)?;
        // The work table changes with each step, like the row of an enclosing level.
        let (id, reach) = (self.statement.new_id(), Some(self.levels.len()));
        let mut columns = named_columns(table, &first.columns)?;
        columns
            .iter_mut()
            .for_each(|column| (column.table, column.number) = (0, 0));
        let (name, query) = (table.name.text.clone(), Ok(Query::WorkTable(id)));
        self.commons[own] = CommonTable {
            name,
            columns,
            query,
            reach,
            depth: self.levels.len(),
        };
        self.enter(Scope::empty(), "UNION");
        self.level().is_recursion = true;
        let step = self.rows(right)?;
        self.leave();
        if self.commons[own].query.is_ok() {
            return self.set_operation(SetOperator::Union, is_all, first, step);
        }
        let declared = first.outputs.clone();
        let (first, step) = self.match_columns("UNION", !is_all, first, step)?;
        for ((ours, overall), number) in declared.iter().zip(&first.columns).zip(1..) {
            let is_record = ours.ty.element().unwrap_or(ours.ty).is_record();
            let fits = ours.modifier == overall.modifier || is_record || self.has_legacy_rules;
            if ours.ty != overall.ty || !fits {
                let message = format!(
                    "recursive query \"{}\" column {number} has type {} in non-recursive term but \
                     type {} overall",
                    table.name.text,
                    ours.ty.format(ours.modifier),
                    overall.ty.format(overall.modifier)
                );
                return Err(Error::new(code::DATATYPE_MISMATCH, message)
                    .hint("Cast the output of the non-recursive term to the correct type.")
                    .at(ours.offset));
            }
        }
        let distinct = (!is_all).then(|| first.columns.iter().map(|column| column.ty).collect());
        let terms = Box::new([first.query, step.query]);
        Ok(Rows {
            query: Query::Recursive {
                id,
                terms,
                distinct,
            },
            ..first
        })
    }

    /// The rows and the columns of the common table expression with this name, if there is one.
    pub(super) fn common_table(
        &mut self,
        name: &ast::QualifiedName,
    ) -> Result<Option<(Query, Vec<OutputColumn>)>> {
        let is_meant = |common: &CommonTable| name.schema.is_none() && common.name == name.name;
        let Some(at) = self.commons.iter().rposition(is_meant) else {
            return Ok(None);
        };
        if self
            .outer_aggregates
            .iter()
            .any(|hidden| hidden.contains(&at))
        {
            let message = "outer-level aggregate cannot use a nested CTE";
            return fail(code::FEATURE_NOT_SUPPORTED, message, name.offset);
        }
        let common = &mut self.commons[at];
        let query = common
            .query
            .clone()
            .or_else(|(code, text)| fail(code, text, name.offset))?;
        if let Query::WorkTable(_) = query {
            common.query = Err((
                code::INVALID_RECURSION,
                misplaced(&name.name, "more than once"),
            ));
        }
        if let Query::Common(id) = query {
            self.statement
                .commons
                .entry(id)
                .and_modify(|it| it.references += 1);
            // The captures of the subqueries in between do not show that these rows change.
            self.volatile_calls +=
                usize::from(common.reach.is_some() && self.levels.len() > common.depth + 1);
        }
        self.reach = self.reach.min(common.reach.unwrap_or(usize::MAX));
        Ok(Some((query, common.columns.clone())))
    }
}

pub(super) fn misplaced(name: &str, place: &str) -> String {
    format!("recursive reference to query \"{name}\" must not appear {place}")
}

fn named_columns(table: &ast::CommonTable, columns: &[OutputColumn]) -> Result<Vec<OutputColumn>> {
    let (name, available, given) = (&table.name.text, columns.len(), table.columns.len());
    if given > available {
        let message = format!(
            "WITH query \"{name}\" has {available} columns available but {given} columns specified"
        );
        return fail(code::INVALID_COLUMN_REFERENCE, message, table.name.offset);
    }
    let mut columns = columns.to_vec();
    for (column, name) in columns.iter_mut().zip(&table.columns) {
        column.name.clone_from(&name.text);
    }
    Ok(columns)
}
