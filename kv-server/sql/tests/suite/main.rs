//! Sessions on a store in memory.

mod concurrency;
mod copy;
mod ddl;
mod harness;
mod manual;
mod protocol;
mod queries;
mod scripts;
