//! The text form and the binary form of arrays.

use std::iter::Peekable;
use std::str::Chars;

use crate::composite::is_mismatch;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::reader::{Reader, is_space, trim_space};
use crate::types::Type;
use crate::value::Value;
use crate::{binary, budget, code, shape, text};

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

pub(crate) fn from_text(element: Type, text: &str, cx: &Context) -> Result<Value> {
    let malformed = || {
        Error::new(
            code::INVALID_TEXT_REPRESENTATION,
            format!("malformed array literal: \"{text}\""),
        )
    };
    let mut body = trim_space(text);
    let (mut declared, mut lower) = (Vec::new(), Vec::new());
    while let Some((bounds, rest)) = body.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        let (first, last) = bounds.split_once(':').unwrap_or(("1", bounds));
        let [first, last] =
            [first, last].map(|bound| bound.parse::<i32>().map(i64::from).map_err(|_| malformed()));
        let (first, last) = (first?, last?);
        if last < first {
            return Err(Error::new(
                code::ARRAY_SUBSCRIPT_ERROR,
                "upper bound cannot be less than lower bound",
            ));
        }
        declared.push((last - first + 1) as usize);
        lower.push(first);
        shape::check_dimensions(declared.len())?;
        body = trim_space(rest);
    }
    if !declared.is_empty() {
        body = trim_space(body.strip_prefix('=').ok_or_else(malformed)?);
    }
    let (mut elements, mut characters) = (Elements::default(), body.chars().peekable());
    let mut add = |text: Option<String>| {
        elements.push(text.map_or(Ok(Value::Null), |text| text::from_text(element, &text, cx))?)
    };
    let lengths =
        read_braces(&mut characters, 1, &mut add)?.filter(|_| characters.next().is_none());
    let lengths = lengths.filter(|found| declared.is_empty() || *found == declared);
    shape::bounded(elements.values, &lengths.ok_or_else(malformed)?, &lower)
}

/// Reads one pair of braces, and returns the lengths of its dimensions; `None` for bad syntax.
fn read_braces(
    characters: &mut Peekable<Chars<'_>>,
    depth: usize,
    add: &mut dyn FnMut(Option<String>) -> Result<()>,
) -> Result<Option<Vec<usize>>> {
    let next = |characters: &mut Peekable<Chars<'_>>| {
        while characters.next_if(|c| is_space(*c)).is_some() {}
        characters.peek().copied()
    };
    shape::check_dimensions(depth)?;
    if characters.next() != Some('{') {
        return Ok(None);
    }
    if next(characters) == Some('}') {
        return Ok(characters.next().map(|_| vec![0]));
    }
    let (mut count, mut inner) = (0, None);
    loop {
        let lengths = match next(characters) {
            Some('{') => read_braces(characters, depth + 1, add)?,
            _ => read_element(characters)
                .map(&mut *add)
                .transpose()?
                .map(|()| Vec::new()),
        };
        let Some(lengths) =
            lengths.filter(|it| !it.contains(&0) && inner.get_or_insert_with(|| it.clone()) == it)
        else {
            return Ok(None);
        };
        count += 1;
        next(characters);
        match characters.next() {
            Some(',') => {}
            Some('}') => return Ok(Some([vec![count], lengths].concat())),
            _ => return Ok(None),
        }
    }
}

/// Reads up to the next comma or closing brace. Returns `None` for bad syntax, and `Some(None)` for null.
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
            .is_some_and(|c| matches!(c, ',' | '}'))
            .then_some(Some(text));
    }
    let (mut length, mut has_escape) = (0, false);
    while let Some(character) = characters.next_if(|c| !matches!(c, ',' | '}')) {
        has_escape |= character == '\\';
        text.push(match character {
            '"' | '{' => return None,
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

pub(crate) fn write_text(
    element: Type,
    values: &[Value],
    lengths: &[usize],
    cx: &Context,
    out: &mut Vec<u8>,
) {
    out.push(b'{');
    if let [count, _, ..] = lengths {
        for (index, row) in values.chunks(values.len() / count).enumerate() {
            out.extend((index > 0).then_some(b','));
            write_text(element, row, &lengths[1..], cx, out);
        }
        return out.push(b'}');
    }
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
    shape::check_dimensions(dimensions as usize)?;
    let (mut lengths, mut lower) = (Vec::new(), Vec::new());
    for _ in 0..dimensions {
        lengths.push(usize::try_from(reader.i32()?).map_err(|_| invalid("invalid array length"))?);
        lower.push(reader.i32()?.into());
    }
    let count = shape::count(&lengths).ok_or_else(|| invalid("invalid array length"))?;
    let mut elements = Elements::default();
    for _ in 0..count {
        elements.push(match reader.i32()? {
            -1 => Value::Null,
            size => binary::from_binary(element, reader.take(size as usize)?)?,
        })?;
    }
    shape::bounded(elements.values, &lengths, &lower)
}

pub(crate) fn write_binary(ty: Type, array: &Value, out: &mut Vec<u8>) {
    let (values, lengths) = (array.as_array().unwrap_or_default(), shape::lengths(array));
    let element = ty.element().unwrap_or(ty);
    let header = [
        lengths.len() as u32,
        values.iter().any(Value::is_null).into(),
        element.0,
    ];
    let bounds = lengths
        .iter()
        .zip(shape::lower_bounds(array))
        .flat_map(|(length, lower)| {
            [
                *length as u32,
                if ty.is_vector() { 0 } else { lower as u32 },
            ]
        });
    out.extend(header.into_iter().chain(bounds).flat_map(u32::to_be_bytes));
    for value in values {
        binary::write_with_length(element, value, out);
    }
}
