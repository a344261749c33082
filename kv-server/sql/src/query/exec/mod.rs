//! The executor: operators that pull batches of rows from each other.
//!
//! A caller says how many rows it wants, and an operator does no work with effects for more than
//! that. So `LIMIT 1` locks one row, calls `pg_try_advisory_lock` until it has one, and reads a
//! small page.

mod aggregate;
mod eval;
mod joins;
mod lists;
mod lock;
mod pushdown;
mod rows;
mod scan;
mod sets;
mod sorter;
mod sources;
mod subquery;
mod window;

use std::collections::{BTreeMap, VecDeque};

use flotilla_sql_store::Pending;
use flotilla_sql_types::functions::Volatility;
use flotilla_sql_types::{Result, Value, budget, key};

use super::plan::{Expr, Key, Node, Plan, Probe, Project, Scan};
use crate::schema::is_temporary;
use crate::txn::{Charge, Context, Reservation};

pub(crate) use pushdown::decode_filter;
pub(crate) use sets::provide_rows;

/// The most rows of a batch.
const BATCH_ROWS: usize = 256;
/// A batch ends once its rows have this many bytes.
const BATCH_BYTES: usize = 1 << 20;
/// The memory that an entry of a hash table or a list takes besides its content.
const ENTRY_BYTES: usize = 48;

type Row = Vec<Value>;
type Batch<'a> = Pending<'a, Result<Option<Vec<Row>>>>;

trait Operator: Send + Sync {
    /// From 1 to `want` rows, or `None` at the end and ever after.
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Batch<'a>;

    /// Promises, before the first call of `next`, that no more than this many rows will be read.
    fn limit(&mut self, _rows: usize) {}

    /// Takes back the last batch, unchanged, so that the next one can reuse its memory.
    fn recycle(&mut self, _rows: Vec<Row>) {}
}

/// Decides when a batch is complete. The bytes of its values are taken to be those that the statement has produced since it began, so no
/// operator measures the rows that it passes on.
struct Fill {
    want: usize,
    start: usize,
}

impl Fill {
    fn new(want: usize, cx: &Context) -> Self {
        Self {
            want,
            start: cx.ledger.produced(),
        }
    }

    fn bytes(&self, rows: &[Row], cx: &Context) -> usize {
        rows.first().map_or(0, |row| {
            rows.len() * size_of_val(&**row) + cx.ledger.produced().wrapping_sub(self.start)
        })
    }

    fn has_room(&self, rows: &[Row], cx: &Context) -> bool {
        rows.len() < self.want && self.bytes(rows, cx) < BATCH_BYTES
    }
}

fn start(node: &Node, seed: Row) -> Box<dyn Operator> {
    match node {
        Node::Project(plan) => Box::new(rows::Project::new(plan)),
        Node::Values(plan) => Box::new(sources::Values::new(plan)),
        Node::Function(plan) => Box::new(sources::Function::new(plan)),
        Node::Common(plan) => Box::new(sets::Shared::common(plan)),
        Node::WorkTable(id) => Box::new(sets::Shared::work_table(*id)),
        Node::With(plan) => Box::new(sets::With::new(plan)),
        Node::SetOperation(plan) => Box::new(sets::SetOperation::new(plan)),
        Node::Recursive(plan) => Box::new(sets::Recursive::new(plan)),
        Node::Append(inputs) => Box::new(sets::Append::new(inputs, seed)),
        Node::Seed => Box::new(sources::Seed(Some(seed))),
        Node::Scan(plan) => Box::new(scan::Scan::new(plan, seed)),
        Node::Source(plan) => Box::new(sources::Source::new(plan, seed)),
        Node::Filter(plan) => Box::new(rows::Filter::new(plan, seed)),
        Node::Compute(plan) => Box::new(rows::Compute::new(plan, seed)),
        Node::ProjectSet(plan) => Box::new(sources::ProjectSet::new(plan, seed)),
        Node::NestedLoop(plan) => Box::new(joins::NestedLoop::new(plan, seed)),
        Node::HashJoin(plan) => Box::new(joins::HashJoin::new(plan, seed)),
        Node::Aggregate(plan) => Box::new(aggregate::Aggregate::new(plan, seed)),
        Node::Window(plan) => Box::new(window::Window::new(plan, seed)),
        Node::Sort(plan) => Box::new(rows::Sort::new(plan, seed)),
        Node::Unique(plan) => Box::new(rows::Unique::new(plan, seed)),
        Node::Lock(plan) => Box::new(lock::Lock::new(plan, seed)),
        Node::Limit(plan) => Box::new(rows::Limit::new(plan, seed)),
    }
}

/// One run of a plan.
pub(crate) struct Cursor(State);

enum State {
    New(Node),
    Running(Box<dyn Operator>),
    Done,
}

impl Plan {
    pub(crate) fn start(&self) -> Cursor {
        Cursor(State::New(self.root.clone()))
    }

    fn as_point(&self) -> Option<(&Project, &Scan)> {
        let Node::Project(project) = &self.root else {
            return None;
        };
        let Node::Scan(scan) = &project.input else {
            return None;
        };
        scan.access.is_point().then_some((project, scan))
    }

    /// Whether it reads one stored row by its primary key, and computes nothing that needs a transaction or much memory.
    pub(crate) fn is_lookup(&self) -> bool {
        let Some((project, scan)) = self.as_point() else {
            return false;
        };
        let keys = scan.access.equal.iter().filter_map(|probe| match probe {
            Probe::Value(expr) => Some(expr),
            _ => None,
        });
        let is_plain = |expr: &Expr| {
            !expr.any(&mut |part| matches!(part, Expr::Apply(op, _) if op.volatility() != Volatility::Immutable))
        };
        !scan.table.is_system()
            && !is_temporary(scan.table.storage)
            && keys.chain(&scan.filter).all(is_plain)
            && project
                .outputs
                .iter()
                .all(|output| output.operands().is_empty() && is_plain(output))
    }

    /// Runs a [lookup](Self::is_lookup) outside any transaction; `None` if the store cannot do that now.
    pub(crate) fn read_now(&self, cx: &Context) -> Option<Result<Option<Row>>> {
        let (project, scan) = self.as_point()?;
        scan::read_now(project, scan, cx)
    }
}

impl Cursor {
    /// The next rows, or `None` at the end. A batch is never empty.
    pub(crate) async fn next(&mut self, cx: &mut Context) -> Result<Option<Vec<Row>>> {
        self.next_at_most(cx, BATCH_ROWS).await
    }

    /// Like [`Self::next`], but it computes no more than `rows` rows, and at least one.
    pub(crate) async fn next_at_most(
        &mut self,
        cx: &mut Context,
        rows: usize,
    ) -> Result<Option<Vec<Row>>> {
        if let State::New(root) = &self.0 {
            if let Node::Project(project) = root
                && let Node::Scan(scan) = &project.input
                && scan.access.is_point()
            {
                let row = scan::read_point(scan, vec![Value::Null; project.width], cx).await?;
                let rows = match row {
                    Some(row) => Some(vec![eval_all(&project.outputs, &row, cx).await?]),
                    None => None,
                };
                self.0 = State::Done;
                return Ok(rows);
            }
            self.0 = State::Running(start(root, Vec::new()));
        }
        match &mut self.0 {
            State::Running(operator) => operator.next(cx, rows.clamp(1, BATCH_ROWS)).await,
            _ => Ok(None),
        }
    }
}

/// What the operators and expressions of one run of a statement share, each by an id of the binder.
#[derive(Default)]
struct Scratch {
    outer: BTreeMap<usize, Value>,
    outcomes: BTreeMap<usize, subquery::Outcome>,
    tables: BTreeMap<usize, sets::Table>,
    lists: BTreeMap<usize, lists::List>,
}

fn scratch(cx: &Context) -> Option<&Scratch> {
    cx.scratch.as_ref()?.downcast_ref()
}

fn scratch_mut(cx: &mut Context) -> &mut Scratch {
    let any = cx
        .scratch
        .get_or_insert_with(|| Box::new(Scratch::default()));
    any.downcast_mut()
        .expect("only the executor fills the scratch slot")
}

/// Evaluates expressions. The computed values of a row must fit in memory together.
async fn eval_counted(
    exprs: &[Expr],
    row: &[Value],
    memory: &mut Option<Reservation>,
    cx: &mut Context,
) -> Result<Row> {
    let mut values = Vec::with_capacity(exprs.len());
    for expr in exprs {
        let value = expr.eval(row, cx).await?;
        if let Expr::Apply(..) = expr {
            memory
                .get_or_insert_with(|| cx.reservation())
                .grow(value.memory_size())?;
        }
        values.push(value);
    }
    if let Some(memory) = memory {
        memory.clear();
    }
    Ok(values)
}

async fn eval_all(exprs: &[Expr], row: &[Value], cx: &mut Context) -> Result<Row> {
    eval_counted(exprs, row, &mut None, cx).await
}

async fn passes(condition: Option<&Expr>, row: &[Value], cx: &mut Context) -> Result<bool> {
    match condition {
        Some(condition) => condition.is_true(row, cx).await,
        None => Ok(true),
    }
}

/// Replaces `bytes` by the encoded keys of a row, and returns whether one of them is null.
async fn encode(
    keys: &[Key],
    row: &[Value],
    cx: &mut Context,
    bytes: &mut Vec<u8>,
) -> Result<bool> {
    bytes.clear();
    let mut has_null = false;
    for key in keys {
        let value = key.expr.eval(row, cx).await?;
        has_null |= value.is_null();
        key::write(key.ty, &value, key.order, bytes);
        budget::reserve(2 * bytes.len())?;
    }
    budget::spend(bytes.len())?;
    Ok(has_null)
}

fn size_of_row(row: &[Value]) -> usize {
    size_of::<Row>() + row.iter().map(Value::memory_size).sum::<usize>()
}

/// The rows as a result of [`Operator::next`].
fn batch(rows: Vec<Row>) -> Option<Vec<Row>> {
    (!rows.is_empty()).then_some(rows)
}

/// The first rows of a queue as a result of [`Operator::next`].
fn take(rows: &mut VecDeque<Row>, want: usize) -> Option<Vec<Row>> {
    batch(rows.drain(..want.min(rows.len())).collect())
}

/// The input of an operator that reads row by row.
struct Input {
    operator: Box<dyn Operator>,
    rows: VecDeque<Row>,
    /// The size of the previous request. Requests double, in case most rows are rejected.
    last_want: usize,
    /// Counts the small values of the rows, which may wait here for as long as a cursor is open.
    memory: Option<Charge>,
}

impl Input {
    fn new(node: &Node, seed: Row) -> Self {
        Self {
            operator: start(node, seed),
            rows: VecDeque::new(),
            last_want: 0,
            memory: None,
        }
    }

    /// Reads a batch unless rows are waiting, and returns whether there are any.
    async fn fill(&mut self, cx: &mut Context, want: usize) -> Result<bool> {
        if self.rows.is_empty() {
            cx.checkpoint().await?;
            self.last_want = want.max(self.last_want * 2).min(BATCH_ROWS);
            self.memory = None;
            let fill = Fill::new(self.last_want, cx);
            let rows = self
                .operator
                .next(cx, self.last_want)
                .await?
                .unwrap_or_default();
            self.memory = cx.hold(fill.bytes(&rows, cx).min(BATCH_BYTES))?;
            self.rows = rows.into();
        }
        Ok(!self.rows.is_empty())
    }

    async fn row(&mut self, cx: &mut Context, want: usize) -> Result<Option<Row>> {
        self.fill(cx, want).await?;
        Ok(self.rows.pop_front())
    }
}
