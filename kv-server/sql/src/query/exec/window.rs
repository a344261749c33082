//! Window functions. The operator reads sorted rows, and holds a few whole partitions at a time, on disk if they are large.
//!
//! The bounds of partitions, peers and frames only move forward, so each is found by a cursor. Ranks alone need no stored rows.

use std::ops::Range;
use std::sync::Arc;

use flotilla_sql_syntax::ast::{Exclusion, FrameUnit};
use flotilla_sql_types::functions::{Accumulator, Aggregate};
use flotilla_sql_types::{Error, Result, Type, Value, budget, code, key};

use super::accumulators::{Sum, is_long_number};
use super::columns::{BATCH_ROWS, Batch, Column, Keys, Slots, Spool, TEMPORARY_SLOTS, Unit};
use super::input::{Adjacent, Input, Next, Operator, Setup, key_columns};
use super::project::scalar;
use crate::query::plan::{self, Builtin, Expr, Node, WindowCall, WindowFunction};
use crate::txn::{Charge, Context, Reservation};

/// The slots in which stored rows have their `row_number`, `rank` and `dense_rank`.
const ROW_NUMBER: usize = TEMPORARY_SLOTS;
const RANK: usize = ROW_NUMBER + 1;
const DENSE_RANK: usize = RANK + 1;

type WindowPlan = Arc<(Node, plan::Window)>;

pub(super) struct Window {
    plan: WindowPlan,
    input: Input,
    setup: Setup,
    /// The slots of the stored rows.
    kept: Slots,
    partitions: Adjacent,
    /// The sort keys of the last batch, and the ranks of its last row.
    last: (Option<Keys>, [i64; 3]),
    stored: Option<Box<(Rows, Vec<Running>)>>,
    /// Under a limit, no result depends on a row with a higher rank.
    rank_max: i64,
}

/// Whole partitions, and the position of the current row.
struct Rows {
    spool: Spool,
    /// The chunks that were used last, with their first rows, and their greatest number.
    chunks: Vec<(usize, Batch, Option<Charge>)>,
    chunks_max: usize,
    seed: Batch,
    /// A buffer for the evaluation of expressions.
    row: Vec<Value>,
    at: usize,
    partition: Range<usize>,
    peers: Range<usize>,
}

/// What a call remembers from the previous row.
#[derive(Default)]
struct Running {
    distances: [Option<i64>; 2],
    bounds: [usize; 2],
    /// The rows that the aggregate has, and its result for them.
    added: Range<usize>,
    result: Option<Value>,
    /// `count` and exact sums use the first, from which rows can be removed.
    sum: Sum,
    /// The largest scale among the sum's numbers, and how many have it. The sum starts over when the last of them leaves.
    finest: (u16, usize),
    state: Option<Accumulator>,
    /// Counts the state and the result.
    memory: Option<Reservation>,
    /// A buffer for the arguments.
    values: Vec<Value>,
}

fn rank_slot(call: &WindowCall) -> Option<usize> {
    match call.function {
        WindowFunction::Builtin(Builtin::RowNumber) => Some(ROW_NUMBER),
        WindowFunction::Builtin(Builtin::Rank) => Some(RANK),
        WindowFunction::Builtin(Builtin::DenseRank) => Some(DENSE_RANK),
        _ => None,
    }
}

impl Window {
    pub(super) fn start(plan: &WindowPlan, setup: Setup) -> Box<Self> {
        let kept = setup.read();
        let input = Setup {
            needed: kept.clone(),
            ..setup.clone()
        }
        .computing(
            setup
                .input(&plan.0)
                .for_unordered_window(plan.1.partition.is_empty() && plan.1.order.is_empty()),
            false,
        );
        Box::new(Self {
            plan: plan.clone(),
            input,
            setup,
            kept,
            partitions: Adjacent::default(),
            last: Default::default(),
            stored: None,
            rank_max: i64::MAX,
        })
    }

    /// The next rows with their ranks; `None` at the end of the input, or of a partition that was open.
    async fn ranked(&mut self, want: usize, cx: &mut Context) -> Result<Option<Batch>> {
        let plan = &self.plan.1;
        let Some((batch, starts)) = self
            .partitions
            .next(&mut self.input, &plan.partition, want, cx)
            .await?
        else {
            return Ok(None);
        };
        let keys = Keys::new(
            &key_columns(&plan.order, plan.partition.len(), &batch),
            batch.len,
        )?;
        let [mut starts, mut changes] =
            [starts, keys.changes(self.last.0.as_ref())].map(|rows| rows.into_iter().peekable());
        let (mut columns, mut ranks) =
            ([(); 3].map(|()| Vec::with_capacity(batch.len)), self.last.1);
        for row in 0..batch.len as u32 {
            let [number, rank, dense] = ranks;
            ranks = match (starts.next_if_eq(&row), changes.next_if_eq(&row)) {
                (Some(_), _) => [1; 3],
                (_, Some(_)) => [number + 1, number + 1, dense + 1],
                _ => [number + 1, rank, dense],
            };
            columns
                .iter_mut()
                .zip(ranks)
                .for_each(|(column, rank)| column.push(rank));
        }
        self.last = (Some(keys), ranks);
        let mut batch = batch.only(&self.kept);
        for (numbers, slot) in columns.into_iter().zip(ROW_NUMBER..) {
            batch.set(slot, Column::of_ints(Unit::Int, numbers, Vec::new()).into());
        }
        Ok(Some(batch))
    }

    /// Reads up to the end of a partition, or only a batch if the calls are all ranks.
    async fn store(&mut self, want: usize, cx: &mut Context) -> Result<Box<(Rows, Vec<Running>)>> {
        let (mut spool, mut calls) = (Spool::new(cx), Vec::new());
        for call in &self.plan.1.calls {
            calls.push(Running {
                distances: distances(call, &self.setup.seed, cx).await?,
                ..Running::default()
            });
        }
        let are_ranks = self
            .plan
            .1
            .calls
            .iter()
            .all(|call| rank_slot(call).is_some());
        loop {
            let was_open = self.partitions.is_open();
            match self.ranked(want, cx).await? {
                Some(batch) => spool.push(batch, cx)?,
                None if was_open && are_ranks => continue,
                None => {}
            }
            if are_ranks || !self.partitions.is_open() || self.last.1[1] > self.rank_max {
                break;
            }
        }
        let (seed, chunks_max) = (self.setup.seed.clone(), 3 + 2 * calls.len());
        Ok(Box::new((
            Rows {
                spool,
                chunks: Vec::new(),
                chunks_max,
                seed,
                row: Vec::new(),
                at: 0,
                partition: 0..0,
                peers: 0..0,
            },
            calls,
        )))
    }
}

impl Operator for Window {
    fn limit(&mut self, rows: usize) {
        let ahead = self
            .plan
            .1
            .calls
            .iter()
            .map(|call| call.rows_ahead().unwrap_or(i64::MAX));
        self.rank_max = ahead
            .max()
            .unwrap_or(0)
            .saturating_add_unsigned(rows as u64);
    }

    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Next<'a> {
        Box::pin(async move {
            let mut stored = match self.stored.take() {
                Some(stored) => stored,
                None => Box::pin(self.store(want, cx)).await?,
            };
            let (rows, states) = &mut *stored;
            if rows.spool.len() == 0 {
                return Ok(None);
            }
            let batch = Box::pin(rows.compute(&self.plan.1.calls, states, want, cx)).await?;
            self.stored = (rows.at < rows.spool.len()).then_some(stored);
            Ok(Some(batch.only(&self.setup.needed)))
        })
    }
}

/// The signed distances of a frame's bounds from the current row.
async fn distances(call: &WindowCall, seed: &Batch, cx: &mut Context) -> Result<[Option<i64>; 2]> {
    let mut distances = [None; 2];
    for (at, name) in ["starting", "ending"].into_iter().enumerate() {
        let Some((expr, sign)) = &call.frame.bounds[at] else {
            continue;
        };
        let (code, problem) = match scalar(expr, seed, cx).await?.as_int() {
            Some(distance @ 0..) => {
                distances[at] = Some(distance * sign);
                continue;
            }
            Some(_) => (code::INVALID_PRECEDING_OR_FOLLOWING_SIZE, "negative"),
            None => (code::NULL_VALUE_NOT_ALLOWED, "null"),
        };
        return Err(Error::new(
            code,
            format!("frame {name} offset must not be {problem}"),
        ));
    }
    Ok(distances)
}

/// The argument of `ntile` or `nth_value`.
fn positive(value: &Value, name: &str, code: &'static str) -> Result<Option<usize>> {
    match value.as_int() {
        Some(..1) => Err(Error::new(
            code,
            format!("argument of {name} must be greater than zero"),
        )),
        number => Ok(number.map(|number| number as usize)),
    }
}

impl Rows {
    /// The chunk that has a row, and the row's position in it.
    fn chunk(&mut self, row: usize, cx: &Context) -> Result<(&Batch, usize)> {
        match self
            .chunks
            .iter()
            .position(|(first, batch, _)| (*first..first + batch.len).contains(&row))
        {
            Some(0) => {}
            Some(at) => self.chunks[..=at].rotate_right(1),
            None => {
                let (first, batch) = self.spool.chunk(row)?;
                budget::spend(batch.len * budget::STEP)?;
                self.chunks.truncate(self.chunks_max - 1);
                let memory = cx.hold(batch.size())?;
                self.chunks.insert(0, (first, batch, memory));
            }
        }
        Ok((&self.chunks[0].1, row - self.chunks[0].0))
    }

    fn rank(&mut self, slot: usize, row: usize, cx: &Context) -> Result<i64> {
        self.chunk(row, cx)
            .map(|(batch, at)| batch.get(slot).map_or(0, |column| column.int(at)))
    }

    /// The first of some rows whose rank passes a test, or their end.
    fn find(
        &mut self,
        rows: Range<usize>,
        slot: usize,
        test: &dyn Fn(i64) -> bool,
        cx: &Context,
    ) -> Result<usize> {
        for row in rows.clone() {
            if test(self.rank(slot, row, cx)?) {
                return Ok(row);
            }
        }
        Ok(rows.end)
    }

    async fn eval(&mut self, expr: &Expr, row: usize, cx: &mut Context) -> Result<Value> {
        let (_, at) = self.chunk(row, cx)?;
        let value = |slot| {
            self.chunks[0]
                .1
                .get(slot)
                .map_or_else(|| self.seed.value(slot, 0), |column| column.value(at))
        };
        if let Some(slot) = expr.as_column() {
            return Ok(value(slot));
        }
        expr.visit_columns(&mut |slot| {
            self.row.resize(self.row.len().max(slot + 1), Value::Null);
            self.row[slot] = value(slot);
        });
        expr.eval(&self.row, cx).await
    }

    /// The next rows, with the results of the calls.
    async fn compute(
        &mut self,
        calls: &[WindowCall],
        states: &mut [Running],
        want: usize,
        cx: &mut Context,
    ) -> Result<Batch> {
        let (chunk, first) = self
            .chunk(self.at, cx)
            .map(|(chunk, at)| (chunk.clone(), at))?;
        let (start, end) = (self.at, self.at + want.min(chunk.len - first));
        let (mut columns, mut bytes) = (vec![Column::default(); calls.len()], 0);
        if calls.iter().all(|call| rank_slot(call).is_some()) {
            self.at = end;
        }
        while self.at < end && bytes < cx.batch_bytes() {
            let at = self.at;
            if at == self.partition.end {
                self.partition = at..self.find(
                    at + 1..self.spool.len(),
                    ROW_NUMBER,
                    &|number| number == 1,
                    cx,
                )?;
            }
            if at == self.peers.end {
                let ours = (at - self.partition.start + 1) as i64;
                self.peers =
                    at..self.find(at + 1..self.partition.end, RANK, &|rank| rank > ours, cx)?;
            }
            for ((call, running), column) in calls.iter().zip(&mut *states).zip(&mut columns) {
                if rank_slot(call).is_none() {
                    let frame = self.frame(call, running, cx).await?;
                    let value = match &call.function {
                        WindowFunction::Builtin(function) => {
                            self.builtin(*function, call, frame, cx).await?
                        }
                        WindowFunction::Aggregate(function) => {
                            self.aggregate(function, call, running, frame, cx).await?
                        }
                    };
                    bytes += value.memory_size();
                    column.push(value);
                }
            }
            self.at += 1;
        }
        let mut batch = chunk.slice(first..first + self.at - start);
        for (call, column) in calls.iter().zip(columns) {
            batch.set(
                call.slot,
                rank_slot(call).map_or_else(|| column.into(), |slot| batch.column(slot)),
            );
        }
        Ok(batch)
    }

    async fn frame(
        &mut self,
        call: &WindowCall,
        running: &mut Running,
        cx: &mut Context,
    ) -> Result<Range<usize>> {
        let Range { start, end } = self.partition;
        for side in 0..2 {
            let rest = running.bounds[side].max(start)..end;
            running.bounds[side] = match (&call.frame.limits[side], running.distances[side]) {
                (Some(limit), _) => Box::pin(self.search(limit, rest, side == 1, cx)).await?,
                (_, None) => [start, end][side],
                (_, Some(distance)) if call.frame.unit == FrameUnit::Rows => (self.at + side)
                    .saturating_add_signed(distance as isize)
                    .clamp(start, end),
                (_, Some(0)) => [self.peers.start, self.peers.end][side],
                (_, Some(distance)) => {
                    let wanted = (self.rank(DENSE_RANK, self.at, cx)? + side as i64)
                        .saturating_add(distance);
                    self.find(rest, DENSE_RANK, &|rank| rank >= wanted, cx)?
                }
            };
        }
        let [start, end] = running.bounds;
        Ok(start..end.max(start))
    }

    /// The first of some rows whose key is not before the limit of the current row; for the end of a frame, the first one after it.
    async fn search(
        &mut self,
        (key, limit): &(plan::Key, Expr),
        rows: Range<usize>,
        is_end: bool,
        cx: &mut Context,
    ) -> Result<usize> {
        let (mut wanted, mut found) = (Vec::new(), Vec::new());
        key::write_sorted(
            key.ty,
            &self.eval(limit, self.at, cx).await?,
            key.order,
            &mut wanted,
        );
        for row in rows.clone() {
            found.clear();
            key::write_sorted(
                key.ty,
                &self.eval(&key.expr, row, cx).await?,
                key.order,
                &mut found,
            );
            if found > wanted || (!is_end && found == wanted) {
                return Ok(row);
            }
        }
        Ok(rows.end)
    }

    /// Those rows of a frame that the call does not exclude.
    fn within(
        &self,
        call: &WindowCall,
        frame: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = usize> + use<> {
        let current = self.at..self.at + 1;
        let (excluded, kept) = match call.frame.exclusion {
            Exclusion::NoOthers => (0..0, 0..0),
            Exclusion::CurrentRow => (current, 0..0),
            Exclusion::Group => (self.peers.clone(), 0..0),
            Exclusion::Ties => (self.peers.clone(), current),
        };
        let part = |rows: Range<usize>| rows.start.max(frame.start)..rows.end.min(frame.end);
        part(0..excluded.start)
            .chain(part(kept))
            .chain(part(excluded.end..usize::MAX))
    }

    /// Evaluates the arguments of an aggregate, and returns whether the row passes its filter.
    async fn arguments(
        &mut self,
        call: &WindowCall,
        row: usize,
        values: &mut Vec<Value>,
        cx: &mut Context,
    ) -> Result<bool> {
        budget::spend(budget::STEP)?;
        if row % BATCH_ROWS == BATCH_ROWS - 1 {
            cx.checkpoint().await?;
        }
        if let Some(filter) = &call.filter
            && self.eval(filter, row, cx).await? != Value::Bool(true)
        {
            return Ok(false);
        }
        values.clear();
        for argument in &call.arguments {
            values.push(self.eval(argument, row, cx).await?);
        }
        if values.iter().any(is_long_number) {
            cx.cancel.leave_shared_thread().await?;
        }
        Ok(true)
    }

    /// Continues the aggregate of the previous row where it can.
    async fn aggregate(
        &mut self,
        function: &Aggregate,
        call: &WindowCall,
        running: &mut Running,
        frame: Range<usize>,
        cx: &mut Context,
    ) -> Result<Value> {
        let Running {
            added,
            result,
            sum,
            finest,
            memory,
            state,
            values,
            ..
        } = running;
        let (is_whole, is_count, is_sum) = (
            call.frame.exclusion == Exclusion::NoOthers,
            function.name == "count",
            Sum::computes(function),
        );
        if let Some(result) = result.as_ref().filter(|_| is_whole && *added == frame) {
            return Ok(result.clone());
        }
        let memory = memory.get_or_insert_with(|| cx.reservation());
        let is_volatile = || {
            call.arguments
                .iter()
                .chain(&call.filter)
                .any(Expr::is_volatile)
        };
        let is_exact =
            is_sum || (function.result == Type::NUMERIC && !matches!(function.name, "min" | "max"));
        let mut continues = is_whole
            && frame.start < added.end
            && (frame.start == added.start || ((is_count || is_exact) && !is_volatile()));
        while continues && added.start < frame.start {
            if self.arguments(call, added.start, values, cx).await?
                && !values.iter().any(Value::is_null)
            {
                if is_exact {
                    finest.1 -= usize::from(scale_of(&values[0]) == finest.0);
                    continues = finest.1 > 0
                        && match state {
                            Some(state) => function.remove(state, values, &cx.types)?,
                            None => sum.remove(&values[0])?,
                        };
                } else {
                    sum.count -= 1;
                }
            }
            added.start += 1;
        }
        if !continues {
            (*added, *sum, *finest, *state) =
                (frame.start..frame.start, Sum::default(), (0, 0), None);
        }
        for row in self.within(call, added.end..frame.end) {
            if !self.arguments(call, row, values, cx).await? {
                continue;
            }
            if is_exact && !values[0].is_null() {
                let scale = scale_of(&values[0]);
                *finest = (*finest).max((scale, 0));
                finest.1 += usize::from(scale == finest.0);
            }
            if is_count {
                sum.count += i64::from(!values.iter().any(Value::is_null));
            } else if !is_sum {
                let state = state.get_or_insert_with(|| function.start());
                function.add(state, values, &cx.types)?;
                memory.grow_to(2 * state.size())?;
            } else if !values[0].is_null() {
                sum.add(&values[0])?;
            }
        }
        *added = frame;
        let finish = || match &*state {
            _ if is_count => Ok(Value::Int(sum.count)),
            _ if is_sum => sum.finish(function),
            Some(state) => function.finish(state, &cx.types),
            None => function.finish(&function.start(), &cx.types),
        };
        let value = cx.cancel.compute(finish).await?;
        cx.ledger.count(&value)?;
        Ok(result.insert(value).clone())
    }

    async fn builtin(
        &mut self,
        function: Builtin,
        call: &WindowCall,
        frame: Range<usize>,
        cx: &mut Context,
    ) -> Result<Value> {
        let (first, count, mut frame) = (
            self.partition.start,
            self.partition.len(),
            self.within(call, frame),
        );
        let mut rest = [Value::Int(1), Value::Null];
        for (value, argument) in rest.iter_mut().zip(call.arguments.iter().skip(1)) {
            *value = self.eval(argument, self.at, cx).await?;
        }
        let [number, default] = rest;
        let source = match function {
            Builtin::RowNumber | Builtin::Rank | Builtin::DenseRank => {
                unreachable!("the rows have their ranks")
            }
            Builtin::PercentRank => {
                return Ok(Value::Float(
                    (self.peers.start - first) as f64 / (count - 1).max(1) as f64,
                ));
            }
            Builtin::CumeDist => {
                return Ok(Value::Float((self.peers.end - first) as f64 / count as f64));
            }
            Builtin::Ntile => {
                let buckets = self.eval(&call.arguments[0], first, cx).await?;
                let buckets =
                    positive(&buckets, "ntile", code::INVALID_ARGUMENT_FOR_NTILE_FUNCTION)?;
                return Ok(buckets.map_or(Value::Null, |buckets| {
                    Value::Int(bucket(self.at - first, count, buckets) as i64 + 1)
                }));
            }
            Builtin::Lag | Builtin::Lead => {
                let Some(distance) = number.as_int() else {
                    return Ok(Value::Null);
                };
                self.at.checked_add_signed(if function == Builtin::Lag {
                    -distance
                } else {
                    distance
                } as isize)
            }
            Builtin::FirstValue => frame.next(),
            Builtin::LastValue => frame.next_back(),
            Builtin::NthValue => {
                let invalid = code::INVALID_ARGUMENT_FOR_NTH_VALUE_FUNCTION;
                positive(&number, "nth_value", invalid)?.and_then(|number| frame.nth(number - 1))
            }
        };
        match source.filter(|row| self.partition.contains(row)) {
            Some(row) => self.eval(&call.arguments[0], row, cx).await,
            None => Ok(default),
        }
    }
}

fn scale_of(value: &Value) -> u16 {
    if let Value::Numeric(number) = value {
        number.scale()
    } else {
        0
    }
}

/// The bucket of a row. The first buckets have one row more than the others.
fn bucket(at: usize, count: usize, buckets: usize) -> usize {
    let (size, larger) = (count / buckets, count % buckets);
    if at < larger * (size + 1) {
        at / (size + 1)
    } else {
        (at - larger) / size
    }
}
