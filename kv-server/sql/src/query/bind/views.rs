//! Views and sequences in `FROM`.

use std::sync::Arc;

use flotilla_sql_syntax::MAX_DEPTH;
use flotilla_sql_syntax::ast;
use flotilla_sql_types::{Error, NO_MODIFIER, Result, Value, code};

use super::from::Sources;
use super::query::computed_column;
use super::scope::Kind;
use super::{Binder, OutputColumn};
use crate::query::logical::{Derived, Query};
use crate::query::plan::{Expr, SetCall, SetFunction};
use crate::schema::{Sequence, Table};

/// The most views that one statement expands. Their number can grow exponentially with their depth.
const VIEWS_MAX: usize = 1000;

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
        let volatile_calls = self.volatile_calls;
        let outer = (
            std::mem::take(&mut self.levels),
            commons,
            self.notes.take(),
            self.reach,
        );
        let reader = self.enter_view(view);
        let rows = self.resolved_rows(query).map_err(Error::without_position);
        self.rights.reader = reader;
        (self.levels, self.commons, self.notes, self.reach) = outer;
        let mut rows = rows?;
        rows.columns.iter_mut().zip(0..).for_each(declare);
        self.add_source(
            Derived {
                is_volatile: self.volatile_calls > volatile_calls,
                ..Derived::new(rows.query, name, 0..0)
            },
            Kind::View(view.clone()),
            rows.columns,
            &[],
        )
    }

    pub(super) fn sequence_source(&mut self, sequence: &Sequence, name: &str) -> Result<Sources> {
        if self.notes.is_some() {
            return Err(Error::unsupported(
                "a view that reads a sequence as a table",
            ));
        }
        let arguments = vec![Expr::Constant(Value::Int(sequence.oid.into()))];
        let query = Query::Function(Box::new(SetCall {
            function: SetFunction::Sequence,
            arguments,
            shape: None,
        }));
        let columns = Sequence::COLUMNS.map(|(name, ty)| computed_column(name, ty, NO_MODIFIER));
        self.add_source(
            Derived::new(query, name, 0..0),
            Kind::Function,
            columns.into(),
            &[],
        )
    }
}
