//! Checks of the repository itself: `cargo test --workspace --test repo`.
#![expect(clippy::unwrap_used, reason = "a failed expectation is a failed test")]

mod circles;
mod generated;
mod links;
mod packages;

use std::path::Path;

/// The root of the workspace.
fn workspace() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(2)
        .unwrap()
}
