//! Enforces foreign keys and deferrable unique constraints.
//!
//! A write only queues events, which [`super::events`] fires. A check of a foreign key passes if the parent exists, or if no child has its values. A child locks its
//! parent `FOR KEY SHARE` and reads it as of that grant. A parent that is deleted, or whose key changes, holds the conflicting lock when it
//! looks for children. So one of the two transactions sees the other, at every isolation level.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use flotilla_sql_store::batch::{Rows, Spans};
use flotilla_sql_store::{Direction, KEY_BYTES_MAX, Mode, Wait};
use flotilla_sql_syntax::ast::routine::fires::ROW;
use flotilla_sql_syntax::ast::{ReferentialAction, StatementKind};
use flotilla_sql_syntax::{parse, quote_identifier};
use flotilla_sql_types::cast::Cast;
use flotilla_sql_types::{Error, Result, Type, Value, code, compare};

use super::events::Batch;
use super::{EarlyRows, Row, Write, triggers};
use crate::ddl::Pages;
use crate::query::stored::{TableRules, shown};
use crate::query::{Binder, Plan, StateUse, key_family};
use crate::schema::{BY_OID, Catalog, ForeignKey, Index, Table, Timing};
use crate::txn::{Cause, Context, Event, LockName};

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

/// Whether an updated child names the same parent as before. The parent's type decides: `'a'` and `'a '` are one `char(4)`.
fn keeps_parent(
    table: &Table,
    key: &ForeignKey,
    old: &[Value],
    new: &[Value],
    cx: &Context,
) -> bool {
    let parent = cx.catalog().table_by_oid(key.parent);
    key.columns.iter().zip(&key.referenced).all(|(&at, &its)| {
        let from = table.columns[at].ty;
        let to = parent.map_or(from, |parent| parent.columns[its].ty);
        let cast = |row: &[Value]| Cast { from, to }.apply(row[at].clone(), &cx.types).ok();
        let are_cast_alike =
            || (cast(old).zip(cast(new))).is_some_and(|(old, new)| compare(to, &old, &new).is_eq());
        !old[at].is_null() && !new[at].is_null() && are_cast_alike()
    })
}

/// The events for the insertion, update or deletion of a row, in the order of PostgreSQL's triggers.
///
/// An update of a row that `is_own` supersedes the waiting checks of the old version, so it queues them again.
pub(super) fn checks_for(
    rules: &TableRules,
    old: Option<&[Value]>,
    new: Option<&[Value]>,
    is_own: bool,
    cx: &Context,
) -> Vec<Event> {
    let (table, mut checks) = (&rules.table, Vec::new());
    let mut add = |oid, cause, values, timing| {
        checks.push(Event {
            oid,
            table: table.oid,
            cause,
            timing,
            version: 0,
            values,
        })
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
    for key in &table.foreign_keys {
        if is_own || !old.is_some_and(|old| keeps_parent(table, key, old, new, cx)) {
            let values = pick(new, &key.columns);
            if needs_check(key, &values) {
                add(key.oid, Cause::Written, values, key.timing);
            }
        }
    }
    for index in table
        .indexes
        .iter()
        .filter(|index| index.timing.is_deferrable())
    {
        let columns: Vec<_> = index.columns().collect();
        if !stays(&columns) {
            add(index.oid, Cause::Indexed, pick(new, &columns), index.timing);
        }
    }
    checks
}

fn action(key: &ForeignKey, cause: Cause) -> ReferentialAction {
    match cause {
        Cause::Deleted => key.on_delete,
        Cause::Updated => key.on_update,
        Cause::Written | Cause::Indexed | Cause::Trigger => ReferentialAction::NoAction,
    }
}

/// Checks all rows as of one timestamp. The statement has locked out the writers that do not obey the constraint.
pub(super) async fn validate(cx: &mut Context, oid: u32) -> Result<()> {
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
            let rows: Vec<_> = rows.iter().map(|values| (&values[..], None)).collect();
            check_children(cx, &table, key, &rows, false).await?;
        } else if let Some(index) = index {
            let rows: Vec<_> = rows.iter().map(Vec::as_slice).collect();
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
    rows: &[&[Value]],
    locks: bool,
) -> Result<()> {
    let rows: Vec<_> = rows
        .iter()
        .copied()
        .filter(|values| index.nulls_are_equal || !has_null(values))
        .collect();
    let prefixes: Vec<_> = rows.iter().map(|values| index.prefix(*values)).collect();
    // `REINDEX CONCURRENTLY` swaps the storages of an index and its copy while writers continue, so they meet at the keys of both.
    let is_copy = |other: &&Index| {
        other.is_filling
            && other.expressions().next().is_none()
            && other.columns().eq(index.columns())
    };
    let copies: Vec<_> = (table.indexes.iter().filter(is_copy))
        .flat_map(|copy| rows.iter().map(|values| copy.prefix(*values)))
        .collect();
    let locks: Vec<_> = prefixes
        .iter()
        .chain(&copies)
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
    rows: &[&[Value]],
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
        let found = cx
            .read_latest(&keys, if is_primary { 0 } else { usize::MAX })
            .await?;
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

/// The key of a row, and the version with which the transaction wrote it.
type Version<'a> = (&'a [u8], u64);

/// Checks values that were written to the child. A check does not count if its row has changed again since.
async fn check_children(
    cx: &mut Context,
    child: &Table,
    key: &ForeignKey,
    rows: &[(&[Value], Option<Version<'_>>)],
    locks: bool,
) -> Result<()> {
    let mut live = Vec::with_capacity(rows.len());
    for (values, row) in rows {
        if row.map_or(Ok(true), |(key, version)| cx.has_version(key, version))? {
            live.push(*values);
        }
    }
    let whole = live.iter().take_while(|it| !has_null(it)).count();
    let found = match &live[..whole] {
        [] => Vec::new(),
        rows => find_parents(cx, key, &types_of(child, &key.columns), rows, locks).await?,
    };
    let detail = match found.iter().position(|exists| !exists) {
        Some(at) => {
            let parent = cx.catalog().table_by_oid(key.parent);
            format!(
                "{} is not present in table \"{}\".",
                key_text(cx, child, &key.columns, live[at]),
                parent.map_or("", |parent| &parent.name)
            )
        }
        None if whole == live.len() => return Ok(()),
        None => "MATCH FULL does not allow mixing of null and nonnull key values.".to_owned(),
    };
    let text = format!(
        "insert or update on table \"{}\" violates foreign key constraint \"{}\"",
        child.name, key.name
    );
    let error = violation(cx, code::FOREIGN_KEY_VIOLATION, child, &key.name, text);
    Err(cx.catalog().with_values(error, child.oid, detail))
}

/// The rules that a statement's events have needed, for the catalog with this digest.
#[derive(Default)]
pub(super) struct Rules {
    digest: u128,
    rules: BTreeMap<(u32, Cause), Arc<Rule>>,
    /// The results of [`Self::can_overtake`].
    triggers: BTreeMap<u32, bool>,
}

impl Rules {
    fn refresh(&mut self, digest: u128) {
        if self.digest != digest {
            *self = Self {
                digest,
                ..Self::default()
            };
        }
    }

    /// Whether later events of constraints may fire before the event of a trigger, such as one that writes an audit log.
    pub(super) fn can_overtake(&mut self, trigger: u32, catalog: &Catalog) -> bool {
        self.refresh(catalog.digest);
        *self.triggers.entry(trigger).or_insert_with(|| {
            let found = catalog
                .owner(trigger)
                .and_then(|table| table.trigger(trigger));
            found.is_some_and(|it| {
                it.kind & ROW != 0
                    && it.old_table.is_none()
                    && it.new_table.is_none()
                    && StateUse::ignores_constraints(it.function, catalog)
            })
        })
    }

    /// `None` if the constraint is gone.
    pub(super) async fn get(
        &mut self,
        event: &Event,
        cx: &mut Context,
    ) -> Result<Option<Arc<Rule>>> {
        let Event { oid, cause, .. } = *event;
        let is_of_parent = matches!(cause, Cause::Deleted | Cause::Updated);
        if is_of_parent && let Some(child) = cx.catalog().owner(oid) {
            let lock = [(LockName::Relation(child.oid), Mode::RowShare)];
            cx.lock(&lock, Wait::Queue).await?;
            cx.advance().await?;
        }
        let catalog = cx.catalog();
        self.refresh(catalog.digest);
        if let Some(rule) = self.rules.get(&(oid, cause)) {
            return Ok(Some(rule.clone()));
        }
        let Some(table) = catalog.owner(oid) else {
            return Ok(None);
        };
        let key = table.foreign_key(oid).filter(|_| is_of_parent);
        let children = key.and_then(|key| {
            let parent = catalog.table_by_oid(key.parent)?;
            Some(Box::new(Children {
                child: table.clone(),
                parent: parent.clone(),
                key: key.clone(),
                action: action(key, cause),
                is_deleted: cause == Cause::Deleted,
                types: [
                    types_of(table, &key.columns),
                    types_of(parent, &key.referenced),
                ],
                searches: Default::default(),
                writes: Default::default(),
            }))
        });
        let rule = Arc::new(Rule {
            oid,
            cause,
            table: table.clone(),
            children,
        });
        if let Some(children) = rule.children.as_ref().filter(|_| rule.is_action()) {
            children.write(false, cx)?.lock(cx).await?;
        }
        if is_of_parent {
            self.rules.insert((oid, cause), rule.clone());
        }
        Ok(Some(rule))
    }
}

/// The action of all events with one constraint and cause.
pub(super) struct Rule {
    oid: u32,
    cause: Cause,
    /// The table that has the constraint.
    pub(super) table: Arc<Table>,
    /// Present if parents have lost their keys.
    children: Option<Box<Children>>,
}

impl Rule {
    pub(super) fn serves(&self, event: &Event) -> bool {
        (self.oid, self.cause) == (event.oid, event.cause)
    }

    pub(super) fn is_of_parent(&self) -> bool {
        self.children.is_some()
    }

    /// Whether it writes to its table.
    pub(super) fn is_action(&self) -> bool {
        self.children.as_ref().is_some_and(|it| it.is_action())
    }

    pub(super) fn is_deletion(&self) -> bool {
        self.children.as_ref().is_some_and(|it| it.is_deletion())
    }

    /// Whether it writes to the table in which another rule looks for a parent or a duplicate.
    pub(super) fn changes_lookup_of(&self, other: &Self) -> bool {
        let read = match other.cause {
            Cause::Written => other.table.foreign_key(other.oid).map(|key| key.parent),
            Cause::Indexed => Some(other.table.oid),
            _ => None,
        };
        self.is_action() && read == Some(self.table.oid)
    }

    /// Whether it runs no function that could notice the order of events, or that they were undone.
    pub(super) fn can_repeat(&self, cx: &Context) -> bool {
        let write = self.children.as_ref().and_then(|it| it.writes[0].get());
        write.is_none_or(|write| {
            !write.rules.is_row_by_row
                && write.state.can_repeat()
                && !triggers::fires_before_statement(&self.table, write.events, cx)
        })
    }

    /// The key that a parent has lost, in its index.
    pub(super) fn lost_key(&self, event: &Event, cx: &Context) -> Result<Bytes> {
        let key = self
            .children
            .as_ref()
            .map(|it| it.encode(1, &event.values, cx));
        Ok(key.transpose()?.flatten().unwrap_or_default())
    }

    /// The same for the parent of a row, if it needs one.
    pub(super) fn key_of_child(&self, row: &[Value], cx: &Context) -> Result<Option<Bytes>> {
        (self.children.as_ref())
            .map_or(Ok(None), |it| it.encode(0, &pick(row, &it.key.columns), cx))
    }

    pub(super) async fn fire(
        &self,
        events: &[&Event],
        batch: Option<&mut Batch>,
        cx: &mut Context,
    ) -> Result<()> {
        let (table, values) = (&self.table, events.iter().map(|event| &event.values[..]));
        if let Some(children) = &self.children {
            Box::pin(children.release(&Vec::from_iter(values), batch, cx)).await
        } else if let Some(key) = table.foreign_key(self.oid) {
            let rows = values.zip(events).map(|(values, event)| {
                let (values, row) = values.split_at(key.columns.len());
                (values, row[0].as_bytes().map(|row| (row, event.version)))
            });
            check_children(cx, table, key, &Vec::from_iter(rows), true).await
        } else if let Some(index) = table.index_by_oid(self.oid) {
            Box::pin(check_unique(
                cx,
                table,
                index,
                &Vec::from_iter(values),
                true,
            ))
            .await
        } else {
            Ok(())
        }
    }
}

/// Ordinary statements on the rows of a child that refer to given values of the parent.
struct Children {
    child: Arc<Table>,
    parent: Arc<Table>,
    key: ForeignKey,
    action: ReferentialAction,
    /// Whether the parents were deleted, or else updated.
    is_deleted: bool,
    /// Those of the child's columns, and of the parent's.
    types: [Vec<Type>; 2],
    /// The plans for the values of one parent, and for an array of single values.
    searches: [OnceLock<Plan>; 2],
    writes: [OnceLock<Write>; 2],
}

impl Children {
    fn is_action(&self) -> bool {
        !matches!(
            self.action,
            ReferentialAction::NoAction | ReferentialAction::Restrict
        )
    }

    fn is_deletion(&self) -> bool {
        self.action == ReferentialAction::Cascade && self.is_deleted
    }

    /// The key in the parent's index for values of the child, or with `side` 1 of the parent.
    fn encode(&self, side: usize, values: &[Value], cx: &Context) -> Result<Option<Bytes>> {
        let values = &values[..self.key.columns.len()];
        let index = self.parent.index_by_oid(self.key.index);
        (index.filter(|_| !has_null(values)))
            .map(|index| parent_key(cx, &self.key, index, &self.types[side], values))
            .transpose()
    }

    /// Applies the action to the children of parents that are gone, or fails if there are any.
    async fn release(
        &self,
        rows: &[&[Value]],
        mut batch: Option<&mut Batch>,
        cx: &mut Context,
    ) -> Result<()> {
        let (
            Self {
                child, parent, key, ..
            },
            width,
        ) = (self, self.key.columns.len());
        let mut gone: Vec<_> = rows.iter().map(|values| &values[..width]).collect();
        match self.action {
            ReferentialAction::Cascade => return self.run(rows, batch, cx).await,
            ReferentialAction::SetNull => return self.run(&gone, batch, cx).await,
            // The default may be the value that is gone.
            ReferentialAction::SetDefault => self.run(&gone, batch.as_deref_mut(), cx).await?,
            ReferentialAction::NoAction | ReferentialAction::Restrict => {}
        }
        if self.action != ReferentialAction::Restrict
            && !batch.is_some_and(|batch| batch.changes(parent.oid))
        {
            let found = find_parents(cx, key, &self.types[1], &gone, false).await?;
            let mut is_back = found.into_iter();
            gone.retain(|_| is_back.next() != Some(true));
        }
        let Some(values) = self.find(&gone, cx).await? else {
            return Ok(());
        };
        let text = format!(
            "update or delete on table \"{}\" violates foreign key constraint \"{}\" on table \"{}\"",
            parent.name, key.name, child.name
        );
        let detail = format!(
            "{} is still referenced from table \"{}\".",
            key_text(cx, parent, &key.referenced, values),
            child.name
        );
        let error = violation(cx, code::FOREIGN_KEY_VIOLATION, child, &key.name, text);
        Err(cx.catalog().with_values(error, parent.oid, detail))
    }

    fn column(&self, at: usize) -> String {
        quote_identifier(&self.child.columns[self.key.columns[at]].name).into_owned()
    }

    /// The condition on the children, and the types of its parameters.
    fn condition(&self, is_array: bool) -> (String, Vec<Option<Type>>) {
        let (mut equations, mut types) = (Vec::new(), Vec::new());
        for (at, (&own, &ty)) in self.types[0].iter().zip(&self.types[1]).enumerate() {
            // A child finds its parent by the parent's type, but `=` might choose the child's, or a wider one.
            let cast = match ty.element() {
                _ if key_family(own) == key_family(ty) && (own == ty || ty != Type::FLOAT4) => {
                    String::new()
                }
                None => format!("::pg_catalog.\"{}\"", ty.name()),
                Some(_) => format!("::pg_catalog.\"{}\"[]", ty.name()),
            };
            equations.push(match is_array {
                true => format!("{}{cast} = ANY ($1)", self.column(at)),
                false => format!("{}{cast} = ${}", self.column(at), at + 1),
            });
            types.push(if is_array { ty.array() } else { Some(ty) });
        }
        (equations.join(" AND "), types)
    }

    /// Whether one run serves all rows, and the parameters of each run.
    fn runs(&self, rows: &[&[Value]]) -> (bool, Vec<Row>) {
        match (rows, self.types[1][0].array()) {
            ([[_], _, ..], Some(_)) => (true, vec![vec![Value::Array(rows.concat().into())]]),
            _ => (false, rows.iter().map(|row| row.to_vec()).collect()),
        }
    }

    fn statement(text: &str) -> Result<StatementKind> {
        let statement = parse(text, || false)
            .ok()
            .and_then(|mut statements| statements.pop());
        statement
            .map(|statement| statement.kind)
            .ok_or_else(Self::not_parsed)
    }

    fn not_parsed() -> Error {
        Error::internal("the statement of a foreign key does not parse")
    }

    /// The first of the values that a child has. It waits for transactions that are deleting children.
    async fn find<'a>(
        &self,
        rows: &[&'a [Value]],
        cx: &mut Context,
    ) -> Result<Option<&'a [Value]>> {
        if rows.is_empty() || !self.exists(rows, cx).await? {
            return Ok(None);
        }
        for row in rows {
            if rows.len() == 1 || self.exists(&[row], cx).await? {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }

    fn search(&self, is_array: bool, cx: &Context) -> Result<&Plan> {
        let cached = &self.searches[usize::from(is_array)];
        if let Some(plan) = cached.get() {
            return Ok(plan);
        }
        let ((condition, types), oid) = (self.condition(is_array), self.child.oid);
        let text =
            format!("SELECT FROM {BY_OID}.\"{oid}\" WHERE {condition} LIMIT 1 FOR KEY SHARE");
        let StatementKind::Query(query) = Self::statement(&text)? else {
            return Err(Self::not_parsed());
        };
        let query = Binder::new(cx.catalog(), &cx.types, types)
            .trusted()
            .query(&query, &[])
            .map_err(Error::without_position)?;
        Ok(cached.get_or_init(|| query.plan))
    }

    async fn exists(&self, rows: &[&[Value]], cx: &mut Context) -> Result<bool> {
        let (is_array, runs) = self.runs(rows);
        cx.advance().await?;
        let plan = self.search(is_array, cx)?;
        for parameters in runs {
            (cx.parameters, cx.scratch) = (parameters, None);
            if plan.start().next(cx).await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The plan of the action. A cascade of an update takes the new values after the old ones.
    fn write(&self, is_array: bool, cx: &Context) -> Result<&Write> {
        let cached = &self.writes[usize::from(is_array)];
        if let Some(write) = cached.get() {
            return Ok(write);
        }
        let ((condition, mut types), oid) = (self.condition(is_array), self.child.oid);
        let mut assign = |at: usize| match self.action {
            ReferentialAction::SetNull => format!("{} = NULL", self.column(at)),
            ReferentialAction::SetDefault => format!("{} = DEFAULT", self.column(at)),
            _ => {
                types.push(types[at]);
                format!("{} = ${}", self.column(at), types.len())
            }
        };
        let statement = Self::statement(&match self.is_deletion() {
            true => format!("DELETE FROM {BY_OID}.\"{oid}\" WHERE {condition}"),
            false => format!(
                "UPDATE {BY_OID}.\"{oid}\" SET {} WHERE {condition}",
                Vec::from_iter((0..self.key.columns.len()).map(&mut assign)).join(", ")
            ),
        })?;
        let mut binder = Binder::new(cx.catalog(), &cx.types, types).trusted();
        let write = Write::plan(&statement, &mut binder, cx.catalog(), &cx.types);
        let mut write = (write.map_err(Error::without_position)?).ok_or_else(Self::not_parsed)?;
        write.rules.is_action = true;
        Ok(cached.get_or_init(|| write))
    }

    async fn run(
        &self,
        rows: &[&[Value]],
        mut batch: Option<&mut Batch>,
        cx: &mut Context,
    ) -> Result<()> {
        let (is_array, runs) = self.runs(rows);
        let write = self.write(is_array, cx)?;
        for parameters in runs {
            (cx.parameters, cx.scratch) = (parameters, None);
            cx.advance().await?;
            // As in PostgreSQL, the child's `BEFORE` triggers run as its owner.
            let caller = (!self.child.triggers.is_empty())
                .then(|| cx.run_as(Some(cx.catalog().owner_of(self.child.oid))));
            let written = write
                .run_in(EarlyRows::default(), batch.as_deref_mut(), cx)
                .await;
            if let Some(caller) = caller {
                cx.run_as(caller);
            }
            written?;
        }
        Ok(())
    }
}
