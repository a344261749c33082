//! Drops objects and parts of tables, together with what depends on them.

use std::collections::BTreeSet;

use flotilla_sql_store::Mode;
use flotilla_sql_syntax::quote_identifier;
use flotilla_sql_types::{Error, NO_MODIFIER, Result, code};

use super::change::Change;
use super::names::{self, LOOKUPS_MAX};
use super::{alter, storages};
use crate::schema::system::{PLPGSQL, PUBLIC};
use crate::schema::{
    CONSTRAINT, Catalog, Column, Definition, Expression, Kind, Named, Object, Space, Table,
    extensions, type_object,
};
use crate::txn::{Cause, Context, Severity};

/// Something that can be dropped. The first number is the oid of its descriptor.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Item {
    Object(u32),
    Column(u32, usize),
    Default(u32, usize),
    /// An index, a constraint or a trigger, by its oid.
    Part(u32, u32),
}

impl Item {
    fn owner(self) -> u32 {
        match self {
            Self::Object(oid)
            | Self::Column(oid, _)
            | Self::Default(oid, _)
            | Self::Part(oid, _) => oid,
        }
    }

    /// Its name in PostgreSQL's messages about dependencies.
    pub(super) fn describe(self, catalog: &Catalog) -> String {
        let Some(object) = catalog.object(self.owner()) else {
            return String::new();
        };
        if let Some(found) = catalog.routine(object.oid()) {
            return format!("function {}", catalog.routine_signature(found));
        }
        let name = match object.space() {
            Space::Schemas | Space::Extensions => object.name().to_owned(),
            space => catalog.shown(space, object.schema(), object.name()),
        };
        let whole = format!("{} {name}", object.kind().words());
        let Object::Table(table) = object else {
            return whole;
        };
        if let Self::Part(_, oid) = self
            && let Some(trigger) = table.trigger(oid)
        {
            return format!("trigger {} on {whole}", trigger.name);
        }
        match self {
            Self::Object(_) => whole,
            Self::Column(_, position) => {
                format!("column {} of {whole}", table.columns[position].name)
            }
            Self::Default(_, position) => format!(
                "default value for column {} of {whole}",
                table.columns[position].name
            ),
            Self::Part(_, oid) => match (
                table.constraints().find(|found| found.0 == oid),
                table.index_by_oid(oid),
            ) {
                (Some((_, name, _)), _) => format!("constraint {name} on {whole}"),
                (_, index) => format!(
                    "index {}",
                    quote_identifier(index.map_or("", |index| &index.name))
                ),
            },
        }
    }
}

/// The parts of a table with an expression that satisfies a test.
fn parts_where(table: &Table, test: &dyn Fn(&Expression) -> bool) -> Vec<Item> {
    let mut items = Vec::new();
    for (position, column) in table.live_columns() {
        items.extend(
            column
                .default
                .iter()
                .any(test)
                .then_some(Item::Default(table.oid, position)),
        );
        items.extend(
            column
                .generated
                .iter()
                .any(test)
                .then_some(Item::Column(table.oid, position)),
        );
    }
    let checks = table
        .checks
        .iter()
        .filter(|check| test(&check.expression))
        .map(|check| check.oid);
    let indexes = table
        .indexes
        .iter()
        .filter(|index| index.expressions().any(test))
        .map(|index| index.oid);
    items.extend(checks.chain(indexes).map(|oid| Item::Part(table.oid, oid)));
    items
}

/// The views and the stored bodies of routines that use a column, or a constraint, of a table.
pub(super) fn views_using(catalog: &Catalog, table: u32, used: (u32, u32)) -> Vec<Item> {
    let is_user = |user: &&Object| match user {
        Object::Table(it) => it.view.iter().any(|view| view.uses.contains(&used)),
        Object::Named(it) => it
            .routine()
            .is_some_and(|routine| routine.uses.contains(&used)),
        Object::Sequence(_) => false,
    };
    catalog
        .users(table)
        .filter(is_user)
        .map(|user| Item::Object(user.oid()))
        .collect()
}

/// The dependents of an item: first those that are always dropped with it, then those that need `CASCADE`.
fn dependents(catalog: &Catalog, item: Item) -> (Vec<Item>, Vec<Item>) {
    let (oid, mut owned, mut others) = (item.owner(), Vec::new(), Vec::new());
    let references = || catalog.references(oid);
    match (item, catalog.table_by_oid(oid)) {
        (Item::Object(_), _) => {
            for user in catalog.users(oid) {
                for trigger in catalog
                    .table_by_oid(user.oid())
                    .iter()
                    .flat_map(|table| &table.triggers)
                {
                    let list = if trigger.referenced == Some(oid) {
                        &mut owned
                    } else {
                        &mut others
                    };
                    list.extend(
                        trigger
                            .used()
                            .any(|used| used == oid)
                            .then_some(Item::Part(user.oid(), trigger.oid)),
                    );
                }
                match user {
                    Object::Table(view)
                        if catalog.routine(oid).is_some()
                            && view.view.iter().any(|it| !it.uses.contains(&(oid, 0))) =>
                    {
                        others.extend(parts_where(view, &|expression| {
                            expression.uses.contains(&oid)
                        }))
                    }
                    Object::Sequence(sequence)
                        if sequence.owner.is_some_and(|owner| owner.0 == oid) =>
                    {
                        owned.push(Item::Object(sequence.oid))
                    }
                    Object::Table(domain)
                        if domain.kind == Kind::Domain
                            && domain.column_types().any(|used| used == oid) =>
                    {
                        others.push(Item::Object(domain.oid))
                    }
                    Object::Table(table) if table.schema != oid && table.view.is_none() => {
                        let typed = table.live_columns().filter(|(_, column)| {
                            type_object(column.ty, column.modifier)
                                .or(extensions::of_type(column.ty))
                                == Some(oid)
                        });
                        others.extend(typed.map(|(position, _)| Item::Column(table.oid, position)));
                        others.extend(parts_where(table, &|expression| {
                            expression.uses.contains(&oid)
                        }));
                        let indexes = table
                            .indexes
                            .iter()
                            .filter(|index| index.extensions().any(|used| used == oid));
                        others.extend(indexes.map(|index| Item::Part(table.oid, index.oid)));
                    }
                    _ => others.push(Item::Object(user.oid())),
                }
            }
            others.extend(references().map(|(child, key)| Item::Part(child.oid, key.oid)));
        }
        (Item::Column(_, position), Some(table)) => {
            let readers = parts_where(table, &|expression| {
                expression.reads(&table.columns[position].name)
            });
            (others, owned) = readers
                .into_iter()
                .partition(|item| matches!(item, Item::Column(..)));
            let indexes = table.all_indexes().filter(|index| {
                index.columns().any(|at| at == position) || index.included.contains(&position)
            });
            let keys = table
                .foreign_keys
                .iter()
                .filter(|key| key.columns.contains(&position));
            owned.extend(
                indexes
                    .map(|index| index.oid)
                    .chain(keys.map(|key| key.oid))
                    .map(|part| Item::Part(oid, part)),
            );
            let sequences = catalog
                .owned_sequences(oid)
                .filter(|sequence| sequence.owner == Some((oid, position)));
            owned.extend(
                sequences
                    .map(|sequence| Item::Object(sequence.oid))
                    .chain([Item::Default(oid, position)]),
            );
            others.extend(
                references()
                    .filter(|(_, key)| key.referenced.contains(&position))
                    .map(|(child, key)| Item::Part(child.oid, key.oid)),
            );
            others.extend(views_using(catalog, oid, (oid, position as u32 + 1)));
            others.extend(
                table
                    .triggers
                    .iter()
                    .filter(|it| it.uses_column(table, position))
                    .map(|it| Item::Part(oid, it.oid)),
            );
        }
        (Item::Part(_, part), _) => {
            others.extend(
                references()
                    .filter(|(_, key)| key.index == part)
                    .map(|(child, key)| Item::Part(child.oid, key.oid)),
            );
            others.extend(views_using(catalog, oid, (part, CONSTRAINT)));
        }
        _ => {}
    }
    (owned, others)
}

/// All items that go with the roots, and those of them that need `CASCADE`, each with what it depends on.
fn closure(catalog: &Catalog, roots: &[Item]) -> (BTreeSet<Item>, Vec<(Item, Item)>) {
    let (mut all, mut reasons) = (BTreeSet::new(), Vec::new());
    let mut silent: BTreeSet<Item> = roots.iter().copied().collect();
    let mut stack: Vec<_> = roots.iter().rev().map(|root| (*root, *root)).collect();
    while let Some((item, base)) = stack.pop() {
        if all.insert(item) {
            reasons.push((item, base));
            let (owned, others) = dependents(catalog, item);
            silent.extend(&owned);
            stack.extend(
                others
                    .iter()
                    .chain(&owned)
                    .rev()
                    .map(|dependent| (*dependent, item)),
            );
        }
    }
    let is_within_dropped =
        |item: &Item| !matches!(item, Item::Object(_)) && all.contains(&Item::Object(item.owner()));
    reasons.retain(|(item, _)| !silent.contains(item) && !is_within_dropped(item));
    (all, reasons)
}

/// Fails if the roots have dependents. With `CASCADE` it announces their end instead.
fn announce(
    cx: &mut Context,
    roots: &[Item],
    reasons: &[(Item, Item)],
    is_cascade: bool,
) -> Result<()> {
    let catalog = cx.catalog().clone();
    let line = |(item, base): &(Item, Item)| match (is_cascade, *base) {
        (true, _) => format!("drop cascades to {}", item.describe(&catalog)),
        (false, Item::Part(_, oid)) if matches!(item, Item::Part(..)) => {
            let name = catalog.relation_name(oid).map_or("", |found| found.1);
            format!(
                "{} depends on index {}",
                item.describe(&catalog),
                quote_identifier(name)
            )
        }
        (false, base) => format!(
            "{} depends on {}",
            item.describe(&catalog),
            base.describe(&catalog)
        ),
    };
    let lines = reasons
        .iter()
        .take(100)
        .map(line)
        .collect::<Vec<_>>()
        .join("\n");
    match reasons.len() {
        0 => {}
        _ if !is_cascade => {
            let text = match roots {
                [root] => format!(
                    "cannot drop {} because other objects depend on it",
                    root.describe(&catalog)
                ),
                _ => {
                    "cannot drop desired object(s) because other objects depend on them".to_owned()
                }
            };
            return Err(Error::new(code::DEPENDENT_OBJECTS_STILL_EXIST, text)
                .detail(lines)
                .hint("Use DROP ... CASCADE to drop the dependent objects too."));
        }
        1 => cx.notice(Severity::Notice, code::SUCCESSFUL_COMPLETION, lines),
        count => {
            let before = cx.notices.len();
            cx.notice(
                Severity::Notice,
                code::SUCCESSFUL_COMPLETION,
                format!("drop cascades to {count} other objects"),
            );
            if let Some(notice) = cx.notices.get_mut(before) {
                notice.fields.detail = Some(lines);
            }
        }
    }
    Ok(())
}

/// Fails if dropping an item would need `CASCADE`.
pub(super) fn check_unused(cx: &mut Context, item: Item) -> Result<()> {
    let reasons = closure(cx.catalog(), &[item]).1;
    announce(cx, &[item], &reasons, false)
}

pub(super) async fn remove(cx: &mut Context, roots: &[Item], is_cascade: bool) -> Result<()> {
    let mut locked = BTreeSet::new();
    // Each lock may reveal further dependents.
    for _ in 0..LOOKUPS_MAX {
        let (all, reasons) = closure(cx.catalog(), roots);
        let owners = all
            .iter()
            .map(|item| item.owner())
            .filter(|oid| locked.insert(*oid));
        let unlocked: Vec<_> = owners.collect();
        if unlocked.is_empty() {
            announce(cx, roots, &reasons, is_cascade)?;
            // Users go before the older objects that they use, so a change of a type rewrites no table that is dropped.
            let owners: BTreeSet<_> = all.iter().map(|item| item.owner()).collect();
            for oid in owners.into_iter().rev() {
                cx.checkpoint().await?;
                Box::pin(apply(cx, oid, &all)).await?;
            }
            return Ok(());
        }
        names::lock_all(cx, &unlocked, Mode::AccessExclusive).await?;
    }
    Err(cx.restart())
}

/// Drops one object, or its parts.
async fn apply(cx: &mut Context, oid: u32, all: &BTreeSet<Item>) -> Result<()> {
    match cx.catalog().object(oid).cloned() {
        Some(Object::Table(old)) if !all.contains(&Item::Object(oid)) => {
            let mut change = Change::new(old);
            let (table, stays) = (&mut change.table, |part: u32| {
                !all.contains(&Item::Part(oid, part))
            });
            for (position, column) in table.columns.iter_mut().enumerate() {
                column
                    .default
                    .take_if(|_| all.contains(&Item::Default(oid, position)));
                if all.contains(&Item::Column(oid, position)) {
                    *column = Column {
                        is_dropped: true,
                        ..Column::new("", column.ty, NO_MODIFIER)
                    };
                }
            }
            table.primary_key.take_if(|key| !stays(key.oid));
            table.indexes.retain(|index| stays(index.oid));
            table.checks.retain(|check| stays(check.oid));
            table.triggers.retain(|trigger| stays(trigger.oid));
            table.foreign_keys.retain(|key| stays(key.oid));
            return change.apply(cx).await;
        }
        Some(Object::Table(table)) => {
            if cx.deferred_causes(oid).any(|cause| cause != Cause::Indexed) {
                alter::check_no_pending(cx, &table, "DROP TABLE")?;
            }
            table
                .storages()
                .try_for_each(|storage| storages::retire(cx, storage))?;
            cx.delete(table.moved_key())?;
            cx.delete(crate::schema::keys::statistics(oid))?;
            cx.delete(crate::schema::keys::sample(oid))?;
        }
        Some(Object::Sequence(sequence)) => cx.delete(sequence.state_key())?,
        Some(Object::Named(_)) if oid == PUBLIC || oid == PLPGSQL => {
            return cx
                .write_descriptor(
                    oid,
                    Some(&Object::Named(
                        Named::new(oid, 0, "", Definition::Dropped).into(),
                    )),
                )
                .await;
        }
        Some(Object::Named(_)) | None => {}
    }
    cx.write_descriptor(oid, None).await
}
