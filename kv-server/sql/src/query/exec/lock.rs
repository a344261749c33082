//! Row locks, for `FOR UPDATE` and for the targets of `UPDATE` and `DELETE`.
//!
//! A row that another transaction has changed meanwhile is replaced by its new version and tested
//! again, with the same rows of the other tables. PostgreSQL does the same, and also keeps the lock
//! of a row that fails this test.

use std::sync::Arc;

use bytes::Bytes;
use flotilla_sql_store::Wait;
use flotilla_sql_syntax::ast::LockWait;
use flotilla_sql_types::Result;

use super::rows::Seen;
use super::{Batch, Input, Operator, Row};
use crate::query::plan::{self, LockTarget};
use crate::txn::{Context, Locked};

/// `SKIP LOCKED` offers at least this many rows in one request, since other workers of a queue hold
/// the first ones.
const CANDIDATES_MIN: usize = 32;

pub(super) struct Lock {
    plan: Arc<plan::Lock>,
    input: Input,
    seen: Seen,
}

/// A row, and whether a part of it has been replaced.
type Candidate = (Row, bool);

impl Lock {
    pub(super) fn new(plan: &Arc<plan::Lock>, seed: Row) -> Self {
        Self {
            plan: plan.clone(),
            input: Input::new(&plan.input, seed),
            seen: Seen::default(),
        }
    }

    /// Locks the rows of one table, at most `want`. Rows that it does not try return to the input.
    async fn lock(
        &mut self,
        target: &LockTarget,
        candidates: Vec<Candidate>,
        want: usize,
        cx: &mut Context,
    ) -> Result<Vec<Candidate>> {
        let keys = candidates
            .iter()
            .map(|(row, _)| Bytes::copy_from_slice(key_of(target, row)));
        let keys: Vec<Bytes> = keys.collect();
        let wait = match target.wait {
            LockWait::Wait => Wait::Queue,
            LockWait::NoWait => Wait::Never,
            LockWait::SkipLocked => Wait::Skip(want),
        };
        let states = cx
            .lock_rows(&target.table, &keys, target.mode, wait)
            .await?;
        let (mut locked, mut untried) = (Vec::new(), Vec::new());
        for ((mut row, is_changed), state) in candidates.into_iter().zip(states) {
            match state {
                Locked::Same => locked.push((row, is_changed)),
                Locked::Changed(bytes) => {
                    let mut values = target.table.read_row(&bytes)?;
                    row[target.base..target.key_slot()].swap_with_slice(&mut values);
                    locked.push((row, true));
                }
                Locked::NotTried => untried.push(row),
                Locked::Gone | Locked::Skipped => {}
            }
        }
        untried
            .into_iter()
            .rev()
            .for_each(|row| self.input.rows.push_front(row));
        Ok(locked)
    }
}

fn key_of<'a>(target: &LockTarget, row: &'a Row) -> &'a [u8] {
    row[target.key_slot()].as_bytes().unwrap_or_default()
}

async fn still_qualifies(plan: &plan::Lock, row: &Row, cx: &mut Context) -> Result<bool> {
    let Some(conditions) = &plan.recheck else {
        return Err(cx.restart());
    };
    for condition in conditions {
        if !condition.is_true(row, cx).await? {
            return Ok(false);
        }
    }
    Ok(true)
}

impl Operator for Lock {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Batch<'a> {
        Box::pin(async move {
            let plan = self.plan.clone();
            let first = &plan.targets[0];
            let offered = match first.wait {
                LockWait::SkipLocked => want.max(CANDIDATES_MIN),
                _ => want,
            };
            while self.input.fill(cx, offered).await? {
                let count = offered.min(self.input.rows.len());
                let mut candidates: Vec<_> = self
                    .input
                    .rows
                    .drain(..count)
                    .map(|row| (row, false))
                    .collect();
                for target in &plan.targets {
                    if !candidates.is_empty() {
                        candidates = self.lock(target, candidates, want, cx).await?;
                    }
                }
                let mut rows = Vec::with_capacity(candidates.len());
                for (row, is_changed) in candidates {
                    if (!is_changed || still_qualifies(&plan, &row, cx).await?)
                        && (!plan.is_distinct || self.seen.insert(key_of(first, &row), cx)?)
                    {
                        rows.push(row);
                    }
                }
                if !rows.is_empty() {
                    return Ok(Some(rows));
                }
            }
            Ok(None)
        })
    }
}
