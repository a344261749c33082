//! The error about one option of a server.

use std::fmt;

/// An option that the server refuses.
#[derive(Debug)]
pub(crate) enum BadOption {
    /// The value of one option.
    Value {
        name: String,
        /// Where the value came from.
        origin: String,
        problem: String,
        /// Another value of a second option would make it valid.
        is_conflict: bool,
    },
    /// Several options together. The text names them.
    Combination(String),
}

impl BadOption {
    pub(super) fn value(name: &str, origin: impl fmt::Display, problem: impl fmt::Display) -> Self {
        Self::Value {
            name: name.to_owned(),
            origin: origin.to_string(),
            problem: problem.to_string(),
            is_conflict: false,
        }
    }

    /// Marks a value as wrong only because of a second option.
    pub(super) fn in_conflict(mut self) -> Self {
        if let Self::Value { is_conflict, .. } = &mut self {
            *is_conflict = true;
        }
        self
    }

    /// Whether the error remains whatever the other options are.
    pub(super) fn is_independent(&self) -> bool {
        matches!(
            self,
            Self::Value {
                is_conflict: false,
                ..
            }
        )
    }
}

impl fmt::Display for BadOption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Value {
                name,
                origin,
                problem,
                ..
            } => write!(f, "--{name} ({origin}): {problem}"),
            Self::Combination(text) => f.write_str(text),
        }
    }
}

impl From<BadOption> for String {
    fn from(error: BadOption) -> Self {
        error.to_string()
    }
}

impl From<BadOption> for Vec<BadOption> {
    fn from(error: BadOption) -> Self {
        vec![error]
    }
}
