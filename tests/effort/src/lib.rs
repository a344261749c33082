//! How much work the tests do, which seed they use, and whether they may skip. Not part of the product.
//!
//! | variable | meaning |
//! |---|---|
//! | `FLOTILLA_EFFORT` | `quick` (the default), `ci` or `long`: the test tier |
//! | `FLOTILLA_SEED` | run only this seed |
//! | `FLOTILLA_NO_SKIP` | if `1`, a test that lacks a tool or a permission fails |
//!
//! Every loop over seeds, crash points or bits gets its count from [`pick`]. Budgets are counts, never seconds, so a slow machine runs
//! the same cases as a fast one.

use std::env;
use std::fmt::Display;
use std::io::Write;

/// The test tier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effort {
    /// `cargo test --workspace`, without optimisation.
    Quick,
    /// `.ci/long optimised`, and parts of `.ci/run`.
    Ci,
    /// `.ci/long`.
    Long,
}

/// The tier that `FLOTILLA_EFFORT` selects.
///
/// # Panics
/// If the variable names no tier.
#[must_use]
pub fn effort() -> Effort {
    match env::var("FLOTILLA_EFFORT").as_deref() {
        Ok("quick") | Err(env::VarError::NotPresent) => Effort::Quick,
        Ok("ci") => Effort::Ci,
        Ok("long") => Effort::Long,
        other => panic!("FLOTILLA_EFFORT must be quick, ci or long, not {other:?}"),
    }
}

/// The value for the selected tier.
#[must_use]
pub fn pick<T>(quick: T, ci: T, long: T) -> T {
    match effort() {
        Effort::Quick => quick,
        Effort::Ci => ci,
        Effort::Long => long,
    }
}

/// The number in an environment variable, if it is set.
///
/// # Panics
/// If it is set to something else.
#[must_use]
pub fn number(name: &str) -> Option<u64> {
    let text = env::var_os(name)?;
    let number = text.to_str().and_then(|text| text.parse().ok());
    Some(number.unwrap_or_else(|| panic!("{name} must be a number, not {text:?}")))
}

/// The only seed to run: that of the test's own variable `alias`, or else `FLOTILLA_SEED`.
#[must_use]
pub fn seed(alias: &str) -> Option<u64> {
    number(alias).or_else(|| number("FLOTILLA_SEED"))
}

/// Reports that the current test cannot run on this machine. The caller then returns.
///
/// # Panics
/// With `FLOTILLA_NO_SKIP=1`, which CI sets.
#[track_caller]
pub fn skip(reason: impl Display) {
    assert!(
        number("FLOTILLA_NO_SKIP") != Some(1),
        "this test cannot run, and FLOTILLA_NO_SKIP forbids skipping it: {reason}"
    );
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("a test");
    // The test runner would hide the output of `eprintln!` for a test that passes.
    let _ = writeln!(std::io::stderr(), "skipped: {test}: {reason}");
}
