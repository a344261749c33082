//! One `SELECT`: its list, and the clauses that group, order, limit and lock its rows.

use std::cell::RefCell;

use flotilla_sql_store::Mode;
use flotilla_sql_syntax::ast::{self, ExprKind, LockStrength, QueryBody, SelectItem};
use flotilla_sql_types::{Error, Result, Type, budget, code};

use super::call::check_equality;
use super::clauses::{Clauses, Ordinal};
use super::from::Sources;
use super::names::column_name;
use super::query::{Rows, check_column_count, computed_column};
use super::scope::{Kind, Relation};
use super::size::count_copy;
use super::{Binder, Level, OutputColumn, Scope, Typed, fail};
use crate::query::logical::{Derived, Query};
use crate::query::plan::{Expr, LockTarget, Op, Window};
use crate::schema::{CONSTRAINT, Privileges, system};

/// The values that a `SELECT` computes: its columns, then those that only its clauses need.
pub(super) struct Targets {
    values: Vec<Typed>,
    columns: Vec<OutputColumn>,
}

fn lock_name(locking: &ast::Locking) -> &'static str {
    match locking.strength {
        LockStrength::KeyShare => "FOR KEY SHARE",
        LockStrength::Share => "FOR SHARE",
        LockStrength::NoKeyUpdate => "FOR NO KEY UPDATE",
        LockStrength::Update => "FOR UPDATE",
    }
}

pub(super) fn cannot_lock(locking: &ast::Locking, obstacle: &str) -> Error {
    let message = format!("{} is not allowed with {obstacle}", lock_name(locking));
    Error::new(code::FEATURE_NOT_SUPPORTED, message)
}

impl Binder<'_> {
    /// Binds the clauses in PostgreSQL's order, which decides the types of parameters.
    pub(super) fn select(&mut self, select: &ast::Select, query: &ast::Query) -> Result<Rows> {
        self.enter(Scope::empty(), "FROM");
        let mut plan = Clauses::default();
        plan.select.group = self.sources(Sources::default(), &select.from)?;
        self.name_windows(&select.windows)?;
        self.level().clause = "SELECT";
        let (values, columns) = self.outputs(&select.items)?;
        let mut targets = Targets { values, columns };
        if let Some(filter) = &select.filter {
            self.clause(filter, "WHERE")?
                .split_into(&mut plan.select.group.conditions);
        }
        if let Some(having) = &select.having {
            plan.having = Some(self.clause(having, "HAVING")?);
        }
        self.order_by(&query.order_by, &mut targets, &mut plan)?;
        if !select.group_by.is_empty() {
            plan.sets = self.grouping_sets(select, &mut targets, &mut plan)?;
        }
        if let Some(on) = &select.distinct {
            self.distinct_on(on, &mut targets, &mut plan)?;
        }
        self.limits(query, &mut plan)?;
        self.finish_select(query, targets, plan)
    }

    /// Applies the clauses of a query to the rows of its `VALUES` or its set operation.
    pub(super) fn order_and_limit(&mut self, rows: Rows, query: &ast::Query) -> Result<Rows> {
        let is_values = matches!(query.body, QueryBody::Values(_));
        if let Some(locking) = query.locking.first() {
            return Err(cannot_lock(
                locking,
                if is_values {
                    "VALUES"
                } else {
                    "UNION/INTERSECT/EXCEPT"
                },
            ));
        }
        if query.order_by.is_empty() && query.limit.is_none() && query.offset.is_none() {
            return Ok(rows);
        }
        self.enter(Scope::empty(), "SELECT");
        let source = Derived {
            is_wrapped: true,
            is_volatile: self.volatile_calls > 0,
            ..Derived::new(rows.query, "", 0..0)
        };
        let sources = self.add_source(source, Kind::Other, rows.columns.clone(), &[])?;
        let mut plan = Clauses::default();
        plan.select.group = self.sources(sources, &[])?;
        let mut targets = Targets {
            values: rows.outputs,
            columns: rows.columns,
        };
        self.order_by(&query.order_by, &mut targets, &mut plan)?;
        if let Some(extra) = targets
            .values
            .get(targets.columns.len())
            .filter(|_| !is_values)
        {
            let message = "invalid UNION/INTERSECT/EXCEPT ORDER BY clause";
            return Err(Error::new(code::FEATURE_NOT_SUPPORTED, message)
                .detail("Only result column names can be used, not expressions or functions.")
                .hint("Add the expression/function to every SELECT, or move the UNION into a FROM clause.")
                .at(extra.offset));
        }
        self.limits(query, &mut plan)?;
        self.finish_select(query, targets, plan)
    }

    /// Binds the condition of a clause.
    pub(super) fn clause(&mut self, condition: &ast::Expr, name: &'static str) -> Result<Expr> {
        self.level().clause = name;
        self.test(condition, name)
    }

    pub(super) fn outputs(
        &mut self,
        items: &[SelectItem],
    ) -> Result<(Vec<Typed>, Vec<OutputColumn>)> {
        let (mut values, mut columns) = (Vec::new(), Vec::new());
        for item in items {
            match item {
                SelectItem::Star { qualifier, offset } => {
                    self.expand_star(qualifier, *offset, &mut values, &mut columns)?;
                }
                SelectItem::Expr { expr, .. }
                    if self.expand_record(expr, &mut values, &mut columns)? => {}
                SelectItem::Expr { expr, alias } => {
                    let (value, table, number) = match &expr.kind {
                        ExprKind::Column(names) => self.column(names, expr.offset)?,
                        _ => (self.bind(expr)?, 0, 0),
                    };
                    let name = alias
                        .as_ref()
                        .map_or_else(|| column_name(expr), |alias| &alias.text);
                    let column = computed_column(name, value.ty, value.modifier);
                    columns.push(OutputColumn {
                        table,
                        number,
                        collation: value.collation,
                        ..column
                    });
                    values.push(value);
                }
            }
            check_column_count(values.len())?;
        }
        Ok((values, columns))
    }

    /// Finds or adds the target that an item of a clause means: an output by its name or its number,
    /// or else an expression. Returns its position, and its value at the place of the item.
    fn target(
        &mut self,
        expr: &ast::Expr,
        clause: &'static str,
        targets: &mut Targets,
    ) -> Result<(usize, Typed)> {
        self.level().clause = clause;
        let mut offset = expr.offset;
        let at = match self.named_target(expr, clause, targets)? {
            Some(at) => at,
            None => {
                let value = self.bind(expr)?;
                offset = value.offset;
                let mut known = targets.values.iter();
                let found =
                    known.position(|known| known.ty == value.ty && known.expr == value.expr);
                found.unwrap_or_else(|| {
                    targets.values.push(value);
                    targets.values.len() - 1
                })
            }
        };
        check_column_count(targets.values.len())?;
        count_copy(&targets.values[at].expr)?;
        budget::spend(budget::STEP * targets.values.len())?;
        targets.values[at] = self.resolved(targets.values[at].clone())?;
        Ok((
            at,
            Typed {
                offset,
                ..targets.values[at].clone()
            },
        ))
    }

    fn named_target(
        &mut self,
        expr: &ast::Expr,
        clause: &str,
        targets: &Targets,
    ) -> Result<Option<usize>> {
        use ExprKind as K;
        match &expr.kind {
            K::Column(names) if names.len() == 1 => {
                let (name, values) = (&names[0], &targets.values);
                if clause == "GROUP BY" && self.is_local_column(name) {
                    return Ok(None);
                }
                let mut found =
                    (0..targets.columns.len()).filter(|at| targets.columns[*at].name == *name);
                let first = found.next();
                if first.is_some_and(|first| found.any(|at| values[at].expr != values[first].expr))
                {
                    let message = format!("{clause} \"{name}\" is ambiguous");
                    return fail(code::AMBIGUOUS_COLUMN, message, expr.offset);
                }
                Ok(first)
            }
            K::Integer(number) if i32::try_from(*number).is_ok() => {
                match usize::try_from(number - 1) {
                    Ok(at) if at < targets.columns.len() => Ok(Some(at)),
                    _ => {
                        let message = format!("{clause} position {number} is not in select list");
                        fail(code::INVALID_COLUMN_REFERENCE, message, expr.offset)
                    }
                }
            }
            K::Integer(_) | K::Null | K::Bool(_) | K::Numeric(_) | K::String(_) => fail(
                code::SYNTAX_ERROR,
                format!("non-integer constant in {clause}"),
                expr.offset,
            ),
            _ => Ok(None),
        }
    }

    fn order_by(
        &mut self,
        items: &[ast::OrderItem],
        targets: &mut Targets,
        plan: &mut Clauses,
    ) -> Result<()> {
        for item in items {
            let (at, value) = self.target(&item.expr, "ORDER BY", targets)?;
            let order = self.sort_key(value, item)?.order;
            if plan.order.iter().all(|known| known.target != at) {
                plan.order.push(Ordinal { target: at, order });
            }
        }
        Ok(())
    }

    /// Adds a key of `GROUP BY`, and returns its position among the targets.
    pub(super) fn grouping_key(
        &mut self,
        item: &ast::Expr,
        targets: &mut Targets,
        plan: &mut Clauses,
    ) -> Result<usize> {
        let (at, value) = self.target(item, "GROUP BY", targets)?;
        let level = self.level();
        if let Some(offset) = value.expr.find_column(&|slot| level.is_aggregate(slot)) {
            let message = "aggregate functions are not allowed in GROUP BY";
            return fail(code::GROUPING_ERROR, message, offset);
        }
        if let Some(offset) = value
            .expr
            .find_column(&|slot| level.window_of(slot).is_some())
        {
            let message = "window functions are not allowed in GROUP BY";
            return fail(code::WINDOWING_ERROR, message, offset);
        }
        check_equality(&value)?;
        if !plan.grouping.contains(&at) {
            plan.grouping.push(at);
        }
        Ok(at)
    }

    /// `DISTINCT ON`, or without expressions `DISTINCT`.
    fn distinct_on(
        &mut self,
        on: &[ast::Expr],
        targets: &mut Targets,
        plan: &mut Clauses,
    ) -> Result<()> {
        if on.is_empty() {
            let count = targets.columns.len();
            if let Some(extra) = plan.order.iter().find(|key| key.target >= count) {
                let message =
                    "for SELECT DISTINCT, ORDER BY expressions must appear in select list";
                let offset = targets.values[extra.target].offset;
                return fail(code::INVALID_COLUMN_REFERENCE, message, offset);
            }
            for value in &mut targets.values[..count] {
                *value = self.resolved(value.clone())?;
                check_equality(value)?;
            }
            plan.distinct = (0..count).collect();
            return Ok(());
        }
        let mut offsets = Vec::new();
        for expr in on {
            let (at, value) = self.target(expr, "DISTINCT ON", targets)?;
            check_equality(&value)?;
            if !plan.distinct.contains(&at) {
                plan.distinct.push(at);
                offsets.push(value.offset);
            }
        }
        let leading = plan
            .order
            .iter()
            .take_while(|key| plan.distinct.contains(&key.target))
            .count();
        let has_others = leading < plan.order.len();
        for (at, offset) in plan.distinct.iter().zip(offsets) {
            if plan.order[..leading].iter().any(|key| key.target == *at) {
                continue;
            }
            if has_others {
                let message =
                    "SELECT DISTINCT ON expressions must match initial ORDER BY expressions";
                return fail(code::INVALID_COLUMN_REFERENCE, message, offset);
            }
            plan.order.push(Ordinal::ascending(*at));
        }
        Ok(())
    }

    fn limits(&mut self, query: &ast::Query, plan: &mut Clauses) -> Result<()> {
        if query.has_ties && !self.has_legacy_rules {
            check_ties(query)?;
        }
        plan.select.offset = query
            .offset
            .as_ref()
            .map(|e| self.row_count(e, "OFFSET"))
            .transpose()?;
        plan.select.has_ties = query.has_ties;
        plan.select.count = query
            .limit
            .as_ref()
            .map(|e| self.row_count(e, "LIMIT"))
            .transpose()?;
        Ok(())
    }

    /// A number of rows, which must not depend on the row.
    pub(super) fn row_count(&mut self, expr: &ast::Expr, clause: &'static str) -> Result<Expr> {
        let outer = std::mem::replace(&mut self.level().clause, clause);
        let value = self.bind(expr)?;
        self.level().clause = outer;
        let count = self.coerce(value, Type::INT8, clause)?;
        if let Some(offset) = count.find_column(&|_| true) {
            let message = format!("argument of {clause} must not contain variables");
            return fail(code::INVALID_COLUMN_REFERENCE, message, offset);
        }
        Ok(count)
    }

    /// Leaves the level, and checks what depends on all clauses.
    fn finish_select(
        &mut self,
        query: &ast::Query,
        targets: Targets,
        mut plan: Clauses,
    ) -> Result<Rows> {
        let level = self.leave();
        self.height.add(2 * level.windows.len())?;
        let Targets {
            mut values,
            columns,
        } = targets;
        if let Some(locking) = query.locking.first() {
            let obstacles = [
                (!plan.distinct.is_empty(), "DISTINCT clause"),
                (!plan.sets.is_empty(), "GROUP BY clause"),
                (plan.having.is_some(), "HAVING clause"),
                (!level.aggregates.is_empty(), "aggregate functions"),
                (!level.windows.is_empty(), "window functions"),
                (
                    !level.sets.is_empty(),
                    "set-returning functions in the target list",
                ),
            ];
            if let Some((_, obstacle)) = obstacles.iter().find(|obstacle| obstacle.0) {
                return Err(cannot_lock(locking, obstacle));
            }
            let locks = lock_targets(&level, &query.locking, self.has_legacy_rules)?;
            for lock in &locks {
                self.require(lock.table.oid, Privileges::UPDATE, &[]);
            }
            self.locks_rows |= !locks.is_empty();
            self.volatile_calls += locks.len();
            plan.select.lock(locks, &self.statement);
        }
        if !plan.sets.is_empty() || plan.having.is_some() || !level.aggregates.is_empty() {
            plan.select.is_grouped = true;
            if plan.grouping.is_empty() && level.aggregates.is_empty() {
                // The one group does not depend on any row.
                plan.select.group.conditions = vec![Expr::bool(false)];
            }
            let keys = plan.grouping.iter().map(|at| &values[*at].expr).collect();
            let grouping = Grouping {
                level: &level,
                keys,
                common: plan
                    .grouping
                    .iter()
                    .filter(|at| plan.is_in_all_sets(**at))
                    .filter_map(|at| values[*at].expr.as_column())
                    .collect(),
                used_keys: RefCell::default(),
            };
            let exprs = values.iter().map(|value| &value.expr).chain(&plan.having);
            let mut exprs = exprs.chain(level.windows.iter().flat_map(Window::exprs));
            exprs.try_for_each(|expr| grouping.check(expr, false))?;
            if let Some(notes) = &mut self.notes {
                notes.uses.extend(
                    grouping
                        .used_keys
                        .take()
                        .into_iter()
                        .map(|key| (key, CONSTRAINT)),
                );
            }
        }
        let take = |value: &mut Typed| match value.ty {
            Type::UNKNOWN => (value.expr.clone(), value.ty),
            _ => (std::mem::replace(&mut value.expr, Expr::Held), value.ty),
        };
        let targets = values.iter_mut().map(take).collect();
        (plan.select.width, plan.select.aggregates) = (level.scope.width, level.aggregates);
        plan.select.windows = level.windows;
        values.truncate(columns.len());
        let select = plan.finish(targets, columns.len(), level.sets, &level.groupings)?;
        Ok(Rows::new(Query::Select(select), columns, values))
    }
}

fn check_ties(query: &ast::Query) -> Result<()> {
    if query
        .locking
        .iter()
        .any(|it| it.wait == ast::LockWait::SkipLocked)
    {
        let message = "SKIP LOCKED and WITH TIES options cannot be used together";
        return Err(Error::new(code::SYNTAX_ERROR, message));
    }
    if query
        .limit
        .iter()
        .any(|it| matches!(it.kind, ExprKind::Null))
    {
        let message = "row count cannot be null in FETCH FIRST ... WITH TIES clause";
        return Err(Error::new(code::INVALID_ROW_COUNT_IN_LIMIT_CLAUSE, message));
    }
    Ok(())
}

/// The tables that clauses such as `FOR UPDATE` lock, each in the strongest of its modes.
fn lock_targets(
    level: &Level,
    clauses: &[ast::Locking],
    is_legacy: bool,
) -> Result<Vec<LockTarget>> {
    for locking in clauses {
        for table in &locking.tables {
            let (name, clause) = (&table.text, lock_name(locking));
            let kind = match level
                .relations
                .iter()
                .find(|r| r.name == *name)
                .map(|r| &r.kind)
            {
                Some(Kind::Function) => "a function",
                Some(Kind::Common | Kind::WorkTable) => "a WITH query",
                Some(_) => continue,
                None => {
                    let message =
                        format!("relation \"{name}\" in {clause} clause not found in FROM clause");
                    return fail(code::UNDEFINED_TABLE, message, table.offset);
                }
            };
            let message = format!("{clause} cannot be applied to {kind}");
            return fail(code::FEATURE_NOT_SUPPORTED, message, table.offset);
        }
    }
    let mut targets = Vec::new();
    for relation in &level.relations {
        let applies = |locking: &&ast::Locking| {
            locking.tables.is_empty() || locking.tables.iter().any(|t| t.text == relation.name)
        };
        let clauses = || clauses.iter().filter(applies);
        let Some(strongest) = clauses().max_by_key(|locking| locking.strength) else {
            continue;
        };
        let (base, clause) = (relation.slots.start, lock_name(strongest));
        let table = match &relation.kind {
            Kind::Table(table) if table.is_system() => {
                return Err(system::is_read_only(&table.name));
            }
            Kind::Table(table) if table.view.is_some() && !is_legacy => {
                let message = format!("cannot lock rows in materialized view \"{}\"", table.name);
                return Err(Error::new(code::WRONG_OBJECT_TYPE, message));
            }
            Kind::Table(table) => table.clone(),
            Kind::Subquery | Kind::View(_) => {
                return Err(
                    Error::unsupported(format_args!("{clause} of a subquery in FROM"))
                        .hint("Move the clause into the subquery, or name the tables with OF."),
                );
            }
            _ => continue,
        };
        if level.nullable.iter().any(|slots| slots.contains(&base)) {
            let message =
                format!("{clause} cannot be applied to the nullable side of an outer join");
            return Err(Error::new(code::FEATURE_NOT_SUPPORTED, message));
        }
        let mode = match strongest.strength {
            LockStrength::KeyShare => Mode::AccessShare,
            LockStrength::Share => Mode::RowShare,
            LockStrength::NoKeyUpdate => Mode::Exclusive,
            LockStrength::Update => Mode::AccessExclusive,
        };
        let wait = clauses()
            .map(|locking| locking.wait)
            .fold(strongest.wait, Ord::max);
        targets.push(LockTarget {
            table,
            base,
            mode,
            wait,
        });
    }
    Ok(targets)
}

/// The keys of `GROUP BY`.
struct Grouping<'a> {
    level: &'a Level,
    keys: Vec<&'a Expr>,
    /// The slots that are keys in all grouping sets.
    common: Vec<usize>,
    /// The primary keys that determine columns which are not grouped.
    used_keys: RefCell<Vec<u32>>,
}

impl Grouping<'_> {
    /// Fails unless an expression has one value in each group.
    fn check(&self, expr: &Expr, is_in_subquery: bool) -> Result<()> {
        budget::spend(self.keys.len())?;
        match expr {
            _ if self.keys.contains(&expr) => Ok(()),
            Expr::Column(slot, position) => self
                .check_slot(*slot, is_in_subquery)
                .map_err(|error| error.at(position.0)),
            Expr::Apply(Op::Subquery(query), operands) => {
                let (left, captured) = operands.split_at(operands.len() - query.captures.len());
                left.iter()
                    .try_for_each(|expr| self.check(expr, is_in_subquery))?;
                captured.iter().try_for_each(|expr| self.check(expr, true))
            }
            _ => expr
                .operands()
                .iter()
                .try_for_each(|expr| self.check(expr, is_in_subquery)),
        }
    }

    fn check_slot(&self, slot: usize, is_in_subquery: bool) -> Result<()> {
        if let Some((_, set)) = self.level.sets.iter().find(|set| set.0 == slot) {
            return set
                .arguments
                .iter()
                .try_for_each(|expr| self.check(expr, is_in_subquery));
        }
        let owner = self
            .level
            .relations
            .iter()
            .find(|relation| relation.slots.contains(&slot));
        let Some(relation) = owner.filter(|relation| !self.has_primary_key(relation)) else {
            return Ok(());
        };
        let field = relation
            .fields
            .iter()
            .find(|field| field.expr.as_column() == Some(slot));
        let name = format!(
            "{}.{}",
            relation.name,
            field.map_or("", |field| &field.column.name)
        );
        let message = if is_in_subquery {
            format!("subquery uses ungrouped column \"{name}\" from outer query")
        } else {
            format!(
                "column \"{name}\" must appear in the GROUP BY clause or be used in an aggregate \
                 function"
            )
        };
        Err(Error::new(code::GROUPING_ERROR, message))
    }

    /// Whether the keys include the primary key of a table, which determines its other columns.
    fn has_primary_key(&self, relation: &Relation) -> bool {
        let Kind::Table(table) = &relation.kind else {
            return false;
        };
        let is_key = |position| self.common.contains(&(relation.slots.start + position));
        let key = table
            .primary_key
            .as_ref()
            .filter(|key| key.columns().all(is_key));
        self.used_keys.borrow_mut().extend(key.map(|key| key.oid));
        key.is_some()
    }
}
