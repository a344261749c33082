//! Calls with `OVER`, and the definitions of their windows.

use flotilla_sql_syntax::ast::{self, Exclusion, FrameBound, FrameUnit};
use flotilla_sql_types::cast::{self, Coercion};
use flotilla_sql_types::functions;
use flotilla_sql_types::{Category, Error, Result, Type, Value, budget, code};

use super::call::{check_equality, check_plain, place, types_of};
use super::coerce::common_type;
use super::size::tree_size;
use super::{Binder, Collation, Typed, fail};
use crate::query::plan::{
    Builtin, Expr, Frame, Key, Op, Position, Window, WindowCall, WindowFunction,
};

/// Each window adds two steps to the depth of a plan.
const WINDOWS_MAX: usize = 16;

pub(super) fn builtin(name: &str) -> Option<Builtin> {
    Some(match name {
        "row_number" => Builtin::RowNumber,
        "rank" => Builtin::Rank,
        "dense_rank" => Builtin::DenseRank,
        "percent_rank" => Builtin::PercentRank,
        "cume_dist" => Builtin::CumeDist,
        "ntile" => Builtin::Ntile,
        "lag" => Builtin::Lag,
        "lead" => Builtin::Lead,
        "first_value" => Builtin::FirstValue,
        "last_value" => Builtin::LastValue,
        "nth_value" => Builtin::NthValue,
        _ => return None,
    })
}

/// A window with the clauses of the one that it names.
fn complete(window: &ast::Window, named: &[(ast::Name, ast::Window)]) -> Result<ast::Window> {
    let Some(ast::Name { text: name, offset }) = &window.base else {
        return Ok(window.clone());
    };
    let Some((_, base)) = named.iter().find(|known| known.0.text == *name) else {
        return fail(
            code::UNDEFINED_OBJECT,
            format!("window \"{name}\" does not exist"),
            *offset,
        );
    };
    let exprs = base
        .partition_by
        .iter()
        .chain(base.order_by.iter().map(|item| &item.expr));
    budget::allocate(exprs.map(tree_size).sum())?;
    let mut complete = base.clone();
    let has_order = !window.order_by.is_empty();
    let problem = if !window.partition_by.is_empty() {
        format!("cannot override PARTITION BY clause of window \"{name}\"")
    } else if has_order && !base.order_by.is_empty() {
        format!("cannot override ORDER BY clause of window \"{name}\"")
    } else if base.frame.is_some() && (has_order || window.frame.is_some()) {
        format!("cannot copy window \"{name}\" because it has a frame clause")
    } else {
        complete.order_by.extend_from_slice(&window.order_by);
        complete.frame = complete.frame.or_else(|| window.frame.clone());
        return Ok(complete);
    };
    fail(code::WINDOWING_ERROR, problem, *offset)
}

impl Binder<'_> {
    /// Defines the windows of a `WINDOW` clause.
    pub(super) fn name_windows(&mut self, windows: &[(ast::Name, ast::Window)]) -> Result<()> {
        let named = &mut self.level().named_windows;
        for (name, window) in windows {
            budget::spend(budget::STEP * named.len())?;
            if named.iter().any(|known| known.0.text == name.text) {
                let message = format!("window \"{}\" is already defined", name.text);
                return fail(code::WINDOWING_ERROR, message, name.offset);
            }
            named.push((name.clone(), complete(window, named)?));
        }
        Ok(())
    }

    pub(super) fn window_call(
        &mut self,
        call: &ast::Call,
        window: &ast::Window,
        offset: usize,
    ) -> Result<Typed> {
        let level = self.level();
        if !level.is_in_output() {
            let message = format!(
                "window functions are not allowed in {}",
                place(level.clause)
            );
            return fail(code::WINDOWING_ERROR, message, offset);
        }
        let window = complete(window, &level.named_windows)?;
        let frame = self.frame(&window, offset)?;
        let (bound, ty, collation) = self
            .window_function(call, frame, offset)
            .map_err(|e| e.at(offset))?;
        let clause = std::mem::replace(&mut self.level().clause, "window definitions");
        let (mut partition, mut order) = (Vec::new(), Vec::new());
        for value in self.bind_all(&window.partition_by)? {
            let value = self.resolved(value)?;
            check_equality(&value)?;
            partition.push(Key::new(value.expr, value.ty));
        }
        for item in &window.order_by {
            let value = self.bind(&item.expr)?;
            order.push(self.sort_key(value, item)?);
        }
        self.level().clause = clause;
        let slot = self.add_window(Window {
            partition,
            order,
            calls: vec![bound],
        })?;
        Ok(Typed::new(Expr::Column(slot, Position(offset)), ty, offset).collated(collation))
    }

    /// Adds a window with one call to the level, and returns the slot of the call.
    fn add_window(&mut self, mut window: Window) -> Result<usize> {
        let level = self.level();
        let find = |test: &dyn Fn(usize) -> bool| window.exprs().find_map(|e| e.find_column(test));
        if let Some(inner) = find(&|slot| level.window_of(slot).is_some()) {
            return fail(
                code::WINDOWING_ERROR,
                "window function calls cannot be nested",
                inner,
            );
        }
        if let Some(inner) = find(&|slot| level.is_set(slot)) {
            let message = "window function calls cannot contain set-returning function calls";
            return fail(code::FEATURE_NOT_SUPPORTED, message, inner);
        }
        let slot = level.allocate_call()?;
        window.calls[0].slot = slot;
        let is_same = |w: &&mut Window| w.partition == window.partition && w.order == window.order;
        match level.windows.iter_mut().find(is_same) {
            Some(known) => match known
                .calls
                .iter()
                .find(|call| call.is_same(&window.calls[0]))
            {
                Some(call) => return Ok(call.slot),
                None => known.calls.append(&mut window.calls),
            },
            None => level.windows.push(window),
        }
        if level.windows.len() > WINDOWS_MAX {
            let message = format!("a query can have at most {WINDOWS_MAX} different windows");
            return Err(Error::new(code::STATEMENT_TOO_COMPLEX, message));
        }
        Ok(slot)
    }

    fn window_function(
        &mut self,
        call: &ast::Call,
        frame: Frame,
        offset: usize,
    ) -> Result<(WindowCall, Type, Collation)> {
        let name = &call.name.name;
        if call.is_distinct || !call.order_by.is_empty() {
            let clause = if call.is_distinct {
                "DISTINCT"
            } else {
                "aggregate ORDER BY"
            };
            let message = format!("{clause} is not implemented for window functions");
            return fail(code::FEATURE_NOT_SUPPORTED, message, offset);
        }
        let collation;
        let (function, arguments, filter, ty) = if functions::is_aggregate(name) {
            let (call, common) = self.aggregate_call(call, offset)?;
            collation = common;
            let ty = call.function.result;
            (
                WindowFunction::Aggregate(call.function),
                call.arguments,
                call.filter,
                ty,
            )
        } else if let Some(function) = builtin(name) {
            check_plain(call, offset)?;
            let values = self.arguments(call, offset)?;
            collation = self.common_collation(&values)?;
            let (arguments, ty) = self.builtin_arguments(name, function, values)?;
            (WindowFunction::Builtin(function), arguments, None, ty)
        } else {
            if !super::call::returns_set(call) {
                let values = self.arguments(call, offset)?;
                self.scalar(name, values, offset)?;
            }
            let message = format!(
                "OVER specified, but {name} is not a window function nor an aggregate function"
            );
            return fail(code::WRONG_OBJECT_TYPE, message, offset);
        };
        Ok((
            WindowCall {
                slot: 0,
                function,
                arguments,
                filter,
                frame,
            },
            ty,
            collation,
        ))
    }

    /// The converted arguments of a call, and the type of its result.
    fn builtin_arguments(
        &mut self,
        name: &str,
        function: Builtin,
        values: Vec<Typed>,
    ) -> Result<(Vec<Expr>, Type)> {
        use Builtin as B;
        // A default, which is the third argument, has the type of the first.
        let alike: Vec<&Typed> = values.iter().step_by(2).collect();
        let ty = common_type(name, &alike).map_or(Type::UNKNOWN, |found| found.0);
        let (candidates, result): (&[&[Type]], _) = match function {
            B::RowNumber | B::Rank | B::DenseRank => (&[&[]], Type::INT8),
            B::PercentRank | B::CumeDist => (&[&[]], Type::FLOAT8),
            B::Ntile => (&[&[Type::INT4]], Type::INT4),
            B::Lag | B::Lead => (&[&[ty], &[ty, Type::INT4], &[ty, Type::INT4, ty]], ty),
            B::FirstValue | B::LastValue => (&[&[ty]], ty),
            B::NthValue => (&[&[ty, Type::INT4]], ty),
        };
        let chosen = functions::choose(name, candidates, &types_of(&values))?;
        Ok((self.implicit_all(values, candidates[chosen])?, result))
    }

    fn frame(&mut self, window: &ast::Window, offset: usize) -> Result<Frame> {
        let current = || Some((Expr::Constant(Value::Int(0)), 1));
        let Some(frame) = &window.frame else {
            return Ok(Frame {
                unit: FrameUnit::Range,
                bounds: [None, current()],
                limits: [None, None],
                exclusion: Exclusion::NoOthers,
            });
        };
        let name = if frame.unit == FrameUnit::Rows {
            "ROWS"
        } else {
            "GROUPS"
        };
        if frame.unit == FrameUnit::Groups && window.order_by.is_empty() {
            return fail(
                code::WINDOWING_ERROR,
                "GROUPS mode requires an ORDER BY clause",
                offset,
            );
        }
        let mut limits = [None, None];
        let mut bound = |at: usize, bound: &FrameBound| -> Result<_> {
            let (distance, sign) = match bound {
                FrameBound::UnboundedPreceding | FrameBound::UnboundedFollowing => return Ok(None),
                FrameBound::CurrentRow => return Ok(current()),
                FrameBound::Preceding(distance) => (distance, -1),
                FrameBound::Following(distance) => (distance, 1),
            };
            if frame.unit == FrameUnit::Range {
                let (distance, limit) =
                    self.range_limit(window, distance, sign, at == 1, offset)?;
                limits[at] = Some(limit);
                return Ok(Some((distance, sign)));
            }
            Ok(Some((self.row_count(distance, name)?, sign)))
        };
        Ok(Frame {
            unit: frame.unit,
            bounds: [bound(0, &frame.start)?, bound(1, &frame.end)?],
            limits,
            exclusion: frame.exclusion,
        })
    }

    /// A bound of `RANGE` with a distance. The first result has the sign of that distance, for its validation.
    fn range_limit(
        &mut self,
        window: &ast::Window,
        distance: &ast::Expr,
        sign: i64,
        is_end: bool,
        offset: usize,
    ) -> Result<(Expr, (Key, Expr))> {
        let [item] = &window.order_by[..] else {
            return fail(
                code::WINDOWING_ERROR,
                "RANGE with offset PRECEDING/FOLLOWING requires exactly one ORDER BY column",
                offset,
            );
        };
        let clause = std::mem::replace(&mut self.level().clause, "window definitions");
        let (key, distance) = (self.bind(&item.expr)?, self.bind(distance)?);
        self.level().clause = clause;
        // The wider types cannot overflow.
        let (ty, step) = match key.ty {
            Type::DATE => (Type::TIMESTAMP, Type::INTERVAL),
            Type::TIME => (Type::INTERVAL, Type::INTERVAL),
            Type::FLOAT4 | Type::FLOAT8 => (Type::FLOAT8, Type::FLOAT8),
            ty if ty.is_integer() || ty == Type::NUMERIC => (Type::NUMERIC, Type::NUMERIC),
            ty if matches!(ty.category(), Category::DateTime | Category::Timespan) => {
                (ty, Type::INTERVAL)
            }
            ty => {
                return fail(
                    code::FEATURE_NOT_SUPPORTED,
                    format!(
                        "RANGE with offset PRECEDING/FOLLOWING is not supported for column type {ty}"
                    ),
                    distance.offset,
                );
            }
        };
        if let Some(offset) = distance.expr.find_column(&|_| true) {
            return fail(
                code::INVALID_COLUMN_REFERENCE,
                "argument of RANGE must not contain variables",
                offset,
            );
        }
        let wanted = if key.ty.is_integer() {
            Type::INT8
        } else {
            step
        };
        if distance.ty != Type::UNKNOWN
            && !matches!(distance.expr, Expr::Parameter(_))
            && cast::find(distance.ty, wanted, Coercion::Implicit).is_none()
            && !self.has_legacy_rules
        {
            let message = format!(
                "RANGE with offset PRECEDING/FOLLOWING is not supported for column type {} and offset type {}",
                key.ty, distance.ty
            );
            return fail(code::FEATURE_NOT_SUPPORTED, message, distance.offset);
        }
        let has_infinity = step != Type::INTERVAL && !key.ty.is_integer();
        // These casts are not part of the query's definition.
        let typed = |value: Typed| Typed {
            node: None,
            ..value
        };
        let (key, distance) = (
            Typed::new(self.implicit(typed(key), ty)?, ty, offset),
            Typed::new(self.coerce(typed(distance), step, "RANGE")?, step, offset),
        );
        let mut limit = self.operate(
            if (sign < 0) == item.is_descending {
                "+"
            } else {
                "-"
            },
            key.clone(),
            distance.clone(),
            offset,
        )?;
        let literal = |text| Typed::new(Expr::Constant(Value::text(text)), Type::UNKNOWN, offset);
        let mut is_valid = self.operate(">=", distance.clone(), literal("0"), offset)?;
        if step != Type::INTERVAL {
            let is_number = self.operate("<>", distance, literal("NaN"), offset)?;
            is_valid.expr = self.apply(Op::And, vec![is_valid.expr, is_number.expr]);
        }
        if has_infinity {
            // Every number is within an infinite distance of infinity.
            let tests = vec![
                self.operate("=", limit.clone(), literal("NaN"), offset)?
                    .expr,
                self.operate("<>", key.clone(), literal("NaN"), offset)?
                    .expr,
            ];
            let edge = if is_end == item.is_descending {
                "-Infinity"
            } else {
                "Infinity"
            };
            let edge = self.implicit(literal(edge), ty)?;
            limit.expr = self.apply(Op::Case, vec![self.apply(Op::And, tests), edge, limit.expr]);
        }
        let is_valid = self.explicit(is_valid, (Type::INT4, -1), offset)?;
        let sign = self.operate(
            "-",
            is_valid,
            Typed::new(Expr::Constant(Value::Int(1)), Type::INT4, offset),
            offset,
        )?;
        Ok((sign.expr, (self.sort_key(key, item)?, limit.expr)))
    }
}
