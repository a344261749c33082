//! Batches in temporary files. No file outlives its statement, so the format has no version.

use std::sync::Arc;

use flotilla_sql_types::{Error, Record, Result, Type, Value, from_binary, write_binary};
use xxhash_rust::xxh3::xxh3_64;

use super::batch::Batch;
use super::column::{Column, Data, Kind, Strings, Unit};

const VALUES: u8 = 0;
const INTS: u8 = 1;
const TEXTS: u8 = 2;
const BYTES: u8 = 3;

/// The number of rows, then for each column its slot, layout, nulls and values, and a checksum.
pub(super) fn write_batch(batch: &Batch) -> Vec<u8> {
    let mut out = Vec::with_capacity(batch.size() + 32 * (batch.columns.len() + 1));
    out.extend(batch.len.to_le_bytes());
    for (slot, column) in &batch.columns {
        out.extend(slot.to_le_bytes());
        framed(&mut out, &mut |out| {
            out.extend(Column::nulls_of(&[column]).into_iter().map(u8::from))
        });
        framed(&mut out, &mut |out| match column.data() {
            Data::Ints(unit, numbers) => {
                out.push(INTS);
                framed(out, &mut |out| write_value(&unit.value(0), out));
                out.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
            }
            Data::Strings(kind @ (Kind::Text | Kind::Bytes), strings) => {
                out.push(if *kind == Kind::Text { TEXTS } else { BYTES });
                (0..batch.len).for_each(|row| framed(out, &mut |out| out.extend(strings.get(row))));
            }
            _ => {
                out.push(VALUES);
                (0..batch.len).for_each(|row| write_value(&column.value(row), out));
            }
        });
    }
    out.extend(xxh3_64(&out).to_le_bytes());
    out
}

pub(super) fn read_batch(bytes: &[u8]) -> Result<Batch> {
    let checked = bytes
        .split_last_chunk()
        .filter(|(content, sum)| xxh3_64(content).to_le_bytes() == **sum);
    let (len, mut input) = checked
        .and_then(|(content, _)| content.split_first_chunk())
        .ok_or_else(damaged)?;
    let mut batch = Batch::new(usize::from_le_bytes(*len));
    while let Some((slot, mut rest)) = input.split_first_chunk() {
        let (nulls, content) = frame(&mut rest).zip(frame(&mut rest)).ok_or_else(damaged)?;
        let column = read_column(content, nulls.iter().map(|is_null| *is_null != 0).collect())?;
        batch.set(usize::from_le_bytes(*slot), column.into());
        input = rest;
    }
    Ok(batch)
}

fn read_column(mut input: &[u8], nulls: Vec<bool>) -> Result<Column> {
    Ok(match *input.split_off_first().ok_or_else(damaged)? {
        INTS => {
            let zero = read_values(frame(&mut input).ok_or_else(damaged)?)?;
            let (unit, _) = zero.first().and_then(Unit::of).ok_or_else(damaged)?;
            let numbers = input
                .as_chunks()
                .0
                .iter()
                .map(|bytes| i64::from_le_bytes(*bytes));
            Column::of_ints(unit, numbers.collect(), nulls)
        }
        layout @ (TEXTS | BYTES) => {
            let mut strings = Strings::with_capacity(0, input.len());
            while let Some(bytes) = frame(&mut input) {
                strings.push(bytes);
            }
            Column::of_strings(
                if layout == TEXTS {
                    Kind::Text
                } else {
                    Kind::Bytes
                },
                strings,
                nulls,
            )
        }
        _ => {
            let mut column = Column::default();
            read_values(input)?
                .into_iter()
                .for_each(|value| column.push(value));
            column
        }
    })
}

fn damaged() -> Error {
    Error::corrupt("a temporary file is damaged")
}

/// Writes something after its length.
fn framed(out: &mut Vec<u8>, write: &mut dyn FnMut(&mut Vec<u8>)) {
    let start = out.len();
    out.extend([0; 4]);
    write(out);
    let length = (out.len() - start - 4) as u32;
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
}

fn frame<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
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

/// Appends bytes from which exactly this value can be read.
pub(crate) fn write_value(value: &Value, out: &mut Vec<u8>) {
    let tag = match value {
        Value::Null => return out.push(0),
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
        Value::Array(elements) => elements
            .iter()
            .for_each(|element| write_value(element, out)),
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

fn read_values(mut input: &[u8]) -> Result<Vec<Value>> {
    let mut values = Vec::new();
    while let Some(&tag) = input.split_off_first() {
        let content = if tag == 0 {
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
            _ => from_binary(
                *TYPES.get(usize::from(tag) - 3).ok_or_else(damaged)?,
                content,
            )?,
        });
    }
    Ok(values)
}
