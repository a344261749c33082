//! How operators start and read each other.

use std::sync::Arc;

use flotilla_sql_store::Pending;
use flotilla_sql_types::Result;

use super::columns::{
    BATCH_ROWS, Batch, KEY_SLOT, KeyColumn, Keys, Slots, Sorter, TEMPORARY_SLOTS,
};
use super::runs::{self, Runs};
use super::{
    CURSOR_ROWS_MAX, actual, aggregate, hash_join, is_measured, lock, loops, reads, rows, scan,
    scratch, sets, sources, window,
};
use crate::query::plan::{Key, Node, Step};
use crate::txn::{Charge, Context};

/// If a step repeats each row more often, parsing its `jsonb` once costs less than searching each copy of the text.
const REPEATED_SEARCHES_MAX: f64 = 8.0;

/// This many rows of a scan cost about as much as one more call to the store.
const CHEAP_ROWS: usize = 24;

pub(super) type Next<'a> = Pending<'a, Result<Option<Batch>>>;

pub(super) trait Operator: Send + Sync {
    /// Does a bounded amount of work, with effects for at most `want` rows. The batch may be empty or longer. `None` is the end.
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Next<'a>;

    /// Promises, before the first call of `next`, that no more than this many rows will be read.
    fn limit(&mut self, _rows: usize) {}

    /// Promises likewise that this many first rows will only be counted, so they need no columns.
    fn offset(&mut self, _rows: usize) {}

    /// Asks likewise for rows in the order of their table, where that is cheap. The caller relies on no order.
    fn prefer_table_order(&mut self) {}
}

impl Operator for Sorter {
    fn next<'a>(&'a mut self, cx: &'a mut Context, _: usize) -> Next<'a> {
        Box::pin(async move { Ok(self.take(cx)?.map(|batch| batch.without(KEY_SLOT))) })
    }
}

/// What an operator starts with.
#[derive(Clone)]
pub(super) struct Setup {
    pub(super) node: Node,
    /// One row.
    pub(super) seed: Batch,
    /// The slots that later steps read.
    pub(super) needed: Slots,
    /// Present if the step runs for many outer rows at once.
    pub(super) runs: Option<Arc<Runs>>,
}

impl Setup {
    /// The slots that this step or a later one reads.
    pub(super) fn read(&self) -> Slots {
        let mut slots = self.needed.clone();
        reads::add_step(&self.node.step, &mut slots);
        slots
    }

    pub(super) fn input(&self, node: &Node) -> Input {
        let mut needed = self.read();
        if self.node.estimate.rows > REPEATED_SEARCHES_MAX * node.estimate.rows {
            needed.searched.clear();
        }
        Input::start(Self {
            node: node.clone(),
            seed: self.seed.clone(),
            needed,
            runs: self.runs.clone(),
        })
    }

    /// Adds what the step [computes](reads::computed) to the rows of an input, in the temporary slots.
    pub(super) fn computing(&self, input: Input, is_inner: bool) -> Input {
        match reads::computed(&self.node.step, is_inner).is_empty() {
            true => input,
            false => Input {
                unexamined: input.unexamined.clone(),
                has_effects: input.has_effects,
                ..Input::of(Box::new(rows::Compute::new(self.clone(), input, is_inner)))
            },
        }
    }

    #[inline(never)]
    fn start(mut self) -> Box<dyn Operator> {
        if let Some(operator) = runs::start(&mut self) {
            return operator;
        }
        match &self.node.step.clone() {
            Step::Project(plan) => rows::Compute::start(
                &plan.input,
                Self {
                    seed: Batch::new(1),
                    needed: Slots::default(),
                    ..self
                },
            ),
            Step::Compute(plan) => rows::Compute::start(&plan.0, self),
            Step::Values(plan) => sources::Values::start(plan),
            Step::Function(plan) => sources::Function::start(plan),
            Step::Common(plan) => sets::Shared::start(plan.id, Some(plan.clone())),
            Step::WorkTable(id) => sets::Shared::start(**id, None),
            Step::With(plan) => sets::With::start(plan, &self),
            Step::SetOperation(plan) => sets::SetOperation::start(plan),
            Step::Recursive(plan) => sets::Recursive::start(plan),
            Step::Append(inputs) => sets::Append::start(inputs, self),
            Step::Seed => Box::new(sources::Seed(Some(Batch::new(1)))),
            Step::Scan(plan) if plan.inverted.is_some() => {
                super::inverted::InvertedScan::new(plan, self)
            }
            Step::Scan(plan) => scan::Scan::new(plan, self),
            Step::Source(plan) => sources::Source::start(plan, self),
            Step::Filter(plan) => rows::Filter::start(plan, self),
            Step::ProjectSet(plan) => sources::ProjectSet::start(plan, self),
            Step::NestedLoop(plan) => loops::NestedLoop::start(plan, self),
            Step::HashJoin(plan) => hash_join::HashJoin::start(plan, self.input(&plan.outer), self),
            Step::Aggregate(plan) => aggregate::Aggregate::start(plan, self),
            Step::Window(plan) => window::Window::start(plan, self),
            Step::Sort(plan) => rows::Sort::start(plan, self),
            Step::Unique(plan) => rows::Unique::start(plan, self),
            Step::Lock(plan) => lock::Lock::start(plan, self),
            Step::Limit(plan) => rows::Limit::start(plan, self),
        }
    }
}

/// The values of keys that are computed from the position `first` on.
pub(super) fn key_columns(keys: &[Key], first: usize, batch: &Batch) -> Vec<KeyColumn> {
    let column = |(key, slot): (&Key, usize)| KeyColumn {
        column: batch.column(slot),
        ty: key.ty,
        order: key.order,
    };
    keys.iter()
        .zip(TEMPORARY_SLOTS + first..)
        .map(column)
        .collect()
}

/// A running operator. This cuts its batches to size, counts their memory, and lets other sessions run.
#[derive(Default)]
pub(super) struct Input {
    /// The operator starts at its first use, so that starting a tall plan does not recurse.
    setup: Option<Box<Setup>>,
    /// `None` after the end, which frees its memory.
    operator: Option<Box<dyn Operator>>,
    batch: Batch,
    /// The number of rows of `batch` that have been read.
    done: usize,
    last_want: usize,
    /// Whether it is a scan without a filter, whose further rows cost less than further requests.
    is_cheap: bool,
    /// Counts the small values of the batch, which may wait here for as long as a cursor is open.
    memory: Option<Charge>,
    /// The id of the node, if `EXPLAIN ANALYZE` may ask about it, and the runs that it has not counted yet.
    node: Option<usize>,
    loops: u64,
    /// The node, until it is known whether its rows have effects.
    unexamined: Option<Node>,
    has_effects: bool,
}

impl Input {
    pub(super) fn new(node: &Node, seed: Batch, needed: Slots) -> Self {
        Self::start(Setup {
            node: node.clone(),
            seed,
            needed,
            runs: None,
        })
    }

    pub(super) fn start(setup: Setup) -> Self {
        let Setup { node, runs, .. } = &setup;
        // A lookup counts its own rows.
        let is_lookup = runs.is_some() && matches!(node.step, Step::Scan(_) | Step::Seed);
        Self {
            node: (!is_lookup).then(|| node.id()),
            loops: runs.as_ref().map_or(1, |runs| runs.rows.len as u64),
            is_cheap: matches!(&node.step, Step::Scan(scan) if scan.filter.is_none()),
            unexamined: Some(node.clone()),
            setup: Some(Box::new(setup)),
            ..Self::default()
        }
    }

    /// Starts a node that returns the columns of a query.
    pub(super) fn query(node: &Node) -> Self {
        Self::new(node, Batch::new(1), Slots::all())
    }

    pub(super) fn of(operator: Box<dyn Operator>) -> Self {
        Self {
            operator: Some(operator),
            ..Self::default()
        }
    }

    fn operator(&mut self) -> Option<&mut Box<dyn Operator>> {
        if let Some(setup) = self.setup.take() {
            self.operator = Some(setup.start());
        }
        self.operator.as_mut()
    }

    pub(super) fn limit(&mut self, rows: usize) {
        if let Some(operator) = self.operator() {
            operator.limit(rows);
        }
    }

    pub(super) fn offset(&mut self, rows: usize) {
        if let Some(operator) = self.operator() {
            operator.offset(rows);
        }
    }

    /// Window functions show the order of ties. PostgreSQL usually reads an index through a bitmap, and so in the table's order.
    pub(super) fn for_unordered_window(mut self, is_unordered: bool) -> Self {
        if is_unordered && let Some(operator) = self.operator() {
            operator.prefer_table_order();
        }
        self
    }

    /// From 1 to `want` rows, or `None` at the end and ever after.
    pub(super) async fn next(&mut self, cx: &mut Context, want: usize) -> Result<Option<Batch>> {
        let want = match scratch(cx).is_some_and(|it| it.is_row_by_row) {
            true => 1,
            false => want.clamp(1, BATCH_ROWS),
        };
        let start_us = is_measured(cx).then(|| cx.shared.store.clock_us());
        // This frame is on the stack once for each level of the plan, so the work is in other functions.
        while let Some(operator) = self.ready_operator() {
            let result = operator.next(cx, want).await;
            if self.receive(result, cx)? {
                cx.checkpoint().await?;
            }
        }
        Ok(self.take(want, start_us, cx))
    }

    /// Frees the batch and returns the operator, unless rows are left or the operator has ended.
    fn ready_operator(&mut self) -> Option<&mut Box<dyn Operator>> {
        if self.done < self.batch.len {
            return None;
        }
        (self.batch, self.done, self.memory) = (Batch::default(), 0, None);
        self.operator()
    }

    /// Returns whether the operator continues.
    fn receive(&mut self, result: Result<Option<Batch>>, cx: &mut Context) -> Result<bool> {
        let Some(batch) = result? else {
            self.operator = None;
            return Ok(false);
        };
        batch.count(cx)?;
        self.memory = cx.hold(batch.size().min(cx.batch_bytes()))?;
        self.batch = batch;
        Ok(true)
    }

    fn take(&mut self, want: usize, start_us: Option<i64>, cx: &mut Context) -> Option<Batch> {
        let rows = self.batch.fitting(
            self.done..self.batch.len.min(self.done + want),
            2 * cx.batch_bytes(),
        );
        self.done = rows.end;
        if let Some(spent_us) = start_us.map(|start| cx.shared.store.clock_us() - start)
            && let Some(actual) = self.node.and_then(|id| actual(cx, id))
        {
            if self.loops > 0 {
                actual.loops += std::mem::take(&mut self.loops);
                actual.startup_us += spent_us;
            }
            actual.rows += rows.len() as u64;
            actual.total_us += spent_us;
        }
        (!rows.is_empty()).then(|| self.batch.slice(rows))
    }

    fn has_effects(&mut self, cx: &Context) -> bool {
        if let Some(node) = self.unexamined.take() {
            self.has_effects = scratch(cx).is_some_and(|it| it.has_effects) && node.has_effects();
        }
        self.has_effects
    }

    /// The number of rows to ask for, if one of them may give the caller all that it wants.
    pub(super) fn sparing(&mut self, want: usize, cx: &Context) -> usize {
        if want < CURSOR_ROWS_MAX && self.has_effects(cx) {
            1
        } else {
            want
        }
    }

    /// The number of rows to ask for, if the caller may reject most of them. It grows with each call, unless rows have effects.
    pub(super) fn ahead(&mut self, want: usize, cx: &Context) -> usize {
        if self.has_effects(cx) {
            return want;
        }
        let least = if self.is_cheap && self.last_want > 0 {
            CHEAP_ROWS
        } else {
            0
        };
        self.last_want = want.max(least).max(self.last_want * 2).min(BATCH_ROWS);
        self.last_want
    }

    /// Makes the next call return the last rows of the last batch again.
    pub(super) fn unread(&mut self, rows: usize, cx: &mut Context) {
        self.done -= rows;
        if let Some(actual) = self.node.and_then(|id| actual(cx, id)) {
            actual.rows -= rows as u64;
        }
    }
}

/// Reads an input in which rows with equal keys are adjacent, and ends batches between such groups where it can.
#[derive(Default)]
pub(super) struct Adjacent {
    /// The keys of the last batch, if its last group may continue.
    open: Option<Keys>,
}

impl Adjacent {
    /// The next rows, and those among them that start a group. The keys are the first computed columns.
    pub(super) async fn next(
        &mut self,
        input: &mut Input,
        keys: &[Key],
        want: usize,
        cx: &mut Context,
    ) -> Result<Option<(Batch, Vec<u32>)>> {
        let want = input.ahead(want, cx);
        let Some(batch) = input.next(cx, want).await? else {
            self.open = None;
            return Ok(None);
        };
        let keys = Keys::new(&key_columns(keys, 0, &batch), batch.len)?;
        let mut starts = keys.changes(self.open.as_ref());
        let Some(end) = starts.pop_if(|start| *start > 0 || self.open.is_some()) else {
            self.open = Some(keys);
            return Ok(Some((batch, starts)));
        };
        self.open = None;
        input.unread(batch.len - end as usize, cx);
        Ok((end > 0).then(|| (batch.slice(0..end as usize), starts)))
    }

    /// Whether the last group may continue. `next` also returns `None` if it finds that it does not.
    pub(super) fn is_open(&self) -> bool {
        self.open.is_some()
    }
}
