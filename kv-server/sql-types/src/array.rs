//! The text form and the binary form of arrays with one dimension, whose first index is 1.

use std::iter::Peekable;
use std::str::Chars;

use crate::composite::is_mismatch;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::reader::{Reader, is_space, trim_space};
use crate::types::Type;
use crate::value::Value;
use crate::{binary, budget, code, text};

/// The most memory of an array from a client. A short `numeric` such as `1e99999` is large.
const ARRAY_BYTES_MAX: usize = 256 << 20;

pub(crate) fn element_type(ty: Type) -> Result<Type> {
    ty.element()
        .ok_or_else(|| Error::unsupported(format_args!("the type with OID {}", ty.0)))
}

#[derive(Default)]
struct Elements {
    values: Vec<Value>,
    bytes: usize,
}

/// Collects an array, and fails as soon as it is too large.
pub(crate) fn collect(values: &mut dyn Iterator<Item = Result<Value>>) -> Result<Value> {
    let mut elements = Elements::default();
    for value in values {
        elements.push(value?)?;
    }
    Ok(Value::Array(elements.values.into()))
}

impl Elements {
    fn push(&mut self, value: Value) -> Result<()> {
        let bytes = value.memory_size();
        self.bytes += bytes;
        if self.bytes > ARRAY_BYTES_MAX {
            let message = format!("array size exceeds the maximum allowed ({ARRAY_BYTES_MAX})");
            return Err(Error::new(code::PROGRAM_LIMIT_EXCEEDED, message));
        }
        budget::spend(bytes)?;
        budget::reserve(self.bytes + 2 * size_of::<Value>() * self.values.capacity())?;
        self.values.push(value);
        Ok(())
    }
}

fn multidimensional() -> Error {
    Error::unsupported("a multidimensional array")
}

fn other_lower_bound() -> Error {
    Error::unsupported("an array with a lower bound other than 1")
}

pub(crate) fn from_text(element: Type, text: &str, cx: &Context) -> Result<Value> {
    let malformed = || {
        Error::new(
            code::INVALID_TEXT_REPRESENTATION,
            format!("malformed array literal: \"{text}\""),
        )
    };
    let mut body = trim_space(text);
    let mut declared = None;
    if let Some((bounds, rest)) = body.strip_prefix('[').and_then(|rest| rest.split_once('=')) {
        let bounds = trim_space(bounds).strip_suffix(']').ok_or_else(malformed)?;
        match bounds.split_once(':').unwrap_or(("1", bounds)) {
            _ if bounds.contains('[') => return Err(multidimensional()),
            ("1", upper) => declared = Some(upper.parse::<usize>().map_err(|_| malformed())?),
            _ => return Err(other_lower_bound()),
        }
        body = trim_space(rest);
    }
    let inner = body
        .strip_prefix('{')
        .and_then(|b| b.strip_suffix('}'))
        .ok_or_else(malformed)?;
    if trim_space(inner).starts_with('{') {
        return Err(multidimensional());
    }
    let mut elements = Elements::default();
    let mut characters = inner.chars().peekable();
    let mut has_more = !trim_space(inner).is_empty();
    while has_more {
        elements.push(match read_element(&mut characters).ok_or_else(malformed)? {
            Some(text) => text::from_text(element, &text, cx)?,
            None => Value::Null,
        })?;
        has_more = characters.next().is_some();
    }
    if declared.is_some_and(|length| length != elements.values.len()) {
        return Err(malformed());
    }
    Ok(Value::Array(elements.values.into()))
}

/// Reads up to the next comma. Returns `None` for bad syntax, and `Some(None)` for null.
fn read_element(characters: &mut Peekable<Chars<'_>>) -> Option<Option<String>> {
    while characters.next_if(|c| is_space(*c)).is_some() {}
    let mut text = String::new();
    if characters.next_if_eq(&'"').is_some() {
        loop {
            match characters.next()? {
                '"' => break,
                '\\' => text.push(characters.next()?),
                character => text.push(character),
            }
        }
        while characters.next_if(|c| is_space(*c)).is_some() {}
        return characters
            .peek()
            .is_none_or(|c| *c == ',')
            .then_some(Some(text));
    }
    let (mut length, mut has_escape) = (0, false);
    while let Some(character) = characters.next_if(|c| *c != ',') {
        has_escape |= character == '\\';
        text.push(match character {
            '"' | '{' | '}' => return None,
            '\\' => characters.next()?,
            _ => character,
        });
        if !is_space(character) {
            length = text.len();
        }
    }
    text.truncate(length);
    (length > 0).then(|| (has_escape || !text.eq_ignore_ascii_case("null")).then_some(text))
}

pub(crate) fn write_text(element: Type, values: &[Value], cx: &Context, out: &mut Vec<u8>) {
    out.push(b'{');
    for (index, value) in values.iter().enumerate() {
        out.extend((index > 0).then_some(b','));
        let text = text::to_text(element, value, cx);
        let is_special = |c: char| is_space(c) || matches!(c, '"' | '\\' | '{' | '}' | ',');
        if value.is_null() {
            out.extend_from_slice(b"NULL");
        } else if text.is_empty() || text.eq_ignore_ascii_case("null") || text.contains(is_special)
        {
            out.push(b'"');
            for byte in text.bytes() {
                out.extend(matches!(byte, b'"' | b'\\').then_some(b'\\'));
                out.push(byte);
            }
            out.push(b'"');
        } else {
            out.extend_from_slice(text.as_bytes());
        }
    }
    out.push(b'}');
}

pub(crate) fn read_binary(element: Type, reader: &mut Reader<'_>) -> Result<Value> {
    let invalid = |message: &str| Error::new(code::INVALID_BINARY_REPRESENTATION, message);
    let (dimensions, flags, found) = (reader.i32()?, reader.i32()?, Type(reader.i32()? as u32));
    if dimensions < 0 {
        return Err(invalid(&format!(
            "invalid number of dimensions: {dimensions}"
        )));
    } else if !matches!(flags, 0 | 1) {
        return Err(invalid("invalid array flags"));
    } else if is_mismatch(found.0, element.0) {
        let message = format!(
            "binary data has array element type {} ({found}) instead of expected {} ({element})",
            found.0, element.0
        );
        return Err(Error::new(code::DATATYPE_MISMATCH, message));
    }
    let (length, lower_bound) = match dimensions {
        0 => (0, 1),
        1 => (reader.i32()?, reader.i32()?),
        _ => return Err(multidimensional()),
    };
    if length < 0 {
        return Err(invalid("invalid array length"));
    } else if length > 0 && lower_bound != 1 {
        return Err(other_lower_bound());
    }
    let mut elements = Elements::default();
    for _ in 0..length {
        elements.push(match reader.i32()? {
            -1 => Value::Null,
            size => binary::from_binary(element, reader.take(size as usize)?)?,
        })?;
    }
    Ok(Value::Array(elements.values.into()))
}

pub(crate) fn write_binary(ty: Type, values: &[Value], out: &mut Vec<u8>) {
    let element = ty.element().unwrap_or(ty);
    let has_null = values.iter().any(Value::is_null);
    let header = [
        (!values.is_empty()).into(),
        has_null.into(),
        element.0,
        values.len() as u32,
        (!ty.is_vector()).into(),
    ];
    let words = if values.is_empty() { 3 } else { 5 };
    out.extend(header[..words].iter().flat_map(|word| word.to_be_bytes()));
    for value in values {
        binary::write_with_length(element, value, out);
    }
}
