//! The error of all SQL layers, with the fields of PostgreSQL's `ErrorResponse`.

use std::fmt;
use std::ops::{Deref, DerefMut};

use crate::code;

/// The result of an SQL operation.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// An error or a notice for the client. It dereferences to its [`Fields`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error(Box<Fields>);

/// What an [`Error`] tells the client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fields {
    /// The SQLSTATE, one of [`code`].
    pub code: &'static str,
    /// The primary message.
    pub message: String,
    /// Further facts, in sentences.
    pub detail: Option<String>,
    /// What the user can do.
    pub hint: Option<String>,
    /// Where the error occurred, such as a line of `COPY`.
    pub context: Option<String>,
    /// A byte offset into the text of the statement.
    pub position: Option<usize>,
    /// The schema of the affected object.
    pub schema: Option<String>,
    /// The affected table.
    pub table: Option<String>,
    /// The affected column.
    pub column: Option<String>,
    /// The violated constraint.
    pub constraint: Option<String>,
    /// The name of PostgreSQL's routine, where drivers depend on it.
    pub routine: Option<&'static str>,
}

impl Error {
    /// Creates an error from an SQLSTATE and a message.
    #[cold]
    pub fn new(code: &'static str, message: impl Into<String>) -> Self {
        Self(Box::new(Fields {
            code,
            message: message.into(),
            ..Fields::default()
        }))
    }

    /// Creates the error 0A000, "`feature` is not supported".
    pub fn unsupported(feature: impl fmt::Display) -> Self {
        Self::new(
            code::FEATURE_NOT_SUPPORTED,
            format!("{feature} is not supported"),
        )
    }

    /// Creates the error XX001 for stored bytes that cannot be decoded.
    pub fn corrupt(message: impl Into<String>) -> Self {
        Self::new(code::DATA_CORRUPTED, message)
    }

    /// Creates the error XX000 for a broken invariant.
    pub fn internal(message: impl Into<String>) -> Self {
        Self::new(code::INTERNAL_ERROR, message)
    }

    /// Creates the error 22P02 for text that is no value of a type.
    pub(crate) fn invalid_text(type_name: &str, text: &str) -> Self {
        let message = format!("invalid input syntax for type {type_name}: \"{text}\"");
        Self::new(code::INVALID_TEXT_REPRESENTATION, message)
    }

    /// Sets the detail.
    pub fn detail(mut self, detail: impl Into<String>) -> Self {
        self.0.detail = Some(detail.into());
        self
    }

    /// Sets the hint.
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.0.hint = Some(hint.into());
        self
    }

    /// Sets the position, unless the error already has one.
    pub fn at(mut self, offset: usize) -> Self {
        self.0.position.get_or_insert(offset);
        self
    }

    /// Removes the position, if it refers to a text that the client did not send.
    pub fn without_position(mut self) -> Self {
        self.0.position = None;
        self
    }

    /// Sets the context.
    pub fn context(mut self, context: impl Into<String>) -> Self {
        self.0.context = Some(context.into());
        self
    }

    /// Sets the schema.
    pub fn schema(mut self, schema: impl Into<String>) -> Self {
        self.0.schema = Some(schema.into());
        self
    }

    /// Sets the table.
    pub fn table(mut self, table: impl Into<String>) -> Self {
        self.0.table = Some(table.into());
        self
    }

    /// Sets the column.
    pub fn column(mut self, column: impl Into<String>) -> Self {
        self.0.column = Some(column.into());
        self
    }

    /// Sets the constraint.
    pub fn constraint(mut self, constraint: impl Into<String>) -> Self {
        self.0.constraint = Some(constraint.into());
        self
    }

    /// Sets the routine.
    pub fn routine(mut self, routine: &'static str) -> Self {
        self.0.routine = Some(routine);
        self
    }
}

impl Deref for Error {
    type Target = Fields;

    fn deref(&self) -> &Fields {
        &self.0
    }
}

impl DerefMut for Error {
    fn deref_mut(&mut self) -> &mut Fields {
        &mut self.0
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (SQLSTATE {})", self.0.message, self.0.code)
    }
}

impl std::error::Error for Error {}
