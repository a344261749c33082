//! Operators that produce rows without a table: `VALUES`, functions, and subqueries in `FROM`.

use std::sync::Arc;

use flotilla_sql_types::{Record, Result, Value, budget};

use super::{
    BATCH_BYTES, Batch, ENTRY_BYTES, Fill, Input, Operator, Row, batch, eval_all, eval_counted,
    scratch_mut, start,
};
use crate::query::plan::{self, Expr, Node, SetCall, SetFunction};
use crate::txn::Context;

type Rows = Box<dyn Iterator<Item = Result<Row>> + Send + Sync>;

pub(super) struct Seed(pub(super) Option<Row>);

impl Operator for Seed {
    fn next<'a>(&'a mut self, _: &'a mut Context, _: usize) -> Batch<'a> {
        Box::pin(std::future::ready(Ok(self.0.take().map(|row| vec![row]))))
    }
}

pub(super) struct Values {
    plan: Arc<[Vec<Expr>]>,
    done: usize,
}

impl Values {
    pub(super) fn new(plan: &Arc<[Vec<Expr>]>) -> Self {
        Self {
            plan: plan.clone(),
            done: 0,
        }
    }
}

impl Operator for Values {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Batch<'a> {
        Box::pin(async move {
            let (mut rows, mut memory) = (Vec::new(), None);
            let fill = Fill::new(want, cx);
            while fill.has_room(&rows, cx)
                && let Some(exprs) = self.plan.get(self.done + rows.len())
            {
                rows.push(eval_counted(exprs, &[], &mut memory, cx).await?);
            }
            self.done += rows.len();
            Ok(batch(rows))
        })
    }
}

async fn call(call: &SetCall, row: &[Value], cx: &mut Context) -> Result<Rows> {
    let values = eval_all(&call.arguments, row, cx).await?;
    let rows = match (&call.function, values.first().and_then(Value::as_int)) {
        (SetFunction::Builtin(function), _) => {
            let rows = cx
                .cancel
                .compute(|| function.call(&values, &cx.types))
                .await?;
            // Some functions compute all their rows at once, from copies of their arguments.
            let copies: usize = values.iter().map(Value::shallow_size).sum();
            return Ok(
                match cx.hold(copies + rows.size_hint().0 * 2 * ENTRY_BYTES)? {
                    Some(memory) => Box::new(rows.inspect(move |_| {
                        let _held = &memory;
                    })),
                    None => rows,
                },
            );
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

pub(super) struct Function {
    plan: Arc<SetCall>,
    rows: Option<Rows>,
}

impl Function {
    pub(super) fn new(plan: &Arc<SetCall>) -> Self {
        Self {
            plan: plan.clone(),
            rows: None,
        }
    }
}

impl Operator for Function {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Batch<'a> {
        Box::pin(async move {
            cx.checkpoint().await?;
            let source = match &mut self.rows {
                Some(rows) => rows,
                none => none.insert(Box::new(call(&self.plan, &[], cx).await?.fuse())),
            };
            let (fill, mut rows) = (Fill::new(want, cx), Vec::new());
            while fill.has_room(&rows, cx)
                && let Some(row) = source.next().transpose()?
            {
                cx.ledger.count_row(&row)?;
                rows.push(row);
            }
            Ok(batch(rows))
        })
    }
}

pub(super) struct Source {
    plan: Arc<plan::Source>,
    seed: Row,
    input: Box<dyn Operator>,
    /// The number of rows returned; `None` before the captured values are set.
    count: Option<i64>,
}

impl Source {
    pub(super) fn new(plan: &Arc<plan::Source>, seed: Row) -> Self {
        Self {
            plan: plan.clone(),
            seed,
            input: start(&plan.input, Vec::new()),
            count: None,
        }
    }
}

impl Operator for Source {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Batch<'a> {
        Box::pin(async move {
            if self.count.is_none() {
                for (id, expr) in &self.plan.captures {
                    let value = expr.eval(&self.seed, cx).await?;
                    scratch_mut(cx).outer.insert(*id, value);
                }
            }
            let count = self.count.get_or_insert(0);
            let want = want.min(1 + BATCH_BYTES / size_of_val(&*self.seed).max(1));
            budget::spend(want * self.seed.len())?;
            let mut rows = self.input.next(cx, want).await?;
            for row in rows.iter_mut().flatten() {
                let mut values = std::mem::replace(row, self.seed.clone());
                row[self.plan.base..][..values.len()].swap_with_slice(&mut values);
                *count += 1;
                if let Some(slot) = self.plan.ordinality {
                    row[slot] = Value::Int(*count);
                }
            }
            Ok(rows)
        })
    }
}

type ProjectSetPlan = Arc<(Node, Vec<(usize, SetCall)>)>;

pub(super) struct ProjectSet {
    plan: ProjectSetPlan,
    input: Input,
    current: Option<(Row, Vec<std::iter::Fuse<Rows>>)>,
}

impl ProjectSet {
    pub(super) fn new(plan: &ProjectSetPlan, seed: Row) -> Self {
        Self {
            plan: plan.clone(),
            input: Input::new(&plan.0, seed),
            current: None,
        }
    }
}

impl Operator for ProjectSet {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Batch<'a> {
        Box::pin(async move {
            cx.checkpoint().await?;
            let mut rows = Vec::new();
            let fill = Fill::new(want, cx);
            while fill.has_room(&rows, cx) {
                let Some((row, sets)) = &mut self.current else {
                    let Some(row) = self.input.row(cx, want).await? else {
                        break;
                    };
                    let mut sets = Vec::new();
                    for (_, set) in &self.plan.1 {
                        sets.push(call(set, &row, cx).await?.fuse());
                    }
                    self.current = Some((row, sets));
                    continue;
                };
                let mut has_any = false;
                for ((slot, call), set) in self.plan.1.iter().zip(sets) {
                    let value =
                        set.next()
                            .transpose()?
                            .and_then(|mut values| match call.shape.clone() {
                                Some(shape) => {
                                    Some(Value::Record(Arc::new(Record { shape, values })))
                                }
                                None => values.pop(),
                            });
                    has_any |= value.is_some();
                    row[*slot] = value.unwrap_or_default();
                    cx.ledger.count(&row[*slot])?;
                }
                if has_any {
                    rows.push(row.clone());
                } else {
                    self.current = None;
                }
            }
            Ok(batch(rows))
        })
    }
}
