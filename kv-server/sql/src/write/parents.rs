//! Checks the foreign keys of a batch of rows within the calls that lock and read its unique keys.
//!
//! Only its own transaction can remove a parent that exists and is locked, and that removal looks for children. So such a child needs no
//! check at the end of the statement. The exception is a removal whose own event fires after the check, as in a cascade. That and every
//! other case is left to [`super::constraints`].

use std::collections::BTreeMap;

use flotilla_sql_store::testing::{Bug, bug};
use flotilla_sql_store::{Mode, Wait};
use flotilla_sql_types::Result;

use super::constraints::{has_null, parent_key, types_of};
use super::edit::{self, Edit};
use crate::query::stored::TableRules;
use crate::txn::{Cause, Context, LockName};

/// Like [`edit::lock`], for edits that will all be written.
pub(super) async fn lock(edits: &mut [Edit], rules: &TableRules, cx: &mut Context) -> Result<()> {
    if !rules.table.foreign_keys.is_empty()
        && !rules.is_action
        && !cx.due_events().has_lost_parent()
        && Box::pin(lock_with_parents(edits, rules, cx)).await?
    {
        return Ok(());
    }
    edit::lock(edits, cx).await
}

/// False if there are no parents, or a lock is taken.
async fn lock_with_parents(
    edits: &mut [Edit],
    rules: &TableRules,
    cx: &mut Context,
) -> Result<bool> {
    let (table, mut locks) = (&rules.table, edit::locks_of(edits));
    // For the key of each parent, the edits and the constraints that need it.
    let mut parents = BTreeMap::<_, Vec<_>>::new();
    for key in &table.foreign_keys {
        let may_remove_parent = rules.changes_keys && !rules.references.is_empty();
        let is_due = cx.fires(table, key.oid)
            && !may_remove_parent
            && !(key.timing.is_deferrable() && cx.is_in_block);
        let index = cx
            .catalog()
            .table_by_oid(key.parent)
            .and_then(|parent| parent.primary_key.as_ref());
        let Some(index) = index.filter(|index| is_due && index.oid == key.index) else {
            continue;
        };
        let (types, mut table_lock) = (
            types_of(table, &key.columns),
            Some((LockName::Relation(key.parent), Mode::RowShare)),
        );
        for (at, edit) in edits.iter().enumerate() {
            if let Some(check) = edit
                .checks
                .iter()
                .find(|check| (check.oid, check.cause) == (key.oid, Cause::Written))
                && !has_null(&check.values)
                && let Ok(parent) = parent_key(cx, key, index, &types, &check.values)
            {
                parents.entry(parent).or_default().push((at, key.oid));
                locks.extend(table_lock.take());
            }
        }
    }
    if !bug(Bug::EarlyParentNotLocked) {
        locks.extend(
            parents
                .keys()
                .map(|key| (LockName::Key(key), Mode::AccessShare)),
        );
    }
    if parents.is_empty()
        || cx.lock(&locks, Wait::Never).await?.contains(&false)
        || !cx.has_schema_of_grant()
    {
        return Ok(false);
    }
    let found = edit::read_claims(edits, parents.keys().cloned().collect(), cx).await?;
    for (at, oid) in parents
        .into_values()
        .zip(found)
        .filter_map(|(children, parent)| parent.map(|_| children))
        .flatten()
    {
        edits[at]
            .checks
            .retain(|check| (check.oid, check.cause) != (oid, Cause::Written));
    }
    Ok(true)
}
