//! Window functions. The operator reads sorted rows, and holds one partition at a time.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use flotilla_sql_syntax::ast::{Exclusion, FrameUnit};
use flotilla_sql_types::functions::{Accumulator, Aggregate};
use flotilla_sql_types::{Error, Result, Value, budget, code, key};

use super::aggregate::has_long_number;
use super::{BATCH_ROWS, Batch, Input, Operator, Row, encode, eval_all, passes, take};
use crate::query::plan::{self, Builtin, Node, WindowCall, WindowFunction};
use crate::txn::{Context, Reservation};

type WindowPlan = Arc<(Node, plan::Window)>;

pub(super) struct Window {
    plan: WindowPlan,
    input: Input,
    done: VecDeque<Row>,
    memory: Option<Reservation>,
}

#[derive(Default)]
struct Partition {
    rows: Vec<Row>,
    /// Where each group of peers starts, and then the number of rows.
    groups: Vec<usize>,
}

impl Window {
    pub(super) fn new(plan: &WindowPlan, seed: Row) -> Self {
        let input = Input::new(&plan.0, seed);
        Self {
            plan: plan.clone(),
            input,
            done: VecDeque::new(),
            memory: None,
        }
    }

    /// Computes the next partition.
    async fn advance(&mut self, cx: &mut Context) -> Result<()> {
        let (plan, memory) = (&self.plan.1, self.memory.insert(cx.reservation()));
        let mut partition = Partition::default();
        let (mut key, mut partition_key, mut peer_key) = (Vec::new(), None, None);
        while let Some(row) = self.input.row(cx, BATCH_ROWS).await? {
            encode(&plan.partition, &row, cx, &mut key).await?;
            if *partition_key.get_or_insert_with(|| key.clone()) != key {
                self.input.rows.push_front(row);
                break;
            }
            encode(&plan.order, &row, cx, &mut key).await?;
            if peer_key.as_ref() != Some(&key) {
                peer_key = Some(key.clone());
                partition.groups.push(partition.rows.len());
            }
            memory.grow_by_row(&row)?;
            partition.rows.push(row);
        }
        partition.groups.push(partition.rows.len());
        for call in &plan.calls {
            partition.compute(call, memory, cx).await?;
        }
        self.done = partition.rows.into();
        Ok(())
    }
}

impl Operator for Window {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Batch<'a> {
        Box::pin(async move {
            if self.done.is_empty() {
                self.advance(cx).await?;
            }
            Ok(take(&mut self.done, want))
        })
    }
}

/// The signed distances of a frame's bounds from the current row.
async fn distances(call: &WindowCall, cx: &mut Context) -> Result<[Option<i64>; 2]> {
    let mut distances = [None; 2];
    for (at, name) in ["starting", "ending"].into_iter().enumerate() {
        let Some((expr, sign)) = &call.frame.bounds[at] else {
            continue;
        };
        let (code, problem) = match expr.eval(&[], cx).await?.as_int() {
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

impl Partition {
    /// Fills the slot of a call in all rows.
    async fn compute(
        &mut self,
        call: &WindowCall,
        memory: &mut Reservation,
        cx: &mut Context,
    ) -> Result<()> {
        let distances = distances(call, cx).await?;
        let mut running = None;
        let mut group = 0;
        for at in 0..self.rows.len() {
            cx.checkpoint().await?;
            group += usize::from(at == self.groups[group + 1]);
            let mut frame = self.frame(call.frame.unit, distances, at, group);
            for (is_end, limit) in [false, true].into_iter().zip(&call.frame.limits) {
                if let Some(limit) = limit {
                    *(if is_end {
                        &mut frame.end
                    } else {
                        &mut frame.start
                    }) = self.search(limit, at, is_end, cx).await?;
                }
            }
            frame.end = frame.end.max(frame.start);
            let peers = self.groups[group]..self.groups[group + 1];
            let is_within = |row: &usize| match call.frame.exclusion {
                Exclusion::NoOthers => true,
                Exclusion::CurrentRow => *row != at,
                Exclusion::Group => !peers.contains(row),
                Exclusion::Ties => *row == at || !peers.contains(row),
            };
            let value = match &call.function {
                WindowFunction::Builtin(function) => {
                    self.builtin(*function, call, [at, group], frame.filter(is_within), cx)
                        .await?
                }
                WindowFunction::Aggregate(function) => {
                    running.take_if(|_| call.frame.exclusion != Exclusion::NoOthers);
                    self.aggregate(function, call, &mut running, frame, &is_within, cx)
                        .await?
                }
            };
            memory.grow(value.memory_size())?;
            self.rows[at][call.slot] = value;
        }
        Ok(())
    }

    /// The first row whose key is not before the limit of the row `at`; for the end of a frame, the first one after it.
    async fn search(
        &self,
        (key, limit): &(plan::Key, plan::Expr),
        at: usize,
        is_end: bool,
        cx: &mut Context,
    ) -> Result<usize> {
        let (mut wanted, mut found, mut rest) = (Vec::new(), Vec::new(), 0..self.rows.len());
        key::write(
            key.ty,
            &limit.eval(&self.rows[at], cx).await?,
            key.order,
            &mut wanted,
        );
        while !rest.is_empty() {
            let middle = rest.start.midpoint(rest.end);
            encode(
                std::slice::from_ref(key),
                &self.rows[middle],
                cx,
                &mut found,
            )
            .await?;
            rest = if found < wanted || (is_end && found == wanted) {
                middle + 1..rest.end
            } else {
                rest.start..middle
            };
        }
        Ok(rest.start)
    }

    fn frame(
        &self,
        unit: FrameUnit,
        distances: [Option<i64>; 2],
        at: usize,
        group: usize,
    ) -> Range<usize> {
        let bound = |distance: i64, after: i64| {
            let shift = |from: usize, most: usize| {
                (from as i64 + after)
                    .saturating_add(distance)
                    .clamp(0, most as i64) as usize
            };
            match unit {
                FrameUnit::Rows => shift(at, self.rows.len()),
                _ => self.groups[shift(group, self.groups.len() - 1)],
            }
        };
        let start = distances[0].map_or(0, |distance| bound(distance, 0));
        start..distances[1].map_or(self.rows.len(), |distance| bound(distance, 1))
    }

    /// Continues the aggregate of the previous row if its frame has only grown.
    async fn aggregate(
        &self,
        function: &Aggregate,
        call: &WindowCall,
        running: &mut Option<(Accumulator, Range<usize>)>,
        frame: Range<usize>,
        is_within: &(dyn Fn(&usize) -> bool + Sync),
        cx: &mut Context,
    ) -> Result<Value> {
        running.take_if(|(_, added)| added.start != frame.start);
        let (state, added) =
            running.get_or_insert_with(|| (function.start(), frame.start..frame.start));
        for at in (added.end..frame.end).filter(is_within) {
            let row = &self.rows[at];
            if passes(call.filter.as_ref(), row, cx).await? {
                let values = eval_all(&call.arguments, row, cx).await?;
                if has_long_number(&values) {
                    cx.cancel.leave_shared_thread().await?;
                }
                budget::spend(budget::STEP)?;
                function.add(state, &values, &cx.types)?;
            }
        }
        *added = frame;
        cx.cancel
            .compute(|| function.finish(state, &cx.types))
            .await
    }

    async fn builtin(
        &self,
        function: Builtin,
        call: &WindowCall,
        [at, group]: [usize; 2],
        mut frame: impl DoubleEndedIterator<Item = usize>,
        cx: &mut Context,
    ) -> Result<Value> {
        let (count, peers) = (self.rows.len(), self.groups[group]..self.groups[group + 1]);
        let ordinal = |position: usize| Value::Int(position as i64 + 1);
        let mut rest = eval_all(
            call.arguments.get(1..).unwrap_or_default(),
            &self.rows[at],
            cx,
        )
        .await?;
        let source = match function {
            Builtin::RowNumber => return Ok(ordinal(at)),
            Builtin::Rank => return Ok(ordinal(peers.start)),
            Builtin::DenseRank => return Ok(ordinal(group)),
            Builtin::PercentRank => {
                return Ok(Value::Float(peers.start as f64 / (count - 1).max(1) as f64));
            }
            Builtin::CumeDist => return Ok(Value::Float(peers.end as f64 / count as f64)),
            Builtin::Ntile => {
                let buckets = call.arguments[0].eval(&self.rows[0], cx).await?;
                let buckets =
                    positive(&buckets, "ntile", code::INVALID_ARGUMENT_FOR_NTILE_FUNCTION)?;
                return Ok(
                    buckets.map_or(Value::Null, |buckets| ordinal(bucket(at, count, buckets)))
                );
            }
            Builtin::Lag | Builtin::Lead => {
                let Some(distance) = rest.first().map_or(Some(1), Value::as_int) else {
                    return Ok(Value::Null);
                };
                let distance = if function == Builtin::Lag {
                    -distance
                } else {
                    distance
                };
                usize::try_from(at as i64 + distance).ok()
            }
            Builtin::FirstValue => frame.next(),
            Builtin::LastValue => frame.next_back(),
            Builtin::NthValue => {
                let invalid = code::INVALID_ARGUMENT_FOR_NTH_VALUE_FUNCTION;
                positive(&rest[0], "nth_value", invalid)?.and_then(|number| frame.nth(number - 1))
            }
        };
        match source.and_then(|source| self.rows.get(source)) {
            Some(row) => call.arguments[0].eval(row, cx).await,
            None => Ok(rest.get_mut(1).map(std::mem::take).unwrap_or_default()),
        }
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
