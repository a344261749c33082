//! Input, output and casts of named composite types. The catalog supplies their fields through [`Names`](crate::Names).
//!
//! This module is internal: any release may change it.
#![allow(
    missing_docs,
    reason = "an internal interface, whose plain items need no comment"
)]

use std::iter::Peekable;
use std::str::Chars;
use std::sync::Arc;

use crate::cast::{self, Coercion};
use crate::reader::{Reader, trim_space};
use crate::{
    Context, Error, Modifier, Record, Result, Shape, Type, Value, binary, budget, code, fit,
    names_to_numbers, text,
};

/// The place of the elements' type in the binary form of an array.
const ELEMENT_TYPE: std::ops::Range<usize> = 8..12;

/// Whether binary input names a wrong type. Assigned oids differ between databases, so PostgreSQL does not compare them.
pub(crate) fn is_mismatch(found: u32, expected: u32) -> bool {
    const FIRST_ASSIGNED_OID: u32 = 10_000;
    found != expected && found.max(expected) < FIRST_ASSIGNED_OID
}

/// The fields of a composite type. The shape and the modifiers have the base types of domains.
#[derive(Debug)]
pub struct Composite {
    pub shape: Shape,
    pub modifiers: Vec<Modifier>,
    /// The oids by which clients know the type of each field, and that of its elements.
    pub declared: Vec<(u32, Option<u32>)>,
}

impl Composite {
    pub(crate) fn of(ty: Type, cx: &Context) -> Result<Arc<Self>> {
        let found = cx.names.as_ref().and_then(|names| names.fields(ty));
        found.ok_or_else(|| {
            Error::new(
                code::UNDEFINED_OBJECT,
                format!("type with OID {} does not exist", ty.0),
            )
        })
    }

    /// Builds a value from a function that reads each field, given its position and its type.
    pub(crate) fn build(
        &self,
        read: &mut dyn FnMut(usize, Type) -> Result<Value>,
    ) -> Result<Value> {
        let (_frame, mut values) = (budget::frame(), Vec::with_capacity(self.shape.len()));
        for (at, (&(_, ty), &modifier)) in self.shape.iter().zip(&self.modifiers).enumerate() {
            let value = fit(ty, modifier, read(at, ty)?, false)?;
            budget::allocate(value.memory_size())?;
            values.push(value);
        }
        Ok(record(self.shape.clone(), values))
    }
}

pub fn record(shape: Shape, values: Vec<Value>) -> Value {
    Value::Record(Arc::new(Record { shape, values }))
}

/// Reads up to the next comma or parenthesis outside quotes. `None` if the text ends first.
fn field_text(letters: &mut Peekable<Chars<'_>>) -> Option<String> {
    let (mut field, mut is_quoted) = (String::new(), false);
    while is_quoted || !matches!(letters.peek()?, ',' | ')') {
        match letters.next()? {
            '\\' => field.push(letters.next()?),
            '"' if is_quoted && letters.next_if_eq(&'"').is_some() => field.push('"'),
            '"' => is_quoted = !is_quoted,
            letter => field.push(letter),
        }
    }
    Some(field)
}

pub(crate) fn from_text(ty: Type, input: &str, cx: &Context) -> Result<Value> {
    let malformed = |detail: &str| {
        Error::new(
            code::INVALID_TEXT_REPRESENTATION,
            format!("malformed record literal: \"{input}\""),
        )
        .detail(detail)
    };
    budget::spend(input.len())?;
    budget::reserve(2 * input.len())?;
    let mut letters = trim_space(input).chars().peekable();
    letters
        .next_if_eq(&'(')
        .ok_or_else(|| malformed("Missing left parenthesis."))?;
    let value = Composite::of(ty, cx)?.build(&mut |at, ty| {
        if at > 0 && letters.next() != Some(',') {
            return Err(malformed("Too few columns."));
        } else if matches!(letters.peek(), Some(',' | ')')) {
            return Ok(Value::Null);
        }
        let field =
            field_text(&mut letters).ok_or_else(|| malformed("Unexpected end of input."))?;
        text::from_text(ty, &field, cx)
    })?;
    match (letters.next(), letters.next()) {
        (Some(')'), None) => Ok(value),
        (Some(')'), _) => Err(malformed("Junk after right parenthesis.")),
        _ => Err(malformed("Too many columns.")),
    }
}

pub(crate) fn from_binary(ty: Type, bytes: &[u8], cx: &Context) -> Result<Value> {
    let (fields, mut reader) = (Composite::of(ty, cx)?, Reader(bytes));
    let mismatch = |message| Err(Error::new(code::DATATYPE_MISMATCH, message));
    let (count, expected) = (reader.i32()?, fields.shape.len());
    if usize::try_from(count) != Ok(expected) {
        return mismatch(format!(
            "wrong number of columns: {count}, expected {expected}"
        ));
    }
    let value = fields.build(&mut |at, ty| {
        let (found, declared) = (reader.i32()? as u32, fields.declared[at].0);
        if is_mismatch(found, declared) {
            return mismatch(format!(
                "binary data has type {found} instead of expected {declared} in record column {}",
                at + 1
            ));
        }
        let field = match reader.i32()? {
            -1 => return Ok(Value::Null),
            length => reader.take(length as usize)?,
        };
        let mut value = binary::from_binary(ty, field)?;
        names_to_numbers(ty, &mut value, cx).map(|()| value)
    })?;
    match reader.0 {
        [] => Ok(value),
        _ => Err(Error::new(
            code::INVALID_BINARY_REPRESENTATION,
            "incorrect binary data format",
        )),
    }
}

/// Writes the oid of the elements' domain, if there is one, into the binary form of an array.
#[inline]
pub fn name_elements(array: &mut [u8], domain: Option<u32>) {
    if let (Some(domain), Some(place)) = (domain, array.get_mut(ELEMENT_TYPE)) {
        place.copy_from_slice(&domain.to_be_bytes());
    }
}

/// Like [`crate::write_binary`], but the fields of composite values carry the oids of their domains, which drivers check.
#[inline]
pub fn write_binary(ty: Type, value: &Value, cx: &Context, out: &mut Vec<u8>) {
    let start = out.len();
    binary::write_binary(ty, value, out);
    if ty.is_user_defined() {
        name_domains(ty, &mut out[start..], cx);
    }
}

/// Returns `None` where the bytes end, or have no composite value.
fn name_domains(ty: Type, mut bytes: &mut [u8], cx: &Context) -> Option<()> {
    const ARRAY_HEADER_BYTES: usize = 20;
    fn part<'a>(bytes: &mut &'a mut [u8]) -> Option<&'a mut [u8]> {
        let length = i32::from_be_bytes(*bytes.split_off_mut(..4)?.first_chunk()?);
        bytes.split_off_mut(..length.max(0) as usize)
    }
    if let Some(element) = ty.element().filter(|it| it.is_composite()) {
        bytes.split_off_mut(..ARRAY_HEADER_BYTES)?;
        loop {
            name_domains(element, part(&mut bytes)?, cx);
        }
    }
    let fields = cx.names.as_ref()?.fields(ty)?;
    bytes.split_off_mut(..4)?;
    for (&(_, ty), &(declared, element)) in fields.shape.iter().zip(&fields.declared) {
        bytes
            .split_off_mut(..4)?
            .copy_from_slice(&declared.to_be_bytes());
        let field = part(&mut bytes)?;
        name_elements(field, element);
        name_domains(ty, field, cx);
    }
    Some(())
}

/// Converts a record by the positions of its fields.
pub(crate) fn from_record(ty: Type, record: &Record, cx: &Context) -> Result<Value> {
    let fields = Composite::of(ty, cx)?;
    let refuse = |detail: String| {
        Error::new(
            code::CANNOT_COERCE,
            format!("cannot cast type record to {ty}"),
        )
        .detail(detail)
    };
    if record.values.len() != fields.shape.len() {
        return Err(refuse(format!(
            "Input has {} columns, but the type has {}.",
            record.values.len(),
            fields.shape.len()
        )));
    }
    fields.build(&mut |at, to| {
        let from = record.shape[at].1;
        // A literal in `ROW(...)` has become text.
        let coercion = if from == Type::TEXT {
            Coercion::Explicit
        } else {
            Coercion::Assignment
        };
        let cast = cast::find(from, to, coercion).ok_or_else(|| {
            refuse(format!(
                "Cannot cast type {from} to {to} in column {}.",
                at + 1
            ))
        })?;
        cast.apply(record.values[at].clone(), cx)
    })
}
