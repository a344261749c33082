//! `CREATE INDEX CONCURRENTLY` and `DROP INDEX CONCURRENTLY`.
//!
//! An index passes through the [`State`]s one transaction at a time, upwards when it is created and downwards when it is dropped. After
//! each commit the statement waits for the table's writers, so no two writers are more than one state apart. A writer therefore never
//! leaves behind an entry that another has added, and no query uses an index that some writer neglects.
//!
//! While the index is *filling*, small transactions add the entries of the older rows, each under a shared lock on its rows. After a
//! failure the index stays invalid, as in PostgreSQL.

use std::sync::Arc;

use flotilla_sql_store::{Direction, Mode, Span, Wait};
use flotilla_sql_syntax::ast::CreateIndex;
use flotilla_sql_types::{Error, Result, code};

use super::{fill, indexes, names, storages};
use crate::query::stored::TableRules;
use crate::schema::{Table, properties};
use crate::txn::{Context, Isolation, LockName, Locked, is_restart};

const CHUNK_ROWS: usize = 1024;
/// A row has many entries in a GIN index.
const INVERTED_CHUNK_ROWS: usize = 128;
/// How often in a row a chunk may fail because of other transactions.
const RETRIES_MAX: usize = 100;

pub(super) fn begin(cx: &mut Context) -> Result<()> {
    cx.begin();
    cx.set_isolation(Isolation::ReadCommitted)
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum State {
    /// Writers remove entries, and add none.
    DeleteOnly,
    /// Writers maintain the index, and queries do not use it.
    Filling,
    Ready,
}

impl State {
    fn of(table: &Table, position: usize) -> Self {
        match &table.indexes[position] {
            index if table.is_delete_only(index) => Self::DeleteOnly,
            index if index.is_filling => Self::Filling,
            _ => Self::Ready,
        }
    }

    pub(super) fn set(self, table: &mut Table, position: usize) {
        let index = &mut table.indexes[position];
        index.is_filling = self != Self::Ready;
        let name = format!("{}{}", properties::DELETE_ONLY, index.storage);
        let value = (self == Self::DeleteOnly).then_some("true");
        properties::set(&mut table.options, &name, value);
    }
}

/// The lock under which a statement changes the state of an index.
pub(super) const LOCK_MODE: Mode = Mode::ShareUpdateExclusive;

/// Commits a locked table, and waits for the transactions whose locks conflict with `awaited`. A new
/// transaction is open afterwards.
async fn publish(cx: &mut Context, table: &Table, awaited: Mode) -> Result<()> {
    storages::save(cx, table).await?;
    cx.commit().await?;
    begin(cx)?;
    cx.wait_for_holders(LockName::Relation(table.oid), awaited)
        .await?;
    cx.open_view().await
}

/// Locks the table of an index, and returns it with the position of the index, if that still exists.
pub(super) async fn lock(cx: &mut Context, oid: u32, mode: Mode) -> Result<Option<(Table, usize)>> {
    if let Some(table) = cx.catalog().owner(oid).map(|table| table.oid) {
        names::lock_oid(cx, table, mode).await?;
    }
    Ok(find(cx, oid)
        .ok()
        .map(|(table, position)| (Table::clone(&table), position)))
}

pub(super) async fn index(cx: &mut Context, create: &CreateIndex) -> Result<()> {
    let mut table = Table::clone(&*names::lock_stored(cx, &create.table, LOCK_MODE).await?);
    if !indexes::add_index(cx, &mut table, create).await? {
        return Ok(());
    }
    let (mut table, position) = fill_last(cx, table).await?;
    State::Ready.set(&mut table, position);
    storages::save(cx, &table).await.map(drop)
}

/// Takes an index out of use, and drops it in a transaction that stays open. Its table is locked in [`LOCK_MODE`].
pub(super) async fn remove(cx: &mut Context, oid: u32) -> Result<()> {
    let mut found = find(cx, oid)
        .ok()
        .map(|(table, position)| (Table::clone(&table), position));
    // The state that all writers are known to have reached. Another statement may have changed it since.
    let mut settled = None;
    while let Some((mut table, position)) = found {
        let next = match State::of(&table, position) {
            State::Ready => State::Filling,
            state if Some(state) != settled => state,
            State::Filling => State::DeleteOnly,
            State::DeleteOnly => {
                table.indexes.remove(position);
                return storages::save(cx, &table).await.map(drop);
            }
        };
        settled.insert(next).set(&mut table, position);
        // The check of a foreign key may read the index while it holds only `RowShare`.
        publish(cx, &table, Mode::Exclusive).await?;
        found = lock(cx, oid, LOCK_MODE).await?;
    }
    Ok(())
}

/// Commits a table whose last index is new, and fills that. In a new transaction it then locks the table again, and returns it with the
/// position of the index.
pub(super) async fn fill_last(cx: &mut Context, mut table: Table) -> Result<(Table, usize)> {
    let position = table.indexes.len() - 1;
    let oid = table.indexes[position].oid;
    State::DeleteOnly.set(&mut table, position);
    publish(cx, &table, Mode::Share).await?;
    let (mut table, position) = lock(cx, oid, LOCK_MODE).await?.ok_or_else(dropped)?;
    if State::of(&table, position) == State::DeleteOnly {
        State::Filling.set(&mut table, position);
    }
    publish(cx, &table, Mode::Share).await?;
    cx.commit().await?;
    let (mut rest, mut rows, mut retries) = (Some(table.span()), CHUNK_ROWS, 0);
    while let Some(span) = rest.clone() {
        begin(cx)?;
        match chunk(cx, oid, span, rows).await {
            Ok(next) => (rest, rows, retries) = (next, (rows * 2).min(CHUNK_ROWS), 0),
            Err(error)
                if retries < RETRIES_MAX
                    && (is_restart(&error)
                        || error.code.starts_with("40")
                        || (rows > 1 && error.code == code::LOCK_NOT_AVAILABLE)) =>
            {
                cx.roll_back().await;
                (rows, retries) = (1, retries + 1);
            }
            // The session must not run the statement again: its first part has committed.
            Err(error) if is_restart(&error) || error.code == code::SERIALIZATION_FAILURE => {
                return Err(Error::new(
                    code::TRANSACTION_ROLLBACK,
                    "the index could not be filled",
                ));
            }
            Err(error) => return Err(error),
        }
    }
    begin(cx)?;
    cx.open_view().await?;
    let found = lock(cx, oid, LOCK_MODE).await?;
    // Another statement may have begun to drop it.
    let is_complete =
        |(table, position): &(Table, usize)| State::of(table, *position) != State::DeleteOnly;
    found.filter(is_complete).ok_or_else(dropped)
}

fn dropped() -> Error {
    Error::new(
        code::UNDEFINED_OBJECT,
        "the index was dropped before it was ready",
    )
}

pub(super) fn find(cx: &Context, index: u32) -> Result<(Arc<Table>, usize)> {
    let found = cx.catalog().owner(index).and_then(|table| {
        Some((
            table.clone(),
            table.indexes.iter().position(|other| other.oid == index)?,
        ))
    });
    found.ok_or_else(dropped)
}

/// Commits the entries of the first rows of a span, and returns the rest of it. Only a chunk of one row waits for locks, so the statement
/// holds none that its blocker may need.
async fn chunk(cx: &mut Context, index: u32, span: Span, rows: usize) -> Result<Option<Span>> {
    cx.checkpoint().await?;
    cx.open_view().await?;
    let (table, position) = find(cx, index)?;
    if table.is_delete_only(&table.indexes[position]) {
        return Err(dropped());
    } else if span.end != table.span().end {
        // The statement that gave the table new storages has filled all of its indexes.
        return cx.commit().await.map(|()| None);
    }
    cx.lock_table(&table, Mode::RowExclusive, Wait::Queue)
        .await?;
    let (rules, wait) = (
        TableRules::new(cx.catalog(), &table, &cx.types)?,
        if rows > 1 { Wait::Never } else { Wait::Queue },
    );
    let is_inverted = table.indexes[position].is_inverted();
    let rows = if is_inverted {
        rows.min(INVERTED_CHUNK_ROWS)
    } else {
        rows
    };
    let page = cx.scan(span, Direction::Forward, rows).await?;
    let keys: Vec<_> = page.pairs.iter().map(|pair| pair.0.clone()).collect();
    let mut entries = Vec::new();
    // The writer that gives a row another key also writes its entries.
    let (states, _) = cx
        .lock_row_keys(&table, &keys, Mode::RowShare, wait)
        .await?;
    for ((key, stored), state) in page.pairs.into_iter().zip(states) {
        let row = match state {
            Locked::Same => table.read_row(&stored)?,
            Locked::Changed(stored) => table.read_row(&stored)?,
            _ => continue,
        };
        if is_inverted {
            for (key, value) in rules.postings(position, &row, &key, cx).await? {
                cx.put(key, value)?;
            }
            cx.checkpoint().await?;
            continue;
        }
        entries.extend(
            rules
                .entry(position, &row, &key, cx)
                .await?
                .map(|entry| (entry, row)),
        );
    }
    let unique: Vec<_> = entries
        .iter()
        .filter(|(entry, _)| entry.is_unique)
        .map(|(entry, _)| entry.key.clone())
        .collect();
    let locks: Vec<_> = unique
        .iter()
        .map(|key| (LockName::Key(key), Mode::Exclusive))
        .collect();
    if cx.lock(&locks, wait).await?.contains(&false) {
        return Err(cx.restart());
    }
    let mut found = cx.get_latest(&unique).await?.into_iter();
    for (entry, row) in entries {
        let stored = entry.is_unique.then(|| found.next()).flatten().flatten();
        if cx
            .written(&entry.key)?
            .unwrap_or(stored)
            .is_some_and(|value| value != entry.value)
        {
            return Err(fill::duplicate(cx, &rules, Some(position), &row).await?);
        }
        cx.put(entry.key, entry.value)?;
    }
    cx.commit().await.map(|()| page.rest)
}
