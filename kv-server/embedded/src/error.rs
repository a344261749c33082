//! One error type, with a kind to act on and a text for people.

use std::error::Error as StdError;
use std::fmt;

use flotilla_keyspace::Error as Refusal;
use flotilla_keyspace::mvcc::COMPACT_ADVICE;
use flotilla_local::error::NodeError;
use flotilla_local::files::identity::IdentityError;
use flotilla_machine::HostError;

/// The result of all calls of this library.
pub type Result<T> = std::result::Result<T, Error>;

/// The kind of an [`Error`], to act on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// Another process, or another handle of this one, has the directory open.
    InUse,
    /// There is no database, and none was to be created; or the map of a handle was dropped.
    Missing,
    /// The call cannot be right as it is: the text says what to change.
    Invalid,
    /// Files are missing or not as they were written. Nothing was changed.
    Damaged,
    /// The disk, or the quota, is full. Reads go on, and so do writes once there is space.
    NoSpace,
    /// More bytes than one write may have.
    TooLarge,
    /// Too many writes wait already.
    Busy,
    /// Something that the transaction read was changed by another one.
    Conflict,
    /// The history of that revision was removed.
    Compacted,
    /// There is no such lease, or not any more.
    LeaseGone,
    /// No member leads at the moment.
    NoLeader,
    /// The write may have happened or not.
    OutcomeUnknown,
    /// The database stopped after an error; the text names the first one. It may be opened again.
    Failed,
    /// The database was closed.
    Closed,
    /// An error of the program's own, from within a transaction.
    Other,
    /// The database was opened with [`Options::read_only`](crate::Options::read_only), and the call would change it.
    ReadOnly,
}

struct Inner {
    kind: ErrorKind,
    message: String,
    source: Option<Box<dyn StdError + Send + Sync>>,
    /// The call did a part of its work.
    is_partial: bool,
}

/// Why a call did not do what was asked.
pub struct Error(Box<Inner>);

impl Error {
    pub(crate) fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self(Box::new(Inner {
            kind,
            message: message.into(),
            source: None,
            is_partial: false,
        }))
    }

    /// An error of the program's own, to end a transaction with.
    ///
    /// ```
    /// let error = flotilla::Error::other("there is no money left");
    /// assert_eq!(error.kind(), flotilla::ErrorKind::Other);
    /// assert_eq!(error.to_string(), "there is no money left");
    /// ```
    #[must_use]
    pub fn other(source: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        let source = source.into();
        Self(Box::new(Inner {
            kind: ErrorKind::Other,
            message: source.to_string(),
            source: Some(source),
            is_partial: false,
        }))
    }

    pub(crate) fn caused(kind: ErrorKind, source: impl StdError + Send + Sync + 'static) -> Self {
        Self(Box::new(Inner {
            kind,
            message: source.to_string(),
            source: Some(Box::new(source)),
            is_partial: false,
        }))
    }

    /// Adds what the call had done before it failed.
    pub(crate) fn after(mut self, done: &str) -> Self {
        self.0.message = format!("{}; {done}", self.0.message);
        self.0.is_partial = true;
        self
    }

    /// Replaces the text of a lower layer by one with the library's remedies.
    pub(crate) fn saying(mut self, text: &str) -> Self {
        self.0.message = text.into();
        self
    }

    /// Whether the state machine refused the command because of another member's exclusive transaction.
    pub(crate) fn is_locked(&self) -> bool {
        let refusal = self.source().and_then(|cause| cause.downcast_ref());
        refusal == Some(&Refusal::Locked)
    }

    /// The same error without its source, for one that is reported more than once.
    pub(crate) fn copy(&self) -> Self {
        Self::new(self.kind(), &self.0.message)
    }

    /// Its kind.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// True only where nothing was done and the same call may work later.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        use ErrorKind::{Busy, Conflict, InUse, NoLeader, NoSpace};
        !self.0.is_partial && matches!(self.kind(), Busy | Conflict | InUse | NoLeader | NoSpace)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.message)
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.0.kind, self.0.message)
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.0.source.as_ref().map(|source| source.as_ref() as _)
    }
}

const NO_SPACE: &str = "there is no space left for the data: the disk is full, or `Options::quota` is reached; free disk space, or delete \
    keys and call `Db::compact`, then try again";

/// For programs whose storage layer returns `io::Result`. The error stays available as the inner one.
impl From<Error> for std::io::Error {
    fn from(error: Error) -> Self {
        match error.kind() {
            ErrorKind::NoSpace => Self::new(std::io::ErrorKind::StorageFull, error),
            _ => Self::other(error),
        }
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        let kind = match &refusal {
            Refusal::Group(error) => return error.clone().into(),
            Refusal::TooLarge => ErrorKind::TooLarge,
            Refusal::Compacted => {
                let text = format!("{refusal}; `Options::history` sets how much history is kept");
                return Self::caused(ErrorKind::Compacted, refusal).saying(&text);
            }
            Refusal::NoSpace => return Self::caused(ErrorKind::NoSpace, refusal).saying(NO_SPACE),
            // The last two: users or roles were changed while the write was under way.
            Refusal::TooManyRequests | Refusal::AuthOldRevision | Refusal::UserEmpty => {
                ErrorKind::Busy
            }
            Refusal::Locked => ErrorKind::Busy,
            Refusal::Conflict => ErrorKind::Conflict,
            Refusal::LeaseNotFound => ErrorKind::LeaseGone,
            Refusal::Corrupt | Refusal::Damaged(_) => ErrorKind::Damaged,
            Refusal::Full(text) => {
                let text =
                    text.replace(COMPACT_ADVICE, &format!("{COMPACT_ADVICE} (`Db::compact`)"));
                return Self::caused(ErrorKind::NoSpace, refusal).saying(&text);
            }
            Refusal::Internal(_) => ErrorKind::Failed,
            _ => ErrorKind::Invalid,
        };
        Self::caused(kind, refusal)
    }
}

impl From<HostError> for Error {
    fn from(error: HostError) -> Self {
        let kind = match &error {
            HostError::Busy => ErrorKind::Busy,
            HostError::NoSpace => return Self::caused(ErrorKind::NoSpace, error).saying(NO_SPACE),
            HostError::NeedsSpace(_) => ErrorKind::NoSpace,
            HostError::Damaged(_) => ErrorKind::Damaged,
            HostError::NotLeader(_) | HostError::Timeout | HostError::LeaderChanged => {
                ErrorKind::NoLeader
            }
            HostError::OutcomeUnknown => ErrorKind::OutcomeUnknown,
            HostError::Change(_) => ErrorKind::Invalid,
            _ => ErrorKind::Failed,
        };
        Self::caused(kind, error)
    }
}

impl From<NodeError> for Error {
    fn from(error: NodeError) -> Self {
        let kind = match &error {
            NodeError::InUse(dir) => {
                let text = format!(
                    "{} is already open in another process or through another handle; close that first, or wait for it with \
                     `Options::wait_for_lock`",
                    dir.display()
                );
                return Self::new(ErrorKind::InUse, text);
            }
            NodeError::NotAlone { dir } => {
                let text = format!(
                    "{} belongs to a member of a multi-node cluster and cannot run without its peers: open it with `Options::listen` \
                     (feature `cluster`), or start it as a server",
                    dir.display()
                );
                return Self::new(ErrorKind::Invalid, text);
            }
            NodeError::Log(error) if error.kind() == raft_log::ErrorKind::Full => {
                ErrorKind::NoSpace
            }
            NodeError::Io { source, .. }
            | NodeError::Identity(IdentityError::Io { source, .. }) => match source.kind() {
                std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded => {
                    ErrorKind::NoSpace
                }
                _ => ErrorKind::Failed,
            },
            // A migration of the engine needs free space.
            NodeError::Engine(error)
                if error
                    .source
                    .downcast_ref()
                    .is_some_and(raft_log::vfs::is_out_of_space) =>
            {
                ErrorKind::NoSpace
            }
            error if error.is_damage() => ErrorKind::Damaged,
            NodeError::Initial(_) | NodeError::Config(_) | NodeError::NeedsNode { .. } => {
                ErrorKind::Invalid
            }
            NodeError::NoAnswer(_) => ErrorKind::NoLeader,
            _ => ErrorKind::Failed,
        };
        Self::caused(kind, error)
    }
}

impl From<IdentityError> for Error {
    fn from(error: IdentityError) -> Self {
        NodeError::from(error).into()
    }
}
