//! Calls a built-in function in `FROM` for a batch of outer rows, without starting a plan for each of them.
//!
//! It reads ahead, so it keeps an error back until the rows before it have been returned.

use std::sync::Arc;

use flotilla_sql_types::functions::TableFunction;
use flotilla_sql_types::{Error, Result, budget};

use super::columns::{Batch, Column, Slots, Unit, pick};
use super::project::{Item, can_retry, conjuncts, filter, project};
use super::sources::{Builder, Rows, call_builtin};
use crate::query::plan::{self, Expr, Node, SetCall, SetFunction, Step};
use crate::txn::Context;

pub(super) struct Lateral {
    source: Arc<plan::Source>,
    function: TableFunction,
    /// These read the outer rows.
    arguments: Vec<Expr>,
    filter: Option<Expr>,
    /// The columns of the outer rows that the filter reads, and the arguments of each row.
    outer: Batch,
    values: Batch,
    /// The outer row of the current call, the rows that the call has left, and the number that it has returned.
    calling: u32,
    call: Option<(Rows, i64)>,
    failure: Option<Error>,
    /// The rows that the filter has not seen yet, and their outer rows.
    pending: Batch,
    owners: Vec<u32>,
}

impl Lateral {
    /// `None` unless the inner side of the join is such a function, without effects in its arguments and its filter.
    pub(super) fn new(inner: &Node) -> Option<Box<Self>> {
        let (step, filter) = match &inner.step {
            Step::Filter(plan) => (&plan.0.step, Some(&plan.1)),
            step => (step, None),
        };
        let Step::Source(source) = step else {
            return None;
        };
        let Step::Function(call) = &source.input.step else {
            return None;
        };
        let SetCall {
            function: SetFunction::Builtin(function),
            arguments,
            ..
        } = &**call
        else {
            return None;
        };
        let mut arguments = arguments.clone();
        for argument in &mut arguments {
            argument.replace(&mut |part| {
                let capture = source.captures.iter().find(|it| *part == Expr::Outer(it.0));
                capture.map(|it| it.1.clone())
            });
        }
        arguments.iter().chain(filter).all(can_retry).then(|| {
            Box::new(Self {
                source: source.clone(),
                function: function.clone(),
                arguments,
                filter: filter.cloned(),
                outer: Batch::default(),
                values: Batch::default(),
                calling: 0,
                call: None,
                failure: None,
                pending: Batch::default(),
                owners: Vec::new(),
            })
        })
    }

    /// Starts over for the first of these outer rows, and returns their number.
    pub(super) async fn start(
        &mut self,
        outer: &Batch,
        seed: &Batch,
        cx: &mut Context,
    ) -> Result<usize> {
        let (items, mut read): (Vec<Item<'_>>, _) = (
            self.arguments.iter().map(Item::from).collect(),
            Slots::default(),
        );
        self.filter
            .iter()
            .for_each(|it| it.visit_columns(&mut |slot| read.insert(slot)));
        self.values = project(&items, outer, seed, cx).await?;
        self.values.count(cx)?;
        (self.outer, self.calling) = (outer.clone().only(&read), 0);
        Ok(self.values.len)
    }

    /// The first outer row that may have further matches, or their number.
    pub(super) fn position(&self) -> u32 {
        self.owners.first().copied().unwrap_or(self.calling)
    }

    /// Adds the rows of the next calls, and the number of each within its call.
    async fn call(
        &mut self,
        rows: &mut Builder,
        numbers: &mut Vec<i64>,
        want: usize,
        cx: &mut Context,
    ) -> Result<()> {
        while (self.calling as usize) < self.values.len && rows.has_room(want, cx) {
            let (call, count) = match &mut self.call {
                Some(call) => call,
                none => {
                    let values = self.values.row(self.calling as usize);
                    none.insert((call_builtin(&self.function, &values, cx).await?, 0))
                }
            };
            if let Some(row) = call.next() {
                rows.push(row?);
                *count += 1;
                numbers.push(*count);
                self.owners.push(self.calling);
            } else {
                (self.call, self.calling) = (None, self.calling + 1);
                // Calls without rows do not fill the batch.
                cx.checkpoint().await?;
            }
        }
        Ok(())
    }

    async fn read(&mut self, want: usize, cx: &mut Context) -> Result<()> {
        self.failure.take().map_or(Ok(()), Err)?;
        let (mut rows, mut numbers) = (Builder::default(), Vec::new());
        match self.call(&mut rows, &mut numbers, want, cx).await {
            Err(error) if super::runs::may_be_needless(&error) => {
                budget::release();
                self.failure = Some(error);
            }
            outcome => outcome?,
        }
        self.pending = rows.finish().unwrap_or_default();
        self.pending
            .columns
            .iter_mut()
            .for_each(|column| column.0 += self.source.base);
        if let Some(slot) = self.source.ordinality {
            self.pending
                .set(slot, Column::of_ints(Unit::Int, numbers, Vec::new()).into());
        }
        self.pending.count(cx)
    }

    /// The next rows, possibly none, and their outer rows. With `needs_one` it may leave out the further matches of an outer row.
    pub(super) async fn matches(
        &mut self,
        want: usize,
        needs_one: bool,
        seed: &Batch,
        cx: &mut Context,
    ) -> Result<(Batch, Vec<u32>)> {
        if self.owners.is_empty() {
            self.read(want, cx).await?;
        }
        let pairs = self.outer.gather(&self.owners).beside(self.pending.clone());
        let (rows, mut done) = filter(
            conjuncts(self.filter.as_ref()),
            &pairs,
            seed,
            usize::MAX,
            cx,
        )
        .await?;
        let found = (self.pending.gather(&rows), pick(&self.owners, &rows));
        if let Some(&last) = found.1.last().filter(|_| needs_one) {
            done = done.max(self.owners.partition_point(|owner| *owner <= last));
            if last == self.calling {
                (self.call, self.failure, self.calling) = (None, None, last + 1);
            }
        }
        self.pending = self.pending.slice(done..self.owners.len());
        self.owners.drain(..done);
        Ok(found)
    }
}
