//! `to_date` and `to_timestamp` with a template, by the usage notes in PostgreSQL's manual.

use super::call::{Builtin, Call, scalar};
use super::datetime::{join, overflow};
use super::formatting::{Field, Token, tokens};
use crate::calendar::{
    DAY_NAMES, HOUR_US, MINUTE_US, MONTH_NAMES, SECOND_US, check_date, days_from_civil,
    days_in_month,
};
use crate::reader::is_space;

use crate::timetz::TimeTz;
use crate::{Error, Result, TimeZone, Type, Value, code};

pub(super) static BUILTINS: &[Builtin] = &[
    scalar("to_date(text, text) date", |c| {
        check_date(scan(c)?.0).map(Value::Date)
    })
    .stable(),
    scalar("to_timestamp(text, text) timestamptz", |c| {
        let (days, micros, zone) = scan(c)?;
        zone.to_utc(join(days, micros)?).map(Value::Timestamp)
    })
    .stable(),
];

/// The patterns whose text does not start with a digit.
const WORDS: &str = "A.D. A.M. B.C. P.M. AD AM BC PM DAY DY FX MONTH MON OF RM TZ TZH";

const TIME_FIELDS: &str = "HH HH12 HH24 MI SS MS US AM PM A.M. P.M.";

/// As in PostgreSQL, a number that is 0 counts as absent.
#[derive(Default)]
struct Parts {
    year: i64,
    month: i64,
    day: i64,
    weekday: i64,
    hour: i64,
    minute: i64,
    second: i64,
    millis: i64,
    micros: i64,
    /// 1 for BC.
    era: i64,
    /// 1 for PM.
    meridiem: i64,
    has_12_hours: bool,
    zone_sign: i64,
    zone_hours: i64,
    zone_minutes: i64,
}

struct Input<'a> {
    text: &'a str,
    rest: &'a str,
    /// After `FX`, each character of the template consumes exactly one.
    is_exact: bool,
    /// How many more characters than the template has were skipped since the last field.
    surplus: isize,
}

fn malformed(message: String) -> Error {
    Error::new(code::INVALID_DATETIME_FORMAT, message)
}

fn is_separator(letter: char) -> bool {
    is_space(letter) || letter.is_ascii_punctuation()
}

impl Input<'_> {
    fn skip_if(&mut self, test: fn(char) -> bool) -> bool {
        let rest = self.rest.strip_prefix(test);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn skip_space(&mut self) {
        while !self.is_exact && self.skip_if(is_space) {
            self.surplus += 1;
        }
    }

    fn skip_literal(&mut self, separates: bool) {
        if !self.is_exact && separates {
            self.surplus -= isize::from(!self.skip_if(is_separator));
        } else if !self.is_exact && self.surplus > 0 {
            self.surplus -= 1;
        } else {
            self.skip_if(|_| true);
        }
    }

    fn invalid(&self, field: &Field<'_>) -> Error {
        let start: String = self.rest.chars().take(16).collect();
        malformed(format!(
            "invalid value \"{start}\" for \"{}\"",
            field.spelling
        ))
    }

    /// Reads one of `names`, and returns its index.
    fn name(&mut self, field: &Field<'_>, names: &[&str]) -> Result<i64> {
        let starts = |name: &&str| {
            self.rest
                .get(..name.len())
                .is_some_and(|start| start.eq_ignore_ascii_case(name))
        };
        let at = names
            .iter()
            .position(starts)
            .ok_or_else(|| self.invalid(field))?;
        self.rest = &self.rest[names[at].len()..];
        Ok(at as i64)
    }

    /// Reads a signed number, and returns it with the length of its text.
    fn number(&mut self, field: &Field<'_>, width: Option<usize>) -> Result<(i64, usize)> {
        let (name, rest) = (field.spelling, self.rest.trim_start_matches(is_space));
        if width.is_some_and(|width| rest.len() < width) {
            return Err(malformed(format!(
                "source string too short for \"{name}\" formatting field"
            ))
            .hint("If your source string is not fixed-width, try using the \"FM\" modifier."));
        }
        let sign = usize::from(rest.starts_with(['+', '-']));
        let bytes = rest.bytes().take(width.unwrap_or(usize::MAX)).skip(sign);
        let end = sign + bytes.take_while(u8::is_ascii_digit).count();
        if end == sign || width.is_some_and(|width| end < width) {
            return Err(self.invalid(field));
        }
        let number: i32 = rest[..end].parse().map_err(|_| {
            overflow(format!(
                "value for \"{name}\" in source string is out of range"
            ))
        })?;
        let length = self.rest.len() - rest.len() + end;
        self.rest = &rest[end..];
        if !field.pattern.starts_with("TZ") {
            for _ in 0..field.ordinal.len() {
                self.skip_if(|_| true);
            }
        }
        Ok((number.into(), length))
    }

    /// Reads the sign of an offset, which a separator of the template may have consumed.
    fn sign(&mut self) -> i64 {
        let has_sign = self.skip_if(|letter| "+- ".contains(letter)) || self.surplus > 0;
        let consumed = &self.text[..self.text.len() - self.rest.len()];
        if has_sign && consumed.ends_with('-') {
            -1
        } else {
            1
        }
    }
}

impl Parts {
    fn read(
        &mut self,
        input: &mut Input<'_>,
        field: &Field<'_>,
        has_fixed_width: bool,
    ) -> Result<()> {
        match field.pattern {
            "HH" | "HH12" | "AM" | "PM" | "A.M." | "P.M." => self.has_12_hours = true,
            "TZH" => self.zone_sign = input.sign(),
            "TZM" if self.zone_sign == 0 => self.zone_sign = 1,
            _ => {}
        }
        let mut length = 0;
        let mut number = |width| {
            let value;
            (value, length) = input.number(field, has_fixed_width.then_some(width))?;
            Ok::<_, Error>(value)
        };
        let (part, value) = match field.pattern {
            "YYYY" | "YYY" | "YY" | "Y" => (&mut self.year, number(field.pattern.len())?),
            "MM" => (&mut self.month, number(2)?),
            "DD" => (&mut self.day, number(2)?),
            "HH" | "HH12" | "HH24" => (&mut self.hour, number(2)?),
            "MI" => (&mut self.minute, number(2)?),
            "SS" => (&mut self.second, number(2)?),
            "MS" => (&mut self.millis, number(3)?),
            "US" => (&mut self.micros, number(6)?),
            "TZH" => (&mut self.zone_hours, number(2)?),
            "TZM" => (&mut self.zone_minutes, number(2)?),
            "MONTH" => (&mut self.month, input.name(field, &MONTH_NAMES)? + 1),
            "MON" => (
                &mut self.month,
                input.name(field, &MONTH_NAMES.map(|name| &name[..3]))? + 1,
            ),
            "DAY" => (&mut self.weekday, input.name(field, &DAY_NAMES)?),
            "DY" => (
                &mut self.weekday,
                input.name(field, &DAY_NAMES.map(|name| &name[..3]))?,
            ),
            "AM" | "PM" => (&mut self.meridiem, input.name(field, &["AM", "PM"])?),
            "A.M." | "P.M." => (&mut self.meridiem, input.name(field, &["A.M.", "P.M."])?),
            "AD" | "BC" => (&mut self.era, input.name(field, &["AD", "BC"])?),
            "A.D." | "B.C." => (&mut self.era, input.name(field, &["A.D.", "B.C."])?),
            other => {
                return Err(Error::unsupported(format_args!(
                    "pattern \"{other}\" of to_date and to_timestamp"
                )));
            }
        };
        if *part != 0 && *part != value {
            let name = field.spelling;
            return Err(malformed(format!(
                "conflicting values for \"{name}\" field in formatting string"
            )));
        }
        *part = match (field.pattern, length) {
            ("DAY" | "DY", _) => value + 1,
            ("MS", ..3) => value * 10i64.pow(3 - length as u32),
            ("US", ..6) => value * 10i64.pow(6 - length as u32),
            // A short year means the one that is nearest to 2020.
            ("YYY" | "YY" | "Y", ..4) => match value {
                70..100 => value + 1900,
                520.. => value + 1000,
                _ => value + 2000,
            },
            _ => value,
        };
        Ok(())
    }

    fn days(&self) -> Option<i64> {
        let year = if self.era == 1 { -self.year } else { self.year };
        let year = year + i64::from(year < 0);
        let (month, day) = (self.month.max(1) as u32, self.day.max(1) as u32);
        let day_max = if self.year == 0 {
            31
        } else {
            days_in_month(year, month)
        };
        (self.month >= 0 && month <= 12 && self.day >= 0 && day <= day_max)
            .then(|| days_from_civil(year, month, day))
    }

    fn time(&self) -> Option<i64> {
        let parts = [
            (self.hour, 24, HOUR_US),
            (self.minute, 60, MINUTE_US),
            (self.second, 60, SECOND_US),
            (self.millis * 1000 + self.micros, SECOND_US, 1),
        ];
        parts
            .into_iter()
            .map(|(count, end, unit)| (0..end).contains(&count).then(|| count * unit))
            .sum()
    }
}

/// Returns the days since 2000, the time of day, and the zone.
fn scan(c: &Call<'_>) -> Result<(i64, i64, TimeZone)> {
    let (days, time, east) = scan_parts(c.text(0)?, c.text(1)?, false)?;
    Ok((
        days,
        time,
        east.map_or_else(|| c.context.time_zone.clone(), TimeZone::fixed),
    ))
}

/// Reads a text that matches its template exactly, as the SQL standard demands. The fields of the template decide the type. The
/// last part of the result is the offset from UTC.
pub(super) fn scan_standard(text: &str, template: &str) -> Result<(Type, Value, i32)> {
    let (mut has_date, mut has_time) = (false, false);
    for token in tokens(template) {
        match token {
            Token::Field(Field {
                pattern: "TZH" | "TZM" | "FX",
                ..
            }) => {}
            Token::Field(field) if TIME_FIELDS.split(' ').any(|name| name == field.pattern) => {
                has_time = true
            }
            Token::Field(_) => has_date = true,
            Token::Literal(letter) if !"-./,':; ".contains(letter) => {
                return Err(malformed(format!(
                    "invalid datetime format separator: \"{letter}\""
                )));
            }
            _ => {}
        }
    }
    let (days, micros, east) = scan_parts(text, template, true)?;
    let (ty, value) = match (has_date, has_time, east) {
        (true, false, None) => (Type::DATE, Value::Date(check_date(days)?)),
        (_, false, _) => {
            return Err(malformed(
                "datetime format has no time, and is not that of a date".to_owned(),
            ));
        }
        (true, true, None) => (Type::TIMESTAMP, Value::Timestamp(join(days, micros)?)),
        (true, true, Some(east)) => (
            Type::TIMESTAMPTZ,
            Value::Timestamp(join(days, TimeTz { micros, east }.utc())?),
        ),
        (false, true, None) => (Type::TIME, Value::Time(micros)),
        (false, true, Some(east)) => (Type::TIMETZ, TimeTz { micros, east }.value()),
    };
    Ok((ty, value, east.unwrap_or(0)))
}

fn scan_parts(text: &str, template: &str, is_standard: bool) -> Result<(i64, i64, Option<i32>)> {
    let mut template = tokens(template).enumerate().peekable();
    let mut input = Input {
        text,
        rest: text,
        is_exact: is_standard,
        surplus: 0,
    };
    let mut parts = Parts::default();
    while let Some((at, token)) = template.next_if(|_| !input.rest.is_empty()) {
        match token {
            Token::Field(Field { pattern: "FX", .. }) => input.is_exact = true,
            Token::Literal(letter) | Token::Quoted(letter) if is_standard => {
                let rest = input.rest.strip_prefix(letter);
                input.rest = rest
                    .ok_or_else(|| malformed(format!("unmatched format character \"{letter}\"")))?;
            }
            Token::Literal(letter) | Token::Quoted(letter) => {
                if at == 0 {
                    input.skip_space();
                }
                input.skip_literal(matches!(token, Token::Literal(_)) && is_separator(letter));
            }
            Token::Field(field) => {
                let precedes_digit = template.peek().is_some_and(|(_, next)| match next {
                    Token::Field(next) => WORDS.split(' ').all(|word| word != next.pattern),
                    Token::Literal(next) | Token::Quoted(next) => next.is_ascii_digit(),
                });
                input.skip_space();
                parts.read(
                    &mut input,
                    &field,
                    precedes_digit && field.is_padded && field.ordinal.is_empty(),
                )?;
                input.surplus = 0;
                input.skip_space();
            }
        }
    }
    if is_standard && (template.next().is_some() || !input.rest.chars().all(is_space)) {
        return Err(malformed(
            "the input string and the datetime format differ in length".to_owned(),
        ));
    }
    if parts.has_12_hours {
        if !(1..=12).contains(&parts.hour) {
            return Err(malformed(format!(
                "hour \"{}\" is invalid for the 12-hour clock",
                parts.hour
            )));
        }
        parts.hour = parts.hour % 12 + 12 * parts.meridiem;
    }
    let Some((days, time)) = parts.days().zip(parts.time()) else {
        return Err(overflow(format!(
            "date/time field value out of range: \"{text}\""
        )));
    };
    let zone = match (parts.zone_sign, parts.zone_hours, parts.zone_minutes) {
        (0, ..) => None,
        (sign, hours @ 0..16, minutes @ 0..60) => Some((sign * (hours * 60 + minutes) * 60) as i32),
        _ => {
            let message = format!("time zone displacement out of range: \"{text}\"");
            return Err(Error::new(
                code::INVALID_TIME_ZONE_DISPLACEMENT_VALUE,
                message,
            ));
        }
    };
    Ok((days, time, zone))
}
