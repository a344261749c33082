//! The errors of backups and restores.

use std::{fmt, io};

use flotilla_node::NodeError;
use flotilla_node::backup::CallError;

/// Why a backup or a restore failed.
#[derive(Debug)]
pub enum Error {
    /// An object of the archive is damaged, missing or foreign. The text names it.
    Damaged(String),
    /// The member cannot read its own data, because that is damaged.
    DamagedSource(String),
    /// The cluster cannot serve the request now.
    Unavailable(String),
    /// The request cannot succeed as it is. The text says what to change.
    Refused(String),
    /// The storage or a local disk failed, at the action that the text names.
    Io(String, io::Error),
    /// The data directory cannot be created or started.
    Node(NodeError),
}

/// The result of a backup or a restore.
pub type Result<T> = std::result::Result<T, Error>;

/// None for damage. Any other error passes.
pub(crate) fn unless_damaged<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(Error::Damaged(_)) => Ok(None),
        result => result.map(Some),
    }
}

impl Error {
    /// Whether the storage has refused a write for lack of space.
    pub(crate) fn is_full(&self) -> bool {
        use io::ErrorKind::{QuotaExceeded, StorageFull};
        matches!(self, Self::Io(_, error) if matches!(error.kind(), StorageFull | QuotaExceeded))
    }

    /// For `map_err`. It unwraps an error of this type that has passed through an interface of `io`.
    pub(crate) fn io(doing: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        |error| {
            error
                .downcast()
                .unwrap_or_else(|error| Self::Io(doing.into(), error))
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Damaged(text)
            | Self::DamagedSource(text)
            | Self::Unavailable(text)
            | Self::Refused(text) => f.write_str(text),
            Self::Io(doing, error) => write!(f, "cannot {doing}: {error}"),
            Self::Node(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for Error {}

impl From<CallError> for Error {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Unavailable(text) => Self::Unavailable(text),
            CallError::Damaged(text) => Self::DamagedSource(text),
            CallError::Refused(text) => Self::Refused(text),
        }
    }
}

impl From<NodeError> for Error {
    fn from(error: NodeError) -> Self {
        match error {
            NodeError::Backup(error) => Self::io("write the restored state")(error),
            error => Self::Node(error),
        }
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        Self::other(error)
    }
}
