//! Calls of functions, aggregates and set-returning functions.

use std::sync::Arc;

use flotilla_sql_syntax::ast::{self, ExprKind};
use flotilla_sql_types::cast::{self, Coercion};
use flotilla_sql_types::functions::{self, Function, Volatility};
use flotilla_sql_types::key::Order;
use flotilla_sql_types::{Error, Result, Type, Value, code};

use super::window::builtin;
use super::{Binder, Typed, fail, unsupported};
use crate::query::plan::{AggregateCall, Callee, Expr, Key, Op, Position, SetCall};
use crate::schema::{SCHEMA, check_schema};
use crate::txn::session_function;

const ARGUMENTS_MAX: usize = 100;
const RANGES_FUNCTION: &str = "flotilla_ranges";
const RANGES_COLUMNS: [(Option<&str>, Type); 5] = [
    (Some("range_id"), Type::INT8),
    (Some("start_key"), Type::TEXT),
    (Some("end_key"), Type::TEXT),
    (Some("leader"), Type::TEXT),
    (Some("replicas"), Type::TEXT),
];

/// The names and types of the columns of a set-returning function.
pub(super) type SetColumns = Vec<(Option<&'static str>, Type)>;

pub(super) fn returns_set(call: &ast::Call) -> bool {
    call.name.name == RANGES_FUNCTION || functions::is_table_function(&call.name.name)
}

/// A clause as it appears in the errors about functions that it must not have.
pub(super) fn place(clause: &str) -> &str {
    match clause {
        "JOIN/ON" => "JOIN conditions",
        "CHECK" => "check constraints",
        "DEFAULT" => "DEFAULT expressions",
        _ => clause,
    }
}

pub(super) fn types_of(values: &[Typed]) -> Vec<Type> {
    values.iter().map(|value| value.ty).collect()
}

/// Fails if the call of a plain function has the syntax of an aggregate.
pub(super) fn check_plain(call: &ast::Call, offset: usize) -> Result<()> {
    let name = &call.name.name;
    let syntax = match call {
        _ if call.is_star => format!("{name}(*)"),
        _ if call.is_distinct => "DISTINCT".to_owned(),
        _ if !call.order_by.is_empty() => "ORDER BY".to_owned(),
        _ if call.filter.is_some() => "FILTER".to_owned(),
        _ => return Ok(()),
    };
    let message = format!("{syntax} specified, but {name} is not an aggregate function");
    fail(code::WRONG_OBJECT_TYPE, message, offset)
}

impl Binder<'_> {
    pub(super) fn call(&mut self, call: &ast::Call, offset: usize) -> Result<Typed> {
        if let Some(window) = &call.over {
            self.window_call(call, window, offset)
        } else if builtin(&call.name.name).is_some() {
            let message = format!("window function {} requires an OVER clause", call.name.name);
            fail(code::WRONG_OBJECT_TYPE, message, offset)
        } else if functions::is_aggregate(&call.name.name) {
            self.aggregate(call, offset)
        } else if returns_set(call) {
            self.set_in_list(call, offset)
        } else {
            let values = self.arguments(call, offset)?;
            let value = self
                .scalar(&call.name.name, values, offset)
                .map_err(|e| e.at(offset))?;
            check_plain(call, offset).map(|()| value)
        }
    }

    pub(super) fn arguments(&mut self, call: &ast::Call, offset: usize) -> Result<Vec<Typed>> {
        let name = &call.name;
        match name.schema.as_deref() {
            Some("pg_catalog") => {}
            Some(SCHEMA) => {
                let types = types_of(&self.bind_all(&call.arguments)?);
                let name = format!("{SCHEMA}.{}", name.name);
                functions::choose(&name, &[], &types).map_err(|error| error.at(offset))?;
            }
            schema => check_schema(schema).map_err(|error| error.at(offset))?,
        }
        if call.arguments.len() > ARGUMENTS_MAX {
            let message = format!("cannot pass more than {ARGUMENTS_MAX} arguments to a function");
            return fail(code::TOO_MANY_ARGUMENTS, message, offset);
        }
        let takes_relation = matches!(
            &*name.name,
            "nextval" | "currval" | "setval" | RANGES_FUNCTION
        );
        let mut values = Vec::with_capacity(call.arguments.len());
        for argument in &call.arguments {
            values.push(self.bind(match &argument.kind {
                // These functions take the name as text.
                ExprKind::Cast { value, to } if takes_relation && to.name == "regclass" => value,
                _ => argument,
            })?);
        }
        values.iter_mut().for_each(|value| self.refresh(value));
        Ok(values)
    }

    fn scalar(&mut self, name: &str, mut values: Vec<Typed>, offset: usize) -> Result<Typed> {
        let types = types_of(&values);
        if let Some(signature) = session_function(name, &types).transpose()? {
            let mut volatility = Volatility::Stable;
            if !signature.is_stable {
                (volatility, self.has_side_effects) = (Volatility::Volatile, true);
                self.volatile_calls += 1;
            }
            let operands = self.implicit_all(values, signature.arguments)?;
            let expr = Expr::Apply(Op::Session(signature.function, volatility), operands);
            return Ok(Typed::new(expr, signature.result, offset));
        }
        if let ("pg_typeof", [ty]) = (name, &types[..]) {
            let name = Expr::Constant(Value::text(&ty.to_string()));
            return Ok(Typed::new(name, Type::TEXT, offset));
        }
        match (functions::function(name, &types), &types[..]) {
            (Ok(function), _) => self.call_function(function, values, offset),
            // The name of a type casts to it.
            (Err(error), [from]) => match Type::by_name(name, &[]) {
                Ok(to) if cast::find(*from, to.0, Coercion::Explicit).is_some() => {
                    self.explicit(values.remove(0), to, offset)
                }
                _ => Err(error),
            },
            (Err(error), _) => Err(error),
        }
    }

    pub(super) fn call_function(
        &mut self,
        function: Function,
        values: Vec<Typed>,
        offset: usize,
    ) -> Result<Typed> {
        self.volatile_calls += usize::from(function.volatility == Volatility::Volatile);
        let (ty, operands) = (
            function.result,
            self.implicit_all(values, &function.arguments)?,
        );
        Ok(Typed::new(
            self.apply(Op::Call(Callee(Arc::new(function))), operands),
            ty,
            offset,
        ))
    }

    pub(super) fn set_call(
        &mut self,
        call: &ast::Call,
        at: usize,
    ) -> Result<(SetCall, SetColumns)> {
        let (name, values) = (&call.name.name, self.arguments(call, at)?);
        check_plain(call, at)?;
        let types = types_of(&values);
        if name == RANGES_FUNCTION {
            functions::choose(name, &[&[Type::TEXT]], &types).map_err(|error| error.at(at))?;
            let arguments = self.implicit_all(values, &[Type::TEXT])?;
            return Ok((
                SetCall {
                    function: None,
                    arguments,
                },
                RANGES_COLUMNS.to_vec(),
            ));
        }
        let function = functions::table_function(name, &types).map_err(|error| error.at(at))?;
        let arguments = self.implicit_all(values, &function.arguments)?;
        let columns = function.columns.clone();
        Ok((
            SetCall {
                function: Some(function),
                arguments,
            },
            columns,
        ))
    }

    /// A set-returning function outside of `FROM`.
    fn set_in_list(&mut self, call: &ast::Call, offset: usize) -> Result<Typed> {
        let (set, columns) = self.set_call(call, offset)?;
        let level = self.level();
        if !level.is_in_output() && level.clause != "GROUP BY" {
            let message = format!(
                "set-returning functions are not allowed in {}",
                place(level.clause)
            );
            return fail(code::FEATURE_NOT_SUPPORTED, message, offset);
        }
        let [(_, ty)] = columns[..] else {
            return unsupported("a function with several columns outside of FROM", offset);
        };
        let slot = match level.sets.iter().find(|known| known.1.is_same(&set)) {
            Some(known) => known.0,
            None => {
                let slot = level.allocate_call()?;
                level.sets.push((slot, set));
                slot
            }
        };
        Ok(Typed::new(Expr::Column(slot, Position(offset)), ty, offset))
    }

    /// A key of `ORDER BY`.
    pub(super) fn sort_key(&mut self, value: Typed, item: &ast::OrderItem) -> Result<Key> {
        let Typed {
            expr, ty, offset, ..
        } = self.resolved(value)?;
        if !ty.is_ordered() {
            let message = format!("could not identify an ordering operator for type {ty}");
            return Err(Error::new(code::UNDEFINED_FUNCTION, message)
                .hint("Use an explicit ordering operator or modify the query.")
                .at(offset));
        }
        let (is_descending, nulls_first) = (item.is_descending, item.nulls_first);
        Ok(Key {
            expr,
            ty,
            order: Order {
                is_descending,
                nulls_first,
                is_nullable: true,
            },
        })
    }

    fn aggregate(&mut self, call: &ast::Call, offset: usize) -> Result<Typed> {
        let captured: Vec<usize> = self
            .levels
            .iter()
            .map(|level| level.captures.len())
            .collect();
        let bound = self.aggregate_call(call, offset)?;
        self.add_aggregate(bound, &captured, offset)
    }

    pub(super) fn aggregate_call(
        &mut self,
        call: &ast::Call,
        offset: usize,
    ) -> Result<Box<AggregateCall>> {
        let values = self.arguments(call, offset)?;
        let (mut filter, mut order) = (None, Vec::new());
        if let Some(condition) = &call.filter {
            let clause = std::mem::replace(&mut self.level().clause, "FILTER");
            filter = Some(self.test(condition, "FILTER")?);
            self.level().clause = clause;
        }
        for item in &call.order_by {
            let value = self.bind(&item.expr)?;
            if call.is_distinct && !values.iter().any(|argument| argument.expr == value.expr) {
                let message = "in an aggregate with DISTINCT, ORDER BY expressions must appear in \
                               argument list";
                return fail(code::INVALID_COLUMN_REFERENCE, message, value.offset);
            }
            order.push(self.sort_key(value, item)?);
        }
        self.resolve_aggregate(call, values, filter, order)
            .map_err(|error| error.at(offset))
    }

    fn resolve_aggregate(
        &mut self,
        call: &ast::Call,
        values: Vec<Typed>,
        filter: Option<Expr>,
        mut order: Vec<Key>,
    ) -> Result<Box<AggregateCall>> {
        let name = &call.name.name;
        let function = functions::aggregate(name, &types_of(&values))?;
        if values.is_empty() && !call.is_star {
            let message =
                format!("{name}(*) must be used to call a parameterless aggregate function");
            return Err(Error::new(code::WRONG_OBJECT_TYPE, message));
        }
        if call.is_distinct {
            values.iter().try_for_each(check_equality)?;
        }
        let arguments = self.implicit_all(values, &function.arguments)?;
        // PostgreSQL finds duplicates by sorting, and that order shows in a collected result.
        if call.is_distinct && name.ends_with("_agg") {
            let pairs = arguments.iter().zip(&function.arguments);
            order.extend(pairs.map(|(expr, ty)| Key::new(expr.clone(), *ty)));
        }
        let is_distinct = call.is_distinct;
        Ok(Box::new(AggregateCall {
            slot: 0,
            function,
            arguments,
            is_distinct,
            order,
            filter,
        }))
    }

    /// Adds an aggregate to the innermost level whose columns it reads. `captured` has the number of
    /// captures of each level before its arguments were bound.
    fn add_aggregate(
        &mut self,
        mut call: Box<AggregateCall>,
        captured: &[usize],
        offset: usize,
    ) -> Result<Typed> {
        let mut depth = self.levels.len() - 1;
        let reads = |id| {
            call.exprs()
                .any(|expr| expr.any(&mut |e| *e == Expr::Outer(id)))
        };
        if !call.exprs().any(|expr| expr.reads(&|_| true))
            && let Some(outer) = self
                .levels
                .iter()
                .rposition(|l| l.captures.iter().any(|c| reads(c.0)))
        {
            if call.exprs().any(Expr::may_wait) {
                return unsupported("a subquery within an aggregate of an outer query", offset);
            }
            depth = outer;
            let captures = &mut self.levels[depth].captures;
            let keys = call.order.iter_mut().map(|key| &mut key.expr);
            for expr in call
                .arguments
                .iter_mut()
                .chain(&mut call.filter)
                .chain(keys)
            {
                expr.replace(&mut |expr| {
                    captures
                        .iter()
                        .find(|c| *expr == Expr::Outer(c.0))
                        .map(|c| c.1.clone())
                });
            }
            captures.truncate(captured[depth]);
        }
        let level = &mut self.levels[depth];
        let find = |test: &dyn Fn(usize) -> bool| call.exprs().find_map(|e| e.find_column(test));
        if let Some(inner) = find(&|slot| level.is_aggregate(slot)) {
            return fail(
                code::GROUPING_ERROR,
                "aggregate function calls cannot be nested",
                inner,
            );
        }
        if let Some(inner) = find(&|slot| level.is_set(slot)) {
            let message = "aggregate function calls cannot contain set-returning function calls";
            return Err(Error::new(code::FEATURE_NOT_SUPPORTED, message)
                .hint(SET_HINT)
                .at(inner));
        }
        if let Some(inner) = find(&|slot| level.window_of(slot).is_some()) {
            let message = "aggregate function calls cannot contain window function calls";
            return fail(code::GROUPING_ERROR, message, inner);
        }
        if !level.is_in_output() && !matches!(level.clause, "HAVING" | "window definitions") {
            let message = format!(
                "aggregate functions are not allowed in {}",
                place(level.clause)
            );
            return fail(code::GROUPING_ERROR, message, offset);
        }
        let ty = call.function.result;
        let slot = match level.aggregates.iter().find(|known| known.is_same(&call)) {
            Some(known) => known.slot,
            None => {
                let slot = level.allocate_call()?;
                level.aggregates.push(AggregateCall { slot, ..*call });
                slot
            }
        };
        Ok(Typed::new(
            self.capture(depth, Expr::Column(slot, Position(offset))),
            ty,
            offset,
        ))
    }
}

pub(super) const SET_HINT: &str =
    "You might be able to move the set-returning function into a LATERAL FROM item.";

/// Fails unless values of this type can be grouped.
pub(super) fn check_equality(value: &Typed) -> Result<()> {
    if value.ty.is_ordered() {
        return Ok(());
    }
    let message = format!(
        "could not identify an equality operator for type {}",
        value.ty
    );
    fail(code::UNDEFINED_FUNCTION, message, value.offset)
}
