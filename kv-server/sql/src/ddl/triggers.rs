//! Creates, changes and drops triggers.

use flotilla_sql_store::Mode;
use flotilla_sql_syntax::ast::routine::fires::{
    BEFORE, DELETE, INSERT, INSTEAD, ROW, TRUNCATE, UPDATE,
};
use flotilla_sql_syntax::ast::routine::{CreateTrigger, RoutineName, TriggerChange};
use flotilla_sql_syntax::ast::{self, ObjectKind, QualifiedName};
use flotilla_sql_types::{Error, Result, code, reference};

use super::{expressions, indexes, names, storages};
use crate::query::{Binder, Scope};
use crate::schema::routine::{TRIGGER, Trigger};
use crate::schema::{Expression, Kind, Object, Privileges, Space, Table, Timing};
use crate::txn::Context;

const BUILT_IN: [&str; 3] = [
    "suppress_redundant_updates_trigger",
    "tsvector_update_trigger",
    "tsvector_update_trigger_column",
];

fn table_of(found: Option<names::Found>, name: &QualifiedName) -> Result<Option<Table>> {
    match found.map(|it| (it.object, it.index)) {
        None => Ok(None),
        Some((Object::Table(table), None)) if matches!(table.kind, Kind::Table | Kind::View) => {
            Ok(Some(Table::clone(&table)))
        }
        Some(_) => Err(Error::new(
            code::WRONG_OBJECT_TYPE,
            format!("relation \"{}\" cannot have triggers", name.name),
        )),
    }
}

fn check_form(it: &CreateTrigger, table: &Table) -> Result<()> {
    const LACKING: &str = code::FEATURE_NOT_SUPPORTED;
    const INVALID: &str = code::INVALID_OBJECT_DEFINITION;
    let (has, is_view, [old, new]) = (
        |bits: u8| it.kind & bits != 0,
        table.kind == Kind::View,
        &it.transitions,
    );
    let (has_tables, has_columns) = (old.is_some() || new.is_some(), !it.columns.is_empty());
    #[rustfmt::skip]
    let rules = [
        (!is_view && has(INSTEAD), "", "Tables cannot have INSTEAD OF triggers."),
        (is_view && has(ROW) && !has(INSTEAD), "", "Views cannot have row-level BEFORE or AFTER triggers."),
        (is_view && has(TRUNCATE), "", "Views cannot have TRUNCATE triggers."),
        (has(ROW) && has(TRUNCATE), LACKING, "TRUNCATE FOR EACH ROW triggers are not supported"),
        (has(INSTEAD) && !has(ROW), LACKING, "INSTEAD OF triggers must be FOR EACH ROW"),
        (has(INSTEAD) && it.condition.is_some(), LACKING, "INSTEAD OF triggers cannot have WHEN conditions"),
        (has(INSTEAD) && has_columns, LACKING, "INSTEAD OF triggers cannot have column lists"),
        (has_tables && is_view, "", "Triggers on views cannot have transition tables."),
        (has_tables && has(BEFORE), INVALID, "transition table name can only be specified for an AFTER trigger"),
        (has_tables && has(TRUNCATE), LACKING, "TRUNCATE triggers with transition tables are not supported"),
        (has_tables && (it.kind & !ROW).count_ones() > 1, LACKING, "transition tables cannot be specified for triggers with more than one event"),
        (has_tables && has_columns, LACKING, "transition tables cannot be specified for triggers with column lists"),
        (new.is_some() && !has(INSERT | UPDATE), INVALID, "NEW TABLE can only be specified for an INSERT or UPDATE trigger"),
        (old.is_some() && !has(DELETE | UPDATE), INVALID, "OLD TABLE can only be specified for a DELETE or UPDATE trigger"),
        (has_tables && old == new, INVALID, "OLD TABLE name and NEW TABLE name cannot be the same"),
    ];
    match rules.into_iter().find(|rule| rule.0) {
        None => Ok(()),
        Some((_, "", detail)) => Err(Error::new(
            code::WRONG_OBJECT_TYPE,
            format!("\"{}\" is a {}", table.name, table.noun()),
        )
        .detail(detail)),
        Some((_, code, text)) => Err(Error::new(code, text)),
    }
}

fn condition(cx: &Context, table: &Table, kind: u8, expr: &ast::Expr) -> Result<Expression> {
    expressions::check_nodes(expr, "trigger WHEN condition", true)?;
    let mut binder = Binder::new(cx.catalog(), &cx.types, Vec::new()).with_notes();
    let bound = binder.condition(expr, &Scope::of_trigger(table), "trigger WHEN conditions")?;
    for slot in bound.columns() {
        let problem = match slot.checked_sub(table.columns.len() + 1) {
            _ if kind & ROW == 0 => {
                "statement trigger's WHEN condition cannot reference column values"
            }
            None if kind & INSERT != 0 => {
                "INSERT trigger's WHEN condition cannot reference OLD values"
            }
            Some(_) if kind & DELETE != 0 => {
                "DELETE trigger's WHEN condition cannot reference NEW values"
            }
            Some(at)
                if kind & BEFORE != 0
                    && table
                        .columns
                        .get(at)
                        .is_some_and(|it| it.generated.is_some()) =>
            {
                "BEFORE trigger's WHEN condition cannot reference NEW generated columns"
            }
            _ => continue,
        };
        return Err(Error::new(code::INVALID_OBJECT_DEFINITION, problem)
            .at(bound.find_column(&|it| it == slot).unwrap_or(expr.offset)));
    }
    binder.current_expression(expr, true)
}

fn function(cx: &Context, name: &QualifiedName) -> Result<u32> {
    if matches!(name.schema.as_deref(), None | Some("pg_catalog"))
        && BUILT_IN.contains(&&*name.name)
    {
        return Ok(reference::functions_named(&name.name)[0].oid);
    }
    let named = cx.catalog().find_routine(&RoutineName {
        kind: "function",
        name: name.clone(),
        parameters: Some(Vec::new()),
    })?;
    cx.catalog().check_execute(named.oid)?;
    match named.routine() {
        Some(routine) if routine.result.0 == TRIGGER && !routine.returns_set => Ok(named.oid),
        _ => Err(Error::new(
            code::INVALID_OBJECT_DEFINITION,
            format!("function {} must return type trigger", name.name),
        )),
    }
}

/// Adds a trigger in the order of names, in which triggers fire.
fn add(table: &mut Table, trigger: Trigger) -> Result<()> {
    let Err(at) = table
        .triggers
        .binary_search_by(|it| it.name.cmp(&trigger.name))
    else {
        return Err(Error::new(
            code::DUPLICATE_OBJECT,
            format!(
                "trigger \"{}\" for relation \"{}\" already exists",
                trigger.name, table.name
            ),
        ));
    };
    table.triggers.insert(at, trigger);
    Ok(())
}

pub(super) fn position(table: &Table, name: &str) -> Result<usize> {
    let missing = || {
        Error::new(
            code::UNDEFINED_OBJECT,
            format!(
                "trigger \"{name}\" for table \"{}\" does not exist",
                table.name
            ),
        )
    };
    table
        .triggers
        .iter()
        .position(|it| it.name == name)
        .ok_or_else(missing)
}

pub(super) async fn create(cx: &mut Context, it: &CreateTrigger) -> Result<()> {
    let found = names::lock_for(
        cx,
        names::Need::Privilege(Privileges::TRIGGER),
        Space::Relations,
        &it.table,
        Mode::ShareRowExclusive,
    )
    .await?;
    let Some(mut table) = table_of(found, &it.table)? else {
        return cx
            .catalog()
            .relation(it.table.schema.as_deref(), &it.table.name)
            .map(drop);
    };
    check_form(it, &table)?;
    let mut columns = Vec::new();
    for name in &it.columns {
        match table.find_column(&name.text)? {
            at if columns.contains(&at) => {
                return Err(Error::new(
                    code::DUPLICATE_COLUMN,
                    format!("column \"{}\" specified more than once", name.text),
                ));
            }
            at => columns.push(at),
        }
    }
    if it.constraint.is_some() {
        indexes::check_constraint_name(&table, &it.name.text)?;
    }
    let replaced = position(&table, &it.name.text)
        .ok()
        .filter(|at| it.replaces && table.triggers[*at].constraint.is_none());
    let (oid, comment) = match replaced.map(|at| table.triggers.remove(at)) {
        Some(old) => (old.oid, old.comment),
        None => (storages::new_id(cx, table.schema).await?, None),
    };
    let [old_table, new_table] = it.transitions.clone();
    let trigger = Trigger {
        oid,
        name: it.name.text.clone(),
        kind: it.kind,
        state: b'O',
        columns,
        condition: it
            .condition
            .as_ref()
            .map(|expr| condition(cx, &table, it.kind, expr))
            .transpose()?,
        function: function(cx, &it.function)?,
        arguments: it.arguments.clone(),
        constraint: it
            .constraint
            .map(|(is_deferrable, is_deferred)| Timing::new(is_deferrable, is_deferred)),
        referenced: it
            .referenced
            .as_ref()
            .map(|name| {
                cx.catalog()
                    .table(name.schema.as_deref(), &name.name)
                    .map(|it| it.oid)
            })
            .transpose()?,
        old_table,
        new_table,
        comment,
    };
    add(&mut table, trigger)?;
    storages::save(cx, &table).await.map(drop)
}

pub(super) async fn change(
    cx: &mut Context,
    name: &str,
    table: &QualifiedName,
    how: &TriggerChange,
) -> Result<()> {
    let if_exists = matches!(how, TriggerChange::Drop { if_exists: true });
    let found = match how {
        TriggerChange::Comment(_) => names::lock_whole(cx, ObjectKind::Table, table).await?,
        _ => {
            names::lock_existing(
                cx,
                ObjectKind::Table,
                table,
                Mode::ShareRowExclusive,
                if_exists,
            )
            .await?
        }
    };
    let Some(mut table) = table_of(found, table)? else {
        return Ok(());
    };
    let trigger = match position(&table, name) {
        Err(error) if if_exists => {
            return names::skip_missing(
                cx,
                true,
                Error::new(
                    error.code,
                    format!(
                        "trigger \"{name}\" for relation \"{}\" does not exist",
                        table.name
                    ),
                ),
            );
        }
        at => table.triggers.remove(at?),
    };
    match how {
        TriggerChange::Drop { .. } => {}
        TriggerChange::Rename(new) => add(
            &mut table,
            Trigger {
                name: new.text.clone(),
                ..trigger
            },
        )?,
        TriggerChange::Comment(text) => add(
            &mut table,
            Trigger {
                comment: text.clone(),
                ..trigger
            },
        )?,
    }
    storages::save(cx, &table).await.map(drop)
}
