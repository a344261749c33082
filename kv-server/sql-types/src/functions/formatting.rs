//! `to_char`, `to_date` and `to_timestamp`, with templates for dates and the common ones for numbers.

use super::call::{Builtin, Call, append, scalar, text};
use super::datetime::{checked_days, is_finite, join, local, overflow};
use super::fields::{era_count, iso_week};
use crate::calendar::{
    DAY_NAMES, DAY_US, HOUR_US, JULIAN_EPOCH, MINUTE_US, MONTH_NAMES, SECOND_US, check_date,
    civil_from_days, days_from_civil, weekday,
};
use crate::{Error, Numeric, Result, TimeZone, Type, Value, code};

pub(super) static BUILTINS: &[Builtin] = &[
    scalar(
        "to_char(timestamp|timestamptz|interval, text) text",
        format_moment,
    )
    .stable(),
    scalar(
        "to_char(int4|int8|float4|float8|numeric, text) text",
        format_number,
    )
    .stable(),
    scalar("to_date(text, text) date", |c| {
        check_date(parse_moment(c)?.0).map(Value::Date)
    })
    .stable(),
    scalar("to_timestamp(text, text) timestamptz", |c| {
        let (days, micros, zone) = parse_moment(c)?;
        zone.to_utc(join(days, micros)?).map(Value::Timestamp)
    })
    .stable(),
];

/// No pattern comes after one that is its prefix.
const PATTERNS: &str = "A.D. A.M. B.C. P.M. AD AM BC PM CC DAY DDD DD DY D FF1 FF2 FF3 FF4 FF5 FF6 \
    FX HH24 HH12 HH IDDD ID IW IYYY IYY IY I J MI MM MONTH MON MS OF Q RM SSSSS SSSS SS TZH TZM TZ \
    US WW W Y,YYY YYYY YYY YY Y";

enum Token<'a> {
    Literal(char),
    Field(Field<'a>),
}

struct Field<'a> {
    pattern: &'static str,
    /// The pattern as the template has it, which gives a name its case.
    spelling: &'a str,
    is_padded: bool,
    /// `TH`, `th` or nothing.
    ordinal: &'a str,
}

/// Takes `word` from the start of `rest`, in capitals or in small letters.
fn take<'a>(rest: &mut &'a str, word: &str) -> Option<&'a str> {
    let (start, after) = rest.split_at_checked(word.len())?;
    let is_match = start == word
        || start == word.to_ascii_lowercase()
        || (matches!(start, "Day" | "Dy" | "Month" | "Mon") && start.eq_ignore_ascii_case(word));
    is_match.then(|| {
        *rest = after;
        start
    })
}

fn tokens(mut rest: &str) -> impl Iterator<Item = Token<'_>> {
    let mut is_quoted = false;
    std::iter::from_fn(move || {
        loop {
            if !is_quoted {
                let is_padded = take(&mut rest, "FM")
                    .or_else(|| take(&mut rest, "TM"))
                    .is_none();
                let found = PATTERNS
                    .split(' ')
                    .find_map(|word| Some((word, take(&mut rest, word)?)));
                if let Some((pattern, spelling)) = found {
                    let ordinal = take(&mut rest, "TH").unwrap_or("");
                    return Some(Token::Field(Field {
                        pattern,
                        spelling,
                        is_padded,
                        ordinal,
                    }));
                }
            }
            let mut letters = rest.chars();
            let letter = letters.next()?;
            let is_escape = letter == '\\' && (is_quoted || letters.as_str().starts_with('"'));
            let literal = if is_escape {
                letters.next().unwrap_or(letter)
            } else {
                letter
            };
            rest = letters.as_str();
            if letter != '"' {
                return Some(Token::Literal(literal));
            }
            is_quoted = !is_quoted;
        }
    })
}

/// A timestamp or an interval, taken apart.
struct Moment {
    /// Days since 2000. An interval has none.
    date: Option<i64>,
    year: i64,
    month: i64,
    day: i64,
    micros: i64,
    seconds_east: i64,
    zone: String,
}

fn format_moment(c: &Call<'_>) -> Result<Value> {
    let mut moment = Moment {
        date: None,
        year: 0,
        month: 0,
        day: 0,
        micros: 0,
        seconds_east: 0,
        zone: String::new(),
    };
    match c.values[0] {
        _ if c.text(1)?.is_empty() => return Ok(Value::Null),
        Value::Interval(span) => {
            (moment.year, moment.month) = ((span.months / 12).into(), (span.months % 12).into());
            (moment.day, moment.micros) = (span.days.into(), span.micros);
        }
        Value::Timestamp(at) if is_finite(at) => {
            let wall = local(c, 0)?;
            let (year, month, day) = civil_from_days(wall.div_euclid(DAY_US));
            (moment.year, moment.month, moment.day) = (year, month.into(), day.into());
            (moment.date, moment.micros) = (Some(wall.div_euclid(DAY_US)), wall.rem_euclid(DAY_US));
            moment.seconds_east = (wall - at) / SECOND_US;
            if c.types[0] == Type::TIMESTAMPTZ {
                moment.zone = c.context.time_zone.abbreviation_at(at);
            }
        }
        _ => return Ok(Value::Null),
    }
    let mut out = String::new();
    for token in tokens(c.text(1)?) {
        match token {
            Token::Literal(letter) => out.push(letter),
            Token::Field(field) => append(&mut out, &moment.format(&field)?)?,
        }
    }
    text(&out)
}

impl Moment {
    fn date(&self) -> Result<i64> {
        self.date.ok_or_else(|| {
            Error::new(
                code::INVALID_DATETIME_FORMAT,
                "invalid format specification for an interval value",
            )
            .hint("Intervals are not tied to specific calendar dates.")
        })
    }

    fn format(&self, field: &Field<'_>) -> Result<String> {
        let Some((number, digits)) = self.number(field.pattern)? else {
            return self.word(field);
        };
        let is_fraction = matches!(field.pattern, "MS" | "US") || field.pattern.starts_with("FF");
        let width = if field.is_padded || is_fraction {
            digits + usize::from(number < 0 && field.pattern != "DD")
        } else {
            0
        };
        let suffix = match (number.abs() % 10, number.abs() % 100 / 10) {
            _ if field.ordinal.is_empty() => "",
            (_, 1) | (0 | 4.., _) => "TH",
            (1, _) => "ST",
            (2, _) => "ND",
            _ => "RD",
        };
        Ok(format!(
            "{number:0width$}{}",
            in_case_of(field.ordinal, suffix)
        ))
    }

    /// Returns the value of a numeric pattern and its digits.
    fn number(&self, pattern: &str) -> Result<Option<(i64, usize)>> {
        let year = |year| {
            if self.date.is_some() {
                era_count(year, 1).abs()
            } else {
                year
            }
        };
        let last = |year: i64| (year % 10i64.pow(pattern.len() as u32), pattern.len());
        let day_of_year = || {
            self.date()
                .map(|date| date - days_from_civil(self.year, 1, 1) + 1)
        };
        let iso_day = || {
            self.date()
                .map(|date| i64::from((weekday(date) + 6) % 7 + 1))
        };
        let fraction = |digits: usize| {
            (
                self.micros % SECOND_US / 10i64.pow(6 - digits as u32),
                digits,
            )
        };
        Ok(Some(match pattern {
            "HH24" => (self.micros / HOUR_US, 2),
            "HH" | "HH12" => (
                Some(self.micros / HOUR_US % 12)
                    .filter(|&hour| hour != 0)
                    .unwrap_or(12),
                2,
            ),
            "MI" => (self.micros % HOUR_US / MINUTE_US, 2),
            "SS" => (self.micros % MINUTE_US / SECOND_US, 2),
            "SSSS" | "SSSSS" => (self.micros / SECOND_US, 0),
            "MS" => fraction(3),
            "US" => fraction(6),
            _ if pattern.starts_with("FF") => fraction(usize::from(pattern.as_bytes()[2] - b'0')),
            "YYYY" => (year(self.year), 4),
            "YYY" | "YY" | "Y" => last(year(self.year)),
            "IYYY" => (year(iso_week(self.date()?).0), 4),
            "IYY" | "IY" | "I" => last(year(iso_week(self.date()?).0)),
            "CC" => (
                if self.date.is_some() {
                    era_count(self.year, 100)
                } else {
                    self.year / 100
                },
                2,
            ),
            "Q" => ((self.month + 2) / 3, 0),
            "MM" => (self.month, 2),
            "WW" => ((day_of_year()? + 6) / 7, 2),
            "IW" => (iso_week(self.date()?).1, 2),
            "W" => ((self.day + 6) / 7, 0),
            "DDD" => (day_of_year()?, 3),
            "IDDD" => ((iso_week(self.date()?).1 - 1) * 7 + iso_day()?, 3),
            "DD" => (self.day, 2),
            "D" => (i64::from(weekday(self.date()?)) + 1, 0),
            "ID" => (iso_day()?, 0),
            "J" => (self.date()? + JULIAN_EPOCH, 0),
            _ => return Ok(None),
        }))
    }

    fn word(&self, field: &Field<'_>) -> Result<String> {
        let padded = |name: &str| format!("{name:0$}", if field.is_padded { 9 } else { 0 });
        let dotted = |word: &str| match field.pattern.len() {
            2 => word.to_owned(),
            _ => word.chars().flat_map(|letter| [letter, '.']).collect(),
        };
        let month = || self.date().map(|_| MONTH_NAMES[self.month as usize - 1]);
        let day = || self.date().map(|date| DAY_NAMES[weekday(date) as usize]);
        let sign = if self.seconds_east < 0 { '-' } else { '+' };
        let (hours, minutes) = (
            self.seconds_east.abs() / 3600,
            self.seconds_east.abs() / 60 % 60,
        );
        let word = match field.pattern {
            "AM" | "PM" | "A.M." | "P.M." => dotted(if self.micros % DAY_US >= DAY_US / 2 {
                "PM"
            } else {
                "AM"
            }),
            "AD" | "BC" | "A.D." | "B.C." => self
                .date()
                .map(|_| dotted(if self.year > 0 { "AD" } else { "BC" }))?,
            "MONTH" => padded(month()?),
            "MON" => month()?[..3].to_owned(),
            "DAY" => padded(day()?),
            "DY" => day()?[..3].to_owned(),
            "TZ" => self.zone.clone(),
            "OF" if minutes != 0 => format!("{sign}{hours:02}:{minutes:02}"),
            "OF" | "TZH" => format!("{sign}{hours:02}"),
            "TZM" => format!("{minutes:02}"),
            "FX" => String::new(),
            other => {
                return Err(Error::unsupported(format_args!(
                    "pattern \"{other}\" of to_char"
                )));
            }
        };
        Ok(in_case_of(field.spelling, &word))
    }
}

/// Returns `word` in capitals or in small letters if `model` is so.
fn in_case_of(model: &str, word: &str) -> String {
    match (
        model.contains(char::is_lowercase),
        model.contains(char::is_uppercase),
    ) {
        (false, _) => word.to_uppercase(),
        (_, false) => word.to_lowercase(),
        _ => word.to_owned(),
    }
}

/// Returns the days since 2000, the time of day, and the zone.
fn parse_moment(c: &Call<'_>) -> Result<(i64, i64, TimeZone)> {
    let (mut rest, mut template) = (c.text(0)?, tokens(c.text(1)?).peekable());
    let (mut year, mut month, mut day, mut hour, mut minute, mut second) = (-1, 1, 1, 0, 0, 0);
    let (mut micros, mut is_afternoon, mut offset) = (0, None, None);
    while let Some(token) = template.next().filter(|_| !rest.is_empty()) {
        let field = match token {
            Token::Field(field) => field,
            Token::Literal(letter) => {
                let is_sign =
                    matches!(template.peek(), Some(Token::Field(next)) if next.pattern == "TZH");
                let skips = |next: char| {
                    letter.is_alphanumeric()
                        || !(next.is_alphanumeric() || is_sign && "+-".contains(next))
                };
                rest = rest.strip_prefix(skips).unwrap_or(rest);
                continue;
            }
        };
        rest = rest.trim_start();
        let malformed = |rest: &str| {
            let message = format!("invalid value \"{rest}\" for \"{}\"", field.spelling);
            Error::new(code::INVALID_DATETIME_FORMAT, message)
        };
        let name = |rest: &mut &str, names: &[&str]| {
            let starts = |name: &&str| {
                rest.get(..name.len())
                    .is_some_and(|start| start.eq_ignore_ascii_case(name))
            };
            let at = names
                .iter()
                .position(starts)
                .ok_or_else(|| malformed(rest))?;
            *rest = &rest[names[at].len()..];
            Ok::<_, Error>(at as i64)
        };
        // A number that another field follows at once has a fixed width.
        let is_fixed = field.is_padded && matches!(template.peek(), Some(Token::Field(_)));
        let number = |rest: &mut &str, width: usize| {
            let digits = rest
                .bytes()
                .take(if is_fixed { width } else { 9 })
                .take_while(u8::is_ascii_digit)
                .count();
            let number: i64 = rest[..digits].parse().map_err(|_| malformed(rest))?;
            *rest = rest.get(digits + field.ordinal.len()..).unwrap_or("");
            Ok::<_, Error>((number, digits as u32))
        };
        match field.pattern {
            "YYYY" => year = number(&mut rest, 4)?.0,
            "YY" => {
                year = match number(&mut rest, 2)? {
                    (short @ ..70, ..4) => short + 2000,
                    (short @ ..100, ..4) => short + 1900,
                    (long, _) => long,
                }
            }
            "MM" => month = number(&mut rest, 2)?.0,
            "MONTH" => month = name(&mut rest, &MONTH_NAMES)? + 1,
            "MON" => month = name(&mut rest, &MONTH_NAMES.map(|name| &name[..3]))? + 1,
            "DAY" => name(&mut rest, &DAY_NAMES).map(drop)?,
            "DY" => name(&mut rest, &DAY_NAMES.map(|name| &name[..3])).map(drop)?,
            "DD" => day = number(&mut rest, 2)?.0,
            "HH24" => hour = number(&mut rest, 2)?.0,
            "HH" | "HH12" => {
                (hour, is_afternoon) = (number(&mut rest, 2)?.0, is_afternoon.or(Some(false)))
            }
            "AM" | "PM" => is_afternoon = Some(name(&mut rest, &["AM", "PM"])? == 1),
            "MI" => minute = number(&mut rest, 2)?.0,
            "SS" => second = number(&mut rest, 2)?.0,
            "MS" | "US" => {
                let (fraction, digits) =
                    number(&mut rest, if field.pattern == "MS" { 3 } else { 6 })?;
                micros += fraction * SECOND_US / 10i64.pow(digits);
            }
            "TZH" => {
                let sign = 1 - 2 * name(&mut rest, &["+", "-", ""])?.rem_euclid(2);
                offset = Some((sign, number(&mut rest, 2)?.0 * 60));
            }
            "TZM" => offset.get_or_insert((1, 0)).1 += number(&mut rest, 2)?.0,
            other => {
                return Err(Error::unsupported(format_args!(
                    "pattern \"{other}\" of {}",
                    c.name
                )));
            }
        }
    }
    if let Some(is_afternoon) = is_afternoon {
        if !(1..=12).contains(&hour) {
            let message = format!("hour \"{hour}\" is invalid for the 12-hour clock");
            return Err(Error::new(code::INVALID_DATETIME_FORMAT, message));
        }
        hour = hour % 12 + 12 * i64::from(is_afternoon);
    }
    if hour > 23 || minute > 59 || second > 59 || offset.is_some_and(|offset| offset.1 >= 16 * 60) {
        return Err(overflow(format!(
            "date/time field value out of range: \"{}\"",
            c.text(0)?
        )));
    }
    let zone = offset.map(|(sign, minutes)| TimeZone::fixed((sign * minutes * 60) as i32));
    let micros = hour * HOUR_US + minute * MINUTE_US + second * SECOND_US + micros;
    Ok((
        checked_days(year, month, day)?,
        micros,
        zone.unwrap_or_else(|| c.context.time_zone.clone()),
    ))
}

/// Formats by a template of `9`, `0`, group separators and a point, optionally after `FM`.
fn format_number(c: &Call<'_>) -> Result<Value> {
    let mut template = c.text(1)?;
    let is_padded = take(&mut template, "FM").is_none();
    let template = template.replace(['G', 'g'], ",").replace(['D', 'd'], ".");
    let (whole, fraction) = template.split_once('.').unwrap_or((&template, ""));
    let number = match c.values[0] {
        Value::Int(number) => number.into(),
        Value::Float(number) => Numeric::from_f64(number),
        _ => c.numeric(0)?.clone(),
    };
    let is_digit = |letter| letter == '9' || letter == '0';
    let is_known = whole
        .chars()
        .all(|letter| is_digit(letter) || letter == ',')
        && fraction.chars().all(is_digit)
        && template.contains(is_digit);
    if !is_known || template.len() > 1000 || !number.is_finite() {
        return Err(Error::unsupported(format_args!(
            "to_char of {number} as \"{}\"",
            c.text(1)?
        )));
    }
    let number = number.round(fraction.len() as i32)?;
    let printed = number.abs().to_string();
    let (before, after) = printed.split_once('.').unwrap_or((&printed, ""));
    let before = if before == "0" && !fraction.is_empty() {
        ""
    } else {
        before
    };
    let (mut out, has_point) = (String::new(), whole.len() < template.len());
    match whole.matches(is_digit).count().checked_sub(before.len()) {
        None => out = template.replace(is_digit, "#"),
        Some(unused) => {
            let mut digits = std::iter::repeat_n(None, unused).chain(before.chars().map(Some));
            for slot in whole.chars() {
                let digit = if slot == ',' {
                    None
                } else {
                    digits.next().flatten()
                };
                let filler = if slot == ',' { ',' } else { '0' };
                out.extend(digit.or((slot == '0' || !out.is_empty()).then_some(filler)));
            }
            let needed = after
                .trim_end_matches('0')
                .len()
                .max(fraction.rfind('0').map_or(0, |at| at + 1));
            if !is_padded && out.is_empty() && needed == 0 {
                out.push('0');
            }
            out.extend(has_point.then_some('.'));
            out += if is_padded { after } else { &after[..needed] };
        }
    }
    let signed = if number.is_negative() {
        format!("-{out}")
    } else {
        out
    };
    text(&format!(
        "{signed:>0$}",
        if is_padded { template.len() + 1 } else { 0 }
    ))
}
