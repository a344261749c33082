//! The version of this program.

/// As the package has it.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");
