//! Operators with one input: projection, filter, sort, duplicate removal and limit.

use std::collections::HashSet;
use std::sync::Arc;

use flotilla_sql_types::{Error, Result, Value, code};

use super::sorter::{Sorter, numbered, restored};
use super::{
    BATCH_ROWS, Batch, ENTRY_BYTES, Fill, Input, Operator, Row, batch, encode, eval_counted, start,
};
use crate::query::plan::{self, Expr, Key, Node};
use crate::txn::{Context, Reservation};

pub(super) struct Project {
    plan: Arc<plan::Project>,
    input: Box<dyn Operator>,
    /// The input rows that did not fit in the last batch.
    rest: Vec<Row>,
}

impl Project {
    pub(super) fn new(plan: &Arc<plan::Project>) -> Self {
        let input = start(&plan.input, vec![Value::Null; plan.width]);
        Self {
            plan: plan.clone(),
            input,
            rest: Vec::new(),
        }
    }
}

impl Operator for Project {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Batch<'a> {
        Box::pin(async move {
            let mut rows = std::mem::take(&mut self.rest);
            if rows.is_empty() {
                rows = self.input.next(cx, want).await?.unwrap_or_default();
            }
            let (fill, mut done, mut memory) = (Fill::new(want, cx), 0, None);
            while fill.has_room(&rows[..done], cx)
                && let Some(row) = rows.get_mut(done)
            {
                *row = eval_counted(&self.plan.outputs, row, &mut memory, cx).await?;
                done += 1;
            }
            self.rest = rows.split_off(done);
            Ok(batch(rows))
        })
    }

    fn limit(&mut self, rows: usize) {
        self.input.limit(rows);
    }
}

pub(super) struct Filter {
    plan: Arc<(Node, Expr)>,
    input: Input,
}

impl Filter {
    pub(super) fn new(plan: &Arc<(Node, Expr)>, seed: Row) -> Self {
        Self {
            plan: plan.clone(),
            input: Input::new(&plan.0, seed),
        }
    }
}

impl Operator for Filter {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Batch<'a> {
        Box::pin(async move {
            let mut rows = Vec::new();
            let fill = Fill::new(want, cx);
            while fill.has_room(&rows, cx)
                && let Some(row) = self.input.row(cx, want).await?
            {
                if self.plan.1.is_true(&row, cx).await? {
                    rows.push(row);
                }
            }
            Ok(batch(rows))
        })
    }
}

type ComputePlan = Arc<(Node, Vec<(usize, Expr)>)>;

pub(super) struct Compute {
    plan: ComputePlan,
    input: Box<dyn Operator>,
    /// The input rows that did not fit in the last batch.
    rest: Vec<Row>,
}

impl Compute {
    pub(super) fn new(plan: &ComputePlan, seed: Row) -> Self {
        Self {
            plan: plan.clone(),
            input: start(&plan.0, seed),
            rest: Vec::new(),
        }
    }
}

impl Operator for Compute {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Batch<'a> {
        Box::pin(async move {
            let mut rows = std::mem::take(&mut self.rest);
            if rows.is_empty() {
                rows = self.input.next(cx, want).await?.unwrap_or_default();
            }
            let (fill, mut done) = (Fill::new(want, cx), 0);
            while fill.has_room(&rows[..done], cx)
                && let Some(row) = rows.get_mut(done)
            {
                for (slot, expr) in &self.plan.1 {
                    row[*slot] = expr.eval(row, cx).await?;
                }
                done += 1;
            }
            self.rest = rows.split_off(done);
            Ok(batch(rows))
        })
    }
}

/// A stable sort. Under a limit it holds about twice as many rows as the limit.
pub(super) struct Sort {
    plan: Arc<(Node, Vec<Key>)>,
    input: Input,
    rows_max: usize,
    sorted: Option<Sorter>,
}

impl Sort {
    pub(super) fn new(plan: &Arc<(Node, Vec<Key>)>, seed: Row) -> Self {
        let input = Input::new(&plan.0, seed);
        Self {
            plan: plan.clone(),
            input,
            rows_max: usize::MAX,
            sorted: None,
        }
    }

    async fn sort(&mut self, cx: &mut Context) -> Result<Sorter> {
        let (mut sorter, mut key) = (Sorter::new(cx), Vec::new());
        // Rows from this key on are beyond the limit.
        let mut cutoff: Option<Vec<u8>> = None;
        while let Some(row) = self.input.row(cx, BATCH_ROWS).await? {
            encode(&self.plan.1, &row, cx, &mut key).await?;
            if cutoff.as_ref().is_none_or(|cutoff| key < *cutoff) {
                sorter.push(key.clone(), row, cx)?;
                cutoff = sorter.prune(self.rows_max)?.or(cutoff);
            }
        }
        Ok(sorter)
    }
}

impl Operator for Sort {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Batch<'a> {
        Box::pin(async move {
            if self.sorted.is_none() {
                self.sorted = Some(self.sort(cx).await?);
            }
            cx.checkpoint().await?;
            self.sorted
                .as_mut()
                .map_or(Ok(None), |rows| rows.take(want, cx))
        })
    }

    fn limit(&mut self, rows: usize) {
        self.rows_max = rows;
    }
}

/// A set of keys whose memory is counted.
#[derive(Default)]
pub(super) struct Seen {
    keys: HashSet<Vec<u8>>,
    memory: Option<Reservation>,
}

impl Seen {
    /// Adds a key, and returns whether it is new.
    pub(super) fn insert(&mut self, key: &[u8], cx: &Context) -> Result<bool> {
        if self.keys.contains(key) {
            return Ok(false);
        }
        let memory = self.memory.get_or_insert_with(|| cx.reservation());
        memory.grow(key.len() + ENTRY_BYTES)?;
        Ok(self.keys.insert(key.to_vec()))
    }
}

/// Passes the first row with each key, in their order. Once its keys have outgrown memory, it keeps new rows back until the input ends.
#[derive(Default)]
pub(super) struct FirstRows {
    seen: Seen,
    late: Option<(Sorter, i64)>,
    sorted: Option<Sorter>,
}

impl FirstRows {
    /// Returns the row if it can be passed on now.
    pub(super) fn offer(&mut self, key: &[u8], row: Row, cx: &Context) -> Result<Option<Row>> {
        if !self
            .seen
            .memory
            .as_ref()
            .is_some_and(|memory| self.late.is_some() || memory.should_spill(cx))
        {
            return Ok(self.seen.insert(key, cx)?.then_some(row));
        }
        let (late, count) = self.late.get_or_insert_with(|| (Sorter::new(cx), 0));
        if !self.seen.keys.contains(key) {
            late.push(key.to_vec(), numbered(row, count), cx)?;
        }
        Ok(None)
    }

    /// The rows that were kept back.
    pub(super) async fn rest(&mut self, cx: &mut Context, want: usize) -> Result<Option<Vec<Row>>> {
        if let Some((mut late, _)) = self.late.take() {
            let sorted = self.sorted.insert(Sorter::new(cx));
            self.seen = Seen::default();
            let mut last = None;
            while let Some((key, row)) = late.pop(cx)? {
                cx.checkpoint().await?;
                if last.as_ref() != Some(&key) {
                    let (position, row) = restored(row);
                    sorted.push(position, row, cx)?;
                    last = Some(key);
                }
            }
        }
        self.sorted
            .as_mut()
            .map_or(Ok(None), |rows| rows.take(want, cx))
    }
}

pub(super) struct Unique {
    plan: Arc<(Node, Vec<Key>)>,
    input: Input,
    first: FirstRows,
}

impl Unique {
    pub(super) fn new(plan: &Arc<(Node, Vec<Key>)>, seed: Row) -> Self {
        Self {
            plan: plan.clone(),
            input: Input::new(&plan.0, seed),
            first: FirstRows::default(),
        }
    }
}

impl Operator for Unique {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Batch<'a> {
        Box::pin(async move {
            let (mut rows, mut key) = (Vec::new(), Vec::new());
            let fill = Fill::new(want, cx);
            while fill.has_room(&rows, cx)
                && let Some(row) = self.input.row(cx, want).await?
            {
                encode(&self.plan.1, &row, cx, &mut key).await?;
                rows.extend(self.first.offer(&key, row, cx)?);
            }
            if rows.is_empty() {
                self.first.rest(cx, want).await
            } else {
                Ok(Some(rows))
            }
        })
    }
}

pub(super) struct Limit {
    plan: Arc<plan::Limit>,
    input: Box<dyn Operator>,
    /// How many rows may still be returned, once the offset has been skipped.
    left: Option<usize>,
    /// The encoded keys of the last row, while its ties may follow.
    last: Option<Vec<u8>>,
}

impl Limit {
    pub(super) fn new(plan: &Arc<plan::Limit>, seed: Row) -> Self {
        Self {
            plan: plan.clone(),
            input: start(&plan.input, seed),
            left: None,
            last: None,
        }
    }

    async fn next_tie(&mut self, cx: &mut Context) -> Result<Option<Vec<Row>>> {
        let Some(last) = self.last.take() else {
            return Ok(None);
        };
        let Some(rows) = self.input.next(cx, 1).await? else {
            return Ok(None);
        };
        let mut key = Vec::new();
        encode(&self.plan.ties, &rows[0], cx, &mut key).await?;
        self.last = (key == last).then_some(last);
        Ok(self.last.is_some().then_some(rows))
    }

    /// Skips the offset, and returns the count.
    async fn skip(&mut self, cx: &mut Context) -> Result<usize> {
        let (offset, count) = (self.plan.offset.as_ref(), self.plan.count.as_ref());
        let invalid = code::INVALID_ROW_COUNT_IN_RESULT_OFFSET_CLAUSE;
        let mut offset = row_count(offset, "OFFSET", invalid, cx).await?.unwrap_or(0);
        let invalid = code::INVALID_ROW_COUNT_IN_LIMIT_CLAUSE;
        let count = row_count(count, "LIMIT", invalid, cx)
            .await?
            .unwrap_or(usize::MAX);
        if self.plan.ties.is_empty() {
            self.input.limit(count.saturating_add(offset));
        }
        while offset > 0
            && count > 0
            && let Some(rows) = self.input.next(cx, offset.min(BATCH_ROWS)).await?
        {
            offset -= rows.len();
        }
        Ok(count)
    }
}

async fn row_count(
    expr: Option<&Expr>,
    clause: &str,
    code: &'static str,
    cx: &mut Context,
) -> Result<Option<usize>> {
    let Some(expr) = expr else {
        return Ok(None);
    };
    let count = expr
        .eval(&[], cx)
        .await?
        .as_int()
        .map(usize::try_from)
        .transpose();
    count.map_err(|_| Error::new(code, format!("{clause} must not be negative")))
}

impl Operator for Limit {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Batch<'a> {
        Box::pin(async move {
            let left = match self.left {
                Some(left) => left,
                None => self.skip(cx).await?,
            };
            if left == 0 {
                self.left = Some(0);
                return self.next_tie(cx).await;
            }
            let rows = self.input.next(cx, want.min(left)).await?;
            self.left = Some(left - rows.as_ref().map_or(0, Vec::len));
            if let Some(row) = rows
                .as_ref()
                .and_then(|rows| rows.last())
                .filter(|_| !self.plan.ties.is_empty())
            {
                encode(&self.plan.ties, row, cx, self.last.get_or_insert_default()).await?;
            }
            Ok(rows)
        })
    }
}
