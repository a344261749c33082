//! Plans: immutable trees that the binder and the planner build, and that the executor runs.

pub(super) mod ascii;
mod catalog;
mod explain;
mod expr;
mod window;

use std::ops::Range;
use std::sync::Arc;

use flotilla_sql_store::{Direction, Mode};
use flotilla_sql_syntax::ast::{LockWait, SetOperator};
use flotilla_sql_types::functions::{self, TableFunction};
use flotilla_sql_types::key::Order;
use flotilla_sql_types::{Shape, Type};

use crate::schema::{Index, Table};
pub(super) use catalog::{CatalogCall, CatalogFunction};
pub(crate) use expr::Expr;
pub(super) use expr::{Callee, Comparison, Op, Position, Subquery, SubqueryKind, key_family};
pub(super) use window::{Builtin, Frame, Window, WindowCall, WindowFunction};

/// The plan of a query.
#[derive(Clone)]
pub(crate) struct Plan {
    pub(super) root: Node,
    pub(super) locks_rows: bool,
    pub(super) has_side_effects: bool,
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

/// One step of a plan. Those up to `Recursive` return the columns of a query, and ignore their
/// seed. The others return rows in the layout of a `SELECT`.
#[derive(Clone)]
pub(crate) enum Node {
    Project(Arc<Project>),
    Values(Arc<[Vec<Expr>]>),
    Function(Arc<SetCall>),
    /// The rows of a common table expression.
    Common(Arc<Common>),
    /// The rows of the previous step of the [`Recursive`] with this id.
    WorkTable(usize),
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
    Sort(Arc<(Node, Vec<Key>)>),
    /// Keeps the first row with each key.
    Unique(Arc<(Node, Vec<Key>)>),
    Lock(Arc<Lock>),
    Limit(Arc<Limit>),
}

impl Node {
    pub(super) fn filter(self, conditions: Vec<Expr>) -> Self {
        match Expr::all(conditions) {
            Some(condition) => Self::Filter(Arc::new((self, condition))),
            None => self,
        }
    }

    pub(super) fn project(self, width: usize, outputs: Vec<Expr>) -> Self {
        Self::Project(Arc::new(Project {
            input: self,
            width,
            outputs,
        }))
    }

    /// The expressions of its columns, if they can still be changed.
    pub(super) fn outputs_mut(&mut self) -> Option<&mut Vec<Expr>> {
        match self {
            Self::Project(project) => Arc::get_mut(project).map(|project| &mut project.outputs),
            _ => None,
        }
    }
}

/// The root of a `SELECT`.
pub(crate) struct Project {
    pub(super) input: Node,
    /// The number of slots.
    pub(super) width: usize,
    pub(super) outputs: Vec<Expr>,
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
    pub(super) filter: Option<Expr>,
}

impl Scan {
    /// The index that it reads; `None` for a table without a primary key.
    pub(super) fn index(&self) -> Option<&Index> {
        match self.access.index {
            Some(position) => self.table.indexes.get(position),
            None => self.table.primary_key.as_ref(),
        }
    }
}

/// The part of an index that a scan reads. Its expressions are over the seed.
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
pub(crate) enum Probe {
    Value(Expr),
    Null,
    /// The elements of an array.
    AnyOf(Expr),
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

impl Source {
    pub(super) fn new(input: Node, alias: &str, base: usize) -> Self {
        Self {
            input,
            alias: alias.to_owned(),
            base,
            captures: Vec::new(),
            ordinality: None,
        }
    }
}

/// A call of a set-returning function.
pub(crate) struct SetCall {
    pub(super) function: SetFunction,
    pub(super) arguments: Vec<Expr>,
    /// The shape of its result, if a select list calls a function with several columns.
    pub(super) shape: Option<Shape>,
}

pub(crate) enum SetFunction {
    Builtin(TableFunction),
    /// `flotilla_ranges`.
    Ranges,
    /// The one row of a sequence.
    Sequence,
}

impl SetCall {
    /// Whether both calls return the same rows.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        let [ours, theirs] = [self, other].map(|call| match &call.function {
            SetFunction::Builtin(f) => (Some((f.name, &f.arguments)), &call.arguments),
            _ => (None, &call.arguments),
        });
        ours == theirs && !self.arguments.iter().any(Expr::is_volatile)
    }
}

/// A common table expression. All references share one run, which advances as they read.
pub(crate) struct Common {
    pub(super) id: usize,
    pub(super) name: String,
    pub(super) node: Node,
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

/// Runs `inner` with each row of `outer` as its seed.
pub(crate) struct NestedLoop {
    pub(super) outer: Node,
    pub(super) inner: Node,
    /// Whether an outer row without a match is returned.
    pub(super) keeps_outer: bool,
}

/// Keeps the rows of `inner` in memory. Without keys it compares all pairs.
pub(crate) struct HashJoin {
    pub(super) outer: Node,
    pub(super) inner: Node,
    pub(super) inner_slots: Range<usize>,
    pub(super) outer_keys: Vec<Key>,
    pub(super) inner_keys: Vec<Key>,
    pub(super) condition: Option<Expr>,
    pub(super) keeps_outer: bool,
    pub(super) keeps_inner: bool,
}

/// Returns the first row of each group, with the results of the calls in their slots.
pub(crate) struct Aggregate {
    pub(super) input: Node,
    /// Without keys there is one group, even if there is no row.
    pub(super) keys: Vec<Key>,
    pub(super) calls: Vec<AggregateCall>,
}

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
    /// The conditions that a changed row must still satisfy. `None` restarts the statement instead.
    pub(super) recheck: Option<Vec<Expr>>,
    /// Whether a row of the first target is returned only once.
    pub(super) is_distinct: bool,
}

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
