//! Queries: the binder, the planner and the executor.
//!
//! The [`Binder`] resolves the names and types of a syntax tree, and has the planner choose indexes
//! and joins for each `SELECT`. The result is a [`Plan`], which does not depend on the values of
//! parameters, so sessions can share it. A [`Cursor`] runs a plan.
//!
//! All tables of one `SELECT` share one row layout, in which each column has a *slot*. An operator
//! starts from a *seed* row, and returns copies of it with its own slots filled. So the planner can
//! reorder joins without rewriting expressions, and the inner side of a nested loop finds the outer
//! row in its seed.
//!
//! The planner uses a table's statistics, and fixed estimates if it has none.

mod bind;
mod describe;
mod exec;
mod plan;
mod planner;
pub(crate) mod stored;

pub(crate) use bind::{Binder, Point, Scope, TargetRows, Typed};

pub(crate) use exec::{Cursor, provide_rows};
pub(crate) use plan::{Expr, Plan};

pub(crate) use exec::decode_filter;
