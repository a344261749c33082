//! The binder: resolves the names and types of a syntax tree by PostgreSQL's rules.
//!
//! Each `SELECT` that is being bound has a [`Level`]. A reference to a column of an enclosing level
//! becomes an [`Expr::Outer`], whose value each level in between passes on to its subquery.

mod call;
mod clauses;
mod coerce;
mod collation;
mod common;
mod compare;
mod domains;
mod expression;
mod fold;
mod from;
mod grouping;
mod names;
mod notes;
mod overloads;
mod paths;
mod query;
mod records;
mod recursion;
mod rights;
mod routines;
mod rules;
mod scope;
mod select;
mod size;
mod target;
mod variables;
mod views;
mod window;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use flotilla_sql_syntax::ast;
use flotilla_sql_types::{self as types, Error, Modifier, NO_MODIFIER, Result, Type, code};

use super::estimate::{Facts, Premises};
use super::logical::{self, Statement};
use super::plan::{AggregateCall, Expr, Node, Plan, SetCall, Step, Window};
use super::planner::{Memo, Planner};
use crate::client;
use crate::schema::Catalog;
use crate::txn::Context;
pub(super) use call::labels_of;
use collation::Collation;
use common::CommonTable;
pub(super) use names::column_name;
pub(super) use notes::{ColumnNote, NodeId, Notes, node_id};
pub(super) use records::{FIELD_MARK, field_name};
use records::{RowType, WrittenField};
pub(super) use routines::COLLATED;
use scope::Relation;
pub(crate) use scope::Scope;
pub(crate) use target::{Point, TargetRows};

/// A bound expression with its type.
#[derive(Clone)]
pub(crate) struct Typed {
    pub(crate) expr: Expr,
    /// [`Type::UNKNOWN`] for a string literal, a null, or a parameter that has no type yet.
    pub(crate) ty: Type,
    pub(crate) modifier: Modifier,
    collation: Collation,
    /// The byte offset of its first token.
    pub(crate) offset: usize,
    /// The node of the syntax tree whose value it is.
    node: Option<NodeId>,
}

impl Typed {
    fn new(expr: Expr, ty: Type, offset: usize) -> Self {
        Self {
            expr,
            ty,
            modifier: NO_MODIFIER,
            collation: Collation::DEFAULT,
            offset,
            node: None,
        }
    }

    pub(crate) fn column(slot: usize, ty: Type, modifier: Modifier) -> Self {
        Self {
            modifier,
            ..Self::new(Expr::column(slot), ty, 0)
        }
    }
}

/// A [`client::Column`] with its collation.
#[derive(Clone)]
struct OutputColumn {
    name: String,
    ty: Type,
    modifier: Modifier,
    collation: Collation,
    table: u32,
    number: i16,
}

/// A planned query.
pub(crate) struct Query {
    pub(crate) plan: Plan,
    pub(crate) columns: Vec<client::Column>,
}

/// The state of one `SELECT`, or of one expression outside of any.
#[derive(Default)]
struct Level {
    /// The names that expressions can use now, and the number of slots so far.
    scope: Scope,
    /// The tables, subqueries and functions of `FROM`, visible or not.
    relations: Vec<Arc<Relation>>,
    /// The slots that an outer join can fill with nulls.
    nullable: Vec<Range<usize>>,
    /// For each item within an outer join, a slot that is null only where the item has no row.
    witnesses: Vec<usize>,
    /// Whether the item of `FROM` that is being bound is a part of an outer join.
    is_in_outer_join: bool,
    /// Whether it stands for the steps of a recursive query, which receive no captured values of their own.
    is_recursion: bool,
    /// The clause that is being bound, as errors name it.
    clause: &'static str,
    /// The number of slots that calls fill.
    calls: usize,
    aggregates: Vec<AggregateCall>,
    groupings: Vec<grouping::GroupingCall>,
    windows: Vec<Window>,
    named_windows: Vec<(ast::Name, ast::Window)>,
    /// The set-returning functions of the select list, each with its slot.
    sets: Vec<(usize, SetCall)>,
    /// The values of this level that the subquery being bound reads, each with its id.
    captures: Vec<(usize, Expr)>,
    /// The number of references to its columns so far.
    reads: usize,
}

impl Level {
    /// Reserves slots, and returns the first.
    fn allocate(&mut self, count: usize) -> usize {
        self.scope.width += count;
        self.scope.width - count
    }

    /// Reserves the slot for the result of an aggregate, a window or a set-returning function.
    fn allocate_call(&mut self) -> Result<usize> {
        self.calls += 1;
        query::check_column_count(self.calls).map(|()| self.allocate(1))
    }

    /// Whether the clause is evaluated after `GROUP BY` and `HAVING`.
    fn is_in_output(&self) -> bool {
        matches!(self.clause, "SELECT" | "ORDER BY" | "DISTINCT ON")
    }

    fn is_aggregate(&self, slot: usize) -> bool {
        self.aggregates.iter().any(|call| call.slot == slot)
            || self.groupings.iter().any(|call| call.slot == slot)
    }

    fn window_of(&self, slot: usize) -> Option<&Window> {
        self.windows
            .iter()
            .find(|window| window.calls.iter().any(|call| call.slot == slot))
    }

    fn is_set(&self, slot: usize) -> bool {
        self.sets.iter().any(|set| set.0 == slot)
    }
}

/// What a subquery takes from the queries around it.
struct Dependencies {
    captures: Vec<(usize, Expr)>,
    /// The outermost level that it reads, if that encloses it.
    reach: Option<usize>,
    is_volatile: bool,
}

/// Binds the parts of one statement. After an error it must not be used again.
pub(crate) struct Binder<'a> {
    pub(super) catalog: &'a Catalog,
    pub(super) types: &'a types::Context,
    pub(super) notes: Option<Box<Notes>>,
    /// The modifier of a `record` is a position here.
    row_types: Vec<Arc<RowType>>,
    /// The fields of each `ROW(...)`, by its offset.
    written_rows: BTreeMap<usize, Vec<WrittenField>>,
    /// The positions and collations of the last result's columns, except those with the default.
    result_collations: Vec<(usize, Collation)>,
    /// For each aggregate of an outer query that is being bound, the positions in `commons` that it must not read.
    outer_aggregates: Vec<Range<usize>>,
    rights: rights::Rights,
    /// See [`rules`].
    has_legacy_rules: bool,
    /// See [`rules`].
    pub(crate) ignores_domain_collations: bool,
    /// Whether an expression has taken its collation from a domain.
    pub(crate) has_domain_collations: bool,
    /// Whether the names that are being bound come from a descriptor.
    is_in_definition: bool,
    /// Those of the routine whose statement this is.
    variables: Option<Arc<crate::txn::Variables>>,
    /// See [`Catalog::sees_writes`].
    pub(crate) sees_writes: bool,
    pub(super) needs_current_rules: bool,
    /// Whether the plan will never run, so that it stays empty.
    pub(crate) is_dry_run: bool,
    /// The height of the syntax tree down to the current node, through all views.
    depth: usize,
    /// The views that have been expanded.
    views: usize,
    parameters: Vec<Option<Type>>,
    levels: Vec<Level>,
    /// The visible common table expressions, innermost last.
    commons: Vec<CommonTable>,

    /// The outermost level that the subquery being bound has read.
    reach: usize,
    statement: Statement,
    memo: Memo,
    facts: Facts<'a>,
    height: size::Height,
    folded_bytes: Cell<usize>,
    table_references: usize,
    /// Counts volatile calls, and whatever else makes it matter how often a query runs.
    volatile_calls: usize,
    has_parameters: bool,
    /// The parameter, counted from 0, of each use so far.
    parameter_uses: Vec<usize>,
    has_side_effects: bool,
    has_subqueries: bool,
    locks_rows: bool,
}

impl<'a> Binder<'a> {
    /// A parameter without a type, or beyond the list, takes its type from its use.
    pub(crate) fn new(
        catalog: &'a Catalog,
        types: &'a types::Context,
        mut parameters: Vec<Option<Type>>,
    ) -> Self {
        for parameter in &mut parameters {
            parameter.take_if(|ty| *ty == Type::UNKNOWN);
        }
        Self {
            catalog,
            types,
            parameters,
            notes: None,
            row_types: Vec::new(),
            written_rows: BTreeMap::new(),
            result_collations: Vec::new(),
            outer_aggregates: Vec::new(),
            rights: rights::Rights::default(),
            has_legacy_rules: false,
            ignores_domain_collations: false,
            has_domain_collations: false,
            is_in_definition: false,
            variables: None,
            sees_writes: false,
            needs_current_rules: false,
            is_dry_run: false,
            depth: 0,
            views: 0,
            levels: Vec::new(),
            commons: Vec::new(),

            reach: usize::MAX,
            statement: Statement::default(),
            memo: Memo::default(),
            facts: Facts::default(),
            height: size::Height::default(),
            folded_bytes: Cell::new(0),
            table_references: 0,
            volatile_calls: 0,
            has_parameters: false,
            parameter_uses: Vec::new(),
            has_side_effects: false,
            has_subqueries: false,
            locks_rows: false,
        }
    }

    /// Like [`Self::new`], and it plans with the session's samples and settings. With `has_values` it also looks at its parameters.
    pub(crate) fn for_session(
        cx: &'a Context,
        parameters: Vec<Option<Type>>,
        has_values: bool,
    ) -> Self {
        let binder = Self {
            facts: Facts::new(cx, has_values),
            ..Self::new(cx.catalog(), &cx.types, parameters)
        };
        match cx.routines.variables.clone() {
            Some(variables) => binder.with_variables(variables),
            None => binder,
        }
    }

    /// The premises of all plans so far.
    pub(crate) fn take_premises(&self) -> Premises {
        self.facts.take_premises()
    }

    /// While this has a list, the planner adds the name of each rewrite that changes a query.
    pub(crate) fn rewrites(&mut self) -> &mut Option<Vec<&'static str>> {
        &mut self.statement.rewrites
    }

    fn planner(&mut self) -> Planner<'_> {
        Planner {
            statement: &mut self.statement,
            memo: &mut self.memo,
            facts: &self.facts,
        }
    }

    fn plan(&mut self, query: logical::Query) -> Result<Node> {
        let node = self.planner().plan(query)?;
        size::check_height(self.memo.height).map(|()| node)
    }

    fn plan_subqueries(&mut self, expr: &mut Expr) -> Result<()> {
        self.planner().plan_subqueries(expr)?;
        size::check_height(self.memo.height)
    }

    /// The types of all parameters, or 42P18 if one has none.
    pub(crate) fn parameter_types(&self) -> Result<Vec<Type>> {
        if self.variables.is_some() {
            return Ok(Vec::new());
        }
        let known = |(ty, number): (&Option<Type>, usize)| {
            ty.ok_or_else(|| {
                let message = format!("could not determine data type of parameter ${number}");
                Error::new(code::INDETERMINATE_DATATYPE, message)
            })
        };
        self.parameters.iter().zip(1..).map(known).collect()
    }

    pub(crate) fn has_parameters(&self) -> bool {
        self.has_parameters
    }

    pub(crate) fn has_subqueries(&self) -> bool {
        self.has_subqueries
    }

    /// Plans a query. Outputs of unknown type take those of `targets`, or else become text.
    pub(crate) fn query(&mut self, query: &ast::Query, targets: &[Type]) -> Result<Query> {
        let rows = self.rows(query)?;
        let rows = self.resolve_outputs(rows, targets)?;
        self.raise_denial()?;
        let (locks_rows, has_side_effects) = (self.locks_rows, self.has_side_effects);
        let mut plan = Plan {
            root: match self.is_dry_run {
                true => Step::Append([].into()).into(),
                false => self.plan(rows.query)?,
            },
            locks_rows,
            has_side_effects,
            is_row_by_row: false,
        };
        if has_side_effects {
            plan.order_steps(self.catalog);
        }
        Ok(Query {
            plan,
            columns: self.result_columns(rows.columns),
        })
    }

    /// Removes from the columns what means nothing outside of this binder.
    fn result_columns(&mut self, columns: Vec<OutputColumn>) -> Vec<client::Column> {
        self.result_collations.clear();
        let convert = |(at, mut column): (usize, OutputColumn)| {
            if column.collation != Collation::DEFAULT {
                self.result_collations.push((at, column.collation));
            }
            if column.modifier >= 0 && column.ty.element().unwrap_or(column.ty).is_record() {
                column.modifier = NO_MODIFIER;
            }
            client::Column {
                name: column.name,
                ty: column.ty,
                modifier: column.modifier,
                table: column.table,
                number: column.number,
                collation: column.collation.name(),
            }
        };
        columns.into_iter().enumerate().map(convert).collect()
    }

    /// Binds an expression outside of a query. Errors call its place `clause`.
    pub(crate) fn expression(
        &mut self,
        expr: &ast::Expr,
        scope: &Scope,
        clause: &'static str,
    ) -> Result<Typed> {
        self.enter(scope.clone(), clause);
        let mut typed = self.bind(expr)?;
        self.leave();
        self.raise_denial()?;
        self.plan_subqueries(&mut typed.expr)?;
        Ok(typed)
    }

    /// Like [`Self::expression`], for one that must be boolean.
    pub(crate) fn condition(
        &mut self,
        expr: &ast::Expr,
        scope: &Scope,
        clause: &'static str,
    ) -> Result<Expr> {
        let typed = self.expression(expr, scope, clause)?;
        self.coerce(typed, Type::BOOL, clause)
    }

    /// Binds the list of `RETURNING`.
    pub(crate) fn select_list(
        &mut self,
        items: &[ast::SelectItem],
        scope: &Scope,
    ) -> Result<(Vec<Expr>, Vec<client::Column>)> {
        self.enter(scope.clone(), "RETURNING");
        let (outputs, mut columns) = self.outputs(items)?;
        self.leave();
        let mut exprs = Vec::with_capacity(outputs.len());
        for (output, column) in outputs.into_iter().zip(&mut columns) {
            let mut output = self.resolved(output)?;
            self.plan_subqueries(&mut output.expr)?;
            column.ty = output.ty;
            exprs.push(output.expr);
        }
        Ok((exprs, self.result_columns(columns)))
    }

    fn enter(&mut self, scope: Scope, clause: &'static str) {
        self.levels.push(Level {
            scope,
            clause,
            ..Level::default()
        });
    }

    fn leave(&mut self) -> Level {
        self.levels.pop().expect("a level was entered")
    }

    fn level(&mut self) -> &mut Level {
        self.levels.last_mut().expect("a level was entered")
    }

    /// Binds something that runs apart from the current level, and may read its row.
    fn nested<T>(
        &mut self,
        bind: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<(T, Dependencies)> {
        let outer_reach = std::mem::replace(&mut self.reach, usize::MAX);
        let volatile_calls = self.volatile_calls;
        let bound = bind(self)?;
        let dependencies = Dependencies {
            captures: Vec::new(),
            reach: Some(self.reach).filter(|reach| *reach < self.levels.len()),
            is_volatile: self.volatile_calls > volatile_calls,
        };
        self.reach = self.reach.min(outer_reach);
        Ok((bound, dependencies))
    }

    /// Like [`Self::nested`], where the current level supplies the values that are read of it.
    fn capturing<T>(
        &mut self,
        bind: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<(T, Dependencies)> {
        let (bound, mut dependencies) = self.nested(bind)?;
        dependencies.captures = std::mem::take(&mut self.level().captures);
        Ok((bound, dependencies))
    }

    /// An expression over the row of the level at `depth`, as the current level reads it.
    fn capture(&mut self, depth: usize, mut expr: Expr) -> Expr {
        self.check_read(depth, &expr);
        self.levels[depth].reads += 1;
        if depth + 1 == self.levels.len() {
            return expr;
        }
        self.reach = self.reach.min(depth);
        let current = self.levels.len() - 1;
        for level in self.levels[depth..current]
            .iter_mut()
            .filter(|level| !level.is_recursion)
        {
            let known = level.captures.iter().find(|it| it.1 == expr).map(|it| it.0);
            expr = Expr::Outer(known.unwrap_or_else(|| {
                let id = self.statement.new_id();
                level.captures.push((id, expr));
                id
            }));
        }
        expr
    }
}

/// Loads the samples on which the plan of a query depends. An error in the query is left for the caller, which plans it next.
pub(crate) async fn load_samples(
    cx: &Context,
    query: &ast::Query,
    parameters: &[Type],
) -> Result<()> {
    let tables = {
        let _frame = types::budget::frame();
        let mut binder =
            Binder::for_session(cx, parameters.iter().copied().map(Some).collect(), false);
        binder
            .query(query, &[])
            .map_or(Vec::new(), |_| binder.take_premises().unloaded)
    };
    cx.load_samples(&tables).await
}

fn fail<T>(code: &'static str, message: impl Into<String>, offset: usize) -> Result<T> {
    Err(Error::new(code, message).at(offset))
}

fn unsupported<T>(feature: &str, offset: usize) -> Result<T> {
    Err(Error::unsupported(feature).at(offset))
}
