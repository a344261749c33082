//! Logical plans: what a query computes, without indexes, join orders or methods. The binder builds them.
//!
//! Each [`Select`] numbers the values of its rows by *slot*. Its `FROM` and `WHERE` are one flat [`Group`], in which a left, semi or anti
//! join is an item that attaches to the items before it. So every order of the items is valid in which each follows those that it reads.
//!
//! A nested query reads the query around it only through its *captures*. So a rewrite can move it without looking inside.

mod properties;
mod recheck;
mod walk;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use flotilla_sql_syntax::ast::SetOperator;
use flotilla_sql_types::Type;

use super::plan::{
    AggregateCall, Expr, GroupingSets, JoinKind, Key, LockTarget, Recheck, SetCall, Window,
};
use crate::schema::Table;

/// The queries to which the trees of one statement refer by id.
#[derive(Default)]
pub(crate) struct Statement {
    /// The query of each subquery in an expression.
    pub(crate) subqueries: BTreeMap<usize, Query>,
    pub(crate) commons: BTreeMap<usize, CommonQuery>,
    /// How often a `WITH` query with several references has been inlined.
    pub(crate) copies: usize,
    /// How often each subquery has become a join, by its id.
    pub(crate) unnested: BTreeMap<usize, usize>,
    /// The rewrites that have changed a query, if `EXPLAIN` asks for them.
    pub(crate) rewrites: Option<Vec<&'static str>>,
    last_id: usize,
}

impl Statement {
    /// An id for a subquery, a `WITH` query or a captured value.
    pub(crate) fn new_id(&mut self) -> usize {
        self.last_id += 1;
        self.last_id
    }
}

/// A query that `WITH` names.
pub(crate) struct CommonQuery {
    pub(crate) name: String,
    pub(crate) query: Query,
    pub(crate) references: usize,
    /// As declared, or true if it has effects, is recursive, or reads an enclosing query.
    pub(crate) is_materialized: Option<bool>,
    /// Whether it is materialized only because it reads an enclosing query.
    pub(crate) is_only_correlated: bool,
}

#[derive(Clone)]
pub(crate) enum Query {
    Select(Box<Select>),
    Values(Arc<[Vec<Expr>]>),
    Function(Box<SetCall>),
    /// One of [`Statement::commons`].
    Common(usize),
    /// The rows of the previous step of the recursive query with this id.
    WorkTable(usize),
    /// A query, and the ids of its `WITH` queries that read an enclosing query.
    With(Vec<usize>, Box<Query>),
    /// `UNION ALL`.
    Append(Vec<Query>),
    SetOperation {
        operator: SetOperator,
        is_all: bool,
        sides: Box<[Query; 2]>,
        types: Vec<Type>,
    },
    Recursive {
        id: usize,
        /// The first rows, and the step.
        terms: Box<[Query; 2]>,
        /// The types of the columns, if duplicates are removed.
        distinct: Option<Vec<Type>>,
    },
}

/// One `SELECT`. Its clauses are listed in the order in which they apply.
#[derive(Clone, Default)]
pub(crate) struct Select {
    /// The number of slots.
    pub(crate) width: usize,
    pub(crate) group: Group,
    pub(crate) before_grouping: Computed,
    pub(crate) is_grouped: bool,
    pub(crate) grouping: Vec<Key>,
    pub(crate) sets: Option<Arc<GroupingSets>>,
    pub(crate) aggregates: Vec<AggregateCall>,
    pub(crate) having: Vec<Expr>,
    pub(crate) windows: Vec<Window>,
    pub(crate) before_sorting: Computed,
    pub(crate) order: Vec<Key>,
    pub(crate) distinct: Vec<Key>,
    pub(crate) locks: Vec<LockTarget>,
    /// Whether a row of the first locked table is returned only once.
    pub(crate) locks_once: bool,
    pub(crate) recheck: Recheck,
    pub(crate) offset: Option<Expr>,
    pub(crate) count: Option<Expr>,
    pub(crate) has_ties: bool,
    pub(crate) outputs: Vec<Expr>,
}

/// Values that are stored in slots, because they must not be evaluated twice for a row.
#[derive(Clone, Default)]
pub(crate) struct Computed {
    /// Set-returning functions, each after those in its arguments.
    pub(crate) sets: Vec<(usize, SetCall)>,
    pub(crate) values: Vec<(usize, Expr)>,
}

/// Joined items, and the conditions on the result. Invariant: an item reads no later one, and the first has an inner join.
#[derive(Clone, Default)]
pub(crate) struct Group {
    pub(crate) items: Vec<Item>,
    pub(crate) conditions: Vec<Expr>,
}

#[derive(Clone)]
pub(crate) enum Item {
    Table(TableItem),
    Derived(Box<Derived>),
    /// The right side of an inner, left, semi or anti join. The group's conditions include those of `ON`.
    Join(JoinKind, Group),
    /// The sides of a full join, and its conditions.
    Full(Box<[Group; 2]>, Vec<Expr>),
}

#[derive(Clone)]
pub(crate) struct TableItem {
    pub(crate) table: Arc<Table>,
    pub(crate) alias: Option<String>,
    /// The slot of its first column. The slot after its columns is for the row's key.
    pub(crate) base: usize,
    /// One entry for each of `table.indexes`, or none if they have no expressions and predicates.
    pub(crate) indexes: Vec<BoundIndex>,
}

/// The expressions of an index, over the slots of its [`TableItem`].
#[derive(Clone)]
pub(crate) struct BoundIndex {
    pub(crate) parts: Vec<Expr>,
    /// The conjuncts of a partial index's condition.
    pub(crate) predicate: Vec<Expr>,
}

/// A subquery, a view or a function in `FROM`.
#[derive(Clone)]
pub(crate) struct Derived {
    pub(crate) query: Query,
    pub(crate) alias: String,
    /// Its columns, then the row's number if it has `is_numbered`.
    pub(crate) slots: Range<usize>,
    pub(crate) is_numbered: bool,
    /// The [`Expr::Outer`] values of `query`, by their ids.
    pub(crate) captures: Vec<(usize, Expr)>,
    /// Whether `query` also reads the captures of the `SELECT` around it, which only wraps it.
    pub(crate) is_wrapped: bool,
    /// Whether it locks rows or calls a volatile function, so that it matters how often it runs.
    pub(crate) is_volatile: bool,
}

impl Derived {
    pub(crate) fn new(query: Query, alias: &str, slots: Range<usize>) -> Self {
        Self {
            query,
            alias: alias.to_owned(),
            slots,
            is_numbered: false,
            captures: Vec::new(),
            is_wrapped: false,
            is_volatile: false,
        }
    }

    pub(crate) fn columns(&self) -> Range<usize> {
        self.slots.start..self.slots.end - usize::from(self.is_numbered)
    }
}

impl Query {
    pub(crate) const EMPTY: Self = Self::Append(Vec::new());

    /// The query as a `SELECT` that passes a test. If necessary, this wraps it in one that only returns its columns.
    pub(crate) fn as_select(
        &mut self,
        columns: usize,
        fits: &dyn Fn(&Select) -> bool,
    ) -> &mut Select {
        if !matches!(self, Self::Select(select) if fits(select)) {
            let mut derived = Derived::new(std::mem::replace(self, Self::EMPTY), "", 0..columns);
            derived.is_wrapped = true;
            *self = Self::Select(Box::new(Select {
                width: columns,
                group: Group::of(derived, Vec::new()),
                outputs: (0..columns).map(Expr::column).collect(),
                ..Select::default()
            }));
        }
        match self {
            Self::Select(select) => select,
            _ => unreachable!("the query was wrapped"),
        }
    }
}

impl Group {
    pub(crate) fn of(derived: Derived, conditions: Vec<Expr>) -> Self {
        let items = vec![Item::Derived(Box::new(derived))];
        Self { items, conditions }
    }

    pub(crate) fn append(&mut self, mut other: Self) {
        self.items.append(&mut other.items);
        self.conditions.append(&mut other.conditions);
    }

    /// Inserts the items of another group. Its conditions come first, because they may guard the others against errors.
    pub(crate) fn insert(&mut self, at: usize, mut other: Self) {
        let mut later = self.items.split_off(at);
        self.items.append(&mut other.items);
        self.items.append(&mut later);
        other.conditions.append(&mut self.conditions);
        self.conditions = other.conditions;
    }

    pub(crate) fn left_join(mut self, mut right: Self, mut on: Vec<Expr>) -> Self {
        right.conditions.append(&mut on);
        self.items.push(Item::Join(JoinKind::Left, right));
        self
    }
}
