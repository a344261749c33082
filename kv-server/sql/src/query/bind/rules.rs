//! Chooses the rules by which a stored definition is bound.
//!
//! Under the *legacy rules*, collations have no effect, a subscript of `jsonb` is `->`, `t.*` in a row is one field, the alias of a
//! function is a record, and some queries are valid that PostgreSQL refuses. Some functions have [other results](legacy).
//! Stored definitions may rely on them:
//!
//! - A table's expression must keep its meaning, because index entries and rows were computed from it. So it has the legacy rules
//!   unless its text asks for the current ones.
//! - A view has the current rules, unless they refuse it or change the types of its columns.
//!
//! Under either rules, a cast or a call in a table's expression takes no collation from a domain, because stored index entries rely on
//! that. A new expression to which this would give another meaning is refused.

use std::borrow::Cow;
use std::sync::Arc;

use flotilla_sql_syntax::ast;
use flotilla_sql_types::cast::Cast;
use flotilla_sql_types::functions::{Function, legacy};
use flotilla_sql_types::{Result, Type, budget};

use super::{Binder, Query, Scope, Typed};
use crate::query::plan::{Callee, Expr, Op};
use crate::schema::{Expression, Table};

fn constant_text(operand: Option<&Expr>) -> Option<&str> {
    match operand? {
        Expr::Constant(value) => value.as_str(),
        _ => None,
    }
}

impl Binder<'_> {
    pub(crate) fn with_rules<T>(
        &mut self,
        is_legacy: bool,
        bind: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let outer = std::mem::replace(&mut self.has_legacy_rules, is_legacy);
        let names = (
            self.variables.take(),
            std::mem::replace(&mut self.is_in_definition, true),
        );
        let bound = bind(self);
        (self.variables, self.is_in_definition) = names;
        self.has_legacy_rules = outer;
        bound
    }

    /// Whether the current rule applies to a construct to which the legacy rules give another meaning.
    pub(super) fn uses_current_rule(&mut self) -> bool {
        self.needs_current_rules = true;
        !self.has_legacy_rules
    }

    /// Makes a function follow the rules in effect, given its first two operands.
    pub(super) fn apply_rules(
        &self,
        function: &mut Function,
        first: Option<&Expr>,
        second: Option<&Expr>,
    ) -> Result<()> {
        if self.has_legacy_rules {
            legacy::apply(function, constant_text(first));
            return Ok(());
        }
        self.apply_pattern_rules(&mut function.name, &function.arguments, second)
    }

    /// In a definition, the current rules refuse a pattern that only the legacy rules accept. A query fails when it uses the pattern.
    pub(super) fn apply_pattern_rules(
        &self,
        name: &mut &'static str,
        types: &[Type],
        pattern: Option<&Expr>,
    ) -> Result<()> {
        if self.has_legacy_rules {
            *name = legacy::pattern_name(name, types).unwrap_or(name);
        } else if (self.is_dry_run || self.notes.is_some())
            && legacy::pattern_name(name, types).is_some()
            && let Some(pattern) = constant_text(pattern)
        {
            legacy::check_pattern(pattern)?;
        }
        Ok(())
    }

    pub(super) fn cast_by_rules(&self, cast: Cast) -> Op {
        let function = self.has_legacy_rules.then(|| legacy::cast(cast)).flatten();
        function.map_or(Op::Cast(cast), |function| {
            Op::Call(Callee(Arc::new(function)))
        })
    }

    pub(super) fn literal_by_rules<'t>(&self, ty: Type, text: &'t str) -> Cow<'t, str> {
        if self.has_legacy_rules {
            legacy::literal(ty, text)
        } else {
            text.into()
        }
    }

    /// Binds an expression of a table.
    pub(crate) fn stored(&mut self, stored: &Expression, scope: &Scope) -> Result<Typed> {
        let outer = std::mem::replace(&mut self.ignores_domain_collations, true);
        let typed = self.with_rules(!stored.has_current_rules, |binder| {
            binder.expression(&stored.ast, scope, "stored expressions")
        });
        self.ignores_domain_collations = outer;
        typed
    }

    pub(crate) fn stored_condition(&mut self, stored: &Expression, scope: &Scope) -> Result<Expr> {
        let typed = self.stored(stored, scope)?;
        self.coerce(typed, Type::BOOL, "CHECK")
    }

    /// Plans the query of a view.
    pub(crate) fn view_query(&mut self, view: &Table, query: &ast::Query) -> Result<Query> {
        self.with_rules(self.is_legacy_view(view, query)?, |binder| {
            binder.query(query, &[])
        })
    }

    pub(super) fn is_legacy_view(&self, view: &Table, query: &ast::Query) -> Result<bool> {
        let Some(definition) = view.view.as_ref().filter(|_| !view.is_system()) else {
            return Ok(false);
        };
        if let Some(known) = definition.has_legacy_rules.get() {
            return Ok(*known);
        }
        let mut trial = Box::new(Binder::new(self.catalog, self.types, Vec::new()));
        (trial.depth, trial.views, trial.is_dry_run) = (self.depth, self.views, true);
        trial.is_in_definition = true;
        let is_legacy = match trial.query(query, &[]) {
            Ok(bound) => {
                let types = bound.columns.iter().map(|column| column.ty);
                types.ne(view.columns.iter().map(|column| column.ty))
            }
            // A limit or a cancel says nothing about the view.
            Err(error) if error.code.starts_with('5') => return Err(error),
            // An interruption leaves constants uncomputed, so that equal expressions can differ, as in `GROUP BY`.
            Err(_) => budget::check().map(|()| true)?,
        };
        Ok(*definition.has_legacy_rules.get_or_init(|| is_legacy))
    }
}
