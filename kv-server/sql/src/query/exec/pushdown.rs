//! Filters that run at the leader of a range, so that rows and columns which a scan does not need stay there.
//!
//! The session tests each row again. So a leader may pass any row that it is unsure of, or ignore the filter.
//!
//! A filter is a stored row: [`VERSION`], the positions of the needed columns, and four columns for each test.

use std::cmp::Ordering;

use bytes::Bytes;
use flotilla_sql_store::Filter;
use flotilla_sql_types::row::{self, Row};
use flotilla_sql_types::{Type, Value, compare, key};

use super::is_measured;
use super::project::conjuncts;
use crate::query::plan::{Comparison, Expr, Op, Scan, key_family};
use crate::txn::Context;

const VERSION: i64 = 1;
/// Shorter rows keep their unneeded columns, which is faster.
const TRIMMED_BYTES_MIN: usize = 256;
/// Longer lists are not sent with each page.
const VALUES_MAX: usize = 64;
/// The bits of [`Test::accepted`] stand for these orders. The next one stands for a null in the column.
const ORDERS: [Ordering; 3] = [Ordering::Less, Ordering::Equal, Ordering::Greater];
const NULL: i64 = 1 << ORDERS.len();

/// Accepts a row if its column has an accepted order to one of the values.
struct Test {
    position: usize,
    ty: Type,
    accepted: i64,
    values: Vec<Value>,
}

fn bit(order: Ordering) -> i64 {
    1 << (order as i64 + 1)
}

impl Test {
    fn of(condition: &Expr, scan: &Scan, cx: &Context) -> Option<Self> {
        let column = |expr: &Expr| {
            let position = expr.as_column()?.checked_sub(scan.base)?;
            Some((position, key_family(scan.table.columns.get(position)?.ty)))
        };
        let known = |expr: &Expr| {
            let is_known = !expr.reads(&|_| true) && !expr.is_volatile() && !expr.may_wait();
            is_known.then(|| expr.eval_now(&[], cx).ok())?
        };
        let is_true = Op::Compare(Comparison::Equal, Type::BOOL);
        let (subject, op, is_mirrored, mut values) = match condition {
            Expr::Column(..) => (condition, &is_true, false, vec![Value::Bool(true)]),
            Expr::Apply(op, operands) => match (op, &operands[..]) {
                (Op::IsNull, [subject]) => {
                    let (position, ty) = column(subject)?;
                    return Some(Self {
                        position,
                        ty,
                        accepted: NULL,
                        values: Vec::new(),
                    });
                }
                (Op::Not, [subject]) => (subject, &is_true, false, vec![Value::Bool(false)]),
                (Op::Quantified(op, false), [subject, list]) => (
                    subject,
                    &**op,
                    false,
                    known(list)?
                        .as_array()
                        .filter(|list| list.len() <= VALUES_MAX)?
                        .to_vec(),
                ),
                (Op::Compare(..), [a, b]) if column(a).is_some() => (a, op, false, vec![known(b)?]),
                (Op::Compare(..), [a, b]) => (b, op, true, vec![known(a)?]),
                _ => return None,
            },
            _ => return None,
        };
        let (position, ty) = column(subject)?;
        let Op::Compare(comparison, compared) = op else {
            return None;
        };
        let comparison = if is_mirrored {
            comparison.mirrored()
        } else {
            *comparison
        };
        let accepted = ORDERS
            .into_iter()
            .filter(|order| comparison.holds(*order))
            .map(bit)
            .sum();
        values.retain(|value| !value.is_null());
        let is_short = values.iter().all(|value| value.memory_size() <= 1024);
        // An older leader has another order of arrays.
        let is_agreed =
            key::keeps_order(ty) || matches!(comparison, Comparison::Equal | Comparison::NotEqual);
        (*compared == ty && is_short && is_agreed).then_some(Self {
            position,
            ty,
            accepted,
            values,
        })
    }

    fn rejects(&self, row: &Row<'_>) -> bool {
        match row.get(self.position, self.ty) {
            // The column was added later, and only the session knows its default.
            _ if self.position >= row.len() => false,
            Ok(Value::Null) => self.accepted & NULL == 0,
            Ok(found) => self
                .values
                .iter()
                .all(|value| self.accepted & bit(compare(self.ty, &found, value)) == 0),
            Err(_) => false,
        }
    }
}

fn nested(ty: Type, values: &[Value]) -> Value {
    let mut bytes = Vec::new();
    row::write(&vec![ty; values.len()], values, &mut bytes);
    Value::bytes(&bytes)
}

fn unnested(filter: &Row<'_>, position: usize, ty: Type) -> Option<Vec<Value>> {
    let list = Row::new(filter.bytes(position)?).ok()?;
    (0..list.len()).map(|at| list.get(at, ty).ok()).collect()
}

/// The filter for a scan. It is empty for one of an index, and if `EXPLAIN ANALYZE` counts the rejected rows.
pub(super) fn encode(scan: &Scan, cx: &Context) -> Bytes {
    match scan.access.index {
        None if !is_measured(cx) => cx
            .cancel
            .attempt(|| encode_tests(scan, cx))
            .unwrap_or_default(),
        _ => Bytes::new(),
    }
}

fn encode_tests(scan: &Scan, cx: &Context) -> Bytes {
    let conditions = conjuncts(scan.filter.as_ref());
    let positions: Vec<_> = scan
        .columns
        .iter()
        .map(|at| Value::Int(*at as i64))
        .collect();
    let mut types = vec![Type::INT8, Type::BYTEA];
    let mut fields = vec![Value::Int(VERSION), nested(Type::INT8, &positions)];
    for test in conditions
        .iter()
        .filter_map(|condition| Test::of(condition, scan, cx))
        .take(VALUES_MAX)
    {
        types.extend([Type::INT8, Type::INT8, Type::INT8, Type::BYTEA]);
        fields.extend([test.position as i64, test.ty.0.into(), test.accepted].map(Value::Int));
        fields.push(nested(test.ty, &test.values));
    }
    let mut bytes = Vec::new();
    row::write(&types, &fields, &mut bytes);
    bytes.into()
}

pub(crate) fn decode_filter(bytes: &[u8]) -> Option<Filter> {
    let filter = Row::new(bytes).ok()?;
    let number = |at: usize| filter.get(at, Type::INT8).ok()?.as_int();
    number(0).filter(|version| *version == VERSION)?;
    let position = |value: &Value| usize::try_from(value.as_int()?).ok();
    let needed: Vec<usize> = unnested(&filter, 1, Type::INT8)?
        .iter()
        .map(position)
        .collect::<Option<_>>()?;
    let test = |at: usize| {
        let ty = Type::from_oid(number(at + 1)?.try_into().ok()?)?;
        Some(Test {
            position: number(at)?.try_into().ok()?,
            ty,
            accepted: number(at + 2)?,
            values: unnested(&filter, at + 3, ty)?,
        })
    };
    let tests: Vec<Test> = (2..filter.len())
        .step_by(4)
        .map(test)
        .collect::<Option<_>>()?;
    Some(Box::new(move |value, out| {
        // The session does not look at a row of which it needs no column.
        if needed.is_empty() {
            return true;
        }
        let row = Row::new(value).ok();
        if row.is_some_and(|row| tests.iter().any(|test| test.rejects(&row))) {
            return false;
        }
        if row
            .filter(|_| value.len() >= TRIMMED_BYTES_MIN)
            .and_then(|row| row.write_only(&needed, out))
            .is_none()
        {
            out.clear();
            out.extend_from_slice(value);
        }
        true
    }))
}
