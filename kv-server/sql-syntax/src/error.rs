//! Why a text was refused.

use std::fmt;

/// An error in the text of a statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyntaxError {
    /// The SQLSTATE: mostly 42601, 0A000 for valid SQL that Flotilla lacks, 54001 for deep nesting.
    pub code: &'static str,
    /// The message, in PostgreSQL's words where it has any.
    pub message: String,
    /// The place in the text, in bytes.
    pub offset: usize,
}

impl fmt::Display for SyntaxError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for SyntaxError {}

/// The error is boxed to keep the parser's stack frames small.
pub(crate) type Result<T> = std::result::Result<T, Box<SyntaxError>>;

pub(crate) const SYNTAX_ERROR: &str = "42601";
pub(crate) const FEATURE_NOT_SUPPORTED: &str = "0A000";

pub(crate) fn fail<T>(code: &'static str, message: &str, offset: usize) -> Result<T> {
    Err(Box::new(SyntaxError {
        code,
        message: message.to_owned(),
        offset,
    }))
}
