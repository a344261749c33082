//! Conversions between Rust's values and those of SQL, and the rows of a result.

use std::any::type_name;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_sql::{Client, Column, Notice, Severity};
use flotilla_sql_store::Pending;
use flotilla_sql_types::{self as types, Context, Type, code};

use crate::{Error, ErrorKind, Result};

/// A parameter, or a value of a result.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Value {
    /// The null of any type.
    Null,
    /// `boolean`.
    Bool(bool),
    /// `smallint`, `integer` and `bigint`.
    Int(i64),
    /// `real` and `double precision`.
    Float(f64),
    /// `bytea`.
    Bytes(Vec<u8>),
    /// The string types, and every other type in PostgreSQL's text form, such as `12.50` or `2026-01-31`.
    Text(String),
}

/// A type that can be a parameter. The statement decides the parameter's SQL type, and the value must fit it.
pub trait ToSql {
    /// The value.
    fn to_sql(&self) -> Value;
}

/// A type that can be read from a [`Row`].
pub trait FromSql: Sized {
    /// The value, or `None` if it has another type or does not fit.
    fn from_sql(value: &Value) -> Option<Self>;
}

macro_rules! conversions {
    ($($rust:ty => $variant:ident),*) => {$(
        impl ToSql for $rust {
            fn to_sql(&self) -> Value {
                Value::$variant(self.to_owned().into())
            }
        }

        impl FromSql for $rust {
            fn from_sql(value: &Value) -> Option<Self> {
                let Value::$variant(value) = value else { return None };
                value.to_owned().try_into().ok()
            }
        }
    )*};
}

conversions!(bool => Bool, i16 => Int, i32 => Int, u32 => Int, i64 => Int, f64 => Float, String => Text, Vec<u8> => Bytes);

impl ToSql for str {
    fn to_sql(&self) -> Value {
        Value::Text(self.to_owned())
    }
}

impl ToSql for [u8] {
    fn to_sql(&self) -> Value {
        Value::Bytes(self.to_vec())
    }
}

impl ToSql for Value {
    fn to_sql(&self) -> Value {
        self.clone()
    }
}

impl<T: ToSql + ?Sized> ToSql for &T {
    fn to_sql(&self) -> Value {
        T::to_sql(self)
    }
}

impl<T: ToSql> ToSql for Option<T> {
    fn to_sql(&self) -> Value {
        self.as_ref().map_or(Value::Null, T::to_sql)
    }
}

impl<T: FromSql> FromSql for Option<T> {
    fn from_sql(value: &Value) -> Option<Self> {
        match value {
            Value::Null => Some(None),
            value => T::from_sql(value).map(Some),
        }
    }
}

/// The name of a column, or its position from 0.
pub trait ColumnIndex: std::fmt::Debug {
    /// The position among these columns.
    fn position(&self, columns: &[String]) -> Option<usize>;
}

impl ColumnIndex for usize {
    fn position(&self, _: &[String]) -> Option<usize> {
        Some(*self)
    }
}

impl ColumnIndex for &str {
    fn position(&self, columns: &[String]) -> Option<usize> {
        columns.iter().position(|name| name == self)
    }
}

/// A row of a result.
#[derive(Clone, Debug, PartialEq)]
pub struct Row {
    columns: Arc<[String]>,
    values: Vec<Value>,
}

impl Row {
    /// The value of a column. Read one that can be null as an `Option`.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] if there is no such column, or if its value is no `T`.
    pub fn get<T: FromSql>(&self, column: impl ColumnIndex) -> Result<T> {
        let invalid = |text| Error::new(ErrorKind::Invalid, text);
        let value = column
            .position(&self.columns)
            .and_then(|at| self.values.get(at));
        let value = value.ok_or_else(|| {
            invalid(format!(
                "there is no column {column:?} among {:?}",
                self.columns
            ))
        })?;
        T::from_sql(value).ok_or_else(|| {
            invalid(format!(
                "column {column:?} has {value:?}, which is no {}",
                type_name::<T>()
            ))
        })
    }

    /// The names of the columns.
    #[must_use]
    pub fn columns(&self) -> &[String] {
        &self.columns
    }

    /// The values, in the order of the columns.
    #[must_use]
    pub fn values(&self) -> &[Value] {
        &self.values
    }
}

/// Converts parameters to the types that a statement gives them, by the rules for literals.
pub(super) fn bind(
    parameters: &[&dyn ToSql],
    expected: &[Type],
    context: &Context,
) -> types::Result<Vec<types::Value>> {
    if parameters.len() != expected.len() {
        let text = format!(
            "the statement has {} parameters, but {} were given",
            expected.len(),
            parameters.len()
        );
        return Err(types::Error::new(code::PROTOCOL_VIOLATION, text));
    }
    let convert = |(parameter, ty): (&&dyn ToSql, &Type)| {
        let text = match parameter.to_sql() {
            Value::Null => return Ok(types::Value::Null),
            Value::Bytes(bytes) if *ty == Type::BYTEA => {
                return Ok(types::Value::Bytes(bytes.into()));
            }
            Value::Bytes(_) => {
                let text = format!("bytes were given for a parameter of type {ty}");
                return Err(types::Error::new(code::DATATYPE_MISMATCH, text));
            }
            Value::Int(value)
                if *ty == Type::INT8 || *ty == Type::INT4 && i32::try_from(value).is_ok() =>
            {
                return Ok(types::Value::Int(value));
            }
            Value::Bool(value) => value.to_string(),
            Value::Int(value) => value.to_string(),
            Value::Float(value) => value.to_string(),
            Value::Text(text) => text,
        };
        types::from_text(ty.without_names(), types::utf8(text.as_bytes())?, context)
    };
    parameters.iter().zip(expected).map(convert).collect()
}

/// Receives the results of one call.
pub(super) struct Collector {
    /// `None` if the caller does not want them.
    pub(super) rows: Option<Vec<Row>>,
    /// The row count in the tag of the last statement.
    pub(super) count: u64,
    pub(super) has_committed: bool,
    pub(super) columns: Arc<[String]>,
}

impl Collector {
    pub(super) fn new(keeps_rows: bool) -> Self {
        Self {
            rows: keeps_rows.then(Vec::new),
            count: 0,
            has_committed: false,
            columns: Arc::default(),
        }
    }
}

fn no_copy() -> types::Error {
    types::Error::unsupported("COPY in a session of the library")
}

impl Client for Collector {
    fn columns(&mut self, _: &[Column]) {}

    fn row(
        &mut self,
        columns: &[Column],
        values: &[types::Value],
        context: &Context,
    ) -> types::Result<()> {
        let Some(rows) = &mut self.rows else {
            return Ok(());
        };
        let convert = |(column, value): (&Column, &types::Value)| match value {
            types::Value::Null => Value::Null,
            types::Value::Bool(value) => Value::Bool(*value),
            types::Value::Int(value) => Value::Int(*value),
            types::Value::Float(value) => Value::Float(*value),
            types::Value::Bytes(bytes)
                if !matches!(
                    column.ty,
                    Type::TIMETZ | Type::TID | Type::TSVECTOR | Type::TSQUERY
                ) =>
            {
                Value::Bytes(bytes.to_vec())
            }
            other => Value::Text(types::to_text(column.ty, other, context)),
        };
        let values = columns.iter().zip(values).map(convert).collect();
        let names = columns.iter().map(|column| &column.name);
        if rows.is_empty() && !names.clone().eq(&*self.columns) {
            self.columns = names.cloned().collect();
        }
        rows.push(Row {
            columns: Arc::clone(&self.columns),
            values,
        });
        Ok(())
    }

    fn complete(&mut self, tag: &str) {
        self.count = tag
            .rsplit(' ')
            .next()
            .and_then(|count| count.parse().ok())
            .unwrap_or(0);
        self.has_committed |= tag == "COMMIT";
    }

    fn notice(&mut self, notice: &Notice) {
        match notice.severity {
            Severity::Notice => tracing::debug!("{}", notice.fields),
            Severity::Warning => tracing::warn!("{}", notice.fields),
        }
    }

    fn is_full(&self) -> bool {
        false
    }

    fn flush(&mut self) -> Pending<'_, types::Result<()>> {
        Box::pin(async { Ok(()) })
    }

    fn start_copy_in(&mut self, _: bool, _: usize) -> types::Result<()> {
        Err(no_copy())
    }

    fn read_copy(&mut self) -> Pending<'_, types::Result<Option<Bytes>>> {
        Box::pin(async { Err(no_copy()) })
    }

    fn start_copy_out(&mut self, _: bool, _: usize) -> types::Result<()> {
        Err(no_copy())
    }

    fn write_copy(&mut self, _: &[u8]) {}

    fn end_copy_out(&mut self) {}
}
