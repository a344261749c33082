//! The items of `FROM`: tables, subqueries, functions and joins.

use std::ops::Range;
use std::sync::Arc;

use flotilla_sql_syntax::ast::{self, ExprKind, FromItem, JoinCondition, JoinKind};
use flotilla_sql_types::{Error, NO_MODIFIER, Result, Type, budget, code};

use super::call::{SetColumns, returns_set};
use super::coerce::common_type;
use super::names::column_name;
use super::query::computed_column;
use super::scope::{Entry, Field, Kind, Relation, open_fields};
use super::size::{FIELD_BYTES, count_copy};
use super::{Binder, Dependencies, OutputColumn, Scope, Typed, fail, unsupported};
use crate::query::logical::{BoundIndex, Derived, Group, Item, Query, TableItem};
use crate::query::plan::{Expr, Op};
use crate::query::rewrite::normalize;
use crate::schema::{self, BY_OID, Privileges, Table};

/// The most slots of one `FROM`.
const SLOTS_MAX: usize = 32_767;

/// Items of `FROM`, and the names that they define.
#[derive(Default)]
pub(super) struct Sources {
    pub(super) group: Group,
    pub(super) entries: Vec<Entry>,
}

impl Dependencies {
    fn derived(self, query: Query, alias: &str) -> Derived {
        Derived {
            captures: self.captures,
            is_volatile: self.is_volatile,
            ..Derived::new(query, alias, 0..0)
        }
    }
}

impl Binder<'_> {
    /// Adds items to those in `sources`, and makes all of them the scope of the current level.
    pub(super) fn sources(&mut self, mut sources: Sources, from: &[FromItem]) -> Result<Group> {
        for item in from {
            let more = self.source(item, &sources.entries)?;
            check_names(&sources.entries, &more.entries)?;
            sources.entries.extend(more.entries);
            sources.group.append(more.group);
        }
        self.level().scope.entries = sources.entries;
        Ok(sources.group)
    }

    /// Binds one item. With `LATERAL` it can refer to `before`.
    fn source(&mut self, item: &FromItem, before: &[Entry]) -> Result<Sources> {
        self.level().clause = "FROM clause of their own query level";
        match item {
            FromItem::Table { name, alias } => self.named_source(name, alias.as_ref()),
            FromItem::Subquery {
                query,
                alias,
                is_lateral,
            } => self.derived_table(query, alias, if *is_lateral { before } else { &[] }),
            FromItem::Function {
                call,
                alias,
                column_types,
                with_ordinality,
            } => self.function_source(call, alias.as_ref(), column_types, *with_ordinality, before),
            FromItem::Join(join) => {
                let outer = (self.descend(1)?, self.level().is_in_outer_join);
                self.level().is_in_outer_join |= join.kind != JoinKind::Inner;
                let sources = self.join(join, before)?;
                (self.depth, self.level().is_in_outer_join) = outer;
                Ok(sources)
            }
        }
    }

    fn named_source(
        &mut self,
        name: &ast::QualifiedName,
        alias: Option<&ast::Alias>,
    ) -> Result<Sources> {
        let own_name = alias.map(|alias| &*alias.name.text);
        let renamed = alias.map_or(&[][..], |alias| &alias.columns);
        if let Some((query, columns)) = self.common_table(name)? {
            let kind = if let Query::WorkTable(_) = query {
                Kind::WorkTable
            } else {
                Kind::Common
            };
            let source = Derived::new(query, own_name.unwrap_or(&name.name), 0..0);
            return self.add_source(source, kind, columns, renamed);
        }
        if let Some(found) = self.transition_table(name) {
            return self.transition_source(found, own_name.unwrap_or(&name.name), renamed);
        }
        self.catalog.check_database(name)?;
        // Definitions name users' relations by oid.
        let implied = self.is_in_definition.then_some("pg_catalog");
        let schema = name.schema.as_deref().or(implied);
        let shown = own_name.unwrap_or(&name.name);
        let mut sources = match self
            .catalog
            .relation(schema, &name.name)
            .map_err(|e| e.at(name.offset))?
        {
            schema::Relation::Index(..) => {
                return fail(
                    code::WRONG_OBJECT_TYPE,
                    format!("\"{}\" is an index", name.name),
                    name.offset,
                );
            }
            schema::Relation::Sequence(sequence) => {
                self.require(sequence.oid, Privileges::SELECT, &[]);
                self.sequence_source(sequence, shown)?
            }
            schema::Relation::Table(table) => {
                if let Some(notes) = &mut self.notes {
                    notes.tables.insert(name.offset, table.clone());
                    notes.uses.insert((table.oid, 0));
                    notes.has_renamed_columns |= table
                        .columns
                        .iter()
                        .zip(renamed)
                        .any(|(column, old)| !column.is_dropped && column.name != old.text);
                }
                self.require(table.oid, Privileges::SELECT, &[]);
                match table.kind {
                    schema::Kind::View => self.view_source(table, shown)?,
                    schema::Kind::Unpopulated if !self.is_dry_run => {
                        let text = format!(
                            "materialized view \"{}\" has not been populated",
                            table.name
                        );
                        return Err(Error::new(code::OBJECT_NOT_IN_PREREQUISITE_STATE, text)
                            .hint("Use the REFRESH MATERIALIZED VIEW command."));
                    }
                    _ => self.add_table(table, own_name)?,
                }
            }
        };
        if !renamed.is_empty()
            && let Some(mut relation) = self.level().relations.pop().map(Arc::unwrap_or_clone)
        {
            match schema {
                Some(BY_OID) => relation.pin(renamed),
                _ => relation.rename(renamed)?,
            }
            sources.entries[0].relation = Arc::new(relation);
            self.level()
                .relations
                .push(sources.entries[0].relation.clone());
        }
        Ok(sources)
    }

    pub(super) fn add_table(&mut self, table: &Arc<Table>, alias: Option<&str>) -> Result<Sources> {
        self.table_references += 1;
        let base = self.level().allocate(table.columns.len() + 1);
        let relation = Relation::table(table, alias, base, Kind::Table(table.clone()));
        let (alias, indexes) = (alias.map(str::to_owned), self.bound_indexes(table, base)?);
        let item = Item::Table(TableItem {
            table: table.clone(),
            alias,
            base,
            indexes,
        });
        let mut sources = self.add_item(item, relation, &[])?;
        sources.group.conditions.extend(self.row_filter(table));
        Ok(sources)
    }

    fn bound_indexes(&mut self, table: &Table, base: usize) -> Result<Vec<BoundIndex>> {
        let is_plain = |index: &schema::Index| {
            index.predicate.is_none() && index.parts.iter().all(|part| part.column().is_some())
        };
        if table.indexes.iter().all(is_plain) {
            return Ok(Vec::new());
        }
        let mut scope = Scope {
            width: base,
            ..Scope::empty()
        };
        scope.push_table(table, None);
        let notes = self.notes.take();
        let mut indexes = Vec::new();
        for index in &table.indexes {
            let parts = index.parts.iter().map(|part| match &part.source {
                schema::Source::Column(position) => Ok(Expr::column(base + position)),
                schema::Source::Expression(stored) => Ok(self.stored(stored, &scope)?.expr),
            });
            let parts = parts.collect::<Result<_>>()?;
            let mut predicate = Vec::new();
            if let Some(stored) = &index.predicate {
                normalize(self.stored_condition(stored, &scope)?, false, &|_| None)
                    .split_into(&mut predicate);
            }
            indexes.push(BoundIndex { parts, predicate });
        }
        self.notes = notes;
        Ok(indexes)
    }

    fn derived_table(
        &mut self,
        query: &ast::Query,
        alias: &ast::Alias,
        visible: &[Entry],
    ) -> Result<Sources> {
        self.has_subqueries = true;

        self.level().scope.entries = visible.to_vec();
        let table_references = self.table_references;
        let (rows, dependencies) = self.capturing(|binder| binder.resolved_rows(query))?;
        let source = dependencies.derived(rows.query, &alias.name.text);
        let has_tables = self.table_references > table_references;
        let kind = if has_tables {
            Kind::Subquery
        } else {
            Kind::Other
        };
        self.add_source(source, kind, rows.columns, &alias.columns)
    }

    fn function_source(
        &mut self,
        call: &ast::Expr,
        alias: Option<&ast::Alias>,
        column_types: &[ast::TypeName],
        with_ordinality: bool,
        visible: &[Entry],
    ) -> Result<Sources> {
        self.level().scope.entries = visible.to_vec();
        let (name, names) = alias.map_or((column_name(call), &[][..]), |alias| {
            (&alias.name.text, &alias.columns)
        });
        let ((query, mut columns), dependencies) = self.capturing(|binder| {
            match binder.routine_rows(call, name, names, column_types)? {
                Some((query, column)) => Ok((query, vec![column])),
                None => binder.built_in_rows(call, name),
            }
        })?;
        let mut source = dependencies.derived(query, name);
        if with_ordinality {
            source.is_numbered = true;
            columns.push(computed_column("ordinality", Type::INT8, NO_MODIFIER));
        }
        let names = match column_types {
            [] => self.result_names(call, &columns, names),
            _ => names.to_vec(),
        };
        self.add_source(source, Kind::Function, columns, &names)
    }

    fn built_in_rows(
        &mut self,
        call: &ast::Expr,
        name: &str,
    ) -> Result<(Query, Vec<OutputColumn>)> {
        let (query, (columns, collation)) = self.function_rows(call)?;
        if !self.has_legacy_rules && columns.iter().any(|column| column.1 == Type::RECORD) {
            return unsupported("a function in FROM that returns records", call.offset);
        }
        let column = |(own, ty): (Option<&str>, _)| OutputColumn {
            collation: Typed::column(0, ty, NO_MODIFIER)
                .collated(collation)
                .collation,
            ..computed_column(own.unwrap_or(name), ty, NO_MODIFIER)
        };
        Ok((query, columns.into_iter().map(column).collect()))
    }

    fn function_rows(&mut self, expr: &ast::Expr) -> Result<(Query, SetColumns)> {
        self.enter(Scope::empty(), "functions in FROM");
        let rows = match &expr.kind {
            ExprKind::Call(call) if returns_set(call) => {
                let (call, columns) = self.set_call(call, expr.offset)?;
                (Query::Function(Box::new(call)), columns)
            }
            _ => {
                let value = self.bind(expr)?;
                (
                    Query::Values([vec![value.expr]].into()),
                    (vec![(None, value.ty)], value.collation),
                )
            }
        };
        self.leave();
        Ok(rows)
    }

    /// Gives slots to the columns of a source.
    pub(super) fn add_source(
        &mut self,
        mut source: Derived,
        kind: Kind,
        columns: Vec<OutputColumn>,
        renamed: &[ast::Name],
    ) -> Result<Sources> {
        let needs_witness = self.level().is_in_outer_join && !source.is_numbered;
        let count = (columns.len() + usize::from(needs_witness)).max(1);
        let base = self.level().allocate(count);
        source.is_numbered |= needs_witness;
        let field = |(column, slot)| Field {
            column,
            expr: Expr::column(slot),
        };
        let (fields, slots) = (
            columns.into_iter().zip(base..).map(field).collect(),
            base..base + count,
        );
        let relation = Relation {
            name: source.alias.clone(),
            kind,
            fields,
            slots: slots.clone(),
        };
        self.add_item(
            Item::Derived(Box::new(Derived { slots, ..source })),
            relation,
            renamed,
        )
    }

    fn add_item(
        &mut self,
        item: Item,
        mut relation: Relation,
        names: &[ast::Name],
    ) -> Result<Sources> {
        self.expand_composite_result(&mut relation)?;
        self.secure(&mut relation)?;
        relation.rename(names)?;
        if self.level().is_in_outer_join {
            // The last slot has the row's key or its number.
            self.level().witnesses.push(relation.slots.end - 1);
        }
        self.height.add(1)?;

        if relation.slots.end > SLOTS_MAX {
            let message = format!("joins can have at most {SLOTS_MAX} columns");
            return Err(Error::new(code::PROGRAM_LIMIT_EXCEEDED, message));
        }
        budget::allocate(relation.fields.len() * FIELD_BYTES)?;
        let relation = Arc::new(relation);
        self.level().relations.push(relation.clone());
        Ok(Sources {
            group: Group {
                items: vec![item],
                conditions: Vec::new(),
            },
            entries: vec![Entry::new(relation)],
        })
    }

    fn join(&mut self, join: &ast::Join, before: &[Entry]) -> Result<Sources> {
        let left = self.source(&join.left, before)?;
        let right = self.source(&join.right, &[before, &left.entries].concat())?;
        check_names(&left.entries, &right.entries)?;
        let mut conditions = Vec::new();
        if let JoinCondition::On(condition) = &join.condition {
            let level = self.level();
            level.scope.entries = [&left.entries[..], &right.entries].concat();
            level.clause = "JOIN/ON";
            self.test(condition, "JOIN/ON")?.split_into(&mut conditions);
        }
        self.finish_join(join, left, right, conditions)
    }

    fn finish_join(
        &mut self,
        join: &ast::Join,
        left: Sources,
        right: Sources,
        mut conditions: Vec<Expr>,
    ) -> Result<Sources> {
        let fields = self.join_fields(join, &left.entries, &right.entries, &mut conditions)?;
        let (left_slots, right_slots) = (left.group.slots(), right.group.slots());
        if matches!(join.kind, JoinKind::Right | JoinKind::Full) {
            self.refuse_lateral(&right.group, &left_slots)?;
            self.level().nullable.push(left_slots.clone());
        }
        if matches!(join.kind, JoinKind::Left | JoinKind::Full) {
            self.level().nullable.push(right_slots.clone());
        }
        let group = join_groups(join.kind, left.group, right.group, conditions);
        let name = join
            .alias
            .as_ref()
            .map_or(String::new(), |alias| alias.name.text.clone());
        let slots = left_slots.start..right_slots.end;
        let mut relation = Relation {
            name,
            kind: Kind::Join,
            fields,
            slots,
        };
        let mut entries = Vec::new();
        if let Some(alias) = &join.alias {
            relation.rename(&alias.columns)?;
        } else {
            let named = left.entries.into_iter().chain(right.entries);
            let named = named.filter(|entry| !entry.relation.name.is_empty());
            entries.extend(named.map(|entry| Entry {
                is_joined: true,
                ..entry
            }));
        }
        entries.push(Entry::new(Arc::new(relation)));
        Ok(Sources { group, entries })
    }

    /// Fails if the right side of a right or a full join refers to the left one.
    fn refuse_lateral(&mut self, right: &Group, left: &Range<usize>) -> Result<()> {
        let mut relations = self.level().relations.iter();
        let Some(read) = relations.find(|r| left.contains(&r.slots.start) && right.reads(&r.slots))
        else {
            return Ok(());
        };
        let message = format!(
            "invalid reference to FROM-clause entry for table \"{}\"",
            read.name
        );
        Err(Error::new(code::INVALID_COLUMN_REFERENCE, message)
            .detail("The combining JOIN type must be INNER or LEFT for a LATERAL reference."))
    }

    /// The columns of a join: those of `USING` once, then the others. Adds the conditions of `USING`.
    fn join_fields(
        &mut self,
        join: &ast::Join,
        left: &[Entry],
        right: &[Entry],
        conditions: &mut Vec<Expr>,
    ) -> Result<Vec<Field>> {
        let names: Vec<&String> = match &join.condition {
            JoinCondition::Using(names) => names.iter().map(|name| &name.text).collect(),
            JoinCondition::Natural => {
                let names = open_fields(left).map(|field| &field.column.name);
                names
                    .filter(|name| open_fields(right).any(|f| f.column.name == **name))
                    .collect()
            }
            JoinCondition::Cross | JoinCondition::On(_) => Vec::new(),
        };
        if let Some(notes) = &mut self.notes {
            for (item, entries) in [(&join.left, left), (&join.right, right)] {
                let names = open_fields(entries).map(|field| field.column.name.clone());
                notes
                    .joined
                    .insert(std::ptr::from_ref(item).addr(), names.collect());
            }
            notes.pins_names |= !names.is_empty() || join.alias.is_some();
            notes.merged.insert(
                std::ptr::from_ref(join).addr(),
                names.iter().map(|name| (*name).clone()).collect(),
            );
            let merged = open_fields(left)
                .chain(open_fields(right))
                .filter(|field| names.contains(&&field.column.name));
            notes
                .uses
                .extend(merged.map(|field| (field.column.table, field.column.number as u32)));
        }
        let mut fields = Vec::new();
        for (at, name) in names.iter().enumerate() {
            if names[..at].contains(name) {
                let message =
                    format!("column name \"{name}\" appears more than once in USING clause");
                return Err(Error::new(code::DUPLICATE_COLUMN, message));
            }
            let (ours, theirs) = (
                using_field(left, name, "left")?,
                using_field(right, name, "right")?,
            );
            // These references are not in the statement, so errors have no position.
            let merged = self
                .merge_fields(join.kind, ours, theirs)
                .map_err(|mut error| {
                    error.position = None;
                    error
                })?;
            conditions.push(merged.1);
            fields.push(merged.0);
        }
        let all = open_fields(left).chain(open_fields(right));
        fields.extend(
            all.filter(|field| !names.contains(&&field.column.name))
                .cloned(),
        );
        Ok(fields)
    }

    /// The one column that stands for two of `USING`, and their condition.
    fn merge_fields(
        &mut self,
        kind: JoinKind,
        left: &Field,
        right: &Field,
    ) -> Result<(Field, Expr)> {
        count_copy(&left.expr).and(count_copy(&right.expr))?;
        for field in [left, right] {
            self.check_read(self.levels.len() - 1, &field.expr);
        }
        let (ours, theirs) = (left.typed(0), right.typed(0));
        let (ty, modifier) = common_type("JOIN/USING", &[&ours, &theirs])?;
        let collation = self.common_collation([&ours, &theirs])?;
        let condition = self.operate("=", ours.clone(), theirs.clone(), 0)?.expr;
        let (ours, theirs) = (self.implicit(ours, ty)?, self.implicit(theirs, ty)?);
        let is_right_exact = left.column.ty != ty && right.column.ty == ty;
        let (expr, origin) = match kind {
            JoinKind::Inner if is_right_exact => (theirs, Some(&right.column)),
            JoinKind::Inner | JoinKind::Left => (ours, Some(&left.column)),
            JoinKind::Right => (theirs, Some(&right.column)),
            JoinKind::Full => (Expr::Apply(Op::Coalesce, vec![ours, theirs]), None),
        };
        let column = match origin {
            Some(column) if (column.ty, column.modifier) == (ty, modifier) => column.clone(),
            _ => OutputColumn {
                collation,
                ..computed_column(&left.column.name, ty, modifier)
            },
        };
        Ok((Field { column, expr }, condition))
    }
}

fn join_groups(kind: JoinKind, mut left: Group, right: Group, mut conditions: Vec<Expr>) -> Group {
    match kind {
        JoinKind::Inner => {
            left.append(right);
            left.conditions.append(&mut conditions);
            left
        }
        JoinKind::Left => left.left_join(right, conditions),
        JoinKind::Right => right.left_join(left, conditions),
        JoinKind::Full => Group {
            items: vec![Item::Full(Box::new([left, right]), conditions)],
            conditions: Vec::new(),
        },
    }
}

fn using_field<'f>(entries: &'f [Entry], name: &str, side: &str) -> Result<&'f Field> {
    let mut found = open_fields(entries).filter(|field| field.column.name == name);
    match (found.next(), found.next()) {
        (Some(field), None) => Ok(field),
        (None, _) => Err(Error::new(
            code::UNDEFINED_COLUMN,
            format!("column \"{name}\" specified in USING clause does not exist in {side} table"),
        )),
        _ => Err(Error::new(
            code::AMBIGUOUS_COLUMN,
            format!("common column name \"{name}\" appears more than once in {side} table"),
        )),
    }
}

/// Fails if two relations have the same name.
fn check_names(known: &[Entry], new: &[Entry]) -> Result<()> {
    let clash = |a: &Relation, b: &Relation| match (&a.kind, &b.kind) {
        // Tables of different schemas may keep their names.
        (Kind::Table(x), Kind::Table(y))
            if x.oid != y.oid && x.name == a.name && y.name == b.name =>
        {
            false
        }
        _ => a.name == b.name && !a.name.is_empty(),
    };
    match new
        .iter()
        .map(|entry| &entry.relation)
        .find(|a| known.iter().any(|b| clash(a, &b.relation)))
    {
        None => Ok(()),
        Some(relation) => Err(Error::new(
            code::DUPLICATE_ALIAS,
            format!("table name \"{}\" specified more than once", relation.name),
        )),
    }
}
