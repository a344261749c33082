//! Calls of functions, aggregates and set-returning functions.

use flotilla_sql_syntax::ast::{self, ExprKind};
use flotilla_sql_types::cast::{self, Coercion};
use flotilla_sql_types::functions::{self, Function, Volatility};
use flotilla_sql_types::key::Order;
use flotilla_sql_types::{Category, Error, Result, Shape, Type, Value, code};

use super::scope::Kind;
use super::window::builtin;
use super::{Binder, Collation, RowType, Typed, fail, unsupported};
use crate::query::plan::{AggregateCall, Expr, Key, Op, Position, SetCall, SetFunction, ascii};
use crate::schema::{BY_OID, Space, extensions};
use crate::txn::session_function;

pub(super) const ARGUMENTS_MAX: usize = 100;
pub(super) const NOT_PLAIN: &str = "VARIADIC or a named argument in a call of a built-in function";
/// The deepest nesting of aggregates of outer queries. Each one binds its arguments twice.
const OUTER_AGGREGATES_MAX: usize = 3;
const RANGES_FUNCTION: &str = "flotilla_ranges";
const ORDERED_SETS: [&str; 3] = ["mode", "percentile_cont", "percentile_disc"];
const RANGES_COLUMNS: [(Option<&str>, Type); 5] = [
    (Some("range_id"), Type::INT8),
    (Some("start_key"), Type::TEXT),
    (Some("end_key"), Type::TEXT),
    (Some("leader"), Type::TEXT),
    (Some("replicas"), Type::TEXT),
];

/// The names and types of the columns of a set-returning function, and their collation.
pub(super) type SetColumns = (Vec<(Option<&'static str>, Type)>, Collation);

pub(super) fn returns_set(call: &ast::Call) -> bool {
    call.name.name == RANGES_FUNCTION || functions::is_table_function(&call.name.name)
}

/// A clause as it appears in the errors about functions that it must not have.
pub(super) fn place(clause: &str) -> &str {
    match clause {
        "JOIN/ON" => "JOIN conditions",
        "WHEN" => "MERGE WHEN conditions",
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
        if let Some(value) = self.user_call(call, offset)? {
            Ok(value)
        } else if call.is_within_group != ORDERED_SETS.contains(&&*call.name.name)
            || (call.is_within_group && call.over.is_some())
        {
            unsupported(
                &format!(
                    "this use of {} with or without WITHIN GROUP",
                    call.name.name
                ),
                offset,
            )
        } else if call.name.schema.as_deref() == Some(BY_OID) {
            self.stored_label(call, offset)
        } else if let Some(window) = &call.over {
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
        let schema = name.schema.as_deref();
        schema
            .map(|schema| self.catalog.schema(schema))
            .transpose()
            .map_err(|error| error.at(offset))?;
        let exists = match self.catalog.extension_of(&name.name) {
            Some(extension) => extension.is_some(),
            None => {
                matches!(schema, None | Some("pg_catalog" | "information_schema"))
                    || name.name == "gen_random_uuid"
                    || extensions::of_overload(&name.name, Type::CITEXT)
                        .is_some_and(|oid| self.catalog.has_extension(oid, schema))
            }
        };
        if !exists {
            let types = types_of(&self.plain_arguments(call)?);
            let name = schema.map_or(name.name.clone(), |schema| {
                format!("{schema}.{}", name.name)
            });
            functions::choose(&name, &[], &types).map_err(|error| error.at(offset))?;
        }
        if call.arguments.len() > ARGUMENTS_MAX {
            let message = format!("cannot pass more than {ARGUMENTS_MAX} arguments to a function");
            return fail(code::TOO_MANY_ARGUMENTS, message, offset);
        }
        let mut values = self.plain_arguments(call)?;
        values.iter_mut().for_each(|value| self.refresh(value));
        Ok(values)
    }

    fn plain_arguments(&mut self, call: &ast::Call) -> Result<Vec<Typed>> {
        if !call.arguments.iter().all(ast::Argument::is_plain) {
            return Err(Error::unsupported(NOT_PLAIN).at(call.name.offset));
        }
        self.bind_all(call.arguments.iter().map(|argument| &argument.value))
    }

    /// A constant of an enum, or of its array, in a stored expression: a call of the type's oid with the ranks of the labels.
    fn stored_label(&mut self, call: &ast::Call, offset: usize) -> Result<Typed> {
        let Some(ty) = call
            .name
            .name
            .parse()
            .ok()
            .map(Type)
            .filter(|ty| ty.element().unwrap_or(*ty).is_enum())
        else {
            return unsupported("a function of this schema", offset);
        };
        Ok(Typed::new(Expr::Constant(labels_of(call, ty)), ty, offset))
    }

    /// Whether a function that is written in Rust takes these arguments.
    pub(super) fn is_native(name: &str, types: &[Type]) -> bool {
        matches!(session_function(name, types), Some(Ok(_)))
            || matches!(Self::catalog_function(name, types), Some(Ok(_)))
            || functions::function(name, types).is_ok()
    }

    pub(super) fn scalar(
        &mut self,
        name: &str,
        mut values: Vec<Typed>,
        offset: usize,
    ) -> Result<Typed> {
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
            let declared = self.catalog.declared_type(*ty, values[0].modifier);
            return Ok(Typed::new(
                Expr::Constant(Value::Int(declared.0.into())),
                Type::REGTYPE,
                offset,
            ));
        }
        if let ("pg_collation_for", [ty]) = (name, &types[..])
            && ty.category() == Category::String
        {
            let name = values[0].collation.name().unwrap_or("default");
            let name = Value::text(&flotilla_sql_syntax::quote_identifier(name));
            return Ok(Typed::new(Expr::Constant(name), Type::TEXT, offset));
        }
        if let ("enum_range", [ty]) = (name, &types[..])
            && let (Some(named), Some(array)) = (self.catalog.named_by_oid(ty.0), ty.array())
        {
            let labels = named.labels().iter().map(|label| Value::Int(label.0));
            return Ok(Typed::new(
                Expr::Constant(Value::Array(labels.collect())),
                array,
                offset,
            ));
        }
        if let Some((function, arguments)) = Self::catalog_function(name, &types).transpose()? {
            let operands = self.implicit_all(values, arguments)?;
            return Ok(Typed::new(
                Expr::Apply(Op::Catalog(function), operands),
                function.result,
                offset,
            ));
        }
        match (functions::function(name, &types), &types[..]) {
            (Ok(function), _) if name.ends_with("_populate_record") => {
                let modifier = values[0].modifier;
                let value = self.call_function(function, values, offset)?;
                Ok(Typed {
                    expr: self.checked(value.expr, value.ty, modifier)?,
                    modifier,
                    ..value
                })
            }
            (Ok(function), _) => self.call_function(function, values, offset),
            // The name of a field selects it.
            (Err(error), [ty]) if ty.is_record() && self.uses_current_rule() => {
                self.field_of(values.remove(0), name).map_err(|_| error)
            }
            // The name of a type casts to it.
            (Err(error), [from]) => match Type::by_name(name, &[]) {
                Ok(to) if cast::find(*from, to.0, Coercion::Explicit).is_some() => {
                    self.explicit(values.remove(0), to, offset)
                }
                _ if self
                    .catalog
                    .find_type(None, name)
                    .is_some_and(|it| it.space() == Space::Types) =>
                {
                    unsupported(
                        "a cast to a user-defined type in the form of a call",
                        offset,
                    )
                }
                _ => Err(error),
            },
            (Err(error), _) => Err(error),
        }
    }

    pub(super) fn call_function(
        &mut self,
        mut function: Function,
        values: Vec<Typed>,
        offset: usize,
    ) -> Result<Typed> {
        self.volatile_calls += usize::from(function.volatility == Volatility::Volatile);
        let collation = self.common_collation(&values)?;
        let (ty, operands) = (
            function.result,
            self.implicit_all(values, &function.arguments)?,
        );
        self.apply_rules(&mut function, operands.first(), operands.get(1))?;
        let op = self.collated_call(function, operands.get(1..).unwrap_or_default(), collation)?;
        Ok(Typed::new(self.apply(op, operands), ty, offset).collated(collation))
    }

    pub(super) fn set_call(
        &mut self,
        call: &ast::Call,
        at: usize,
    ) -> Result<(SetCall, SetColumns)> {
        let (name, values) = (&call.name.name, self.arguments(call, at)?);
        check_plain(call, at)?;
        let collation = self.common_collation(&values)?;
        let types = types_of(&values);
        if name == RANGES_FUNCTION {
            functions::choose(name, &[&[Type::REGCLASS]], &types).map_err(|error| error.at(at))?;
            let arguments = self.implicit_all(values, &[Type::REGCLASS])?;
            return Ok((
                SetCall {
                    function: SetFunction::Ranges,
                    arguments,
                    shape: None,
                },
                (RANGES_COLUMNS.to_vec(), collation),
            ));
        }
        if name.ends_with("_populate_recordset")
            && values
                .first()
                .is_some_and(|it| self.catalog.domain(it.ty, it.modifier).is_some())
        {
            return unsupported(&format!("{name} for a domain"), at);
        }
        let mut function = functions::table_function(name, &types).map_err(|error| error.at(at))?;
        let arguments = self.implicit_all(values, &function.arguments)?;
        if self.is_ascii_call(name, arguments.get(1..).unwrap_or_default(), collation)? {
            return Err(ascii::unsupported_regex().at(at));
        }
        self.apply_pattern_rules(&mut function.name, &function.arguments, arguments.get(1))?;
        let columns = (function.columns.clone(), collation);
        Ok((
            SetCall {
                function: SetFunction::Builtin(function),
                arguments,
                shape: None,
            },
            columns,
        ))
    }

    /// Adds a set-returning function to the current level, and returns its column.
    pub(super) fn add_set(&mut self, set: SetCall, offset: usize) -> Result<Expr> {
        let level = self.level();
        if !level.is_in_output() && level.clause != "GROUP BY" {
            let message = format!(
                "set-returning functions are not allowed in {}",
                place(level.clause)
            );
            return fail(code::FEATURE_NOT_SUPPORTED, message, offset);
        }
        let slot = match level.sets.iter().find(|known| known.1.is_same(&set)) {
            Some(known) => known.0,
            None => {
                let slot = level.allocate_call()?;
                level.sets.push((slot, set));
                slot
            }
        };
        Ok(Expr::Column(slot, Position(offset)))
    }

    /// A set-returning function outside of `FROM`.
    fn set_in_list(&mut self, call: &ast::Call, offset: usize) -> Result<Typed> {
        let (mut set, (columns, collation)) = self.set_call(call, offset)?;
        let shape: Option<Shape> = (columns.len() > 1).then(|| {
            columns
                .iter()
                .map(|(name, ty)| (name.unwrap_or_default().to_owned(), *ty))
                .collect()
        });
        set.shape.clone_from(&shape);
        let expr = self.add_set(set, offset)?;
        Ok(match shape {
            Some(shape) => self.shaped(
                expr,
                RowType {
                    shape,
                    ..RowType::default()
                },
                offset,
            ),
            None => Typed::new(expr, columns[0].1, offset).collated(collation),
        })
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

    /// Adds an aggregate to the innermost level whose columns it reads.
    fn aggregate(&mut self, call: &ast::Call, offset: usize) -> Result<Typed> {
        let before: Vec<_> = self
            .levels
            .iter()
            .map(|level| (level.reads, level.captures.len()))
            .collect();
        let (mut bound, collation) = self.aggregate_call(call, offset)?;
        let current = self.levels.len() - 1;
        let is_read = |depth: &usize| self.levels[*depth].reads > before[*depth].0;
        let stays = self.has_legacy_rules && bound.exprs().any(Expr::may_wait);
        let depth = (0..=current)
            .rfind(is_read)
            .filter(|_| !stays)
            .unwrap_or(current);
        if depth < current {
            for (level, before) in self.levels.iter_mut().zip(&before).skip(depth) {
                level.captures.truncate(before.1);
            }
            bound = self.outer_aggregate_call(call, depth, offset)?;
        }
        Ok(self
            .add_aggregate(*bound, depth, offset)?
            .collated(collation))
    }

    /// Binds a call again, as if it stood in the query at `depth`.
    fn outer_aggregate_call(
        &mut self,
        call: &ast::Call,
        depth: usize,
        offset: usize,
    ) -> Result<Box<AggregateCall>> {
        if self.outer_aggregates.len() == OUTER_AGGREGATES_MAX {
            return unsupported("this nesting of aggregates of outer queries", offset);
        }
        let inner = self.levels.split_off(depth + 1);
        let captures = std::mem::take(&mut self.level().captures);
        let visible = self.commons.partition_point(|common| common.depth <= depth);
        self.outer_aggregates.push(visible..self.commons.len());
        let (bound, _) = self.aggregate_call(call, offset)?;
        self.outer_aggregates.pop();
        self.level().captures = captures;
        self.levels.extend(inner);
        Ok(bound)
    }

    pub(super) fn aggregate_call(
        &mut self,
        call: &ast::Call,
        offset: usize,
    ) -> Result<(Box<AggregateCall>, Collation)> {
        let mut values = self.arguments(call, offset)?;
        if call.is_within_group
            && values.iter().any(|value| {
                value.expr.reads(&|_| true)
                    || value.expr.is_volatile()
                    || value.ty.element().is_some()
            })
        {
            return unsupported(
                "a fraction that is an array, or differs between rows,",
                offset,
            );
        }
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
            if call.is_within_group {
                values.push(value.clone());
            }
            order.push(self.sort_key(value, item)?);
        }
        let collation = self.common_collation(&values)?;
        self.resolve_aggregate(call, values, filter, order)
            .map(|bound| (bound, collation))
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

    fn add_aggregate(&mut self, call: AggregateCall, depth: usize, offset: usize) -> Result<Typed> {
        let level = &mut self.levels[depth];
        if !self.has_legacy_rules
            && level
                .relations
                .iter()
                .any(|it| matches!(it.kind, Kind::WorkTable))
        {
            let message =
                "aggregate functions are not allowed in a recursive query's recursive term";
            return fail(code::INVALID_RECURSION, message, offset);
        }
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
                level.aggregates.push(AggregateCall { slot, ..call });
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

/// The value of a stored constant of an enum, or of its array.
pub(crate) fn labels_of(call: &ast::Call, ty: Type) -> Value {
    let mut ranks = call.arguments.iter().map(|rank| {
        if let ExprKind::Integer(rank) = rank.value.kind {
            Value::Int(rank)
        } else {
            Value::Null
        }
    });
    if ty.is_enum() {
        ranks.next().unwrap_or_default()
    } else {
        Value::Array(ranks.collect())
    }
}
