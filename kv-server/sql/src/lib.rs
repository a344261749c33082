//! The schema and the transactions of PostgreSQL-compatible SQL, over a [`flotilla_sql_store::Store`].
//!
//! The crate has no planner, executor or sessions yet, so it runs no statement and exports nothing.

#![allow(
    dead_code,
    unused_imports,
    unreachable_pub,
    reason = "no statement uses these modules yet"
)]

mod schema;
mod txn;
