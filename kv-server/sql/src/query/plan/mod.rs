//! Physical plans: immutable trees that the planner builds, and that the executor runs.
//!
//! Expressions name columns by *slot*. A batch holds only the slots that a later step reads, and a slot that no step has filled is null.
//! Each step starts from a *seed*, the outer row of the enclosing nested loops, whose slots its expressions may read too.

pub(super) mod ascii;
mod catalog;
mod expr;
mod inverted;
mod state;
mod user_types;
mod walk;
mod window;

use std::sync::Arc;

use flotilla_sql_store::{Direction, Mode};
use flotilla_sql_syntax::ast::{LockWait, SetOperator};
use flotilla_sql_types::functions::{self, TableFunction};
use flotilla_sql_types::key::Order;
use flotilla_sql_types::{Shape, Type};

use crate::schema::{Index, Table};
pub(super) use catalog::{CatalogCall, CatalogFunction};
pub(crate) use expr::Expr;
pub(crate) use expr::Op;
pub(crate) use expr::key_family;
pub(super) use expr::{Callee, Comparison, Position, Subquery, SubqueryKind};
pub(super) use inverted::{Inverted, Lookup, TermTest};
pub(crate) use state::StateUse;
pub(crate) use user_types::{PathStep, TypeOp};
pub(super) use window::{Builtin, Frame, Window, WindowCall, WindowFunction};

/// The plan of a query.
#[derive(Clone)]
pub(crate) struct Plan {
    pub(super) root: Node,
    pub(super) locks_rows: bool,
    pub(super) has_side_effects: bool,
    /// Whether each row must pass through all steps before the next starts. See [`StateUse`].
    pub(super) is_row_by_row: bool,
}

impl Plan {
    /// Whether it has `FOR UPDATE` or a weaker form.
    pub(crate) fn locks_rows(&self) -> bool {
        self.locks_rows
    }

    /// Whether it calls a session function with an effect, such as `nextval`.
    pub(crate) fn has_side_effects(&self) -> bool {
        self.has_side_effects
    }
}

/// A step, with what the planner expects of it.
#[derive(Clone)]
pub(crate) struct Node {
    pub(super) step: Step,
    pub(super) estimate: Estimate,
}

/// The expected size and cost of one run of a node, its inputs included.
#[derive(Clone, Copy, Default)]
pub(crate) struct Estimate {
    pub(super) rows: f64,
    /// The bytes of a row.
    pub(super) width: f64,
    /// The cost up to the first row.
    pub(super) startup: f64,
    pub(super) total: f64,
}

/// What all runs of a node did under `EXPLAIN ANALYZE`.
#[derive(Clone, Copy, Default)]
pub(crate) struct Actual {
    pub(super) loops: u64,
    pub(super) rows: u64,
    /// The rows that its filter rejected.
    pub(super) removed: u64,
    pub(super) startup_us: i64,
    pub(super) total_us: i64,
    /// The method and the bytes of its largest sort.
    pub(super) sort: Option<(SortMethod, usize)>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SortMethod {
    InMemory,
    /// In memory, without the rows beyond a limit.
    TopN,
    External,
}

/// The steps up to `Recursive` return the columns of a query in the slots from 0 on, and ignore their seed.
#[derive(Clone)]
pub(crate) enum Step {
    Project(Arc<Project>),
    Values(Arc<[Vec<Expr>]>),
    Function(Arc<SetCall>),
    /// The rows of a common table expression.
    Common(Arc<Common>),
    /// The rows of the previous step of the [`Recursive`] with this id.
    WorkTable(Arc<usize>),
    /// Discards the rows of the correlated common table expressions with these ids, then runs.
    With(Arc<(Vec<usize>, Node)>),
    SetOperation(Arc<SetOperation>),
    Recursive(Arc<Recursive>),
    /// The rows of each node in turn, in either layout.
    Append(Arc<[Node]>),
    /// The seed itself.
    Seed,
    Scan(Arc<Scan>),
    Source(Arc<Source>),
    Filter(Arc<(Node, Expr)>),
    /// Stores the values of expressions in slots.
    Compute(Arc<(Node, Vec<(usize, Expr)>)>),
    /// Runs the set-returning functions of a select list side by side, each into a slot.
    ProjectSet(Arc<(Node, Vec<(usize, SetCall)>)>),
    NestedLoop(Arc<NestedLoop>),
    HashJoin(Arc<HashJoin>),
    Aggregate(Arc<Aggregate>),
    /// Its input is sorted by partition and order.
    Window(Arc<(Node, Window)>),
    Sort(Arc<Sort>),
    /// Keeps the first row with each key, in the order of its input.
    Unique(Arc<(Node, Vec<Key>)>),
    Lock(Arc<Lock>),
    Limit(Arc<Limit>),
}

impl From<Step> for Node {
    fn from(step: Step) -> Self {
        let estimate = Estimate::default();
        Self { step, estimate }
    }
}

impl Node {
    /// Identifies a node and its clones while the plan exists. All seeds have the id 0.
    pub(super) fn id(&self) -> usize {
        match &self.step {
            Step::Project(step) => Arc::as_ptr(step).addr(),
            Step::Values(step) => Arc::as_ptr(step).addr(),
            Step::Function(step) => Arc::as_ptr(step).addr(),
            Step::Common(step) => Arc::as_ptr(step).addr(),
            Step::WorkTable(step) => Arc::as_ptr(step).addr(),
            Step::With(step) => Arc::as_ptr(step).addr(),
            Step::SetOperation(step) => Arc::as_ptr(step).addr(),
            Step::Recursive(step) => Arc::as_ptr(step).addr(),
            Step::Append(step) => Arc::as_ptr(step).addr(),
            Step::Scan(step) => Arc::as_ptr(step).addr(),
            Step::Source(step) => Arc::as_ptr(step).addr(),
            Step::Filter(step) => Arc::as_ptr(step).addr(),
            Step::Compute(step) => Arc::as_ptr(step).addr(),
            Step::ProjectSet(step) => Arc::as_ptr(step).addr(),
            Step::NestedLoop(step) => Arc::as_ptr(step).addr(),
            Step::HashJoin(step) => Arc::as_ptr(step).addr(),
            Step::Aggregate(step) => Arc::as_ptr(step).addr(),
            Step::Window(step) => Arc::as_ptr(step).addr(),
            Step::Sort(step) => Arc::as_ptr(step).addr(),
            Step::Unique(step) => Arc::as_ptr(step).addr(),
            Step::Lock(step) => Arc::as_ptr(step).addr(),
            Step::Limit(step) => Arc::as_ptr(step).addr(),
            Step::Seed => 0,
        }
    }
}

/// The root of a `SELECT`.
pub(crate) struct Project {
    pub(super) input: Node,
    pub(super) outputs: Vec<Expr>,
}

/// A stable sort. Below a [`Limit`] it keeps only the rows that will be read.
pub(crate) struct Sort {
    pub(super) input: Node,
    pub(super) keys: Vec<Key>,
    /// The number of first keys by which the input is sorted already.
    pub(super) presorted: usize,
    /// Such a sort is not stable: window functions show the order of ties, so it follows PostgreSQL.
    pub(super) feeds_window: bool,
}

/// An expression by which rows are sorted, grouped or matched.
#[derive(Clone, PartialEq)]
pub(crate) struct Key {
    pub(super) expr: Expr,
    pub(super) ty: Type,
    pub(super) order: Order,
}

impl Key {
    pub(super) fn new(expr: Expr, ty: Type) -> Self {
        Self {
            expr,
            ty,
            order: Order::ASCENDING,
        }
    }
}

/// Reads a table into the slots from `base` on. The slot after its columns is for the row's key.
pub(crate) struct Scan {
    pub(super) table: Arc<Table>,
    pub(super) alias: Option<String>,
    pub(super) base: usize,
    /// The positions of the columns to decode.
    pub(super) columns: Vec<usize>,
    pub(super) needs_key: bool,
    pub(super) access: Access,
    /// The other parts of an index union, which returns each row once, in no particular order.
    pub(super) union: Vec<Access>,
    pub(super) inverted: Option<Arc<Inverted>>,
    /// Whether the columns come from the entries of a secondary index. See [`is_covered`].
    pub(super) is_index_only: bool,
    /// It must repeat a bound that can be longer than a key.
    pub(super) filter: Option<Expr>,
}

impl Scan {
    /// The index that it reads; `None` for a table without a primary key.
    pub(super) fn index(&self) -> Option<&Index> {
        self.access.index_of(&self.table)
    }

    /// Whether it reads one row by its primary key.
    pub(super) fn is_point(&self) -> bool {
        self.union.is_empty() && self.access.is_point()
    }

    pub(super) fn key_slot(&self) -> usize {
        self.base + self.table.columns.len()
    }
}

/// Whether the entries of a secondary index give the exact values of a column. A key lacks what equality ignores.
pub(super) fn is_covered(table: &Table, index: &Index, position: usize) -> bool {
    let column = &table.columns[position];
    let is_exact = match key_family(column.ty) {
        Type::INT8 | Type::OID | Type::BOOL | Type::TEXT | Type::BYTEA | Type::UUID => true,
        Type::DATE | Type::TIME | Type::TIMESTAMP | Type::TIMESTAMPTZ => true,
        Type::NUMERIC | Type::BPCHAR => column.modifier >= 0,
        ty => ty.is_named(),
    };
    let mut indexes = table.primary_key.iter().chain([index]);
    is_exact && !table.is_system() && indexes.any(|index| index.columns().any(|at| at == position))
}

/// The part of an index that a scan reads. Its expressions are over the seed.
#[derive(Clone)]
pub(crate) struct Access {
    /// A position in `Table::indexes`, or `None` for the rows themselves.
    pub(super) index: Option<usize>,
    /// The values of the first parts.
    pub(super) equal: Vec<Probe>,
    /// Whether those values make whole keys.
    pub(super) is_unique: bool,
    /// The lower and the upper bound of the next part, each with whether it is inclusive. If this
    /// is present, the scan skips nulls in that part.
    pub(super) range: Option<[Option<(Expr, bool)>; 2]>,
    pub(super) direction: Direction,
}

impl Access {
    pub(super) fn index_of<'a>(&self, table: &'a Table) -> Option<&'a Index> {
        match self.index {
            Some(position) => table.indexes.get(position),
            None => table.primary_key.as_ref(),
        }
    }

    /// Whether it reads one row by its primary key.
    pub(super) fn is_point(&self) -> bool {
        self.index.is_none()
            && self.is_unique
            && self
                .equal
                .iter()
                .all(|probe| matches!(probe, Probe::Value(_)))
    }
}

/// The values that one part of an index may have.
#[derive(Clone)]
pub(crate) enum Probe {
    Value(Expr),
    Null,
    /// The elements of an array.
    AnyOf(Expr),
    /// An array of `ctid`s, which are whole keys of rows. An access with this probe has no other.
    Addresses(Expr),
}

/// Puts the rows of a query or a function into the slots from `base` on.
pub(crate) struct Source {
    pub(super) input: Node,
    pub(super) alias: String,
    pub(super) base: usize,
    /// The [`Expr::Outer`] values of `input`, as expressions over the seed.
    pub(super) captures: Vec<(usize, Expr)>,
    /// The slot of `WITH ORDINALITY`.
    pub(super) ordinality: Option<usize>,
}

/// A call of a set-returning function.
#[derive(Clone)]
pub(crate) struct SetCall {
    pub(super) function: SetFunction,
    pub(super) arguments: Vec<Expr>,
    /// The shape of its result, if a select list calls a function with several columns.
    pub(super) shape: Option<Shape>,
}

#[derive(Clone)]
pub(crate) enum SetFunction {
    Builtin(TableFunction),
    /// A function that a user has created. It has one column, which can be a record.
    Routine(Arc<crate::txn::RoutineCall>),
    /// The old or the new transition table, for a table with this version.
    Transition(u128, bool),
    /// `flotilla_ranges`.
    Ranges,
    /// The one row of a sequence.
    Sequence,
}

impl SetCall {
    /// Whether both calls return the same rows.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        let [ours, theirs] = [self, other].map(|call| match &call.function {
            SetFunction::Builtin(f) => (Some((f.name, &f.arguments)), None, &call.arguments),
            SetFunction::Routine(routine) => (None, Some(routine), &call.arguments),
            _ => (None, None, &call.arguments),
        });
        ours == theirs && !self.arguments.iter().any(Expr::is_volatile)
    }
}

/// A common table expression. All references share one run, which advances as they read.
pub(crate) struct Common {
    pub(super) id: usize,
    pub(super) name: String,
    pub(super) node: Node,
    pub(super) has_effects: bool,
}

/// `INTERSECT`, `EXCEPT`, or `UNION` without `ALL`.
pub(crate) struct SetOperation {
    pub(super) operator: SetOperator,
    pub(super) is_all: bool,
    pub(super) left: Node,
    pub(super) right: Node,
    pub(super) types: Vec<Type>,
}

pub(crate) struct Recursive {
    pub(super) id: usize,
    pub(super) first: Node,
    pub(super) step: Node,
    /// The types of the columns, if duplicates are removed.
    pub(super) distinct: Option<Vec<Type>>,
}

/// The rows that a join returns. The left side is `outer`, and the right one `inner`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum JoinKind {
    Inner,
    Left,
    /// The outer rows with a match.
    Semi,
    /// The outer rows without a match.
    Anti,
    Right,
    Full,
    /// The inner rows with a match.
    RightSemi,
    /// The inner rows without a match.
    RightAnti,
}

/// Runs `inner` with each row of `outer` as its seed, and keeps the order of `outer`. If `inner` is a scan, it looks up many rows at once.
pub(crate) struct NestedLoop {
    pub(super) outer: Node,
    pub(super) inner: Node,
    /// `Inner`, `Left`, `Semi` or `Anti`.
    pub(super) kind: JoinKind,
    pub(super) fallback: Option<Fallback>,
}

/// A hash join that takes the remaining outer rows of an equivalent nested loop. Its own `outer` does not run.
pub(crate) struct Fallback {
    pub(super) join: Arc<HashJoin>,
    /// It starts after this many lookups and rows found.
    pub(super) work: f64,
    /// The estimated share of lookups with a match, if the cost of hashing depends on that estimate.
    pub(super) match_share: Option<f64>,
}

/// Hashes the rows of `inner`. Without keys it compares all pairs. The kinds up to `Anti` keep the order of `outer`.
pub(crate) struct HashJoin {
    pub(super) outer: Node,
    pub(super) inner: Node,
    pub(super) kind: JoinKind,
    pub(super) outer_keys: Vec<Key>,
    pub(super) inner_keys: Vec<Key>,
    pub(super) condition: Option<Expr>,
}

/// Returns the first row of each group, with the results of the calls in their slots.
pub(crate) struct Aggregate {
    pub(super) input: Node,
    /// Without keys there is one group, even if there is no row.
    pub(super) keys: Vec<Key>,
    pub(super) calls: Vec<AggregateCall>,
    /// Whether the rows of each group are adjacent. It then returns groups as they end, in their order.
    pub(super) is_sorted: bool,
    pub(super) sets: Option<Arc<GroupingSets>>,
}

/// Makes an [`Aggregate`] see each row once for each set. All these slots are among its keys.
pub(crate) struct GroupingSets {
    /// It receives the number of the set, from 1.
    pub(super) number_slot: usize,
    /// For each set, the slots that become null, in ascending order.
    pub(super) absent: Vec<Vec<usize>>,
    /// The numbers of the sets without keys. Each has a group even if there is no row.
    pub(super) empty: Vec<i64>,
}

#[derive(Clone)]
pub(crate) struct AggregateCall {
    pub(super) slot: usize,
    pub(super) function: functions::Aggregate,
    pub(super) arguments: Vec<Expr>,
    pub(super) is_distinct: bool,
    pub(super) order: Vec<Key>,
    pub(super) filter: Option<Expr>,
}

impl AggregateCall {
    /// All that it evaluates for a row.
    pub(super) fn exprs(&self) -> impl Iterator<Item = &Expr> {
        self.arguments
            .iter()
            .chain(&self.filter)
            .chain(self.order.iter().map(|key| &key.expr))
    }

    /// Whether both calls have the same result.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        let [ours, theirs] = [self, other].map(|call| {
            let function = (call.function.name, &call.function.arguments);
            (
                function,
                &call.arguments,
                call.is_distinct,
                &call.order,
                &call.filter,
            )
        });
        ours == theirs && !self.exprs().any(Expr::is_volatile)
    }
}

/// Locks the rows of tables as its rows are requested.
pub(crate) struct Lock {
    pub(super) input: Node,
    pub(super) targets: Vec<LockTarget>,
    pub(super) recheck: Recheck,
    /// The slots that were computed before the lock, and are computed again for a changed row.
    pub(super) computed: Vec<(usize, Expr)>,
    /// Whether a row of the first target is returned only once.
    pub(super) is_distinct: bool,
}

/// The tests for the new version of a row, beside the same rows of the other tables. They follow PostgreSQL's EvalPlanQual.
#[derive(Clone, Default)]
pub(crate) struct Recheck {
    /// The columns that outer joins and lateral items read. A change restarts the statement, because it needs other rows of those.
    pub(super) joined: Vec<Expr>,
    /// The values by which `IN` or `EXISTS` has matched a row of its subquery. A change rejects the row.
    pub(super) matched: Vec<Key>,
    pub(super) conditions: Vec<Expr>,
}

impl Recheck {
    pub(super) fn exprs(&self) -> impl Iterator<Item = &Expr> {
        let matched = self.matched.iter().map(|key| &key.expr);
        self.joined.iter().chain(matched).chain(&self.conditions)
    }
}

#[derive(Clone)]
pub(crate) struct LockTarget {
    pub(super) table: Arc<Table>,
    pub(super) base: usize,
    pub(super) mode: Mode,
    pub(super) wait: LockWait,
}

impl LockTarget {
    pub(super) fn key_slot(&self) -> usize {
        self.base + self.table.columns.len()
    }
}

pub(crate) struct Limit {
    pub(super) input: Node,
    pub(super) count: Option<Expr>,
    /// With `WITH TIES`, the keys by which further rows equal the last one.
    pub(super) ties: Vec<Key>,
    pub(super) offset: Option<Expr>,
}
