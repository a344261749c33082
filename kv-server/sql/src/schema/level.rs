//! Decides which descriptors need the protocol level `SQL_OBJECTS`. Older members cannot read them, or would write past them.

use super::{Definition, Index, Object};

impl Object {
    /// Whether all members must have the level before a transaction stores this descriptor.
    pub(crate) fn needs_objects_level(&self) -> bool {
        self.needs_search()
            || match self {
                Self::Table(table)
                    if !table.triggers.is_empty()
                        || table.expressions().any(|it| it.text.contains("VARIADIC "))
                        || table.columns.iter().any(|it| it.ty.name() == "refcursor") =>
                {
                    true
                }
                Self::Table(table) if table.has_user_types() => true,
                Self::Table(table) if table.indexes.iter().any(Index::is_brin) => true,
                Self::Named(named) => !matches!(
                    named.definition,
                    Definition::Schema
                        | Definition::Enum(_)
                        | Definition::Extension
                        | Definition::Dropped
                ),
                Self::Table(_) | Self::Sequence(_) => false,
            }
    }
}
