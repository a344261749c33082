//! `ALTER TABLE`. Its actions change a copy of the descriptor, and then one pass adapts the rows.

use std::sync::Arc;

use flotilla_sql_store::Mode;
use flotilla_sql_syntax::ast::{
    self, AlterAction, AlterTable, ColumnChange, ColumnDefinition, ConstraintKind, ObjectKind,
    SequenceOption, TypeName,
};
use flotilla_sql_syntax::quote_identifier;
use flotilla_sql_types::{Error, Modifier, NO_MODIFIER, Result, Type, Value, code};

use super::change::Change;
use super::dependencies::{self, Item};
use super::expressions::{self, Usage};

use super::{columns, create, foreign_keys, indexes, names, options, rename, sequences, storages};
use crate::query::{Binder, Scope, Typed};
use crate::schema::keys::PREFIX_BYTES;
use crate::schema::{
    Expression, Kind, Object, Source, Table, Timing, properties, refuse_system_column, wrong_kind,
};
use crate::txn::{Context, store_error};

/// PostgreSQL runs the actions of one statement in this order.
fn phase(action: &AlterAction) -> u8 {
    use ColumnChange::{DropDefault, DropIdentity, DropNotNull, SetNotNull, SetType};
    match action {
        AlterAction::DropColumn { .. } | AlterAction::DropConstraint { .. } => 0,
        AlterAction::AlterColumn { change, .. } => match change {
            DropDefault | DropNotNull | DropIdentity { .. } => 0,
            SetType { .. } => 1,
            SetNotNull => 3,
            _ => 4,
        },
        AlterAction::AddColumn { .. } => 2,
        AlterAction::AddConstraint(new) if matches!(new.kind, ConstraintKind::ForeignKey(_)) => 5,
        _ => 4,
    }
}

/// The weakest lock that serves all actions.
pub(super) fn lock_mode(actions: &[AlterAction]) -> Mode {
    let modes = actions.iter().map(|action| match action {
        // All writers obey a constraint that is not valid yet.
        AlterAction::SplitAt(_) | AlterAction::ValidateConstraint(_) => Mode::ShareUpdateExclusive,
        AlterAction::AddConstraint(new) if matches!(new.kind, ConstraintKind::ForeignKey(_)) => {
            Mode::ShareRowExclusive
        }
        _ => Mode::AccessExclusive,
    });
    modes.fold(Mode::ShareUpdateExclusive, Mode::max)
}

pub(super) async fn table(cx: &mut Context, alter: &AlterTable) -> Result<()> {
    let mode = lock_mode(&alter.actions);
    let Some(found) =
        names::lock_existing(cx, ObjectKind::Table, &alter.name, mode, alter.if_exists).await?
    else {
        return Ok(());
    };
    let old = match (found.object, &alter.actions[..]) {
        (Object::Table(table), _) if alter.kind == ObjectKind::Type && table.is_type() => table,
        _ if alter.kind == ObjectKind::Type => {
            return Err(wrong_kind(&alter.name.name, "a composite type"));
        }
        (Object::Table(view), [AlterAction::RenameColumn { name, to }])
            if view.kind != Kind::Table && found.index.is_none() =>
        {
            let mut view = Table::clone(&view);
            rename::column(&mut view, &name.text, &to.text)?;
            return storages::save(cx, &view).await.map(drop);
        }
        (Object::Table(table), _) if table.kind == Kind::Table && found.index.is_none() => table,
        (Object::Table(table), _) if table.view.is_some() && found.index.is_none() => {
            return Err(Error::unsupported("this change of a view"));
        }
        _ => return Err(wrong_kind(&alter.name.name, "a table")),
    };
    if !matches!(
        alter.actions[..],
        [AlterAction::RenameColumn { .. } | AlterAction::RenameConstraint { .. }]
    ) {
        check_no_pending(cx, &old, "ALTER TABLE")?;
    }
    let mut actions: Vec<_> = alter.actions.iter().collect();
    actions.sort_by_key(|action| phase(action));
    let current = |cx: &Context| {
        cx.catalog()
            .table_by_oid(old.oid)
            .cloned()
            .ok_or_else(|| cx.restart())
    };
    for action in &actions {
        let table = current(cx)?;
        if let AlterAction::DropColumn { name, .. } | AlterAction::AlterColumn { name, .. } = action
        {
            refuse_system_column(&name.text)?;
        }
        let (item, if_exists, is_cascade) = match action {
            AlterAction::DropColumn {
                name,
                if_exists,
                is_cascade,
            } => (
                table
                    .find_column(&name.text)
                    .map(|at| Item::Column(old.oid, at)),
                if_exists,
                is_cascade,
            ),
            AlterAction::DropConstraint {
                name,
                if_exists,
                is_cascade,
            } => (
                find_constraint(&table, &name.text).map(|oid| Item::Part(old.oid, oid)),
                if_exists,
                is_cascade,
            ),
            _ => continue,
        };
        if let Ok(Item::Part(_, oid)) = item
            && let Some(key) = table.foreign_key(oid)
            && let Some(parent) = cx.catalog().table_by_oid(key.parent)
        {
            check_no_pending(cx, parent, "ALTER TABLE")?;
        }
        match item {
            Ok(item) => dependencies::remove(cx, &[item], *is_cascade).await?,
            Err(error) => names::skip_missing(cx, *if_exists, error)?,
        }
    }
    let (mut change, mut orphans) = (Change::new(current(cx)?), Vec::new());
    // `USING` may read the columns that the statement drops.
    Arc::make_mut(&mut change.old)
        .columns
        .clone_from(&old.columns);
    for action in actions {
        cx.checkpoint().await?;
        let table = &mut change.table;
        match action {
            AlterAction::SplitAt(rows) => return split(cx, table, rows).await,
            AlterAction::AddColumn {
                column,
                constraints,
                if_not_exists,
            } => {
                if Box::pin(add_column(cx, &mut change, column, *if_not_exists)).await? {
                    for constraint in create::merged(cx, constraints)? {
                        add_constraint(cx, &mut change, &constraint).await?;
                    }
                }
            }
            AlterAction::DropColumn { .. } | AlterAction::DropConstraint { .. } => {}
            AlterAction::AlterColumn { name, change: how } => {
                let position = table.find_column(&name.text)?;
                orphans.extend(Box::pin(alter_column(cx, &mut change, position, how)).await?);
            }
            AlterAction::AddConstraint(new) => add_constraint(cx, &mut change, new).await?,
            AlterAction::ValidateConstraint(name) => {
                let oid = find_constraint(table, &name.text)?;
                for check in table
                    .checks
                    .iter_mut()
                    .filter(|check| check.oid == oid && !check.is_valid)
                {
                    (check.is_valid, change.validates) = (true, true);
                }
                for key in table
                    .foreign_keys
                    .iter_mut()
                    .filter(|key| key.oid == oid && !key.is_valid)
                {
                    key.is_valid = true;
                    names::lock_oid(cx, key.parent, Mode::RowShare).await?;
                    cx.queue_validation(oid);
                }
            }
            AlterAction::AlterConstraint {
                name,
                is_deferrable,
                is_initially_deferred,
            } => {
                let oid = find_constraint(table, &name.text)?;
                let key = table.foreign_keys.iter_mut().find(|key| key.oid == oid);
                key.ok_or_else(|| wrong_kind(&name.text, "a foreign key constraint"))?
                    .timing = Timing::new(*is_deferrable, *is_initially_deferred);
            }
            AlterAction::RenameColumn { name, to } => rename::column(table, &name.text, &to.text)?,
            AlterAction::RenameConstraint { name, to } => {
                rename::constraint(cx, table, &name.text, &to.text).await?;
            }
        }
    }
    let is_dropped = |at: usize| change.table.columns.get(at).is_some_and(|it| it.is_dropped);
    // Dropping the primary key has rewritten the rows without them.
    if change.old.storage != old.storage && change.computed.iter().any(|it| it.1.reads(&is_dropped))
    {
        return Err(
            Error::unsupported("USING a dropped column while dropping the primary key")
                .hint("Change the type first, in a statement of its own."),
        );
    }
    columns::check_generated(&change.table)?;
    Box::pin(change.apply(cx)).await?;
    dependencies::remove(cx, &orphans, false).await
}

/// Fails if a deferred check waits for rows that the transaction has written to a table.
pub(super) fn check_no_pending(cx: &Context, table: &Table, command: &str) -> Result<()> {
    if cx.deferred_causes(table.oid).next().is_some() {
        return Err(Error::new(
            code::OBJECT_IN_USE,
            format!(
                "cannot {command} \"{}\" because it has pending trigger events",
                table.name
            ),
        ));
    }
    Ok(())
}

fn find_constraint(table: &Table, name: &str) -> Result<u32> {
    if let Some(oid) = table.constraint(name) {
        return Ok(oid);
    }
    let table = &table.name;
    let text = format!("constraint \"{name}\" of relation \"{table}\" does not exist");
    Err(Error::new(code::UNDEFINED_OBJECT, text))
}

async fn add_constraint(
    cx: &mut Context,
    change: &mut Change,
    constraint: &ast::Constraint,
) -> Result<()> {
    change.validates |=
        matches!(constraint.kind, ConstraintKind::Check(_)) && !constraint.is_not_valid;
    let added = Box::pin(indexes::add_constraint(cx, &mut change.table, constraint)).await;
    added.map_err(Error::without_position)
}

/// Returns false if `IF NOT EXISTS` applies. A default that is not volatile touches no row.
async fn add_column(
    cx: &mut Context,
    change: &mut Change,
    definition: &ColumnDefinition,
    if_not_exists: bool,
) -> Result<bool> {
    let table = &mut change.table;
    if let Err(error) = rename::check_column_is_free(table, &definition.name.text) {
        return names::skip_existing(cx, if_not_exists, error).map(|()| false);
    }
    let position = columns::declare(cx, table, definition)?;
    columns::define(cx, table, position, definition).await?;
    if table.is_type() {
        return Ok(true);
    } else if table.columns[position].default.is_some() {
        super::composites::check_not_stored(cx.catalog(), table)?;
    }
    change.regenerates |= definition.generated.is_some();
    match columns::bind_default(cx, table, position)? {
        Some(default) if default.is_volatile() || default.is_failure() => {
            change.computed.push((position, default))
        }
        Some(default) => match default.eval(&[], cx).await {
            // The domain of a column may refuse its default, which matters only if there are rows.
            Err(error)
                if table.columns[position].modifier < NO_MODIFIER
                    && matches!(&error.code[..2], "22" | "23" | "P0") =>
            {
                change.computed.push((position, default))
            }
            value => table.columns[position].missing = value?,
        },
        None => {}
    }
    let column = &table.columns[position];
    change.validates |= column.is_not_null && column.missing.is_null();
    Ok(true)
}

async fn alter_column(
    cx: &mut Context,
    change: &mut Change,
    position: usize,
    how: &ColumnChange,
) -> Result<Option<Item>> {
    use ColumnChange::{
        AddIdentity, DropDefault, DropIdentity, DropNotNull, SetDefault, SetIdentity, SetNotNull,
        SetType,
    };
    const STATE: &str = code::OBJECT_NOT_IN_PREREQUISITE_STATE;
    let table = &mut change.table;
    let column = table.columns[position].clone();
    let subject = format!("column \"{}\" of relation \"{}\"", column.name, table.name);
    let error = |code, problem: &str| Error::new(code, format!("{subject} {problem}"));
    let is_identity = column.identity.is_some();
    if let AddIdentity(_) = how {
        columns::check_identity_type(column.ty)?;
    }
    match how {
        SetDefault(_) | DropDefault | DropNotNull if is_identity => {
            let error = error(code::SYNTAX_ERROR, "is an identity column");
            return Err(match how {
                DropDefault => {
                    error.hint("Use ALTER TABLE ... ALTER COLUMN ... DROP IDENTITY instead.")
                }
                _ => error,
            });
        }
        SetDefault(_) | DropDefault if column.generated.is_some() => {
            return Err(error(code::SYNTAX_ERROR, "is a generated column"));
        }
        SetDefault(default) => columns::set_default(cx, table, position, &default.expr)?,
        DropDefault => table.columns[position].default = None,
        SetNotNull => {
            change.validates |= !column.is_not_null;
            table.columns[position].is_not_null = true;
        }
        DropNotNull => {
            let mut parts = table.primary_key.iter().flat_map(|key| &key.parts);
            if parts.any(|part| part.column() == Some(position)) {
                let text = format!("column \"{}\" is in a primary key", column.name);
                return Err(Error::new(code::INVALID_TABLE_DEFINITION, text));
            }
            table.columns[position].is_not_null = false;
        }
        AddIdentity(_) if !column.is_not_null => {
            let problem = "must be declared NOT NULL before identity can be added";
            return Err(error(STATE, problem));
        }
        AddIdentity(_) if is_identity => return Err(error(STATE, "is already an identity column")),
        AddIdentity(_) if column.default.is_some() || column.generated.is_some() => {
            return Err(error(STATE, "already has a default value"));
        }
        AddIdentity(identity) => columns::add_identity(cx, table, position, identity).await?,
        SetIdentity { .. } | DropIdentity { .. } if !is_identity => {
            let if_exists = matches!(how, DropIdentity { if_exists: true });
            names::skip_missing(cx, if_exists, error(STATE, "is not an identity column"))?;
        }
        SetIdentity { is_always, options } => {
            if let Some(is_always) = is_always {
                table.columns[position].identity = columns::identity_kind(*is_always);
            }
            let oid = sequences::of_identity(&column)?;
            sequences::alter_by_oid(cx, oid, options).await?;
        }
        DropIdentity { .. } => {
            let oid = sequences::of_identity(&column)?;
            let changed = &mut table.columns[position];
            (changed.identity, changed.default) = (None, None);
            return Ok(Some(Item::Object(oid)));
        }
        SetType { using: Some(_), .. } if column.generated.is_some() => {
            let text = "cannot specify USING when altering type of generated column";
            return Err(Error::new(code::INVALID_COLUMN_DEFINITION, text));
        }
        SetType {
            ty,
            collation,
            using,
        } => {
            let (base, modifier) = cx.catalog().named_type(ty)?;
            let inherited = cx.catalog().domain_collation(modifier).map(str::to_owned);
            table.columns[position].collation =
                options::collation(collation.as_ref(), base)?.or(inherited);
            for name in ["storage", "compression"] {
                properties::set(
                    &mut table.options,
                    &properties::of_column(position, name),
                    None,
                );
            }
            set_type(cx, change, position, ty, using.as_ref()).await?;
        }
    }
    Ok(None)
}

/// Whether each value of a type is one of another, with the same bytes in rows and keys.
fn is_widening(from: (Type, Modifier), to: (Type, Modifier)) -> bool {
    match (from, to) {
        _ if to.1 < NO_MODIFIER => from == to,
        ((Type::INT2, _), (Type::INT4 | Type::INT8, _)) | ((Type::INT4, _), (Type::INT8, _)) => {
            true
        }
        ((Type::VARCHAR | Type::TEXT, _), (Type::VARCHAR | Type::TEXT, NO_MODIFIER)) => true,
        ((Type::VARCHAR, old @ 0..), (Type::VARCHAR, new)) => old <= new,
        _ => from == to,
    }
}

async fn set_type(
    cx: &mut Context,
    change: &mut Change,
    position: usize,
    type_name: &TypeName,
    using: Option<&ast::Expr>,
) -> Result<()> {
    let (ty, modifier) = cx.catalog().named_type(type_name)?;
    super::composites::check_not_stored(cx.catalog(), &change.table)?;
    let (old, table) = (&change.old.columns[position], &mut change.table);
    let name = &old.name;
    columns::check_type(name, ty)?;
    if let Some(view) =
        dependencies::views_using(cx.catalog(), table.oid, (table.oid, position as u32 + 1)).first()
    {
        let detail = format!(
            "rule _RETURN on {} depends on column \"{name}\"",
            view.describe(cx.catalog())
        );
        return Err(Error::new(
            code::FEATURE_NOT_SUPPORTED,
            "cannot alter type of a column used by a view or rule",
        )
        .detail(detail));
    }
    if let Some(trigger) = table
        .triggers
        .iter()
        .find(|it| it.uses_column(table, position))
    {
        return Err(Error::new(
            code::FEATURE_NOT_SUPPORTED,
            "cannot alter type of a column used in a trigger definition",
        )
        .detail(format!(
            "trigger {} on table {} depends on column \"{name}\"",
            trigger.name, table.name
        )));
    }
    if let Some(generated) = columns::generated_from(table, name).first() {
        let text = "cannot alter type of a column used by a generated column";
        let generated = &table.columns[*generated].name;
        let detail = format!("Column \"{name}\" is used by generated column \"{generated}\".");
        return Err(Error::new(code::FEATURE_NOT_SUPPORTED, text).detail(detail));
    }
    let column = &mut table.columns[position];
    if (column.ty, column.modifier) != (old.ty, old.modifier) {
        let text = format!("cannot alter type of column \"{name}\" twice");
        return Err(Error::new(code::FEATURE_NOT_SUPPORTED, text));
    }
    (column.ty, column.modifier) = (ty, modifier);
    if column.identity.is_some() {
        columns::check_identity_type(ty)?;
        let oid = sequences::of_identity(column)?;
        sequences::alter_by_oid(cx, oid, &[SequenceOption::As(type_name.clone())]).await?;
    }
    let mismatch = |what: &str| {
        let ty = ty.format(NO_MODIFIER);
        let text = format!("{what}column \"{name}\" cannot be cast automatically to type {ty}");
        Error::new(code::DATATYPE_MISMATCH, text)
    };
    let mut binder = Binder::new(cx.catalog(), &cx.types, Vec::new());
    let typed = match using {
        None => Typed::column(position, old.ty, old.modifier),
        Some(using) => {
            expressions::check_nodes(using, "transform expression", true)?;
            let scope = Scope::table(&change.old, None);
            binder.expression(using, &scope, "transform expressions")?
        }
    };
    let is_plain = typed.expr.as_column() == Some(position) && typed.ty == old.ty;
    // A type has no rows to convert.
    let typed = if change.old.is_type() {
        Typed::column(position, ty, modifier)
    } else {
        typed
    };
    let value = binder.assign(typed, column).map_err(|error| match using {
        _ if error.code != code::DATATYPE_MISMATCH => error,
        Some(_) => {
            mismatch("result of USING clause for ").hint("You might need to add an explicit cast.")
        }
        None => mismatch("").hint(format!(
            "You might need to specify \"USING {}::{}\".",
            quote_identifier(name),
            ty.format(modifier)
        )),
    })?;
    columns::bind_default(cx, table, position).map_err(|_| mismatch("default for "))?;

    let mut rewrites = !is_plain || !is_widening((old.ty, old.modifier), (ty, modifier));
    let typed_table = table.clone();
    // The new type or collation may change the type of an expression, and the rules that it needs.
    let bind_again = |expression: &mut Expression, usage| -> Result<Type> {
        let (stored, ty) = expressions::redefine(cx, &typed_table, expression, usage)?;
        if stored.refuses_legacy_rules() {
            *expression = stored;
        }
        Ok(ty)
    };
    for index in table.primary_key.iter_mut().chain(&mut table.indexes) {
        rewrites |= index.expressions().any(|e| e.reads(name));
        let is_inverted = index.is_inverted();
        for part in &mut index.parts {
            part.ty = match &mut part.source {
                Source::Column(position) => typed_table.columns[*position].ty,
                Source::Expression(expression) if expression.reads(name) => {
                    bind_again(expression, Usage::Index)?
                }
                Source::Expression(_) => part.ty,
            };
            if is_inverted {
                part.operator_class =
                    super::gin::class(cx.catalog(), part.ty, part.operator_class.as_deref())?;
            }
            indexes::check_ordered(part.ty)?;
        }
        if let Some(predicate) = index.predicate.as_mut().filter(|e| e.reads(name)) {
            bind_again(predicate, Usage::Predicate)?;
        }
    }
    for check in table.checks.iter_mut().filter(|c| c.expression.reads(name)) {
        bind_again(&mut check.expression, Usage::Check)?;
        change.validates = true;
    }
    if table.is_type() {
        return Ok(());
    }
    if rewrites {
        table.columns[position].missing = Value::Null;
        change.computed.push((position, value));
    }
    recheck_foreign_keys(cx, table, position, rewrites).await
}

/// After a change of a column's type, the foreign keys on it and to it must still fit. After a rewrite they must hold again.
async fn recheck_foreign_keys(
    cx: &mut Context,
    table: &Table,
    position: usize,
    rewrites: bool,
) -> Result<()> {
    let catalog = cx.catalog().clone();
    let current = |oid: u32| {
        if oid == table.oid {
            Some(table)
        } else {
            catalog.table_by_oid(oid).map(|table| &**table)
        }
    };
    let own = table
        .foreign_keys
        .iter()
        .filter(|key| key.columns.contains(&position))
        .map(|key| (table.oid, key));
    let others = catalog
        .references(table.oid)
        .filter(|(_, key)| key.referenced.contains(&position));
    let keys: Vec<_> = own
        .chain(others.map(|(child, key)| (child.oid, key)))
        .collect();
    for (child, key) in keys {
        let (Some(child), Some(parent)) = (current(child), current(key.parent)) else {
            continue;
        };
        check_no_pending(cx, child, "ALTER TABLE")?;
        check_no_pending(cx, parent, "ALTER TABLE")?;
        foreign_keys::check_types(child, parent, key)?;
        if rewrites && key.is_valid {
            names::lock_all(cx, &[child.oid, parent.oid], Mode::Share).await?;
            cx.queue_validation(key.oid);
        }
    }
    Ok(())
}

/// `SPLIT AT`, in each bucket if the key has any. It takes effect at once, and a rollback does not undo it.
async fn split(cx: &mut Context, table: &Table, rows: &[Vec<ast::Expr>]) -> Result<()> {
    let Some(key) = &table.primary_key else {
        let text = format!("table \"{}\" has no primary key to split at", table.name);
        return Err(Error::new(code::OBJECT_NOT_IN_PREREQUISITE_STATE, text));
    };
    let mut keys = Vec::new();
    for row in rows {
        if let Some(extra) = row.get(key.parts.len()) {
            let text = "SPLIT AT has more values than the primary key has columns";
            return Err(Error::new(code::SYNTAX_ERROR, text).at(extra.offset));
        }
        let mut values = table
            .columns
            .iter()
            .map(|_| Value::Null)
            .collect::<Vec<_>>();
        let positions = key.parts.iter().filter_map(|part| part.column());
        for (expr, position) in row.iter().zip(positions.clone()) {
            expressions::check_nodes(expr, "SPLIT AT", false)?;
            let bound = {
                let mut binder = Binder::new(cx.catalog(), &cx.types, Vec::new());
                let typed = binder.expression(expr, &Scope::empty(), "SPLIT AT")?;
                binder.assign(typed, &table.columns[position])?
            };
            values[position] = bound.eval(&[], cx).await?;
            if values[position].is_null() {
                let error = Error::new(code::NULL_VALUE_NOT_ALLOWED, "cannot split at a null");
                return Err(error.at(expr.offset));
            }
        }
        let mut prefix = key.prefix(positions.take(row.len()).map(|p| &values[p]));
        for bucket in 0..key.buckets().unwrap_or(0) {
            prefix[PREFIX_BYTES] = bucket;
            keys.push(key.checked(prefix.clone())?);
        }
        if key.buckets().is_none() {
            keys.push(key.checked(prefix)?);
        }
    }
    let database = cx.ensure_database().await?;
    for key in keys {
        cx.checkpoint().await?;
        cx.store().split(database, key).await.map_err(store_error)?;
    }
    Ok(())
}
