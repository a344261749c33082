//! Nested loops, and what they share with hash joins: turning matches into the rows of a kind of join.

use std::sync::Arc;

use flotilla_sql_types::Result;

use super::columns::{Batch, NO_ROW, all_rows};
use super::hash_join::HashJoin;
use super::input::{Input, Next, Operator, Setup};
use super::scan::{self, Scan};
use super::{actual, is_measured};
use crate::query::plan::{self, JoinKind, Step};
use crate::txn::Context;

/// Whether the first match of an outer row decides about it.
pub(super) fn needs_one_match(kind: JoinKind) -> bool {
    matches!(kind, JoinKind::Semi | JoinKind::Anti)
}

/// A batch of outer rows that receives its matches in order.
#[derive(Default)]
pub(super) struct Outer {
    /// The columns that the join returns.
    pub(super) rows: Batch,
    /// The rows before this one have a match, or are known to have none.
    pub(super) decided: u32,
}

impl Outer {
    /// The result for pairs of an outer and an inner row. The outer rows before `complete` get no further matches.
    pub(super) fn join(
        &mut self,
        kind: JoinKind,
        [ours, theirs]: [&[u32]; 2],
        inner: &Batch,
        complete: u32,
    ) -> Batch {
        use JoinKind::{Inner, Right, Semi};
        if matches!(kind, Inner | Right) {
            return self.rows.gather(ours).beside(inner.gather(theirs));
        }
        let (mut left, mut right) = (Vec::with_capacity(ours.len()), Vec::new());
        for (&row, &other) in ours.iter().zip(theirs) {
            match kind {
                Semi => left.extend((row >= self.decided).then_some(row)),
                _ => left.extend(self.decided..row),
            }
            if !needs_one_match(kind) {
                right.resize(left.len(), NO_ROW);
                left.push(row);
                right.push(other);
            }
            self.decided = self.decided.max(row + 1);
        }
        if kind != Semi {
            left.extend(self.decided..complete);
        }
        self.decided = self.decided.max(complete);
        if right.is_empty() {
            return self.rows.gather(&left);
        }
        right.resize(left.len(), NO_ROW);
        self.rows.gather(&left).beside(inner.gather(&right))
    }
}

pub(super) struct NestedLoop {
    plan: Arc<plan::NestedLoop>,
    input: Input,
    setup: Setup,
    batch: Batch,
    outer: Outer,
    /// The first row of the batch that may have further matches.
    position: u32,
    /// Looks up all rows of the batch, if the inner side allows that.
    lookup: Option<Box<Scan>>,
    /// Otherwise, the run of the inner side for the row at `position`.
    run: Option<Input>,
    /// The outer rows so far, and the rows of those runs.
    work: usize,
    hashed: Option<Box<HashJoin>>,
}

impl NestedLoop {
    pub(super) fn start(plan: &Arc<plan::NestedLoop>, setup: Setup) -> Box<Self> {
        let lookup = match &plan.inner.step {
            Step::Scan(scan) if scan::can_look_up(scan) => Some(Scan::new(
                scan,
                Setup {
                    node: plan.inner.clone(),
                    ..setup.clone()
                },
            )),
            _ => None,
        };
        let input = setup.input(&plan.outer);
        Box::new(Self {
            plan: plan.clone(),
            input,
            setup,
            batch: Batch::default(),
            outer: Outer::default(),
            position: 0,
            lookup,
            run: None,
            work: 0,
            hashed: None,
        })
    }

    /// Runs the inner side for one outer row after the other. Returns its rows, and their outer rows.
    async fn run(&mut self, want: usize, cx: &mut Context) -> Result<(Batch, Vec<u32>)> {
        let (mut found, mut owners) = (Batch::default(), Vec::new());
        let needs_one = needs_one_match(self.plan.kind);
        // The join may return these outer rows too.
        let mut unmatched = 0;
        while (self.position as usize) < self.batch.len
            && found.len + unmatched < want
            && found.size() < cx.batch_bytes()
        {
            let is_new = self.run.is_none();
            let run = self.run.get_or_insert_with(|| {
                let seed = self
                    .setup
                    .seed
                    .clone()
                    .beside(self.batch.gather(&[self.position]));
                Input::new(&self.plan.inner, seed, self.setup.needed.clone())
            });
            let rows = run
                .next(
                    cx,
                    if needs_one {
                        1
                    } else {
                        want - found.len - unmatched
                    },
                )
                .await?;
            if let Some(rows) = &rows {
                found.append(rows);
                owners.resize(found.len, self.position);
            }
            unmatched += usize::from(is_new && rows.is_none());
            if needs_one || rows.is_none() {
                (self.run, self.position) = (None, self.position + 1);
            }
        }
        self.work += found.len;
        Ok((found, owners))
    }

    async fn advance(&mut self, cx: &mut Context, want: usize) -> Result<Option<Batch>> {
        let (kind, mut loops) = (self.plan.kind, 0);
        if self.position as usize == self.batch.len {
            let ahead = self.input.ahead(want);
            let Some(mut batch) = self.input.next(cx, ahead).await? else {
                return Ok(None);
            };
            if let Some(lookup) = &mut self.lookup {
                loops = Box::pin(lookup.look_up(&batch, needs_one_match(kind), cx)).await?;
                self.input.unread(batch.len - loops, cx);
                batch = batch.slice(0..loops);
            }
            self.outer = Outer {
                rows: batch.clone().only(&self.setup.needed),
                decided: 0,
            };
            (self.work, self.batch, self.position) = (self.work + batch.len, batch, 0);
        }
        let (found, owners) = if let Some(lookup) = &mut self.lookup {
            let start_us = is_measured(cx).then(|| cx.shared.store.clock_us());
            let found = Box::pin(lookup.matches(want, cx)).await?;
            if let Some(last) = found.1.last().filter(|_| needs_one_match(kind)) {
                lookup.skip_through(*last);
            }
            self.position = lookup.position();
            if let Some(spent_us) = start_us.map(|start| cx.shared.store.clock_us() - start)
                && let Some(actual) = actual(cx, self.plan.inner.id())
            {
                actual.loops += loops as u64;
                actual.rows += found.0.len as u64;
                actual.total_us += spent_us;
            }
            found
        } else {
            self.run(want.min(self.batch.gathered_max(cx)), cx).await?
        };
        Ok(Some(self.outer.join(
            kind,
            [&owners, &all_rows(found.len)],
            &found,
            self.position,
        )))
    }
}

impl Operator for NestedLoop {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Next<'a> {
        if self.hashed.is_none()
            && self.position as usize == self.batch.len
            && let Some((work_max, join)) = &self.plan.fallback
            && self.work + self.lookup.as_ref().map_or(0, |lookup| lookup.rows_read) > *work_max
        {
            let setup = Setup {
                node: Step::HashJoin(join.clone()).into(),
                ..self.setup.clone()
            };
            (self.hashed, self.lookup) = (
                Some(HashJoin::start(
                    join,
                    std::mem::take(&mut self.input),
                    setup,
                )),
                None,
            );
        }
        match self.hashed {
            Some(ref mut join) => join.next(cx, want),
            None => Box::pin(self.advance(cx, want)),
        }
    }
}
