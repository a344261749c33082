//! The binary form of values, as in the protocol and in `COPY ... BINARY`.

use crate::calendar::{self, DAY_US};
use crate::error::{Error, Result};
use crate::interval::Interval;
use crate::jsonb::Jsonb;
use crate::network::{self, Network};
use crate::numeric::Numeric;
use crate::reader::Reader;
use crate::search::{query, vector};
use crate::text::{self, NAME_BYTES_MAX, utf8};
use crate::timetz::TimeTz;
use crate::types::Type;
use crate::value::Value;
use crate::{array, bits, code, json, jsonpath, tid};

const JSONB_VERSION: u8 = 1;

/// Parses the binary form. Too few bytes are the error 08P01, and too many are 22P03. An enum is returned as its label.
pub fn from_binary(ty: Type, bytes: &[u8]) -> Result<Value> {
    let reader = &mut Reader(bytes);
    let value = match ty {
        Type::BOOL => Value::Bool(reader.byte()? != 0),
        Type::INT2 => Value::Int(i16::from_be_bytes(reader.array()?).into()),
        Type::INT4 => Value::Int(reader.i32()?.into()),
        Type::INT8 => Value::Int(reader.i64()?),
        Type::INET | Type::CIDR => network::read_binary(ty, reader)?,
        _ if ty == Type::OID || ty.is_oid_alias() => {
            Value::Int(u32::from_be_bytes(reader.array()?).into())
        }
        Type::FLOAT4 => Value::Float(f32::from_be_bytes(reader.array()?).into()),
        Type::FLOAT8 => Value::Float(f64::from_be_bytes(reader.array()?)),
        Type::NUMERIC => Value::Numeric(Numeric::read_binary(reader)?),
        Type::NAME if bytes.len() > NAME_BYTES_MAX => {
            return Err(Error::new(code::NAME_TOO_LONG, "identifier too long"));
        }
        Type::TEXT
        | Type::VARCHAR
        | Type::BPCHAR
        | Type::NAME
        | Type::UNKNOWN
        | Type::CITEXT
        | Type::REFCURSOR
        | Type::NODE_TREE
        | Type::ACLITEM => Value::text(utf8(reader.rest())?),
        Type::CHAR => text::char_value(reader.byte()?),
        Type::BYTEA => Value::bytes(reader.rest()),
        Type::UUID => Value::Uuid(reader.array()?),
        Type::DATE => date(reader.i32()?.into())?,
        Type::TIME => time(reader.i64()?)?,
        Type::TIMESTAMP | Type::TIMESTAMPTZ => timestamp(reader.i64()?)?,
        Type::INTERVAL => {
            let (micros, days, months) = (reader.i64()?, reader.i32()?, reader.i32()?);
            Value::Interval(Interval {
                months,
                days,
                micros,
            })
        }
        Type::JSON => {
            let text = utf8(reader.rest())?;
            json::validate(text).map(|()| Value::text(text))?
        }
        Type::JSONB | Type::JSONPATH => match reader.byte()? {
            JSONB_VERSION if ty == Type::JSONPATH => {
                Value::Text(jsonpath::normalized(utf8(reader.rest())?)?)
            }
            JSONB_VERSION => Value::Jsonb(Jsonb::parse(utf8(reader.rest())?)?),
            other => {
                return Err(Error::internal(format!(
                    "unsupported {ty} version number {other}"
                )));
            }
        },
        Type::TID => tid::resolve(reader.array()?)?,
        Type::VOID => Value::void(),
        Type::TSVECTOR => Value::Bytes(vector::read_binary(reader)?),
        Type::TSQUERY => {
            query::walk(reader.rest(), &mut |_, _| {}).map(|()| Value::bytes(bytes))?
        }
        Type::BIT | Type::VARBIT => bits::read_binary(reader)?,
        Type::TIMETZ => TimeTz::read_binary(reader)?,
        _ if ty.is_enum() => Value::text(utf8(reader.rest())?),
        // Only the catalog knows its fields.
        _ if ty.is_composite() => Value::bytes(reader.rest()),
        _ => array::read_binary(array::element_type(ty)?, reader)?,
    };
    if !reader.0.is_empty() {
        return Err(Error::new(
            code::INVALID_BINARY_REPRESENTATION,
            "incorrect binary data format",
        ));
    }
    Ok(value)
}

pub(crate) fn date(days: i64) -> Result<Value> {
    match i32::try_from(days) {
        Ok(infinite @ (i32::MIN | i32::MAX)) => Ok(Value::Date(infinite)),
        _ => calendar::check_date(days).map(Value::Date),
    }
}

pub(crate) fn time(micros: i64) -> Result<Value> {
    match micros {
        0..=DAY_US => Ok(Value::Time(micros)),
        _ => Err(Error::new(
            code::DATETIME_FIELD_OVERFLOW,
            "time out of range",
        )),
    }
}

pub(crate) fn timestamp(micros: i64) -> Result<Value> {
    if !calendar::is_infinite(micros) {
        calendar::check_timestamp(micros.into())?;
    }
    Ok(Value::Timestamp(micros))
}

/// Appends the binary form of a value, without its length. Null has none.
pub fn write_binary(ty: Type, value: &Value, out: &mut Vec<u8>) {
    match value {
        Value::Null => {}
        Value::Bool(value) => out.push((*value).into()),
        Value::Int(value) if ty == Type::INT2 => out.extend((*value as i16).to_be_bytes()),
        Value::Int(value) if matches!(ty, Type::INT4 | Type::OID) || ty.is_oid_alias() => {
            out.extend((*value as i32).to_be_bytes());
        }
        Value::Int(value) | Value::Time(value) | Value::Timestamp(value) => {
            out.extend(value.to_be_bytes());
        }
        Value::Float(value) if ty == Type::FLOAT4 => out.extend((*value as f32).to_be_bytes()),
        Value::Float(value) => out.extend(value.to_be_bytes()),
        Value::Numeric(number) => number.write_binary(out),
        Value::Text(text) if ty == Type::CHAR => out.push(text::char_byte(text)),
        Value::Text(text) if matches!(ty, Type::BIT | Type::VARBIT) => {
            bits::write_binary(text, out)
        }
        Value::Text(text) if ty == Type::JSONPATH => {
            out.push(JSONB_VERSION);
            out.extend_from_slice(text.as_bytes());
        }
        Value::Text(text) => out.extend_from_slice(text.as_bytes()),
        Value::Bytes(key) if ty == Type::TID => out.extend(tid::handle(key)),
        Value::Bytes(bytes) if ty == Type::TIMETZ => TimeTz::of(bytes).write_binary(out),
        Value::Bytes(bytes) if ty == Type::TSVECTOR => vector::write_binary(bytes, out),
        Value::Bytes(bytes) if ty != Type::BYTEA && ty != Type::TSQUERY => {
            Network::of(bytes).write_binary(ty, out)
        }
        Value::Bytes(bytes) => out.extend_from_slice(bytes),
        Value::Uuid(bytes) => out.extend_from_slice(bytes),
        Value::Date(days) => out.extend(days.to_be_bytes()),
        Value::Interval(interval) => {
            out.extend(interval.micros.to_be_bytes());
            out.extend(interval.days.to_be_bytes());
            out.extend(interval.months.to_be_bytes());
        }
        Value::Jsonb(json) => {
            out.push(JSONB_VERSION);
            out.extend_from_slice(json.to_string().as_bytes());
        }
        Value::Array(_) => array::write_binary(ty, value, out),
        Value::Record(record) => record.write_binary(out),
    }
}

/// Appends the length of the binary form, or -1 for null, and then that form.
pub(crate) fn write_with_length(ty: Type, value: &Value, out: &mut Vec<u8>) {
    out.extend_from_slice(&(-1i32).to_be_bytes());
    if !value.is_null() {
        let start = out.len();
        write_binary(ty, value, out);
        let size = (out.len() - start) as u32;
        out[start - 4..start].copy_from_slice(&size.to_be_bytes());
    }
}
