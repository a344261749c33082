//! The type `interval`: its text forms and its modifiers.
//!
//! Input may use PostgreSQL's units, SQL's `Y-M D H:M:S`, or ISO 8601.

use std::fmt;

use crate::calendar::{self, DAY_US, Fault, HOUR_US, MINUTE_US, SECOND_US};
use crate::code;
use crate::error::{Error, Result};
use crate::reader::is_space;

/// An `interval`. For SQL's equality and order, compare [`Interval::span`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Interval {
    /// Months, whose length in days varies.
    pub months: i32,
    /// Days, whose length varies with daylight saving time.
    pub days: i32,
    /// Microseconds.
    pub micros: i64,
}

impl Interval {
    pub(crate) fn iso_8601(&self) -> String {
        let part = |count: i64, unit: char| {
            if count == 0 {
                String::new()
            } else {
                format!("{count}{unit}")
            }
        };
        let (months, minutes, micros) = (
            i64::from(self.months),
            self.micros / 60_000_000,
            self.micros % 60_000_000,
        );
        let date = part(months / 12, 'Y') + &part(months % 12, 'M') + &part(self.days.into(), 'D');
        let mut time = part(minutes / 60, 'H') + &part(minutes % 60, 'M');
        if micros != 0 || (date.is_empty() && time.is_empty()) {
            time += &format!("{}S", micros as f64 / 1e6);
        }
        format!("P{date}{}{time}", if time.is_empty() { "" } else { "T" })
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Unit {
    Micros(i64),
    Days(i64),
    Months(i64),
}

const YEAR: Unit = Unit::Months(12);
const MONTH: Unit = Unit::Months(1);
const DAY: Unit = Unit::Days(1);
const HOUR: Unit = Unit::Micros(HOUR_US);
const MINUTE: Unit = Unit::Micros(MINUTE_US);
const SECOND: Unit = Unit::Micros(SECOND_US);
const FRACTIONS: [Unit; 2] = [Unit::Micros(1000), Unit::Micros(1)];

/// The spellings of the units. Only the first ten letters of a word count.
const UNITS: [(Unit, &str); 12] = [
    (FRACTIONS[1], "us usec usecs usecond useconds microsecon"),
    (FRACTIONS[0], "ms msec msecs msecond mseconds millisecon"),
    (SECOND, "s sec secs second seconds"),
    (MINUTE, "m min mins minute minutes"),
    (HOUR, "h hr hrs hour hours"),
    (DAY, "d day days"),
    (Unit::Days(7), "w week weeks"),
    (MONTH, "mon mons month months"),
    (YEAR, "y yr yrs year years"),
    (Unit::Months(120), "dec decs decade decades"),
    (Unit::Months(1200), "c cent century centuries"),
    (Unit::Months(12_000), "mil mils millennia millennium"),
];

/// The fields that a modifier can name, from the largest, with their bits in its upper half.
const FIELDS: [(&str, i32, Unit); 6] = [
    ("year", 1 << 2, YEAR),
    ("month", 1 << 1, MONTH),
    ("day", 1 << 3, DAY),
    ("hour", 1 << 10, HOUR),
    ("minute", 1 << 11, MINUTE),
    ("second", 1 << 12, SECOND),
];
const ALL_FIELDS: i32 = 0x7FFF;
/// The lower half of a modifier without a precision.
const FULL_PRECISION: i32 = 0xFFFF;

/// Returns the fields of a modifier. One that does not restrict them has none.
fn fields(modifier: i32) -> Vec<(&'static str, i32, Unit)> {
    let mask = if modifier < 0 || modifier >> 16 == ALL_FIELDS {
        0
    } else {
        modifier >> 16
    };
    FIELDS
        .into_iter()
        .filter(|field| field.1 & mask != 0)
        .collect()
}

pub(crate) fn encode_modifier(modifiers: &[i64]) -> Result<i32> {
    match *modifiers {
        [mask] if mask == i64::from(ALL_FIELDS) => Ok(-1),
        [mask @ 1..=0x7FFF] => Ok((mask as i32) << 16 | FULL_PRECISION),
        [mask @ 1..=0x7FFF, precision @ (0..)] => Ok((mask as i32) << 16 | precision.min(6) as i32),
        _ => Err(Error::new(
            code::INVALID_PARAMETER_VALUE,
            "invalid INTERVAL type modifier",
        )),
    }
}

/// Returns what follows `interval` in the name of the type.
pub(crate) fn format_modifier(modifier: i32) -> String {
    let names = match fields(modifier)[..] {
        [] => String::new(),
        [only] => format!(" {}", only.0),
        [first, .., last] => format!(" {} to {}", first.0, last.0),
    };
    match modifier & FULL_PRECISION {
        FULL_PRECISION => names,
        precision => format!("{names}({precision})"),
    }
}

fn out_of_range() -> Error {
    Error::new(code::DATETIME_FIELD_OVERFLOW, "interval out of range")
}

impl Interval {
    /// Returns the length in microseconds, with months of 30 days and days of 24 hours.
    pub fn span(&self) -> i128 {
        let days = i128::from(self.months) * 30 + i128::from(self.days);
        days * i128::from(DAY_US) + i128::from(self.micros)
    }

    /// Cuts off what is smaller than the fields of a modifier, and rounds to its precision.
    pub(crate) fn fit(mut self, modifier: i32) -> Result<Self> {
        match fields(modifier).last().map_or(SECOND, |field| field.2) {
            SECOND => {
                let rounded = calendar::round_micros(self.micros, modifier & FULL_PRECISION);
                self.micros = rounded.try_into().map_err(|_| out_of_range())?;
            }
            Unit::Micros(unit) => self.micros -= self.micros % unit,
            Unit::Days(_) => self.micros = 0,
            Unit::Months(unit) => {
                self = Self {
                    months: self.months - self.months % unit as i32,
                    days: 0,
                    micros: 0,
                };
            }
        }
        Ok(self)
    }

    /// Parses the text form. The modifier gives the unit of a last number that has none, as in
    /// `INTERVAL '3' DAY`.
    pub fn parse(text: &str, modifier: i32) -> Result<Self> {
        let mut sum = Sum::default();
        let outcome = match text.strip_prefix('P') {
            Some(rest) => sum.add_iso(rest),
            None => sum.add_words(&text.to_ascii_lowercase(), modifier),
        };
        match (
            outcome,
            sum.years
                .checked_mul(12)
                .and_then(|months| months.checked_add(sum.months)),
        ) {
            (Ok(()), Some(months)) => Self {
                months,
                days: sum.days,
                micros: sum.micros,
            }
            .fit(modifier),
            (Ok(()), None) => Err(out_of_range()),
            (Err(Fault::Syntax), _) => {
                let message = format!("invalid input syntax for type interval: \"{text}\"");
                Err(Error::new(code::INVALID_DATETIME_FORMAT, message))
            }
            (Err(_), _) => {
                let message = format!("interval field value out of range: \"{text}\"");
                Err(Error::new(code::INTERVAL_FIELD_OVERFLOW, message))
            }
        }
    }
}

/// The parts of an interval while it is parsed.
#[derive(Default)]
struct Sum {
    years: i32,
    months: i32,
    days: i32,
    micros: i64,
    seen: Vec<Unit>,
}

fn add_to(field: &mut i32, amount: i128) -> Result<(), Fault> {
    *field = (i128::from(*field) + amount)
        .try_into()
        .map_err(|_| Fault::Field)?;
    Ok(())
}

/// Parses a signed decimal number into its integer part and its fraction.
fn parse_number(text: &str) -> Result<(i64, f64), Fault> {
    let body = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (whole, fraction) = body.split_once('.').unwrap_or((body, ""));
    let sign = if text.starts_with('-') { -1 } else { 1 };
    let whole = match calendar::parse_digits(whole) {
        _ if body.starts_with('.') => 0,
        Err(_) if sign < 0 && whole.parse() == Ok(i64::MIN.unsigned_abs()) => i64::MIN,
        whole => sign * whole?,
    };
    let fraction = calendar::parse_fraction(fraction).ok_or(Fault::Syntax)?;
    Ok((whole, sign as f64 * fraction))
}

/// The same for ISO 8601, where a number needs a digit and can have an exponent.
fn parse_iso_number(text: &str) -> Result<(i64, f64), Fault> {
    match text.parse::<f64>() {
        Ok(number) if text.starts_with(|c: char| c.is_ascii_digit() || "-.".contains(c)) => {
            (number.abs() <= 1e15)
                .then_some((number as i64, number.fract()))
                .ok_or(Fault::Field)
        }
        _ => Err(Fault::Syntax),
    }
}

impl Sum {
    /// Adds an amount of a unit. Its fraction goes to the smaller fields.
    fn add(&mut self, (whole, fraction): (i64, f64), unit: Unit) -> Result<(), Fault> {
        let times = |factor: i64| i128::from(whole) * i128::from(factor);
        match unit {
            Unit::Micros(factor) => {
                // PostgreSQL rounds half toward zero here.
                let part = ((fraction * factor as f64).abs() - 0.5)
                    .ceil()
                    .copysign(fraction);
                let sum = i128::from(self.micros) + times(factor) + part as i128;
                self.micros = sum.try_into().map_err(|_| Fault::Field)?;
                Ok(())
            }
            Unit::Days(factor) => {
                let days = fraction * factor as f64;
                add_to(&mut self.days, times(factor) + days as i128)?;
                self.add((0, days.fract()), Unit::Micros(DAY_US))
            }
            MONTH => {
                add_to(&mut self.months, times(1))?;
                self.add((0, fraction), Unit::Days(30))
            }
            Unit::Months(factor) => {
                add_to(&mut self.years, times(factor / 12))?;
                add_to(
                    &mut self.months,
                    (fraction * factor as f64).round_ties_even() as i128,
                )
            }
        }
    }

    /// Refuses a unit that was given before.
    fn claim(&mut self, units: &[Unit]) -> Result<(), Fault> {
        if units.iter().any(|unit| self.seen.contains(unit)) {
            return Err(Fault::Syntax);
        }
        self.seen.extend(units);
        Ok(())
    }

    /// Reads from the end, because a unit follows its number.
    fn add_words(&mut self, text: &str, modifier: i32) -> Result<(), Fault> {
        let fields: Vec<Unit> = fields(modifier).iter().map(|field| field.2).collect();
        let mut unit = fields.last().copied().unwrap_or(SECOND);
        let mut is_ago = false;
        for word in split_words(text)?.iter().rev() {
            let body = word.trim_start_matches(['+', '-']);
            let sign = if word.starts_with('-') { -1 } else { 1 };
            if word == "ago" {
                is_ago = true;
            } else if word.starts_with(|c: char| c.is_ascii_alphabetic()) {
                let word = &word[..word.len().min(10)];
                let found = UNITS
                    .iter()
                    .find(|(_, names)| names.split(' ').any(|n| n == word));
                unit = found.ok_or(Fault::Syntax)?.0;
            } else if body.contains(':') {
                let (hours, micros) = calendar::parse_clock(body, fields == [MINUTE, SECOND])?;
                self.claim(&[HOUR, MINUTE, SECOND, FRACTIONS[0], FRACTIONS[1]])?;
                // As in PostgreSQL, a time replaces the fraction of a day that follows it.
                self.micros = 0;
                self.add((sign * hours, 0.0), HOUR)?;
                self.add((sign * micros, 0.0), Unit::Micros(1))?;
                unit = DAY;
            } else if let Some((years, months)) = body.split_once('-') {
                let years = calendar::parse_digits(years)?;
                let (months, rest) = months.split_at(months.find('-').unwrap_or(months.len()));
                let months @ ..12 = calendar::parse_digits(months)? else {
                    return Err(Fault::Field);
                };
                if !rest.is_empty() {
                    return Err(Fault::Syntax);
                }
                unit = MONTH;
                self.claim(&[MONTH])?;
                self.add(
                    (sign * years.saturating_mul(12).saturating_add(months), 0.0),
                    MONTH,
                )?;
            } else {
                let number = parse_number(word)?;
                self.add(number, unit)?;
                self.claim(&[unit])?;
                match unit {
                    SECOND if number.1 != 0.0 => self.claim(&FRACTIONS)?,
                    HOUR => unit = DAY,
                    _ => {}
                }
            }
        }
        if is_ago {
            for field in [&mut self.years, &mut self.months, &mut self.days] {
                *field = field.checked_neg().ok_or(Fault::Field)?;
            }
            self.micros = self.micros.checked_neg().ok_or(Fault::Field)?;
        }
        if self.seen.is_empty() {
            Err(Fault::Syntax)
        } else {
            Ok(())
        }
    }

    /// Reads what follows the `P` of ISO 8601.
    fn add_iso(&mut self, text: &str) -> Result<(), Fault> {
        if text.is_empty() {
            return Err(Fault::Syntax);
        }
        let (date, time) = text.split_once('T').unwrap_or((text, ""));
        let date_units = [('Y', YEAR), ('M', MONTH), ('D', DAY), ('W', Unit::Days(7))];
        let time_units = [('H', HOUR), ('M', MINUTE), ('S', SECOND)];
        for (part, units, separator) in [(date, &date_units[..], '-'), (time, &time_units[..], ':')]
        {
            if part.ends_with(|c: char| c.is_ascii_digit()) {
                self.add_iso_fields(part, units, separator)?;
                continue;
            }
            for item in part.split_inclusive(|c: char| c.is_ascii_uppercase()) {
                let found = units
                    .iter()
                    .find_map(|(c, unit)| Some((item.strip_suffix(*c)?, *unit)));
                let (number, unit) = found.ok_or(Fault::Syntax)?;
                self.add(parse_iso_number(number)?, unit)?;
            }
        }
        Ok(())
    }

    /// Reads a date or a time without designators: up to three fields, `YYYYMMDD` or `HHMMSS`.
    fn add_iso_fields(
        &mut self,
        mut text: &str,
        units: &[(char, Unit)],
        separator: char,
    ) -> Result<(), Fault> {
        let (width, fraction_unit) = if separator == '-' {
            (8, DAY)
        } else {
            (6, Unit::Micros(1))
        };
        if text
            .trim_start_matches('-')
            .bytes()
            .take_while(u8::is_ascii_digit)
            .count()
            == width
            && let Ok((all, fraction)) = parse_iso_number(text)
        {
            for (field, (_, unit)) in [all / 10_000, all / 100 % 100, all % 100]
                .into_iter()
                .zip(units)
            {
                self.add((field, 0.0), *unit)?;
            }
            return self.add((0, fraction), fraction_unit);
        }
        for (_, unit) in &units[..3] {
            // A minus at the start is a sign.
            let Some((end, _)) = text.match_indices(separator).find(|found| found.0 > 0) else {
                return self.add(parse_iso_number(text)?, *unit);
            };
            self.add(parse_iso_number(&text[..end])?, *unit)?;
            text = &text[end + 1..];
        }
        Err(Fault::Syntax)
    }
}

/// Splits into runs of letters and signed numbers. Other punctuation only separates them.
fn split_words(mut text: &str) -> Result<Vec<String>, Fault> {
    const WORDS_MAX: usize = 25;
    let mut words = Vec::new();
    loop {
        text = text.trim_start_matches(|c: char| {
            is_space(c) || (c.is_ascii_punctuation() && !"+-.".contains(c))
        });
        if text.is_empty() {
            return Ok(words);
        }
        let (sign, rest) = text.split_at(usize::from(text.starts_with(['+', '-'])));
        let rest = rest.trim_start_matches(is_space);
        let mut length = rest.bytes().take_while(u8::is_ascii_alphabetic).count();
        if length == 0 {
            // A minus ends an unsigned clock time, and belongs to any other number.
            let after_digits = rest.trim_start_matches(|c: char| c.is_ascii_digit());
            let is_clock = sign.is_empty() && after_digits.starts_with(':');
            let marks: &[u8] = if is_clock { b".:" } else { b".:-" };
            length = rest
                .bytes()
                .take_while(|b| b.is_ascii_digit() || marks.contains(b))
                .count();
        } else if is_start_of_date(&rest[..length], &rest[length..]) {
            return Err(Fault::Syntax);
        }
        if length == 0 || rest.starts_with(['-', ':']) || words.len() == WORDS_MAX {
            return Err(Fault::Syntax);
        }
        words.push(format!("{sign}{}", &rest[..length]));
        text = &rest[length..];
    }
}

/// Whether PostgreSQL reads a word together with what follows it, as a date or a time zone. No interval has such a part.
fn is_start_of_date(word: &str, rest: &str) -> bool {
    // These units are also keywords of dates.
    let is_keyword = ["y", "m", "d", "h", "s", "mon", "dec"].contains(&word);
    rest.starts_with(['-', '/', '.'])
        || (!is_keyword && rest.starts_with(|c: char| c == '+' || c.is_ascii_digit()))
}

impl fmt::Display for Interval {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut space = "";
        // A positive field shows its sign after a negative one.
        let mut plus = "";
        let parts = [
            (self.months / 12, "year"),
            (self.months % 12, "mon"),
            (self.days, "day"),
        ];
        for (value, unit) in parts.into_iter().filter(|part| part.0 != 0) {
            let sign = if value > 0 { plus } else { "" };
            write!(
                f,
                "{space}{sign}{value} {unit}{}",
                if value == 1 { "" } else { "s" }
            )?;
            (space, plus) = (" ", if value < 0 { "+" } else { "" });
        }
        if self.micros != 0 || space.is_empty() {
            let sign = if self.micros < 0 { "-" } else { plus };
            write!(
                f,
                "{space}{sign}{}",
                calendar::format_clock(self.micros.unsigned_abs())
            )?;
        }
        Ok(())
    }
}
