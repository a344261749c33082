//! Workloads for instruction counts and benchmarks. They link only the keyspace and the crates below it, so that CI can optimise them
//! without the rest of the server.
//!
//! This package is internal to the `flotilla` binary. Other programs use its modules through `flotilla_tests`.

pub mod hot_paths;
pub mod leader;
