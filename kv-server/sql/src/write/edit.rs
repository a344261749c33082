//! The keys that a change of a row writes, their locks, and the check of unique keys.

use bytes::Bytes;
use flotilla_sql_store::testing::{Bug, bug};
use flotilla_sql_store::{Mode, Wait};
use flotilla_sql_types::{Error, Result, Value};

use super::{BATCH_ROWS, Row, constraints, triggers};
use crate::query::stored::TableRules;
use crate::txn::{Cause, Charge, Context, Event, Isolation, LockName};

/// The lock of a unique key that a writer adds or removes. For a primary key it is also the row's lock.
pub(super) const KEY_MODE: Mode = Mode::Exclusive;

/// The writes for one inserted, updated or deleted row.
#[derive(Default)]
pub(super) struct Edit {
    /// The row afterwards; empty after a deletion.
    pub(super) row: Row,
    /// Its key.
    pub(super) key: Bytes,
    /// The unique keys that the row did not have before.
    pub(super) claims: Vec<Claim>,
    /// The locks besides those of the claims.
    locks: Vec<(Bytes, Mode)>,
    writes: Vec<(Bytes, Option<Bytes>)>,
    pub(super) checks: Vec<Event>,
    /// Whether a trigger has cancelled the change.
    pub(super) is_skipped: bool,
    /// The old row and whether there is a new one, if the table has `AFTER` triggers.
    for_triggers: Option<(Option<Row>, bool)>,
    _memory: Option<Charge>,
}

pub(super) struct Claim {
    /// The position of the index; `None` for the primary key.
    pub(super) index: Option<usize>,
    pub(super) key: Bytes,
    /// The key's value when the writer got its lock. It is empty if it was long.
    found: Option<Bytes>,
    /// The row to which that value refers, if an upsert has locked and read it.
    pub(super) row: Option<Bytes>,
}

impl Claim {
    /// The key's value now.
    pub(super) fn value(&self, cx: &Context) -> Result<Option<Bytes>> {
        Ok(cx.written(&self.key)?.unwrap_or_else(|| self.found.clone()))
    }
}

impl Edit {
    /// Fires the `BEFORE` triggers, and checks the new row's constraints except the unique ones. The caller holds the old row's lock.
    pub(super) async fn new(
        rules: &TableRules,
        old: Option<(&Bytes, &[Value])>,
        mut new: Option<Row>,
        cx: &mut Context,
    ) -> Result<Self> {
        let (table, has_row) = (&rules.table, new.is_some());
        let (mut edit, old_key) = (Self::default(), old.map(|(key, _)| key));
        if !table.triggers.is_empty() {
            let old = old.map(|(_, row)| row);
            edit.is_skipped = !Box::pin(triggers::before_row(rules, old, &mut new, cx)).await?;
            if edit.is_skipped || table.view.is_some() {
                return Ok(Self {
                    row: new.unwrap_or_default(),
                    ..edit
                });
            }
            edit.for_triggers = cx
                .routines
                .due
                .is_some()
                .then(|| (old.map(<[Value]>::to_vec), has_row));
        }
        if let Some(mut row) = new {
            rules.complete(&mut row, cx).await?;
            Value::reserve_copies(&row)?;
            edit.key = match table.row_key(&row)? {
                Some(key) if old_key == Some(&key) => key,
                Some(key) => edit.claim(None, key),
                None => old_key.cloned().unwrap_or_else(|| cx.new_row_key(table)),
            };
            edit.writes
                .push((edit.key.clone(), Some(table.write_row(&row)?)));
            edit.row = row;
        }
        if let Some(key) = old_key.filter(|key| **key != edit.key) {
            edit.writes.push((key.clone(), None));
            if has_row {
                // Any value that differs from the last one will do.
                edit.writes
                    .push((table.moved_key(), Some(cx.new_row_key(table))));
                // `RETURNING ctid` reads this slot.
                if let Some(slot) = edit.row.get_mut(table.columns.len()) {
                    *slot = Value::bytes(&edit.key);
                }
            }
        }
        for index in 0..table.indexes.len() {
            if let Some((key, row)) = old
                && *key == edit.key
                && !rules.indexes[index]
                    .reads(&|at| !table.columns[at].is_identical(&row[at], &edit.row[at]))
            {
                continue;
            }
            if table.indexes[index].is_inverted() {
                Box::pin(edit.change_postings(rules, index, old, cx)).await?;
                continue;
            }
            let mut before = match old {
                Some((key, row)) => rules.entry(index, row, key, cx).await?,
                None => None,
            };
            if let Some(entry) = before
                .as_ref()
                .filter(|entry| entry.is_unique && table.indexes[index].is_filling)
            {
                // The row may have no entry yet, and its key may belong to a duplicate.
                let stored = Box::pin(cx.get_latest(std::slice::from_ref(&entry.key))).await?;
                before.take_if(|entry| stored[0].as_ref() != Some(&entry.value));
            }
            let after = match has_row && !table.is_delete_only(&table.indexes[index]) {
                true => rules.entry(index, &edit.row, &edit.key, cx).await?,
                false => None,
            };
            if before == after {
                continue;
            }
            let is_same_key = before.as_ref().map(|e| &e.key) == after.as_ref().map(|e| &e.key);
            if let Some(entry) = before {
                if entry.is_unique {
                    edit.locks.push((entry.key.clone(), KEY_MODE));
                }
                if !is_same_key {
                    edit.writes.push((entry.key, None));
                }
            }
            if let Some(entry) = after {
                if entry.is_unique && !is_same_key {
                    edit.claim(Some(index), entry.key.clone());
                }
                edit.writes.push((entry.key, Some(entry.value)));
            }
        }
        let mut is_own = false;
        if let Some((key, row)) = old.filter(|_| has_row) {
            let differs = |at: &usize| !table.columns[*at].is_identical(&row[*at], &edit.row[*at]);
            if rules.key_columns.iter().any(differs) {
                edit.locks.insert(0, (key.clone(), Mode::AccessExclusive));
            }
            is_own = !table.foreign_keys.is_empty() && cx.is_written(key)?;
        }
        let (old, new) = (old.map(|(_, row)| row), has_row.then_some(&edit.row[..]));
        edit.checks = constraints::checks_for(rules, old, new, is_own, cx);
        edit._memory = cx.hold(
            edit.writes
                .iter()
                .map(|write| {
                    size_of_val(write) + write.0.len() + write.1.as_ref().map_or(0, Bytes::len)
                })
                .sum(),
        )?;
        Ok(edit)
    }

    /// Writes only the postings of a GIN index that differ.
    async fn change_postings(
        &mut self,
        rules: &TableRules,
        index: usize,
        old: Option<(&Bytes, &[Value])>,
        cx: &mut Context,
    ) -> Result<()> {
        let mut before = Vec::new();
        if let Some((key, row)) = old {
            before = rules.postings(index, row, key, cx).await?;
        }
        let mut before = before.into_iter().map(|posting| posting.0).peekable();
        if !self.key.is_empty() && !rules.table.is_delete_only(&rules.table.indexes[index]) {
            for (key, value) in rules.postings(index, &self.row, &self.key, cx).await? {
                while let Some(lost) = before.next_if(|old| *old < key) {
                    self.writes.push((lost, None));
                }
                if before.next_if_eq(&key).is_none() {
                    self.writes.push((key, Some(value)));
                }
            }
        }
        self.writes.extend(before.map(|lost| (lost, None)));
        Ok(())
    }

    fn claim(&mut self, index: Option<usize>, key: Bytes) -> Bytes {
        self.claims.push(Claim {
            index,
            key: key.clone(),
            found: None,
            row: None,
        });
        key
    }

    /// Buffers the writes, unless a unique key is taken. [`lock`] comes first.
    pub(super) async fn write(&mut self, rules: &TableRules, cx: &mut Context) -> Result<()> {
        for claim in &self.claims {
            if claim.value(cx)?.is_none() {
                continue;
            }
            if cx.isolation() == Isolation::Serializable {
                check_visible(&claim.key, cx).await?;
            }
            return Err(Box::pin(rules.duplicate(claim.index, &self.row, cx)).await);
        }
        for (key, value) in self.writes.drain(..) {
            cx.write(key, value)?;
        }
        self.checks
            .retain(|check| cx.fires(&rules.table, check.oid));
        for check in self
            .checks
            .iter_mut()
            .filter(|it| it.cause == Cause::Written)
        {
            check.values.push(Value::bytes(&self.key));
            check.version = cx.write_version(&self.key);
        }
        let mut checks = &self.checks[..];
        if let Some((old, has_row)) = &self.for_triggers {
            let rows = [old.as_deref(), has_row.then_some(&self.row)];
            Box::pin(triggers::after_row(rules, rows, &mut checks, cx)).await?;
        }
        checks.iter().try_for_each(|check| cx.queue_event(check))
    }

    /// Whether [`Self::write`] may queue events.
    pub(super) fn has_events(&self) -> bool {
        !self.checks.is_empty() || self.for_triggers.is_some()
    }
}

/// Takes the locks of edits in one request, and reads their claims.
pub(super) async fn lock(edits: &mut [Edit], cx: &mut Context) -> Result<()> {
    lock_with(edits, Wait::Queue, cx).await.map(drop)
}

/// Like [`lock`]; false if it did not wait for a lock that is taken.
pub(super) async fn lock_with(edits: &mut [Edit], wait: Wait, cx: &mut Context) -> Result<bool> {
    let locks = locks_of(edits);
    if locks.is_empty() {
        return Ok(true);
    }
    if cx.lock(&locks, wait).await?.contains(&false) {
        return Ok(false);
    }
    read_claims(edits, Vec::new(), cx).await.map(|_| true)
}

pub(super) fn locks_of(edits: &[Edit]) -> Vec<(LockName<'_>, Mode)> {
    let mut locks = Vec::new();
    for edit in edits {
        locks.extend(
            edit.locks
                .iter()
                .map(|(key, mode)| (LockName::Key(key), *mode)),
        );
        locks.extend(
            edit.claims
                .iter()
                .map(|claim| (LockName::Key(&claim.key), KEY_MODE)),
        );
    }
    if bug(Bug::UniqueKeyNotLocked) {
        locks.iter_mut().for_each(|lock| lock.1 = Mode::RowShare);
    }
    locks
}

/// The longest value that a batch keeps of each of some keys.
pub(super) fn kept_bytes(keys: &[Bytes], cx: &Context) -> usize {
    match keys.len() {
        0 | 1 => usize::MAX,
        count => 4 * cx.batch_bytes() / count,
    }
}

/// Reads the locked claims of edits. In the same call it reads further keys, and returns which of them exist. With further
/// keys, all values may be empty.
pub(super) async fn read_claims(
    edits: &mut [Edit],
    mut keys: Vec<Bytes>,
    cx: &mut Context,
) -> Result<Vec<Option<Bytes>>> {
    let further = keys.len();
    keys.extend(
        edits
            .iter()
            .flat_map(|edit| &edit.claims)
            .map(|claim| claim.key.clone()),
    );
    let kept = if further == 0 {
        kept_bytes(&keys, cx)
    } else {
        0
    };
    let mut found = cx.read_latest(&keys, kept).await?;
    if cx.isolation() != Isolation::ReadCommitted {
        // A key that was freed after the snapshot would belong to two rows of the transaction's view.
        let mut free = Vec::new();
        for (key, found) in keys.into_iter().zip(&found).skip(further) {
            if found.is_none() && !cx.is_written(&key)? {
                free.push(key);
            }
        }
        if Box::pin(cx.any_was_deleted(&free)).await? {
            return Err(cx.restart());
        }
    }
    for (claim, found) in edits
        .iter_mut()
        .flat_map(|edit| &mut edit.claims)
        .zip(found.drain(further..))
    {
        (claim.found, claim.row) = (found, None);
    }
    Ok(found)
}

/// Above READ COMMITTED, fails with 40001 if another transaction has written a locked key since the snapshot.
pub(super) async fn check_visible(key: &Bytes, cx: &mut Context) -> Result<()> {
    if cx.isolation() == Isolation::ReadCommitted || cx.is_written(key)? {
        return Ok(());
    }
    let keys = std::slice::from_ref(key);
    if cx.changes(keys).await?[0].is_some() {
        return Err(cx.restart());
    }
    // The statement's outcome depends on the key, and its lock may be released, so the commit must check it.
    cx.get(keys).await.map(drop)
}

/// Inserts and counts rows whose defaults are filled in. The caller holds the table's lock. An error comes with the position of its row.
pub(crate) async fn insert_rows(
    cx: &mut Context,
    rules: &TableRules,
    rows: Vec<Row>,
) -> Result<u64, (usize, Error)> {
    let mut count = 0;
    let mut rows = rows.into_iter().enumerate().peekable();
    while let Some(&(first, _)) = rows.peek() {
        let mut edits = Vec::new();
        let mut failure = None;
        for (at, row) in rows.by_ref().take(rules.batch(BATCH_ROWS)) {
            match Edit::new(rules, None, Some(row), cx).await {
                Ok(edit) => edits.push(edit),
                // An earlier row may be a duplicate, and the first error is the one to report.
                Err(error) => {
                    failure = Some((at, error));
                    break;
                }
            }
        }
        super::parents::lock(&mut edits, rules, cx)
            .await
            .map_err(|error| (first, error))?;
        for (edit, at) in edits.iter_mut().zip(first..) {
            edit.write(rules, cx).await.map_err(|error| (at, error))?;
            // `COPY` counts the rows of a view, whatever its trigger returns.
            count += u64::from(!edit.is_skipped || rules.table.view.is_some());
        }
        failure.map_or(Ok(()), Err)?;
    }
    Ok(count)
}
