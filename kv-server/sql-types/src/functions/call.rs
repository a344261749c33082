//! How a built-in is declared, and what it gets when it is called.
//!
//! A declaration has one or more signatures, separated by `;`. A signature is
//! `names(parameters) result`, with the names of types in `pg_type`:
//!
//! - Several names are separated by spaces.
//! - `a|b` stands for one signature per alternative. All such lists of a signature advance together.
//! - `int` stands for each of the three widths. As the result it is the widest parameter.
//! - `...` after the last parameter lets it repeat.
//! - A table function has `name:type` for each named column, separated by commas.

use crate::{Context, Error, Interval, Jsonb, Numeric, Result, Type, Value, budget, code};

/// The largest value that a function returns.
const RESULT_BYTES_MAX: usize = 64 << 20;

/// What the result of a function depends on besides its arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Volatility {
    /// Nothing.
    Immutable,
    /// Settings, or the start of the transaction or statement.
    Stable,
    /// Each call may give another result.
    Volatile,
}

pub(super) type Scalar = fn(&Call<'_>) -> Result<Value>;
pub(super) type Start = fn() -> Box<dyn State>;
pub(super) type Rows = Box<dyn Iterator<Item = Result<Vec<Value>>> + Send + Sync>;

/// What an aggregate has gathered.
pub(super) trait State: Send + Sync {
    fn add(&mut self, call: &Call<'_>) -> Result<()>;
    /// Undoes an `add`, and returns whether that was possible.
    fn remove(&mut self, _call: &Call<'_>) -> Result<bool> {
        Ok(false)
    }
    fn finish(&self, call: &Call<'_>) -> Result<Value>;
    fn size(&self) -> usize {
        size_of_val(self)
    }
}

#[derive(Clone, Copy)]
pub(super) enum Body {
    Scalar(Scalar),
    Aggregate(Start),
    Table(fn(&Call<'_>) -> Result<Rows>),
}

#[derive(Clone, Copy)]
pub(super) struct Builtin {
    pub(super) signatures: &'static str,
    pub(super) body: Body,
    pub(super) is_strict: bool,
    pub(super) volatility: Volatility,
}

impl Builtin {
    /// Declares a strict and immutable built-in.
    pub(super) const fn new(signatures: &'static str, body: Body) -> Self {
        Self {
            signatures,
            body,
            is_strict: true,
            volatility: Volatility::Immutable,
        }
    }

    pub(super) const fn with_nulls(self) -> Self {
        Self {
            is_strict: false,
            ..self
        }
    }

    pub(super) const fn stable(self) -> Self {
        Self {
            volatility: Volatility::Stable,
            ..self
        }
    }

    pub(super) const fn volatile(self) -> Self {
        Self {
            volatility: Volatility::Volatile,
            ..self
        }
    }
}

pub(super) const fn scalar(signatures: &'static str, body: Scalar) -> Builtin {
    Builtin::new(signatures, Body::Scalar(body))
}

/// One call. The accessors fail with XX000 if the caller passed a value of another type.
pub(super) struct Call<'a> {
    pub(super) name: &'static str,
    pub(super) values: &'a [Value],
    pub(super) types: &'a [Type],
    pub(super) result: Type,
    pub(super) context: &'a Context,
}

macro_rules! accessors {
    ($($name:ident: $pattern:pat => $value:expr, $ty:ty;)*) => {$(
        pub(super) fn $name(&self, at: usize) -> Result<$ty> {
            match self.values.get(at) {
                Some($pattern) => Ok($value),
                _ => Err(self.mismatch()),
            }
        }
    )*};
}

impl<'a> Call<'a> {
    pub(super) fn new(
        name: &'static str,
        values: &'a [Value],
        types: &'a [Type],
        result: Type,
        context: &'a Context,
    ) -> Self {
        Self {
            name,
            values,
            types,
            result,
            context,
        }
    }

    accessors! {
        bool: Value::Bool(value) => *value, bool;
        int: Value::Int(value) => *value, i64;
        float: Value::Float(value) => *value, f64;
        numeric: Value::Numeric(value) => value, &'a Numeric;
        text: Value::Text(value) => value, &'a str;
        bytes: Value::Bytes(value) => value, &'a [u8];
        date: Value::Date(value) => *value, i32;
        micros: Value::Time(value) | Value::Timestamp(value) => *value, i64;
        interval: Value::Interval(value) => *value, Interval;
        jsonb: Value::Jsonb(value) => value, &'a Jsonb;
        array: Value::Array(value) => value, &'a [Value];
    }

    /// Whether the call follows the [legacy rules](super::legacy).
    pub(super) fn is_legacy(&self) -> bool {
        self.name.ends_with("@1")
    }

    pub(super) fn has(&self, at: usize) -> bool {
        at < self.values.len()
    }

    pub(super) fn int_or(&self, at: usize, default: i64) -> Result<i64> {
        if self.has(at) {
            self.int(at)
        } else {
            Ok(default)
        }
    }

    /// Returns a text argument, or `default` if it is absent or null.
    pub(super) fn text_or(&self, at: usize, default: &'a str) -> &'a str {
        self.values
            .get(at)
            .and_then(Value::as_str)
            .unwrap_or(default)
    }

    /// Returns the type of the elements of an array argument.
    pub(super) fn element_type(&self, at: usize) -> Result<Type> {
        self.types[at].element().ok_or_else(|| self.mismatch())
    }

    /// Returns the lower bound of a dimension of the first argument, an array. Dimensions count from 1.
    pub(super) fn first_index(&self, dimension: i64) -> i64 {
        let all = crate::shape::lower_bounds(&self.values[0]);
        let stored = usize::try_from(dimension - 1)
            .ok()
            .and_then(|at| all.get(at));
        stored.unwrap_or(&1) - i64::from(self.types[0].is_vector())
    }

    pub(super) fn mismatch(&self) -> Error {
        Error::internal(format!("{} got an argument of a wrong type", self.name))
    }
}

/// Fails if a result of this many bytes is too large, or the statement must end. Call it before the allocation.
pub(super) fn check_size(bytes: usize) -> Result<()> {
    if bytes <= RESULT_BYTES_MAX {
        budget::spend(budget::STEP)?;
        // A buffer doubles as it grows, and the value is a copy of it.
        return budget::reserve(3 * bytes);
    }
    Err(
        Error::new(code::PROGRAM_LIMIT_EXCEEDED, "requested length too large").detail(format!(
            "The result of a function can have at most {RESULT_BYTES_MAX} bytes."
        )),
    )
}

pub(super) fn append(out: &mut String, part: &str) -> Result<()> {
    check_size(out.len() + part.len())?;
    out.push_str(part);
    Ok(())
}

pub(super) fn text(text: &str) -> Result<Value> {
    check_size(text.len())?;
    Ok(Value::text(text))
}

/// Collects an array, and fails as soon as it is too large.
pub(super) fn array(elements: &mut dyn Iterator<Item = Value>) -> Result<Value> {
    let (mut all, mut size) = (Vec::new(), 0);
    for element in elements {
        size += element.memory_size();
        check_size(size)?;
        all.push(element);
    }
    Ok(Value::Array(all.into()))
}

pub(super) fn count(count: usize) -> Result<Value> {
    Ok(Value::Int(count as i64))
}

pub(super) fn invalid(message: impl Into<String>) -> Error {
    Error::new(code::INVALID_PARAMETER_VALUE, message)
}

pub(super) fn out_of_range(message: &str) -> Error {
    Error::new(code::NUMERIC_VALUE_OUT_OF_RANGE, message)
}

pub(super) fn division_by_zero() -> Error {
    Error::new(code::DIVISION_BY_ZERO, "division by zero")
}
