//! The text forms of dates, times and timestamps, for `DateStyle` `ISO, MDY`.
//!
//! One parser serves all these types. It splits the text into words, and each word sets fields. A
//! field that is set twice is a syntax error.

use crate::calendar::{
    self, DAY_NAMES, DAY_US, Fault, HOUR_US, JULIAN_EPOCH, MONTH_NAMES, SECOND_US, UNIX_EPOCH_US,
};
use crate::code;
use crate::context::Context;
use crate::digits;
use crate::error::{Error, Result};
use crate::reader::is_space;
use crate::timetz::TimeTz;
use crate::types::Type;
use crate::value::Value;
use crate::zone::{self, TimeZone};

const TEXT_BYTES_MAX: usize = 256;

#[derive(Default)]
struct Fields<'a> {
    /// Whether the type is `time`, for which a bare number is not a date.
    is_time: bool,
    year: Option<i64>,
    has_short_year: bool,
    month: Option<i64>,
    has_month_name: bool,
    day: Option<i64>,
    day_of_year: Option<i64>,
    /// Hours, and the microseconds after them.
    clock: Option<(i64, i64)>,
    is_pm: Option<bool>,
    is_bc: Option<bool>,
    zone: Option<TimeZone>,
    /// `epoch` or an infinity.
    special: Option<i64>,
    unknown_zone: Option<&'a str>,
}

fn set<T>(field: &mut Option<T>, value: T) -> Result<(), Fault> {
    if field.replace(value).is_some() {
        Err(Fault::Syntax)
    } else {
        Ok(())
    }
}

/// Returns the index of an English name that is given in full or by its usual abbreviation.
fn find_name(names: &[&str], word: &str) -> Option<usize> {
    let is_short = word.len() == 3 || matches!(word, "sept" | "tues" | "thur" | "thurs");
    names.iter().position(|name| {
        name.get(..word.len())
            .filter(|_| is_short)
            .unwrap_or(name)
            .eq_ignore_ascii_case(word)
    })
}

/// Returns the length of the word at the start of lower-case text.
fn word_length(text: &str) -> usize {
    let bytes = text.as_bytes();
    let run = |from: usize, letters: bool, others: &[u8]| {
        let accepts = |b: &&u8| {
            b.is_ascii_digit() || (letters && b.is_ascii_alphabetic()) || others.contains(b)
        };
        from + bytes[from..].iter().take_while(accepts).count()
    };
    let letters = |from: usize| {
        from + bytes[from..]
            .iter()
            .take_while(|b| b.is_ascii_alphabetic())
            .count()
    };
    match bytes[0] {
        b'0'..=b'9' | b'.' => {
            let end = run(0, false, b"");
            match bytes.get(end) {
                Some(b':') => run(end, false, b":."),
                Some(&separator @ (b'-' | b'/' | b'.')) => {
                    run(end, letters(end + 1) > end + 1, &[separator])
                }
                _ => end,
            }
        }
        b'+' | b'-' => letters(1).max(run(1, false, b":")),
        _ => {
            let end = letters(0);
            let is_keyword = matches!(&text[..end], "t" | "j" | "am" | "pm" | "bc" | "ad")
                || find_name(&MONTH_NAMES, &text[..end]).is_some();
            match bytes.get(end) {
                Some(b'-' | b'/' | b'.') => run(end, true, b"+-/_.:"),
                Some(b'+' | b'0'..=b'9') if !is_keyword => run(end, true, b"+-/_.:"),
                _ => end,
            }
        }
    }
}

impl<'a> Fields<'a> {
    fn has_date(&self) -> bool {
        self.year.is_some() && (self.day_of_year.is_some() || self.month.and(self.day).is_some())
    }

    fn read(&mut self, mut text: &'a str, cx: &Context) -> Result<(), Fault> {
        let mut previous = "";
        loop {
            text = text.trim_start_matches(|c: char| {
                is_space(c) || (c.is_ascii_punctuation() && !"+-.".contains(c))
            });
            if text.is_empty() {
                return if matches!(previous, "t" | "j") {
                    Err(Fault::Syntax)
                } else {
                    Ok(())
                };
            }
            let (word, rest) = text.split_at(word_length(text));
            match word.bytes().next().ok_or(Fault::Syntax)? {
                _ if previous == "j" => {
                    self.set_days(parse_field(word)? - JULIAN_EPOCH)?;
                }
                _ if word == "-infinity" => set(&mut self.special, i64::MIN)?,
                b'+' | b'-' => self.read_offset(word)?,
                b'a'..=b'z' => self.read_name(word, cx)?,
                _ if word.contains(':') => {
                    set(&mut self.clock, calendar::parse_clock(word, false)?)?
                }
                _ => self.read_numbers(word)?,
            }
            (previous, text) = (word, rest);
        }
    }

    fn set_days(&mut self, days: i64) -> Result<(), Fault> {
        let (year, month, day) = calendar::civil_from_days(days);
        if year <= 0 {
            set(&mut self.is_bc, true)?;
        }
        set(&mut self.year, if year <= 0 { 1 - year } else { year })?;
        set(&mut self.month, month.into())?;
        set(&mut self.day, day.into())
    }

    fn read_name(&mut self, word: &'a str, cx: &Context) -> Result<(), Fault> {
        let now = || {
            cx.time_zone
                .to_local(cx.transaction_us)
                .map_err(|_| Fault::Field)
        };
        if let Some(index) = find_name(&MONTH_NAMES, word) {
            // In `8 January`, the number was taken for the month.
            if !self.has_month_name && self.day.is_none() {
                self.day = self.month.take();
            }
            self.has_month_name = true;
            return set(&mut self.month, index as i64 + 1);
        }
        match word {
            "t" | "j" | "at" | "on" => Ok(()),
            _ if find_name(&DAY_NAMES, word).is_some() => Ok(()),
            "am" | "pm" => set(&mut self.is_pm, word == "pm"),
            "ad" | "bc" => set(&mut self.is_bc, word == "bc"),
            "epoch" => set(&mut self.special, UNIX_EPOCH_US),
            "infinity" => set(&mut self.special, i64::MAX),
            "yesterday" => self.set_days(now()?.div_euclid(DAY_US) - 1),
            "today" => self.set_days(now()?.div_euclid(DAY_US)),
            "tomorrow" => self.set_days(now()?.div_euclid(DAY_US) + 1),
            "now" => {
                self.set_days(now()?.div_euclid(DAY_US))?;
                set(
                    &mut self.zone,
                    TimeZone::fixed(cx.time_zone.offset_at(cx.transaction_us)),
                )?;
                set(&mut self.clock, (0, now()?.rem_euclid(DAY_US)))
            }
            "allballs" => set(&mut self.clock, (0, 0)).and(set(&mut self.zone, TimeZone::utc())),
            _ => {
                let is_plain = word.bytes().all(|byte| byte.is_ascii_alphabetic());
                if !is_plain && !self.is_time && self.month.and(self.day).is_none() {
                    return self.read_date(word);
                }
                let Ok(zone) = TimeZone::lookup(word) else {
                    self.unknown_zone = Some(word).filter(|_| !is_plain);
                    return Err(Fault::Syntax);
                };
                set(&mut self.zone, zone)
            }
        }
    }

    /// Reads `+H`, `+HHMM`, `+H:M` or `+H:M:S`.
    fn read_offset(&mut self, word: &str) -> Result<(), Fault> {
        let part = |(at, digits)| match (at, digits) {
            (1.., "") => Ok(0),
            _ => calendar::parse_digits(digits),
        };
        let parts = word[1..].split(':').enumerate().map(part);
        let (hours, minutes, seconds) = match parts.collect::<Result<Vec<_>, _>>()?[..] {
            [both] if word.len() > 3 => (both / 100, both % 100, 0),
            [hours] => (hours, 0, 0),
            [hours, minutes] => (hours, minutes, 0),
            [hours, minutes, seconds] => (hours, minutes, seconds),
            _ => return Err(Fault::Syntax),
        };
        if hours > 15 || minutes > 59 || seconds > 59 {
            return Err(Fault::Displacement);
        }
        let offset = (hours * 3600 + minutes * 60 + seconds) as i32;
        set(
            &mut self.zone,
            TimeZone::fixed(if word.starts_with('-') {
                -offset
            } else {
                offset
            }),
        )
    }

    /// Reads a word that starts with a digit and has no colon.
    fn read_numbers(&mut self, word: &str) -> Result<(), Fault> {
        let has_separator = word.contains(['-', '/', '.']);
        if self.has_date() || (self.is_time && !word.contains(['-', '/'])) {
            // `HHMM` or `HHMMSS.F`, perhaps with an offset.
            let (clock, offset) = word.split_at(word.find('-').unwrap_or(word.len()));
            if !offset.is_empty() {
                self.read_offset(offset)?;
            }
            let clock = match clock.find('.').unwrap_or(clock.len()) {
                4 => format!("{}:{}:0{}", &clock[..2], &clock[2..4], &clock[4..]),
                6 => format!("{}:{}:{}", &clock[..2], &clock[2..4], &clock[4..]),
                _ => return Err(Fault::Syntax),
            };
            set(&mut self.clock, calendar::parse_clock(&clock, false)?)
        } else if has_separator {
            self.read_date(word)
        } else if word.len() >= 6 && self.year.or(self.month).or(self.day).is_none() {
            let (year, rest) = word.split_at(word.len() - 4);
            (self.year, self.has_short_year) = (Some(parse_field(year)?), year.len() == 2);
            self.month = Some(parse_field(&rest[..2])?);
            set(&mut self.day, parse_field(&rest[2..])?)
        } else {
            self.read_date_part(word)
        }
    }

    /// Reads a whole date with separators.
    fn read_date(&mut self, word: &str) -> Result<(), Fault> {
        let parts = word
            .split(|c: char| !c.is_ascii_alphanumeric())
            .filter(|p| !p.is_empty());
        let (names, numbers): (Vec<_>, Vec<_>) =
            parts.partition(|part| part.starts_with(|c: char| c.is_ascii_alphabetic()));
        for name in names {
            let index = find_name(&MONTH_NAMES, name).ok_or(Fault::Syntax)?;
            set(&mut self.month, index as i64 + 1)?;
            self.has_month_name = true;
        }
        numbers
            .into_iter()
            .try_for_each(|number| self.read_date_part(number))?;
        if self.has_date() {
            Ok(())
        } else {
            Err(Fault::Syntax)
        }
    }

    /// Decides from the fields so far whether a number is the year, the month or the day.
    fn read_date_part(&mut self, word: &str) -> Result<(), Fault> {
        let value = parse_field(word)?;
        let is_long = word.len() >= 3;
        let is_year = match (self.year, self.month, self.day) {
            _ if self.has_date() => return Err(Fault::Syntax),
            (Some(_), None, None) if word.len() == 3 && (1..=366).contains(&value) => {
                return set(&mut self.day_of_year, value);
            }
            (None, None, None) => is_long,
            (None, Some(_), None) => is_long && self.has_month_name,
            (year, ..) => year.is_none(),
        };
        if is_year {
            self.has_short_year = !is_long;
            set(&mut self.year, value)
        } else {
            set(
                if self.month.is_none() {
                    &mut self.month
                } else {
                    &mut self.day
                },
                value,
            )
        }
    }

    /// Returns the day, if all of a date was given.
    fn days(&self) -> Result<Option<i64>, Fault> {
        if self.is_time && self.clock.is_none() {
            return Err(Fault::Syntax);
        }
        let year = match self.year {
            Some(year @ ..100) if self.has_short_year && self.is_bc != Some(true) => {
                Some(year + if year < 70 { 2000 } else { 1900 })
            }
            Some(0) => return Err(Fault::Field),
            Some(year) if self.is_bc == Some(true) => Some(1 - year),
            year => year,
        };
        let exceeds = |field: Option<i64>, max| field.is_some_and(|value| value < 1 || value > max);
        if exceeds(self.month, 12) || exceeds(self.day, 31) {
            return Err(Fault::MonthOrDay);
        }
        match (year, self.month, self.day, self.day_of_year) {
            (Some(year), None, None, Some(day)) => {
                Ok(Some(calendar::days_from_civil(year, 1, day as u32)))
            }
            (Some(year), Some(month), Some(day), None) => {
                if day as u32 > calendar::days_in_month(year, month as u32) {
                    return Err(Fault::Field);
                }
                Ok(Some(calendar::days_from_civil(
                    year,
                    month as u32,
                    day as u32,
                )))
            }
            _ => Ok(None),
        }
    }

    /// Returns the microseconds since midnight.
    fn micros(&self) -> Result<i64, Fault> {
        let (hours, micros) = self.clock.unwrap_or_default();
        let hours = match self.is_pm {
            Some(is_pm) if hours <= 12 => hours % 12 + 12 * i64::from(is_pm),
            None if hours <= 24 => hours,
            _ => return Err(Fault::Field),
        };
        Some(hours * HOUR_US + micros)
            .filter(|micros| *micros <= DAY_US)
            .ok_or(Fault::Field)
    }

    /// Returns the value, or `None` if it is outside the range of the type.
    fn finish(&self, ty: Type, cx: &Context) -> Result<Option<Value>, Fault> {
        let (micros, days) = (self.micros()?, self.days()?);
        Ok(match (ty, self.special, days) {
            (Type::TIME | Type::TIMETZ, _, None)
                if self.zone.as_ref().is_some_and(TimeZone::needs_date) =>
            {
                return Err(Fault::Syntax);
            }
            (Type::TIME, None, _) if self.clock.is_some() => Some(Value::Time(micros)),
            (Type::TIMETZ, None, _) if self.clock.is_some() => {
                let zone = self.zone.as_ref().unwrap_or(&cx.time_zone);
                TimeTz::in_zone(micros, days, zone, cx)
                    .ok()
                    .map(TimeTz::value)
            }
            (Type::TIME | Type::TIMETZ, ..) | (_, None, None) => return Err(Fault::Syntax),
            (Type::DATE, Some(special), _) => {
                Some(Value::Date(calendar::timestamp_to_date(special)))
            }
            (_, Some(special), _) => Some(Value::Timestamp(special)),
            (Type::DATE, _, Some(days)) => calendar::check_date(days).ok().map(Value::Date),
            (_, _, Some(days)) => {
                let local = i128::from(days) * i128::from(DAY_US) + i128::from(micros);
                let timestamp = match i64::try_from(local) {
                    Ok(local) if ty == Type::TIMESTAMPTZ && !calendar::is_infinite(local) => {
                        self.zone.as_ref().unwrap_or(&cx.time_zone).to_utc(local)
                    }
                    _ => calendar::check_timestamp(local),
                };
                timestamp.ok().map(Value::Timestamp)
            }
        })
    }
}

/// Parses digits that fit 31 bits.
fn parse_field(digits: &str) -> Result<i64, Fault> {
    Some(calendar::parse_digits(digits)?)
        .filter(|v| *v <= i32::MAX.into())
        .ok_or(Fault::Field)
}

/// Recognizes labelled fields (`y2001m12d27`), a fraction of a Julian day, and `dst` after a zone.
fn has_rare_notation(text: &str) -> bool {
    text.len() <= TEXT_BYTES_MAX
        && text
            .split_ascii_whitespace()
            .any(|word| match word.as_bytes() {
                [b'y' | b'm' | b'd' | b'h' | b's' | b'j', b'0'..=b'9', ..] => true,
                _ => matches!(word, "dst" | "jd" | "julian"),
            })
}

/// Parses a `date`, a `time`, a `timestamp` or a `timestamptz`.
pub(crate) fn parse(ty: Type, text: &str, cx: &Context) -> Result<Value> {
    let lower = text.to_ascii_lowercase();
    let mut fields = Fields {
        is_time: matches!(ty, Type::TIME | Type::TIMETZ),
        ..Fields::default()
    };
    let read = if text.len() > TEXT_BYTES_MAX {
        Err(Fault::Syntax)
    } else {
        fields.read(&lower, cx)
    };
    if read.is_err() && has_rare_notation(&lower) {
        return Err(
            Error::unsupported(format_args!("the notation of \"{text}\""))
                .hint("Write the value as in ISO 8601."),
        );
    }
    if let Some(zone) = fields.unknown_zone {
        TimeZone::lookup(zone)?;
    }
    let error = |code, what: &str| Error::new(code, format!("{what}: \"{text}\""));
    let overflow = |what| error(code::DATETIME_FIELD_OVERFLOW, what);
    Err(match read.and_then(|()| fields.finish(ty, cx)) {
        Ok(Some(value)) => return Ok(value),
        Ok(None) if ty == Type::DATE => overflow("date out of range"),
        Ok(None) => overflow("timestamp out of range"),
        Err(Fault::Field) => overflow("date/time field value out of range"),
        Err(Fault::MonthOrDay) => {
            overflow("date/time field value out of range").hint("Write the date as YYYY-MM-DD.")
        }
        Err(Fault::Displacement) => error(
            code::INVALID_TIME_ZONE_DISPLACEMENT_VALUE,
            "time zone displacement out of range",
        ),
        Err(Fault::Syntax) => {
            let name = match ty {
                Type::TIMESTAMPTZ => "timestamp with time zone",
                Type::TIMETZ => "time with time zone",
                _ => ty.name(),
            };
            error(
                code::INVALID_DATETIME_FORMAT,
                &format!("invalid input syntax for type {name}"),
            )
        }
    })
}

/// Formats a date, with `time` between it and the era.
fn write_day(days: i64, write_time: &dyn Fn(&mut Vec<u8>), out: &mut Vec<u8>) {
    let (year, month, day) = calendar::civil_from_days(days);
    digits::write(
        if year > 0 { year } else { 1 - year }.unsigned_abs(),
        4,
        out,
    );
    for part in [month, day] {
        out.push(b'-');
        digits::write(part.into(), 2, out);
    }
    write_time(out);
    if year <= 0 {
        out.extend_from_slice(b" BC");
    }
}

pub(crate) fn write_date(date: i32, out: &mut Vec<u8>) {
    match date {
        i32::MIN => out.extend_from_slice(b"-infinity"),
        i32::MAX => out.extend_from_slice(b"infinity"),
        _ => write_day(date.into(), &|_| (), out),
    }
}

/// Appends a `timestamp`, or with a zone a `timestamptz`.
pub(crate) fn write_timestamp(timestamp: i64, zone: Option<&TimeZone>, out: &mut Vec<u8>) {
    if calendar::is_infinite(timestamp) {
        return write_date(calendar::timestamp_to_date(timestamp), out);
    }
    let offset = zone.map(|zone| zone.offset_at(timestamp));
    let local = timestamp.saturating_add(i64::from(offset.unwrap_or(0)) * SECOND_US);
    let write_time = |out: &mut Vec<u8>| {
        out.push(b' ');
        calendar::write_clock(local.rem_euclid(DAY_US) as u64, out);
        if let Some(offset) = offset {
            zone::write_offset(offset, out);
        }
    };
    write_day(local.div_euclid(DAY_US), &write_time, out);
}
