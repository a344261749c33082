//! The part of a scan that finds its rows through GIN indexes.

use std::sync::Arc;

use flotilla_sql_types::inverted::Search;
use flotilla_sql_types::{Context, Result, Value};

use super::{Access, Expr, Scan};
use crate::schema::Table;

/// The scan that has this describes a full scan with all conditions. That runs if the operands' values give no bounded search.
pub(crate) struct Inverted {
    pub(crate) lookup: Lookup,
    /// The conditions that the lookup stands for.
    pub(crate) condition: Option<Expr>,
    /// The scan without those, for a search that turns out to be exact.
    pub(crate) exact: Arc<Scan>,
    /// Whether testing a row costs about as little as looking up a posting.
    pub(crate) is_recheck_cheap: bool,
}

pub(crate) enum Lookup {
    Terms(TermTest),
    /// A branch of `OR` that an ordinary index narrows.
    Intervals(Access),
    All(Vec<Lookup>),
    Any(Vec<Lookup>),
    /// A condition that no index answers.
    Unknown,
}

/// An operator between a part of an index and an expression over the seed.
pub(crate) struct TermTest {
    /// A position in `Table::indexes`.
    pub(crate) index: usize,
    pub(crate) part: usize,
    pub(crate) operator: &'static str,
    pub(crate) operand: Expr,
    /// Whether the operand is the array of `ANY`.
    pub(crate) is_list: bool,
}

impl TermTest {
    pub(crate) fn search(&self, table: &Table, operand: &Value, cx: &Context) -> Result<Search> {
        let part = &table.indexes[self.index].parts[self.part];
        let operands = operand
            .as_array()
            .filter(|_| self.is_list)
            .unwrap_or(std::slice::from_ref(operand));
        let each = operands
            .iter()
            .map(|it| part.class().search(part.ty, self.operator, it, cx));
        each.collect::<Result<_>>().map(Search::any)
    }
}

impl Lookup {
    /// The lookups within it that read an index, from left to right.
    pub(crate) fn leaves(&self) -> Vec<&Self> {
        match self {
            Self::All(parts) | Self::Any(parts) => parts.iter().flat_map(Self::leaves).collect(),
            Self::Unknown => Vec::new(),
            _ => vec![self],
        }
    }

    pub(crate) fn index_names<'t>(&self, table: &'t Table) -> Vec<&'t str> {
        let mut names = Vec::new();
        for leaf in self.leaves() {
            let index = match leaf {
                Self::Terms(test) => table.indexes.get(test.index),
                Self::Intervals(access) => access.index_of(table),
                _ => None,
            };
            names.extend(
                index
                    .map(|index| &*index.name)
                    .filter(|name| !names.contains(name)),
            );
        }
        names
    }
}
