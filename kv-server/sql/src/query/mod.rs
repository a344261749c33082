//! Queries: the binder, the planner and the executor.
//!
//! The [`Binder`] resolves the names and types of a syntax tree, and builds a `logical` plan. The `planner` applies each `rewrite` to it,
//! and chooses indexes and joins by what it can `estimate`. The result is a physical [`Plan`], which a [`Cursor`] runs. A plan serves all
//! values of its parameters for which its [`Premises`] hold.
//!
//! Each column of the tables of one `SELECT` has a *slot*, so the planner can reorder joins without changing expressions.

mod bind;
mod describe;
mod estimate;
mod exec;
pub(crate) mod explain;
mod logical;
mod plan;
mod planner;
mod rewrite;
pub(crate) mod stored;

pub(crate) use bind::{Binder, Point, Scope, TargetRows, Typed, load_samples};

pub(crate) use describe::bind_body;
pub(crate) use estimate::Premises;
pub(crate) use exec::{Cursor, check_parts, provide_rows, replace_part};
pub(crate) use plan::{Expr, Op, PathStep, Plan, StateUse, TypeOp, key_family};

pub(crate) use exec::decode_filter;
