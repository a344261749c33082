//! Aggregation by a hash table of groups. Once that has outgrown memory, the rows of further groups are sorted, and aggregated group by group.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use flotilla_sql_types::functions::Accumulator;
use flotilla_sql_types::key::{self, Order};
use flotilla_sql_types::{Result, Value, budget};

use super::sorter::{Sorter, sort};
use super::{
    BATCH_ROWS, Batch, ENTRY_BYTES, Fill, Operator, Row, encode, passes, size_of_row, start, take,
};
use crate::query::plan::{self, AggregateCall};
use crate::txn::{Context, Reservation};

pub(super) struct Aggregate {
    plan: Arc<plan::Aggregate>,
    seed: Row,
    result: Option<(VecDeque<Row>, Reservation, Option<Sorter>)>,
}

/// One call within one group.
struct State {
    accumulator: Accumulator,
    /// The arguments that `DISTINCT` has seen.
    seen: BTreeSet<Vec<u8>>,
    /// The sort keys and arguments of a call with `ORDER BY`.
    waiting: Vec<(Vec<u8>, Row)>,
}

/// Whether adding these to an aggregate can take too long for a shared thread. It cannot be an attempt, because it changes the state.
pub(super) fn has_long_number(values: &[Value]) -> bool {
    const SHORT_BYTES_MAX: usize = 1 << 10;
    matches!(values, [value @ Value::Numeric(_)] if value.shallow_size() > SHORT_BYTES_MAX)
}

impl State {
    fn new(call: &AggregateCall) -> Self {
        Self {
            accumulator: call.function.start(),
            seen: BTreeSet::new(),
            waiting: Vec::new(),
        }
    }

    /// Adds a row, and returns by how many bytes the state grew. `values` is a buffer.
    async fn add(
        &mut self,
        call: &AggregateCall,
        row: &[Value],
        values: &mut Row,
        cx: &mut Context,
    ) -> Result<usize> {
        if !passes(call.filter.as_ref(), row, cx).await? {
            return Ok(0);
        }
        values.clear();
        for argument in &call.arguments {
            values.push(argument.eval(row, cx).await?);
        }
        if has_long_number(values) {
            cx.cancel.leave_shared_thread().await?;
        }
        let mut grown = 0;
        if call.is_distinct {
            Value::reserve_copies(values)?;
            let mut key = Vec::new();
            for (ty, value) in call.function.arguments.iter().zip(&*values) {
                key::write(*ty, value, Order::ASCENDING, &mut key);
            }
            grown = key.len() + ENTRY_BYTES;
            if !self.seen.insert(key) {
                return Ok(0);
            }
        }
        if call.order.is_empty() {
            let before = self.accumulator.size();
            call.function
                .add(&mut self.accumulator, values, &cx.types)?;
            return Ok(grown + self.accumulator.size().saturating_sub(before));
        }
        let mut key = Vec::new();
        encode(&call.order, row, cx, &mut key).await?;
        grown += key.len() + ENTRY_BYTES + size_of_row(values);
        self.waiting.push((key, values.clone()));
        Ok(grown)
    }

    async fn finish(mut self, call: &AggregateCall, cx: &mut Context) -> Result<Value> {
        sort(&mut self.waiting)?;
        for (_, values) in self.waiting {
            budget::spend(budget::STEP)?;
            call.function
                .add(&mut self.accumulator, &values, &cx.types)?;
        }
        let value = cx
            .cancel
            .compute(|| call.function.finish(&self.accumulator, &cx.types))
            .await?;
        cx.ledger.count(&value).map(|()| value)
    }
}

impl Aggregate {
    pub(super) fn new(plan: &Arc<plan::Aggregate>, seed: Row) -> Self {
        Self {
            plan: plan.clone(),
            seed,
            result: None,
        }
    }

    async fn run(&self, cx: &mut Context) -> Result<(VecDeque<Row>, Reservation, Option<Sorter>)> {
        let mut late = None;
        let plan = &*self.plan;
        let new_group = |row: Row| (row, plan.calls.iter().map(State::new).collect::<Vec<_>>());
        let mut input = start(&plan.input, self.seed.clone());
        let mut memory = cx.reservation();
        let (mut groups, mut positions) = (Vec::new(), HashMap::new());
        if plan.keys.is_empty() {
            groups.push(new_group(self.seed.clone()));
        }
        let (mut key, mut values) = (Vec::new(), Vec::new());
        while let Some(rows) = input.next(cx, BATCH_ROWS).await? {
            for row in &rows {
                let mut position = 0;
                if !plan.keys.is_empty() {
                    encode(&plan.keys, row, cx, &mut key).await?;
                    position = positions.get(&key).copied().unwrap_or(groups.len());
                    if position == groups.len() && (late.is_some() || memory.should_spill(cx)) {
                        late.get_or_insert_with(|| Sorter::new(cx)).push(
                            key.clone(),
                            row.clone(),
                            cx,
                        )?;
                        continue;
                    } else if position == groups.len() {
                        let states = plan.calls.len() * (size_of::<State>() + ENTRY_BYTES);
                        memory.grow(key.len() + ENTRY_BYTES + size_of_row(row) + states)?;
                        positions.insert(key.clone(), position);
                        groups.push(new_group(row.clone()));
                    }
                }
                for (call, state) in plan.calls.iter().zip(&mut groups[position].1) {
                    let grown = state.add(call, row, &mut values, cx).await?;
                    if grown > 0 {
                        memory.grow(grown)?;
                    }
                }
            }
            input.recycle(rows);
        }
        let mut rows = VecDeque::with_capacity(groups.len());
        for (mut row, states) in groups {
            for (call, state) in plan.calls.iter().zip(states) {
                row[call.slot] = state.finish(call, cx).await?;
            }
            rows.push_back(row);
        }
        Ok((rows, memory, late))
    }

    /// The next group of sorted rows.
    async fn sorted_group(
        plan: &plan::Aggregate,
        rows: &mut Sorter,
        cx: &mut Context,
    ) -> Result<Option<Row>> {
        let Some((key, mut first)) = rows.pop(cx)? else {
            return Ok(None);
        };
        cx.ledger.count_row(&first)?;
        let mut states: Vec<_> = plan.calls.iter().map(State::new).collect();
        let (mut memory, mut values, mut next) =
            (cx.reservation(), Vec::new(), Some(first.clone()));
        while let Some(row) = next {
            cx.checkpoint().await?;
            for (call, state) in plan.calls.iter().zip(&mut states) {
                memory.grow(state.add(call, &row, &mut values, cx).await?)?;
            }
            next = rows.pop_equal(&key, cx)?;
        }
        for (call, state) in plan.calls.iter().zip(states) {
            first[call.slot] = state.finish(call, cx).await?;
        }
        Ok(Some(first))
    }
}

impl Operator for Aggregate {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Batch<'a> {
        Box::pin(async move {
            if self.result.is_none() {
                self.result = Some(self.run(cx).await?);
            }
            cx.checkpoint().await?;
            let Some((rows, memory, late)) = &mut self.result else {
                return Ok(None);
            };
            if let Some(late) = late.as_mut().filter(|_| rows.is_empty()) {
                memory.clear();
                let fill = Fill::new(want, cx);
                while fill.has_room(rows.make_contiguous(), cx)
                    && let Some(row) = Self::sorted_group(&self.plan, late, cx).await?
                {
                    rows.push_back(row);
                }
            }
            Ok(take(rows, want))
        })
    }
}
