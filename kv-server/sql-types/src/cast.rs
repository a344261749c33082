//! Which casts exist and what they do, as in PostgreSQL's `pg_cast`.

use crate::calendar::{self, DAY_US};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::fit::{check_int, int_out_of_range};
use crate::interval::Interval;
use crate::jsonb::Jsonb;
use crate::network::Network;
use crate::numeric::Numeric;
use crate::size::metered;
use crate::text::{self, from_text, printed};
use crate::timetz::TimeTz;
use crate::types::{Category, Type};
use crate::value::Value;
use crate::{array, bits, code, float};

/// Where a cast is applied. Each place allows the casts of the places before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Coercion {
    /// In any expression.
    Implicit,
    /// When a value is stored in a column.
    Assignment,
    /// By `CAST` or `::`.
    Explicit,
}

/// A conversion between two types. It applies no modifier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cast {
    /// The type of the argument.
    pub from: Type,
    /// The type of the result.
    pub to: Type,
}

/// Returns the cast between two types, if `coercion` allows it.
pub fn find(from: Type, to: Type, coercion: Coercion) -> Option<Cast> {
    (weakest(from, to)? <= coercion).then_some(Cast { from, to })
}

/// Returns the place of a number type in the chain of implicit casts.
fn number_rank(ty: Type) -> Option<usize> {
    let chain = [
        Type::INT2,
        Type::INT4,
        Type::INT8,
        Type::NUMERIC,
        Type::FLOAT4,
        Type::FLOAT8,
    ];
    chain.iter().position(|link| *link == ty)
}

/// Returns the weakest coercion that allows a cast.
fn weakest(from: Type, to: Type) -> Option<Coercion> {
    if let (Some(from), Some(to)) = (number_rank(from), number_rank(to)) {
        return Some(if from <= to {
            Coercion::Implicit
        } else {
            Coercion::Assignment
        });
    }
    if to.is_vector() && from != to && from.element().is_some() {
        return None;
    }
    if let (Some(from), Some(to)) = (from.element(), to.element()) {
        return weakest(from, to);
    }
    Some(match (from, to) {
        _ if from == to => Coercion::Implicit,
        (Type::RECORD, other) | (other, Type::RECORD) if other.is_composite() => Coercion::Implicit,
        (Type::CIDR, Type::INET)
        | (Type::TEXT | Type::VARCHAR, Type::REGCLASS)
        | (Type::NODE_TREE, Type::TEXT)
        | (Type::CITEXT, Type::TEXT | Type::VARCHAR)
        | (Type::REGOPER, Type::REGOPERATOR)
        | (Type::REGOPERATOR, Type::REGOPER)
        | (Type::REGPROC, Type::REGPROCEDURE)
        | (Type::REGPROCEDURE, Type::REGPROC) => Coercion::Implicit,
        (Type::INT2 | Type::INT4 | Type::INT8 | Type::OID, _) if to.is_oid_alias() => {
            Coercion::Implicit
        }
        (_, Type::OID) if from.is_oid_alias() => Coercion::Implicit,
        (_, Type::INT4 | Type::INT8) if from.is_oid_alias() => Coercion::Assignment,
        (Type::INET, Type::CIDR)
        | (Type::TIMESTAMPTZ, Type::TIMETZ)
        | (Type::TIMETZ, Type::TIME) => Coercion::Assignment,
        (Type::TIME, Type::TIMETZ) | (Type::BIT, Type::VARBIT) | (Type::VARBIT, Type::BIT) => {
            Coercion::Implicit
        }
        (Type::INT4 | Type::INT8, Type::BIT) | (Type::BIT, Type::INT4 | Type::INT8) => {
            Coercion::Explicit
        }
        (Type::UNKNOWN, _)
        | (Type::INT2 | Type::INT4 | Type::INT8, Type::OID)
        | (
            Type::TEXT | Type::VARCHAR | Type::BPCHAR,
            Type::TEXT | Type::VARCHAR | Type::BPCHAR | Type::NAME,
        )
        | (Type::NAME | Type::CHAR, Type::TEXT)
        | (Type::DATE, Type::TIMESTAMP)
        | (Type::DATE | Type::TIMESTAMP, Type::TIMESTAMPTZ)
        | (Type::TIME, Type::INTERVAL) => Coercion::Implicit,
        (Type::OID, Type::INT4 | Type::INT8)
        | (Type::TEXT | Type::VARCHAR | Type::BPCHAR, Type::CHAR)
        | (Type::TIMESTAMP | Type::TIMESTAMPTZ, Type::DATE | Type::TIME | Type::TIMESTAMP)
        | (Type::INTERVAL, Type::TIME)
        | (Type::JSON, Type::JSONB)
        | (Type::JSONB, Type::JSON) => Coercion::Assignment,
        (Type::INT4, Type::BOOL | Type::CHAR)
        | (Type::BOOL | Type::CHAR, Type::INT4)
        | (Type::JSONB, Type::BOOL) => Coercion::Explicit,
        (Type::JSONB, _) if number_rank(to).is_some() => Coercion::Explicit,
        _ if to.category() == Category::String => Coercion::Assignment,
        _ if from.category() == Category::String => Coercion::Explicit,
        _ => return None,
    })
}

impl Cast {
    /// Returns the cast of the elements, or this cast if it is not between arrays.
    fn of_elements(self) -> Self {
        self.from
            .element()
            .zip(self.to.element())
            .map_or(self, |(from, to)| Self { from, to })
    }

    /// Whether a vector becomes an array, which must then note its lower bound.
    fn starts_at_zero(self) -> bool {
        self.from.is_vector() && !self.to.is_vector()
    }

    /// Returns whether every [`Value`] stays as it is.
    pub fn is_noop(&self) -> bool {
        if self.starts_at_zero() {
            return false;
        }
        let Self { from, to } = self.of_elements();
        from == to
            || (to == Type::RECORD && from.is_composite())
            || (is_oid(from) && (is_oid(to) || to == Type::INT8))
            || matches!(
                (from, to),
                (Type::INT2, Type::INT4)
                    | (Type::INT2 | Type::INT4 | Type::OID, Type::INT8)
                    | (Type::FLOAT4, Type::FLOAT8)
                    | (Type::BIT, Type::VARBIT)
                    | (Type::VARBIT, Type::BIT)
                    | (Type::CIDR, Type::INET)
                    | (
                        Type::TEXT | Type::VARCHAR | Type::NAME | Type::UNKNOWN,
                        Type::TEXT | Type::VARCHAR | Type::BPCHAR
                    )
            )
    }

    /// Returns whether the result is independent of the time and of the time zone.
    pub fn is_immutable(&self) -> bool {
        let Self { from, to } = self.of_elements();
        let has_date = |ty: Type| ty.element().unwrap_or(ty).category() == Category::DateTime;
        match (from, to) {
            _ if from == to => true,
            _ if from.is_composite() || to.is_composite() => false,
            _ if (from.is_named() || to.is_named()) && from.category() != to.category() => false,
            (Type::TIMESTAMPTZ, _) | (_, Type::TIMESTAMPTZ | Type::TIMETZ) => false,
            (Type::TIME | Type::INTERVAL, Type::TIME | Type::INTERVAL) => true,
            _ => has_date(from) == has_date(to) && !self.has_stable_text_form(),
        }
    }

    /// Whether it converts an interval or an array to or from text. PostgreSQL does not count that as immutable.
    fn has_stable_text_form(&self) -> bool {
        let Self { from, to } = self.of_elements();
        let is_stable = |ty: Type| ty == Type::INTERVAL || ty.element().is_some();
        is_stable(from) != is_stable(to)
    }

    /// Converts a value. Null stays null.
    pub fn apply(&self, value: Value, cx: &Context) -> Result<Value> {
        if value.is_null() || self.is_noop() {
            return Ok(value);
        }
        metered(std::slice::from_ref(&value), || self.convert(&value, cx))
    }

    fn convert(&self, value: &Value, cx: &Context) -> Result<Value> {
        let Self { from, to } = *self;
        let is_number = to.category() == Category::Numeric;
        Ok(match (value, to) {
            (Value::Array(values), _) if to.element().is_some() => {
                let cast = self.of_elements();
                let flat = array::collect(&mut values.iter().map(|v| cast.apply(v.clone(), cx)))?;
                match flat.as_array().filter(|_| self.starts_at_zero()) {
                    Some(all) => crate::shape::bounded(all.to_vec(), &[all.len()], &[0])?,
                    None => crate::shape::like(flat, value)?,
                }
            }
            (Value::Record(record), _) if to.is_composite() => {
                crate::composite::from_record(to, record, cx)?
            }
            (Value::Text(text), Type::INT4) if from == Type::CHAR => {
                Value::Int((text::char_byte(text) as i8).into())
            }
            (Value::Text(text), Type::TEXT | Type::VARCHAR | Type::NAME | Type::CITEXT)
                if from == Type::BPCHAR =>
            {
                from_text(to, text.trim_end_matches(' '), cx)?
            }
            (Value::Text(text), Type::INT4 | Type::INT8) if from == Type::BIT => {
                bits::to_int(text, to)?
            }
            (Value::Int(value), Type::BIT) => bits::from_int(*value, 1)?,
            (Value::Bytes(bytes), Type::TIME) => Value::Time(TimeTz::of(bytes).micros),
            (Value::Time(micros), Type::TIMETZ) => {
                TimeTz::in_zone(*micros, None, &cx.time_zone, cx)?.value()
            }
            (Value::Timestamp(at), Type::TIMETZ) if calendar::is_infinite(*at) => Value::Null,
            (Value::Timestamp(at), Type::TIMETZ) => TimeTz::at(*at, &cx.time_zone).value(),
            (Value::Text(text), _) => from_text(to, text, cx)?,
            (Value::Bool(value), Type::INT4) => Value::Int((*value).into()),
            (Value::Bool(value), Type::TEXT | Type::CITEXT | Type::VARCHAR | Type::BPCHAR) => {
                Value::text(if *value { "true" } else { "false" })
            }
            (Value::Int(value), Type::BOOL) => Value::Bool(*value != 0),
            (Value::Int(value), Type::CHAR) => {
                text::char_value(i8::try_from(*value).map_err(|_| int_out_of_range(to))? as u8)
            }
            (Value::Int(value), _) if to.is_oid_alias() => from_int(from, *value, Type::OID)?,
            (Value::Int(value), _) if is_number => from_int(from, *value, to)?,
            (Value::Bytes(bytes), Type::CIDR) => Network::of(bytes).network(),
            (Value::Bytes(bytes), _) if from == Type::INET => {
                Value::text(&Network::of(bytes).format(true))
            }
            (Value::Float(value), _) if is_number => from_float(from, *value, to)?,
            (Value::Numeric(number) | Value::Jsonb(Jsonb::Number(number)), _) if is_number => {
                from_numeric(number, to)?
            }
            (Value::Jsonb(Jsonb::Bool(value)), Type::BOOL) => Value::Bool(*value),
            (Value::Jsonb(json), _) if is_number || to == Type::BOOL => {
                let kind = json.type_name().replace("number", "numeric");
                let message = format!("cannot cast jsonb {kind} to type {to}");
                return Err(Error::new(code::INVALID_PARAMETER_VALUE, message));
            }
            (Value::Date(date), Type::TIMESTAMP | Type::TIMESTAMPTZ) => {
                from_local(calendar::date_to_timestamp(*date)?, to, cx)?
            }
            (Value::Timestamp(micros), _) if to.category() == Category::DateTime => {
                let is_local = from == Type::TIMESTAMP;
                from_local(
                    if is_local {
                        *micros
                    } else {
                        cx.time_zone.to_local(*micros)?
                    },
                    to,
                    cx,
                )?
            }
            (Value::Time(micros), Type::INTERVAL) => Value::Interval(Interval {
                micros: *micros,
                ..Interval::default()
            }),
            (Value::Interval(interval), Type::TIME) => {
                Value::Time(interval.micros.rem_euclid(DAY_US))
            }
            _ => from_text(to, &printed(from, value, cx)?, cx)?,
        })
    }
}

fn is_oid(ty: Type) -> bool {
    ty == Type::OID || ty.is_oid_alias()
}

fn from_local(micros: i64, to: Type, cx: &Context) -> Result<Value> {
    Ok(match to {
        Type::DATE => Value::Date(calendar::timestamp_to_date(micros)),
        Type::TIME if calendar::is_infinite(micros) => Value::Null,
        Type::TIME => Value::Time(micros.rem_euclid(DAY_US)),
        Type::TIMESTAMPTZ => Value::Timestamp(cx.time_zone.to_utc(micros)?),
        _ => Value::Timestamp(micros),
    })
}

fn from_int(from: Type, value: i64, to: Type) -> Result<Value> {
    Ok(match to {
        Type::FLOAT4 => Value::Float((value as f32).into()),
        Type::FLOAT8 => Value::Float(value as f64),
        Type::NUMERIC => Value::Numeric(value.into()),
        Type::OID if from != Type::INT8 => Value::Int((value as u32).into()),
        Type::INT4 if from == Type::OID => Value::Int((value as i32).into()),
        _ => check_int(to, value)?,
    })
}

fn from_float(from: Type, value: f64, to: Type) -> Result<Value> {
    match to {
        Type::NUMERIC if from == Type::FLOAT4 => {
            Ok(Value::Numeric(Numeric::from_f32(value as f32)))
        }
        Type::NUMERIC => Ok(Value::Numeric(Numeric::from_f64(value))),
        Type::FLOAT4 => {
            let narrow = f64::from(value as f32);
            let message = match narrow {
                _ if narrow.is_infinite() && value.is_finite() => "value out of range: overflow",
                0.0 if value != 0.0 => "value out of range: underflow",
                _ => return Ok(Value::Float(narrow)),
            };
            Err(Error::new(code::NUMERIC_VALUE_OUT_OF_RANGE, message))
        }
        _ => match i64::try_from(value.round_ties_even() as i128) {
            Ok(integer) if !value.is_nan() => check_int(to, integer),
            _ => Err(int_out_of_range(to)),
        },
    }
}

fn from_numeric(number: &Numeric, to: Type) -> Result<Value> {
    match to {
        Type::NUMERIC => Ok(Value::Numeric(number.clone())),
        Type::FLOAT8 if matches!(number.as_small(), Some((_, ..=18))) => {
            Ok(Value::Float(number.to_f64()))
        }
        Type::FLOAT4 | Type::FLOAT8 => float::parse(to, &number.to_string()).map(Value::Float),
        _ if number.is_finite() => {
            check_int(to, number.to_i64().ok_or_else(|| int_out_of_range(to))?)
        }
        _ => {
            let what = if number.is_nan() { "NaN" } else { "infinity" };
            Err(Error::new(
                code::FEATURE_NOT_SUPPORTED,
                format!("cannot convert {what} to {to}"),
            ))
        }
    }
}

/// Chooses the type of a `construct` such as `CASE` or `UNION` (section 10.5 of PostgreSQL's
/// manual). Fails with 42804 or 42846.
pub fn common_type(construct: &str, types: &[Type]) -> Result<Type> {
    let converts = |from, to| weakest(from, to) == Some(Coercion::Implicit);
    let mut known = types.iter().copied().filter(|ty| *ty != Type::UNKNOWN);
    let mut common = known.next().unwrap_or(Type::TEXT);
    for ty in known {
        if ty.category() != common.category() {
            let message = format!("{construct} types {common} and {ty} cannot be matched");
            return Err(Error::new(code::DATATYPE_MISMATCH, message));
        }
        if !common.is_preferred() && converts(common, ty) && !converts(ty, common) {
            common = ty;
        }
    }
    types
        .iter()
        .find(|ty| !converts(**ty, common))
        .map_or(Ok(common), |ty| {
            let message = format!("{construct} could not convert type {ty} to {common}");
            Err(Error::new(code::CANNOT_COERCE, message))
        })
}
