//! Arithmetic of dates, times and intervals, their constructors, and the clock.

use super::call::{Builtin, Call, division_by_zero, invalid, scalar};
use crate::calendar::{
    DAY_US, HOUR_US, MINUTE_US, SECOND_US, UNIX_EPOCH_US, check_date, check_timestamp,
    civil_from_days, date_to_timestamp, days_from_civil, days_in_month, timestamp_to_date,
};
use crate::{Error, Interval, Result, TimeZone, Type, Value, code};

pub(super) static BUILTINS: &[Builtin] = &[
    scalar("+ -(date, int4) date", |c| {
        add_days(c.date(0)?, sign(c) * c.int(1)?)
    }),
    scalar("+(int4, date) date", |c| add_days(c.date(1)?, c.int(0)?)),
    scalar("-(date, date) int4", |c| match (c.date(0)?, c.date(1)?) {
        (left, right) if is_finite_date(left) && is_finite_date(right) => {
            Ok(Value::Int(i64::from(left) - i64::from(right)))
        }
        _ => Err(overflow("cannot subtract infinite dates")),
    }),
    scalar(
        "+ -(date|timestamp, interval) timestamp; +(interval, date|timestamp) timestamp",
        shift,
    ),
    scalar(
        "+ -(timestamptz, interval) timestamptz; +(interval, timestamptz) timestamptz",
        shift,
    )
    .stable(),
    scalar("+(date|time, time|date) timestamp", |c| {
        let date = usize::from(c.types[0] == Type::TIME);
        let time = Interval {
            micros: c.micros(1 - date)?,
            ..Interval::default()
        };
        add_interval(timestamp(c, date)?, time, None).map(Value::Timestamp)
    }),
    scalar("+ -(time, interval) time; +(interval, time) time", |c| {
        let time = usize::from(c.types[0] == Type::INTERVAL);
        let moved = c.micros(time)? + sign(c) * (c.interval(1 - time)?.micros % DAY_US);
        Ok(Value::Time(moved.rem_euclid(DAY_US)))
    }),
    scalar("-(time, time) interval", |c| {
        interval(0, 0, (c.micros(0)? - c.micros(1)?).into())
    }),
    scalar(
        "-(timestamp|timestamptz, timestamp|timestamptz) interval",
        |c| {
            let (left, right) = (c.micros(0)?, c.micros(1)?);
            if !is_finite(left) || !is_finite(right) {
                return Err(overflow("cannot subtract infinite timestamps"));
            }
            let micros = left.checked_sub(right).ok_or_else(interval_overflow)?;
            interval(0, micros / DAY_US, (micros % DAY_US).into())
        },
    ),
    scalar("+ -(interval, interval) interval", |c| {
        combine_intervals(c.interval(0)?, c.interval(1)?, sign(c)).map(Value::Interval)
    }),
    scalar("-(interval) interval", |c| {
        combine_intervals(Interval::default(), c.interval(0)?, -1).map(Value::Interval)
    }),
    scalar("*(interval|float8, float8|interval) interval", |c| {
        let at = usize::from(c.types[0] == Type::FLOAT8);
        let factor = c.float(1 - at)?;
        scale_interval(c.interval(at)?, &|part| part * factor).map(Value::Interval)
    }),
    scalar("/(interval, float8) interval", |c| match c.float(1)? {
        0.0 => Err(division_by_zero()),
        divisor => scale_interval(c.interval(0)?, &|part| part / divisor).map(Value::Interval),
    }),
    scalar(
        "justify_hours justify_days justify_interval(interval) interval",
        justify,
    ),
    scalar(
        "age(timestamp|timestamptz, timestamp|timestamptz) interval",
        |c| age(local(c, 0)?, local(c, 1)?),
    ),
    scalar("age(timestamp|timestamptz) interval", |c| {
        age(local_now(c)?.div_euclid(DAY_US) * DAY_US, local(c, 0)?)
    })
    .stable(),
    scalar("isfinite(date|timestamp|timestamptz|interval) bool", |c| {
        Ok(Value::Bool(
            c.date(0).map_or(true, is_finite_date) && c.micros(0).map_or(true, is_finite),
        ))
    }),
    scalar(
        "now transaction_timestamp current_timestamp() timestamptz",
        |c| Ok(Value::Timestamp(c.context.transaction_us)),
    )
    .stable(),
    scalar("statement_timestamp() timestamptz", |c| {
        Ok(Value::Timestamp(c.context.statement_us))
    })
    .stable(),
    scalar("clock_timestamp() timestamptz", |c| {
        Ok(Value::Timestamp(c.context.host.now_us()))
    })
    .volatile(),
    scalar("current_date() date", |c| {
        Ok(Value::Date(timestamp_to_date(local_now(c)?)))
    })
    .stable(),
    scalar("localtimestamp() timestamp", |c| {
        local_now(c).map(Value::Timestamp)
    })
    .stable(),
    scalar("localtime() time", |c| {
        Ok(Value::Time(local_now(c)?.rem_euclid(DAY_US)))
    })
    .stable(),
    scalar(
        "timezone(text|interval, timestamp) timestamptz; timezone(text|interval, timestamptz) timestamp",
        at_time_zone,
    ),
    scalar(
        "date_bin(interval, timestamp|timestamptz, timestamp|timestamptz) timestamp|timestamptz",
        bin,
    ),
    scalar("to_timestamp(float8) timestamptz", |c| {
        match c.float(0)? {
            seconds if seconds.is_nan() => Err(overflow("timestamp cannot be NaN")),
            seconds if seconds.is_infinite() => Ok(Value::Timestamp(seconds as i64)),
            seconds => {
                let micros = (seconds + (UNIX_EPOCH_US / SECOND_US) as f64) * 1e6;
                check_timestamp(micros.round_ties_even() as i128).map(Value::Timestamp)
            }
        }
    }),
    scalar("make_date(int4, int4, int4) date", |c| {
        check_date(date_of(c)?).map(Value::Date)
    }),
    scalar("make_time(int4, int4, float8) time", |c| {
        time_of(c, 0).map(Value::Time)
    }),
    scalar(
        "make_timestamp(int4, int4, int4, int4, int4, float8) timestamp",
        |c| timestamp_of(c).map(Value::Timestamp),
    ),
    scalar(
        "make_timestamptz(int4, int4, int4, int4, int4, float8) timestamptz; \
         make_timestamptz(int4, int4, int4, int4, int4, float8, text) timestamptz",
        |c| {
            // Here a bare offset counts east, as in a timestamp.
            if c.text_or(6, "").starts_with(['+', '-']) {
                let local = Value::Timestamp(timestamp_of(c)?);
                let printed =
                    crate::to_text(Type::TIMESTAMP, &local, c.context) + " " + c.text(6)?;
                return crate::from_text(Type::TIMESTAMPTZ, &printed, c.context).map_err(|error| {
                    match error.code {
                        code::DATETIME_FIELD_OVERFLOW => error,
                        _ => invalid(format!(
                            "numeric time zone \"{}\" is invalid",
                            c.text_or(6, "")
                        )),
                    }
                });
            }
            if c.text_or(6, "")
                .starts_with(|first: char| first.is_ascii_digit())
            {
                return Err(invalid(
                    "a numeric time zone must start with \"-\" or \"+\"",
                ));
            }
            named_zone(c, 6)?
                .to_utc(timestamp_of(c)?)
                .map(Value::Timestamp)
        },
    )
    .stable(),
    scalar(
        "make_interval() interval; make_interval(int4) interval; make_interval(int4, int4) interval; \
         make_interval(int4, int4, int4) interval; make_interval(int4, int4, int4, int4) interval; \
         make_interval(int4, int4, int4, int4, int4) interval; \
         make_interval(int4, int4, int4, int4, int4, int4) interval; \
         make_interval(int4, int4, int4, int4, int4, int4, float8) interval",
        |c| {
            let part = |at| c.int_or(at, 0);
            let seconds = if c.has(6) {
                whole(c.float(6)? * 1e6)?
            } else {
                0
            };
            let micros = i128::from(part(4)? * 60 + part(5)?) * i128::from(MINUTE_US) + seconds;
            interval(part(0)? * 12 + part(1)?, part(2)? * 7 + part(3)?, micros)
        },
    ),
];

pub(super) fn overflow(message: impl Into<String>) -> Error {
    Error::new(code::DATETIME_FIELD_OVERFLOW, message)
}

fn interval_overflow() -> Error {
    overflow("interval out of range")
}

pub(super) fn is_finite(timestamp: i64) -> bool {
    timestamp != i64::MIN && timestamp != i64::MAX
}

pub(super) fn is_finite_date(date: i32) -> bool {
    date != i32::MIN && date != i32::MAX
}

fn sign(c: &Call<'_>) -> i64 {
    if c.name == "-" { -1 } else { 1 }
}

/// Returns an argument that is a date or a timestamp.
fn timestamp(c: &Call<'_>, at: usize) -> Result<i64> {
    if c.types[at] == Type::DATE {
        date_to_timestamp(c.date(at)?)
    } else {
        c.micros(at)
    }
}

/// Returns a timestamp argument as the session's clock on the wall shows it.
pub(super) fn local(c: &Call<'_>, at: usize) -> Result<i64> {
    match c.types[at] {
        Type::TIMESTAMPTZ => c.context.time_zone.to_local(c.micros(at)?),
        _ => timestamp(c, at),
    }
}

fn local_now(c: &Call<'_>) -> Result<i64> {
    c.context.time_zone.to_local(c.context.transaction_us)
}

/// Returns the zone that an optional argument names, or that of the session.
pub(super) fn named_zone(c: &Call<'_>, at: usize) -> Result<TimeZone> {
    if c.has(at) {
        TimeZone::lookup(c.text(at)?)
    } else {
        Ok(c.context.time_zone.clone())
    }
}

fn add_days(date: i32, days: i64) -> Result<Value> {
    Ok(Value::Date(if is_finite_date(date) {
        check_date(i64::from(date) + days)?
    } else {
        date
    }))
}

fn checked_interval(months: i64, days: i64, micros: i128) -> Result<Interval> {
    match (months.try_into(), days.try_into(), micros.try_into()) {
        (Ok(months), Ok(days), Ok(micros)) => Ok(Interval {
            months,
            days,
            micros,
        }),
        _ => Err(interval_overflow()),
    }
}

fn interval(months: i64, days: i64, micros: i128) -> Result<Value> {
    checked_interval(months, days, micros).map(Value::Interval)
}

/// Returns `left + sign * right`.
pub(super) fn combine_intervals(left: Interval, right: Interval, sign: i64) -> Result<Interval> {
    checked_interval(
        i64::from(left.months) + sign * i64::from(right.months),
        i64::from(left.days) + sign * i64::from(right.days),
        i128::from(left.micros) + i128::from(sign) * i128::from(right.micros),
    )
}

fn whole(number: f64) -> Result<i128> {
    if number.abs() < 1e30 {
        Ok(number.round_ties_even() as i128)
    } else {
        Err(interval_overflow())
    }
}

/// Scales each field. Fractions of months become days of 30, and those of days become time.
pub(super) fn scale_interval(span: Interval, scale: &dyn Fn(f64) -> f64) -> Result<Interval> {
    let round = |number: f64| (number * 1e6).round_ties_even() / 1e6;
    let (months, days) = (scale(span.months.into()), scale(span.days.into()));
    let spilled_days = round(months.fract() * 30.0);
    let seconds = round((days.fract() + spilled_days - spilled_days.trunc()) * 86_400.0);
    let carried_days = (seconds / 86_400.0).trunc();
    let micros = whole(scale(span.micros as f64) + (seconds - carried_days * 86_400.0) * 1e6)?;
    checked_interval(
        months as i64,
        (days.trunc() + carried_days + spilled_days.trunc()) as i64,
        micros,
    )
}

/// Adds the months and then the days on the calendar of `zone`, and then the time.
pub(super) fn add_interval(mut at: i64, span: Interval, zone: Option<&TimeZone>) -> Result<i64> {
    if !is_finite(at) {
        return Ok(at);
    }
    for (months, days) in [(span.months, 0), (0, span.days)] {
        if (months, days) == (0, 0) {
            continue;
        }
        let local = zone.map_or(Ok(at), |zone| zone.to_local(at))?;
        let (year, month, day) = civil_from_days(local.div_euclid(DAY_US));
        let months = year * 12 + i64::from(month) - 1 + i64::from(months);
        let (year, month) = (months.div_euclid(12), months.rem_euclid(12) as u32 + 1);
        let date =
            days_from_civil(year, month, day.min(days_in_month(year, month))) + i64::from(days);
        let local = join(date, local.rem_euclid(DAY_US))?;
        at = zone.map_or(Ok(local), |zone| zone.to_utc(local))?;
    }
    check_timestamp(i128::from(at) + i128::from(span.micros))
}

/// Returns the timestamp of a time on a date.
pub(super) fn join(days: i64, micros: i64) -> Result<i64> {
    check_timestamp(i128::from(days) * i128::from(DAY_US) + i128::from(micros))
}

fn shift(c: &Call<'_>) -> Result<Value> {
    let at = usize::from(c.types[0] == Type::INTERVAL);
    let span = combine_intervals(Interval::default(), c.interval(1 - at)?, sign(c))?;
    let zone = (c.result == Type::TIMESTAMPTZ).then_some(&c.context.time_zone);
    add_interval(timestamp(c, at)?, span, zone).map(Value::Timestamp)
}

fn justify(c: &Call<'_>) -> Result<Value> {
    /// Carries whole units from `low` to `high`, and gives both one sign.
    fn carry(high: i128, low: i128, unit: i64) -> (i128, i128) {
        let total = high * i128::from(unit) + low;
        (total / i128::from(unit), total % i128::from(unit))
    }
    let span = c.interval(0)?;
    let (mut months, mut days, mut micros) =
        (span.months.into(), span.days.into(), span.micros.into());
    if c.name == "justify_interval" {
        (months, days) = (0, months * 30 + days);
    }
    if c.name != "justify_days" {
        (days, micros) = carry(days, micros, DAY_US);
    }
    if c.name != "justify_hours" {
        (months, days) = carry(months, days, 30);
    }
    interval(months as i64, days as i64, micros)
}

/// Subtracts field by field. A month that is borrowed has the length of the earlier one's month.
fn age(left: i64, right: i64) -> Result<Value> {
    if !is_finite(left) || !is_finite(right) {
        return Err(overflow("timestamp out of range"));
    }
    let (late, early, sign) = if left < right {
        (right, left, -1)
    } else {
        (left, right, 1)
    };
    let (to, from) = (
        civil_from_days(late.div_euclid(DAY_US)),
        civil_from_days(early.div_euclid(DAY_US)),
    );
    let micros = late.rem_euclid(DAY_US) - early.rem_euclid(DAY_US);
    let mut days = i64::from(to.2) - i64::from(from.2) - i64::from(micros < 0);
    let mut months = (to.0 - from.0) * 12 + i64::from(to.1) - i64::from(from.1);
    if days < 0 {
        days += i64::from(days_in_month(from.0, from.1));
        months -= 1;
    }
    interval(
        sign * months,
        sign * days,
        (sign * micros.rem_euclid(DAY_US)).into(),
    )
}

pub(super) fn at_time_zone(c: &Call<'_>) -> Result<Value> {
    let (at, is_to_local) = (c.micros(1)?, c.result == Type::TIMESTAMP);
    let moved = match c.values[0] {
        _ if !is_finite(at) => Ok(at),
        Value::Interval(Interval {
            months: 0,
            days: 0,
            micros,
        }) => {
            let east = i128::from(micros / SECOND_US * SECOND_US);
            check_timestamp(i128::from(at) + if is_to_local { east } else { -east })
        }
        Value::Interval(span) => Err(invalid(format!(
            "interval time zone \"{span}\" must not include months or days"
        ))),
        _ if is_to_local => named_zone(c, 0)?.to_local(at),
        _ => named_zone(c, 0)?.to_utc(at),
    };
    moved.map(Value::Timestamp)
}

fn bin(c: &Call<'_>) -> Result<Value> {
    let (stride, at, origin) = (c.interval(0)?, c.micros(1)?, c.micros(2)?);
    if !is_finite(at) {
        Ok(Value::Timestamp(at))
    } else if !is_finite(origin) {
        Err(overflow("origin out of range"))
    } else if stride.months != 0 {
        let message = "timestamps cannot be binned into intervals containing months or years";
        Err(Error::new(code::FEATURE_NOT_SUPPORTED, message))
    } else if stride.span() > i64::MAX.into() || at.checked_sub(origin).is_none() {
        Err(interval_overflow())
    } else if stride.span() <= 0 {
        Err(overflow("stride must be greater than zero"))
    } else {
        let excess = (i128::from(at) - i128::from(origin)).rem_euclid(stride.span());
        check_timestamp(i128::from(at) - excess).map(Value::Timestamp)
    }
}

/// Returns the days since 2000 of a date whose negative years are BC.
fn checked_days(year: i64, month: i64, day: i64) -> Result<i64> {
    let astronomical = year + i64::from(year < 0);
    if year == 0
        || !(1..=12).contains(&month)
        || !(1..=days_in_month(astronomical, month as u32).into()).contains(&day)
    {
        return Err(overflow(format!(
            "date field value out of range: {year}-{month:02}-{day:02}"
        )));
    }
    Ok(days_from_civil(astronomical, month as u32, day as u32))
}

fn date_of(c: &Call<'_>) -> Result<i64> {
    checked_days(c.int(0)?, c.int(1)?, c.int(2)?)
}

fn time_of(c: &Call<'_>, first: usize) -> Result<i64> {
    let (hour, minute, second) = (c.int(first)?, c.int(first + 1)?, c.float(first + 2)?);
    let is_valid =
        (0..=24).contains(&hour) && (0..60).contains(&minute) && (0.0..=60.0).contains(&second);
    is_valid
        .then(|| hour * HOUR_US + minute * MINUTE_US + (second * 1e6).round_ties_even() as i64)
        .filter(|&micros| micros <= DAY_US)
        .ok_or_else(|| {
            overflow(format!(
                "time field value out of range: {hour}:{minute:02}:{second:02}"
            ))
        })
}

fn timestamp_of(c: &Call<'_>) -> Result<i64> {
    join(date_of(c)?, time_of(c, 3)?)
}
