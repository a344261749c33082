//! PostgreSQL's data types, casts, operators and functions.
//!
//! A [`Value`] is interpreted together with its [`Type`]. Each type has the text form and the
//! binary form of PostgreSQL 15, and two stored forms: [`key`] sorts as bytes, and [`row`] keeps
//! every detail. The crate does no IO, and reads no clock except through [`Host`].
//!
//! ```
//! use flotilla_sql_types::Numeric;
//!
//! let third = Numeric::from(1).div(&Numeric::parse("3.0")?)?;
//! assert_eq!(third.to_string(), "0.33333333333333333333");
//! # Ok::<(), flotilla_sql_types::Error>(())
//! ```
//!
//! This crate is an internal part of Flotilla: its interface may change in any release.

pub mod acl;
mod array;
mod binary;
mod bits;
pub mod budget;
pub mod calendar;
mod case;
pub mod cast;
pub mod code;
pub mod composite;
mod context;
mod datetime;
mod digits;
mod error;
mod fit;
mod float;
pub mod functions;
mod interval;
pub mod inverted;
pub mod json;
mod jsonb;
mod jsonpath;
pub mod key;
mod natural;
mod network;
mod numeric;
mod reader;
mod record;
pub mod reference;
mod regex;
pub mod row;
pub mod scram;
pub mod search;
pub mod shape;
mod size;
mod text;
pub mod tid;
mod timetz;
mod trigram;
mod types;
mod value;
mod zone;

pub use binary::{from_binary, write_binary};
pub use context::{Context, Host, Names, names_to_numbers, numbers_to_names};
pub use error::{Error, Fields, Result};
pub(crate) use fit::check_int;
pub use fit::fit;
pub use interval::Interval;
pub use jsonb::Jsonb;
pub use numeric::Numeric;
pub use record::{Record, Shape};
pub use shape::Array;
pub use text::{from_text, to_text, utf8, write_text};
pub use types::{Category, ENUM_PREFIX, Modifier, NO_MODIFIER, Type};
pub use value::{Value, compare};
pub use zone::TimeZone;
