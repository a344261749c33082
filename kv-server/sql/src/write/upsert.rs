//! `ON CONFLICT`.

use std::borrow::Cow;

use bytes::Bytes;
use flotilla_sql_store::Wait;
use flotilla_sql_syntax::ast::{self, ConflictAction, ConflictTarget};
use flotilla_sql_types::{Error, Result, Value, code};

use super::edit::{self, Edit, KEY_MODE, check_visible};
use super::{Assignments, Output};
use crate::query::stored::TableRules;
use crate::query::{Binder, Expr, Scope};
use crate::schema::Privileges;
use crate::txn::{Context, LockName};

/// How often one row may find its conflict in another locked row before the statement gives up.
const WAITS_MAX: usize = 100;

pub(super) struct Upsert {
    /// The indexes whose conflicts the clause handles; `None` is the primary key.
    arbiters: Vec<Option<usize>>,
    /// A `WHERE` with parameters, and the partial indexes that are arbiters too if it implies their predicates.
    undecided: Option<(Expr, Vec<usize>)>,
    /// The assignments and the condition of `DO UPDATE`, over the existing row and `excluded`.
    pub(super) update: Option<(Assignments, Option<Expr>)>,
}

fn arbiters(
    target: &ConflictTarget,
    scope: &Scope,
    rules: &TableRules,
    undecided: &mut Option<(Expr, Vec<usize>)>,
    binder: &mut Binder<'_>,
) -> Result<Vec<Option<usize>>> {
    let table = &rules.table;
    let primary = table.primary_key.iter().map(|index| (None, index));
    let others = table
        .indexes
        .iter()
        .enumerate()
        .map(|(at, index)| (Some(at), index));
    let unique = primary.chain(others.filter(|(_, index)| index.is_unique && !index.is_filling));
    match target {
        ConflictTarget::Any => Ok(unique.map(|(at, _)| at).collect()),
        ConflictTarget::Constraint(ast::Name { text: name, .. }) => {
            let named = unique.filter(|(_, index)| index.is_constraint && index.name == *name);
            let found: Vec<_> = named.map(|(at, _)| at).collect();
            if !found.is_empty() {
                Ok(found)
            } else if table.constraint(name).is_some() {
                let text = "constraint in ON CONFLICT clause has no associated index";
                Err(Error::new(code::WRONG_OBJECT_TYPE, text))
            } else {
                let text = format!(
                    "constraint \"{name}\" for table \"{}\" does not exist",
                    table.name
                );
                Err(Error::new(code::UNDEFINED_OBJECT, text))
            }
        }
        ConflictTarget::Index {
            elements,
            predicate,
        } => {
            let mut keys = Vec::new();
            for element in elements {
                let typed = binder.expression(&element.key.expr, scope, "index expressions")?;
                keys.push(binder.resolved(typed)?.expr);
            }
            let given = predicate
                .as_ref()
                .map(|p| binder.condition(p, scope, "WHERE"))
                .transpose()?;
            let matching = unique.filter(|(at, index)| {
                let parts = match at {
                    Some(at) => rules.indexes[*at].parts.clone(),
                    None => index.columns().map(Expr::column).collect(),
                };
                parts.iter().all(|part| keys.contains(part))
                    && keys.iter().all(|key| parts.contains(key))
            });
            let (found, partial): (Vec<_>, Vec<_>) = matching
                .map(|(at, _)| at)
                .partition(|at| at.is_none_or(|at| is_implied(rules, at, given.as_ref())));
            *undecided = given
                .filter(|given| given.has_parameters() && !partial.is_empty())
                .map(|given| (given, partial.into_iter().flatten().collect()));
            match found.is_empty() && undecided.is_none() {
                true => Err(no_arbiter()),
                false => Ok(found),
            }
        }
    }
}

/// Whether an index has all rows for which a condition holds.
fn is_implied(rules: &TableRules, index: usize, given: Option<&Expr>) -> bool {
    let needed = rules.indexes[index].predicate.as_ref();
    needed.is_none_or(|needed| given.is_some_and(|given| given.implies(needed)))
}

fn no_arbiter() -> Error {
    let text = "there is no unique or exclusion constraint matching the ON CONFLICT specification";
    Error::new(code::INVALID_COLUMN_REFERENCE, text)
}

impl Upsert {
    pub(super) fn plan(
        clause: &ast::OnConflict,
        alias: Option<&str>,
        rules: &TableRules,
        binder: &mut Binder<'_>,
    ) -> Result<Self> {
        let mut scope = Scope::table(&rules.table, alias);
        binder.restrict(&mut scope, &rules.table);
        if let ConflictTarget::Constraint(name) = &clause.target
            && let Some(index) = rules.table.all_indexes().find(|it| it.name == name.text)
        {
            binder.require(
                rules.table.oid,
                Privileges::SELECT,
                &Vec::from_iter(index.columns()),
            );
        }
        let mut undecided = None;
        let mut find = |binder: &mut Binder<'_>| {
            arbiters(&clause.target, &scope, rules, &mut undecided, binder)
        };
        let arbiters = match find(binder) {
            // The index may have the legacy rules.
            Err(error) if error.code == code::INVALID_COLUMN_REFERENCE => {
                binder.with_rules(true, find).map_err(|_| error)
            }
            found => found,
        }?;
        let update = match &clause.action {
            ConflictAction::Nothing => None,
            ConflictAction::Update {
                assignments,
                filter,
            } => {
                scope.push_table(&rules.table, Some("excluded"));
                binder.restrict(&mut scope, &rules.table);
                let assignments = Assignments::bind(assignments, &rules.table, &scope, binder)?;
                let filter = filter
                    .as_ref()
                    .map(|filter| binder.condition(filter, &scope, "WHERE"));
                Some((assignments, filter.transpose()?))
            }
        };
        Ok(Self {
            arbiters,
            undecided,
            update,
        })
    }

    /// The arbiters for the values of the statement's parameters.
    pub(super) fn arbiters(
        &self,
        rules: &TableRules,
        cx: &Context,
    ) -> Result<Cow<'_, [Option<usize>]>> {
        let Some((given, partial)) = &self.undecided else {
            return Ok(Cow::Borrowed(&self.arbiters));
        };
        let given = given.with_parameters(cx);
        let implied = partial
            .iter()
            .filter(|at| is_implied(rules, **at, Some(&given)));
        let mut all = self.arbiters.clone();
        all.extend(implied.map(|at| Some(*at)));
        match all.is_empty() {
            true => Err(no_arbiter()),
            false => Ok(all.into()),
        }
    }

    /// Inserts a batch of rows, and handles their conflicts.
    pub(super) async fn write(
        &self,
        edits: &mut [Edit],
        rules: &TableRules,
        output: &mut Output<'_>,
        cx: &mut Context,
    ) -> Result<()> {
        let arbiters = &self.arbiters(rules, cx)?;
        // While it waits, the statement must hold no key that it will not write: the key's next owner may be the one it waits for.
        let mut has_all = edits.len() > 1 && edit::lock_with(edits, Wait::Never, cx).await?;
        if has_all && self.update.is_some() {
            Self::lock_conflicts(edits, arbiters, rules, cx).await?;
        }
        for at in 0..edits.len() {
            for waits in 0.. {
                if !has_all {
                    edit::lock(&mut edits[at..=at], cx).await?;
                }
                let blocked = self
                    .write_row(&mut edits[at], arbiters, rules, output, cx)
                    .await?;
                if !has_all {
                    unlock_unused(&edits[at..=at], cx);
                } else if blocked.is_some() || at + 1 == edits.len() {
                    unlock_unused(edits, cx);
                    has_all = false;
                }
                match blocked {
                    None => break,
                    Some(_) if waits == WAITS_MAX => return Err(cx.restart()),
                    Some(row) => {
                        cx.lock(&[(LockName::Key(&row), KEY_MODE)], Wait::Queue)
                            .await?
                    }
                };
            }
        }
        Ok(())
    }

    /// Locks and reads the rows that conflict in a secondary index, all at once if all are free.
    async fn lock_conflicts(
        edits: &mut [Edit],
        arbiters: &[Option<usize>],
        rules: &TableRules,
        cx: &mut Context,
    ) -> Result<()> {
        let (mut claims, mut keys) = (Vec::new(), Vec::new());
        for claim in edits.iter_mut().flat_map(|edit| &mut edit.claims) {
            if claim.index.is_some()
                && arbiters.contains(&claim.index)
                && let Some(value) = claim.value(cx)?.filter(|value| !value.is_empty())
            {
                keys.push(rules.table.row_key_of_entry(&claim.key, &value)?);
                claims.push(claim);
            }
        }
        let locks: Vec<_> = keys
            .iter()
            .map(|key| (LockName::Key(key), KEY_MODE))
            .collect();
        if !cx.lock(&locks, Wait::Never).await?.contains(&false) {
            claims
                .into_iter()
                .zip(cx.read_latest(&keys, edit::kept_bytes(&keys, cx)).await?)
                .for_each(|(claim, row)| claim.row = row.filter(|row| !row.is_empty()));
        }
        Ok(())
    }

    /// Does nothing and returns the key of the conflicting row if another transaction holds that row's lock.
    async fn write_row(
        &self,
        edit: &mut Edit,
        arbiters: &[Option<usize>],
        rules: &TableRules,
        output: &mut Output<'_>,
        cx: &mut Context,
    ) -> Result<Option<Bytes>> {
        let mut conflict = None;
        for claim in &edit.claims {
            if conflict.is_none() && arbiters.contains(&claim.index) {
                conflict = claim.value(cx)?.map(|value| (claim, value));
            }
        }
        let Some((claim, value)) = conflict else {
            return output.write(edit, &[], rules, cx).await.map(|()| None);
        };
        check_visible(&claim.key, cx).await?;
        let Some((assignments, filter)) = &self.update else {
            return Ok(None);
        };
        let value = match value.is_empty() {
            true => read_again(&claim.key, cx).await?,
            false => value,
        };
        let (key, stored) = if claim.index.is_none() {
            (claim.key.clone(), value)
        } else {
            let key = rules.table.row_key_of_entry(&claim.key, &value)?;
            if !cx
                .lock(&[(LockName::Key(&key), KEY_MODE)], Wait::Never)
                .await?[0]
            {
                return Ok(Some(key));
            }
            check_visible(&key, cx).await?;
            let stored = match &claim.row {
                Some(row) if !cx.is_written(&key)? => row.clone(),
                _ => read_again(&key, cx).await?,
            };
            (key, stored)
        };
        if cx.is_written_since_view(&key)? {
            let text = "ON CONFLICT DO UPDATE command cannot affect row a second time";
            let hint = "Ensure that no rows proposed for insertion within the same command have duplicate constrained values.";
            return Err(Error::new(code::CARDINALITY_VIOLATION, text).hint(hint));
        }
        // The row stays locked even if the condition is false.
        cx.keep_lock(LockName::Key(&key), KEY_MODE);
        let mut row = rules.table.read_row(&stored)?;
        row.push(Value::Null);
        row.extend_from_slice(&edit.row);
        if let Some(filter) = filter
            && !filter.is_true(&row, cx).await?
        {
            return Ok(None);
        }
        let updated = assignments.apply(&row, rules, cx).await?;
        let mut update = Edit::new(rules, Some((&key, &row)), Some(updated), cx).await?;
        edit::lock(std::slice::from_mut(&mut update), cx).await?;
        if !update.is_skipped {
            output.check_untouched(&key, true, cx)?;
        }
        if let Some(xmax) = update.row.get_mut(rules.table.columns.len()) {
            *xmax = Value::Int(1);
        }
        output
            .write(&mut update, &[], rules, cx)
            .await
            .map(|()| None)
    }
}

/// The value of a locked key that is known to exist.
async fn read_again(key: &Bytes, cx: &mut Context) -> Result<Bytes> {
    let found = cx.get_latest(std::slice::from_ref(key)).await?.pop();
    let missing = || Error::new(code::INDEX_CORRUPTED, "an index entry refers to no row");
    found.flatten().ok_or_else(missing)
}

/// Releases the claims that the statement has not written.
fn unlock_unused(edits: &[Edit], cx: &mut Context) {
    let claims = edits.iter().flat_map(|edit| &edit.claims);
    cx.unlock(&Vec::from_iter(
        claims.map(|claim| (LockName::Key(&claim.key), KEY_MODE)),
    ));
}
