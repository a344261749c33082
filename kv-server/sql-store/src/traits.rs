//! The traits of a store and of a session's connection to it.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;

use crate::batch::{Read, Rows, Spans};
use crate::error::StoreError;
use crate::extents::PlacedRequest;
use crate::messages::{
    Block, Commit, Committed, DatabaseId, Direction, Event, Found, Grant, Mode, Moment, Name,
    Notification, Page, Range, Scope, Span, Timestamp,
};
use crate::upload::Upload;

/// A boxed future.
pub type Pending<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;
/// The response to a call of a store.
pub type Reply<'a, T> = Pending<'a, Result<T, StoreError>>;

/// Decides by its value whether a scan returns a key. It appends the value to return, which may be shorter.
pub type Filter = Box<dyn Fn(&[u8], &mut Vec<u8>) -> bool + Send + Sync>;

/// Reads the filter of [`Connection::scan`]; `None` if it does not understand it.
pub type DecodeFilter = fn(&[u8]) -> Option<Filter>;

/// A connection in the cluster: the id of its member, and its number there.
pub type ConnectionId = (u64, u64);

/// Responds to [`Store::ask_members`].
pub type Responder = Box<dyn Fn(&[u8]) -> Vec<u8> + Send + Sync>;

/// Which calls of a connection wait until a quorum has confirmed the oracle.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Confirmation {
    /// All of them.
    #[default]
    Each,
    /// The next one. Later locks, numbers and commits belong to the same statement, and need only follow its start.
    /// [`Connection::now`] and advisory locks always wait.
    Once,
    /// Like `Once`, and a commit may take the timestamp of the last grant. Readers of its keys are then more likely to make it retry.
    OnceForNewKeys,
}

/// The databases of a cluster as one member reaches them, and that member's clock and executor.
pub trait Store: Send + Sync {
    /// All databases, sorted by name, as of now. This changes nothing on disk.
    fn databases(&self) -> Reply<'_, Vec<(String, DatabaseId)>>;

    /// False if this member has never stored a database. Then it needs no background task.
    fn may_have_databases(&self) -> bool;

    /// Creates an empty database.
    fn create_database<'a>(&'a self, name: &'a str) -> Reply<'a, DatabaseId>;

    /// Deletes a database with all its keys.
    fn drop_database(&self, database: DatabaseId) -> Reply<'_, ()>;

    /// Renames a database atomically. Fails with `NoDatabase` unless it has the first name, and with `Exists` if another has the second.
    fn rename_database<'a>(
        &'a self,
        database: DatabaseId,
        from: &'a str,
        to: &'a str,
    ) -> Reply<'a, ()>;

    /// The cluster's users, if the store has any.
    fn directory(&self) -> Option<&dyn crate::accounts::Directory>;

    /// The ranges of a database, in key order.
    fn ranges(&self, database: DatabaseId) -> Reply<'_, Vec<Range>>;

    /// Starts a range at a key, unless one starts there.
    fn split(&self, database: DatabaseId, key: Bytes) -> Reply<'_, ()>;

    /// Sets how long old versions of a database stay readable; `None` is the default.
    fn set_history(&self, database: DatabaseId, seconds: Option<u32>) -> Reply<'_, ()>;

    /// Removes a few thousand keys with all their versions, outside any transaction. Nobody may write them, or read them after `floor`.
    /// Reads up to `floor` may fail with `History` from now on. After an error, some of the keys may be gone.
    fn erase(&self, database: DatabaseId, span: Span, floor: Timestamp) -> Reply<'_, ()>;

    /// Whether a disk is full or nearly, so that dropped data should not wait for the history to pass.
    fn is_short_of_space(&self) -> bool;

    /// The bytes of this member's disk that the store does not need itself; `None` if that is unknown.
    fn spare_bytes(&self) -> Option<u64>;

    /// Whether an open snapshot or a backup is known to read a database at or below a timestamp.
    fn is_pinned(&self, database: DatabaseId, at: Timestamp) -> bool;

    /// A connection for a new session. This sends nothing. The session may use it once a database exists.
    fn connect(&self) -> Box<dyn Connection>;

    /// Passes the key of a cancel request to the other members. The result is ready once they have handled the key, or have not
    /// responded in time.
    fn deliver_cancel(&self, key: u64) -> Pending<'_, ()>;

    /// Registers the receiver of the cancel keys that other members forward. It must not block.
    fn on_cancel(&self, receiver: Box<dyn Fn(u64) + Send + Sync>);

    /// Sends a request to the responders of all other members. Returns each member's id, and its response unless it gives none in time.
    fn ask_members(&self, request: Bytes) -> Pending<'_, Vec<(u64, Option<Bytes>)>>;

    /// Registers a responder. A member concatenates the responses of all of them.
    fn respond_with(&self, responder: Responder);

    /// The connections that hold, or are ahead in the queue of, the lock for which one waits.
    fn blockers(&self, waiter: ConnectionId) -> Reply<'_, Vec<ConnectionId>>;

    /// Lets this member apply the filters of scans to the ranges that it leads.
    fn decode_filters_with(&self, decode: DecodeFilter);

    /// Microseconds since 1970.
    fn clock_us(&self) -> i64;

    /// An unpredictable number; a seeded one in tests.
    fn random(&self) -> u64;

    /// Completes after a duration, or earlier if the store stops.
    fn sleep(&self, duration: Duration) -> Pending<'static, ()>;

    /// Runs a background task until it ends or the store stops.
    fn spawn(&self, task: Pending<'static, ()>);
}

/// One session's access to the store, and the owner of its locks. Calls take effect in their order. Dropping the connection releases all
/// its locks, but not before a commit in flight has lost the chance to take effect.
pub trait Connection: Send + Sync {
    /// Allocates a timestamp.
    fn now(&self) -> Reply<'_, Moment>;

    /// Like [`Self::now`], but the oracle may be a deposed one. This is for a statement that reads no stored row.
    fn now_unconfirmed(&self) -> Reply<'_, Moment>;

    /// Applies to the calls from now on.
    fn set_confirmation(&self, confirmation: Confirmation);

    /// Its name in [`Store::blockers`].
    fn id(&self) -> ConnectionId;

    /// Reads keys in their order. It may stop after the first, once the values have `bytes` bytes. Fails with `Invalid` for a
    /// timestamp in the future.
    fn get<'a>(
        &'a self,
        database: DatabaseId,
        keys: &'a [Bytes],
        at: Timestamp,
        bytes: usize,
    ) -> Reply<'a, Vec<Found>>;

    /// The stamp that [`Self::now`] would return, if the store knows it without waiting.
    fn stamp_now(&self) -> Option<Timestamp>;

    /// The newest committed value of a key, if the store can read it without waiting. The read has no timestamp: it sees all commits that
    /// have completed, and no commit waits for it or conflicts with it.
    fn get_now(&self, database: DatabaseId, key: &Bytes) -> Option<Option<Bytes>>;

    /// Reads the first page of a span that is not empty: at most `keys_max` keys, and about 1 MiB. The range's leader may apply the
    /// filter, unless it is empty. The check covers the rejected keys too.
    fn scan(
        &self,
        database: DatabaseId,
        span: Span,
        direction: Direction,
        keys_max: usize,
        at: Timestamp,
        filter: Bytes,
    ) -> Reply<'_, Page>;

    /// Reads the next page of `spans` into `rows`, which is empty. False says that it has done nothing, and that the caller has to use
    /// [`read_singly`](crate::batch::read_singly).
    fn read_spans<'a>(
        &'a self,
        read: Read<'a>,
        spans: &'a mut Spans,
        rows: &'a mut Rows,
    ) -> Reply<'a, bool>;

    /// The keys of the schema in which reads at an earlier and a later timestamp may differ. `None` if the store cannot tell cheaply.
    fn schema_writes(
        &self,
        database: DatabaseId,
        span: Span,
        between: [Timestamp; 2],
    ) -> Pending<'_, Option<Vec<Bytes>>>;

    /// Keeps a timestamp readable beyond the database's history, for a day at most. It replaces the previous pin, and sends nothing.
    fn pin(&self, snapshot: Option<(DatabaseId, Timestamp)>);

    /// Writes atomically and durably, but only while the connection still holds all locks that it was granted: otherwise it fails with
    /// `LocksLost`. It releases no lock. After silence the store resends the same attempt, which takes effect once.
    fn commit(&self, database: DatabaseId, commit: Commit) -> Reply<'_, Committed>;

    /// Starts a commit of any size. This sends nothing.
    fn upload(&self, database: DatabaseId) -> Box<dyn Upload + '_>;

    /// Takes locks. If the request fails, or the caller drops the future, the connection keeps none of the request's locks. Fails with
    /// `LocksLost` if the connection has lost earlier locks of its transaction, until `finish`.
    fn lock(&self, request: Arc<PlacedRequest>) -> Reply<'_, Grant>;

    /// Undoes the newest grant of each lock in a scope. The mark of a transaction scope is ignored.
    fn unlock(&self, locks: Vec<(Name, Mode)>, scope: Scope);

    /// Releases the transaction's locks with this mark or a greater one.
    fn release_since(&self, mark: u32);

    /// Releases all locks of the transaction and publishes its notifications. It completes once the oracle has applied this call and all
    /// earlier ones, or the locks are lost. Dropping the future does not undo it. `None` says that notifications of a commit with an
    /// unknown outcome were dropped, so all listeners receive [`Event::Lost`].
    fn finish(&self, notifications: Option<Vec<Notification>>) -> Pending<'_, ()>;

    /// Takes between one and `count` consecutive numbers, and returns the first with their count; `None` if the counter is empty.
    /// A count of 0 only reads the next number.
    fn next_numbers(&self, counter: Name, count: u32) -> Reply<'_, Option<(i64, u32)>>;

    /// Replaces the numbers of a counter; `None` empties it. The caller holds the sequence's lock.
    fn set_counter(&self, counter: Name, block: Option<Block>) -> Reply<'_, ()>;

    /// Replaces the channels on which the connection listens. It receives the notifications of all transactions that finish afterwards.
    fn listen(&self, database: DatabaseId, channels: Vec<String>) -> Reply<'_, ()>;

    /// The next event. Only the most recent waker is woken.
    fn poll_event(&self, cx: &mut Context<'_>) -> Poll<Event>;
}
