//! `extract`, `date_part` and `date_trunc`: the fields of dates, times and intervals.

use super::call::{Builtin, Call, invalid, scalar};
use super::datetime::{is_finite, is_finite_date, join, local, named_zone};
use crate::calendar::{
    DAY_US, HOUR_US, JULIAN_EPOCH, MINUTE_US, SECOND_US, UNIX_EPOCH_US, civil_from_days,
    days_from_civil, weekday,
};
use crate::timetz::TimeTz;
use crate::{Error, Interval, Numeric, Result, Type, Value, code};

pub(super) static BUILTINS: &[Builtin] = &[
    scalar("extract(text, date|time|timetz|timestamp|interval) numeric", extract),
    scalar("extract(text, timestamptz) numeric", extract).stable(),
    scalar("date_part(text, date|time|timetz|timestamp|interval) float8", extract),
    scalar("date_part(text, timestamptz) float8", extract).stable(),
    scalar("date_trunc(text, timestamp) timestamp", truncate),
    scalar(
        "date_trunc(text, timestamptz) timestamptz; date_trunc(text, timestamptz, text) timestamptz",
        truncate,
    )
    .stable(),
    scalar("date_trunc(text, interval) interval", truncate_interval),
];

/// The spellings of each unit, cut to ten letters. The first is its name in this module.
const UNITS: [&str; 22] = [
    "microsecon us usec usecs usecond useconds",
    "millisecon ms msec msecs msecond mseconds",
    "second s sec secs seconds",
    "minute m min mins minutes",
    "hour h hr hrs hours",
    "day d days",
    "week w weeks",
    "month mon mons months",
    "quarter qtr",
    "year y yr yrs years",
    "decade dec decs decades",
    "century c cent centuries",
    "millennium mil mils millennia",
    "epoch",
    "dow",
    "isodow",
    "doy",
    "isoyear",
    "julian j jd",
    "timezone",
    "timezone_h",
    "timezone_m",
];

fn unit(c: &Call<'_>) -> Result<&'static str> {
    const COMMON: [&str; 9] = [
        "year", "month", "day", "hour", "week", "minute", "quarter", "epoch", "dow",
    ];
    let given = c.text(0)?;
    if let Some(name) = COMMON.iter().find(|name| name.eq_ignore_ascii_case(given)) {
        return Ok(name);
    }
    let given = given.to_ascii_lowercase();
    let cut = given.get(..10).unwrap_or(&given);
    let found = UNITS
        .iter()
        .find(|spellings| spellings.split(' ').any(|word| word == cut));
    found
        .and_then(|spellings| spellings.split(' ').next())
        .ok_or_else(|| unrecognized(c))
}

fn unrecognized(c: &Call<'_>) -> Error {
    invalid(format!(
        "unit \"{}\" not recognized for type {}",
        c.text_or(0, ""),
        c.types[1]
    ))
}

fn unsupported(c: &Call<'_>) -> Error {
    let message = format!(
        "unit \"{}\" not supported for type {}",
        c.text_or(0, ""),
        c.types[1]
    );
    Error::new(code::FEATURE_NOT_SUPPORTED, message)
}

/// Returns the year and the week of ISO 8601, which go by the Thursday.
pub(super) fn iso_week(days: i64) -> (i64, i64) {
    let thursday = days - i64::from((weekday(days) + 6) % 7) + 3;
    let year = civil_from_days(thursday).0;
    (year, (thursday - days_from_civil(year, 1, 1)) / 7 + 1)
}

/// Numbers the century or millennium of an astronomical year. There is no number 0.
pub(super) fn era_count(year: i64, length: i64) -> i64 {
    if year > 0 {
        (year + length - 1) / length
    } else {
        -((length - year) / length)
    }
}

fn date_field(unit: &str, days: i64) -> Option<i64> {
    let (year, month, day) = civil_from_days(days);
    Some(match unit {
        "day" => day.into(),
        "week" => iso_week(days).1,
        "month" => month.into(),
        "quarter" => month.div_ceil(3).into(),
        "year" => era_count(year, 1),
        "decade" => year.div_euclid(10),
        "century" => era_count(year, 100),
        "millennium" => era_count(year, 1000),
        "dow" => weekday(days).into(),
        "isodow" => ((weekday(days) + 6) % 7 + 1).into(),
        "doy" => days - days_from_civil(year, 1, 1) + 1,
        "isoyear" => era_count(iso_week(days).0, 1),
        "julian" => days + JULIAN_EPOCH,
        _ => return None,
    })
}

fn time_field(unit: &str, micros: i64) -> Option<Numeric> {
    Some(match unit {
        "microsecon" => (micros % MINUTE_US).into(),
        "millisecon" => Numeric::from_scaled((micros % MINUTE_US).into(), 3),
        "second" => Numeric::from_scaled((micros % MINUTE_US).into(), 6),
        "minute" => (micros % HOUR_US / MINUTE_US).into(),
        "hour" => (micros / HOUR_US).into(),
        _ => return None,
    })
}

fn zone_field(unit: &str, east: i64) -> Option<Numeric> {
    Some(Numeric::from(match unit {
        "timezone" => east,
        "timezone_h" => east / 3600,
        "timezone_m" => east / 60 % 60,
        _ => return None,
    }))
}

fn interval_field(unit: &str, span: Interval) -> Option<Numeric> {
    let (years, months) = (i64::from(span.months / 12), i64::from(span.months % 12));
    let whole = match unit {
        "day" => span.days.into(),
        "month" => months,
        "quarter" => months / 3 + 1,
        "year" => years,
        "decade" => years / 10,
        "century" => years / 100,
        "millennium" => years / 1000,
        "epoch" => {
            let quarter_days = years * 1461 + months * 120 + i64::from(span.days) * 4;
            let micros =
                i128::from(quarter_days) * i128::from(DAY_US / 4) + i128::from(span.micros);
            return Some(Numeric::from_scaled(micros, 6));
        }
        _ => return time_field(unit, span.micros),
    };
    Some(whole.into())
}

fn timestamp_field(c: &Call<'_>, unit: &str) -> Result<Option<Numeric>> {
    let wall = local(c, 1)?;
    let at = c.micros(1).unwrap_or(wall);
    let (days, micros) = (wall.div_euclid(DAY_US), wall.rem_euclid(DAY_US));
    let east = (c.types[1] == Type::TIMESTAMPTZ).then_some((wall - at) / SECOND_US);
    Ok(match unit {
        "epoch" => Some(Numeric::from_scaled(
            i128::from(at) - i128::from(UNIX_EPOCH_US),
            6,
        )),
        "julian" => Some(
            Numeric::from(micros)
                .div(&DAY_US.into())?
                .add(&(days + JULIAN_EPOCH).into())?,
        ),
        "timezone" | "timezone_h" | "timezone_m" => east.and_then(|east| zone_field(unit, east)),
        _ => date_field(unit, days)
            .map(Numeric::from)
            .or_else(|| time_field(unit, micros)),
    })
}

fn extract(c: &Call<'_>) -> Result<Value> {
    let unit = unit(c)?;
    // `date_part` treats a date as a timestamp.
    let is_date = c.types[1] == Type::DATE && c.result == Type::NUMERIC;
    let infinity = |is_negative| {
        if is_negative {
            Numeric::NEG_INFINITY
        } else {
            Numeric::INFINITY
        }
    };
    let field = match c.values[1] {
        Value::Time(micros) if unit == "epoch" => Some(Numeric::from_scaled(micros.into(), 6)),
        Value::Time(micros) => time_field(unit, micros),
        Value::Bytes(ref bytes) => {
            let time = TimeTz::of(bytes);
            match unit {
                "epoch" => Some(Numeric::from_scaled(time.utc().into(), 6)),
                _ => zone_field(unit, time.east.into()).or_else(|| time_field(unit, time.micros)),
            }
        }
        // PostgreSQL adds these up as floats, which shows in the last digit.
        Value::Interval(span) if unit == "epoch" && c.result == Type::FLOAT8 => {
            let years = 31_557_600.0 * f64::from(span.months / 12);
            let months = 2_592_000.0 * f64::from(span.months % 12);
            let days = 86_400.0 * f64::from(span.days);
            return Ok(Value::Float(
                span.micros as f64 / 1e6 + years + months + days,
            ));
        }
        Value::Interval(span) => interval_field(unit, span),
        Value::Date(_) if is_date && unit != "epoch" && date_field(unit, 0).is_none() => None,
        Value::Date(days) if !is_finite_date(days) => Some(infinity(days < 0)),
        Value::Timestamp(at) if !is_finite(at) => Some(infinity(at < 0)),
        Value::Date(days) if is_date => {
            let epoch = i64::from(days) * 86_400 - UNIX_EPOCH_US / SECOND_US;
            Some(date_field(unit, days.into()).unwrap_or(epoch).into())
        }
        _ => timestamp_field(c, unit)?,
    };
    let field = field.ok_or_else(|| unsupported(c))?;
    let grows = matches!(
        unit,
        "year" | "decade" | "century" | "millennium" | "isoyear" | "julian" | "epoch"
    );
    Ok(match c.result {
        _ if field.is_infinite() && !grows => Value::Null,
        Type::FLOAT8 => Value::Float(field.to_f64()),
        _ => Value::Numeric(field),
    })
}

fn unit_micros(unit: &str) -> Option<i64> {
    Some(match unit {
        "microsecon" => 1,
        "millisecon" => 1000,
        "second" => SECOND_US,
        "minute" => MINUTE_US,
        "hour" => HOUR_US,
        _ => return None,
    })
}

fn cannot_truncate(c: &Call<'_>, unit: &str) -> Error {
    if unit == "week" || unit.starts_with("timezone") {
        unsupported(c)
    } else {
        unrecognized(c)
    }
}

fn truncate(c: &Call<'_>) -> Result<Value> {
    let at = c.micros(1)?;
    if !is_finite(at) {
        return Ok(Value::Timestamp(at));
    }
    let zone = (c.result == Type::TIMESTAMPTZ)
        .then(|| named_zone(c, 2).map(crate::TimeZone::region))
        .transpose()?;
    let (unit, wall) = (
        unit(c)?,
        zone.as_ref().map_or(Ok(at), |zone| zone.to_local(at))?,
    );
    if let Some(micros) = unit_micros(unit) {
        return Ok(Value::Timestamp(at - wall.rem_euclid(micros)));
    }
    let days = wall.div_euclid(DAY_US);
    let (year, month, _) = civil_from_days(days);
    let first = match unit {
        "day" => days,
        "week" => days - i64::from((weekday(days) + 6) % 7),
        "month" => days_from_civil(year, month, 1),
        "quarter" => days_from_civil(year, month - (month - 1) % 3, 1),
        "year" => days_from_civil(year, 1, 1),
        "decade" => days_from_civil(year - year.rem_euclid(10), 1, 1),
        "century" => days_from_civil(year - (year - 1).rem_euclid(100), 1, 1),
        "millennium" => days_from_civil(year - (year - 1).rem_euclid(1000), 1, 1),
        _ => return Err(cannot_truncate(c, unit)),
    };
    let wall = join(first, 0)?;
    zone.map_or(Ok(wall), |zone| zone.to_utc(wall))
        .map(Value::Timestamp)
}

fn truncate_interval(c: &Call<'_>) -> Result<Value> {
    let (unit, span) = (unit(c)?, c.interval(1)?);
    if let Some(micros) = unit_micros(unit) {
        return Ok(Value::Interval(Interval {
            micros: span.micros - span.micros % micros,
            ..span
        }));
    }
    let months = match unit {
        "day" => return Ok(Value::Interval(Interval { micros: 0, ..span })),
        "month" => 1,
        "quarter" => 3,
        "year" => 12,
        "decade" => 120,
        "century" => 1200,
        "millennium" => 12_000,
        _ => return Err(cannot_truncate(c, unit)),
    };
    Ok(Value::Interval(Interval {
        months: span.months - span.months % months,
        days: 0,
        micros: 0,
    }))
}
