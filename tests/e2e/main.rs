//! Tests that run the `flotilla` binary as real processes: `cargo test --workspace --test e2e`.
//!
//! They are one program, because linking one per file takes longer than running them. `tools/Cargo.toml` declares it, because Cargo gives
//! the path of a binary only to tests of the same package.

mod abuse;
mod auth;
mod bench;
mod certificates;
mod cli;
mod cluster;
mod consul;
mod demo;
mod differential;
mod drop_in;
mod embedded;
mod full_disk;
mod gateway;
mod health;
mod history;
mod incomplete;
mod inspection;
mod joining;
mod keys;
mod keyspaces;
mod kill_9;
mod lists;
mod logging;
mod maintenance;
mod manual;
mod memory;
mod metrics_page;
mod ranged;
mod recipes;
mod releases;
mod server;
mod sql;
mod text;
mod tls;
mod traps;

use std::sync::LazyLock;

/// The binary under test: the one that `FLOTILLA` names, or else that of this build.
fn binary() -> &'static str {
    static PATH: LazyLock<String> = LazyLock::new(|| match std::env::var("FLOTILLA") {
        Ok(path) if !path.is_empty() => {
            assert!(path.starts_with('/'), "FLOTILLA must be an absolute path");
            path
        }
        _ => env!("CARGO_BIN_EXE_flotilla").to_owned(),
    });
    &PATH
}

/// The seed of a randomised test without a variable of its own: `FLOTILLA_SEED`, or 1. A failing test shows it.
fn seed() -> u64 {
    let seed = flotilla_effort::number("FLOTILLA_SEED").unwrap_or(1);
    eprintln!("reproduce with FLOTILLA_SEED={seed}");
    seed
}
