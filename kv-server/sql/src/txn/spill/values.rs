//! Values in temporary files.

use std::sync::Arc;

use flotilla_sql_types::{Record, Result, Type, Value, from_binary, shape, write_binary};

use super::file::damaged;

/// Writes something after its length.
pub(crate) fn framed(out: &mut Vec<u8>, write: &mut dyn FnMut(&mut Vec<u8>)) {
    let start = out.len();
    out.extend([0; 4]);
    write(out);
    let length = (out.len() - start - 4) as u32;
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
}

pub(crate) fn frame<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, rest) = input.split_first_chunk()?;
    let (content, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
    *input = rest;
    Some(content)
}

/// For each tag from 3 on, the type whose binary form keeps all of such a value. Null, arrays and records have the tags before.
const TYPES: [Type; 12] = [
    Type::BOOL,
    Type::INT8,
    Type::FLOAT8,
    Type::NUMERIC,
    Type::TEXT,
    Type::BYTEA,
    Type::UUID,
    Type::DATE,
    Type::TIME,
    Type::TIMESTAMP,
    Type::INTERVAL,
    Type::JSONB,
];

/// The tag of an array whose dimensions precede its elements.
const SHAPED_ARRAY: u8 = 15;

/// Appends bytes from which exactly this value can be read.
pub(crate) fn write_value(value: &Value, out: &mut Vec<u8>) {
    let tag = match value {
        Value::Null => return out.push(0),
        Value::Array(array) if array.is_shaped() => SHAPED_ARRAY,
        Value::Array(_) => 1,
        Value::Record(_) => 2,
        Value::Bool(_) => 3,
        Value::Int(_) => 4,
        Value::Float(_) => 5,
        Value::Numeric(_) => 6,
        Value::Text(_) => 7,
        Value::Bytes(_) => 8,
        Value::Uuid(_) => 9,
        Value::Date(_) => 10,
        Value::Time(_) => 11,
        Value::Timestamp(_) => 12,
        Value::Interval(_) => 13,
        Value::Jsonb(_) => 14,
    };
    out.push(tag);
    framed(out, &mut |out| match value {
        Value::Array(array) => {
            if array.is_shaped() {
                shape::write_dimensions(value, out);
            }
            array.iter().for_each(|element| write_value(element, out));
        }
        Value::Record(record) => {
            for ((name, ty), value) in record.shape.iter().zip(&record.values) {
                [&Value::text(name), &Value::Int(ty.0.into()), value]
                    .into_iter()
                    .for_each(|part| write_value(part, out));
            }
        }
        _ => write_binary(TYPES[usize::from(tag) - 3], value, out),
    });
}

pub(crate) fn read_values(mut input: &[u8]) -> Result<Vec<Value>> {
    let mut values = Vec::new();
    while let Some(&tag) = input.split_off_first() {
        let mut content = if tag == 0 {
            &[]
        } else {
            frame(&mut input).ok_or_else(damaged)?
        };
        values.push(match tag {
            0 => Value::Null,
            1 => Value::Array(read_values(content)?.into()),
            2 => {
                let parts = read_values(content)?;
                let field = |field: &[Value]| {
                    (
                        field[0].as_str().unwrap_or_default().to_owned(),
                        Type(field[1].as_int().unwrap_or(0) as u32),
                    )
                };
                let (shape, values) = (
                    parts.chunks_exact(3).map(field).collect(),
                    parts
                        .chunks_exact(3)
                        .map(|field| field[2].clone())
                        .collect(),
                );
                Value::Record(Arc::new(Record { shape, values }))
            }
            SHAPED_ARRAY => {
                let dimensions = shape::read_dimensions(&mut || content.split_off_first().copied())
                    .ok_or_else(damaged)?;
                shape::restored(read_values(content)?, &dimensions).ok_or_else(damaged)?
            }
            _ => from_binary(
                *TYPES.get(usize::from(tag) - 3).ok_or_else(damaged)?,
                content,
            )?,
        });
    }
    Ok(values)
}
