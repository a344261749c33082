//! The actions of `ALTER` that change storage parameters and the other [properties](crate::schema::properties) of a relation.

use flotilla_sql_store::Mode;
use flotilla_sql_syntax::ast::{
    AlterTable, Name, NamedOption, ObjectKind, OptionValue, PropertyChange, UNLOGGED,
};
use flotilla_sql_types::{Error, Result, code};

use super::{alter, gin, names, options, storages};
use crate::schema::properties::{COLUMN_OPTIONS, DISABLED, name_of, of_column, set};
use crate::schema::{Index, Kind, Object, Table, is_temporary, refuse_system_column, wrong_kind};
use crate::txn::{Access, Context, Severity};

const STATISTICS_MAX: i64 = 10_000;

fn invalid(message: String) -> Error {
    Error::new(code::INVALID_PARAMETER_VALUE, message)
}

pub(super) async fn alter(cx: &mut Context, statement: &AlterTable) -> Result<()> {
    let AlterTable {
        kind,
        name,
        if_exists,
        actions,
        properties: changes,
    } = statement;
    let modes = changes.iter().map(|change| match change {
        PropertyChange::Options { .. } | PropertyChange::Statistics(..) | PropertyChange::None => {
            Mode::ShareUpdateExclusive
        }
        PropertyChange::RowSecurity(_) => Mode::AccessExclusive,
        _ => Mode::ShareRowExclusive,
    });
    let mode = modes.fold(alter::lock_mode(actions), Mode::max);
    let Some(found) = names::lock_existing(cx, *kind, name, mode, *if_exists).await? else {
        return Ok(());
    };
    if *kind != ObjectKind::Table {
        found.expect(*kind, &name.name)?;
    }
    if !actions.is_empty() {
        Box::pin(alter::table(cx, statement)).await?;
    }
    let mut table = match cx.catalog().object(found.object.oid()) {
        Some(Object::Table(table)) if table.has_storage() => Table::clone(table),
        _ => return Err(Error::unsupported("this change of a view or a sequence")),
    };
    alter::check_no_pending(cx, &table, "ALTER TABLE")?;
    for change in changes {
        cx.checkpoint().await?;
        let mut indexes = table.primary_key.iter_mut().chain(&mut table.indexes);
        match (indexes.find(|index| Some(index.oid) == found.index), change) {
            (None, _) => apply(cx, &mut table, change)?,
            (
                Some(index),
                PropertyChange::Options {
                    column: None,
                    is_reset,
                    options,
                },
            ) => set_parameters(&mut index.options, options, *is_reset)?,
            (Some(_), PropertyChange::None) => {}
            (Some(_), _) => return Err(wrong_kind(&name.name, "a table")),
        }
    }
    storages::save(cx, &table).await.map(drop)
}

fn apply(cx: &mut Context, table: &mut Table, change: &PropertyChange) -> Result<()> {
    match change {
        PropertyChange::Options {
            column: None,
            is_reset,
            options,
        } => set_parameters(&mut table.options, options, *is_reset),
        PropertyChange::Options {
            column: Some(column),
            is_reset,
            options,
        } => options
            .iter()
            .try_for_each(|option| set_column_option(table, column, option, *is_reset)),
        PropertyChange::Statistics(_, target @ ..-1) => {
            Err(invalid(format!("statistics target {target} is too low")))
        }
        PropertyChange::Statistics(column, target) => {
            if *target > STATISTICS_MAX {
                cx.notice(
                    Severity::Warning,
                    code::INVALID_PARAMETER_VALUE,
                    format!("lowering statistics target to {STATISTICS_MAX}"),
                );
            }
            let value = (*target >= 0).then(|| STATISTICS_MAX.min(*target).to_string());
            set_of_column(table, column, "statistics", value.as_deref())
        }
        PropertyChange::Storage(column, mode) => {
            let letter = match &*mode.text {
                "plain" => "p",
                "external" => "e",
                "extended" => "x",
                "main" => "m",
                other => return Err(invalid(format!("invalid storage type \"{other}\""))),
            };
            if letter != "p" {
                check_variable_size(table, column, "can only have storage PLAIN")?;
            }
            set_of_column(table, column, "storage", Some(letter))
        }
        PropertyChange::Compression(column, method) => match &*method.text {
            "default" => set_of_column(table, column, "compression", None),
            known @ ("pglz" | "lz4") => {
                check_variable_size(table, column, "does not support compression")?;
                set_of_column(table, column, "compression", Some(&known[..1]))
            }
            other => Err(invalid(format!("invalid compression method \"{other}\""))),
        },
        PropertyChange::None => Ok(()),
        _ if table.kind != Kind::Table => Err(wrong_kind(&table.name, "a table")),
        PropertyChange::Logged(is_logged) => set_logged(cx, table, *is_logged),
        PropertyChange::RowSecurity(is_enabled) => {
            set(
                &mut table.options,
                crate::schema::properties::ROW_SECURITY,
                is_enabled.then_some("true"),
            );
            Ok(())
        }
        PropertyChange::AllTriggers(is_enabled) => {
            apply(
                cx,
                table,
                &PropertyChange::Trigger(None, if *is_enabled { b'O' } else { b'D' }),
            )?;
            set_triggers(cx, table, *is_enabled)
        }
        PropertyChange::Trigger(Some(name), state) => {
            super::triggers::position(table, &name.text).map(|at| table.triggers[at].state = *state)
        }
        PropertyChange::Trigger(None, state) => {
            table.triggers.iter_mut().for_each(|it| it.state = *state);
            Ok(())
        }
    }
}

fn check_reset(option: &NamedOption, is_reset: bool) -> Result<()> {
    if is_reset && !matches!(option.value, OptionValue::None) {
        return Err(Error::new(
            code::SYNTAX_ERROR,
            "RESET must not include values for parameters",
        ));
    }
    Ok(())
}

fn set_parameters(entries: &mut Vec<String>, given: &[NamedOption], is_reset: bool) -> Result<()> {
    for option in given {
        check_reset(option, is_reset)?;
        match &*option.name.text {
            "buckets" => {
                return Err(Error::unsupported("changing the number of buckets")
                    .hint("Drop the key or the index, and add it again."));
            }
            name if name.starts_with("flotilla.") => {
                return Err(invalid(format!("unrecognized parameter \"{name}\"")));
            }
            name => set(entries, name, None),
        }
    }
    if !is_reset {
        entries.extend(match entries.first().map(String::as_str) {
            Some(Index::GIN) => gin::parameters(given)?,
            Some(Index::BRIN) => options::brin_parameters(given)?,
            _ => options::parameters(given)?,
        });
    }
    Ok(())
}

fn set_of_column(table: &mut Table, column: &Name, name: &str, value: Option<&str>) -> Result<()> {
    refuse_system_column(&column.text)?;
    let name = of_column(table.find_column(&column.text)?, name);
    set(&mut table.options, &name, value);
    Ok(())
}

fn set_column_option(
    table: &mut Table,
    column: &Name,
    option: &NamedOption,
    is_reset: bool,
) -> Result<()> {
    check_reset(option, is_reset)?;
    let (name, value) = (&*option.name.text, options::text(option).unwrap_or("true"));
    match (
        COLUMN_OPTIONS.contains(&name),
        is_reset,
        value.parse::<f64>(),
    ) {
        (false, true, _) => Ok(()),
        (false, false, _) => Err(invalid(format!("unrecognized parameter \"{name}\""))),
        (true, true, _) => set_of_column(table, column, name, None),
        (true, false, Ok(-1.0..=f64::MAX)) => set_of_column(table, column, name, Some(value)),
        _ => Err(invalid(format!(
            "value {value} out of bounds for option \"{name}\""
        ))),
    }
}

fn check_variable_size(table: &Table, column: &Name, problem: &str) -> Result<()> {
    match table.columns[table.find_column(&column.text)?].ty {
        ty if ty.size() < 0 => Ok(()),
        ty => Err(Error::new(
            code::FEATURE_NOT_SUPPORTED,
            format!("column data type {ty} {problem}"),
        )),
    }
}

fn set_logged(cx: &Context, table: &mut Table, is_logged: bool) -> Result<()> {
    let (catalog, name) = (cx.catalog(), &table.name);
    let refuse = |message| Err(Error::new(code::INVALID_TABLE_DEFINITION, message));
    if is_temporary(table.oid) {
        return refuse(format!(
            "cannot change logged status of table \"{name}\" because it is temporary"
        ));
    }
    let others: Vec<_> = match is_logged {
        true => table
            .foreign_keys
            .iter()
            .filter_map(|key| Some((catalog.table_by_oid(key.parent)?, key)))
            .collect(),
        false => catalog.references(table.oid).collect(),
    };
    if let Some((other, key)) = others
        .iter()
        .find(|(other, _)| other.oid != table.oid && other.is_unlogged() == is_logged)
    {
        let [new, old] = [is_logged, !is_logged].map(|is| if is { "logged" } else { "unlogged" });
        return refuse(format!(
            "could not change table \"{name}\" to {new} because it references {old} table \"{}\"",
            other.name
        ))
        .map_err(|error| error.constraint(&key.name));
    }
    set(&mut table.options, UNLOGGED, (!is_logged).then_some("true"));
    Ok(())
}

/// As in PostgreSQL, this needs root if it affects a constraint, and does not affect the constraints that are added later.
fn set_triggers(cx: &Context, table: &mut Table, is_enabled: bool) -> Result<()> {
    let own = table
        .constraints()
        .filter(|(oid, _, timing)| timing.is_deferrable() || table.foreign_key(*oid).is_some());
    let references = cx.catalog().references(table.oid).map(|(_, key)| key.oid);
    let oids: Vec<_> = own.map(|found| found.0).chain(references).collect();
    if !oids.is_empty() {
        cx.check_access(Access::Root)?;
    }
    table
        .options
        .retain(|entry| !name_of(entry).starts_with(DISABLED));
    for oid in oids.iter().filter(|_| !is_enabled) {
        set(
            &mut table.options,
            &format!("{DISABLED}{oid}"),
            Some("true"),
        );
    }
    Ok(())
}
