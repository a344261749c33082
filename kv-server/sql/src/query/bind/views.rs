//! Views and sequences in `FROM`, and the merging of simple views and subqueries into the query around them.

use std::sync::Arc;

use flotilla_sql_syntax::MAX_DEPTH;
use flotilla_sql_syntax::ast::{self, ExprKind, SelectItem};
use flotilla_sql_types::{Error, NO_MODIFIER, Result, Value, code, functions};

use super::from::Sources;
use super::query::computed_column;
use super::scope::{Field, Kind, Relation};
use super::{Binder, OutputColumn};
use crate::query::plan::{Expr, Node, SetCall, SetFunction, Source};
use crate::query::planner::Group;
use crate::schema::{BY_OID, Sequence, Table};

/// The most views that one statement expands. Their number can grow exponentially with their depth.
const VIEWS_MAX: usize = 1000;
const FLATTENED_NODES_MAX: usize = 100_000;

impl Binder<'_> {
    /// Counts levels of the syntax tree. The parser bounds those of one text, but views add theirs.
    pub(super) fn descend(&mut self, levels: usize) -> Result<usize> {
        if self.views > 0 && self.depth + levels > MAX_DEPTH {
            let text = format!(
                "statement is nested more than {MAX_DEPTH} levels deep, or a view refers to itself"
            );
            return Err(Error::new(code::STATEMENT_TOO_COMPLEX, text));
        }
        self.depth += levels;
        Ok(self.depth - levels)
    }

    /// Binds the query of a view, which sees no names of the statement.
    pub(super) fn view_source(&mut self, view: &Arc<Table>, name: &str) -> Result<Sources> {
        (self.views, self.has_subqueries) = (self.views + 1, true);
        if self.views > VIEWS_MAX {
            let text = format!("a statement can use views at most {VIEWS_MAX} times");
            return Err(Error::new(code::STATEMENT_TOO_COMPLEX, text));
        }
        let query = view.query()?;
        let outer_aggregates = std::mem::take(&mut self.outer_aggregates);
        let sources = self.with_rules(self.is_legacy_view(view, &query)?, |binder| {
            binder.expand_view(view, &query, name)
        });
        self.outer_aggregates = outer_aggregates;
        sources
    }

    fn expand_view(
        &mut self,
        view: &Arc<Table>,
        query: &ast::Query,
        name: &str,
    ) -> Result<Sources> {
        let commons = std::mem::take(&mut self.commons);
        let declare = |(column, position): (&mut OutputColumn, usize)| {
            (column.table, column.number) = (view.oid, position as i16 + 1);
            if let Some(declared) = view.columns.get(position) {
                column.name.clone_from(&declared.name);
            }
        };
        if let Some((group, mut relation)) =
            self.flatten(query, name).map_err(Error::without_position)?
        {
            relation
                .fields
                .iter_mut()
                .map(|field| &mut field.column)
                .zip(0..)
                .for_each(declare);
            (self.commons, relation.kind) = (commons, Kind::View(view.clone()));
            return self.add_group(group, relation);
        }
        let outer = (
            std::mem::take(&mut self.levels),
            commons,
            self.notes.take(),
            self.reach,
        );
        let rows = self.resolved_rows(query).map_err(Error::without_position);
        (self.levels, self.commons, self.notes, self.reach) = outer;
        let mut rows = rows?;
        rows.columns.iter_mut().zip(0..).for_each(declare);
        self.add_source(
            Source::new(rows.node, name, 0),
            Kind::View(view.clone()),
            rows.columns,
            &[],
        )
    }

    /// Adds the tables and conditions of a query to the current level, if it only selects and projects. So outer conditions reach its indexes.
    pub(super) fn flatten(
        &mut self,
        query: &ast::Query,
        name: &str,
    ) -> Result<Option<(Group, Relation)>> {
        let ast::QueryBody::Select(select) = &query.body else {
            return Ok(None);
        };
        // An outer join turns slots into nulls, but not expressions over them.
        let only_columns = self.level().is_in_outer_join;
        let is_simple = |item: &SelectItem| match item {
            SelectItem::Star { .. } => true,
            SelectItem::Expr { expr, .. } => {
                matches!(expr.kind, ExprKind::Column(_)) || (!only_columns && is_repeatable(expr))
            }
        };
        let has_clauses = query.with.is_some()
            || !query.order_by.is_empty()
            || query.limit.is_some()
            || query.offset.is_some()
            || !query.locking.is_empty()
            || select.distinct.is_some()
            || !select.group_by.is_empty()
            || select.having.is_some()
            || !select.windows.is_empty();
        if has_clauses
            || select.from.is_empty()
            || self.notes.is_some()
            || (only_columns && self.levels.len() > 1)
            || !select.items.iter().all(is_simple)
            || !select.filter.iter().all(is_repeatable)
        {
            return Ok(None);
        }
        let (depth, tables) = (self.descend(2 + select.from.len())?, self.table_references);
        let (start, relations) = (self.level().scope.width, self.level().relations.len());
        let mut group = self.sources(Sources::default(), &select.from)?;
        let (values, columns) = self.outputs(&select.items)?;
        if let Some(filter) = &select.filter {
            self.clause(filter, "WHERE")?
                .split_into(&mut group.conditions);
        }
        let mut fields = Vec::new();
        for (value, column) in values.into_iter().zip(columns) {
            let mut value = self.resolved(value)?;
            // Positions refer to the text of a view.
            value
                .expr
                .replace(&mut |expr| expr.as_column().map(Expr::column));
            fields.push(Field {
                column: OutputColumn {
                    ty: value.ty,
                    ..column
                },
                expr: value.expr,
            });
        }
        self.depth = depth;
        self.level().relations.truncate(relations);
        let mut nodes = 0;
        // Each level can multiply the size of these expressions.
        if fields.iter().any(|field| {
            field.expr.any(&mut |_| {
                nodes += 1;
                nodes > FLATTENED_NODES_MAX
            })
        }) {
            return Err(Error::new(
                code::STATEMENT_TOO_COMPLEX,
                "the columns of nested subqueries are too complex",
            )
            .hint("Add OFFSET 0 to one of them."));
        }
        let kind = if self.table_references > tables {
            Kind::Subquery
        } else {
            Kind::Other
        };
        Ok(Some((
            group,
            Relation {
                name: name.to_owned(),
                kind,
                fields,
                slots: start..self.level().scope.width,
            },
        )))
    }

    pub(super) fn sequence_source(&mut self, sequence: &Sequence, name: &str) -> Result<Sources> {
        if self.notes.is_some() {
            return Err(Error::unsupported(
                "a view that reads a sequence as a table",
            ));
        }
        let arguments = vec![Expr::Constant(Value::Int(sequence.oid.into()))];
        let node = Node::Function(Arc::new(SetCall {
            function: SetFunction::Sequence,
            arguments,
            shape: None,
        }));
        let columns = Sequence::COLUMNS.map(|(name, ty)| computed_column(name, ty, NO_MODIFIER));
        self.add_source(
            Source::new(node, name, 0),
            Kind::Function,
            columns.into(),
            &[],
        )
    }
}

/// Whether an expression is cheap, and has the same value however often it is evaluated for a row.
fn is_repeatable(expr: &ast::Expr) -> bool {
    let mut is_it = match &expr.kind {
        ExprKind::Call(call) => {
            call.over.is_none()
                && (call.name.schema.as_deref() == Some(BY_OID)
                    || functions::is_stable_scalar(&call.name.name))
        }
        ExprKind::Exists(_)
        | ExprKind::Subquery(_)
        | ExprKind::ArrayQuery(_)
        | ExprKind::AnyQuery { .. } => false,
        _ => true,
    };
    expr.for_each_child(&mut |child| is_it = is_it && is_repeatable(child));
    is_it
}
