//! Functions of text. Positions count characters, from 1.

use std::ops::Range;

use unicode_normalization::UnicodeNormalization;

use super::call::{Builtin, Call, append, array, check_size, count, invalid, scalar, text};
use crate::case::{lower, upper};
use crate::cast::{self, Coercion};
use crate::text::printed;
use crate::{Error, Result, Type, Value, budget, code, to_text};

/// The key words that are not plain identifiers everywhere.
const QUOTED_WORDS: &str = "all analyse analyze and any array as asc asymmetric authorization \
    between bigint binary bit boolean both case cast char character check coalesce collate \
    collation column concurrently constraint create cross current_catalog current_date \
    current_role current_schema current_time current_timestamp current_user dec decimal default \
    deferrable desc distinct do else end except exists extract false fetch float for foreign \
    freeze from full grant greatest group grouping having ilike in initially inner inout int \
    integer intersect interval into is isnull join lateral leading least left like limit \
    localtime localtimestamp national natural nchar none normalize not notnull null nullif \
    numeric offset on only or order out outer overlaps overlay placing position precision \
    primary real references returning right row select session_user setof similar smallint some \
    substring symmetric table tablesample then time timestamp to trailing treat trim true union \
    unique user using values varchar variadic verbose when where window with xmlattributes \
    xmlconcat xmlelement xmlexists xmlforest xmlnamespaces xmlparse xmlpi xmlroot xmlserialize \
    xmltable";

pub(super) static BUILTINS: &[Builtin] = &[
    scalar("|| textcat(text, text) text", |c| {
        text(&[c.text(0)?, c.text(1)?].concat())
    }),
    scalar("||(text|anynonarray, anynonarray|text) text", |c| {
        text(&(cast_to_text(c, 0)? + &cast_to_text(c, 1)?))
    })
    .stable(),
    scalar("concat(any...) text", |c| join(c, 0, ""))
        .with_nulls()
        .stable(),
    scalar("concat_ws(text, any...) text", |c| {
        match c.values[0].as_str() {
            Some(separator) => join(c, 1, separator),
            None => Ok(Value::Null),
        }
    })
    .with_nulls()
    .stable(),
    scalar("length char_length character_length(text) int4", |c| {
        count(c.text(0)?.chars().count())
    }),
    scalar("length char_length character_length(bpchar) int4", |c| {
        count(c.text(0)?.trim_end_matches(' ').chars().count())
    }),
    scalar("octet_length(text|bpchar) int4", |c| {
        count(c.text(0)?.len())
    }),
    scalar("bit_length(text) int4", |c| count(c.text(0)?.len() * 8)),
    scalar("normalize(text) text; normalize(text, text) text", |c| {
        text(&normalized(c)?)
    }),
    scalar(
        "is_normalized(text) bool; is_normalized(text, text) bool",
        |c| Ok(Value::Bool(normalized(c)? == c.text(0)?)),
    ),
    scalar("lower(text) text", |c| {
        text(&letters(c.text(0)?).map(lower).collect::<String>())
    }),
    scalar("upper(text) text", |c| {
        text(&letters(c.text(0)?).map(upper).collect::<String>())
    }),
    scalar("initcap(text) text", |c| {
        let mut is_in_word = false;
        let convert = |letter: char| {
            let continues = std::mem::replace(&mut is_in_word, letter.is_alphanumeric());
            if continues {
                lower(letter)
            } else {
                upper(letter)
            }
        };
        text(&letters(c.text(0)?).map(convert).collect::<String>())
    }),
    scalar(
        "substr substring(text, int4) text; substr substring(text, int4, int4) text",
        |c| text(slice(c.text(0)?, substring_range(c)?)),
    ),
    scalar(
        "overlay(text, text, int4) text; overlay(text, text, int4, int4) text",
        |c| {
            let (whole, part) = (c.text(0)?, c.text(1)?);
            let cut = overlay_range(c, part.chars().count())?;
            text(
                &[
                    slice(whole, 0..cut.start),
                    part,
                    slice(whole, cut.end..usize::MAX),
                ]
                .concat(),
            )
        },
    ),
    scalar("left right(text, int4) text", |c| {
        let (whole, wanted) = (c.text(0)?, c.int(1)?);
        let length = whole.chars().count() as i64;
        let kept = (if wanted < 0 { length + wanted } else { wanted }).clamp(0, length) as usize;
        let start = if c.name == "left" {
            0
        } else {
            length as usize - kept
        };
        text(slice(whole, start..start + kept))
    }),
    scalar("strpos position(text, text) int4", position),
    scalar("starts_with ^@(text, text) bool", |c| {
        Ok(Value::Bool(c.text(0)?.starts_with(c.text(1)?)))
    }),
    scalar(
        "btrim ltrim rtrim(text) text; btrim ltrim rtrim(text, text) text",
        |c| {
            let (whole, letters) = (c.text(0)?, c.text_or(1, " "));
            let is_trimmed =
                |letter: char| budget::spend(letters.len()).is_ok() && letters.contains(letter);
            text(match c.name {
                "ltrim" => whole.trim_start_matches(is_trimmed),
                "rtrim" => whole.trim_end_matches(is_trimmed),
                _ => whole.trim_matches(is_trimmed),
            })
        },
    ),
    scalar(
        "lpad rpad(text, int4) text; lpad rpad(text, int4, text) text",
        pad,
    ),
    scalar("repeat(text, int4) text", |c| {
        let times = c.int(1)?.max(0) as usize;
        check_size(c.text(0)?.len().saturating_mul(times))?;
        text(&c.text(0)?.repeat(times))
    }),
    scalar("replace(text, text, text) text", |c| {
        let mut out = String::new();
        for (at, part) in split(c.text(0)?, c.text(1)?).enumerate() {
            append(&mut out, if at == 0 { "" } else { c.text(2)? })?;
            append(&mut out, part)?;
        }
        text(&out)
    }),
    scalar("translate(text, text, text) text", translate),
    scalar("reverse(text) text", |c| {
        text(&c.text(0)?.chars().rev().collect::<String>())
    }),
    scalar("split_part(text, text, int4) text", |c| {
        let (whole, separator) = (c.text(0)?, c.text(1)?);
        let at = match c.int(2)? {
            0 => return Err(invalid("field position must not be zero")),
            from_end @ ..0 => split(whole, separator).count() as i64 + from_end,
            position => position - 1,
        };
        text(
            usize::try_from(at)
                .ok()
                .and_then(|at| split(whole, separator).nth(at))
                .unwrap_or(""),
        )
    }),
    scalar(
        "string_to_array(text, text) _text; string_to_array(text, text, text) _text",
        to_array,
    )
    .with_nulls(),
    scalar("ascii(text) int4", |c| {
        count(c.text(0)?.chars().next().map_or(0, |first| first as usize))
    }),
    scalar("chr(int4) text", |c| {
        let limit = |message: String| Err(Error::new(code::PROGRAM_LIMIT_EXCEEDED, message));
        match (c.int(0)?, char::from_u32(c.int(0)? as u32)) {
            (..0, _) => Err(invalid("character number must be positive")),
            (0, _) => limit("null character not permitted".into()),
            (_, Some(letter)) => text(&letter.to_string()),
            (number, None) => limit(format!(
                "requested character not valid for encoding: {number}"
            )),
        }
    }),
    scalar("to_hex(int4) text", |c| {
        text(&format!("{:x}", c.int(0)? as i32))
    }),
    scalar("to_hex(int8) text", |c| text(&format!("{:x}", c.int(0)?))),
    scalar("quote_ident(text) text", |c| {
        text(&quote_identifier(c.text(0)?))
    }),
    scalar("quote_literal(text|anyelement) text", |c| {
        text(&quote_literal(&cast_to_text(c, 0)?))
    })
    .stable(),
    scalar("quote_nullable(text|anyelement) text", |c| {
        if c.values[0].is_null() {
            text("NULL")
        } else {
            text(&quote_literal(&cast_to_text(c, 0)?))
        }
    })
    .with_nulls()
    .stable(),
    scalar("format(text) text; format(text, any...) text", format)
        .with_nulls()
        .stable(),
];

pub(super) fn translate(c: &Call<'_>) -> Result<Value> {
    let (from, to) = (c.text(1)?, c.text(2)?);
    let mut out = String::new();
    for letter in c.text(0)?.chars() {
        budget::spend(from.len() + to.len())?;
        check_size(out.len())?;
        let found = from.chars().position(|other| other == letter);
        out.extend(found.map_or(Some(letter), |at| to.chars().nth(at)));
    }
    text(&out)
}

pub(super) fn position(c: &Call<'_>) -> Result<Value> {
    let whole = c.text(0)?;
    count(
        whole
            .find(c.text(1)?)
            .map_or(0, |at| whole[..at].chars().count() + 1),
    )
}

/// The characters of a text. They end early if the statement must end, and the call then fails.
fn letters(text: &str) -> impl Iterator<Item = char> {
    text.chars().take_while(|_| budget::spend(4).is_ok())
}

fn cast_to_text(c: &Call<'_>, at: usize) -> Result<String> {
    if c.types[at] == Type::TEXT || c.types[at].is_integer() {
        return Ok(to_text(c.types[at], &c.values[at], c.context));
    }
    let cast =
        cast::find(c.types[at], Type::TEXT, Coercion::Explicit).ok_or_else(|| c.mismatch())?;
    Ok(to_text(
        Type::TEXT,
        &cast.apply(c.values[at].clone(), c.context)?,
        c.context,
    ))
}

fn join(c: &Call<'_>, first: usize, separator: &str) -> Result<Value> {
    let mut out = String::new();
    let present = c
        .values
        .iter()
        .zip(c.types)
        .skip(first)
        .filter(|pair| !pair.0.is_null());
    for (at, (value, &ty)) in present.enumerate() {
        append(&mut out, if at == 0 { "" } else { separator })?;
        append(&mut out, &printed(ty, value, c.context)?)?;
    }
    text(&out)
}

/// Splits at a separator. An empty one occurs nowhere.
fn split<'a>(whole: &'a str, separator: &'a str) -> impl Iterator<Item = &'a str> {
    whole
        .splitn(if separator.is_empty() { 1 } else { usize::MAX }, separator)
        .take_while(|_| budget::spend(budget::STEP).is_ok())
}

/// Returns the characters of a range that counts from 0, and may reach beyond the end.
pub(super) fn slice(whole: &str, range: Range<usize>) -> &str {
    let offset = |text: &str, at| {
        text.char_indices()
            .nth(at)
            .map_or(text.len(), |found| found.0)
    };
    let rest = &whole[offset(whole, range.start)..];
    &rest[..offset(rest, range.len())]
}

fn negative_length() -> Error {
    Error::new(
        code::SUBSTRING_ERROR,
        "negative substring length not allowed",
    )
}

pub(super) fn substring_range(c: &Call<'_>) -> Result<Range<usize>> {
    let (start, length) = (c.int(1)? - 1, c.int_or(2, u32::MAX.into())?);
    if length < 0 {
        return Err(negative_length());
    }
    Ok(start.max(0) as usize..(start + length).max(0) as usize)
}

/// Returns the range that `overlay` replaces. With a negative length it ends before it starts.
pub(super) fn overlay_range(c: &Call<'_>, part_length: usize) -> Result<Range<usize>> {
    let (start, length) = (c.int(2)?, c.int_or(3, part_length as i64)?);
    if start <= 0 {
        return Err(negative_length());
    }
    crate::check_int(Type::INT4, start + length)?;
    Ok(start as usize - 1..(start + length - 1).max(0) as usize)
}

fn normalized(c: &Call<'_>) -> Result<String> {
    let (form, input) = (c.text_or(1, "NFC"), letters(c.text(0)?));
    // The library buffers and sorts each run of combining marks.
    budget::reserve(16 * c.text(0)?.len())?;
    let output: &mut dyn Iterator<Item = char> = match &*form.to_ascii_uppercase() {
        "NFC" => &mut input.nfc(),
        "NFD" => &mut input.nfd(),
        "NFKC" => &mut input.nfkc(),
        "NFKD" => &mut input.nfkd(),
        _ => return Err(invalid(format!("invalid normalization form: {form}"))),
    };
    let mut out = String::new();
    for letter in output {
        append(&mut out, letter.encode_utf8(&mut [0; 4]))?;
    }
    Ok(out)
}

fn pad(c: &Call<'_>) -> Result<Value> {
    let length = c.int(1)?.max(0) as usize;
    check_size(length)?;
    let kept = slice(c.text(0)?, 0..length);
    let (unit, missing) = (c.text_or(2, " "), length - kept.chars().count());
    let unit_length = unit.chars().count().max(1);
    let rest = slice(unit, 0..missing % unit_length);
    check_size(kept.len() + missing / unit_length * unit.len() + rest.len())?;
    let fill = unit.repeat(missing / unit_length) + rest;
    text(
        &if c.name == "lpad" {
            [&fill, kept]
        } else {
            [kept, &fill]
        }
        .concat(),
    )
}

fn to_array(c: &Call<'_>) -> Result<Value> {
    let null = c.values.get(2).and_then(Value::as_str);
    let element = |part: &str| {
        if Some(part) == null {
            Value::Null
        } else {
            Value::text(part)
        }
    };
    match (c.values[0].as_str(), c.values[1].as_str()) {
        (None, _) => Ok(Value::Null),
        (Some(""), _) => array(&mut std::iter::empty()),
        (Some(whole), None) => {
            array(&mut whole.split("").filter(|part| !part.is_empty()).map(element))
        }
        (Some(whole), Some(separator)) => array(&mut split(whole, separator).map(element)),
    }
}

fn quote_identifier(name: &str) -> String {
    let is_plain = name.starts_with(|first: char| !first.is_ascii_digit())
        && name
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
        && !(QUOTED_WORDS.contains(name) && QUOTED_WORDS.split(' ').any(|word| word == name));
    if is_plain {
        name.to_owned()
    } else {
        format!("\"{}\"", name.replace('"', "\"\""))
    }
}

fn quote_literal(literal: &str) -> String {
    let prefix = if literal.contains('\\') { "E" } else { "" };
    format!(
        "{prefix}'{}'",
        literal.replace('\\', "\\\\").replace('\'', "''")
    )
}

/// Takes a decimal number from the start of `rest`.
fn take_number(rest: &mut &str) -> Option<usize> {
    let (digits, after) = rest.split_at(rest.bytes().take_while(u8::is_ascii_digit).count());
    *rest = after;
    (!digits.is_empty()).then(|| digits.parse().unwrap_or(usize::MAX))
}

/// Expands `%[position$][-][width]type`.
fn format(c: &Call<'_>) -> Result<Value> {
    let Some(mut rest) = c.values[0].as_str() else {
        return Ok(Value::Null);
    };
    let (mut out, mut position) = (String::new(), 0);
    while let Some((before, after)) = rest.split_once('%') {
        append(&mut out, before)?;
        rest = after;
        if let Some(after) = rest.strip_prefix('%') {
            out.push('%');
            rest = after;
            continue;
        }
        (position, rest) = match (take_number(&mut rest), rest.strip_prefix('$')) {
            (Some(0), Some(_)) => {
                return Err(invalid(
                    "format specifies argument 0, but arguments are numbered from 1",
                ));
            }
            (Some(number), Some(after)) => (number, after),
            _ => (position + 1, after),
        };
        let is_left_aligned = rest.starts_with('-');
        rest = rest.trim_start_matches('-');
        let width = take_number(&mut rest).unwrap_or(0);
        check_size(width)?;
        let part = format_argument(c, position, rest.chars().next())?;
        let fill = " ".repeat(width.saturating_sub(part.chars().count()));
        append(
            &mut out,
            &if is_left_aligned {
                part + &fill
            } else {
                fill + &part
            },
        )?;
        rest = &rest[1..];
    }
    text(&(out + rest))
}

fn format_argument(c: &Call<'_>, position: usize, kind: Option<char>) -> Result<String> {
    match kind {
        Some('s' | 'I' | 'L') => {}
        Some('*') => return Err(Error::unsupported("a width from an argument of format()")),
        Some(other) => {
            return Err(invalid(format!(
                "unrecognized format() type specifier \"{other}\""
            )));
        }
        None => return Err(invalid("unterminated format() type specifier")),
    }
    let value = c
        .values
        .get(position)
        .ok_or_else(|| invalid("too few arguments for format()"))?;
    let printed = (!value.is_null())
        .then(|| printed(c.types[position], value, c.context))
        .transpose()?;
    match (kind, printed) {
        (Some('I'), None) => Err(Error::new(
            code::NULL_VALUE_NOT_ALLOWED,
            "null values cannot be formatted as an SQL identifier",
        )),
        (Some('I'), Some(name)) => Ok(quote_identifier(&name)),
        (Some('L'), printed) => {
            Ok(printed.map_or("NULL".into(), |literal| quote_literal(&literal)))
        }
        (_, printed) => Ok(printed.unwrap_or_default()),
    }
}
