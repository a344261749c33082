//! Aggregation by a hash table of groups, or a few groups at a time if their rows are adjacent.
//!
//! Once the hash table has outgrown memory, the rows of further groups are sorted, and then aggregated in the second way.

use std::sync::Arc;

use flotilla_sql_types::{Result, Type, Value, budget};

use super::accumulators::{States, is_long_number};
use super::columns::{
    BATCH_ROWS, Batch, Column, Data, FirstRows, KeyColumn, KeyTable, Keys, NO_ROW, Sorter,
    TEMPORARY_SLOTS, Unit, all_rows, pick,
};
use super::input::{Adjacent, Input, Next, Operator, Setup, key_columns};
use super::runs;
use crate::query::plan::{self, AggregateCall};
use crate::txn::{Context, Reservation};

/// In the rows of a [`Call`], the slot of the group's number. Its arguments and sort keys are in the temporary slots.
const GROUP_SLOT: usize = 0;

/// One call. Its rows pass `DISTINCT` and `ORDER BY` for all groups together, so both can spill.
struct Call {
    distinct: FirstRows,
    /// The rows that wait, by group. So only a few groups need their whole states at a time.
    sorter: Option<Box<Sorter>>,
    /// The groups below this one have had all their rows.
    complete: usize,
    states: States,
    /// The bytes by which the states have grown.
    grown: isize,
}

fn arguments(call: &AggregateCall, rows: &Batch) -> Vec<Arc<Column>> {
    (0..call.arguments.len())
        .map(|at| rows.column(TEMPORARY_SLOTS + at))
        .collect()
}

impl Call {
    /// Takes rows that are distinct where they must be.
    async fn add(
        &mut self,
        call: &AggregateCall,
        rows: Batch,
        is_ordered: bool,
        cx: &Context,
    ) -> Result<()> {
        if !is_ordered && (!call.order.is_empty() || self.sorter.is_some()) {
            let mut keys = key_columns(&call.order, call.arguments.len(), &rows);
            keys.insert(0, KeyColumn::new(rows.column(GROUP_SLOT), Type::INT8));
            let sorter = self.sorter.get_or_insert_with(|| Box::new(Sorter::new(cx)));
            return sorter.push(&keys, rows, cx);
        }
        let arguments = arguments(call, &rows);
        let is_long = match arguments.first().map(|column| column.data()) {
            Some(Data::Constant(value)) => is_long_number(value),
            Some(Data::Values(values, _)) => values.iter().any(|value| is_long_number(&value.0)),
            _ => false,
        };
        if is_long {
            cx.cancel.leave_shared_thread().await?;
        }
        if let Some((_, groups)) = rows.column(GROUP_SLOT).ints() {
            budget::spend(groups.len())?;
            self.grown += self.states.add(&call.function, &groups, &arguments, cx)?;
        }
        Ok(())
    }
}

struct Groups {
    /// The first row of each.
    rows: Batch,
    table: KeyTable,
    calls: Vec<Call>,
    /// The number of groups that have been returned.
    done: usize,
    memory: Reservation,
}

impl Groups {
    fn new(plan: &plan::Aggregate, cx: &Context) -> Self {
        let call = |call: &AggregateCall| Call {
            distinct: FirstRows::default(),
            sorter: None,
            complete: 0,
            states: States::new(&call.function),
            grown: 0,
        };
        Self {
            rows: Batch::default(),
            table: KeyTable::default(),
            calls: plan.calls.iter().map(call).collect(),
            done: 0,
            memory: cx.reservation(),
        }
    }

    /// Gives new groups their states, and counts the memory.
    fn grow(&mut self, plan: &plan::Aggregate) -> Result<()> {
        let mut bytes = self.rows.size() + self.table.size();
        for (call, state) in plan.calls.iter().zip(&mut self.calls) {
            bytes += state
                .states
                .resize(&call.function, self.rows.len)
                .saturating_add_signed(state.grown);
            self.memory.grow_to(bytes)?;
        }
        self.memory.grow_to(bytes)
    }

    /// Adds rows, given the numbers of their groups.
    async fn add(
        &mut self,
        plan: &plan::Aggregate,
        batch: &Batch,
        numbers: &[u32],
        cx: &Context,
    ) -> Result<()> {
        self.grow(plan)?;
        let numbers = Arc::new(Column::of_ints(
            Unit::Int,
            numbers.iter().map(|it| i64::from(*it)).collect(),
            Vec::new(),
        ));
        let mut slots = TEMPORARY_SLOTS + plan.keys.len()..;
        for (call, state) in plan.calls.iter().zip(&mut self.calls) {
            let filter = call.filter.as_ref().and_then(|_| slots.next());
            let mut rows = Batch::new(batch.len);
            rows.set(GROUP_SLOT, numbers.clone());
            for (at, slot) in (0..call.arguments.len() + call.order.len()).zip(&mut slots) {
                rows.set(TEMPORARY_SLOTS + at, batch.column(slot));
            }
            if let Some(slot) = filter {
                rows = rows.gather(&batch.column(slot).select(&all_rows(batch.len)));
            }
            if call.is_distinct {
                let typed = arguments(call, &rows)
                    .into_iter()
                    .zip(&call.function.arguments);
                let group = (!plan.keys.is_empty() || self.rows.len > 1)
                    .then(|| KeyColumn::new(rows.column(GROUP_SLOT), Type::INT8));
                rows = state.distinct.offer(
                    typed
                        .map(|(column, ty)| KeyColumn::new(column, *ty))
                        .chain(group)
                        .collect(),
                    &rows,
                    cx,
                )?;
            }
            if self.rows.len > 1
                && state.grown > 0
                && matches!(state.states, States::Other(_))
                && self.memory.should_spill(cx)
            {
                state
                    .sorter
                    .get_or_insert_with(|| Box::new(Sorter::new(cx)));
            }
            state.add(call, rows, false, cx).await?;
        }
        self.grow(plan)
    }

    /// Adds the rows that were kept back, until the next group is complete.
    async fn complete(&mut self, plan: &plan::Aggregate, cx: &mut Context) -> Result<()> {
        self.grow(plan)?;
        for (at, call) in plan.calls.iter().enumerate() {
            while self.calls[at].complete <= self.done {
                let state = &mut self.calls[at];
                let (rows, is_ordered) = match (state.distinct.rest(cx)?, &mut state.sorter) {
                    (None, Some(sorter)) => (sorter.take(cx)?, true),
                    (rows, _) => (rows, false),
                };
                let Some(rows) = rows else {
                    (state.distinct, state.sorter) = Default::default();
                    state.complete = usize::MAX;
                    break;
                };
                if is_ordered {
                    state.distinct = FirstRows::default();
                    state.complete = rows.column(GROUP_SLOT).int(rows.len - 1) as usize;
                }
                state.add(call, rows, is_ordered, cx).await?;
                self.grow(plan)?;
                cx.checkpoint().await?;
            }
        }
        Ok(())
    }

    /// The results of the next groups.
    fn results(&self, plan: &plan::Aggregate, want: usize, cx: &Context) -> Result<Batch> {
        let _frame = budget::frame();
        let (mut columns, mut end, mut bytes) =
            (vec![Column::default(); plan.calls.len()], self.done, 0);
        let last = self
            .rows
            .len
            .min(self.done + want.min(self.rows.gathered_max(cx)));
        let last = self
            .calls
            .iter()
            .fold(last, |last, call| last.min(call.complete));
        while end < last && bytes < cx.batch_bytes() {
            for ((call, state), column) in plan.calls.iter().zip(&self.calls).zip(&mut columns) {
                let value = state.states.finish(&call.function, end, cx)?;
                let size = value.owned_size();
                budget::allocate(size)?;
                bytes += size_of::<Value>() + size;
                column.push(value);
            }
            end += 1;
        }
        let mut batch = self.rows.slice(self.done..end);
        plan.calls
            .iter()
            .zip(columns)
            .for_each(|(call, column)| batch.set(call.slot, column.into()));
        Ok(batch)
    }
}

/// Returns each batch once for each grouping set, with nulls for the keys that the set lacks.
struct Repeat {
    plan: Arc<plan::Aggregate>,
    sets: Arc<plan::GroupingSets>,
    input: Input,
    batch: Option<Batch>,
    /// The number of sets that have had the batch.
    done: usize,
}

impl Operator for Repeat {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Next<'a> {
        Box::pin(async move {
            if self.batch.is_none() || self.done == self.sets.absent.len() {
                (self.batch, self.done) = (self.input.next(cx, want).await?, 0);
            }
            let (Some(mut batch), absent) = (self.batch.clone(), &self.sets.absent[self.done])
            else {
                return Ok(None);
            };
            self.done += 1;
            for (key, temporary) in self.plan.keys.iter().zip(TEMPORARY_SLOTS..) {
                let (slot, value) = match key.expr.as_column() {
                    Some(slot) if slot == self.sets.number_slot => {
                        (slot, Value::Int(self.done as i64))
                    }
                    Some(slot) if absent.binary_search(&slot).is_ok() => (slot, Value::Null),
                    _ => continue,
                };
                batch.set(slot, Column::constant(value, batch.len).into());
                batch.set(temporary, batch.column(slot));
            }
            Ok(Some(batch))
        })
    }
}

pub(super) struct Aggregate {
    plan: Arc<plan::Aggregate>,
    input: Input,
    setup: Setup,
    /// Present while the rows of each group are adjacent in the input.
    adjacent: Option<Adjacent>,
    groups: Option<Box<Groups>>,
}

impl Aggregate {
    pub(super) fn start(plan: &Arc<plan::Aggregate>, setup: Setup) -> Box<Self> {
        let mut input = setup.computing(setup.input(&plan.input), false);
        if let Some(sets) = plan.sets.clone() {
            input = Input::of(Box::new(Repeat {
                plan: plan.clone(),
                sets,
                input,
                batch: None,
                done: 0,
            }));
        }
        let adjacent = (plan.is_sorted && !plan.keys.is_empty()).then(Adjacent::default);
        Box::new(Self {
            plan: plan.clone(),
            input,
            setup,
            adjacent,
            groups: None,
        })
    }

    /// Reads the whole input, and replaces it by the sorted rows for which there was no room.
    async fn hash(&mut self, groups: &mut Groups, cx: &mut Context) -> Result<()> {
        let (plan, mut late) = (&*self.plan, None::<Box<Sorter>>);
        let runs = self.setup.runs.as_ref().filter(|_| plan.keys.is_empty());
        groups.rows = runs.map_or(Batch::new(plan.keys.is_empty().into()), |runs| {
            runs.rows.clone().only(&self.setup.needed)
        });
        while let Some(mut batch) = self.input.next(cx, BATCH_ROWS).await? {
            let keys = || Keys::new(&key_columns(&plan.keys, 0, &batch), batch.len);
            let numbers = if runs.is_some() {
                runs::numbers(&batch)
            } else if plan.keys.is_empty() {
                vec![0; batch.len]
            } else if late.is_none() && !groups.memory.should_spill(cx) {
                let (numbers, new) = groups.table.insert(&keys()?);
                if !new.is_empty() {
                    groups
                        .rows
                        .append(&batch.clone().only(&self.setup.needed).gather(&new));
                }
                numbers
            } else {
                let numbers = groups.table.find(&keys()?);
                let (known, new): (Vec<u32>, Vec<u32>) =
                    (0..batch.len as u32).partition(|row| numbers[*row as usize] != NO_ROW);
                let new = batch.gather(&new);
                late.get_or_insert_with(|| Box::new(Sorter::new(cx))).push(
                    &key_columns(&plan.keys, 0, &new),
                    new,
                    cx,
                )?;
                batch = batch.gather(&known);
                pick(&numbers, &known)
            };
            groups.add(plan, &batch, &numbers, cx).await?;
        }
        if let Some(sets) = plan
            .sets
            .as_ref()
            .filter(|_| groups.rows.len == 0 && late.is_none())
        {
            groups.rows = Batch::new(sets.empty.len());
            groups.rows.set(
                sets.number_slot,
                Column::of_ints(Unit::Int, sets.empty.clone(), Vec::new()).into(),
            );
        }
        self.input = late.map(|late| Input::of(late)).unwrap_or_default();
        self.adjacent = Some(Adjacent::default());
        Ok(())
    }

    async fn read(&mut self, want: usize, cx: &mut Context) -> Result<Box<Groups>> {
        let mut groups = Box::new(Groups::new(&self.plan, cx));
        if let Some(adjacent) = &mut self.adjacent {
            while let Some((batch, starts)) = adjacent
                .next(&mut self.input, &self.plan.keys, want + 1, cx)
                .await?
            {
                let mut numbers = Vec::with_capacity(batch.len);
                for (end, next) in starts
                    .iter()
                    .chain(&[batch.len as u32])
                    .zip(groups.rows.len as u32..)
                {
                    numbers.resize(*end as usize, next.saturating_sub(1));
                }
                groups
                    .rows
                    .append(&batch.clone().only(&self.setup.needed).gather(&starts));
                groups.add(&self.plan, &batch, &numbers, cx).await?;
                if !adjacent.is_open() {
                    break;
                }
            }
        } else {
            self.hash(&mut groups, cx).await?;
        }
        Ok(groups)
    }
}

impl Operator for Aggregate {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Next<'a> {
        Box::pin(async move {
            let mut groups = match self.groups.take() {
                Some(groups) => groups,
                None => Box::pin(self.read(want, cx)).await?,
            };
            if groups.rows.len == 0 {
                return Ok(None);
            }
            groups.complete(&self.plan, cx).await?;
            let batch = cx
                .cancel
                .compute(|| groups.results(&self.plan, want, cx))
                .await?;
            for (call, state) in self
                .plan
                .calls
                .iter()
                .zip(&mut groups.calls)
                .filter(|it| it.1.sorter.is_some())
            {
                state.grown -= state
                    .states
                    .release(&call.function, groups.done..groups.done + batch.len);
            }
            groups.done += batch.len;
            self.groups = (groups.done < groups.rows.len).then_some(groups);
            Ok(Some(batch))
        })
    }
}
