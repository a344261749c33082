//! Nested loops, and what they share with hash joins: turning matches into the rows of a kind of join.

use std::sync::Arc;

use flotilla_sql_types::Result;

use super::columns::{BATCH_ROWS, Batch, NO_ROW, RUN_SLOT, Slots, all_rows};
use super::hash_join::HashJoin;
use super::input::{Input, Next, Operator, Setup};
use super::lateral::Lateral;
use super::project::load_captures;
use super::runs::{self, Cutoff, Results};
use super::scan::Scan;
use super::{actual, is_measured, reads, scratch_mut};
use crate::query::plan::{self, JoinKind, Step};
use crate::txn::Context;

/// A lookup that costs more has so many keys that a semi join should stop it early.
const SHORT_LOOKUP_COST: f64 = 4.0;
/// The first outer rows of a join in which each may read the whole inner table.
const TRIAL_ROWS: usize = 8;
/// Many matches may also come from a few repeated keys, so they postpone hashing at most by this factor.
const GROWTH_MAX: f64 = 64.0;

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
    lateral: Option<Box<Lateral>>,
    /// The most outer rows for which the inner side runs at once; 0 if it cannot.
    runs_max: usize,
    /// The results of such runs, the run of each outer row, and the number of rows that the one at `position` has had.
    results: Option<Box<(Results, Vec<u32>)>>,
    taken: usize,
    /// Otherwise, the run of the inner side for the row at `position`.
    run: Option<Input>,
    /// The outer rows so far, and the rows of those runs.
    work: usize,
    lookups: usize,
    matches: usize,
    hashed: Option<Box<HashJoin>>,
}

impl NestedLoop {
    pub(super) fn start(plan: &Arc<plan::NestedLoop>, setup: Setup) -> Box<Self> {
        let needs_one = needs_one_match(plan.kind);
        let is_batched = match &plan.inner.step {
            Step::Scan(scan) => {
                needs_one && scan.filter.is_some() && plan.inner.estimate.total > SHORT_LOOKUP_COST
            }
            _ => true,
        } && plan.inner.is_batched(needs_one);
        let lookup = match &plan.inner.step {
            Step::Scan(scan) if !is_batched && scan.can_look_up() => Some(Scan::new(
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
            lateral: Lateral::new(&plan.inner),
            run: None,
            runs_max: if is_batched { BATCH_ROWS } else { 0 },
            results: None,
            taken: 0,
            work: 0,
            lookups: 0,
            matches: 0,
            hashed: None,
        })
    }

    pub(super) fn cut_off(mut self: Box<Self>, cutoff: Option<Arc<Cutoff>>) -> Box<Self> {
        if let Some(lookup) = &mut self.lookup {
            lookup.cutoff = cutoff;
        }
        self
    }

    /// The hash join, once it is time for it. Its inner side would run only once, so many runs cannot share it.
    fn due_fallback(&self) -> Option<Arc<plan::HashJoin>> {
        let fallback = self.plan.fallback.as_ref()?;
        // If more lookups have a match than estimated, the hash table would be larger by that factor.
        let growth = fallback.match_share.map_or(1.0, |share| {
            (self.matches as f64 / (self.lookups as f64 * share).max(1.0)).clamp(1.0, GROWTH_MAX)
        });
        (self.work as f64 > fallback.work * growth && self.setup.runs.is_none())
            .then(|| fallback.join.clone())
    }

    /// Whether its fallback has no key, so that each outer row may read the whole inner side.
    fn is_keyless(&self) -> bool {
        let fallback = self.plan.fallback.as_ref();
        fallback.is_some_and(|it| it.join.inner_keys.is_empty())
    }

    /// Runs the inner side for all these rows, and returns whether that has worked.
    async fn run_all(
        &mut self,
        batch: &Batch,
        earlier: Option<Results>,
        cx: &mut Context,
    ) -> Result<bool> {
        let (mut read, before) = (Slots::default(), scratch_mut(cx).keys_read);
        reads::add_seeded(&self.plan.inner, &mut read);
        let setup = Setup {
            node: self.plan.inner.clone(),
            ..self.setup.clone()
        };
        let count = if needs_one_match(self.plan.kind) {
            1
        } else {
            usize::MAX
        };
        self.results = runs::attempt(
            &setup,
            &batch.clone().only(&read).without(RUN_SLOT),
            count,
            earlier,
            cx,
        )
        .await?
        .map(Box::new);
        self.work += match matches!(self.plan.inner.step, Step::Scan(_)) || self.is_keyless() {
            true => scratch_mut(cx).keys_read - before,
            false => self.results.as_ref().map_or(0, |it| it.0.new_rows),
        };
        Ok(self.results.is_some())
    }

    /// The next rows of `results`, and their outer rows.
    fn take_results(&mut self, cx: &Context) -> Option<(Batch, Vec<u32>)> {
        let (results, runs) = self.results.as_deref()?;
        let (count, mut rows, mut owners) = (
            self.batch
                .gathered_max(cx)
                .min(results.rows.gathered_max(cx)),
            Vec::new(),
            Vec::new(),
        );
        while rows.len() < count
            && let Some(run) = runs.get(self.position as usize)
        {
            let own = &results.by_run[*run as usize];
            let end = own.len().min(self.taken + count - rows.len());
            rows.extend(&own[self.taken..end]);
            owners.resize(rows.len(), self.position);
            (self.position, self.taken) = if end == own.len() {
                (self.position + 1, 0)
            } else {
                (self.position, end)
            };
        }
        Some((results.rows.gather(&rows), owners))
    }

    /// Runs the inner side for one outer row after the other. Returns its rows, and their outer rows.
    async fn run(&mut self, want: usize, cx: &mut Context) -> Result<(Batch, Vec<u32>)> {
        let (mut found, mut owners) = (Batch::default(), Vec::new());
        let needs_one = needs_one_match(self.plan.kind);
        // The join may return these outer rows too.
        let mut unmatched = 0;
        let before = self.is_keyless().then(|| scratch_mut(cx).keys_read);
        while (self.position as usize) < self.batch.len
            && found.len + unmatched < want
            && found.size() < cx.batch_bytes()
        {
            let is_new = self.run.is_none();
            load_captures(&self.batch, self.position as usize, cx);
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
        self.work += before.map_or(found.len, |before| scratch_mut(cx).keys_read - before);
        Ok((found, owners))
    }

    async fn advance(&mut self, cx: &mut Context, want: usize) -> Result<Option<Batch>> {
        let (kind, mut loops) = (self.plan.kind, 0);
        if self.position as usize == self.batch.len {
            let rows = if needs_one_match(kind) {
                want
            } else {
                self.input.sparing(want, cx)
            };
            let mut ahead = self.input.ahead(rows, cx);
            if self.runs_max > 0 {
                ahead = ahead.min(self.runs_max);
            }
            if self.is_keyless() {
                ahead = ahead.min(TRIAL_ROWS + 2 * self.lookups);
            }
            // `EXPLAIN ANALYZE` counts the rows of each inner node.
            self.lateral.take_if(|_| is_measured(cx));
            let earlier = self.results.take();
            let Some(mut batch) = self.input.next(cx, ahead).await? else {
                return Ok(None);
            };
            if let Some(lookup) = &mut self.lookup {
                loops = Box::pin(lookup.look_up(&batch, needs_one_match(kind), cx)).await?;
                self.input.unread(batch.len - loops, cx);
                batch = batch.slice(0..loops);
            } else if let Some(lateral) = &mut self.lateral {
                let count = Box::pin(lateral.start(&batch, &self.setup.seed, cx)).await?;
                self.input.unread(batch.len - count, cx);
                batch = batch.slice(0..count);
            } else if self.runs_max > 0
                && (batch.len > 1 || matches!(self.plan.inner.step, Step::Scan(_)))
                && !Box::pin(self.run_all(&batch, earlier.map(|it| it.0), cx)).await?
            {
                self.runs_max = batch.len / 8;
                self.input.unread(batch.len, cx);
                return Ok(Some(Batch::default()));
            }
            self.outer = Outer {
                rows: batch.clone().only(&self.setup.needed),
                decided: 0,
            };
            self.lookups += batch.len;
            (self.work, self.batch, self.position) = (self.work + batch.len, batch, 0);
        }
        let (found, owners) = if let Some(lookup) = &mut self.lookup {
            let start_us = is_measured(cx).then(|| cx.shared.store.clock_us());
            let mut found = Box::pin(lookup.matches(want, cx)).await?;
            self.work += std::mem::take(&mut lookup.rows_read);
            found.1.truncate(
                found
                    .1
                    .partition_point(|owner| (*owner as usize) < self.batch.len),
            );
            if let Some(last) = found.1.last().filter(|_| needs_one_match(kind)) {
                lookup.skip_through(*last);
            }
            self.position = lookup.position().min(self.batch.len as u32);
            if let Some(spent_us) = start_us.map(|start| cx.shared.store.clock_us() - start)
                && let Some(actual) = actual(cx, self.plan.inner.id())
            {
                actual.loops += loops as u64;
                actual.rows += found.0.len as u64;
                actual.total_us += spent_us;
            }
            // The hash join need not wait for the end of the batch.
            let end = self.position as usize + 1;
            if end < self.batch.len && self.due_fallback().is_some() {
                self.input.unread(self.batch.len - end, cx);
                self.batch = self.batch.slice(0..end);
            }
            found
        } else if let Some(lateral) = &mut self.lateral {
            let want = want.max(TRIAL_ROWS).min(self.batch.gathered_max(cx));
            let found =
                Box::pin(lateral.matches(want, needs_one_match(kind), &self.setup.seed, cx))
                    .await?;
            self.position = lateral.position();
            found
        } else if let Some(found) = self.take_results(cx) {
            found
        } else {
            self.run(want.min(self.batch.gathered_max(cx)), cx).await?
        };
        self.matches += owners.len();
        Ok(Some(self.outer.join(
            kind,
            [&owners, &all_rows(owners.len())],
            &found,
            self.position,
        )))
    }
}

impl Operator for NestedLoop {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Next<'a> {
        if self.hashed.is_none()
            && self.position as usize == self.batch.len
            && let Some(join) = self.due_fallback()
        {
            let setup = Setup {
                node: Step::HashJoin(join.clone()).into(),
                ..self.setup.clone()
            };
            (self.hashed, self.lookup) = (
                Some(HashJoin::start(
                    &join,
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
