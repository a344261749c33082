//! The constraints of a table that have no index.

use flotilla_sql_syntax::ast::ReferentialAction;

use super::table::Expression;

/// A `CHECK` constraint.
#[derive(Clone, Debug)]
pub(crate) struct Check {
    pub(crate) oid: u32,
    pub(crate) name: String,
    pub(crate) expression: Expression,
    /// False after `NOT VALID`: older rows may violate it.
    pub(crate) is_valid: bool,
}

/// When a constraint is checked.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum Timing {
    #[default]
    NotDeferrable,
    InitiallyImmediate,
    InitiallyDeferred,
}

impl Timing {
    pub(crate) fn new(is_deferrable: bool, is_initially_deferred: bool) -> Self {
        match (is_deferrable, is_initially_deferred) {
            (false, _) => Self::NotDeferrable,
            (true, false) => Self::InitiallyImmediate,
            (true, true) => Self::InitiallyDeferred,
        }
    }

    pub(crate) fn is_deferrable(self) -> bool {
        self != Self::NotDeferrable
    }
}

/// A foreign key, in the descriptor of the referencing table, the *child*.
#[derive(Clone, Debug)]
pub(crate) struct ForeignKey {
    pub(crate) oid: u32,
    pub(crate) name: String,
    pub(crate) columns: Vec<usize>,
    /// The oids of the referenced table and of its unique index.
    pub(crate) parent: u32,
    pub(crate) index: u32,
    /// The parent's column for each of `columns`.
    pub(crate) referenced: Vec<usize>,
    pub(crate) is_match_full: bool,
    pub(crate) on_delete: ReferentialAction,
    pub(crate) on_update: ReferentialAction,
    pub(crate) timing: Timing,
    /// False after `NOT VALID`: older rows may violate it.
    pub(crate) is_valid: bool,
}
