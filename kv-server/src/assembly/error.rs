//! The errors of a server's start.

use std::error::Error;
use std::fmt;
use std::io;

use flotilla_node::NodeError;

/// The step of a start that opens the listeners of clients.
pub(super) const UNSERVED: &str = "starting the server threads";

/// Why a server does not start.
#[derive(Debug)]
#[non_exhaustive]
pub enum StartError {
    /// The node does not.
    Node(NodeError),
    /// Something else failed.
    Failed {
        /// The step that failed.
        doing: &'static str,
        /// The cause.
        cause: String,
    },
    /// The node did not end well either, which often names the cause.
    Stopping {
        /// Why the start ended.
        first: Box<StartError>,
        /// The error at the end of the node.
        next: NodeError,
    },
}

impl StartError {
    pub(super) fn io(doing: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |error| Self::Failed {
            doing,
            cause: error.to_string(),
        }
    }
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(error) => error.fmt(f),
            Self::Failed { doing, cause } => write!(f, "{doing}: {cause}"),
            Self::Stopping { first, next } => write!(f, "{first}; while stopping: {next}"),
        }
    }
}

impl Error for StartError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Node(error) => error.source(),
            Self::Failed { .. } => None,
            Self::Stopping { first, .. } => Some(first.as_ref()),
        }
    }
}

impl From<NodeError> for StartError {
    fn from(error: NodeError) -> Self {
        Self::Node(error)
    }
}
