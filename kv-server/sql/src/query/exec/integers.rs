//! A shortcut for the counters and conditions of PL/pgSQL's loops. It gives up at anything else, such as a null or an overflow.

use flotilla_sql_types::{Type, Value};

use crate::query::plan::{Expr, Op};

fn within(ty: Type, number: i64) -> Option<i64> {
    (ty == Type::INT8 || (ty == Type::INT4 && i32::try_from(number).is_ok())).then_some(number)
}

impl Expr {
    #[inline]
    pub(crate) fn quick_integer(&self, row: &[Value]) -> Option<i64> {
        match self {
            Self::Constant(value) => value.as_int(),
            Self::Column(slot, _) => row[*slot].as_int(),
            Self::Apply(op, operands) => arithmetic(op, operands, row),
            _ => None,
        }
    }

    pub(crate) fn quick_condition(&self, row: &[Value]) -> Option<bool> {
        match (self, self.operands()) {
            (Self::Constant(value), _) => value.as_bool(),
            (Self::Column(slot, _), _) => row[*slot].as_bool(),
            (Self::Apply(Op::Compare(test, Type::INT8), _), [a, b]) => {
                Some(test.holds(a.quick_integer(row)?.cmp(&b.quick_integer(row)?)))
            }
            (Self::Apply(Op::Not, _), [a]) => a.quick_condition(row).map(|holds| !holds),
            (Self::Apply(Op::IsNull, _), [Self::Column(slot, _)]) => Some(row[*slot].is_null()),
            (Self::Apply(Op::And, _), [a, b]) => {
                Some(a.quick_condition(row)? && b.quick_condition(row)?)
            }
            (Self::Apply(Op::Or, _), [a, b]) => {
                Some(a.quick_condition(row)? || b.quick_condition(row)?)
            }
            _ => None,
        }
    }
}

fn arithmetic(op: &Op, operands: &[Expr], row: &[Value]) -> Option<i64> {
    match (op, operands) {
        (Op::Call(callee), [a, b]) => {
            let (a, b) = (a.quick_integer(row)?, b.quick_integer(row)?);
            let result = match callee.0.name.as_bytes() {
                [b'+'] => a.checked_add(b),
                [b'-'] => a.checked_sub(b),
                [b'*'] => a.checked_mul(b),
                [b'/'] => a.checked_div(b),
                [b'%'] => a.checked_rem(b),
                _ => None,
            };
            within(callee.0.result, result?)
        }
        (Op::Cast(cast), [a]) if cast.from.is_integer() => within(cast.to, a.quick_integer(row)?),
        (Op::Subscript, [Expr::Column(slot, _), at])
            if !flotilla_sql_types::shape::is_shaped(&row[*slot]) =>
        {
            row[*slot]
                .as_array()?
                .get(usize::try_from(at.quick_integer(row)? - 1).ok()?)?
                .as_int()
        }
        _ => None,
    }
}
