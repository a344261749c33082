//! Enforces foreign keys and deferrable unique constraints.
//!
//! A write only queues checks. A check of a foreign key passes if the parent exists, or if no child has its values. A child locks its
//! parent `FOR KEY SHARE` and reads it as of that grant. A parent that is deleted, or whose key changes, holds the conflicting lock when it
//! looks for children. So one of the two transactions sees the other, at every isolation level.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use flotilla_sql_store::batch::{Rows, Spans};
use flotilla_sql_store::{Direction, KEY_BYTES_MAX, Mode, Wait};
use flotilla_sql_syntax::ast::{ReferentialAction, StatementKind};
use flotilla_sql_syntax::{parse, quote_identifier};
use flotilla_sql_types::cast::Cast;
use flotilla_sql_types::{Error, Result, Type, Value, code};

use super::{BATCH_ROWS, Row, Write};
use crate::ddl::Pages;
use crate::query::Binder;
use crate::query::stored::{TableRules, shown};
use crate::schema::{BY_OID, ForeignKey, Index, Table, Timing};
use crate::txn::{Cause, ConstraintCheck, Context, LockName, Records};

/// How often a parent may move to another row while a child waits for its lock.
const LOOKUPS_MAX: usize = 100;

fn pick(row: &[Value], positions: &[usize]) -> Row {
    positions
        .iter()
        .map(|position| row[*position].clone())
        .collect()
}

pub(super) fn has_null(values: &[Value]) -> bool {
    values.iter().any(Value::is_null)
}

/// Whether a child with these values needs a parent, or violates `MATCH FULL`.
fn needs_check(key: &ForeignKey, values: &[Value]) -> bool {
    !has_null(values) || (key.is_match_full && !values.iter().all(Value::is_null))
}

/// The checks that the insertion, update or deletion of a row needs.
pub(super) fn checks_for(
    rules: &TableRules,
    old: Option<&[Value]>,
    new: Option<&[Value]>,
) -> Vec<(ConstraintCheck, Timing)> {
    let (table, mut checks) = (&rules.table, Vec::new());
    let mut add = |constraint, cause, values, timing| {
        checks.push((
            ConstraintCheck {
                constraint,
                cause,
                values,
            },
            timing,
        ))
    };
    let stays = |positions: &[usize]| {
        old.zip(new).is_some_and(|(old, new)| {
            positions
                .iter()
                .all(|&at| table.columns[at].is_identical(&old[at], &new[at]))
        })
    };
    for key in rules
        .references
        .iter()
        .filter(|key| !stays(&key.referenced))
    {
        let Some(mut values) = old
            .map(|old| pick(old, &key.referenced))
            .filter(|values| !has_null(values))
        else {
            continue;
        };
        let cause = if new.is_some() {
            Cause::Updated
        } else {
            Cause::Deleted
        };
        values.extend(new.into_iter().flat_map(|new| pick(new, &key.referenced)));
        let may_wait = action(key, cause) == ReferentialAction::NoAction;
        add(
            key.oid,
            cause,
            values,
            if may_wait {
                key.timing
            } else {
                Timing::NotDeferrable
            },
        );
    }
    let Some(new) = new else { return checks };
    for key in table.foreign_keys.iter().filter(|key| !stays(&key.columns)) {
        let values = pick(new, &key.columns);
        if needs_check(key, &values) {
            add(key.oid, Cause::Written, values, key.timing);
        }
    }
    for index in table
        .indexes
        .iter()
        .filter(|index| index.timing.is_deferrable())
    {
        let columns: Vec<_> = index.columns().collect();
        if !stays(&columns) {
            add(index.oid, Cause::Written, pick(new, &columns), index.timing);
        }
    }
    checks
}

fn action(key: &ForeignKey, cause: Cause) -> ReferentialAction {
    match cause {
        Cause::Deleted => key.on_delete,
        Cause::Updated => key.on_update,
        Cause::Written | Cause::AllRows => ReferentialAction::NoAction,
    }
}

/// Runs the checks that are due, after the actions, which may cause further ones.
pub(crate) async fn enforce(cx: &mut Context) -> Result<()> {
    let mut waiting: BTreeMap<(u32, Cause), Vec<Records>> = BTreeMap::new();
    let acts = |cx: &Context, (oid, cause): (u32, Cause)| {
        let key = cx
            .catalog()
            .owner(oid)
            .and_then(|table| table.foreign_key(oid));
        key.is_some_and(|key| {
            !matches!(
                action(key, cause),
                ReferentialAction::NoAction | ReferentialAction::Restrict
            )
        })
    };
    loop {
        for (group, values) in cx.take_due_checks() {
            waiting.entry(group).or_default().push(values);
        }
        let next = waiting
            .keys()
            .find(|group| acts(cx, **group))
            .or(waiting.keys().next())
            .copied();
        let Some(((oid, cause), mut lists)) = next.and_then(|group| waiting.remove_entry(&group))
        else {
            return Ok(());
        };
        if cause == Cause::AllRows {
            Box::pin(validate(cx, oid)).await?;
            continue;
        }
        while let rows @ [_, ..] = &next_batch(&mut lists, cx)?[..] {
            cx.checkpoint().await?;
            // The transaction may have dropped the constraint.
            let Some(table) = cx.catalog().owner(oid).cloned() else {
                break;
            };
            match (table.foreign_key(oid), table.index_by_oid(oid), cause) {
                (Some(key), _, Cause::Written) => {
                    check_children(cx, &table, key, rows, true).await?
                }
                (Some(_), ..) => Box::pin(release_children(cx, oid, cause, rows)).await?,
                (_, Some(index), _) => {
                    Box::pin(check_unique(cx, &table, index, rows, true)).await?
                }
                _ => {}
            }
        }
    }
}

fn next_batch(lists: &mut [Records], cx: &Context) -> Result<Vec<Row>> {
    let (mut rows, mut bytes) = (Vec::new(), 0);
    for list in lists {
        while rows.len() < BATCH_ROWS
            && bytes < cx.batch_bytes()
            && let Some(row) = list.pop_row()?
        {
            bytes += row.iter().map(Value::memory_size).sum::<usize>();
            rows.push(row);
        }
    }
    Ok(rows)
}

/// Checks all rows. Locks on the tables stand in for those on rows, which could be too many.
async fn validate(cx: &mut Context, oid: u32) -> Result<()> {
    let Some(table) = cx.catalog().owner(oid).cloned() else {
        return Ok(());
    };
    let oids = [table.oid]
        .into_iter()
        .chain(table.foreign_key(oid).map(|key| key.parent));
    cx.lock(
        &oids
            .map(|oid| (LockName::Relation(oid), Mode::Share))
            .collect::<Vec<_>>(),
        Wait::Queue,
    )
    .await?;
    cx.advance().await?;
    let Some(table) = cx.catalog().owner(oid).cloned() else {
        return Ok(());
    };
    let (key, index) = (table.foreign_key(oid), table.index_by_oid(oid));
    let columns = key.map_or_else(
        || index.into_iter().flat_map(Index::columns).collect(),
        |key| key.columns.clone(),
    );
    let mut pages = Pages::new(table.storage);
    while let Some(pairs) = pages.next(cx).await? {
        let mut rows = pairs
            .iter()
            .map(|(_, stored)| Ok(pick(&table.read_row(stored)?, &columns)))
            .collect::<Result<Vec<_>>>()?;
        if let Some(key) = key {
            rows.retain(|values| needs_check(key, values));
            check_children(cx, &table, key, &rows, false).await?;
        } else if let Some(index) = index {
            check_unique(cx, &table, index, &rows, false).await?;
        }
    }
    Ok(())
}

fn key_text(cx: &Context, table: &Table, positions: &[usize], values: &[Value]) -> String {
    let columns = || positions.iter().map(|position| &table.columns[*position]);
    let names: Vec<_> = columns().map(|column| &*column.name).collect();
    let texts: Vec<_> = columns()
        .zip(values)
        .map(|(column, value)| shown(column.ty, value, cx))
        .collect();
    format!("Key ({})=({})", names.join(", "), texts.join(", "))
}

fn violation(
    cx: &Context,
    code: &'static str,
    table: &Table,
    constraint: &str,
    text: String,
) -> Error {
    Error::new(code, text)
        .schema(cx.catalog().schema_name(table.schema))
        .table(&table.name)
        .constraint(constraint)
}

/// Each transaction locks the key before it counts the entries, so the later one sees those of the earlier.
async fn check_unique(
    cx: &mut Context,
    table: &Table,
    index: &Index,
    rows: &[Row],
    locks: bool,
) -> Result<()> {
    let rows: Vec<_> = rows
        .iter()
        .filter(|values| index.nulls_are_equal || !has_null(values))
        .collect();
    let prefixes: Vec<_> = rows.iter().map(|values| index.prefix(*values)).collect();
    let locks: Vec<_> = prefixes
        .iter()
        .filter(|_| locks)
        .map(|key| (LockName::Key(key), Mode::Exclusive))
        .collect();
    cx.lock(&locks, Wait::Queue).await?;
    cx.advance().await?;
    let distinct: BTreeSet<_> = prefixes.iter().collect();
    let (mut spans, mut page, mut counts) = (
        Spans::new(Direction::Forward),
        Rows::default(),
        vec![0_usize; distinct.len()],
    );
    distinct.iter().for_each(|prefix| spans.push_prefix(prefix));
    spans.each_max = 2;
    while !spans.is_done() {
        cx.checkpoint().await?;
        cx.read_spans(&mut spans, 2 * distinct.len(), &Bytes::new(), &mut page)
            .await?;
        (0..page.len()).for_each(|row| counts[page.span(row)] += 1);
    }
    let repeated: Vec<_> = distinct
        .into_iter()
        .zip(counts)
        .filter_map(|(prefix, count)| (count > 1).then_some(prefix))
        .collect();
    for (values, prefix) in rows.into_iter().zip(&prefixes) {
        if repeated.contains(&prefix) {
            let text = format!(
                "duplicate key value violates unique constraint \"{}\"",
                index.name
            );
            let key = key_text(cx, table, &index.columns().collect::<Vec<_>>(), values);
            return Err(cx.catalog().with_values(
                violation(cx, code::UNIQUE_VIOLATION, table, &index.name, text),
                table.oid,
                format!("{key} already exists."),
            ));
        }
    }
    Ok(())
}

/// The key in the parent's index for values of the given types.
pub(super) fn parent_key(
    cx: &Context,
    key: &ForeignKey,
    index: &Index,
    types: &[Type],
    values: &[Value],
) -> Result<Bytes> {
    let mut parts = Vec::with_capacity(values.len());
    for part in &index.parts {
        let at = key
            .referenced
            .iter()
            .position(|position| Some(*position) == part.column())
            .unwrap_or(0);
        let to = if part.ty.is_integer() {
            Type::INT8
        } else {
            part.ty
        };
        parts.push(
            Cast {
                from: types[at],
                to,
            }
            .apply(values[at].clone(), &cx.types)?,
        );
    }
    let mut bytes = index.prefix(&parts);
    // No key is a prefix of another, so a shortened one finds nothing.
    bytes.truncate(KEY_BYTES_MAX);
    Ok(bytes.into())
}

/// For each of the values, which have the given types, whether the parent exists now. With `locks` it stays until the transaction ends.
async fn find_parents(
    cx: &mut Context,
    key: &ForeignKey,
    types: &[Type],
    rows: &[Row],
    locks: bool,
) -> Result<Vec<bool>> {
    let mut row_keys: Option<Vec<Option<Bytes>>> = None;
    for _ in 0..LOOKUPS_MAX {
        let catalog = cx.catalog().clone();
        let Some((parent, index)) = catalog
            .table_by_oid(key.parent)
            .and_then(|parent| Some((parent, parent.index_by_oid(key.index)?)))
        else {
            return Err(cx.restart());
        };
        let mut keys = Vec::with_capacity(rows.len());
        for values in rows {
            keys.push(parent_key(cx, key, index, types, values)?);
        }
        let is_primary = index.storage == parent.storage;
        if is_primary {
            row_keys = Some(keys.iter().cloned().map(Some).collect());
        }
        if locks {
            let (mut all, mut seen) = (
                vec![(LockName::Relation(parent.oid), Mode::RowShare)],
                BTreeSet::new(),
            );
            for key in row_keys.iter().flatten().flatten() {
                if (rows.len() == 1 || seen.insert(key)) && !cx.is_written(key)? {
                    all.push((LockName::Key(key), Mode::AccessShare));
                }
            }
            cx.lock(&all, Wait::Queue).await?;
        }
        cx.advance().await?;
        if cx.catalog().version(parent.oid) != Some(parent.version) {
            continue;
        }
        let found = cx.read_latest(&keys, !is_primary).await?;
        if locks && !is_primary {
            let entries = keys.iter().zip(&found).map(|(key, value)| {
                value
                    .as_ref()
                    .map(|value| parent.row_key_of_entry(key, value))
                    .transpose()
            });
            let now = Some(entries.collect::<Result<_>>()?);
            if std::mem::replace(&mut row_keys, now) != row_keys {
                continue;
            }
        }
        return Ok(found.iter().map(Option::is_some).collect());
    }
    Err(cx.restart())
}

pub(super) fn types_of(table: &Table, positions: &[usize]) -> Vec<Type> {
    positions
        .iter()
        .map(|position| table.columns[*position].ty)
        .collect()
}

/// Checks values that were written to the child. With `locks`, the transaction may have changed their rows again since.
async fn check_children(
    cx: &mut Context,
    child: &Arc<Table>,
    key: &ForeignKey,
    rows: &[Row],
    locks: bool,
) -> Result<()> {
    let fail = |cx: &Context, detail: String| {
        let text = format!(
            "insert or update on table \"{}\" violates foreign key constraint \"{}\"",
            child.name, key.name
        );
        let error = violation(cx, code::FOREIGN_KEY_VIOLATION, child, &key.name, text);
        Err(cx.catalog().with_values(error, child.oid, detail))
    };
    if rows.iter().any(|values| has_null(values)) {
        return fail(
            cx,
            "MATCH FULL does not allow mixing of null and nonnull key values.".to_owned(),
        );
    }
    let types = types_of(child, &key.columns);
    let found = find_parents(cx, key, &types, rows, locks).await?;
    let missing: Vec<Row> = rows
        .iter()
        .zip(found)
        .filter(|(_, exists)| !exists)
        .map(|(values, _)| values.clone())
        .collect();
    let orphan = match missing.first() {
        Some(_) if locks => Box::pin(Children { child, key, types }.find(cx, &missing)).await?,
        first => first.cloned(),
    };
    let Some(values) = orphan else { return Ok(()) };
    let parent = cx
        .catalog()
        .table_by_oid(key.parent)
        .map_or("", |parent| &parent.name);
    fail(
        cx,
        format!(
            "{} is not present in table \"{parent}\".",
            key_text(cx, child, &key.columns, &values)
        ),
    )
}

/// Applies the action of a foreign key to the children of parents that are gone, or fails if there are any.
async fn release_children(cx: &mut Context, oid: u32, cause: Cause, rows: &[Row]) -> Result<()> {
    let child = cx.catalog().owner(oid).map_or(0, |child| child.oid);
    cx.lock(&[(LockName::Relation(child), Mode::RowShare)], Wait::Queue)
        .await?;
    cx.advance().await?;
    let catalog = cx.catalog().clone();
    let found = catalog
        .owner(oid)
        .and_then(|child| Some((child, child.foreign_key(oid)?)));
    let Some((child, key, parent)) =
        found.and_then(|(child, key)| Some((child, key, catalog.table_by_oid(key.parent)?)))
    else {
        return Ok(());
    };
    let (children, action) = (
        Children {
            child,
            key,
            types: types_of(parent, &key.referenced),
        },
        action(key, cause),
    );
    let mut gone: Vec<Row> = rows
        .iter()
        .map(|values| values[..key.columns.len()].to_vec())
        .collect();
    match action {
        ReferentialAction::Cascade if cause == Cause::Deleted => {
            return children.run(cx, None, &gone).await;
        }
        ReferentialAction::Cascade => return children.run(cx, Some(""), rows).await,
        ReferentialAction::SetNull => return children.run(cx, Some("NULL"), &gone).await,
        // The default may be the value that is gone.
        ReferentialAction::SetDefault => children.run(cx, Some("DEFAULT"), &gone).await?,
        ReferentialAction::NoAction | ReferentialAction::Restrict => {}
    }
    if action != ReferentialAction::Restrict {
        let mut is_back = find_parents(cx, key, &children.types, &gone, false)
            .await?
            .into_iter();
        gone.retain(|_| is_back.next() != Some(true));
    }
    let Some(values) = children.find(cx, &gone).await? else {
        return Ok(());
    };
    let text = format!(
        "update or delete on table \"{}\" violates foreign key constraint \"{}\" on table \"{}\"",
        parent.name, key.name, child.name
    );
    let detail = format!(
        "{} is still referenced from table \"{}\".",
        key_text(cx, parent, &key.referenced, &values),
        child.name
    );
    let error = violation(cx, code::FOREIGN_KEY_VIOLATION, child, &key.name, text);
    Err(cx.catalog().with_values(error, parent.oid, detail))
}

/// Ordinary statements on the rows of a child that have given values.
struct Children<'a> {
    child: &'a Table,
    key: &'a ForeignKey,
    /// Those of the given values.
    types: Vec<Type>,
}

impl Children<'_> {
    /// `column = $n` for each column, or with a value other than the empty one `column = value`.
    fn equations(&self, value: &str, first: usize, separator: &str) -> String {
        let equation = |(position, number): (&usize, usize)| {
            let value = if value.is_empty() {
                &format!("${number}")
            } else {
                value
            };
            format!(
                "{} = {value}",
                quote_identifier(&self.child.columns[*position].name)
            )
        };
        self.key
            .columns
            .iter()
            .zip(first..)
            .map(equation)
            .collect::<Vec<_>>()
            .join(separator)
    }

    /// The condition, the types of the parameters, and their values for each run. One run serves all values of a single column.
    fn bind(&self, rows: &[Row]) -> (String, Vec<Option<Type>>, Vec<Row>) {
        match (&rows[0][..], self.types[0].array()) {
            ([_], Some(array)) if rows.len() > 1 => (
                self.equations("ANY ($1)", 1, ""),
                vec![Some(array)],
                vec![vec![Value::Array(rows.concat().into())]],
            ),
            (values, _) => (
                self.equations("", 1, " AND "),
                self.types
                    .iter()
                    .copied()
                    .cycle()
                    .map(Some)
                    .take(values.len())
                    .collect(),
                rows.to_vec(),
            ),
        }
    }

    fn statement(text: &str) -> Result<StatementKind> {
        let statement = parse(text).ok().and_then(|mut statements| statements.pop());
        statement
            .map(|statement| statement.kind)
            .ok_or_else(|| Error::internal("the statement of a foreign key does not parse"))
    }

    /// The first of the values that a child has. It waits for transactions that are deleting children.
    async fn find(&self, cx: &mut Context, rows: &[Row]) -> Result<Option<Row>> {
        if rows.is_empty() || !self.exists(cx, rows).await? {
            return Ok(None);
        }
        for row in rows {
            if rows.len() == 1 || self.exists(cx, std::slice::from_ref(row)).await? {
                return Ok(Some(row.clone()));
            }
        }
        Ok(None)
    }

    async fn exists(&self, cx: &mut Context, rows: &[Row]) -> Result<bool> {
        let (condition, types, runs) = self.bind(rows);
        let text = format!(
            "SELECT FROM {BY_OID}.\"{}\" WHERE {condition} LIMIT 1 FOR KEY SHARE",
            self.child.oid
        );
        let StatementKind::Query(query) = Self::statement(&text)? else {
            return Ok(false);
        };
        cx.advance().await?;
        let plan = Binder::new(cx.catalog(), &cx.types, types)
            .trusted()
            .query(&query, &[])
            .map_err(Error::without_position)?
            .plan;
        for parameters in runs {
            (cx.parameters, cx.scratch) = (parameters, None);
            if plan.start().next(cx).await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Deletes the children, or sets their columns to a value. The empty value takes the second half of each row.
    async fn run(&self, cx: &mut Context, value: Option<&str>, rows: &[Row]) -> Result<()> {
        let ((condition, types, runs), oid) = (self.bind(rows), self.child.oid);
        let statement = Self::statement(&match value {
            None => format!("DELETE FROM {BY_OID}.\"{oid}\" WHERE {condition}"),
            Some(value) => format!(
                "UPDATE {BY_OID}.\"{oid}\" SET {} WHERE {condition}",
                self.equations(value, self.types.len() + 1, ", ")
            ),
        })?;
        let write = Write::plan(
            &statement,
            &mut Binder::new(cx.catalog(), &cx.types, types).trusted(),
            cx.catalog(),
            &cx.types,
        );
        let Some(write) = write.map_err(Error::without_position)? else {
            return Ok(());
        };
        write.lock(cx).await?;
        for parameters in runs {
            (cx.parameters, cx.scratch) = (parameters, None);
            cx.advance().await?;
            // As in PostgreSQL, the child's `BEFORE` triggers run as its owner.
            let caller = (!self.child.triggers.is_empty())
                .then(|| cx.run_as(Some(cx.catalog().owner_of(oid))));
            let written = write.run(cx).await;
            if let Some(caller) = caller {
                cx.run_as(caller);
            }
            written?;
        }
        Ok(())
    }
}
