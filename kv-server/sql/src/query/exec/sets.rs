//! Set operations and common table expressions.

use std::sync::Arc;

use flotilla_sql_syntax::ast::SetOperator;
use flotilla_sql_types::{Result, Type};

use super::columns::{
    BATCH_ROWS, Batch, Column, FirstRows, KEY_SLOT, KeyColumn, Seen, Sorter, Spool,
};
use super::input::{Input, Next, Operator, Setup};
use super::scratch_mut;
use super::sources::Listed;
use crate::query::plan::{self, Node};
use crate::txn::{Context, RowQueue};

fn row_keys(types: &[Type], batch: &Batch) -> Vec<KeyColumn> {
    types
        .iter()
        .enumerate()
        .map(|(slot, ty)| KeyColumn::new(batch.column(slot), *ty))
        .collect()
}

pub(super) struct Append {
    inputs: Arc<[Node]>,
    setup: Setup,
    /// The number of inputs that have started.
    started: usize,
    current: Input,
    rows_max: usize,
}

impl Append {
    pub(super) fn start(inputs: &Arc<[Node]>, setup: Setup) -> Box<Self> {
        Box::new(Self {
            inputs: inputs.clone(),
            setup,
            started: 0,
            current: Input::default(),
            rows_max: usize::MAX,
        })
    }
}

impl Operator for Append {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Next<'a> {
        Box::pin(async move {
            loop {
                match (
                    self.current.next(cx, want).await?,
                    self.inputs.get(self.started),
                ) {
                    (None, Some(node)) => {
                        (self.current, self.started) = (self.setup.input(node), self.started + 1)
                    }
                    (batch, _) => return Ok(batch),
                }
                self.current.limit(self.rows_max);
            }
        })
    }

    fn limit(&mut self, rows: usize) {
        self.rows_max = rows;
    }
}

/// `UNION` passes new rows on at once. `INTERSECT` and `EXCEPT` sort both sides, and merge them.
pub(super) struct SetOperation {
    plan: Arc<plan::SetOperation>,
    inputs: [Input; 2],
    first: FirstRows,
    merge: Option<Box<Merge>>,
}

struct Merge {
    sides: [Sorter; 2],
    last_left: Option<Vec<u8>>,
    /// The current keys of the right side, and how many of them are used up.
    right: (Arc<Column>, usize),
}

impl Merge {
    /// Uses up a right row with this key, if there is one.
    fn take_equal(&mut self, key: &[u8], cx: &Context) -> Result<bool> {
        loop {
            if self.right.1 == self.right.0.len() {
                let Some(batch) = self.sides[1].take(cx)? else {
                    return Ok(false);
                };
                self.right = (batch.column(KEY_SLOT), 0);
            }
            let order = self.right.0.bytes(self.right.1).cmp(key);
            self.right.1 += usize::from(order.is_le());
            if order.is_ge() {
                return Ok(order.is_eq());
            }
        }
    }

    fn next(&mut self, plan: &plan::SetOperation, cx: &Context) -> Result<Option<Batch>> {
        let left = &mut self.sides[0];
        let Some(batch) = (if plan.is_all {
            left.take(cx)
        } else {
            left.take_distinct(&mut self.last_left, cx)
        })?
        else {
            return Ok(None);
        };
        let (keys, mut rows) = (batch.column(KEY_SLOT), Vec::new());
        for row in 0..batch.len {
            if self.take_equal(keys.bytes(row), cx)? == (plan.operator == SetOperator::Intersect) {
                rows.push(row as u32);
            }
        }
        Ok(Some(batch.without(KEY_SLOT).gather(&rows)))
    }
}

impl SetOperation {
    pub(super) fn start(plan: &Arc<plan::SetOperation>) -> Box<Self> {
        Box::new(Self {
            plan: plan.clone(),
            inputs: [&plan.left, &plan.right].map(Input::query),
            first: FirstRows::default(),
            merge: None,
        })
    }
}

impl Operator for SetOperation {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Next<'a> {
        Box::pin(async move {
            let plan = &*self.plan;
            if plan.operator == SetOperator::Union {
                for input in &mut self.inputs {
                    let ahead = input.ahead(want, cx);
                    if let Some(batch) = input.next(cx, ahead).await? {
                        return self
                            .first
                            .offer(row_keys(&plan.types, &batch), &batch, cx)
                            .map(Some);
                    }
                }
                return self.first.rest(cx);
            }
            let new = || {
                Box::new(Merge {
                    sides: [Sorter::new(cx), Sorter::new(cx)],
                    last_left: None,
                    right: Default::default(),
                })
            };
            let merge = self.merge.get_or_insert_with(new);
            for (side, input) in self.inputs.iter_mut().enumerate() {
                while let Some(batch) = input.next(cx, BATCH_ROWS).await? {
                    merge.sides[side].push(
                        &row_keys(&plan.types, &batch),
                        if side == 0 {
                            batch
                        } else {
                            Batch::new(batch.len)
                        },
                        cx,
                    )?;
                }
            }
            merge.next(plan, cx)
        })
    }
}

/// The rows that a common table expression, or a step of a recursive one, has returned so far.
pub(super) struct Table {
    rows: Spool,
    /// The producer of further rows.
    source: Input,
}

impl Table {
    fn new(source: Input, cx: &Context) -> Box<Self> {
        Box::new(Self {
            rows: Spool::new(cx),
            source,
        })
    }
}

/// Supplies the rows of a common table expression that writes.
pub(crate) fn provide_rows(cx: &mut Context, id: usize, mut rows: RowQueue) {
    let rows = std::iter::from_fn(move || rows.pop().transpose());
    let table = Table::new(Input::of(Box::new(Listed(Box::new(rows)))), cx);
    scratch_mut(cx).tables.insert(id, table);
}

/// A reader of a [`Table`].
pub(super) struct Shared {
    id: usize,
    /// The plan that fills the table, unless it is a work table.
    common: Option<Arc<plan::Common>>,
    done: usize,
}

impl Shared {
    pub(super) fn start(id: usize, common: Option<Arc<plan::Common>>) -> Box<Self> {
        Box::new(Self {
            id,
            common,
            done: 0,
        })
    }
}

impl Operator for Shared {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Next<'a> {
        Box::pin(async move {
            // The table leaves the context while its source runs, which cannot refer to it.
            let mut table = match scratch_mut(cx).tables.remove(&self.id) {
                Some(table) => table,
                None => Table::new(
                    self.common
                        .as_ref()
                        .map(|it| Input::query(&it.node))
                        .unwrap_or_default(),
                    cx,
                ),
            };
            let mut rows = table.rows.read(&mut self.done)?;
            if rows.is_none()
                && let Some(batch) = table.source.next(cx, want).await?
            {
                self.done += batch.len;
                table.rows.push(rows.insert(batch).clone(), cx)?;
            }
            scratch_mut(cx).tables.insert(self.id, table);
            Ok(rows)
        })
    }
}

pub(super) struct With {
    /// Present until the first row is requested.
    plan: Option<Arc<(Vec<usize>, Node)>>,
    input: Input,
}

impl With {
    pub(super) fn start(plan: &Arc<(Vec<usize>, Node)>, setup: &Setup) -> Box<Self> {
        Box::new(Self {
            plan: Some(plan.clone()),
            input: setup.input(&plan.1),
        })
    }
}

impl Operator for With {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Next<'a> {
        for id in self.plan.take().iter().flat_map(|plan| &plan.0) {
            scratch_mut(cx).tables.remove(id);
        }
        Box::pin(self.input.next(cx, want))
    }

    fn limit(&mut self, rows: usize) {
        self.input.limit(rows);
    }
}

pub(super) struct Recursive {
    plan: Arc<plan::Recursive>,
    step: Input,
    /// The rows that the current step has returned, if any.
    produced: Option<Box<Table>>,
    seen: Seen,
}

impl Recursive {
    pub(super) fn start(plan: &Arc<plan::Recursive>) -> Box<Self> {
        Box::new(Self {
            plan: plan.clone(),
            step: Input::query(&plan.first),
            produced: None,
            seen: Seen::default(),
        })
    }
}

impl Operator for Recursive {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Next<'a> {
        Box::pin(async move {
            let Some(mut batch) = self.step.next(cx, want).await? else {
                let Some(table) = self.produced.take() else {
                    return Ok(None);
                };
                scratch_mut(cx).tables.insert(self.plan.id, table);
                self.step = Input::query(&self.plan.step);
                return Ok(Some(Batch::default()));
            };
            if let Some(types) = &self.plan.distinct {
                batch = batch.gather(&self.seen.insert(&row_keys(types, &batch), batch.len, cx)?);
            }
            if batch.len > 0 {
                self.produced
                    .get_or_insert_with(|| Table::new(Input::default(), cx))
                    .rows
                    .push(batch.clone(), cx)?;
            }
            Ok(Some(batch))
        })
    }
}
