//! The evaluation of expressions for one row.
//!
//! The evaluator is synchronous. At a subquery or a session function whose result it lacks, it
//! stops; the caller awaits that result and evaluates the expression again. Results of such nodes
//! and of volatile functions are remembered meanwhile, so each runs once, in the order of SQL.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_sql_syntax::MAX_DEPTH;
use flotilla_sql_types::functions::Volatility;
use flotilla_sql_types::{self as types, Error, Record, Result, Value, budget, code, compare, fit};
use flotilla_sql_types::{shape, tid};

use super::columns::Column;
use super::lists::{self, HASHED_ELEMENTS_MIN, List};
use super::{scratch, scratch_mut, subquery};
use crate::query::plan::{Expr, Op, ascii};
use crate::txn::{Context, Purpose};

/// The most bytes of the computed operands of one operation.
const OPERAND_BYTES_MAX: usize = 128 << 20;
/// The most bytes of an array or a record, in which a value that occurs twice counts twice.
const COMPOSITE_BYTES_MAX: usize = 256 << 20;
/// The longest argument of a function of the session or the catalog. These take names and settings, and split them into words.
const NAME_BYTES_MAX: usize = 1 << 20;

/// The results that must not be computed again, by the address of their expression.
type Memo = BTreeMap<usize, Value>;

fn address(expr: &Expr) -> usize {
    std::ptr::from_ref(expr).addr()
}

enum Stop<'e> {
    Failed(Error),
    /// The caller must run this operation on these values.
    Needs(&'e Expr, Vec<Value>),
}

impl From<Error> for Stop<'_> {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl Expr {
    /// The value for a row.
    pub(crate) async fn eval(&self, row: &[Value], cx: &mut Context) -> Result<Value> {
        if let Self::Column(slot, _) = self {
            return Ok(row[*slot].clone());
        }
        let mut memo = Memo::new();
        loop {
            let result = cx.cancel.attempt(|| {
                let _frame = budget::frame();
                let mut evaluator = Evaluator::new(row, &cx.types, Some(cx), &mut memo);
                evaluator.can_wait = true;
                evaluator.value(self)
            });
            let (expr, values) = match result {
                Some(Ok(value)) => return cx.ledger.count(&value).map(|()| value),
                Some(Err(Stop::Failed(error))) => return Err(error),
                Some(Err(Stop::Needs(expr, values))) => (expr, values),
                None => {
                    cx.cancel.leave_shared_thread().await?;
                    continue;
                }
            };
            let value = Box::pin(wait_for(expr, values, cx)).await?;
            cx.ledger.count(&value)?;
            memo.insert(address(expr), value);
        }
    }

    /// Whether a condition holds for a row.
    pub(crate) async fn is_true(&self, row: &[Value], cx: &mut Context) -> Result<bool> {
        Ok(self.eval(row, cx).await?.as_bool() == Some(true))
    }

    /// The value of an expression without parameters, subqueries and session functions.
    pub(crate) fn eval_pure(&self, row: &[Value], types: &types::Context) -> Result<Value> {
        Evaluator::new(row, types, None, &mut Memo::new()).finish(self)
    }

    /// A copy with the values of the parts that depend only on parameters.
    pub(crate) fn with_parameters(&self, cx: &Context) -> Self {
        let mut copy = self.clone();
        copy.replace(&mut |part| {
            let is_known = part.has_parameters()
                && !part.reads(&|_| true)
                && !part.may_wait()
                && !part.is_volatile();
            is_known.then(|| part.eval_now(&[], cx).ok().map(Self::Constant))?
        });
        copy
    }

    /// The value of an expression without subqueries and session functions.
    pub(crate) fn eval_now(&self, row: &[Value], cx: &Context) -> Result<Value> {
        Evaluator::new(row, &cx.types, Some(cx), &mut Memo::new()).finish(self)
    }
}

async fn wait_for(expr: &Expr, values: Vec<Value>, cx: &mut Context) -> Result<Value> {
    cx.ledger.count_row(&values)?;
    cx.checkpoint().await?;
    match expr {
        Expr::Apply(Op::Quantified(test, is_all), operands) => {
            let elements = values[0].as_array().unwrap_or_default();
            let list = cx
                .cancel
                .compute(|| List::new(test, *is_all, &operands[1], elements, cx))
                .await?;
            scratch_mut(cx)
                .lists
                .insert(lists::id(test, &operands[1]), list);
            Ok(Value::Null)
        }
        Expr::Apply(Op::Routine(call), _) => Ok(cx
            .invoke(call, values, Purpose::Call { may_commit: false })
            .await?
            .value),
        Expr::Apply(Op::Session(function, _), _) => {
            check_names(&values)?;
            cx.call(*function, &values).await
        }
        Expr::Apply(op @ (Op::Subquery(query) | Op::SubqueryValues(query)), _) => {
            subquery::run(op, query, values, cx).await
        }
        _ => Err(needs_session()),
    }
}

fn check_names(arguments: &[Value]) -> Result<()> {
    let bytes = arguments.iter().map(Value::shallow_size).max().unwrap_or(0);
    if bytes > NAME_BYTES_MAX {
        let message =
            format!("an argument of this function can have at most {NAME_BYTES_MAX} bytes");
        return Err(Error::new(code::PROGRAM_LIMIT_EXCEEDED, message));
    }
    budget::reserve(bytes * 2 * size_of::<Value>())
}

/// Fails unless these can be the parts of an array or a record. A recursive query can nest records without end.
pub(crate) fn check_parts(parts: &[Value]) -> Result<()> {
    fn measure(parts: &[Value], depth: usize, bytes: &mut usize) -> Result<()> {
        if depth > MAX_DEPTH {
            let message = format!("a record is nested more than {MAX_DEPTH} levels deep");
            return Err(Error::new(code::STATEMENT_TOO_COMPLEX, message));
        }
        for part in parts {
            let inner = match part {
                Value::Record(record) => Some(&*record.values),
                _ => part.as_array(),
            };
            let size = inner.map_or_else(|| part.memory_size(), |_| size_of::<Value>());
            *bytes += size;
            if *bytes > COMPOSITE_BYTES_MAX {
                let message =
                    format!("an array or a record can have at most {COMPOSITE_BYTES_MAX} bytes");
                return Err(Error::new(code::PROGRAM_LIMIT_EXCEEDED, message));
            }
            budget::spend(size)?;
            inner.map_or(Ok(()), |inner| measure(inner, depth + 1, bytes))?;
        }
        Ok(())
    }
    measure(parts, 1, &mut 0)
}

fn needs_session() -> Error {
    Error::internal("an expression that needs a session was evaluated without one")
}

/// Applies a binary operator.
pub(super) fn test(op: &Op, a: &Value, b: &Value, types: &types::Context) -> Result<Value> {
    match op {
        Op::Call(callee) => {
            budget::spend(budget::STEP)?;
            callee.0.call(&[a.clone(), b.clone()], types)
        }
        Op::AsciiCall(callee) => ascii::call(&callee.0, &[a.clone(), b.clone()], types),
        Op::Compare(comparison, ty) if !a.is_null() && !b.is_null() => {
            a.spend()?;
            Ok(Value::Bool(comparison.holds(compare(*ty, a, b))))
        }
        _ => Ok(Value::Null),
    }
}

/// `value op ANY (array)`, or `ALL`.
pub(super) fn test_each(
    op: &Op,
    is_all: bool,
    value: &Value,
    array: &Value,
    types: &types::Context,
) -> Result<Value> {
    let Some(elements) = array.as_array() else {
        return Ok(Value::Null);
    };
    budget::spend(elements.len())?;
    combine(
        is_all,
        &mut elements
            .iter()
            .map(|element| test(op, value, element, types)),
    )
}

/// The three-valued `AND` or `OR` of results, which it reads only as far as necessary.
pub(super) fn combine<E>(
    is_and: bool,
    results: &mut dyn Iterator<Item = Result<Value, E>>,
) -> Result<Value, E> {
    let mut combined = Value::Bool(is_and);
    for result in results {
        match result?.as_bool() {
            Some(value) if value != is_and => return Ok(Value::Bool(value)),
            Some(_) => {}
            None => combined = Value::Null,
        }
    }
    Ok(combined)
}

struct Evaluator<'a> {
    row: &'a [Value],
    types: &'a types::Context,
    session: Option<&'a Context>,
    memo: &'a mut Memo,
    held: Value,
    /// Whether the caller handles [`Stop::Needs`].
    can_wait: bool,
}

impl<'a> Evaluator<'a> {
    fn new(
        row: &'a [Value],
        types: &'a types::Context,
        session: Option<&'a Context>,
        memo: &'a mut Memo,
    ) -> Self {
        Self {
            row,
            types,
            session,
            memo,
            held: Value::Null,
            can_wait: false,
        }
    }

    fn finish(&mut self, expr: &Expr) -> Result<Value> {
        let _frame = budget::frame();
        self.value(expr).map_err(|stop| match stop {
            Stop::Failed(error) => error,
            Stop::Needs(..) => needs_session(),
        })
    }

    fn value<'e>(&mut self, expr: &'e Expr) -> Result<Value, Stop<'e>> {
        let value = match expr {
            Expr::Constant(value) => Some(value),
            Expr::Column(slot, _) => self.row.get(*slot),
            Expr::Parameter(number) => self.session.and_then(|cx| cx.parameters.get(*number)),
            Expr::Outer(id) => self.session.and_then(scratch).and_then(|s| s.outer.get(id)),
            Expr::Held => Some(&self.held),
            Expr::Apply(op, operands) => {
                let frame = budget::frame();
                let result = self.apply(expr, op, operands);
                drop(frame);
                if let Ok(value) = &result {
                    budget::allocate(size_of::<Value>() + value.owned_size())?;
                }
                return result;
            }
        };
        Ok(value.cloned().ok_or_else(needs_session)?)
    }

    fn values<'e>(&mut self, exprs: &'e [Expr]) -> Result<Vec<Value>, Stop<'e>> {
        let (mut values, mut bytes) = (Vec::with_capacity(exprs.len()), 0);
        for expr in exprs {
            let value = self.value(expr)?;
            if let Expr::Apply(..) = expr {
                bytes += value.memory_size();
            }
            if bytes > OPERAND_BYTES_MAX {
                let message =
                    format!("the operands of an operation exceed {OPERAND_BYTES_MAX} bytes");
                return Err(Error::new(code::PROGRAM_LIMIT_EXCEEDED, message).into());
            }
            values.push(value);
        }
        Ok(values)
    }

    fn apply<'e>(
        &mut self,
        expr: &'e Expr,
        op: &'e Op,
        operands: &'e [Expr],
    ) -> Result<Value, Stop<'e>> {
        match op {
            Op::And | Op::Or => {
                let mut results = operands.iter().map(|operand| self.value(operand));
                combine(matches!(op, Op::And), &mut results)
            }
            Op::Case | Op::Coalesce | Op::Let => self.lazy(op, operands),
            Op::Quantified(test, is_all) => self.quantified(expr, test, *is_all),
            Op::Catalog(function) => {
                let values = self.values(operands)?;
                check_names(&values)?;
                budget::check()?;
                Ok(function.call(&values, self.session.ok_or_else(needs_session)?)?)
            }
            Op::Routine(_) | Op::Session(..) | Op::Subquery(_) | Op::SubqueryValues(_) => {
                self.remembered(expr, op, operands)
            }
            Op::Call(callee) if callee.0.volatility == Volatility::Volatile => {
                self.remembered(expr, op, operands)
            }
            _ => Ok(match operands {
                [a] => compute(op, &[self.value(a)?], self.types)?,
                [a, b] => compute(op, &[self.value(a)?, self.value(b)?], self.types)?,
                _ => compute(op, &self.values(operands)?, self.types)?,
            }),
        }
    }

    fn lazy<'e>(&mut self, op: &Op, operands: &'e [Expr]) -> Result<Value, Stop<'e>> {
        let (last, rest) = operands.split_last().expect("the binder gives operands");
        match op {
            Op::Let => {
                let value = self.value(&rest[0])?;
                let outer = std::mem::replace(&mut self.held, value);
                let result = rest[1..].iter().try_for_each(|step| {
                    self.value(step).map(|value| {
                        budget::free(std::mem::replace(&mut self.held, value).owned_size())
                    })
                });
                let result = result.and_then(|()| self.value(last));
                self.held = outer;
                return result;
            }
            Op::Case => {
                for branch in rest.chunks_exact(2) {
                    if self.value(&branch[0])?.as_bool() == Some(true) {
                        return self.value(&branch[1]);
                    }
                }
            }
            _ => {
                for operand in rest {
                    let value = self.value(operand)?;
                    if !value.is_null() {
                        return Ok(value);
                    }
                }
            }
        }
        self.value(last)
    }

    fn quantified<'e>(
        &mut self,
        expr: &'e Expr,
        op: &Arc<Op>,
        is_all: bool,
    ) -> Result<Value, Stop<'e>> {
        let value = self.value(&expr.operands()[0])?;
        let list = self
            .session
            .and_then(scratch)
            .and_then(|s| s.lists.get(&lists::id(op, &expr.operands()[1])));
        if let Some(set) = list.and_then(|list| list.set.as_ref()) {
            return Ok(set
                .search(Column::constant(value, 1).into(), is_all)?
                .value(0));
        }
        let array = self.value(&expr.operands()[1])?;
        let count = array.as_array().map_or(0, <[Value]>::len);
        if self.can_wait && list.is_none() && count >= HASHED_ELEMENTS_MIN {
            return Err(Stop::Needs(expr, vec![array]));
        }
        Ok(test_each(op, is_all, &value, &array, self.types)?)
    }

    fn remembered<'e>(
        &mut self,
        expr: &'e Expr,
        op: &Op,
        operands: &'e [Expr],
    ) -> Result<Value, Stop<'e>> {
        if let Some(value) = self.memo.get(&address(expr)) {
            return Ok(value.clone());
        }
        let values = self.values(operands)?;
        match op {
            Op::Call(callee) => {
                let value = callee.0.call(&values, self.types)?;
                self.memo.insert(address(expr), value.clone());
                return Ok(value);
            }
            Op::Subquery(query) | Op::SubqueryValues(query) => {
                if let Some(cx) = self.session
                    && let Some(outcome) = scratch(cx).and_then(|s| s.outcomes.get(&query.id))
                    && let Some(answer) = outcome.answer(op, query, &values, cx)?
                {
                    return Ok(answer);
                }
            }
            _ => {}
        }
        Err(Stop::Needs(expr, values))
    }
}

/// Runs an operation that needs all its operands, and nothing of the session.
pub(super) fn compute(op: &Op, values: &[Value], types: &types::Context) -> Result<Value> {
    if matches!(
        op,
        Op::Array | Op::Stack(_) | Op::Record(_) | Op::Extreme(..)
    ) {
        check_parts(values)?;
    }
    Ok(match (op, values) {
        (Op::Compare(..), [a, b]) => test(op, a, b, types)?,
        (Op::Call(callee), _) => callee.0.call(values, types)?,
        (Op::Fail(error), _) => return Err(error.clone()),
        (Op::AsciiCall(callee), _) => ascii::call(&callee.0, values, types)?,
        (Op::Cast(cast), [value]) => cast.apply(value.clone(), types)?,
        (Op::Fit(ty, modifier, is_explicit), [value]) => {
            fit(*ty, *modifier, value.clone(), *is_explicit)?
        }
        (Op::Not, [Value::Bool(value)]) => Value::Bool(!value),
        (Op::IsNull, [value]) => Value::Bool(value.is_null()),
        (Op::FieldsAreNull(wanted), [value]) => Value::Bool(match value {
            Value::Record(record) => record.values.iter().all(|it| it.is_null() == *wanted),
            _ => *wanted,
        }),
        (Op::Distinct(equal), [a, b]) => Value::Bool(match (a.is_null(), b.is_null()) {
            (false, false) => test(equal, a, b, types)?.as_bool() != Some(true),
            (a, b) => a != b,
        }),
        (Op::Extreme(wanted, ty), _) => {
            let present = values.iter().filter(|value| !value.is_null());
            let best = present.reduce(|a, b| if compare(*ty, b, a) == *wanted { b } else { a });
            best.cloned().unwrap_or_default()
        }
        (Op::Address(columns), [Value::Bytes(key), row @ ..]) => tid::of_row(key, columns, row)?,
        (Op::UserType(op), _) => op.apply(values, types)?,
        (Op::Array, _) => Value::Array(values.into()),
        (Op::Record(shape), _) => Value::Record(Arc::new(Record {
            shape: shape.clone(),
            values: values.to_vec(),
        })),
        (Op::Field(position), [Value::Record(record)]) => {
            record.values.get(*position).cloned().unwrap_or_default()
        }
        (Op::Stack(false), _) => shape::stack(values, false)?,
        (Op::Stack(true), [Value::Array(rows)]) => shape::stack(rows, true)?,
        (Op::Subscript, [Value::Array(elements), Value::Int(index)]) if !elements.is_shaped() => {
            let element = usize::try_from(index - 1)
                .ok()
                .and_then(|at| elements.get(at));
            element.cloned().unwrap_or_default()
        }
        (Op::Subscript, [array @ Value::Array(elements), subscripts @ ..]) => {
            shape::position(array, subscripts).map_or(Value::Null, |at| elements[at].clone())
        }
        (Op::Slice, [array @ Value::Array(_), bounds @ ..]) => {
            let pairs = bounds
                .chunks(2)
                .map(|pair| Some([pair[0].as_int()?, pair[1].as_int()?]));
            pairs
                .collect::<Option<Vec<_>>>()
                .map_or(Value::Null, |pairs| shape::slice(array, &pairs))
        }
        _ if values.iter().any(Value::is_null) => Value::Null,
        _ => return Err(Error::internal("an operation has operands of wrong types")),
    })
}
