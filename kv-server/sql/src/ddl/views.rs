//! Views and materialized views.

use flotilla_sql_store::Mode;
use flotilla_sql_syntax::ast::{self, CreateView, ObjectKind, QualifiedName};
use flotilla_sql_types::{Error, Result, Type, code};

use super::{columns, create, names, storages};
use crate::query::{Binder, Plan, load_samples};
use crate::schema::keys::TEMPORARY;
use crate::schema::{Column, Kind, Object, Space, Table, is_temporary};
use crate::txn::{Access, Context, Severity};

/// Gives a new table or view the columns of a query, and a view its definition. Returns the plan.
pub(super) fn define(
    cx: &Context,
    table: &mut Table,
    query: &ast::Query,
    names: &[ast::Name],
    parameters: &[Type],
    with_data: bool,
) -> Result<Plan> {
    let mut binder = Binder::for_session(cx, parameters.iter().copied().map(Some).collect(), false);
    binder.is_dry_run = !with_data;
    if table.kind != Kind::Table {
        binder = binder.with_notes();
    }
    let bound = binder.query(query, &[])?;
    if binder.has_parameters() && parameters.is_empty() {
        return Err(Error::new(
            code::UNDEFINED_PARAMETER,
            "there is no parameter $1",
        ));
    }
    if binder.has_parameters() && table.kind != Kind::Table {
        return Err(Error::unsupported(format_args!(
            "a parameter in the query of a new {}",
            table.noun()
        )));
    }
    if names.len() > bound.columns.len() {
        let text = if table.kind == Kind::View {
            "CREATE VIEW specifies more column names than columns"
        } else {
            "too many column names were specified"
        };
        return Err(Error::new(code::SYNTAX_ERROR, text));
    }
    for (position, output) in bound.columns.iter().enumerate() {
        let name = names.get(position).map_or(&output.name, |name| &name.text);

        let mut column = Column::new(name, output.ty, output.modifier);
        column.collation = binder.result_collation(position).map(str::to_owned);
        columns::push(table, column)?;
    }
    if table.kind == Kind::Table {
        return Ok(bound.plan);
    }
    table.view = Some(binder.stored_view(query)?);
    // The stored form must be a valid query too.
    let mut binder = Binder::for_session(cx, Vec::new(), false);
    if table.kind == Kind::View {
        binder = binder.with_notes();
    }
    binder.is_dry_run = !with_data;
    match binder.query(&*table.query()?, &[]) {
        Ok(bound) => Ok(bound.plan),
        Err(error) if error.code == code::AMBIGUOUS_COLUMN => Err(Error::unsupported(
            "a view that selects a column without a unique name",
        )
        .detail(error.message.clone())
        .hint("List the columns instead of *, or give them aliases.")),
        Err(error) => Err(error.without_position()),
    }
}

/// `CREATE OR REPLACE` can only add columns at the end.
fn check_replacement(cx: &Context, old: &Table, new: &Table) -> Result<()> {
    let invalid = |text: String| Err(Error::new(code::INVALID_TABLE_DEFINITION, text));
    if new.columns.len() < old.columns.len() {
        return invalid("cannot drop columns from view".to_owned());
    }
    for (old, new) in old.columns.iter().zip(&new.columns) {
        let (from, to) = (
            cx.catalog().format_type(old.ty, old.modifier),
            cx.catalog().format_type(new.ty, new.modifier),
        );
        if old.name != new.name {
            return invalid(format!(
                "cannot change name of view column \"{}\" to \"{}\"",
                old.name, new.name
            ));
        } else if from != to {
            return invalid(format!(
                "cannot change data type of view column \"{}\" from {from} to {to}",
                old.name
            ));
        } else if old.collation.is_some() && old.collation != new.collation {
            return invalid(format!(
                "cannot change collation of view column \"{}\"",
                old.name
            ));
        }
    }
    Ok(())
}

pub(super) async fn create(cx: &mut Context, create: &CreateView) -> Result<()> {
    let mut view = Table {
        name: create.name.name.clone(),
        kind: Kind::View,
        ..Table::default()
    };
    define(cx, &mut view, &create.query, &create.columns, &[], false)?;
    view.schema = names::creation_schema(cx, &create.name)?;
    if create.name.schema.is_none()
        && view
            .view
            .iter()
            .flat_map(|view| &view.uses)
            .any(|used| is_temporary(used.0))
    {
        cx.notice(
            Severity::Notice,
            code::SUCCESSFUL_COMPLETION,
            format!("view \"{}\" will be a temporary view", view.name),
        );
        view.schema = TEMPORARY;
    }
    let name = QualifiedName {
        schema: Some(cx.catalog().schema_name(view.schema).to_owned()),
        ..create.name.clone()
    };
    let old = if create.replaces {
        names::lock(cx, Space::Relations, &name, Mode::AccessExclusive).await?
    } else {
        None
    };
    if let Some(old) = &old {
        old.expect(ObjectKind::View, &view.name)?;
    } else {
        names::reserve(cx, (Space::Relations, view.schema), None, &view.name, false).await?;
        view.oid = storages::new_id(cx, view.schema).await?;
    }
    // The locks have advanced the catalog.
    view.columns.clear();
    define(cx, &mut view, &create.query, &create.columns, &[], false)?;
    if let Some(Object::Table(old)) = old.map(|old| old.object) {
        check_replacement(cx, &old, &view)?;
        view.triggers.clone_from(&old.triggers);
        (view.oid, view.comments) = (old.oid, old.comments.clone());
    }
    storages::save(cx, &view).await.map(drop)
}

pub(super) async fn refresh(cx: &mut Context, name: &QualifiedName, with_data: bool) -> Result<()> {
    let old = names::lock_stored(cx, name, Mode::Exclusive).await?;
    if old.view.is_none() {
        return Err(Error::new(
            code::FEATURE_NOT_SUPPORTED,
            format!("\"{}\" is not a materialized view", old.name),
        ));
    }
    let mut view = Table {
        kind: if with_data {
            Kind::MaterializedView
        } else {
            Kind::Unpopulated
        },
        ..Table::clone(&old)
    };
    storages::renew(cx, &mut view).await?;
    if with_data {
        // The owner may have lost its permission on the database, which must not affect those who have one.
        let catalog = cx.catalog();
        let is_covered = catalog.actor.blanket >= Access::Write
            && !catalog.roles.is_native(catalog.owner_of(view.oid));
        let outer = cx.descend_to_owner(view.oid);
        let filled = async {
            let query = view.query()?;
            load_samples(cx, &query, &[]).await?;
            let query = {
                let binder = Binder::for_session(cx, Vec::new(), false);
                let mut binder = if is_covered { binder.trusted() } else { binder };
                binder.view_query(&view, &query)
            };
            create::fill(cx, &view, &query.map_err(Error::without_position)?.plan).await
        }
        .await;
        cx.ascend(outer);
        filled?;
    }
    storages::save(cx, &view).await.map(drop)
}
