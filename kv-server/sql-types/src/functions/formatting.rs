//! `to_char`, with templates for dates and the common ones for numbers.

use super::call::{Builtin, Call, append, scalar, text};
use super::datetime::{is_finite, local};
use super::fields::{era_count, iso_week};
use crate::calendar::{
    DAY_NAMES, DAY_US, HOUR_US, JULIAN_EPOCH, MINUTE_US, MONTH_NAMES, SECOND_US, civil_from_days,
    days_from_civil, weekday,
};
use crate::{Error, Numeric, Result, Type, Value, budget, code};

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
    scalar("timeofday() text", |c| {
        let values = [
            Value::Timestamp(c.context.host.now_us()),
            Value::text("Dy Mon DD HH24:MI:SS.US YYYY TZ"),
        ];
        format_moment(&Call::new(
            c.name,
            &values,
            &[Type::TIMESTAMPTZ, Type::TEXT],
            c.result,
            c.context,
        ))
    })
    .volatile(),
];

/// No pattern comes after one that is its prefix.
const PATTERNS: &[&str] = &[
    "A.D.", "A.M.", "B.C.", "P.M.", "AD", "AM", "BC", "PM", "CC", "DAY", "DDD", "DD", "DY", "D",
    "FF1", "FF2", "FF3", "FF4", "FF5", "FF6", "FX", "HH24", "HH12", "HH", "IDDD", "ID", "IW",
    "IYYY", "IYY", "IY", "I", "J", "MI", "MM", "MONTH", "MON", "MS", "OF", "Q", "RM", "SSSSS",
    "SSSS", "SS", "TZH", "TZM", "TZ", "US", "WW", "W", "Y,YYY", "YYYY", "YYY", "YY", "Y",
];

pub(super) enum Token<'a> {
    Literal(char),
    Quoted(char),
    Field(Field<'a>),
}

pub(super) struct Field<'a> {
    pub(super) pattern: &'static str,
    /// The pattern as the template has it, which gives a name its case.
    pub(super) spelling: &'a str,
    pub(super) is_padded: bool,
    /// `TH`, `th` or nothing.
    pub(super) ordinal: &'a str,
}

/// Takes `word` from the start of `rest`, in capitals or in small letters.
fn take<'a>(rest: &mut &'a str, word: &str) -> Option<&'a str> {
    let (start, after) = rest.split_at_checked(word.len())?;
    let is_match = start.eq_ignore_ascii_case(word)
        && (start == word
            || !start.bytes().any(|byte| byte.is_ascii_uppercase())
            || matches!(start, "Day" | "Dy" | "Month" | "Mon"));
    is_match.then(|| {
        *rest = after;
        start
    })
}

pub(super) fn tokens(mut rest: &str) -> impl Iterator<Item = Token<'_>> {
    let mut is_quoted = false;
    std::iter::from_fn(move || {
        loop {
            budget::spend(4 * budget::STEP).ok()?;
            if !is_quoted {
                let is_filled = take(&mut rest, "FM").is_some();
                let is_translated = !is_filled && take(&mut rest, "TM").is_some();
                let initial = rest.bytes().next()?.to_ascii_uppercase();
                let found = PATTERNS
                    .iter()
                    .filter(|word| word.as_bytes()[0] == initial)
                    .find_map(|word| Some((*word, take(&mut rest, word)?)));
                if let Some((pattern, spelling)) = found {
                    let is_padded =
                        !(is_filled || is_translated && matches!(pattern, "DAY" | "MONTH"));
                    let ordinal = take(&mut rest, "TH").unwrap_or("");
                    // PostgreSQL reserves this suffix, and ignores it.
                    if ordinal.is_empty() {
                        rest = rest.strip_prefix("SP").unwrap_or(rest);
                    }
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
                return Some(if is_quoted {
                    Token::Quoted(literal)
                } else {
                    Token::Literal(literal)
                });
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
            Token::Literal(letter) | Token::Quoted(letter) => out.push(letter),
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
        let pattern = field.pattern;
        let is_calendar = pattern.starts_with(['I', 'J', 'W']) && pattern != "ID";
        if self.date.is_none()
            && (is_calendar || pattern == "DDD" || (pattern == "Q" && self.month <= 0))
        {
            return Err(Error::unsupported(format_args!(
                "pattern \"{pattern}\" for this interval"
            )));
        }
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
            "TZ" | "OF" | "TZH" | "TZM" if self.date.is_none() => {
                return self.date().map(|_| String::new());
            }
            "TZ" => self.zone.clone(),
            "OF" if !field.is_padded && minutes != 0 => format!("{sign}{hours}:{minutes:02}"),
            "OF" if !field.is_padded => format!("{sign}{hours}"),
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
    let (printed, is_negative) = match c.values[0] {
        // A float is rounded from its binary value, and shows only the digits of its precision.
        Value::Float(float) => {
            let precision = if c.types[0] == Type::FLOAT4 {
                f32::DIGITS
            } else {
                f64::DIGITS
            };
            let scale = (precision as usize).saturating_sub(format!("{:.0}", float.abs()).len());
            (
                format!("{:.1$}", float.abs(), scale.min(fraction.len())),
                float.is_sign_negative(),
            )
        }
        _ => {
            let rounded = number.round(fraction.len() as i32)?;
            (rounded.abs().to_string(), rounded.is_negative())
        }
    };
    let (before, after) = printed.split_once('.').unwrap_or((&printed, ""));
    let (fraction, slots) = (&fraction[..after.len()], whole.matches(is_digit).count());
    let has_point = !after.is_empty() || (slots < before.len() && template.contains('.'));
    let template = &template[..whole.len() + usize::from(has_point) + fraction.len()];
    let before = if before == "0" && has_point && slots > 0 {
        ""
    } else {
        before
    };
    let mut out = String::new();
    match slots.checked_sub(before.len()) {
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
    let signed = if is_negative { format!("-{out}") } else { out };
    text(&format!(
        "{signed:>0$}",
        if is_padded { template.len() + 1 } else { 0 }
    ))
}
