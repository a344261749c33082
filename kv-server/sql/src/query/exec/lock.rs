//! Row locks, for `FOR UPDATE` and for the targets of `UPDATE` and `DELETE`.
//!
//! A row that another transaction has changed meanwhile is replaced by its new version and tested
//! again, with the same rows of the other tables. PostgreSQL does the same, and also keeps the lock
//! of a row that fails this test.

use std::sync::Arc;

use bytes::Bytes;
use flotilla_sql_store::Wait;
use flotilla_sql_syntax::ast::LockWait;
use flotilla_sql_types::{Result, compare};

use super::columns::{Batch, Column};
use super::input::{Input, Next, Operator, Setup};
use super::project::scalar;
use crate::query::plan::{self, LockTarget};
use crate::schema::arena;
use crate::txn::spill::SeenKeys;
use crate::txn::{Context, Locked, address_of_new_version};

/// `SKIP LOCKED` offers at least this many rows in one request, since other workers of a queue hold
/// the first ones.
const CANDIDATES_MIN: usize = 32;
/// The most rows of one request for locks.
const LOCKED_ROWS_MAX: usize = 256;

pub(super) struct Lock {
    plan: Arc<plan::Lock>,
    input: Input,
    setup: Setup,
    /// The rows that `SKIP LOCKED` has not tried.
    untried: Batch,
    seen: Option<Box<SeenKeys>>,
}

/// A row of the batch, and its new version if a part of it has been replaced.
type Candidate = (u32, Option<Batch>);

impl Lock {
    pub(super) fn start(plan: &Arc<plan::Lock>, setup: Setup) -> Box<Self> {
        Box::new(Self {
            plan: plan.clone(),
            input: setup.input(&plan.input),
            setup,
            untried: Batch::default(),
            seen: None,
        })
    }

    /// Locks the rows of one table, at most `want`.
    async fn lock(
        &mut self,
        target: &LockTarget,
        batch: &Batch,
        candidates: Vec<Candidate>,
        want: usize,
        cx: &mut Context,
    ) -> Result<Vec<Candidate>> {
        let keys = batch.column(target.key_slot());
        let copies: Vec<Bytes> = candidates
            .iter()
            .map(|(row, _)| arena::copy(keys.bytes(*row as usize)))
            .collect();
        let wait = match target.wait {
            LockWait::Wait => Wait::Queue,
            LockWait::NoWait => Wait::Never,
            LockWait::SkipLocked => Wait::Skip(want),
        };
        let states = cx
            .lock_rows(&target.table, &copies, target.mode, wait)
            .await?;
        let (mut locked, mut untried) = (Vec::new(), Vec::new());
        for ((row, changed), state) in candidates.into_iter().zip(states) {
            match state {
                Locked::Same => locked.push((row, changed)),
                Locked::Changed(bytes) => {
                    let mut changed = changed.unwrap_or_else(|| batch.gather(&[row]));
                    for (value, slot) in target
                        .table
                        .read_row(&bytes)?
                        .into_iter()
                        .zip(target.base..)
                    {
                        changed.set(slot, Column::constant(value, 1).into());
                    }
                    let address = address_of_new_version(keys.bytes(row as usize));
                    changed.set(target.key_slot(), Column::constant(address, 1).into());
                    locked.push((row, Some(changed)));
                }
                Locked::NotTried => untried.push(row),
                Locked::Gone | Locked::Skipped => {}
            }
        }
        if !untried.is_empty() {
            let later = std::mem::replace(&mut self.untried, batch.gather(&untried));
            self.untried.append(&later);
        }
        Ok(locked)
    }

    /// Tests the new version of a row, and returns it with its keys and its computed slots.
    async fn recheck(&self, old: Batch, new: Batch, cx: &mut Context) -> Result<Option<Batch>> {
        let (recheck, seed) = (&self.plan.recheck, &self.setup.seed);
        let (old, mut row) = (seed.clone().beside(old), seed.clone().beside(new.clone()));
        for column in &recheck.joined {
            if scalar(column, &old, cx).await? != scalar(column, &row, cx).await? {
                return Err(cx.restart());
            }
        }
        for condition in &recheck.conditions {
            if scalar(condition, &row, cx).await?.as_bool() != Some(true) {
                return Ok(None);
            }
        }
        for key in &recheck.matched {
            let before = scalar(&key.expr, &old, cx).await?;
            let after = scalar(&key.expr, &row, cx).await?;
            if before.is_null() || after.is_null() || compare(key.ty, &before, &after).is_ne() {
                return Ok(None);
            }
        }
        let mut new = new;
        for slot in self.plan.targets.iter().map(LockTarget::key_slot) {
            new.set(slot, old.column(slot));
            row.set(slot, old.column(slot));
        }
        for (slot, expr) in &self.plan.computed {
            new.set(
                *slot,
                Column::constant(scalar(expr, &row, cx).await?, 1).into(),
            );
        }
        Ok(Some(new))
    }
}

impl Operator for Lock {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Next<'a> {
        Box::pin(async move {
            let (plan, want) = (self.plan.clone(), want.min(LOCKED_ROWS_MAX));
            let first = &plan.targets[0];
            let offered = match first.wait {
                LockWait::SkipLocked => want.max(CANDIDATES_MIN),
                _ => want,
            };
            let mut batch = std::mem::take(&mut self.untried);
            if batch.len == 0 {
                let Some(next) = self.input.next(cx, offered).await? else {
                    return Ok(None);
                };
                batch = next;
            }
            let mut candidates: Vec<Candidate> =
                (0..batch.len as u32).map(|row| (row, None)).collect();
            for target in &plan.targets {
                if !candidates.is_empty() {
                    candidates = self.lock(target, &batch, candidates, want, cx).await?;
                }
            }
            let mut rows = Vec::with_capacity(candidates.len());
            for (row, changed) in candidates {
                let Some(changed) = changed else {
                    rows.push(row);
                    continue;
                };
                if let Some(changed) = self.recheck(batch.gather(&[row]), changed, cx).await? {
                    rows.push(batch.len as u32);
                    batch.append(&changed);
                }
            }
            batch = batch.gather(&rows);
            if plan.is_distinct {
                let (keys, seen) = (
                    batch.column(first.key_slot()),
                    self.seen.get_or_insert_default(),
                );
                rows.clear();
                for row in 0..batch.len {
                    if seen.insert(keys.bytes(row), &cx.spill)? {
                        rows.push(row as u32);
                    }
                }
                batch = batch.gather(&rows);
            }
            Ok(Some(batch.only(&self.setup.needed)))
        })
    }
}
