//! The version of this program.

/// As the package has it.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The warning of a development build; none in a release build.
pub const UNOPTIMISED: Option<&str> = match cfg!(debug_assertions) {
    true => Some(
        "this development build is unoptimised and many times slower than a release build; for real use, run `cargo install --locked --path tools`",
    ),
    false => None,
};
