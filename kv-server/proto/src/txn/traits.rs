//! Transactions for a layer above, such as SQL, that runs alike on a client of a cluster and inside a member.
//!
//! `flotilla_client::Client` implements [`Transactions`] over the network. `flotilla_keyspace::ranged::RangedTransactions` implements it
//! inside a member, and `flotilla::Db` delegates to that. The futures of these two need no runtime.
//!
//! A commit is one request: at most 1.5 MiB and 10,000 operations, one for each key written, each key read, and each page scanned.

use std::fmt;

use bytes::Bytes;

use super::affected::AffectedRange;

/// A place in the order of all transactions.
pub type Timestamp = u64;

/// The ranged keyspaces of a cluster.
pub trait Transactions: Clone + Send + Sync + 'static {
    /// One of its transactions.
    type Txn: Transaction;

    /// Begins a transaction that reads the present, or the state just before the timestamp of an earlier answer.
    fn begin(
        &self,
        keyspace: &str,
        at: Option<Timestamp>,
    ) -> impl Future<Output = Result<Self::Txn, TxnError>> + Send;
}

/// A transaction. It sees one moment of its keyspace, and its own writes. It can go on after a read that failed, and writes nothing when it is
/// dropped.
pub trait Transaction: Send {
    /// The moment that it reads.
    fn timestamp(&self) -> Timestamp;

    /// The values of keys, in their order. Keys that do not fit one request, or one answer, take several.
    fn get(
        &mut self,
        keys: &[Bytes],
    ) -> impl Future<Output = Result<Vec<Option<Bytes>>, TxnError>> + Send;

    /// The first page of a span; [`Span::after`] gives the span of the next one. The transaction depends on the span as far as the page
    /// covers it, absent keys included.
    fn scan(
        &mut self,
        span: Span,
        page: PageLimit,
    ) -> impl Future<Output = Result<Page, TxnError>> + Send;

    /// Writes a key.
    fn put(&mut self, key: Bytes, value: Bytes);

    /// Deletes a key; one that does not exist is fine.
    fn delete(&mut self, key: Bytes);

    /// Marks the writes so far.
    fn savepoint(&mut self) -> Savepoint;

    /// Undoes the writes since a savepoint, which stays; later savepoints end. The transaction still depends on all that it read.
    ///
    /// # Errors
    /// [`TxnErrorKind::Invalid`] for a savepoint that has ended, or is another transaction's.
    fn roll_back_to(&mut self, to: Savepoint) -> Result<(), TxnError>;

    /// For `SELECT FOR UPDATE`: the transaction depends on these keys as if it had read them. Keeping other writers waiting would only save
    /// conflicts. Ranged keyspaces have no call for it, so nobody waits.
    fn hold(&mut self, keys: &[Bytes]) -> impl Future<Output = Result<(), TxnError>> + Send {
        async { self.get(keys).await.map(drop) }
    }

    /// Writes all of it, unless something that it read has changed. A transaction that wrote nothing always commits, at its moment. After
    /// silence the commit is sent again under its id, and takes effect once.
    fn commit(self, id: RequestId) -> impl Future<Output = Result<Committed, TxnError>> + Send;
}

/// A part of an interval.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// Keys with their values. There may be fewer than the limit, or none, although more follow.
    pub pairs: Vec<(Bytes, Bytes)>,
    /// The start of the next page, or its end in a backward scan; `None` after the last page. In a hashed keyspace it is not a key.
    pub next: Option<Bytes>,
}

/// A state of a transaction's writes, to go back to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Savepoint(pub(super) u64);

/// The name of one commit: 16 random bytes. A transaction that runs again after a conflict needs a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RequestId(pub [u8; 16]);

/// A transaction that has taken effect.
#[derive(Clone, Debug, PartialEq)]
pub struct Committed {
    /// Its place in the order of all transactions.
    pub timestamp: Timestamp,
    /// The ranges that had a part in its commit; none if it wrote nothing.
    pub affected: Vec<AffectedRange>,
}

/// The order of a scan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Direction {
    /// From the smallest key on.
    #[default]
    Forward,
    /// From the greatest key on. Members scan forwards only, so the first page costs a read of the whole span: keep it narrow. Later pages
    /// read at most 256 keys each.
    Backward,
}

/// An interval of keys, and the order in which it is read. The default is all keys, forwards: the only span of a hashed keyspace, beside
/// those of its later pages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Span {
    /// Its smallest key; empty for the beginning.
    pub start: Bytes,
    /// The first key behind it, if it has an end.
    pub end: Option<Bytes>,
    /// The order.
    pub direction: Direction,
}

impl Span {
    /// The rest of it after a page, or `None` after the last one.
    #[must_use]
    pub fn after(mut self, page: &Page) -> Option<Self> {
        let next = page.next.clone()?;
        match self.direction {
            Direction::Forward => self.start = next,
            Direction::Backward => self.end = Some(next),
        }
        Some(self)
    }
}

/// The most keys of a page; 0 is no limit. A page also ends after about 1 MiB.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PageLimit(pub u32);

/// The kind of a [`TxnError`]. No key was written, unless it is `OutcomeUnknown`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum TxnErrorKind {
    /// Another transaction changed something that this one read.
    Conflict,
    /// No member answered in time, a range has no leader, or the members are busy.
    Unavailable,
    /// The commit may have taken effect, or still do: SQLSTATE 40003. Look at the data.
    OutcomeUnknown,
    /// The moment of the transaction is not kept any more.
    History,
    /// A disk is full.
    NoSpace,
    /// No ranged keyspace has that name.
    NoKeyspace,
    /// The user may not do that.
    Denied,
    /// A key or the commit is beyond a limit, which the text names.
    TooLarge,
    /// The call cannot be right as it is: the text says what to change.
    Invalid,
    /// Anything else, such as a database that was closed.
    Other,
}

/// The reason why a call of a transaction failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxnError {
    kind: TxnErrorKind,
    message: String,
}

impl TxnError {
    /// An error with a text for people.
    pub fn new(kind: TxnErrorKind, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { kind, message }
    }

    /// Its kind.
    #[must_use]
    pub fn kind(&self) -> TxnErrorKind {
        self.kind
    }

    /// True where nothing was done and a new transaction may work: SQLSTATE 40001.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        matches!(
            self.kind,
            TxnErrorKind::Conflict | TxnErrorKind::Unavailable
        )
    }
}

impl fmt::Display for TxnError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for TxnError {}
