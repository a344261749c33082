//! Reads HCL, the language of Consul's configuration files and ACL rules, and JSON where one of these is written in it.
//!
//! The language is version 1, as HashiCorp's library `hcl` 1.0 takes it: later versions differ. Values become JSON values. A block is
//! an object, its labels are objects around it, and a name that comes again makes a list: `key "a" {…} key "b" {…}` is
//! `{"key": [{"a": {…}}, {"b": {…}}]}`. In JSON it does the same, so that nothing is dropped silently.
//!
//! Some mistakes are taken that have one meaning only: commas too many, a last heredoc without a newline, comments in front of
//! JSON, and CR alone as the line end.

mod lines;
mod read;

use std::borrow::Cow;
use std::fmt;

use serde::de::{Deserialize, Deserializer, Error as _, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

pub(crate) use lines::Lines;

/// How deep objects, lists and labels may stand in each other. For JSON, 128 levels are its library's bound.
const DEPTH_MAX: usize = 64;

/// A text that is not HCL, and the place where that shows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    /// The line, from 1.
    pub line: usize,
    /// The character on it, from 1.
    pub column: usize,
    /// The reason.
    pub why: String,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "line {}, column {}: {}",
            self.line, self.column, self.why
        )
    }
}

impl std::error::Error for Error {}

/// Reads a whole text. It is JSON if it begins with a brace, after any comments.
///
/// # Errors
///
/// For a text that is neither, and for names that stand for a value and for a block.
pub fn parse(text: &str) -> Result<Map<String, Value>, Error> {
    parse_into(text, None)
}

/// As [`parse`], with the line of each key.
pub(crate) fn parse_with_lines(text: &str) -> Result<(Map<String, Value>, Lines), Error> {
    let mut lines = Lines::default();
    let entries = parse_into(text, Some(&mut lines))?;
    Ok((entries, lines))
}

fn parse_into(text: &str, lines: Option<&mut Lines>) -> Result<Map<String, Value>, Error> {
    // Some editors begin a file so.
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let text = match text.trim_end().contains('\n') {
        true => Cow::Borrowed(text),
        false => Cow::Owned(text.replace("\r\n", "\n").replace('\r', "\n")),
    };
    let (comments, rest) = text.split_at(read::start(&text)?);
    if !rest.trim_start().starts_with('{') {
        return read::read(&text, lines);
    }
    // Blanks keep the lines and columns of errors.
    let blank = |next| if next == '\n' { next } else { ' ' };
    let text = comments.chars().map(blank).collect::<String>() + rest;
    let entries = json(&text)?;
    if let Some(lines) = lines {
        lines.scan_json(&text);
    }
    Ok(entries)
}

/// Adds a value, which may be another one of the same name.
fn add(entries: &mut Map<String, Value>, name: String, value: Value) -> Result<(), String> {
    let Some(present) = entries.get_mut(&name) else {
        entries.insert(name, value);
        return Ok(());
    };
    let is_list = |value: &Value| value.is_array() || value.is_object();
    match (present, value) {
        (Value::Array(present), Value::Array(more)) => present.extend(more),
        (Value::Array(present), more @ Value::Object(_)) => present.push(more),
        (present @ Value::Object(_), more @ Value::Object(_)) => {
            *present = Value::Array(vec![present.take(), more]);
        }
        (present @ Value::Object(_), Value::Array(mut more))
            if more.iter().all(Value::is_object) =>
        {
            more.insert(0, present.take());
            *present = Value::Array(more);
        }
        // The last one counts, as if it were written over the first.
        (present, value) if !is_list(present) && !is_list(&value) => *present = value,
        _ => return Err(format!("{name:?} is defined twice, with different types")),
    }
    Ok(())
}

fn json(text: &str) -> Result<Map<String, Value>, Error> {
    let text = without_last_commas(text);
    let read = serde_json::from_str::<Json>(&text).map_err(|error| {
        let why = error.to_string();
        let end = why.rfind(" at line ").unwrap_or(why.len());
        Error {
            line: error.line(),
            column: error.column(),
            why: why[..end].to_owned(),
        }
    })?;
    match read.0 {
        Value::Object(entries) => Ok(entries),
        _ => unreachable!("a text that begins with a brace is an object"),
    }
}

/// Blanks the commas in front of a closing bracket, which people leave and HashiCorp's library takes.
fn without_last_commas(text: &str) -> String {
    let mut written = text.as_bytes().to_vec();
    let (mut comma, mut is_text, mut is_escaped) = (None, false, false);
    for (at, byte) in text.bytes().enumerate() {
        if is_text {
            is_text = byte != b'"' || is_escaped;
            is_escaped = byte == b'\\' && !is_escaped;
            continue;
        }
        match byte {
            b',' => comma = Some(at),
            b'}' | b']' => {
                if let Some(comma) = comma.take() {
                    written[comma] = b' ';
                }
            }
            _ if byte.is_ascii_whitespace() => {}
            _ => (comma, is_text) = (None, byte == b'"'),
        }
    }
    String::from_utf8(written).expect("only commas were replaced")
}

/// A JSON value in which a name that comes again makes a list.
struct Json(Value);

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(JsonVisitor).map(Json)
    }
}

struct JsonVisitor;

impl<'de> Visitor<'de> for JsonVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(number(value))
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        while let Some(Json(item)) = list.next_element()? {
            items.push(item);
        }
        Ok(Value::Array(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Value, A::Error> {
        let mut entries = Map::new();
        while let Some((name, Json(value))) = object.next_entry()? {
            add(&mut entries, name, value).map_err(A::Error::custom)?;
        }
        Ok(Value::Object(entries))
    }
}

/// A number; a whole one is an integer, however it was written.
fn number(value: f64) -> Value {
    // Within these bounds the conversion is exact.
    const EXACT: f64 = 9_007_199_254_740_992.0;
    if value.fract() == 0.0 && value.abs() <= EXACT {
        #[expect(clippy::cast_possible_truncation, reason = "checked above")]
        let whole = value as i64;
        return whole.into();
    }
    value.into()
}

#[cfg(test)]
mod tests;
