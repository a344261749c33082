//! The session state that conversions and functions need.

use std::sync::Arc;

use crate::composite::{self, Composite};
use crate::error::{Error, Result};
use crate::search::Settings;
use crate::types::Type;
use crate::value::Value;
use crate::zone::TimeZone;

/// The clock, the randomness and the cancel flag of a session.
pub trait Host: Send + Sync {
    /// Returns the current time in microseconds since 2000-01-01 UTC, like a `timestamptz`.
    fn now_us(&self) -> i64;

    /// Returns 64 random bits. They go into UUIDs, so they must be unpredictable in production.
    fn random(&self) -> u64;

    /// Fails if the statement was canceled or has timed out. Long computations call it.
    fn check_cancel(&self) -> Result<()>;
    /// Returns 64 bits for `random()`, which need not keep a secret.
    fn pseudo_random(&self) -> u64 {
        self.random()
    }
    /// Whether the setting `bytea_output` is `escape`.
    fn escapes_bytes(&self) -> bool {
        false
    }

    /// Whether the setting `row_security` is off, so that hiding rows is an error.
    fn needs_all_rows(&self) -> bool {
        false
    }
    /// The settings of text search and trigrams.
    fn search_settings(&self) -> Settings {
        Settings::DEFAULT
    }
}

/// The catalog's part in the text forms of enums, and of `regclass` and its relatives.
pub trait Names: Send + Sync {
    /// Returns the number behind a label or a name.
    fn number(&self, ty: Type, text: &str) -> Result<i64>;
    /// Returns the label or the name of a number.
    fn text(&self, ty: Type, number: i64) -> String;
    /// Whether the database has the locale C.
    fn has_ascii_locale(&self) -> bool {
        false
    }
    /// Returns the fields of a composite type.
    fn fields(&self, _ty: Type) -> Option<Arc<Composite>> {
        None
    }
}

/// The settings and times of a statement. `DateStyle` is always `ISO, MDY`.
#[derive(Clone)]
pub struct Context {
    /// The setting `TimeZone`.
    pub time_zone: TimeZone,
    /// The start of the transaction in microseconds since 2000-01-01 UTC, like a `timestamptz`.
    pub transaction_us: i64,
    /// The start of the statement, in the same unit.
    pub statement_us: i64,
    /// The setting `extra_float_digits`, from -15 to 3. Above 0, floats are printed exactly.
    pub extra_float_digits: i32,
    /// Whether the setting `IntervalStyle` is `iso_8601` instead of `postgres`.
    pub has_iso_intervals: bool,
    /// The session.
    pub host: Arc<dyn Host>,
    /// The catalog, if there is one.
    pub names: Option<Arc<dyn Names>>,
}

impl Context {
    /// Creates a context with default settings, whose transaction starts now.
    pub fn new(host: Arc<dyn Host>) -> Self {
        let now = host.now_us();
        Self {
            time_zone: TimeZone::utc(),
            transaction_us: now,
            statement_us: now,
            extra_float_digits: 1,
            has_iso_intervals: false,
            host,
            names: None,
        }
    }

    pub(crate) fn has_ascii_locale(&self) -> bool {
        self.names
            .as_ref()
            .is_some_and(|names| names.has_ascii_locale())
    }

    pub(crate) fn number(&self, ty: Type, text: &str) -> Result<Value> {
        let names = self
            .names
            .as_ref()
            .ok_or_else(|| Error::unsupported(format_args!("type {ty} without a database")))?;
        names.number(ty, text).map(Value::Int)
    }

    pub(crate) fn name(&self, ty: Type, number: i64) -> String {
        self.names
            .as_ref()
            .map_or_else(|| number.to_string(), |names| names.text(ty, number))
    }
}

/// Looks up the labels, names and composite types in a value from a client.
pub fn names_to_numbers(ty: Type, value: &mut Value, cx: &Context) -> Result<()> {
    match (&mut *value, ty.element()) {
        (Value::Text(text), None) if ty.is_named() => *value = cx.number(ty, text)?,
        (Value::Text(text), None) if ty.is_composite() => {
            *value = composite::from_text(ty, text, cx)?
        }
        (Value::Bytes(bytes), None) if ty.is_composite() => {
            *value = composite::from_binary(ty, bytes, cx)?
        }
        (Value::Array(elements), Some(ty)) if ty.needs_catalog() => {
            for element in elements.make_mut() {
                names_to_numbers(ty, element, cx)?;
            }
        }
        _ => {}
    }
    Ok(())
}

/// Replaces the values of enums by their labels, which their binary form consists of.
pub fn numbers_to_names(ty: Type, value: &mut Value, cx: &Context) {
    match value {
        Value::Int(number) if ty.is_enum() => *value = Value::text(&cx.name(ty, *number)),
        Value::Array(elements) if ty.is_user_defined() || ty.element() == Some(Type::RECORD) => {
            for element in elements.make_mut() {
                numbers_to_names(ty.element().unwrap_or(ty), element, cx);
            }
        }
        Value::Record(record) => {
            let record = Arc::make_mut(record);
            for ((_, ty), value) in record.shape.iter().zip(&mut record.values) {
                numbers_to_names(*ty, value, cx);
            }
        }
        _ => {}
    }
}
