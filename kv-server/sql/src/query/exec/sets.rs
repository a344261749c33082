//! Set operations and common table expressions.

use std::sync::Arc;

use flotilla_sql_syntax::ast::SetOperator;
use flotilla_sql_types::key::{self, Order};
use flotilla_sql_types::{Result, Type, Value};

use super::rows::{FirstRows, Seen};
use super::sorter::Sorter;
use super::{BATCH_ROWS, Batch, Fill, Input, Operator, Row, batch, scratch_mut, start};
use crate::query::plan::{self, Node};
use crate::txn::{Context, Reservation};

fn row_key(types: &[Type], row: &[Value]) -> Result<Vec<u8>> {
    Value::reserve_copies(row)?;
    let mut bytes = Vec::new();
    for (ty, value) in types.iter().zip(row) {
        key::write(*ty, value, Order::ASCENDING, &mut bytes);
    }
    Ok(bytes)
}

pub(super) struct Append {
    inputs: Arc<[Node]>,
    seed: Row,
    position: usize,
    current: Option<Box<dyn Operator>>,
}

impl Append {
    pub(super) fn new(inputs: &Arc<[Node]>, seed: Row) -> Self {
        Self {
            inputs: inputs.clone(),
            seed,
            position: 0,
            current: None,
        }
    }
}

impl Operator for Append {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Batch<'a> {
        Box::pin(async move {
            while let Some(node) = self.inputs.get(self.position) {
                let current = self
                    .current
                    .get_or_insert_with(|| start(node, self.seed.clone()));
                if let Some(rows) = current.next(cx, want).await? {
                    return Ok(Some(rows));
                }
                (self.position, self.current) = (self.position + 1, None);
            }
            Ok(None)
        })
    }
}

/// `UNION` passes new rows on at once. `INTERSECT` and `EXCEPT` sort both sides, and merge them.
pub(super) struct SetOperation {
    plan: Arc<plan::SetOperation>,
    input: Input,
    first: FirstRows,
    sides: Option<[Sorter; 2]>,
}

impl SetOperation {
    pub(super) fn new(plan: &Arc<plan::SetOperation>) -> Self {
        let input = match plan.operator {
            SetOperator::Union => Node::Append([plan.left.clone(), plan.right.clone()].into()),
            _ => plan.left.clone(),
        };
        Self {
            plan: plan.clone(),
            input: Input::new(&input, Vec::new()),
            first: FirstRows::default(),
            sides: None,
        }
    }

    async fn merge(&mut self, cx: &mut Context, want: usize) -> Result<Option<Vec<Row>>> {
        let plan = &*self.plan;
        let [left, right] = match &mut self.sides {
            Some(sides) => sides,
            none => {
                let ([mut left, mut right], mut other) = (
                    [Sorter::new(cx), Sorter::new(cx)],
                    Input::new(&plan.right, Vec::new()),
                );
                while let Some(row) = self.input.row(cx, BATCH_ROWS).await? {
                    left.push(row_key(&plan.types, &row)?, row, cx)?;
                }
                while let Some(row) = other.row(cx, BATCH_ROWS).await? {
                    right.push(row_key(&plan.types, &row)?, Vec::new(), cx)?;
                }
                none.insert([left, right])
            }
        };
        let mut rows = Vec::new();
        let fill = Fill::new(want, cx);
        while fill.has_room(&rows, cx)
            && let Some((key, row)) = left.pop(cx)?
        {
            cx.checkpoint().await?;
            while right.peek(cx)?.is_some_and(|other| *other < *key) {
                right.pop(cx)?;
            }
            while !plan.is_all && left.pop_equal(&key, cx)?.is_some() {}
            if right.pop_equal(&key, cx)?.is_some() == (plan.operator == SetOperator::Intersect) {
                cx.ledger.count_row(&row)?;
                rows.push(row);
            }
        }
        Ok(batch(rows))
    }
}

impl Operator for SetOperation {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Batch<'a> {
        if self.plan.operator != SetOperator::Union {
            return Box::pin(self.merge(cx, want));
        }
        Box::pin(async move {
            let mut rows = Vec::new();
            let fill = Fill::new(want, cx);
            while fill.has_room(&rows, cx)
                && let Some(row) = self.input.row(cx, want).await?
            {
                rows.extend(
                    self.first
                        .offer(&row_key(&self.plan.types, &row)?, row, cx)?,
                );
            }
            if rows.is_empty() {
                self.first.rest(cx, want).await
            } else {
                Ok(Some(rows))
            }
        })
    }
}

/// The rows that a common table expression, or a step of a recursive one, has returned so far.
pub(super) struct Table {
    rows: Vec<Row>,
    /// The producer of further rows.
    source: Option<Box<dyn Operator>>,
    memory: Reservation,
}

impl Table {
    fn new(source: Option<Box<dyn Operator>>, cx: &Context) -> Self {
        Self {
            rows: Vec::new(),
            source,
            memory: cx.reservation(),
        }
    }

    fn extend(&mut self, rows: &[Row]) -> Result<()> {
        rows.iter()
            .try_for_each(|row| self.memory.grow_by_row(row))?;
        self.rows.extend_from_slice(rows);
        Ok(())
    }
}

/// Supplies the rows of a common table expression that writes.
pub(crate) fn provide_rows(cx: &mut Context, id: usize, rows: Vec<Row>, memory: Reservation) {
    scratch_mut(cx).tables.insert(
        id,
        Table {
            rows,
            source: None,
            memory,
        },
    );
}

/// A reader of a [`Table`].
pub(super) struct Shared {
    id: usize,
    /// The plan that fills the table, unless it is a work table.
    common: Option<Arc<plan::Common>>,
    done: usize,
}

impl Shared {
    pub(super) fn common(plan: &Arc<plan::Common>) -> Self {
        Self {
            id: plan.id,
            common: Some(plan.clone()),
            done: 0,
        }
    }

    pub(super) fn work_table(id: usize) -> Self {
        Self {
            id,
            common: None,
            done: 0,
        }
    }
}

impl Operator for Shared {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Batch<'a> {
        Box::pin(async move {
            cx.checkpoint().await?;
            // The table leaves the context while its source runs, which cannot refer to it.
            let mut table = match scratch_mut(cx).tables.remove(&self.id) {
                Some(table) => table,
                None => Table::new(self.common.as_ref().map(|c| start(&c.node, Vec::new())), cx),
            };
            if let Some(source) = table
                .source
                .as_mut()
                .filter(|_| self.done == table.rows.len())
            {
                match source.next(cx, want).await? {
                    Some(rows) => table.extend(&rows)?,
                    None => table.source = None,
                }
            }
            let rows: Vec<Row> = table
                .rows
                .iter()
                .skip(self.done)
                .take(want)
                .cloned()
                .collect();
            self.done += rows.len();
            scratch_mut(cx).tables.insert(self.id, table);
            Ok(batch(rows))
        })
    }
}

pub(super) struct With {
    /// Present until the first row is requested.
    plan: Option<Arc<(Vec<usize>, Node)>>,
    input: Box<dyn Operator>,
}

impl With {
    pub(super) fn new(plan: &Arc<(Vec<usize>, Node)>) -> Self {
        Self {
            plan: Some(plan.clone()),
            input: start(&plan.1, Vec::new()),
        }
    }
}

impl Operator for With {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Batch<'a> {
        for id in self.plan.take().iter().flat_map(|plan| &plan.0) {
            scratch_mut(cx).tables.remove(id);
        }
        self.input.next(cx, want)
    }
}

pub(super) struct Recursive {
    plan: Arc<plan::Recursive>,
    step: Box<dyn Operator>,
    /// The rows that the current step has returned, if any.
    produced: Option<Table>,
    seen: Seen,
}

impl Recursive {
    pub(super) fn new(plan: &Arc<plan::Recursive>) -> Self {
        let step = start(&plan.first, Vec::new());
        Self {
            plan: plan.clone(),
            step,
            produced: None,
            seen: Seen::default(),
        }
    }
}

impl Operator for Recursive {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Batch<'a> {
        Box::pin(async move {
            loop {
                let Some(found) = self.step.next(cx, want).await? else {
                    let Some(table) = self.produced.take() else {
                        return Ok(None);
                    };
                    scratch_mut(cx).tables.insert(self.plan.id, table);
                    self.step = start(&self.plan.step, Vec::new());
                    continue;
                };
                let mut rows = Vec::with_capacity(found.len());
                for row in found {
                    match &self.plan.distinct {
                        Some(types) if !self.seen.insert(&row_key(types, &row)?, cx)? => {}
                        _ => rows.push(row),
                    }
                }
                if !rows.is_empty() {
                    self.produced
                        .get_or_insert_with(|| Table::new(None, cx))
                        .extend(&rows)?;
                    return Ok(Some(rows));
                }
            }
        })
    }
}
