//! `CREATE DOMAIN`, `ALTER DOMAIN` and `CREATE TYPE ... AS (...)`.

use flotilla_sql_store::Mode;
use flotilla_sql_syntax::ast::{
    AlterAction, AlterTable, ColumnChange, ColumnDefinition, Constraint, ConstraintKind, Name,
    ObjectKind, QualifiedName, StatementKind, TypeCommand,
};
use flotilla_sql_types::{Error, Result, code, reference};

use super::storages::{self, Pages};
use super::{alter, columns, composites, indexes, names, objects, rename};
use crate::query::Binder;
use crate::schema::{Kind, Object, Space, Table, is_temporary, properties, wrong_kind};
use crate::txn::Context;

/// Returns the command tag.
pub(super) async fn run(cx: &mut Context, command: &TypeCommand) -> Result<String> {
    let tag = match command {
        TypeCommand::CreateDomain(..) => "CREATE DOMAIN",
        TypeCommand::CreateComposite(..) => "CREATE TYPE",
        TypeCommand::AlterComposite(_) => "ALTER TYPE",
        TypeCommand::OfDomains(_, StatementKind::Drop(_)) => "DROP DOMAIN",
        TypeCommand::OfDomains(_, StatementKind::Comment { .. }) => "COMMENT",
        TypeCommand::AlterDomain(_) | TypeCommand::OfDomains(..) => "ALTER DOMAIN",
    };
    cx.check_writable(tag)?;
    match command {
        TypeCommand::CreateDomain(name, value, constraints) => create(cx, name, value, constraints)
            .await
            .map_err(Error::without_position)?,
        TypeCommand::CreateComposite(name, fields) => {
            let table = new_type(cx, Kind::Composite, name, fields).await?;
            storages::save(cx, &table).await?;
        }
        TypeCommand::AlterComposite(statement) => Box::pin(alter::table(cx, statement)).await?,
        TypeCommand::AlterDomain(statement) => change(cx, statement)
            .await
            .map_err(Error::without_position)?,
        TypeCommand::OfDomains(names, statement) => {
            names
                .iter()
                .try_for_each(|name| refuse_other_type(cx, name))?;
            match statement {
                StatementKind::Comment { object, text } => {
                    objects::comment_within(
                        cx,
                        ObjectKind::Type,
                        object,
                        text.clone().filter(|it| !it.is_empty()),
                    )
                    .await?
                }
                _ => super::start(cx, statement)?.await?,
            }
        }
    }
    Ok(tag.to_owned())
}

pub(super) fn refuse_other_type(cx: &Context, name: &QualifiedName) -> Result<()> {
    match cx.catalog().find_type(name.schema.as_deref(), &name.name) {
        Some(Object::Table(table)) if table.kind == Kind::Domain => Ok(()),
        None if !reference::has_type(&name.name) => Ok(()),
        _ => Err(wrong_kind(&name.name, "a domain")),
    }
}

async fn new_type(
    cx: &mut Context,
    kind: Kind,
    name: &QualifiedName,
    fields: &[ColumnDefinition],
) -> Result<Table> {
    let schema = names::creation_schema(cx, name)?;
    names::reserve(cx, (Space::Types, schema), None, &name.name, false).await?;
    if kind == Kind::Composite {
        names::reserve(cx, (Space::Relations, schema), None, &name.name, false).await?;
    } else if is_temporary(schema) {
        return Err(Error::unsupported("a temporary domain"));
    }
    let mut table = Table {
        oid: storages::new_id(cx, schema).await?,
        schema,
        name: name.name.clone(),
        kind,
        ..Table::default()
    };
    for field in fields {
        // This refuses `serial`.
        cx.catalog().named_type(&field.ty)?;
        columns::declare(cx, &mut table, field)?;
    }
    Ok(table)
}

fn only_checks() -> Error {
    Error::new(
        code::SYNTAX_ERROR,
        "a domain can have only DEFAULT, NOT NULL and CHECK",
    )
}

async fn create(
    cx: &mut Context,
    name: &QualifiedName,
    value: &ColumnDefinition,
    constraints: &[Constraint],
) -> Result<()> {
    let (ty, modifier) = cx.catalog().named_type(&value.ty)?;
    if value.identity.is_some() || value.generated.is_some() {
        return Err(only_checks());
    } else if columns::check_type("", ty).is_err() {
        return Err(Error::new(
            code::DATATYPE_MISMATCH,
            format!("\"{ty}\" is not a valid base type for a domain"),
        ));
    }
    let mut domain = new_type(cx, Kind::Domain, name, std::slice::from_ref(value)).await?;
    match &value.default {
        Some(default) => columns::set_default(cx, &mut domain, 0, &default.expr)?,
        None => {
            domain.columns[0].default = cx
                .catalog()
                .domain(ty, modifier)
                .and_then(|base| base.columns[0].default.clone())
        }
    }
    for constraint in constraints {
        add_check(cx, &mut domain, constraint).await?;
    }
    storages::save(cx, &domain).await.map(drop)
}

/// Returns the name of the constraint.
async fn add_check(
    cx: &mut Context,
    domain: &mut Table,
    constraint: &Constraint,
) -> Result<String> {
    if !matches!(constraint.kind, ConstraintKind::Check(_)) {
        return Err(only_checks());
    }
    let mut named = constraint.clone();
    let generated = || Name {
        text: names::generate_for_constraint(cx.catalog(), domain, "", "check"),
        offset: 0,
    };
    let name = named.name.get_or_insert_with(generated).text.clone();
    Box::pin(indexes::add_constraint(cx, domain, &named))
        .await
        .map(|()| name)
}

async fn change(cx: &mut Context, statement: &AlterTable) -> Result<()> {
    let found = names::lock_existing(
        cx,
        ObjectKind::Type,
        &statement.name,
        Mode::AccessExclusive,
        false,
    )
    .await?;
    refuse_other_type(cx, &statement.name)?;
    let Some(Object::Table(old)) = found.map(|found| found.object) else {
        return Ok(());
    };
    let mut domain = Table::clone(&old);
    let find = |name: &str| {
        let text = format!(
            "constraint \"{name}\" of domain \"{}\" does not exist",
            old.name
        );
        old.checks
            .iter()
            .position(|check| check.name == name)
            .ok_or_else(|| Error::new(code::UNDEFINED_OBJECT, text))
    };
    // The domain with only the constraint that the stored values must be held against.
    let mut tested = Table {
        checks: Vec::new(),
        ..domain.clone()
    };
    tested.columns[0].is_not_null = false;
    match &statement.actions[0] {
        AlterAction::AlterColumn { change, .. } => match change {
            ColumnChange::SetDefault(default) => {
                columns::set_default(cx, &mut domain, 0, &default.expr)?
            }
            ColumnChange::DropDefault => domain.columns[0].default = None,
            _ => {
                domain.columns[0].is_not_null = matches!(change, ColumnChange::SetNotNull);
                tested.columns.clone_from(&domain.columns);
            }
        },
        AlterAction::AddConstraint(constraint) => {
            let name = add_check(cx, &mut domain, constraint).await?;
            tested.checks.extend(
                domain
                    .checks
                    .iter()
                    .find(|it| it.name == name && it.is_valid)
                    .cloned(),
            );
        }
        AlterAction::ValidateConstraint(name) => {
            let check = &mut domain.checks[find(&name.text)?];
            check.is_valid = true;
            tested.checks.push(check.clone());
        }
        AlterAction::DropConstraint {
            name, if_exists, ..
        } => match find(&name.text) {
            Ok(at) => drop(domain.checks.remove(at)),
            Err(error) => return names::skip_missing(cx, *if_exists, error),
        },
        AlterAction::RenameConstraint { name, to } => {
            rename::constraint(cx, &mut domain, &name.text, &to.text).await?
        }
        _ => return Err(Error::unsupported("this change of a domain")),
    }
    if tested.columns[0].is_not_null || !tested.checks.is_empty() {
        validate(cx, &tested).await?;
    }
    storages::save(cx, &domain).await.map(drop)
}

/// Holds all stored values of a domain against the constraint of `tested`.
async fn validate(cx: &mut Context, tested: &Table) -> Result<()> {
    let condition = Binder::new(cx.catalog(), &cx.types, Vec::new()).first_condition(tested)?;
    for (table, positions) in composites::lock_stored_columns(cx, tested.oid, Mode::Share).await? {
        if let Some(at) = positions
            .iter()
            .find(|at| table.columns[**at].ty != tested.columns[0].ty)
        {
            return Err(composites::in_use(tested, &table, *at));
        }
        let mut pages = Pages::new(table.storage);
        while let Some(pairs) = pages.next(cx).await? {
            for (_, stored) in pairs {
                let row = table.read_row(&stored)?;
                for &at in &positions {
                    if condition.eval(&row[at..=at], cx).await?.as_bool() == Some(false) {
                        return Err(violation(tested, &table, at));
                    }
                }
            }
        }
        // A writer that planned for the old domain notices only a change of its table.
        let (mut table, id) = (Table::clone(&table), storages::new_id(cx, 0).await?);
        properties::set(
            &mut table.options,
            "flotilla.domains",
            Some(&id.to_string()),
        );
        storages::save(cx, &table).await?;
    }
    Ok(())
}

fn violation(tested: &Table, table: &Table, position: usize) -> Error {
    let (code, values) = match tested.checks.is_empty() {
        true => (code::NOT_NULL_VIOLATION, "null values"),
        false => (
            code::CHECK_VIOLATION,
            "values that violate the new constraint",
        ),
    };
    let (column, table) = (&table.columns[position].name, &table.name);
    Error::new(
        code,
        format!("column \"{column}\" of table \"{table}\" contains {values}"),
    )
    .table(table)
    .column(column)
}
