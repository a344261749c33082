//! Stored rows. A column is read without its neighbors, and without knowing their types.
//! `docs/internals/format.md` describes the bytes.

use crate::binary;
use crate::budget;
use crate::error::{Error, Result};
use crate::numeric::Numeric;
use crate::record::Record;
use crate::search::vector;
use crate::shape;
use crate::types::Type;
use crate::value::Value;

/// The upper half of the first byte. The lower half is the width of the words that follow.
const VERSION: u8 = 1;
/// Precedes the lengths of an array of several dimensions, and then the row of its elements. No row begins with it.
const NESTED: u8 = 0x20;
const SMALL_NUMERIC: u8 = 0;
const ANY_NUMERIC: u8 = 1;

/// Appends a row. There must be one type for each value.
pub fn write(types: &[Type], values: &[Value], out: &mut Vec<u8>) {
    assert_eq!(
        types.len(),
        values.len(),
        "a row has one type for each value"
    );
    write_columns(&|position| types[position], values, out);
}

/// Like [`write()`], with the type of each position.
pub fn write_columns(type_at: &dyn Fn(usize) -> Type, values: &[Value], out: &mut Vec<u8>) {
    let (start, mut few, mut many) = (out.len(), [0; 24], Vec::new());
    let words = few.get_mut(..=values.len()).unwrap_or_else(|| {
        many = vec![0; values.len() + 1];
        &mut many
    });
    words[0] = values.len() as u64;
    for (position, value) in values.iter().enumerate() {
        write_value(type_at(position), value, out);
        words[position + 1] = ((out.len() - start) as u64) << 1 | u64::from(value.is_null());
    }
    insert_header(words, start, out);
}

/// Puts the header in front of the data, which begins at `start`.
fn insert_header(words: &[u64], start: usize, out: &mut Vec<u8>) {
    let width = words.iter().fold(1, |all, word| all | word).ilog2() as usize / 8 + 1;
    let header_length = 1 + words.len() * width;
    out.push(VERSION << 4 | width as u8);
    for word in words {
        match width {
            1 => out.push(*word as u8),
            _ => out.extend_from_slice(&word.to_be_bytes()[8 - width..]),
        }
    }
    out[start..].rotate_right(header_length);
}

fn write_value(ty: Type, value: &Value, out: &mut Vec<u8>) {
    match value {
        Value::Int(value) => write_int(*value, out),
        Value::Float(value) => out.extend_from_slice(&value.to_be_bytes()),
        Value::Text(text) => out.extend_from_slice(text.as_bytes()),
        Value::Numeric(number) => match number.as_small() {
            Some((coefficient, scale @ ..256)) => {
                out.extend_from_slice(&[SMALL_NUMERIC, scale as u8]);
                write_int(coefficient, out);
            }
            _ => {
                out.push(ANY_NUMERIC);
                number.write_binary(out);
            }
        },
        Value::Bytes(bytes) if matches!(ty, Type::TID | Type::TSVECTOR) => {
            out.extend_from_slice(bytes)
        }
        Value::Array(values) => {
            if values.is_shaped() {
                out.push(NESTED);
                shape::write_dimensions(value, out);
            }
            write_columns(&|_| ty.element().unwrap_or(ty), values, out);
        }
        Value::Record(record) => write_record(record, out),
        _ => binary::write_binary(ty, value, out),
    }
}

/// A record is a row with the name, the type and the value of each field, so that readers need no catalog.
#[inline(never)]
fn write_record(record: &Record, out: &mut Vec<u8>) {
    let mut parts = Vec::with_capacity(3 * record.values.len());
    for ((name, ty), value) in record.shape.iter().zip(&record.values) {
        parts.extend([Value::text(name), Value::Int(ty.0.into()), value.clone()]);
    }
    write_columns(
        &|at| [Type::TEXT, Type::OID, record.shape[at / 3].1][at % 3],
        &parts,
        out,
    );
}

#[inline(never)]
fn read_record(bytes: &[u8]) -> Option<Value> {
    let (row, mut shape, mut values) = (Row::parse(bytes)?, Vec::new(), Vec::new());
    for at in (0..row.len()).step_by(3) {
        let ty = Type::from_oid(read_int(row.bytes(at + 1)?)?.try_into().ok()?)?;
        shape.push((str::from_utf8(row.bytes(at)?).ok()?.to_owned(), ty));
        values.push(row.column(at + 2, ty)?);
    }
    Some(crate::composite::record(shape.into(), values))
}

/// Appends the fewest bytes of two's complement that keep the sign.
fn write_int(value: i64, out: &mut Vec<u8>) {
    let spare_bits = (value ^ (value >> 63)).leading_zeros() as usize - 1;
    out.extend_from_slice(&value.to_be_bytes()[spare_bits / 8..]);
}

/// Reads the stored bytes of an integer, a date or a timestamp.
#[inline]
pub fn read_int(bytes: &[u8]) -> Option<i64> {
    Some(match *bytes {
        [a] => (a as i8).into(),
        [a, b] => i16::from_be_bytes([a, b]).into(),
        [a, b, c] => (i32::from_be_bytes([a, b, c, 0]) >> 8).into(),
        [a, b, c, d] => i32::from_be_bytes([a, b, c, d]).into(),
        [a, b, c, d, ..] if bytes.len() <= 8 => {
            let high = i64::from(i32::from_be_bytes([a, b, c, d])) << (8 * (bytes.len() - 4));
            high | i64::from(u32::from_be_bytes(*bytes.last_chunk()?))
        }
        _ => return None,
    })
}

/// The bytes of the coefficient and the scale of a stored number, if it has the short form.
#[inline]
pub fn split_small_numeric(bytes: &[u8]) -> Option<(&[u8], u16)> {
    match bytes {
        [SMALL_NUMERIC, scale, rest @ ..] => Some((rest, (*scale).into())),
        _ => None,
    }
}

/// One of a list of words.
#[inline(always)]
fn read_word(words: &[u8], width: usize, at: usize) -> Option<usize> {
    Some(match width {
        1 => (*words.get(at)?).into(),
        2 => u16::from_be_bytes(*words.as_chunks().0.get(at)?).into(),
        _ => read_wide_word(words, width, at)?,
    })
}

fn read_wide_word(words: &[u8], width: usize, at: usize) -> Option<usize> {
    let bytes = words.chunks_exact(width).nth(at)?;
    Some(
        bytes
            .iter()
            .fold(0, |sum, byte| sum << 8 | usize::from(*byte)),
    )
}

fn read_value(ty: Type, bytes: &[u8]) -> Option<Value> {
    Some(match ty {
        Type::INT2 | Type::INT4 | Type::INT8 | Type::OID => Value::Int(read_int(bytes)?),
        Type::FLOAT4 | Type::FLOAT8 => Value::Float(f64::from_be_bytes(bytes.try_into().ok()?)),
        Type::TEXT
        | Type::VARCHAR
        | Type::REFCURSOR
        | Type::BPCHAR
        | Type::CHAR
        | Type::JSON
        | Type::BIT
        | Type::VARBIT
        | Type::JSONPATH
        | Type::ANY_ARRAY
        | Type::CITEXT => Value::text(str::from_utf8(bytes).ok()?),
        Type::NUMERIC => match bytes {
            [SMALL_NUMERIC, scale, rest @ ..] => Value::Numeric(Numeric::from_scaled(
                read_int(rest)?.into(),
                (*scale).into(),
            )),
            [ANY_NUMERIC, rest @ ..] => binary::from_binary(ty, rest).ok()?,
            _ => return None,
        },
        Type::TID => Value::bytes(bytes),
        Type::TSVECTOR => vector::is_valid(bytes).then(|| Value::bytes(bytes))?,
        _ if ty.is_named() => Value::Int(read_int(bytes)?),
        _ if ty.is_composite() => read_record(bytes)?,
        _ => match ty.element() {
            Some(element) => {
                let (mut bytes, mut lengths) = (bytes, Vec::new());
                if let [NESTED, rest @ ..] = bytes {
                    bytes = rest;
                    lengths = shape::read_dimensions(&mut || bytes.split_off_first().copied())?;
                }
                let row = Row::parse(bytes)?;
                let _frame = budget::frame();
                let read = |at| {
                    let value = row.column(at, element)?;
                    budget::allocate(3 * size_of::<Value>() + value.owned_size())
                        .ok()
                        .map(|()| value)
                };
                shape::restored((0..row.len()).map(read).collect::<Option<_>>()?, &lengths)?
            }
            None => binary::from_binary(ty, bytes).ok()?,
        },
    })
}

/// A view of a stored row.
#[derive(Clone, Copy, Debug)]
pub struct Row<'a> {
    width: usize,
    /// One word for each column: twice its end in `data`, plus 1 if it is null.
    ends: &'a [u8],
    data: &'a [u8],
}

impl<'a> Row<'a> {
    /// Checks the header. Damaged bytes and unknown versions are the error XX001.
    #[inline(always)]
    pub fn new(bytes: &'a [u8]) -> Result<Self> {
        Self::parse(bytes).ok_or_else(|| Error::corrupt("a stored row has an invalid header"))
    }

    #[inline(always)]
    fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (first, rest) = bytes.split_first()?;
        let (VERSION, width @ 1..=8) = (first >> 4, usize::from(first & 15)) else {
            return None;
        };
        let count = read_word(rest, width, 0)?;
        let (ends, data) = rest[width..].split_at_checked(count.checked_mul(width)?)?;
        let length = read_word(rest, width, count)? >> 1;
        (length == data.len()).then_some(Self { width, ends, data })
    }

    /// Returns the number of columns that the row was written with.
    pub fn len(&self) -> usize {
        self.ends.len() / self.width
    }

    /// Returns whether the row has no columns.
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Reads a column. One that the row lacks is null. Damaged bytes are the error XX001.
    pub fn get(&self, position: usize, ty: Type) -> Result<Value> {
        self.column(position, ty).ok_or_else(|| {
            if let Err(error) = budget::take_failure() {
                return error;
            }
            Error::corrupt(format!(
                "column {} of a stored row is not a valid {ty}",
                position + 1
            ))
        })
    }

    /// Returns the stored bytes of a column; `None` if it is null, missing or damaged.
    pub fn bytes(&self, position: usize) -> Option<&'a [u8]> {
        self.field(position)?
    }

    /// Appends a copy in which all columns but the given ones are null. Returns `None` if the row is damaged.
    pub fn write_only(&self, positions: &[usize], out: &mut Vec<u8>) -> Option<()> {
        let (start, mut words) = (out.len(), vec![self.len() as u64]);
        for position in 0..self.len() {
            let bytes = self
                .field(position)?
                .filter(|_| positions.contains(&position));
            out.extend_from_slice(bytes.unwrap_or_default());
            words.push(((out.len() - start) as u64) << 1 | u64::from(bytes.is_none()));
        }
        insert_header(&words, start, out);
        Some(())
    }

    /// `None` for damage, and `Some(None)` for null.
    #[inline(always)]
    pub fn field(&self, position: usize) -> Option<Option<&'a [u8]>> {
        let Some(end) = read_word(self.ends, self.width, position).filter(|end| end & 1 == 0)
        else {
            return Some(None);
        };
        let start = read_word(self.ends, self.width, position.wrapping_sub(1)).unwrap_or(0);
        self.data.get(start >> 1..end >> 1).map(Some)
    }

    fn column(&self, position: usize, ty: Type) -> Option<Value> {
        self.field(position)?
            .map_or(Some(Value::Null), |bytes| read_value(ty, bytes))
    }
}
