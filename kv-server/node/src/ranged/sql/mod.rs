//! The store of SQL sessions: each database is a ranged keyspace, and the locks are at the timestamp oracle.
//!
//! Reads and commits run on the task of their session. On the member that leads the range, a short read changes no thread.

mod accounts;
mod batches;
mod data;
mod databases;
mod errors;
mod last_grant;
mod stalls;
mod upload;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use multiraft::ranged as protocol;
use raft_log::sort::ColdSort;

use super::history::pins::Pin;
use super::locks::{self, LockSession};
use super::placement::split;
use super::routing::Fence;
use super::{Ranges, Shared, history};
use data::Data;
use errors::{no_database, of_error};
use flotilla_keyspace::mvcc::range::MAP_GROUP;
use flotilla_keyspace::ranged::RangedKeyspaces as _;
use flotilla_proto::v1::ConfigureRequest;
use flotilla_sql_store::batch::{Read, Rows, Spans};
use flotilla_sql_store::extents::PlacedRequest;
use flotilla_sql_store::upload::Upload;
use flotilla_sql_store::{
    Block, Commit, Committed, Confirmation, Connection, ConnectionId, DatabaseId, DecodeFilter,
    Direction, Event, Found, Grant, Mode, Moment, Name, Notification, Page, Pending, Range, Reply,
    Responder, Scope, Span, Store, StoreError, StoreErrorKind as Kind, Timestamp,
};
use last_grant::LastGrant;

/// The runtime keeps a timer until it is due, even if nobody waits any more. So a long sleep is a series of short ones.
const TIMER_MAX: Duration = Duration::from_secs(1);

impl Ranges {
    /// The SQL databases, as this member reaches them. This starts nothing and writes nothing.
    #[must_use]
    pub fn sql_store(&self) -> Arc<dyn Store> {
        Arc::new(RangedStore(Arc::new(Data::new(self.clone()))))
    }
}

struct RangedStore(Arc<Data>);

impl RangedStore {
    fn shared(&self) -> &Arc<Shared> {
        &self.0.ranges.shared
    }

    /// The name of a database's keyspace, if this member may change it.
    async fn keyspace_to_change(&self, database: DatabaseId) -> Result<String, StoreError> {
        self.shared().check_usable(true).map_err(of_error)?;
        let map = self.0.map_with(database).await?;
        let name = map.name_of(database.0).ok_or_else(no_database)?;
        Ok(name.to_owned())
    }
}

impl Store for RangedStore {
    fn databases(&self) -> Reply<'_, Vec<(String, DatabaseId)>> {
        Box::pin(async {
            self.shared().check_usable(false).map_err(of_error)?;
            let map = self.shared().fresh().await.map_err(of_error)?;
            let all = map.databases();
            let all =
                all.map(|(name, _, row)| (name.to_owned(), DatabaseId(row.keyspace.creation)));
            let mut all: Vec<_> = all.collect();
            all.cold_sort();
            Ok(all)
        })
    }

    fn may_have_databases(&self) -> bool {
        self.shared().held(MAP_GROUP).is_some()
    }

    fn create_database<'a>(&'a self, name: &'a str) -> Reply<'a, DatabaseId> {
        Box::pin(async move {
            let creation = self.0.ranges.add_database(name).await.map_err(of_error)?;
            let exists =
                || StoreError::new(Kind::Exists, format!("database {name:?} already exists"));
            creation.map(DatabaseId).ok_or_else(exists)
        })
    }

    fn drop_database(&self, database: DatabaseId) -> Reply<'_, ()> {
        Box::pin(async move {
            let name = self.keyspace_to_change(database).await?;
            let removed = self
                .0
                .ranges
                .placement
                .remove_keyspace(&name, Some(database.0));
            removed.await.map_err(of_error)
        })
    }

    fn directory(&self) -> Option<&dyn flotilla_sql_store::accounts::Directory> {
        self.users().map(|_| self as _)
    }

    fn rename_database<'a>(
        &'a self,
        database: DatabaseId,
        from: &'a str,
        to: &'a str,
    ) -> Reply<'a, ()> {
        Box::pin(self.0.ranges.rename_database(database.0, from, to))
    }

    fn ranges(&self, database: DatabaseId) -> Reply<'_, Vec<Range>> {
        Box::pin(async move {
            let ranges = &self.0.ranges;
            let map = ranges.shared.fresh().await.map_err(of_error)?;
            let row = map.created(database.0).filter(|row| row.database.is_some());
            let row = row.ok_or_else(no_database)?;
            ranges.shared.learn_leaders(&map, None).await;
            let all = ranges.describe("", row).ranges.into_iter();
            let all = all.map(|range| Range {
                id: range.number,
                start: range.start,
                end: Some(range.end).filter(|end| !end.is_empty()),
                leader: range.leader,
                replicas: range.replicas,
            });
            Ok(all.collect())
        })
    }

    fn split(&self, database: DatabaseId, key: Bytes) -> Reply<'_, ()> {
        Box::pin(async move {
            let name = self.keyspace_to_change(database).await?;
            if key.len() > split::KEY_BYTES_MAX {
                let text = format!("a split key has at most {} bytes", split::KEY_BYTES_MAX);
                return Err(StoreError::new(Kind::TooLarge, text));
            }
            if !key.is_empty() {
                self.0
                    .ranges
                    .placement
                    .split_at(&name, key)
                    .await
                    .map_err(of_error)?;
            }
            Ok(())
        })
    }

    fn set_history(&self, database: DatabaseId, seconds: Option<u32>) -> Reply<'_, ()> {
        Box::pin(async move {
            let request = ConfigureRequest {
                keyspace: self.keyspace_to_change(database).await?,
                // The request takes 0 for no change, and refuses 1.
                history_seconds: seconds.map_or(history::HISTORY_SECONDS, |seconds| seconds.max(1)),
                ..ConfigureRequest::default()
            };
            self.0.ranges.configure(request).await.map_err(of_error)
        })
    }

    fn is_short_of_space(&self) -> bool {
        self.shared().is_short_of_space()
    }

    fn spare_bytes(&self) -> Option<u64> {
        self.shared().disk.engine.room_for_writes()
    }

    fn is_pinned(&self, database: DatabaseId, at: Timestamp) -> bool {
        self.shared().is_pinned(database.0, protocol::Timestamp(at))
    }

    fn erase(&self, database: DatabaseId, span: Span, floor: Timestamp) -> Reply<'_, ()> {
        Box::pin(self.0.erase(database, span, floor))
    }

    fn connect(&self) -> Box<dyn Connection> {
        let (data, locks) = (Arc::clone(&self.0), self.shared().lock_session());
        let pin = data.ranges.shared.pins.add();
        Box::new(RangedConnection {
            data,
            locks,
            pin,
            last_grant: LastGrant::default(),
        })
    }

    fn deliver_cancel(&self, key: u64) -> Pending<'_, ()> {
        Box::pin(self.shared().forward_cancel(key))
    }

    fn on_cancel(&self, receiver: Box<dyn Fn(u64) + Send + Sync>) {
        self.shared().locks.receivers.on_cancel(receiver);
    }

    fn ask_members(&self, request: Bytes) -> Pending<'_, Vec<(u64, Option<Bytes>)>> {
        Box::pin(self.shared().ask_members(request))
    }

    fn respond_with(&self, responder: Responder) {
        self.shared().locks.receivers.respond_with(responder);
    }

    fn blockers(&self, waiter: ConnectionId) -> Reply<'_, Vec<ConnectionId>> {
        let silence =
            || StoreError::new(Kind::Unavailable, "the timestamp oracle does not respond");
        Box::pin(async move { self.shared().blockers(waiter).await.ok_or_else(silence) })
    }

    fn decode_filters_with(&self, decode: DecodeFilter) {
        self.shared().decode_filter.get_or_init(|| decode);
    }

    fn clock_us(&self) -> i64 {
        i64::try_from(self.shared().runtime.today().as_micros()).unwrap_or(i64::MAX)
    }

    fn random(&self) -> u64 {
        self.shared().runtime.random()
    }

    fn sleep(&self, duration: Duration) -> Pending<'static, ()> {
        let runtime = Arc::clone(&self.0.ranges.shared.runtime);
        let began = runtime.now();
        Box::pin(async move {
            loop {
                let left = duration.saturating_sub(runtime.since(began));
                if !runtime.sleep(left.min(TIMER_MAX)).await || left <= TIMER_MAX {
                    return;
                }
            }
        })
    }

    fn spawn(&self, task: Pending<'static, ()>) {
        self.shared().runtime.spawn(task);
    }
}

/// Gives a commit its timestamps for as long as its session holds its locks.
struct CommitFence {
    locks: locks::Fence,
    changes_schema: bool,
    /// The timestamp for the first attempt, or 0.
    first: AtomicU64,
    is_broken: AtomicBool,
}

impl Fence for CommitFence {
    fn draw(&self) -> Pending<'_, Option<protocol::Timestamp>> {
        Box::pin(async {
            if let first @ 1.. = self.first.swap(0, Ordering::Relaxed)
                && !self.changes_schema
                && !self.locks.is_broken()
            {
                return Some(protocol::Timestamp(first));
            }
            let drawn = self.locks.draw(self.changes_schema).await;
            if drawn
                .as_ref()
                .is_err_and(|error| error.kind == Kind::LocksLost)
            {
                self.is_broken.store(true, Ordering::Relaxed);
            }
            drawn.ok().map(protocol::Timestamp)
        })
    }

    fn is_broken(&self) -> bool {
        self.is_broken.load(Ordering::Relaxed)
    }
}

struct RangedConnection {
    data: Arc<Data>,
    locks: LockSession,
    pin: Arc<Pin>,
    last_grant: LastGrant,
}

impl RangedConnection {
    async fn moment(&self, is_confirmed: bool) -> Result<Moment, StoreError> {
        self.last_grant.take(&self.data.ranges.shared);
        let moment = self.locks.now(is_confirmed).await?;
        self.data.saw(moment.timestamp);
        Ok(moment)
    }

    fn fence(&self, changes_schema: bool) -> CommitFence {
        CommitFence {
            locks: self.locks.fence(),
            changes_schema,
            first: AtomicU64::new(0),
            is_broken: AtomicBool::new(false),
        }
    }
}

impl Connection for RangedConnection {
    fn now(&self) -> Reply<'_, Moment> {
        Box::pin(self.moment(true))
    }

    fn now_unconfirmed(&self) -> Reply<'_, Moment> {
        Box::pin(self.moment(false))
    }

    fn set_confirmation(&self, confirmation: Confirmation) {
        self.locks.share_round(confirmation != Confirmation::Each);
        // At the oracle a new timestamp costs nothing.
        let is_remote = || {
            self.data
                .ranges
                .shared
                .handle
                .leader(MAP_GROUP)
                .is_some_and(|(_, is_here)| !is_here)
        };
        self.last_grant
            .reset(confirmation == Confirmation::OnceForNewKeys && is_remote());
    }

    fn id(&self) -> ConnectionId {
        (self.data.ranges.shared.me.0, self.locks.id())
    }

    fn get<'a>(
        &'a self,
        database: DatabaseId,
        keys: &'a [Bytes],
        at: Timestamp,
        bytes: usize,
    ) -> Reply<'a, Vec<Found>> {
        Box::pin(self.data.get(database, keys, at, bytes))
    }

    fn stamp_now(&self) -> Option<Timestamp> {
        self.data.ranges.shared.stamp_now()
    }

    fn get_now(&self, database: DatabaseId, key: &Bytes) -> Option<Option<Bytes>> {
        self.data.get_now(database, key)
    }

    fn scan(
        &self,
        database: DatabaseId,
        span: Span,
        direction: Direction,
        keys_max: usize,
        at: Timestamp,
        filter: Bytes,
    ) -> Reply<'_, Page> {
        Box::pin(
            self.data
                .scan(database, span, direction, keys_max, at, filter),
        )
    }

    fn read_spans<'a>(
        &'a self,
        read: Read<'a>,
        spans: &'a mut Spans,
        rows: &'a mut Rows,
    ) -> Reply<'a, bool> {
        Box::pin(self.data.read_spans(read, spans, rows))
    }

    fn schema_writes(
        &self,
        database: DatabaseId,
        span: Span,
        between: [Timestamp; 2],
    ) -> Pending<'_, Option<Vec<Bytes>>> {
        Box::pin(self.data.schema_writes(database, span, between))
    }

    fn pin(&self, snapshot: Option<(DatabaseId, Timestamp)>) {
        *self.pin.snapshot() = snapshot.map(|(database, at)| (database.0, protocol::Timestamp(at)));
        if snapshot.is_some() {
            history::begin(&self.data.ranges.shared);
        }
    }

    fn commit(&self, database: DatabaseId, commit: Commit) -> Reply<'_, Committed> {
        let mut fence = self.fence(commit.changes_schema);
        fence.first = self
            .last_grant
            .take(&self.data.ranges.shared)
            .unwrap_or(0)
            .into();
        Box::pin(async move { self.data.commit(database, commit, &fence).await })
    }

    fn upload(&self, database: DatabaseId) -> Box<dyn Upload + '_> {
        Box::new(upload::SessionUpload::new(self, database))
    }

    fn lock(&self, request: Arc<PlacedRequest>) -> Reply<'_, Grant> {
        let granted = self.locks.lock(request);
        Box::pin(async {
            let grant = granted.await?;
            self.data.saw(grant.moment.timestamp);
            self.last_grant
                .set(&self.data.ranges.shared, grant.moment.timestamp);
            Ok(grant)
        })
    }

    fn unlock(&self, locks: Vec<(Name, Mode)>, scope: Scope) {
        self.locks.unlock(locks, scope);
    }

    fn release_since(&self, mark: u32) {
        self.locks.release_since(mark);
    }

    fn finish(&self, notifications: Option<Vec<Notification>>) -> Pending<'_, ()> {
        Box::pin(self.locks.finish(notifications))
    }

    fn next_numbers(&self, counter: Name, count: u32) -> Reply<'_, Option<(i64, u32)>> {
        Box::pin(self.locks.next_numbers(counter, count))
    }

    fn set_counter(&self, counter: Name, block: Option<Block>) -> Reply<'_, ()> {
        Box::pin(self.locks.set_counter(counter, block))
    }

    fn listen(&self, database: DatabaseId, channels: Vec<String>) -> Reply<'_, ()> {
        Box::pin(self.locks.listen(database, channels))
    }

    fn poll_event(&self, cx: &mut Context<'_>) -> Poll<Event> {
        self.locks.poll_event(cx)
    }
}
