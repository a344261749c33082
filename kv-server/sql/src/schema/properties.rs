//! The properties of a table that have no field in its descriptor. Each is an entry `NAME=VALUE` of [`Table::options`] whose name has a
//! dot, so members that do not know a property still read and preserve it.

use flotilla_sql_syntax::ast::UNLOGGED;

use super::{Index, Table};

/// The start of the names of disabled constraints. The oid follows.
pub(crate) const DISABLED: &str = "flotilla.disabled.";
/// The start of the names of delete-only indexes. The storage follows, so a rebuild of the index ends that state.
pub(crate) const DELETE_ONLY: &str = "flotilla.delete_only.";
/// Row security is enabled. No policies exist, so it hides all rows.
pub(crate) const ROW_SECURITY: &str = "flotilla.row_security";
/// The properties of a column that `attoptions` shows.
pub(crate) const COLUMN_OPTIONS: [&str; 2] = ["n_distinct", "n_distinct_inherited"];

pub(crate) fn of_column(position: usize, name: &str) -> String {
    format!("flotilla.{position}.{name}")
}

pub(crate) fn name_of(entry: &str) -> &str {
    entry.split_once('=').map_or(entry, |parts| parts.0)
}

/// Replaces or removes an entry.
pub(crate) fn set(entries: &mut Vec<String>, name: &str, value: Option<&str>) {
    entries.retain(|entry| name_of(entry) != name);
    entries.extend(value.map(|value| format!("{name}={value}")));
}

impl Table {
    pub(crate) fn property(&self, name: &str) -> Option<&str> {
        self.options
            .iter()
            .find_map(|entry| entry.strip_prefix(name)?.strip_prefix('='))
    }

    pub(crate) fn column_property(&self, position: usize, name: &str) -> Option<&str> {
        self.options
            .first()
            .and_then(|_| self.property(&of_column(position, name)))
    }

    /// Such a table may lose its rows in a crash. Here it does not.
    pub(crate) fn is_unlogged(&self) -> bool {
        self.property(UNLOGGED).is_some()
    }

    pub(crate) fn has_row_security(&self) -> bool {
        self.property(ROW_SECURITY).is_some()
    }

    /// Whether writers remove the entries of their rows from an index, but add none.
    pub(crate) fn is_delete_only(&self, index: &Index) -> bool {
        let name = || format!("{DELETE_ONLY}{}", index.storage);
        index.is_filling && self.property(&name()).is_some()
    }

    /// Whether `DISABLE TRIGGER ALL` has suspended this table's side of a constraint.
    pub(crate) fn is_disabled(&self, constraint: u32) -> bool {
        !self.options.is_empty() && self.property(&format!("{DISABLED}{constraint}")).is_some()
    }
}
