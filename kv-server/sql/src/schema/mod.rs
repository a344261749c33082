//! The schema of a database: descriptors, their stored form, and the keys of rows and indexes.
//!
//! A *storage* is a numbered area of keys that holds a table's rows or one index. A *descriptor* is
//! the stored definition of a table, with its indexes, or of a sequence. A [`Catalog`] is an
//! immutable snapshot of all descriptors. This module does no IO.

mod catalog;
mod codec;
pub(crate) mod keys;
mod sequence;
mod table;
#[cfg(test)]
mod tests;

pub(crate) use catalog::{Catalog, Relation, SCHEMA, check_schema};
pub(crate) use keys::storage_span;
pub(crate) use sequence::{Sequence, SequenceState};
pub(crate) use table::{Check, Column, Expression, Identity, Index, Part, Source, Table};
