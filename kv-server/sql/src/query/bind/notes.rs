//! The binder's notes on the nodes of a syntax tree, with which the tree can be printed with resolved names and types.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::mem::{Discriminant, discriminant};
use std::sync::Arc;

use flotilla_sql_syntax::ast::{self, ExprKind};
use flotilla_sql_types::Type;
use flotilla_sql_types::cast::Coercion;

use super::scope::{Field, Kind};
use super::{Binder, Typed};
use crate::schema::Table;

/// Identifies a node also in a copy of its tree.
pub(crate) type NodeId = (usize, Discriminant<ExprKind>);

pub(crate) fn node_id(expr: &ast::Expr) -> NodeId {
    (expr.offset, discriminant(&expr.kind))
}

#[derive(Default)]
pub(crate) struct Notes {
    pub(crate) types: HashMap<NodeId, Type>,
    /// The type of each literal, and the target of each implicit cast.
    pub(crate) casts: HashMap<NodeId, Type>,
    /// By offset, the column of a reference or the columns of a star.
    pub(crate) columns: BTreeMap<usize, Vec<ColumnNote>>,
    /// By offset, the table or view that a name in `FROM` means.
    pub(crate) tables: BTreeMap<usize, Arc<Table>>,
    /// By its address, the columns that a join merges.
    pub(crate) merged: BTreeMap<usize, Vec<String>>,
    /// By its address, the columns of each side of a join.
    pub(crate) joined: BTreeMap<usize, Vec<String>>,
    /// By the address of a composite value, the fields that are selected from it: their column numbers or 0, and their names.
    pub(crate) fields: BTreeMap<usize, Vec<(usize, String)>>,
    /// The relations of those values.
    pub(crate) composites: BTreeSet<u32>,
    /// The nodes whose values belong to a domain.
    pub(crate) domains: HashSet<NodeId>,
    /// By offset, the user's function that a call means.
    pub(crate) routines: BTreeMap<usize, Arc<crate::schema::Named>>,
    /// The offsets of those calls whose arguments have a collation.
    pub(crate) collated: BTreeSet<usize>,
    /// By the offset of such a call, the first argument that goes into its variadic parameter.
    pub(crate) variadic: BTreeMap<usize, usize>,
    /// By the offset of such a call in `FROM`, the names of its columns. A dropped column of its composite type has none.
    pub(crate) results: BTreeMap<usize, Vec<Option<String>>>,
    /// By offset, the parameter of a routine that a name means, and its field.
    pub(crate) variables: BTreeMap<usize, (usize, Option<String>)>,
    /// That routine, after its name.
    pub(crate) body_of: Option<(String, crate::schema::routine::Routine)>,
    /// Whether a join relies on the names of columns.
    pub(crate) pins_names: bool,
    pub(crate) has_renamed_columns: bool,
    /// As in [`crate::schema::View::uses`].
    pub(crate) uses: BTreeSet<(u32, u32)>,
}

#[derive(Clone)]
pub(crate) struct ColumnNote {
    pub(crate) relation: Option<String>,
    pub(crate) name: String,
    /// The column's present name in its table.
    pub(crate) renamed: Option<String>,
}

impl Binder<'_> {
    pub(crate) fn with_notes(mut self) -> Self {
        self.notes = Some(Box::default());
        self.is_dry_run = true;
        self
    }

    pub(super) fn note_cast(&mut self, value: &Typed, to: Type, coercion: Coercion) {
        if let (Some(notes), Some(node)) = (&mut self.notes, value.node)
            && value.ty != to
            && (coercion != Coercion::Explicit || value.ty == Type::UNKNOWN)
        {
            notes.casts.insert(node, to);
        }
    }

    /// Notes the fields of a level that the name or the star at `offset` means.
    pub(super) fn note_fields(&mut self, offset: usize, depth: usize, fields: &[Field]) {
        let Some(notes) = &mut self.notes else { return };
        let mut columns = Vec::new();
        for Field { column, expr } in fields {
            let mut relations = self.levels[depth]
                .scope
                .entries
                .iter()
                .map(|entry| &entry.relation);
            let relation = relations.find(|r| {
                !r.name.is_empty()
                    && r.fields
                        .iter()
                        .any(|f| f.expr == *expr && f.column.name == column.name)
            });
            let renamed = match relation.map(|relation| &relation.kind) {
                Some(Kind::Table(table) | Kind::View(table)) => {
                    table.columns.get(column.number as usize - 1)
                }
                _ => None,
            };
            notes.uses.insert((column.table, column.number as u32));
            let (relation, renamed) = (
                relation.map(|r| r.name.clone()),
                renamed.map(|c| c.name.clone()),
            );
            columns.push(ColumnNote {
                relation,
                name: column.name.clone(),
                renamed,
            });
        }
        notes.columns.insert(offset, columns);
    }
}
