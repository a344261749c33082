//! The schema of a database: descriptors, their stored form, and the keys of rows and indexes.
//!
//! A *storage* is a numbered area of keys that holds a table's rows or one index. A *descriptor* is
//! the stored definition of a table, with its indexes, or of another object. [`Objects`] is an
//! immutable snapshot of all descriptors, and a [`Catalog`] adds a session's search path. This module does no IO.

pub(crate) mod acl;
pub(crate) mod arena;
mod cache;
mod catalog;
mod codec;
mod constraint;
pub(crate) mod extensions;
mod format_1;
mod inverted;
pub(crate) mod keys;
mod locale;
mod named;
mod objects;
mod oids;
pub(crate) mod properties;
pub(crate) mod roles;
pub(crate) mod routine;
mod sample;
mod sequence;
pub(crate) mod system;
mod table;
#[cfg(test)]
mod tests;

pub(crate) use catalog::{BY_OID, Catalog, FoundRoutine, Present, Relation, wrong_kind};
pub(crate) use constraint::{Check, ForeignKey, Timing};
pub(crate) use flotilla_sql_types::acl::Privileges;
pub(crate) use keys::{is_temporary, storage_span};
pub(crate) use locale::Locale;
pub(crate) use named::{Definition, Named};
pub(crate) use objects::{Object, Objects, Space};
pub(crate) use oids::{derived_oid, domain_array, domain_of, type_object};
pub(crate) use sample::{Distribution, SAMPLE_ROWS_MAX, Sample, TermCounts, estimate_distinct};
pub(crate) use sequence::{Sequence, SequenceState};
pub(crate) use table::{
    CONSTRAINT, Column, Expression, Identity, Index, Kind, Part, SYSTEM_COLUMNS, Source,
    Statistics, Table, View, refuse_system_column,
};
