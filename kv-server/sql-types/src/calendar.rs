//! The proleptic Gregorian calendar over the range of PostgreSQL's dates.
//!
//! Days and microseconds count from 2000-01-01. Years are astronomical: 0 is 1 BC.

use std::ops::Range;

use crate::code;
use crate::digits;
use crate::error::{Error, Result};

/// Microseconds in a second.
pub(crate) const SECOND_US: i64 = 1_000_000;
/// Microseconds in a minute.
pub(crate) const MINUTE_US: i64 = 60 * SECOND_US;
/// Microseconds in an hour.
pub(crate) const HOUR_US: i64 = 60 * MINUTE_US;
/// Microseconds in a day.
pub const DAY_US: i64 = 24 * HOUR_US;
/// 1970-01-01 as a timestamp.
pub const UNIX_EPOCH_US: i64 = -10_957 * DAY_US;
/// The Julian day of 2000-01-01.
pub(crate) const JULIAN_EPOCH: i64 = 2_451_545;

/// The English names of the months.
pub(crate) const MONTH_NAMES: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];
/// The English names of the days, from Sunday.
pub(crate) const DAY_NAMES: [&str; 7] = [
    "Sunday",
    "Monday",
    "Tuesday",
    "Wednesday",
    "Thursday",
    "Friday",
    "Saturday",
];

/// From 4714-11-24 BC to the end of the year 5874897.
const DATES: Range<i64> = -JULIAN_EPOCH..2_145_031_949;
/// From 4714-11-24 BC to the end of the year 294276.
const TIMESTAMPS: Range<i64> = -JULIAN_EPOCH * DAY_US..106_751_983 * DAY_US;
/// The calendar repeats after 400 years.
pub(crate) const CYCLE_DAYS: i64 = 146_097;
/// The days from 0000-03-01 to 2000-01-01. Years that start in March end with their leap day.
const MARCH_EPOCH: i64 = 730_425;

/// Returns the number of a day. The month must be from 1 to 12.
pub fn days_from_civil(year: i64, month: u32, day: u32) -> i64 {
    let year = year - i64::from(month <= 2);
    let leap_days = year.div_euclid(4) - year.div_euclid(100) + year.div_euclid(400);
    let before_month = (153 * ((i64::from(month) + 9) % 12) + 2) / 5;
    year * 365 + leap_days + before_month + i64::from(day) - 1 - MARCH_EPOCH
}

/// Returns the year, the month and the day of the month.
pub fn civil_from_days(days: i64) -> (i64, u32, u32) {
    // The mean length of a year gives the year or the one before it.
    let estimate = ((days + MARCH_EPOCH) * 400).div_euclid(CYCLE_DAYS);
    let year = estimate + i64::from(days_from_civil(estimate + 1, 3, 1) <= days);
    let day_of_year = (days - days_from_civil(year, 3, 1)) as u32;
    let from_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * from_march + 2) / 5 + 1;
    (
        year + i64::from(from_march >= 10),
        (from_march + 2) % 12 + 1,
        day,
    )
}

/// Returns the length of a month.
pub fn days_in_month(year: i64, month: u32) -> u32 {
    match month {
        2 => 28 + u32::from(year % 4 == 0 && (year % 100 != 0 || year % 400 == 0)),
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    }
}

/// Returns the day of the week, where 0 is Sunday.
pub(crate) fn weekday(days: i64) -> u32 {
    (days + 6).rem_euclid(7) as u32
}

/// Returns a finite date, or the error 22008.
pub(crate) fn check_date(days: i64) -> Result<i32> {
    if DATES.contains(&days) {
        Ok(days as i32)
    } else {
        Err(Error::new(
            code::DATETIME_FIELD_OVERFLOW,
            "date out of range",
        ))
    }
}

/// Returns a finite timestamp, or the error 22008.
pub(crate) fn check_timestamp(micros: i128) -> Result<i64> {
    let valid = i64::try_from(micros)
        .ok()
        .filter(|micros| TIMESTAMPS.contains(micros));
    valid.ok_or_else(|| Error::new(code::DATETIME_FIELD_OVERFLOW, "timestamp out of range"))
}

/// Returns midnight of a date. Infinities stay infinite.
pub(crate) fn date_to_timestamp(date: i32) -> Result<i64> {
    match date {
        i32::MIN => Ok(i64::MIN),
        i32::MAX => Ok(i64::MAX),
        _ => check_timestamp(i128::from(date) * i128::from(DAY_US))
            .map_err(|error| Error::new(error.code, "date out of range for timestamp")),
    }
}

/// Returns the date of a timestamp. Infinities stay infinite.
pub fn timestamp_to_date(timestamp: i64) -> i32 {
    match timestamp {
        i64::MIN => i32::MIN,
        i64::MAX => i32::MAX,
        _ => timestamp.div_euclid(DAY_US) as i32,
    }
}

pub(crate) fn is_infinite(timestamp: i64) -> bool {
    matches!(timestamp, i64::MIN | i64::MAX)
}

/// Rounds half away from zero to `precision` digits of a second, from 0 to 6.
pub(crate) fn round_micros(micros: i64, precision: i32) -> i128 {
    let unit = 10i128.pow(6 - precision.clamp(0, 6) as u32);
    (i128::from(micros).abs() + unit / 2) / unit * unit * i128::from(micros.signum())
}

/// Formats as `HH:MM:SS`, with a fraction if there is one.
pub(crate) fn format_clock(micros: u64) -> String {
    digits::collect(&|out| write_clock(micros, out))
}

pub(crate) fn write_clock(micros: u64, out: &mut Vec<u8>) {
    let (seconds, fraction) = (micros / 1_000_000, micros % 1_000_000);
    digits::write(seconds / 3600, 2, out);
    for part in [seconds / 60 % 60, seconds % 60] {
        out.push(b':');
        digits::write(part, 2, out);
    }
    if fraction > 0 {
        out.push(b'.');
        digits::write(fraction, 6, out);
        while out.pop_if(|digit| *digit == b'0').is_some() {}
    }
}

/// Converts the digits after a decimal point, of which there may be none.
pub(crate) fn parse_fraction(digits: &str) -> Option<f64> {
    let are_digits = digits.bytes().all(|byte| byte.is_ascii_digit());
    format!("0.{digits}").parse().ok().filter(|_| are_digits)
}

/// Why the text of a date, time or interval was refused.
#[derive(Clone, Copy)]
pub(crate) enum Fault {
    Syntax,
    Field,
    /// A month or a day is out of range, so the two may have been swapped.
    MonthOrDay,
    Displacement,
}

/// Parses digits that fit 63 bits.
pub(crate) fn parse_digits(digits: &str) -> Result<i64, Fault> {
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(Fault::Syntax);
    }
    digits.parse().map_err(|_| Fault::Field)
}

/// Parses `H:M`, `H:M:S[.F]` or `M:S.F` into hours and the microseconds that follow them.
pub(crate) fn parse_clock(text: &str, lacks_hours: bool) -> Result<(i64, i64), Fault> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let number = |part: &str| {
        if part.is_empty() {
            Ok(0)
        } else {
            parse_digits(part)
        }
    };
    let parts = whole
        .split(':')
        .map(number)
        .collect::<Result<Vec<_>, _>>()?;
    let (hours, minutes, seconds) = match parts[..] {
        [minutes, seconds] if lacks_hours || text.contains('.') => (0, minutes, seconds),
        [hours, minutes] => (hours, minutes, 0),
        [hours, minutes, seconds] => (hours, minutes, seconds),
        _ => return Err(Fault::Syntax),
    };
    let micros = (parse_fraction(fraction).ok_or(Fault::Syntax)? * 1e6).round_ties_even() as i64;
    if minutes > 59 || seconds > 60 {
        return Err(Fault::Field);
    }
    Ok((hours, minutes * MINUTE_US + seconds * SECOND_US + micros))
}
