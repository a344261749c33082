//! In-process [`Transactions`] over any [`RangedKeyspaces`], for `flotilla-db` and for front ends that run inside a member.
//!
//! This module reads at a timestamp, enforces the request limits, retries a commit whose outcome is unknown, and maps errors to
//! [`TxnError`]. [`Session`] buffers the writes and tracks the reads.
//!
//! It needs no runtime, clock or random numbers: the caller polls the futures and supplies the request id of each commit. It checks no
//! permissions, so a front end must authorise its users itself.

use std::fmt;
use std::sync::OnceLock;

use flotilla_proto::txn::traits::{self, Committed, Transactions, TxnError, TxnErrorKind};
use flotilla_proto::txn::{Backend, Commit, Session};
use flotilla_proto::v1::{self as pb, operation::Op};
use multiraft::ranged::{Done, Full, Refusal, RequestId, Timestamp};
use prost::Message;

use super::{RangedError, RangedKeyspaces, Transaction, wire};

/// The same limits as for a server's clients, which may use the same keyspace.
const REQUEST_BYTES_MAX: usize = 3 << 19;
const KEY_BYTES_MAX: usize = 4 << 10;
const OPERATIONS_MAX: usize = 10_000;
/// Retries of a commit whose outcome is unknown. Each may wait for two elections.
const RESENDS_MAX: usize = 2;

/// Supplies the [`RangedKeyspaces`] for each request, and chooses the error type.
///
/// Every [`RangedKeyspaces`] is its own source. Implement this trait only for an owner that can shut its node down while transactions
/// are open, or that has an error type of its own.
pub trait RangedSource: Clone + Send + Sync + 'static {
    /// The keyspaces that execute the requests.
    type Keyspaces: RangedKeyspaces;
    /// The error of a failed read or commit.
    type Error: Into<TxnError> + Send;

    /// Returns the keyspaces for one request.
    ///
    /// # Errors
    /// If the source accepts no more requests, for example because it is closed.
    fn ranged_keyspaces(&self) -> Result<Self::Keyspaces, Self::Error>;

    /// Converts the error of a request. `cause` is the original error, if the keyspaces returned one.
    fn convert_error(&self, error: TxnError, cause: Option<RangedError>) -> Self::Error;
}

impl<R: RangedKeyspaces> RangedSource for R {
    type Keyspaces = Self;
    type Error = TxnError;

    fn ranged_keyspaces(&self) -> Result<Self, TxnError> {
        Ok(self.clone())
    }

    fn convert_error(&self, error: TxnError, _: Option<RangedError>) -> TxnError {
        error
    }
}

/// Implements [`Transactions`] for a [`RangedKeyspaces`] or another [`RangedSource`].
#[derive(Clone, Debug)]
pub struct RangedTransactions<S>(S);

impl<S: RangedSource> RangedTransactions<S> {
    /// Runs transactions on the existing keyspaces of `source`.
    pub fn new(source: S) -> Self {
        Self(source)
    }
}

impl<S: RangedSource> Transactions for RangedTransactions<S> {
    type Txn = Session<RangedBackend<S>>;

    async fn begin(&self, keyspace: &str, at: Option<u64>) -> Result<Self::Txn, TxnError> {
        let backend = RangedBackend::begin(self.0.clone(), keyspace, None);
        let backend = backend.await.map_err(Into::into)?;
        Session::begin(backend.timestamp(), at, |at| RangedBackend {
            at: Timestamp(at),
            ..backend
        })
    }
}

/// The [`Backend`] of one transaction: one keyspace, read at one timestamp.
pub struct RangedBackend<S> {
    source: S,
    keyspace: String,
    is_hashed: OnceLock<bool>,
    at: Timestamp,
}

impl<S> fmt::Debug for RangedBackend<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RangedBackend")
            .field("keyspace", &self.keyspace)
            .field("at", &self.at)
            .finish_non_exhaustive()
    }
}

/// The source's error for a failed request, with the kind that decides whether a commit is retried.
struct Failure<E> {
    kind: TxnErrorKind,
    error: E,
}

impl<S: RangedSource> RangedBackend<S> {
    /// Allocates a timestamp, and returns a backend that reads at it. Passing `is_hashed`, if known, saves a later lookup.
    ///
    /// # Errors
    /// If the keyspace does not exist, or no timestamp is available.
    pub async fn begin(
        source: S,
        keyspace: &str,
        is_hashed: Option<bool>,
    ) -> Result<Self, S::Error> {
        let mut backend = Self {
            source,
            keyspace: keyspace.to_owned(),
            is_hashed: is_hashed.map_or_else(OnceLock::new, OnceLock::from),
            at: Timestamp::ZERO,
        };
        let now = backend.execute(&[], Timestamp::ZERO, None).await;
        backend.at = now.map_err(|failure| failure.error)?.0.at;
        Ok(backend)
    }

    /// The timestamp at which it reads.
    pub fn timestamp(&self) -> traits::Timestamp {
        self.at.0
    }

    async fn execute(
        &self,
        operations: &[pb::Operation],
        at: Timestamp,
        id: Option<RequestId>,
    ) -> Result<(Done, Vec<pb::AffectedRange>), Failure<S::Error>> {
        let operations = operations.iter().cloned().map(wire::operation);
        let operations: Result<_, _> = operations.collect();
        let invalid = |text| self.failure(TxnError::new(TxnErrorKind::Invalid, text), None);
        let transaction = Transaction {
            keyspace: self.keyspace.clone(),
            operations: operations.map_err(invalid)?,
            id,
            at,
            may_use_all: true,
        };
        let keyspaces = self.source.ranged_keyspaces().map_err(|error| Failure {
            kind: TxnErrorKind::Other,
            error,
        })?;
        let response = keyspaces.execute(transaction).await;
        response.map_err(|cause| self.refused(cause))
    }

    /// Sends a commit once.
    async fn send(
        &self,
        operations: &[pb::Operation],
        id: RequestId,
    ) -> Result<Committed, Failure<S::Error>> {
        let (done, affected) = self.execute(operations, Timestamp::ZERO, Some(id)).await?;
        if !done.is_committed {
            return Err(self.failure(conflict(), None));
        }
        Ok(Committed {
            timestamp: done.at.0,
            affected,
        })
    }

    fn validate(&self, operations: Vec<Op>) -> Result<Vec<pb::Operation>, S::Error> {
        within_limits(operations).map_err(|error| self.source.convert_error(error, None))
    }

    fn refused(&self, cause: RangedError) -> Failure<S::Error> {
        self.failure(TxnError::from(&cause), Some(cause))
    }

    fn failure(&self, error: TxnError, cause: Option<RangedError>) -> Failure<S::Error> {
        Failure {
            kind: error.kind(),
            error: self.source.convert_error(error, cause),
        }
    }
}

impl<S: RangedSource> Backend for RangedBackend<S> {
    type Error = S::Error;

    async fn read(&self, reads: Vec<Op>) -> Result<Vec<pb::Found>, S::Error> {
        let reads = self.validate(reads)?;
        let response = self.execute(&reads, self.at, None).await;
        let (done, _) = response.map_err(|failure| failure.error)?;
        let found = |outcome| match wire::result(outcome).is {
            Some(pb::result::Is::Found(found)) => found,
            _ => unreachable!("a read says what it found"),
        };
        Ok(done.outcomes.into_iter().map(found).collect())
    }

    async fn is_hashed(&self) -> Result<bool, S::Error> {
        if let Some(known) = self.is_hashed.get() {
            return Ok(*known);
        }
        let keyspaces = self.source.ranged_keyspaces()?;
        let listed = keyspaces.list(&self.keyspace).await;
        let listed = listed.map_err(|cause| self.refused(cause).error)?;
        let is_hashed = || listed.iter().any(|keyspace| keyspace.hashed);
        Ok(*self.is_hashed.get_or_init(is_hashed))
    }
}

impl<S: RangedSource> Commit for RangedBackend<S> {
    async fn commit(
        &self,
        operations: Vec<Op>,
        id: traits::RequestId,
        since: traits::Timestamp,
    ) -> Result<Committed, S::Error> {
        let operations = self.validate(operations)?;
        let id = RequestId {
            id: id.0,
            hash: wire::hash(&operations),
            since: Timestamp(since),
        };
        let unknown = match self.send(&operations, id).await {
            Err(failure) if failure.kind == TxnErrorKind::OutcomeUnknown => failure.error,
            known => return known.map_err(|failure| failure.error),
        };
        for _ in 0..RESENDS_MAX {
            match self.send(&operations, id).await {
                // Any other error applies to this retry only. The first attempt may still commit.
                Err(failure) if failure.kind != TxnErrorKind::Conflict => {}
                known => return known.map_err(|failure| failure.error),
            }
        }
        Err(unknown)
    }
}

fn within_limits(operations: Vec<Op>) -> Result<Vec<pb::Operation>, TxnError> {
    let key_bytes = |op: &Op| match op {
        Op::Get(pb::Get { key })
        | Op::Put(pb::Put { key, .. })
        | Op::Delete(pb::Delete { key }) => key.len(),
        // A scan bound may be two bytes longer than a key: it can be the key's successor, or include its hash.
        Op::Scan(scan) => scan.start.len().max(scan.end.len()).saturating_sub(2),
        _ => 0,
    };
    let longest = operations.iter().map(key_bytes).max().unwrap_or(0);
    let operation = |op| pb::Operation { op: Some(op) };
    let operations: Vec<_> = operations.into_iter().map(operation).collect();
    let bytes = operations.iter().map(Message::encoded_len).sum();
    for (found, most, what) in [
        (longest, KEY_BYTES_MAX, "bytes in a key"),
        (operations.len(), OPERATIONS_MAX, "reads and writes"),
        (bytes, REQUEST_BYTES_MAX, "bytes"),
    ] {
        if found > most {
            let text =
                format!("the transaction has {found} {what}, and a ranged keyspace allows {most}");
            return Err(TxnError::new(TxnErrorKind::TooLarge, text));
        }
    }
    Ok(operations)
}

fn conflict() -> TxnError {
    let text = "data that the transaction read has changed since; retry the transaction";
    TxnError::new(TxnErrorKind::Conflict, text)
}

impl From<&RangedError> for TxnError {
    fn from(error: &RangedError) -> Self {
        let RangedError::Refused(range, refusal) = error else {
            let kind = match error {
                RangedError::NoKeyspace(_) => TxnErrorKind::NoKeyspace,
                RangedError::Damaged(_) => TxnErrorKind::Other,
                RangedError::NotReady(_) | RangedError::Corrupt => TxnErrorKind::Unavailable,
                RangedError::Denied(_) => TxnErrorKind::Denied,
                RangedError::OverQuota => TxnErrorKind::NoSpace,
                _ => TxnErrorKind::Invalid,
            };
            return Self::new(kind, error.to_string());
        };
        let (kind, text) = match refusal {
            Refusal::Conflict(_) => return conflict(),
            Refusal::Unknown => (
                TxnErrorKind::OutcomeUnknown,
                "the write may or may not have been applied; read a key to find out",
            ),
            Refusal::Expired | Refusal::History(_) => (
                TxnErrorKind::History,
                "the transaction is older than the retained history; start a new one",
            ),
            Refusal::Beyond(_) => (
                TxnErrorKind::TooLarge,
                "the response is too large; read fewer keys at a time",
            ),
            Refusal::Full(Full::Queue) => (
                TxnErrorKind::Unavailable,
                "too many writes are pending; nothing was done",
            ),
            Refusal::Full(Full::Disk) => (
                TxnErrorKind::NoSpace,
                "there is no space left; nothing was done. Free disk space, drop a keyspace, or delete in smaller parts",
            ),
            Refusal::NoLeader => (
                TxnErrorKind::Unavailable,
                "no leader responded in time; nothing was done",
            ),
            Refusal::Reused | Refusal::Future => {
                return Self::new(TxnErrorKind::Invalid, error.to_string());
            }
        };
        Self::new(kind, format!("range {range}: {text}"))
    }
}
