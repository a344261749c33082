//! Values. A value does not know its exact type: the plan that computes it does.

use std::cmp::Ordering;
use std::mem::discriminant;
use std::sync::Arc;

use crate::case::folded;
use crate::interval::Interval;
use crate::jsonb::Jsonb;
use crate::numeric::Numeric;
use crate::record::Record;
use crate::search::query::sort_key;
use crate::shape::{self, Array};
use crate::types::Type;

/// An SQL value. A clone copies no content. For SQL's equality use [`compare`], not `==`.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Value {
    /// The null of any type.
    #[default]
    Null,
    /// `boolean`.
    Bool(bool),
    /// `smallint`, `integer`, `bigint`, `oid` and its aliases, and the rank of the label of an enum.
    Int(i64),
    /// `double precision`, and `real` widened exactly.
    Float(f64),
    /// `numeric`.
    Numeric(Numeric),
    /// The string types, bit strings, `jsonpath`, `json`, `unknown`, and `void` (empty). `character(n)` keeps its padding.
    Text(Arc<str>),
    /// `bytea`, `inet`, `cidr`, `timetz`, `tid`, `tsvector` and `tsquery`.
    Bytes(Arc<[u8]>),
    /// `uuid`.
    Uuid([u8; 16]),
    /// Days since 2000-01-01. `i32::MIN` and `i32::MAX` are the infinities.
    Date(i32),
    /// Microseconds since midnight, up to 24:00:00.
    Time(i64),
    /// Microseconds since 2000-01-01, in UTC for `timestamptz`. `i64::MIN` and `i64::MAX` are the
    /// infinities.
    Timestamp(i64),
    /// `interval`.
    Interval(Interval),
    /// `jsonb`.
    Jsonb(Jsonb),
    /// Any array type.
    Array(Array),
    /// `record`.
    Record(Arc<Record>),
}

const _: () = assert!(size_of::<Value>() <= 32);

impl Value {
    /// Creates a value of a string type.
    pub fn text(text: &str) -> Self {
        Self::Text(text.into())
    }

    /// Creates a `bytea`.
    pub fn bytes(bytes: &[u8]) -> Self {
        Self::Bytes(bytes.into())
    }

    /// Returns the value of the type `void`.
    pub fn void() -> Self {
        Self::text("")
    }

    /// Returns whether this is null.
    pub fn is_null(&self) -> bool {
        matches!(self, Self::Null)
    }

    /// Returns the content of a `Bool`.
    pub fn as_bool(&self) -> Option<bool> {
        if let Self::Bool(value) = self {
            Some(*value)
        } else {
            None
        }
    }

    /// Returns the content of an `Int`.
    pub fn as_int(&self) -> Option<i64> {
        if let Self::Int(value) = self {
            Some(*value)
        } else {
            None
        }
    }

    /// Returns the content of a `Float`.
    pub fn as_float(&self) -> Option<f64> {
        if let Self::Float(value) = self {
            Some(*value)
        } else {
            None
        }
    }

    /// Returns the content of a `Text`.
    pub fn as_str(&self) -> Option<&str> {
        if let Self::Text(value) = self {
            Some(value)
        } else {
            None
        }
    }

    /// Returns the content of a `Bytes`.
    pub fn as_bytes(&self) -> Option<&[u8]> {
        if let Self::Bytes(value) = self {
            Some(value)
        } else {
            None
        }
    }

    /// Returns the elements of an `Array`, of all its dimensions.
    pub fn as_array(&self) -> Option<&[Value]> {
        if let Self::Array(value) = self {
            Some(value)
        } else {
            None
        }
    }

    /// Estimates the bytes of memory that the value takes, shared content included.
    pub fn memory_size(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Numeric(number) => number.heap_size(),
                Self::Text(text) => text.len(),
                Self::Bytes(bytes) => bytes.len(),
                Self::Jsonb(json) => json.heap_size(),
                Self::Array(array) => {
                    array.dimensions_size() + array.iter().map(Self::memory_size).sum::<usize>()
                }
                Self::Record(record) => record.values.iter().map(Self::memory_size).sum(),
                _ => 0,
            }
    }
}

/// Compares two values of the type `ty` as `ORDER BY` does: null equals null and sorts last.
pub fn compare(ty: Type, a: &Value, b: &Value) -> Ordering {
    match (a, b) {
        (Value::Int(a), Value::Int(b))
        | (Value::Time(a), Value::Time(b))
        | (Value::Timestamp(a), Value::Timestamp(b)) => a.cmp(b),
        (Value::Text(a), Value::Text(b)) if ty == Type::BPCHAR => {
            a.trim_end_matches(' ').cmp(b.trim_end_matches(' '))
        }
        (Value::Text(a), Value::Text(b)) if ty == Type::CITEXT => folded(a).cmp(&folded(b)),
        (Value::Text(a), Value::Text(b)) => a.cmp(b),
        (Value::Bool(a), Value::Bool(b)) => a.cmp(b),
        (Value::Float(a), Value::Float(b)) => a
            .partial_cmp(b)
            .unwrap_or_else(|| a.is_nan().cmp(&b.is_nan())),
        (Value::Numeric(a), Value::Numeric(b)) => a.cmp(b),
        (Value::Bytes(a), Value::Bytes(b)) if ty == Type::TSQUERY => sort_key(a).cmp(&sort_key(b)),
        (Value::Bytes(a), Value::Bytes(b)) => a.cmp(b),
        (Value::Uuid(a), Value::Uuid(b)) => a.cmp(b),
        (Value::Date(a), Value::Date(b)) => a.cmp(b),
        (Value::Interval(a), Value::Interval(b)) => a.span().cmp(&b.span()),
        (Value::Jsonb(a), Value::Jsonb(b)) => a.cmp(b),
        (Value::Array(x), Value::Array(y)) => {
            let element = ty.element().unwrap_or(ty);
            let mut orders = (x.iter().zip(y.iter())).map(|(a, b)| compare(element, a, b));
            let order = orders.find(|order| order.is_ne());
            match order.unwrap_or_else(|| x.len().cmp(&y.len())) {
                Ordering::Equal if x.is_shaped() || y.is_shaped() => {
                    shape::compare_dimensions(a, b)
                }
                order => order,
            }
        }
        (Value::Record(a), Value::Record(b)) => {
            let order =
                |((ty, a), b): ((Type, &Value), &Value)| match discriminant(a) == discriminant(b) {
                    true => compare(ty, a, b),
                    false => a.is_null().cmp(&b.is_null()).then(Ordering::Less),
                };
            let mut orders = a.fields().zip(&b.values).map(order);
            orders
                .find(|order| order.is_ne())
                .unwrap_or_else(|| a.values.len().cmp(&b.values.len()))
        }
        _ => {
            debug_assert!(
                a.is_null() || b.is_null(),
                "{a:?} and {b:?} have different types"
            );
            a.is_null().cmp(&b.is_null())
        }
    }
}
