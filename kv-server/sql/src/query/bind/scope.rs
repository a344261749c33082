//! The names that an expression can use, and their resolution.

use std::ops::Range;
use std::sync::Arc;

use flotilla_sql_syntax::ast;
use flotilla_sql_types::{Error, Result, Type, Value, budget, code, functions};

use super::query::computed_column;
use super::size::count_copy;
use super::{Binder, Collation, OutputColumn, Typed, fail, unsupported};
use crate::query::plan::{Expr, Op, Position};
use crate::schema::{SYSTEM_COLUMNS, Table};

/// The most edits by which a column that a hint suggests differs from the misspelled name.
const EDITS_MAX: usize = 3;

/// A column of a [`Relation`], and its value.
#[derive(Clone)]
pub(super) struct Field {
    pub(super) column: OutputColumn,
    pub(super) expr: Expr,
}

impl Field {
    pub(super) fn typed(&self, offset: usize) -> Typed {
        let expr = match self.expr {
            Expr::Column(slot, _) => Expr::Column(slot, Position(offset)),
            _ => self.expr.clone(),
        };
        Typed {
            expr,
            ty: self.column.ty,
            modifier: self.column.modifier,
            collation: self.column.collation.implicit(),
            offset,
            node: None,
        }
    }
}

#[derive(Clone)]
pub(super) enum Kind {
    Table(Arc<Table>),
    View(Arc<Table>),
    /// A subquery that reads tables.
    Subquery,
    Function,
    /// A function whose one result, of this composite type, is in the first slot.
    Composite(Type),
    Common,
    /// A recursive query within its own definition.
    WorkTable,
    /// The table with this oid, outside of a query.
    Target(u32),
    Join,
    Other,
}

/// An item of `FROM`.
#[derive(Clone)]
pub(super) struct Relation {
    /// Empty for a join without an alias.
    pub(super) name: String,
    pub(super) kind: Kind,
    pub(super) fields: Vec<Field>,
    pub(super) slots: Range<usize>,
}

impl Relation {
    pub(super) fn table(table: &Table, alias: Option<&str>, base: usize, kind: Kind) -> Self {
        let mut fields = Vec::with_capacity(table.columns.len());
        fields.extend(table.live_columns().map(|(position, column)| Field {
            column: OutputColumn {
                name: column.name.clone(),
                ty: column.ty,
                modifier: column.modifier,
                collation: Collation::declared(column.collation.as_deref()),
                table: table.oid,
                number: position as i16 + 1,
            },
            expr: Expr::column(base + position),
        }));
        let name = alias.unwrap_or(&table.name).to_owned();
        Self {
            name,
            kind,
            fields,
            slots: base..base + table.columns.len() + 1,
        }
    }

    /// Gives the columns the names that they had when a view was created, by their numbers, and hides those that were added later.
    pub(super) fn pin(&mut self, names: &[ast::Name]) {
        self.fields.retain_mut(|field| {
            let name = names.get(field.column.number as usize - 1);
            name.map(|name| field.column.name.clone_from(&name.text))
                .is_some()
        });
        let Kind::Table(table) = &self.kind else {
            return;
        };
        // A column that was dropped later keeps its place, because the aliases of a join count by position.
        for (position, (column, name)) in table.columns.iter().zip(names).enumerate() {
            if column.is_dropped && name.text != "?" {
                let number = position as i16 + 1;
                let at = self
                    .fields
                    .partition_point(|field| field.column.number < number);
                let column = OutputColumn {
                    number,
                    ..computed_column("", column.ty, column.modifier)
                };
                self.fields.insert(
                    at,
                    Field {
                        column,
                        expr: Expr::Constant(Value::Null),
                    },
                );
            }
        }
    }

    /// Gives the first columns the names of an alias.
    pub(super) fn rename(&mut self, names: &[ast::Name]) -> Result<()> {
        let (name, available, given) = (&self.name, self.fields.len(), names.len());
        if given > available {
            let kind = if let Kind::Join = self.kind {
                "join expression"
            } else {
                "table"
            };
            let message = format!(
                "{kind} \"{name}\" has {available} columns available but {given} columns specified"
            );
            return Err(Error::new(code::INVALID_COLUMN_REFERENCE, message));
        }
        for (field, name) in self.fields.iter_mut().zip(names) {
            field.column.name.clone_from(&name.text);
        }
        Ok(())
    }
}

/// A relation within a scope.
#[derive(Clone)]
pub(super) struct Entry {
    pub(super) relation: Arc<Relation>,
    /// Whether its columns need its name, because a join stands for them.
    pub(super) is_joined: bool,
}

impl Entry {
    pub(super) fn new(relation: Arc<Relation>) -> Self {
        Self {
            relation,
            is_joined: false,
        }
    }
}

/// The relations that are visible at one place of a statement.
#[derive(Clone, Default)]
pub(crate) struct Scope {
    pub(super) entries: Vec<Entry>,
    pub(super) width: usize,
    /// The slots that the role may not read, each with the oid of its relation.
    pub(super) forbidden: Vec<(usize, u32)>,
    /// In `RETURNING` of an `INSERT`, the last slot is 0 for a new row, and 1 for one that `ON CONFLICT` has updated.
    pub(crate) has_xmax: bool,
}

impl Scope {
    pub(crate) fn empty() -> Self {
        Self::default()
    }

    pub(crate) fn table(table: &Table, alias: Option<&str>) -> Self {
        let mut scope = Self::empty();
        scope.push_table(table, alias);
        scope
    }

    /// Adds a table. Its slots are its columns by position, then its row's key.
    pub(crate) fn push_table(&mut self, table: &Table, alias: Option<&str>) {
        let relation = Relation::table(table, alias, self.width, Kind::Target(table.oid));
        self.width = relation.slots.end;
        self.entries.push(Entry::new(Arc::new(relation)));
    }
}

/// The columns that need no qualifier.
pub(super) fn open_fields(entries: &[Entry]) -> impl Iterator<Item = &Field> {
    let open = entries.iter().filter(|entry| !entry.is_joined);
    open.flat_map(|entry| &entry.relation.fields)
}

/// The only one of the fields that has this name.
fn find_field<'f>(
    fields: &mut dyn Iterator<Item = &'f Field>,
    name: &str,
    offset: usize,
) -> Result<Option<&'f Field>> {
    let mut found = fields.filter(|field| field.column.name == name);
    match (found.next(), found.next()) {
        (first, None) => Ok(first),
        _ => fail(
            code::AMBIGUOUS_COLUMN,
            format!("column reference \"{name}\" is ambiguous"),
            offset,
        ),
    }
}

impl Binder<'_> {
    /// Whether an unqualified name is a column of the current level.
    pub(super) fn is_local_column(&mut self, name: &str) -> bool {
        open_fields(&self.level().scope.entries).any(|field| field.column.name == name)
    }

    /// Resolves a column. Also returns the oid of its table and its number there, or zeros.
    pub(super) fn column(&mut self, names: &[String], offset: usize) -> Result<(Typed, u32, i16)> {
        if self.variables.is_some()
            && let Some(value) = self.variable(names, offset)?
        {
            return Ok((value, 0, 0));
        }
        let (name, qualifier) = names.split_last().expect("a column has a name");
        let mut found = None;
        if qualifier.is_empty() {
            for (depth, level) in self.levels.iter().enumerate().rev() {
                let field = find_field(&mut open_fields(&level.scope.entries), name, offset)?;
                if let Some(field) = field {
                    found = Some((depth, field));
                    break;
                }
            }
        } else {
            let (depth, relation) = self.relation(qualifier, offset)?;
            found = find_field(&mut relation.fields.iter(), name, offset)?.map(|f| (depth, f));
        }
        let Some((depth, field)) = found else {
            return self.pseudo_column(names, offset).map(|typed| (typed, 0, 0));
        };
        count_copy(&field.expr)?;
        let (mut typed, table, number) =
            (field.typed(offset), field.column.table, field.column.number);
        if self.notes.is_some() {
            let field = field.clone();
            self.note_fields(offset, depth, &[field]);
        }
        typed.expr = self.capture(depth, typed.expr);
        Ok((typed, table, number))
    }

    /// A name that is no column: a whole row, `ctid`, `xmax` or `tableoid`.
    fn pseudo_column(&mut self, names: &[String], offset: usize) -> Result<Typed> {
        let (name, qualifier) = names.split_last().expect("a column has a name");
        if qualifier.is_empty() && self.relation(names, offset).is_ok() {
            return self.whole_row(names, offset);
        }
        let relation = match (
            qualifier,
            self.levels.last().map(|level| &level.scope.entries[..]),
        ) {
            ([], Some([only])) => Some((self.levels.len() - 1, &only.relation)),
            _ => self.relation(qualifier, offset).ok(),
        };
        if let ("ctid", Some((depth, relation))) = (&**name, relation)
            && let Kind::Table(table) = &relation.kind
        {
            let columns = table.live_columns().map(|it| relation.slots.start + it.0);
            let operands = ([relation.slots.end - 1].into_iter().chain(columns))
                .map(|slot| Expr::Column(slot, Position(offset)));
            let types = table.live_columns().map(|it| it.1.ty).collect();
            let address = Expr::Apply(Op::Address(types), operands.collect());
            count_copy(&address)?;
            return Ok(Typed::new(self.capture(depth, address), Type::TID, offset));
        }
        if let ("xmax", Some((depth, relation))) = (&**name, relation)
            && self.levels[depth].scope.has_xmax
        {
            let slot = Expr::Column(relation.slots.end - 1, Position(offset));
            return Ok(Typed::new(self.capture(depth, slot), Type::INT8, offset));
        }
        if let ("tableoid", Some((depth, relation))) = (&**name, relation)
            && let Kind::Table(table) = &relation.kind
        {
            let is_missing = Expr::Apply(
                Op::IsNull,
                vec![Expr::Column(relation.slots.end - 1, Position(offset))],
            );
            let branches = vec![
                is_missing,
                Expr::Constant(Value::Null),
                Expr::Constant(Value::Int(table.oid.into())),
            ];
            return Ok(Typed::new(
                self.capture(depth, Expr::Apply(Op::Case, branches)),
                Type::OID,
                offset,
            ));
        }
        if let Some(value) = self.computed_field(qualifier, name, offset)? {
            return Ok(value);
        }
        if !qualifier.is_empty() && functions::function(name, &[Type::RECORD]).is_ok() {
            return unsupported(
                &format!("calling {name} with the syntax of a column"),
                offset,
            );
        }
        Err(self.missing_column(qualifier.last(), name).at(offset))
    }

    /// Appends the columns that `*` or `t.*` stands for.
    pub(super) fn expand_star(
        &mut self,
        qualifier: &[String],
        offset: usize,
        outputs: &mut Vec<Typed>,
        columns: &mut Vec<OutputColumn>,
    ) -> Result<()> {
        if let Some(record) = self.starred_variable(qualifier, offset)? {
            return self.expand_variable(
                &record,
                &qualifier[qualifier.len() - 1],
                outputs,
                columns,
            );
        }
        let (depth, entries) = if qualifier.is_empty() {
            (self.levels.len() - 1, self.level().scope.entries.clone())
        } else {
            let (depth, relation) = self.relation(qualifier, offset)?;
            (depth, vec![Entry::new(relation.clone())])
        };
        if entries.is_empty() {
            let message = "SELECT * with no tables specified is not valid";
            return fail(code::SYNTAX_ERROR, message, offset);
        }
        if self.notes.is_some() {
            self.note_fields(
                offset,
                depth,
                &open_fields(&entries).cloned().collect::<Vec<_>>(),
            );
        }
        for field in open_fields(&entries) {
            budget::allocate(size_of::<Field>())?;
            count_copy(&field.expr)?;
            let mut typed = field.typed(offset);
            typed.expr = self.capture(depth, typed.expr);
            outputs.push(typed);
            columns.push(field.column.clone());
        }
        Ok(())
    }

    /// The relation that a qualifier names, and the depth of its level.
    pub(super) fn relation(
        &self,
        qualifier: &[String],
        offset: usize,
    ) -> Result<(usize, &Arc<Relation>)> {
        let (name, schema) = match qualifier {
            [name] => (name, None),
            [schema, name] => (name, Some(self.catalog.schema(schema).ok())),
            [database, _, _] if *database == self.catalog.database => {
                return self.relation(&qualifier[1..], offset);
            }
            _ => {
                let message = format!(
                    "cross-database references are not implemented: {}",
                    qualifier.join(".")
                );
                return fail(code::FEATURE_NOT_SUPPORTED, message, offset);
            }
        };
        let is_in_schema = |relation: &Relation| match (&relation.kind, schema) {
            (_, None) => true,
            (Kind::Table(table) | Kind::View(table), Some(schema)) => schema == Some(table.schema),
            // The table of a stored expression, or of `RETURNING`.
            (_, Some(schema)) => {
                schema.is_some() && relation.fields.iter().any(|field| field.column.table != 0)
            }
        };
        for (depth, level) in self.levels.iter().enumerate().rev() {
            let mut found = level
                .scope
                .entries
                .iter()
                .map(|entry| &entry.relation)
                .filter(|relation| relation.name == *name && is_in_schema(relation));
            match (found.next(), found.next()) {
                (None, _) => {}
                (Some(relation), None) => return Ok((depth, relation)),
                _ => {
                    return fail(
                        code::AMBIGUOUS_ALIAS,
                        format!("table reference \"{name}\" is ambiguous"),
                        offset,
                    );
                }
            }
        }
        let is_meant = |relation: &&Relation| {
            relation.name == *name || matches!(&relation.kind, Kind::Table(t) if t.name == *name)
        };
        let Some(hidden) = self.all_relations().find(is_meant) else {
            let message = format!("missing FROM-clause entry for table \"{name}\"");
            return fail(code::UNDEFINED_TABLE, message, offset);
        };
        let hint = match &hidden.name {
            alias if alias != name => {
                format!("Perhaps you meant to reference the table alias \"{alias}\".")
            }
            _ => format!(
                "There is an entry for table \"{name}\", but it cannot be referenced from this \
                 part of the query."
            ),
        };
        let message = format!("invalid reference to FROM-clause entry for table \"{name}\"");
        Err(Error::new(code::UNDEFINED_TABLE, message)
            .hint(hint)
            .at(offset))
    }

    /// The relations of all levels, visible or not, innermost first.
    fn all_relations(&self) -> impl Iterator<Item = &Relation> {
        self.levels.iter().rev().flat_map(|level| {
            let given = level
                .scope
                .entries
                .iter()
                .filter(|_| level.relations.is_empty());
            level
                .relations
                .iter()
                .chain(given.map(|entry| &entry.relation))
                .map(|r| &**r)
        })
    }

    fn missing_column(&self, qualifier: Option<&String>, name: &str) -> Error {
        if SYSTEM_COLUMNS.contains(&name) && self.all_relations().next().is_some() {
            return Error::unsupported(format_args!("system column \"{name}\""));
        }

        let message = match qualifier {
            Some(table) => format!("column {table}.{name} does not exist"),
            None => format!("column \"{name}\" does not exist"),
        };
        let error = Error::new(code::UNDEFINED_COLUMN, message);
        let mut similar = Vec::new();
        for relation in self.all_relations() {
            let table = &relation.name;
            let penalty = qualifier.map_or(0, |qualifier| edits(qualifier, table));
            for column in relation.fields.iter().map(|field| &field.column.name) {
                let distance = edits(column, name);
                if distance + penalty == 0 {
                    return error.hint(format!(
                        "There is a column named \"{name}\" in table \"{table}\", but it cannot \
                         be referenced from this part of the query."
                    ));
                }
                if distance <= name.len() / 2 && distance + penalty <= EDITS_MAX {
                    similar.push((
                        distance + penalty,
                        format!("the column \"{table}.{column}\""),
                    ));
                }
            }
        }
        let least = similar.iter().map(|found| found.0).min();
        similar.retain(|found| Some(found.0) == least);
        match &similar[..] {
            [(_, only)] => error.hint(format!("Perhaps you meant to reference {only}.")),
            [(_, a), (_, b)] => error.hint(format!("Perhaps you meant to reference {a} or {b}.")),
            _ => error,
        }
    }
}

/// The Levenshtein distance.
fn edits(a: &str, b: &str) -> usize {
    let mut row: Vec<usize> = (0..=b.chars().count()).collect();
    for x in a.chars() {
        let mut diagonal = row[0];
        row[0] += 1;
        for (at, y) in b.chars().enumerate() {
            let best = (diagonal + usize::from(x != y)).min(row[at].min(row[at + 1]) + 1);
            diagonal = std::mem::replace(&mut row[at + 1], best);
        }
    }
    row[row.len() - 1]
}
