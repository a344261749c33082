//! The rows of domains and composite types. A domain has no relation, so its `pg_node_tree` has `@` and its oid before the colon.

use flotilla_sql_types::{Modifier, NO_MODIFIER, Result, Type, reference};

use super::rows::{
    Address, CLASS, NAMESPACE, PG_CONSTRAINT, TYPE, alignment, category, collation_oid, comment,
    depend, depend_on, storage_mode,
};
use super::{Rows, row};
use crate::schema::{
    CONSTRAINT, Column, Object, Objects, Space, Table, domain_array, domain_of, type_object,
};

impl Objects {
    fn has_type(&self, schema: u32, name: &str) -> bool {
        self.in_schema(Space::Types, schema, name).is_some()
            || matches!(self.in_schema(Space::Relations, schema, name), Some(Object::Table(table)) if table.name == name)
    }

    /// Whether an object's type and array may compete with others for their names.
    pub(super) fn may_collide(&self, object: &Object) -> bool {
        object.name().starts_with('_')
            || self.has_type(object.schema(), &format!("_{}", object.name()))
    }

    /// The array of a type has its name after as many underscores as make it unique. Shorter names choose first.
    pub(super) fn array_underscores(&self, object: &Object) -> usize {
        if !self.may_collide(object) {
            return 1;
        }
        let stem = object.name().trim_start_matches('_');
        let is_taken = |count: usize| self.has_type(object.schema(), &("_".repeat(count) + stem));
        let (own, mut last) = (object.name().len() - stem.len(), 0);
        for count in (0..own).filter(|count| is_taken(*count)).chain([own]) {
            last = last.max(count) + 1;
            while is_taken(last) {
                last += 1;
            }
        }
        last - own
    }
}

impl Rows {
    pub(super) fn array_name(&self, element: &str) -> String {
        let mut name = "_".repeat(self.underscores) + element;
        name.truncate(name.floor_char_boundary(63));
        name
    }

    pub(super) fn descriptor(&self, oid: u32) -> Option<&Table> {
        match &self.entries.as_ref()?.get(&oid)?.object {
            Object::Table(table) => Some(table),
            _ => None,
        }
    }

    /// The type and the modifier of a column, as the catalog shows them.
    pub(super) fn declared_type(&self, column: &Column) -> (u32, Modifier) {
        match domain_of(column.modifier).and_then(|oid| self.descriptor(oid)) {
            Some(domain) if domain.columns[0].ty == column.ty => (domain.oid, NO_MODIFIER),
            Some(domain) => (domain_array(domain.oid), NO_MODIFIER),
            None => (column.ty.0, column.modifier),
        }
    }
}

pub(super) fn depend_on_type(rows: &mut Rows, from: Address, column: &Column) -> Result<()> {
    let element = domain_of(column.modifier).unwrap_or(column.ty.0 & !1);
    match type_object(column.ty, column.modifier) {
        Some(_) if !column.is_dropped => depend(rows, from, (TYPE, element, 0), "n"),
        _ => Ok(()),
    }
}

fn array(table: &Table, oid: u32, element: u32, collation: u32, rows: &mut Rows) -> Result<()> {
    let functions = reference::data_type(Type::INT4_ARRAY).map_or([0; 8], |known| known.functions);
    row!(
        rows,
        pg_type,
        oid = oid,
        typname = rows.array_name(&table.name),
        typnamespace = table.schema,
        typlen = -1,
        typcategory = "A",
        typelem = element,
        typinput = functions[0],
        typoutput = functions[1],
        typreceive = functions[2],
        typsend = functions[3],
        typanalyze = functions[6],
        typsubscript = functions[7],
        typalign = "d",
        typstorage = "x",
        typcollation = collation
    );
    depend(rows, (TYPE, oid, 0), (TYPE, element, 0), "i")
}

pub(super) fn row_type(table: &Table, rows: &mut Rows) -> Result<()> {
    let oid = Type::row_of(table.oid).0;
    row!(
        rows,
        pg_type,
        oid = oid,
        typname = &table.name,
        typnamespace = table.schema,
        typlen = -1,
        typtype = "c",
        typcategory = "C",
        typrelid = table.oid,
        typarray = oid + 1,
        typalign = "d",
        typstorage = "x"
    );
    let (ty, relation) = ((TYPE, oid, 0), (CLASS, table.oid, 0));
    let (part, whole) = if table.is_type() {
        (relation, ty)
    } else {
        (ty, relation)
    };
    depend(rows, part, whole, "i")?;
    array(table, oid + 1, oid, 0, rows)
}

pub(super) fn domain(table: &Table, rows: &mut Rows) -> Result<()> {
    const DOMAIN_IN: u32 = 2597;
    const DOMAIN_RECV: u32 = 2598;
    let (oid, own, value) = (table.oid, (TYPE, table.oid, 0), &table.columns[0]);
    let (ty, (base, modifier)) = (value.ty, rows.declared_type(value));
    let collation = collation_oid(ty, value.collation.as_deref());
    let model = match ty.element() {
        Some(_) => Type::INT4_ARRAY,
        None if ty.is_composite() => Type::RECORD,
        None => ty,
    };
    let functions =
        reference::data_type(model).map_or(super::rows::ENUM_FUNCTIONS, |known| known.functions);
    let default = value.default.as_ref().map(|it| it.unmarked());
    row!(
        rows,
        pg_type,
        oid = oid,
        typname = &table.name,
        typnamespace = table.schema,
        typlen = i32::from(ty.size()),
        typbyval = (1..=8).contains(&ty.size()),
        typtype = "d",
        typcategory = category(ty),
        typarray = ty.array().map_or(0, |_| domain_array(oid)),
        typinput = DOMAIN_IN,
        typoutput = functions[1],
        typreceive = DOMAIN_RECV,
        typsend = functions[3],
        typalign = alignment(ty),
        typstorage = storage_mode(ty),
        typnotnull = value.is_not_null,
        typbasetype = base,
        typtypmod = modifier,
        typndims = i32::from(ty.element().is_some()),
        typcollation = collation,
        typdefaultbin = default.map(|text| format!("1@{oid}:{text}"))
    );
    if ty.array().is_some() {
        array(table, domain_array(oid), oid, collation, rows)?;
    }
    depend(rows, own, (NAMESPACE, table.schema, 0), "n")?;
    depend_on_type(rows, own, value)?;
    value
        .default
        .iter()
        .flat_map(|it| &it.uses)
        .try_for_each(|used| depend_on(rows, own, *used))?;
    for check in &table.checks {
        row!(
            rows,
            pg_constraint,
            oid = check.oid,
            conname = &check.name,
            connamespace = table.schema,
            contype = "c",
            convalidated = check.is_valid,
            contypid = oid,
            conbin = format!("0@{oid}:{}", check.expression.unmarked())
        );
        let from = (PG_CONSTRAINT, check.oid, 0);
        depend(rows, from, own, "a")?;
        check
            .expression
            .uses
            .iter()
            .try_for_each(|used| depend_on(rows, from, *used))?;
        comment(rows, from, table.comments.get(&(check.oid, CONSTRAINT)))?;
    }
    comment(rows, own, table.comments.get(&(oid, 0)))
}
