//! Operators with one input: projection, filter, sort, duplicate removal and limit.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;

use flotilla_sql_types::{Error, Result, Value, code};

use super::{
    BATCH_ROWS, Batch, ENTRY_BYTES, Input, Operator, Row, batch, encode, eval_counted, size_of_row,
    start, take,
};
use crate::query::plan::{self, Expr, Key, Node};
use crate::txn::{Context, Reservation};

pub(super) struct Project {
    plan: Arc<plan::Project>,
    input: Box<dyn Operator>,
}

impl Project {
    pub(super) fn new(plan: &Arc<plan::Project>) -> Self {
        let input = start(&plan.input, vec![Value::Null; plan.width]);
        Self {
            plan: plan.clone(),
            input,
        }
    }
}

impl Operator for Project {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Batch<'a> {
        Box::pin(async move {
            let mut rows = self.input.next(cx, want).await?;
            let mut memory = None;
            for row in rows.iter_mut().flatten() {
                *row = eval_counted(&self.plan.outputs, row, &mut memory, cx).await?;
            }
            Ok(rows)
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
            while rows.len() < want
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
}

impl Compute {
    pub(super) fn new(plan: &ComputePlan, seed: Row) -> Self {
        Self {
            plan: plan.clone(),
            input: start(&plan.0, seed),
        }
    }
}

impl Operator for Compute {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Batch<'a> {
        Box::pin(async move {
            let mut rows = self.input.next(cx, want).await?;
            for row in rows.iter_mut().flatten() {
                for (slot, expr) in &self.plan.1 {
                    row[*slot] = expr.eval(row, cx).await?;
                }
            }
            Ok(rows)
        })
    }
}

/// A stable sort. Under a limit it holds about twice as many rows as the limit.
pub(super) struct Sort {
    plan: Arc<(Node, Vec<Key>)>,
    input: Input,
    rows_max: usize,
    sorted: Option<(VecDeque<Row>, Reservation)>,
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

    async fn sort(&mut self, cx: &mut Context) -> Result<(VecDeque<Row>, Reservation)> {
        let size = |(key, row): &(Vec<u8>, Row)| key.len() + ENTRY_BYTES + size_of_row(row);
        let mut memory = cx.reservation();
        let (mut entries, mut key) = (Vec::new(), Vec::new());
        // Rows from this key on are beyond the limit.
        let mut cutoff: Option<Vec<u8>> = None;
        while let Some(row) = self.input.row(cx, BATCH_ROWS).await? {
            encode(&self.plan.1, &row, cx, &mut key).await?;
            if cutoff.as_ref().is_some_and(|cutoff| key >= *cutoff) {
                continue;
            }
            let entry = (key.clone(), row);
            memory.grow(size(&entry))?;
            entries.push(entry);
            if entries.len() / 2 > self.rows_max {
                entries.sort_by(|a, b| a.0.cmp(&b.0));
                entries.truncate(self.rows_max);
                cutoff = entries.last().map(|entry| entry.0.clone());
                memory.clear();
                memory.grow(entries.iter().map(size).sum())?;
            }
        }
        entries.sort_by(|a, b| a.0.cmp(&b.0));
        Ok((entries.into_iter().map(|entry| entry.1).collect(), memory))
    }
}

impl Operator for Sort {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Batch<'a> {
        Box::pin(async move {
            if self.sorted.is_none() {
                self.sorted = Some(self.sort(cx).await?);
            }
            cx.checkpoint().await?;
            Ok(self.sorted.as_mut().and_then(|(rows, _)| take(rows, want)))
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

pub(super) struct Unique {
    plan: Arc<(Node, Vec<Key>)>,
    input: Input,
    seen: Seen,
}

impl Unique {
    pub(super) fn new(plan: &Arc<(Node, Vec<Key>)>, seed: Row) -> Self {
        Self {
            plan: plan.clone(),
            input: Input::new(&plan.0, seed),
            seen: Seen::default(),
        }
    }
}

impl Operator for Unique {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Batch<'a> {
        Box::pin(async move {
            let (mut rows, mut key) = (Vec::new(), Vec::new());
            while rows.len() < want
                && let Some(row) = self.input.row(cx, want).await?
            {
                encode(&self.plan.1, &row, cx, &mut key).await?;
                if self.seen.insert(&key, cx)? {
                    rows.push(row);
                }
            }
            Ok(batch(rows))
        })
    }
}

pub(super) struct Limit {
    plan: Arc<plan::Limit>,
    input: Box<dyn Operator>,
    /// How many rows may still be returned, once the offset has been skipped.
    left: Option<usize>,
}

impl Limit {
    pub(super) fn new(plan: &Arc<plan::Limit>, seed: Row) -> Self {
        Self {
            plan: plan.clone(),
            input: start(&plan.input, seed),
            left: None,
        }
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
        self.input.limit(count.saturating_add(offset));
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
            let rows = match left {
                0 => None,
                _ => self.input.next(cx, want.min(left)).await?,
            };
            self.left = Some(left - rows.as_ref().map_or(0, Vec::len));
            Ok(rows)
        })
    }
}
