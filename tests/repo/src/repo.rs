//! Checks of the repository itself: `cargo test --workspace --test repo`.
#![expect(clippy::unwrap_used, reason = "a failed expectation is a failed test")]

mod boundaries;
mod circles;
mod generated;
mod limits;
mod lines;
mod links;
mod packages;

use std::path::{Path, PathBuf};

/// The root of the workspace.
fn workspace() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(2)
        .unwrap()
}

/// The Markdown files in a folder of the workspace, which must have some.
fn pages(folder: &str) -> Vec<PathBuf> {
    let files = std::fs::read_dir(workspace().join(folder)).unwrap();
    let mut pages: Vec<PathBuf> = files.map(|entry| entry.unwrap().path()).collect();
    pages.retain(|path| path.extension() == Some("md".as_ref()));
    assert!(!pages.is_empty(), "{folder} has no pages");
    pages
}

#[test]
fn manual_stays_short() {
    let texts = pages("docs/manual")
        .into_iter()
        .map(std::fs::read_to_string);
    let words: usize = texts
        .map(|text| text.unwrap().split_whitespace().count())
        .sum();
    assert!(
        words <= 12_000,
        "{words} words: move details to docs/reference"
    );
}

#[test]
fn architecture_stays_a_map() {
    let text = std::fs::read_to_string(workspace().join("ARCHITECTURE.md")).unwrap();
    let words = text.split_whitespace().count();
    assert!(words <= 1_600, "{words} words: move details to the modules");
}

#[test]
fn each_mutation_still_applies() {
    let mut check = std::process::Command::new(workspace().join("tests/mutations/run"));
    let output = check.arg("--check").output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
}
