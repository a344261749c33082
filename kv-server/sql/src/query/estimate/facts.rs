//! The planner's view of one run of a statement, and the record of what a plan took from it.
//!
//! A plan never contains the value of a parameter. But the planner looks at the values, and notes each conclusion as a *premise*. A session
//! reuses the plan for other values while all premises hold.

use std::cell::RefCell;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use flotilla_sql_types::functions::Volatility;
use flotilla_sql_types::{Value, budget};

use super::restriction::Test;
use super::selection::Selection;
use crate::query::plan::{Expr, Op};
use crate::schema::{Distribution, Sample, Table, is_temporary};
use crate::txn::Context;
use crate::txn::settings::PlannerSettings;

/// A plan is reused while its estimates stay within this factor.
const DRIFT_MAX: f64 = 4.0;
/// A statement that reads a table of this size needs the statistics of all its tables.
const LARGE_TABLE_ROWS: i64 = 1000;

enum Premise {
    /// The plan may be wrong for another value.
    Value(Expr, Option<Value>),
    /// A number, or the length of an array.
    Size(Expr, Option<f64>),
    /// The share of a table that passes tests.
    Share(Weak<Distribution>, Vec<Test>, f64),
}

#[derive(Default)]
pub(crate) struct Premises {
    list: Vec<Premise>,
    lacks_values: bool,
    /// The tables whose samples were not in memory.
    pub(crate) unloaded: Vec<Arc<Table>>,
    unsampled: Vec<u32>,
    has_large_table: bool,
    is_reported: AtomicBool,
}

fn size_of_value(value: &Value) -> Option<f64> {
    let length = value.as_array().map(|all| all.len() as f64);
    length.or(value.as_int().map(|number| number as f64))
}

fn is_near(a: f64, b: f64, noise: f64) -> bool {
    a.max(b) <= DRIFT_MAX * a.min(b).max(noise)
}

impl Premises {
    /// Whether the plan suits every run, and asks nothing of its session.
    pub(crate) fn is_empty(&self) -> bool {
        self.list.is_empty() && !self.wants_statistics() && !self.is_provisional()
    }

    /// Whether the planner lacked values or samples.
    pub(crate) fn is_provisional(&self) -> bool {
        self.lacks_values || !self.unloaded.is_empty()
    }

    fn wants_statistics(&self) -> bool {
        self.has_large_table && !self.unsampled.is_empty() && !self.is_reported.load(Relaxed)
    }

    /// At the first call, the storages of the tables that should be analyzed for the sake of this statement.
    pub(crate) fn take_unsampled(&self) -> &[u32] {
        if self.wants_statistics() && !self.is_reported.swap(true, Relaxed) {
            &self.unsampled
        } else {
            &[]
        }
    }

    /// Whether the plan suits the session's parameters and time.
    pub(crate) fn hold(&self, cx: &Context) -> bool {
        let peek = |expr: &Expr| is_fixed(expr).then(|| expr.eval_now(&[], cx).ok())?;
        let holds = |premise: &Premise| match premise {
            Premise::Value(expr, value) => peek(expr) == *value,
            Premise::Size(expr, size) => match (peek(expr).as_ref().and_then(size_of_value), *size)
            {
                (Some(now), Some(then)) => is_near(now, then, 2.0),
                (now, then) => now == then,
            },
            Premise::Share(column, tests, share) => column.upgrade().is_some_and(|column| {
                let noise = 1.0 / column.len() as f64;
                is_near(
                    Selection::new(column, &mut tests.iter(), &peek).share,
                    *share,
                    noise,
                )
            }),
        };
        !self.is_provisional() && self.list.iter().all(holds)
    }
}

/// Whether an expression has one value in a run, which is known at its start.
pub(super) fn is_fixed(expr: &Expr) -> bool {
    !expr.has_columns() && is_computable(expr)
}

/// Whether the planner may evaluate an expression, given a row. `crypt` is slow by design, whatever its arguments are.
pub(super) fn is_computable(expr: &Expr) -> bool {
    let is_excluded = |op: &Op| {
        op.may_wait()
            || op.volatility() == Volatility::Volatile
            || matches!(op, Op::Call(callee) if callee.0.name == "crypt")
    };
    !expr.has_captures() && !expr.any(&mut |it| matches!(it, Expr::Apply(op, _) if is_excluded(op)))
}

/// Whether only parameters determine a value. A stable function can change while a cursor is open.
pub(super) fn is_pinnable(expr: &Expr) -> bool {
    is_fixed(expr)
        && !expr.any(
            &mut |it| matches!(it, Expr::Apply(op, _) if op.volatility() != Volatility::Immutable),
        )
}

/// The default knows neither samples nor values, and so gives plans without premises.
#[derive(Default)]
pub(crate) struct Facts<'a> {
    session: Option<&'a Context>,
    /// Whether the session's parameters are those of the statement.
    has_values: bool,
    premises: RefCell<Premises>,
}

impl<'a> Facts<'a> {
    pub(crate) fn new(cx: &'a Context, has_values: bool) -> Self {
        Self {
            session: Some(cx),
            has_values,
            premises: RefCell::default(),
        }
    }

    pub(crate) fn take_premises(&self) -> Premises {
        self.premises.take()
    }

    pub(crate) fn settings(&self) -> &PlannerSettings {
        static DEFAULT: PlannerSettings = PlannerSettings::DEFAULT;
        self.session.map_or(&DEFAULT, |cx| &cx.settings().planner)
    }

    /// The session, if it has all that an expression needs besides a row.
    pub(super) fn session_for(&self, expr: &Expr) -> Option<&'a Context> {
        let lacks_values = !self.has_values && expr.has_parameters();
        self.premises.borrow_mut().lacks_values |= lacks_values;
        self.session.filter(|_| !lacks_values)
    }

    /// The value in this run, without a premise. An error is left for the executor, which may never reach it.
    pub(crate) fn peek(&self, expr: &Expr) -> Option<Value> {
        match expr {
            Expr::Constant(value) => Some(value.clone()),
            _ if is_fixed(expr) => expr.eval_now(&[], self.session_for(expr)?).ok(),
            _ => None,
        }
    }

    /// A value on which the correctness of the plan may depend.
    pub(crate) fn pin(&self, expr: &Expr) -> Option<Value> {
        is_pinnable(expr).then(|| self.require(expr))?
    }

    pub(super) fn require(&self, expr: &Expr) -> Option<Value> {
        let (value, mut premises) = (self.peek(expr), self.premises.borrow_mut());
        let is_noted = |it: &Premise| matches!(it, Premise::Value(known, _) if known == expr);
        if expr.has_parameters() && !premises.list.iter().any(is_noted) {
            budget::spend(premises.list.len()).ok()?;
            budget::allocate(value.as_ref().map_or(0, Value::memory_size)).ok()?;
            premises
                .list
                .push(Premise::Value(expr.copy(), value.clone()));
        }
        value
    }

    /// A number or the length of an array, for an estimate.
    pub(crate) fn size(&self, expr: &Expr) -> Option<f64> {
        let size = self.peek(expr).as_ref().and_then(size_of_value);
        if expr.has_parameters() && is_fixed(expr) {
            self.premises
                .borrow_mut()
                .list
                .push(Premise::Size(expr.copy(), size));
        }
        size
    }

    /// The rows of a sample that pass tests.
    pub(super) fn select(&self, column: Arc<Distribution>, tests: &[&Test]) -> Selection {
        let weak = Arc::downgrade(&column);
        let selection = Selection::new(column, &mut tests.iter().copied(), &|expr| self.peek(expr));
        let varies = |test: &&Test| {
            test.operand()
                .is_some_and(|it| is_fixed(it) && !it.is_immutable())
        };
        let is_noted = |it: &Premise| matches!(it, Premise::Share(column, known, _) if column.ptr_eq(&weak) && known.iter().eq(tests.iter().copied()));
        let list = &mut self.premises.borrow_mut().list;
        if tests.iter().any(varies) && !list.iter().any(is_noted) {
            list.push(Premise::Share(
                weak,
                tests.iter().copied().cloned().collect(),
                selection.share,
            ));
        }
        selection
    }

    /// Notes that the plan depends on the statistics of a table.
    pub(super) fn note_table(&self, table: &Table) {
        let mut premises = self.premises.borrow_mut();
        premises.has_large_table |= table
            .statistics
            .as_ref()
            .is_some_and(|it| it.rows >= LARGE_TABLE_ROWS);
        if table.sample_hash().is_none() && !table.is_system() && !is_temporary(table.oid) {
            premises.unsampled.push(table.storage);
        }
    }

    pub(super) fn sample(&self, table: &Arc<Table>) -> Option<Arc<Sample>> {
        table.sample_hash()?;
        let sample = self.session?.sample(table);
        let unloaded = &mut self.premises.borrow_mut().unloaded;
        if sample.is_none() && !unloaded.contains(table) {
            unloaded.push(table.clone());
        }
        sample.filter(|sample| sample.len() > 0)
    }
}
