//! Describes plans as PostgreSQL's `EXPLAIN` does, so that people and tools who know its output can read ours.
//!
//! [`nodes`] turns a plan into a tree of [`Item`]s under PostgreSQL's names, [`expressions`] prints their conditions, and [`formats`]
//! writes the tree as text, JSON, YAML or XML.

mod expressions;
mod formats;
mod nodes;
mod scans;

use std::collections::BTreeMap;

use flotilla_sql_types::{Result, budget};

use super::exec;
use super::plan::{Actual, Estimate, Plan};
use crate::schema::Table;
use crate::txn::Context;
use expressions::Label;
pub(crate) use formats::Format;
use formats::Property;

/// The options of `EXPLAIN` that shape its output.
#[derive(Clone, Copy, Default)]
pub(crate) struct Options {
    pub(crate) format: Format,
    pub(crate) executes: bool,
    pub(crate) is_verbose: bool,
    pub(crate) has_costs: bool,
    pub(crate) has_timing: bool,
}

/// The statement to describe.
#[derive(Clone, Copy)]
pub(crate) enum Subject<'a> {
    Query(&'a Plan),
    /// The command, its table, and the plan of its rows unless the statement lists them.
    Write(&'static str, &'a Table, Option<&'a Plan>),
}

/// The outcome of `EXPLAIN ANALYZE` for the whole statement.
#[derive(Clone, Copy, Default)]
pub(crate) struct Run {
    pub(crate) written: u64,
    pub(crate) returned: u64,
    pub(crate) time_us: i64,
}

type Properties = Vec<(&'static str, Property)>;

/// A node of the output.
#[derive(Default)]
struct Item {
    kind: &'static str,
    /// The text format shows this in the place of `kind` and `identity`.
    title: String,
    identity: Properties,
    /// What it is to its parent; empty for the root.
    relationship: &'static str,
    subplan_name: Option<String>,
    estimate: Estimate,
    actual: Actual,
    outputs: Vec<String>,
    details: Properties,
    children: Vec<Item>,
}

struct Builder<'a> {
    cx: &'a Context,
    options: Options,
    actuals: BTreeMap<usize, Actual>,
    /// Whether columns are shown with their relations.
    qualifies: bool,
    /// How often each alias has been used.
    aliases: BTreeMap<String, usize>,
    /// The contents of the current query's slots, of captured values, and of `Expr::Held`.
    slots: BTreeMap<usize, Label>,
    captured: BTreeMap<usize, Label>,
    held: Label,
    /// The alias of the scan whose conditions are being printed.
    scanned: Option<String>,
    /// The columns of the query that was described last, of the innermost recursion, and of each common table expression.
    columns: Vec<Label>,
    work_table: Vec<Label>,
    commons: BTreeMap<usize, Vec<Label>>,
    /// The number of each subquery that has been described.
    numbers: BTreeMap<usize, usize>,
    /// The subqueries that wait for the item of their expression.
    subplans: Vec<Item>,
}

/// Makes the executor count the rows and the time of each node of the statement.
pub(crate) fn measure(cx: &mut Context) {
    exec::measure(cx);
}

/// The rows of `EXPLAIN`. `times` are the labels and microseconds of the summary.
pub(crate) fn describe(
    subject: Subject<'_>,
    options: Options,
    run: Run,
    times: &[(&'static str, i64)],
    cx: &mut Context,
) -> Result<Vec<String>> {
    let actuals = exec::actuals(cx);
    let _frame = budget::frame();
    let build = |qualifies| {
        let mut builder = Builder {
            cx,
            options,
            actuals: actuals.clone(),
            qualifies,
            aliases: BTreeMap::new(),
            slots: BTreeMap::new(),
            captured: BTreeMap::new(),
            held: Label::default(),
            scanned: None,
            columns: Vec::new(),
            work_table: Vec::new(),
            commons: BTreeMap::new(),
            numbers: BTreeMap::new(),
            subplans: Vec::new(),
        };
        let root = builder.statement(subject, run);
        root.map(|root| (root, builder.aliases.values().sum::<usize>()))
    };
    let (mut root, relations) = build(true)?;
    if relations < 2 && !options.is_verbose {
        root = build(false)?.0;
    }
    formats::write(root, options, times)
}
