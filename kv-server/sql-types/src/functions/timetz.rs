//! Operators and functions of `time with time zone`.

use super::call::{Builtin, Call, invalid, scalar};
use super::datetime::{is_finite_date, join, named_zone};
use crate::calendar::{DAY_US, SECOND_US, date_to_timestamp};
use crate::timetz::TimeTz;
use crate::{Result, Type, Value};

pub(super) static BUILTINS: &[Builtin] = &[
    scalar("current_time() timetz", |c| {
        Ok(TimeTz::at(c.context.transaction_us, &c.context.time_zone).value())
    })
    .stable(),
    scalar(
        "+ -(timetz, interval) timetz; +(interval, timetz) timetz",
        |c| {
            let (mut time, other) = operands(c)?;
            let step = c.interval(other)?.micros % DAY_US;
            time.micros =
                (time.micros + if c.name == "-" { -step } else { step }).rem_euclid(DAY_US);
            Ok(time.value())
        },
    ),
    scalar("+(date|timetz, timetz|date) timestamptz", |c| {
        let (time, other) = operands(c)?;
        match c.date(other)? {
            days if is_finite_date(days) => join(days.into(), time.utc()),
            infinite => date_to_timestamp(infinite),
        }
        .map(Value::Timestamp)
    }),
    scalar("timezone(text, timetz) timetz", |c| {
        let east = named_zone(c, 0)?.offset_at(c.context.transaction_us);
        Ok(TimeTz::from_utc(operands(c)?.0.utc(), east).value())
    })
    .stable(),
    scalar("timezone(interval, timetz) timetz", |c| {
        let span = c.interval(0)?;
        if (span.months, span.days) != (0, 0) {
            return Err(invalid(format!(
                "interval time zone \"{span}\" must not include months or days"
            )));
        }
        Ok(TimeTz::from_utc(
            operands(c)?.0.utc(),
            TimeTz::offset(span.micros / SECOND_US)?,
        )
        .value())
    }),
];

/// The time among two arguments, and the position of the other one.
fn operands(c: &Call<'_>) -> Result<(TimeTz, usize)> {
    let other = usize::from(c.types[0] == Type::TIMETZ);
    Ok((TimeTz::of(c.bytes(1 - other)?), other))
}
