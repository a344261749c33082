//! The executor: operators that pull batches of columns from each other.
//!
//! A caller says how many rows it wants, and an operator does no work with effects for more than that. So `LIMIT 1` locks one row, calls
//! `pg_try_advisory_lock` until it has one, and reads a small page.
//!
//! [`input`] connects the operators, and [`columns`] has their data structures. [`project`] evaluates expressions: for whole columns by
//! [`vector`] and [`kernels`], or else row by row by [`eval`]. `docs/internals/executor.md` has the design.

mod accumulators;
mod aggregate;
mod columns;
mod eval;
mod hash_join;
mod input;
mod integers;
mod inverted;
mod json;
mod kernels;
mod lateral;
mod lists;
mod lock;
mod loops;
mod numbers;
mod point;
mod project;
mod pushdown;
mod reads;
mod rows;
mod runs;
mod scan;
mod sets;
mod sources;
mod storage;
mod subquery;
mod user_types;
mod vector;
mod window;

use std::collections::BTreeMap;

use flotilla_sql_types::functions::Volatility;
use flotilla_sql_types::{Result, Value};

use super::plan::{Actual, Expr, Node, Plan, Project, Scan, Step};
use crate::schema::is_temporary;
use crate::txn::Context;
use input::Input;

pub(crate) use eval::check_parts;
pub(crate) use pushdown::decode_filter;
pub(crate) use sets::provide_rows;
pub(crate) use user_types::replace_part;

/// The most rows that a cursor returns at once.
const CURSOR_ROWS_MAX: usize = 256;

type Row = Vec<Value>;

/// One run of a plan.
pub(crate) struct Cursor(State);

enum State {
    New(Plan),
    Running(Box<Input>),
    Done,
}

/// The parts of a query that reads one row by its primary key.
fn as_point(root: &Node) -> Option<(&Project, &Scan)> {
    let Step::Project(project) = &root.step else {
        return None;
    };
    let input = match &project.input.step {
        Step::Limit(limit)
            if limit.offset.is_none()
                && matches!(limit.count, Some(Expr::Constant(Value::Int(1..)))) =>
        {
            &limit.input
        }
        _ => &project.input,
    };
    match &input.step {
        Step::Scan(scan) if scan.is_point() => Some((project, scan)),
        _ => None,
    }
}

impl Plan {
    pub(crate) fn start(&self) -> Cursor {
        Cursor(State::New(self.clone()))
    }

    /// Whether it reads one stored row by its primary key, and computes nothing that needs a transaction or much memory.
    pub(crate) fn is_lookup(&self) -> bool {
        let Some((project, scan)) = as_point(&self.root) else {
            return false;
        };
        let is_plain = |expr: &Expr| {
            !expr.any(&mut |part| matches!(part, Expr::Apply(op, _) if op.may_wait() || op.volatility() != Volatility::Immutable))
        };
        !scan.table.is_system()
            && !is_temporary(scan.table.storage)
            && scan.access.probed().chain(&scan.filter).all(is_plain)
            && project
                .outputs
                .iter()
                .all(|output| output.operands().is_empty() && is_plain(output))
    }

    /// Whether a [lookup](Self::is_lookup) reads a row that the transaction has written.
    pub(crate) fn reads_own_row(&self, cx: &Context) -> bool {
        let key = cx
            .cancel
            .attempt(|| point::key_now(as_point(&self.root)?.1, cx));
        key.flatten()
            .is_some_and(|key| cx.is_written(&key).unwrap_or(false))
    }

    /// Runs a [lookup](Self::is_lookup) outside any transaction; `None` if the store cannot do that now.
    pub(crate) fn read_now(&self, cx: &Context) -> Option<Result<Option<Row>>> {
        let (project, scan) = as_point(&self.root)?;
        point::read_now(project, scan, cx)
    }
}

impl Cursor {
    /// The next rows, or `None` at the end. A batch is never empty.
    pub(crate) async fn next(&mut self, cx: &mut Context) -> Result<Option<Vec<Row>>> {
        self.next_at_most(cx, CURSOR_ROWS_MAX).await
    }

    /// Like [`Self::next`], but it computes no more than `rows` rows, and at least one.
    pub(crate) async fn next_at_most(
        &mut self,
        cx: &mut Context,
        rows: usize,
    ) -> Result<Option<Vec<Row>>> {
        if let State::New(plan @ Plan { root, .. }) = &self.0 {
            let direct = match (&root.step, as_point(root)) {
                _ if is_measured(cx) => None,
                (_, Some((project, scan))) => Some((project, point::read_point(scan, cx).await?)),
                (Step::Project(project), _)
                    if matches!(project.input.step, Step::Seed)
                        && !project.outputs.iter().any(|it| it.reads(&|_| true)) =>
                {
                    Some((&**project, Some(Vec::new())))
                }
                _ => None,
            };
            if let Some((project, row)) = direct {
                let rows = match row {
                    Some(row) => Some(vec![eval_all(&project.outputs, &row, cx).await?]),
                    None => None,
                };
                self.0 = State::Done;
                return Ok(rows);
            }
            if plan.locks_rows || plan.has_side_effects {
                scratch_mut(cx).has_effects = true;
            }
            if plan.is_row_by_row {
                scratch_mut(cx).is_row_by_row = true;
            }
            self.0 = State::Running(Box::new(Input::query(root)));
        }
        let State::Running(input) = &mut self.0 else {
            return Ok(None);
        };
        let batch = input.next(cx, rows.min(CURSOR_ROWS_MAX)).await?;
        Ok(batch.map(|batch| (0..batch.len).map(|row| batch.row(row)).collect()))
    }
}

/// What the operators and expressions of one run of a statement share, each by an id of the binder.
#[derive(Default)]
struct Scratch {
    outer: BTreeMap<usize, Value>,
    outcomes: BTreeMap<usize, subquery::Outcome>,
    tables: BTreeMap<usize, Box<sets::Table>>,
    answers: Option<Box<subquery::Answers>>,
    /// By [`Node::id`], under `EXPLAIN ANALYZE`.
    actuals: Option<BTreeMap<usize, Actual>>,
    lists: BTreeMap<[usize; 2], lists::List>,
    /// Whether any step may lock rows or have side effects.
    has_effects: bool,
    /// Whether each step passes on one row at a time.
    is_row_by_row: bool,
    /// The subqueries that have failed to run for many rows at once.
    unbatched: Vec<usize>,
    /// The runs that remain before an `EXISTS` switches to its hashed form.
    unhashed_runs: BTreeMap<usize, usize>,
    /// For a correlated `IN` whose last run read all rows: the captured values, and from their second use the hashed rows.
    repeated: BTreeMap<usize, (Vec<u8>, Option<subquery::Outcome>)>,
    /// The keys that scans have read since the scratch was created.
    keys_read: usize,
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

/// Makes the operators of the current statement count their rows and their time.
pub(crate) fn measure(cx: &mut Context) {
    scratch_mut(cx).actuals = Some(BTreeMap::new());
}

/// Ends [`measure`], and returns the figures of the nodes that have run, by their ids.
pub(crate) fn actuals(cx: &mut Context) -> BTreeMap<usize, Actual> {
    scratch_mut(cx).actuals.take().unwrap_or_default()
}

fn is_measured(cx: &Context) -> bool {
    scratch(cx).is_some_and(|scratch| scratch.actuals.is_some())
}

fn actual(cx: &mut Context, id: usize) -> Option<&mut Actual> {
    let scratch: &mut Scratch = cx.scratch.as_mut()?.downcast_mut()?;
    Some(scratch.actuals.as_mut()?.entry(id).or_default())
}

fn count_keys(cx: &mut Context, keys: usize) {
    if cx.scratch.is_some() {
        scratch_mut(cx).keys_read += keys;
    }
}

fn count_removed(cx: &mut Context, node: &Node, rows: usize) {
    if let Some(actual) = actual(cx, node.id()) {
        actual.removed += rows as u64;
    }
}

/// Evaluates expressions. The computed values of a row must fit in memory together.
async fn eval_all(exprs: &[Expr], row: &[Value], cx: &mut Context) -> Result<Row> {
    let (mut values, mut memory) = (Vec::with_capacity(exprs.len()), None);
    for expr in exprs {
        let value = expr.eval(row, cx).await?;
        if let Expr::Apply(..) = expr {
            memory
                .get_or_insert_with(|| cx.reservation())
                .grow(value.memory_size())?;
        }
        values.push(value);
    }
    Ok(values)
}
