//! Queries as a whole: `VALUES`, set operations, and the types of their columns.

use flotilla_sql_syntax::ast::{self, QueryBody, SetOperator};
use flotilla_sql_types::{Error, Modifier, Result, Type, code};

use super::call::check_equality;
use super::coerce::common_type;
use super::{Binder, Collation, OutputColumn, Scope, Typed, fail};
use crate::query::logical::Query;
use crate::query::plan::Expr;

/// The most columns of a result, as in PostgreSQL.
const COLUMNS_MAX: usize = 1664;

/// A bound query whose columns can still be converted.
pub(super) struct Rows {
    pub(super) query: Query,
    pub(super) columns: Vec<OutputColumn>,
    /// For each column, an expression over the columns that the query returns: at first the column
    /// itself, or the literal or parameter if its type is unknown.
    pub(super) outputs: Vec<Typed>,
}

impl Rows {
    /// The rows of a query that returns these values.
    pub(super) fn new(query: Query, columns: Vec<OutputColumn>, values: Vec<Typed>) -> Self {
        let output = |(at, value): (usize, Typed)| match value.ty {
            Type::UNKNOWN => value,
            _ => Typed {
                expr: Expr::column(at),
                ..value
            },
        };
        Self {
            query,
            columns,
            outputs: values.into_iter().enumerate().map(output).collect(),
        }
    }

    /// Makes the query return `outputs`.
    pub(super) fn converted(mut self) -> Self {
        for (column, output) in self.columns.iter_mut().zip(&self.outputs) {
            (column.ty, column.modifier) = (output.ty, output.modifier);
            column.collation = output.collation;
        }
        if self
            .outputs
            .iter()
            .enumerate()
            .all(|(at, output)| output.expr.as_column() == Some(at))
        {
            return self;
        }
        let outputs = self.outputs.iter_mut().enumerate();
        let exprs =
            outputs.map(|(at, output)| std::mem::replace(&mut output.expr, Expr::column(at)));
        let mut exprs: Vec<Expr> = exprs.collect();
        let inner = &mut self.query.as_select(exprs.len(), &|_| true).outputs;
        for expr in &mut exprs {
            expr.replace(&mut |expr| expr.as_column().map(|at| inner[at].clone()));
        }
        *inner = exprs;
        self
    }
}

/// A column that does not come from a table.
pub(super) fn computed_column(name: &str, ty: Type, modifier: Modifier) -> OutputColumn {
    OutputColumn {
        name: name.to_owned(),
        ty,
        modifier,
        collation: Collation::DEFAULT,
        table: 0,
        number: 0,
    }
}

pub(super) fn check_column_count(count: usize) -> Result<()> {
    if count <= COLUMNS_MAX {
        return Ok(());
    }
    let message = format!("target lists can have at most {COLUMNS_MAX} entries");
    Err(Error::new(code::TOO_MANY_COLUMNS, message))
}

impl Binder<'_> {
    pub(super) fn rows(&mut self, query: &ast::Query) -> Result<Rows> {
        let items = if let QueryBody::Select(select) = &query.body {
            select.from.len()
        } else {
            0
        };
        let outer =
            self.descend(2 + items + query.with.as_ref().map_or(0, |with| with.tables.len()))?;
        let height = std::mem::take(&mut self.height);
        let rows = self.under(query.with.as_ref(), &mut |binder| match &query.body {
            QueryBody::Select(select) => binder.select(select, query),
            QueryBody::Values(rows) => binder
                .values(rows)
                .and_then(|rows| binder.order_and_limit(rows, query)),
            QueryBody::Unions { first, rest } => binder.unions(first, rest),
            QueryBody::SetOperation {
                operator,
                is_all,
                left,
                right,
            } => binder
                .combine(*operator, *is_all, left, right)
                .and_then(|rows| binder.order_and_limit(rows, query)),
        });
        self.depth = outer;
        if rows.is_ok() {
            self.height.leave(height)?;
        }
        rows
    }

    /// Like [`Self::rows`], with text in the place of unknown types.
    pub(super) fn resolved_rows(&mut self, query: &ast::Query) -> Result<Rows> {
        self.rows(query)
            .and_then(|rows| self.resolve_outputs(rows, &[]))
    }

    /// Gives each column of unknown type that of its target, or else text.
    pub(super) fn resolve_outputs(&mut self, mut rows: Rows, targets: &[Type]) -> Result<Rows> {
        for (at, output) in rows.outputs.iter_mut().enumerate() {
            self.refresh(output);
            if output.ty == Type::UNKNOWN {
                let ty = targets.get(at).copied().unwrap_or(Type::TEXT);
                (output.expr, output.ty) = (self.implicit(output.clone(), ty)?, ty);
            }
        }
        Ok(rows.converted())
    }

    fn values(&mut self, rows: &[Vec<ast::Expr>]) -> Result<Rows> {
        check_column_count(rows[0].len())?;
        let mut by_column = Vec::new();
        self.enter(Scope::empty(), "VALUES");
        for (at, row) in rows.iter().enumerate() {
            let values = self.bind_fields(row)?;
            if at == 0 {
                by_column.resize(values.len(), Vec::new());
            } else if values.len() != by_column.len() {
                let message = "VALUES lists must all be the same length";
                let offset = values.first().map_or(row[0].offset, |value| value.offset);
                return fail(code::SYNTAX_ERROR, message, offset);
            }
            by_column
                .iter_mut()
                .zip(values)
                .for_each(|(column, value)| column.push(value));
        }
        self.leave();
        let mut by_row = vec![Vec::new(); rows.len()];
        let (mut columns, mut outputs) = (Vec::new(), Vec::new());
        for (at, values) in by_column.into_iter().enumerate() {
            let offset = values[0].offset;
            let (exprs, ty, modifier, collation) = self.unify("VALUES", values)?;
            by_row
                .iter_mut()
                .zip(exprs)
                .for_each(|(row, expr)| row.push(expr));
            columns.push(computed_column(&format!("column{}", at + 1), ty, modifier));
            outputs.push(Typed {
                offset,
                collation: collation.implicit(),
                ..Typed::column(at, ty, modifier)
            });
        }
        Ok(Rows {
            query: Query::Values(by_row.into()),
            columns,
            outputs,
        })
    }

    fn combine(
        &mut self,
        operator: SetOperator,
        is_all: bool,
        left: &ast::Query,
        right: &ast::Query,
    ) -> Result<Rows> {
        if let Some(locking) = left.locking.first().or(right.locking.first()) {
            return Err(super::select::cannot_lock(
                locking,
                "UNION/INTERSECT/EXCEPT",
            ));
        }
        let (left, right) = (self.rows(left)?, self.rows(right)?);
        self.set_operation(operator, is_all, left, right)
    }

    /// Binds a long chain of unions as a list, so that the plan stays low.
    fn unions(&mut self, first: &ast::Query, rest: &[(bool, ast::Query)]) -> Result<Rows> {
        let mut parts = vec![self.rows(first)?];
        // It has no rows, only the common types so far.
        let mut all = Rows {
            query: Query::EMPTY,
            columns: parts[0].columns.clone(),
            outputs: parts[0].outputs.clone(),
        };
        for (is_all, query) in rest {
            if let Some(locking) = query.locking.first() {
                return Err(super::select::cannot_lock(
                    locking,
                    "UNION/INTERSECT/EXCEPT",
                ));
            }
            let part = self.rows(query)?;
            let (widened, part) = self.match_columns("UNION", !is_all, all, part)?;
            all = Rows {
                query: Query::EMPTY,
                ..widened
            };
            parts.push(part);
        }
        let mut queries = Vec::new();
        for mut part in parts {
            for (output, common) in part.outputs.iter_mut().zip(&all.outputs) {
                (output.expr, output.ty) = (self.implicit(output.clone(), common.ty)?, common.ty);
            }
            queries.push(part.converted().query);
        }
        // The last `UNION` without `ALL` removes the duplicates of everything before it.
        if let Some(last) = rest.iter().rposition(|(is_all, _)| !is_all) {
            let left = Query::Append(queries.drain(..=last).collect());
            queries[0] = Query::SetOperation {
                operator: SetOperator::Union,
                is_all: false,
                sides: Box::new([left, std::mem::replace(&mut queries[0], Query::EMPTY)]),
                types: all.columns.iter().map(|column| column.ty).collect(),
            };
        }
        all.query = Query::Append(queries);
        Ok(all)
    }

    pub(super) fn set_operation(
        &mut self,
        operator: SetOperator,
        is_all: bool,
        left: Rows,
        right: Rows,
    ) -> Result<Rows> {
        let name = match operator {
            SetOperator::Union => "UNION",
            SetOperator::Intersect => "INTERSECT",
            SetOperator::Except => "EXCEPT",
        };
        let compares = !is_all || operator != SetOperator::Union;
        let (
            Rows {
                query: left,
                columns,
                outputs,
            },
            Rows { query: right, .. },
        ) = self.match_columns(name, compares, left, right)?;
        let query = if compares {
            let types = columns.iter().map(|column| column.ty).collect();
            Query::SetOperation {
                operator,
                is_all,
                sides: Box::new([left, right]),
                types,
            }
        } else {
            Query::Append([left, right].into())
        };
        Ok(Rows {
            query,
            columns,
            outputs,
        })
    }

    /// Converts the columns of both sides of a set operation to their common types.
    pub(super) fn match_columns(
        &mut self,
        name: &str,
        compares: bool,
        mut left: Rows,
        mut right: Rows,
    ) -> Result<(Rows, Rows)> {
        if left.outputs.len() != right.outputs.len() {
            let message = format!("each {name} query must have the same number of columns");
            let error = Error::new(code::SYNTAX_ERROR, message);
            return Err(right
                .outputs
                .iter()
                .fold(error, |error, output| error.at(output.offset)));
        }
        for (ours, theirs) in left.outputs.iter_mut().zip(&mut right.outputs) {
            let (ty, modifier) = common_type(name, &[ours, theirs])?;
            let collation = self.common_collation([&*ours, &*theirs])?.implicit();
            for output in [&mut *ours, theirs] {
                output.collation = collation;
                output.expr = self.implicit(output.clone(), ty)?;
                (output.ty, output.modifier) = (ty, modifier);
            }
            if compares {
                check_equality(ours)?;
            }
        }
        left.columns
            .iter_mut()
            .for_each(|column| (column.table, column.number) = (0, 0));
        Ok((left.converted(), right.converted()))
    }
}
