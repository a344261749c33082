//! Operators that produce rows without a table: `VALUES`, functions, and subqueries in `FROM`.

use std::sync::Arc;

use flotilla_sql_types::functions::TableFunction;
use flotilla_sql_types::{Error, Record, Result, Value};

use super::columns::{Batch, Column};
use super::input::{Input, Next, Operator, Setup};
use super::project::scalar;
use super::{Row, eval_all, scratch_mut};
use crate::query::plan::{self, Expr, Node, SetCall, SetFunction};
use crate::txn::{Context, Purpose};

pub(super) type Rows = Box<dyn Iterator<Item = Result<Row>> + Send + Sync>;

pub(super) struct Seed(pub(super) Option<Batch>);

impl Operator for Seed {
    fn next<'a>(&'a mut self, _: &'a mut Context, _: usize) -> Next<'a> {
        Box::pin(std::future::ready(Ok(self.0.take())))
    }
}

pub(super) struct Values {
    plan: Arc<[Vec<Expr>]>,
    done: usize,
}

impl Values {
    pub(super) fn start(plan: &Arc<[Vec<Expr>]>) -> Box<Self> {
        Box::new(Self {
            plan: plan.clone(),
            done: 0,
        })
    }
}

impl Operator for Values {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Next<'a> {
        Box::pin(async move {
            let mut rows = Builder::default();
            while rows.has_room(want, cx)
                && let Some(exprs) = self.plan.get(self.done)
            {
                rows.push(eval_all(exprs, &[], cx).await?);
                self.done += 1;
            }
            Ok(rows.finish())
        })
    }
}

/// Collects rows in the slots from 0 on.
#[derive(Default)]
pub(super) struct Builder {
    columns: Vec<Column>,
    len: usize,
    bytes: usize,
}

impl Builder {
    pub(super) fn has_room(&self, want: usize, cx: &Context) -> bool {
        self.len < want && self.bytes < cx.batch_bytes()
    }

    pub(super) fn push(&mut self, row: Row) {
        self.columns.resize_with(row.len(), Column::default);
        for (column, value) in self.columns.iter_mut().zip(row) {
            self.bytes += value.memory_size();
            column.push(value);
        }
        self.len += 1;
    }

    pub(super) fn finish(self) -> Option<Batch> {
        (self.len > 0)
            .then(|| Batch::of_columns(self.len, self.columns.into_iter().map(Arc::new).collect()))
    }
}

pub(super) async fn call_builtin(
    function: &TableFunction,
    values: &[Value],
    cx: &mut Context,
) -> Result<Rows> {
    let rows = cx
        .cancel
        .compute(|| function.call(values, &cx.types))
        .await?;
    // Some functions compute all their rows at once, from copies of their arguments.
    let copies: usize = values.iter().map(Value::shallow_size).sum();
    Ok(
        match cx.hold(copies + rows.size_hint().0 * 3 * size_of::<Value>())? {
            Some(memory) => Box::new(rows.inspect(move |_| {
                let _held = &memory;
            })),
            None => rows,
        },
    )
}

async fn call(call: &SetCall, seed: &Batch, cx: &mut Context) -> Result<Rows> {
    let mut values = Vec::with_capacity(call.arguments.len());
    for argument in &call.arguments {
        values.push(scalar(argument, seed, cx).await?);
    }
    let rows = match (&call.function, values.first().and_then(Value::as_int)) {
        (SetFunction::Builtin(function), _) => return call_builtin(function, &values, cx).await,
        (SetFunction::Routine(call), _) => {
            let mut returned = cx
                .invoke(call, values, Purpose::Call { may_commit: false })
                .await?;
            if call.routine.returns_set {
                return Ok(Box::new(std::iter::from_fn(move || {
                    returned.rows.pop().transpose()
                })));
            }
            vec![vec![returned.value]]
        }
        (SetFunction::Transition(version, is_new), _) => {
            let firing = cx
                .routines
                .firing
                .as_ref()
                .filter(|it| it.table.version == *version);
            let firing = firing.ok_or_else(|| {
                Error::unsupported("reading a transition table outside of its trigger")
            })?;
            let mut rows = firing.transitions[usize::from(*is_new)].clone();
            return Ok(Box::new(std::iter::from_fn(move || {
                rows.pop_row().transpose()
            })));
        }
        (SetFunction::Ranges, Some(table)) => cx.table_ranges(table).await?,
        (SetFunction::Sequence, Some(oid)) => {
            let sequence = cx.sequence(oid)?;
            let state = cx.sequence_state(&sequence).await?;
            vec![vec![
                Value::Int(state.last),
                Value::Int(0),
                Value::Bool(state.is_called),
            ]]
        }
        (_, None) => Vec::new(),
    };
    Ok(Box::new(rows.into_iter().map(Ok)))
}

/// The rows of a fused iterator.
pub(super) struct Listed(pub(super) Rows);

impl Operator for Listed {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Next<'a> {
        Box::pin(async move {
            let mut rows = Builder::default();
            while rows.has_room(want, cx)
                && let Some(row) = self.0.next()
            {
                rows.push(row?);
            }
            Ok(rows.finish())
        })
    }
}

pub(super) struct Function {
    plan: Arc<SetCall>,
    rows: Option<Listed>,
}

impl Function {
    pub(super) fn start(plan: &Arc<SetCall>) -> Box<Self> {
        Box::new(Self {
            plan: plan.clone(),
            rows: None,
        })
    }
}

impl Operator for Function {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Next<'a> {
        Box::pin(async move {
            let rows = match &mut self.rows {
                Some(rows) => rows,
                none => none.insert(Listed(Box::new(
                    call(&self.plan, &Batch::new(1), cx).await?.fuse(),
                ))),
            };
            rows.next(cx, want).await
        })
    }
}

pub(super) struct Source {
    plan: Arc<plan::Source>,
    setup: Setup,
    input: Input,
    captured: Vec<(usize, Value)>,
    /// The number of rows returned.
    count: i64,
}

impl Source {
    pub(super) fn start(plan: &Arc<plan::Source>, setup: Setup) -> Box<Self> {
        Box::new(Self {
            plan: plan.clone(),
            setup,
            input: Input::query(&plan.input),
            captured: Vec::new(),
            count: 0,
        })
    }
}

impl Operator for Source {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Next<'a> {
        Box::pin(async move {
            for (id, expr) in &self.plan.captures[self.captured.len()..] {
                self.captured
                    .push((*id, scalar(expr, &self.setup.seed, cx).await?));
            }
            // Another source may have used the same ids meanwhile.
            for (id, value) in &self.captured {
                scratch_mut(cx).outer.insert(*id, value.clone());
            }
            let Some(mut batch) = self.input.next(cx, want).await? else {
                return Ok(None);
            };
            batch
                .columns
                .iter_mut()
                .for_each(|column| column.0 += self.plan.base);
            if let Some(slot) = self.plan.ordinality {
                batch.set(slot, Column::counting(&mut self.count, batch.len).into());
            }
            Ok(Some(batch.only(&self.setup.needed)))
        })
    }

    fn limit(&mut self, rows: usize) {
        self.input.limit(rows);
    }
}

type ProjectSetPlan = Arc<(Node, Vec<(usize, SetCall)>)>;

pub(super) struct ProjectSet {
    plan: ProjectSetPlan,
    input: Input,
    setup: Setup,
    batch: Batch,
    /// The current row of the batch, and its sets once they have started.
    position: usize,
    sets: Vec<std::iter::Fuse<Rows>>,
}

impl ProjectSet {
    pub(super) fn start(plan: &ProjectSetPlan, setup: Setup) -> Box<Self> {
        Box::new(Self {
            plan: plan.clone(),
            input: setup.input(&plan.0),
            setup,
            batch: Batch::default(),
            position: 0,
            sets: Vec::new(),
        })
    }

    /// The next value of each set, unless all have ended.
    fn next_values(&mut self, cx: &mut Context) -> Result<Option<Row>> {
        let (mut row, mut has_any) = (Vec::with_capacity(self.sets.len()), false);
        for ((_, call), set) in self.plan.1.iter().zip(&mut self.sets) {
            let value = set
                .next()
                .transpose()?
                .and_then(|mut values| match call.shape.clone() {
                    Some(shape) => Some(Value::Record(Arc::new(Record { shape, values }))),
                    None => values.pop(),
                });
            has_any |= value.is_some();
            cx.ledger.count_row(value.as_slice())?;
            row.push(value.unwrap_or_default());
        }
        Ok(has_any.then_some(row))
    }
}

impl Operator for ProjectSet {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Next<'a> {
        Box::pin(async move {
            if self.position == self.batch.len {
                let rows = self.input.sparing(want, cx);
                let ahead = self.input.ahead(rows, cx);
                let Some(batch) = self.input.next(cx, ahead).await? else {
                    return Ok(None);
                };
                (self.batch, self.position) = (batch, 0);
            }
            let (mut rows, mut owners, want) = (
                Builder::default(),
                Vec::new(),
                want.min(self.batch.gathered_max(cx)),
            );
            while self.position < self.batch.len && rows.has_room(want, cx) {
                if self.sets.is_empty() {
                    let seed = self
                        .setup
                        .seed
                        .clone()
                        .beside(self.batch.gather(&[self.position as u32]));
                    for (_, set) in &self.plan.1 {
                        self.sets.push(call(set, &seed, cx).await?.fuse());
                    }
                }
                if let Some(row) = self.next_values(cx)? {
                    rows.push(row);
                    owners.push(self.position as u32);
                } else {
                    self.sets.clear();
                    self.position += 1;
                }
            }
            let mut batch = self.batch.clone().only(&self.setup.needed).gather(&owners);
            self.plan
                .1
                .iter()
                .zip(rows.columns)
                .for_each(|(set, column)| batch.set(set.0, column.into()));
            Ok(Some(batch))
        })
    }
}
