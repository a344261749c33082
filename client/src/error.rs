//! One error type, with a kind to act on and a text for people.

use std::error::Error as StdError;
use std::fmt;

use tonic::{Code, ConnectError, Status};

use crate::pb::ExecuteRequest;

/// The result of all calls of this library.
pub type Result<T> = std::result::Result<T, Error>;

/// The kind of an [`Error`]. No key was written, unless it is `OutcomeUnknown` or `Expired`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// Another transaction changed something that this one read.
    Conflict,
    /// The request may have taken effect, or still do: see [`Error::unsettled`].
    OutcomeUnknown,
    /// The request is so old that its outcome is not kept: look at the data.
    Expired,
    /// The moment that was asked for is not kept any more.
    History,
    /// No member answered in time, a range has no leader, or the members are busy.
    Unavailable,
    /// A disk is full.
    NoSpace,
    /// No ranged keyspace has that name.
    NoKeyspace,
    /// A keyspace with other settings has that name.
    Exists,
    /// The token is missing or has ended, or its user may not do that.
    Denied,
    /// The request or its answer is beyond a limit, which the text names.
    TooLarge,
    /// The call cannot be right as it is: the text says what to change.
    Invalid,
    /// A keyspace cannot be created yet, or a change of ranges is not finished: the text says what is missing.
    NotReady,
    /// The version of a member cannot do it.
    Unsupported,
    /// An error of the program's own, or of its operating system.
    Other,
}

/// The reason why a call failed.
pub struct Error {
    kind: ErrorKind,
    message: String,
    source: Option<Box<dyn StdError + Send + Sync>>,
    unsettled: Option<Box<ExecuteRequest>>,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            source: None,
            unsettled: None,
        }
    }

    /// An error of the program's own, to end a transaction with. `source()` gives it back.
    #[must_use]
    pub fn other(source: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        let source = source.into();
        let error = Self::new(ErrorKind::Other, source.to_string());
        Self {
            source: Some(source),
            ..error
        }
    }

    /// Its kind.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// True only where nothing was done and the same transaction may work later.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        matches!(
            self.kind,
            ErrorKind::Conflict | ErrorKind::Unavailable | ErrorKind::NoSpace
        )
    }

    /// The transaction whose outcome is not known, for [`Client::resend`](crate::Client::resend).
    #[must_use]
    pub fn unsettled(&self) -> Option<&ExecuteRequest> {
        self.unsettled.as_deref()
    }

    pub(crate) fn about(mut self, request: ExecuteRequest) -> Self {
        self.unsettled = (self.kind == ErrorKind::OutcomeUnknown).then(|| Box::new(request));
        self
    }

    /// The same error of a request that only reads, and so has no outcome to be unsure of.
    pub(crate) fn of_read(mut self) -> Self {
        if self.kind == ErrorKind::OutcomeUnknown {
            self.kind = ErrorKind::Unavailable;
        }
        self
    }

    /// The same error after a copy that may have taken effect. Most refusals speak of their own copy only.
    pub(crate) fn after_silence(mut self) -> Self {
        if !matches!(self.kind, ErrorKind::Conflict | ErrorKind::Expired) {
            let last = self.message.trim_end_matches("; nothing was done");
            self.message = format!(
                "the request may or may not have been applied; the last attempt ended with: {last}"
            );
            self.kind = ErrorKind::OutcomeUnknown;
        }
        self
    }

    /// The error of one copy of a request. An answer that this version does not know leaves the outcome open.
    pub(crate) fn of_status(status: Status) -> Self {
        let causes = || std::iter::successors(status.source(), |&cause| cause.source());
        let reason = status.metadata().get("flotilla-reason");
        let reason = reason.and_then(|reason| reason.to_str().ok());
        let kind = match (reason.unwrap_or_default(), status.code()) {
            ("CONFLICT", _) => ErrorKind::Conflict,
            ("EXPIRED", _) => ErrorKind::Expired,
            ("HISTORY", _) => ErrorKind::History,
            ("NO_LEADER" | "BUSY", _) => ErrorKind::Unavailable,
            ("NO_SPACE", _) => ErrorKind::NoSpace,
            ("NO_KEYSPACE", _) => ErrorKind::NoKeyspace,
            ("EXISTS", _) => ErrorKind::Exists,
            ("LIMIT", _) => ErrorKind::TooLarge,
            // gRPC's own refusal. Its code alone may also stand for a connection that was closed half way.
            ("", Code::ResourceExhausted) if status.message().contains("larger than max") => {
                ErrorKind::TooLarge
            }
            ("NOT_READY", _) => ErrorKind::NotReady,
            (_, Code::Unimplemented) => ErrorKind::Unsupported,
            (_, Code::Unauthenticated | Code::PermissionDenied) => ErrorKind::Denied,
            (_, Code::InvalidArgument) => ErrorKind::Invalid,
            _ if causes().any(|cause| cause.is::<ConnectError>()) => ErrorKind::Unavailable,
            _ => ErrorKind::OutcomeUnknown,
        };
        let message = match causes().last() {
            Some(cause) => format!("{}: {cause}", status.message()),
            None => status.message().to_owned(),
        };
        Self {
            source: Some(Box::new(status)),
            ..Self::new(kind, message)
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.kind, self.message)
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.source.as_ref().map(|source| source.as_ref() as _)
    }
}
