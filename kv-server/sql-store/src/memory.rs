//! A store in memory, for tests of the layers above. It has one range, no disk and no network, and its time passes only when told to.

mod accounts;

use std::collections::{BTreeMap, VecDeque};
use std::future::{poll_fn, ready};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;

use crate::batch::{Read, Rows, Spans, read_singly};
use crate::error::{StoreError, StoreErrorKind};
use crate::extents::PlacedRequest;
use crate::locks::{CAPACITY, Outcome, Table};
use crate::messages::*;
use crate::traits::{Confirmation, Connection, Pending, Reply, Responder, Store};
use crate::upload::{UPLOAD_KEYS, Upload};

/// The versions of each key, oldest first.
type Keys = BTreeMap<Bytes, Vec<(Timestamp, Option<Bytes>)>>;

/// Figures by which a test sees what a statement cost.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    /// Keys that gets asked for, and keys that scans returned.
    pub keys_read: usize,
    /// Those of them that a filter rejected.
    pub keys_filtered: usize,
    /// Commits that took effect.
    pub commits: usize,
    /// Keys that those commits wrote or deleted.
    pub keys_written: usize,
    /// Keys that exist now.
    pub keys: usize,
}

#[derive(Default)]
struct Owner {
    outcome: Option<Outcome>,
    waker: Option<Waker>,
    channels: Option<(DatabaseId, Vec<String>)>,
    events: VecDeque<Event>,
}

struct State {
    accounts: crate::accounts::Accounts,
    decode_filter: Option<crate::DecodeFilter>,
    moment: Moment,
    clock_us: i64,
    /// Reads up to this timestamp fail.
    floor: Timestamp,
    next_id: u64,
    names: BTreeMap<String, DatabaseId>,
    databases: BTreeMap<DatabaseId, (Keys, Vec<Bytes>)>,
    locks: Table<u64>,
    owners: BTreeMap<u64, Owner>,
    counters: BTreeMap<Name, Block>,
    sleepers: Vec<Waker>,
    tasks: Vec<Pending<'static, ()>>,
    failure: Option<(usize, StoreErrorKind)>,
    counts: Counts,
    read_calls: usize,
}

/// A [`Store`] in memory. Its clones share the data.
#[derive(Clone)]
pub struct MemoryStore(Arc<Mutex<State>>);

struct MemoryConnection {
    store: MemoryStore,
    id: u64,
}

fn error(kind: StoreErrorKind) -> StoreError {
    StoreError::new(kind, format!("the store reports {kind:?}"))
}

fn done<'a, T: Send + 'a>(value: T) -> Pending<'a, T> {
    Box::pin(ready(value))
}

fn digest(value: impl Hash) -> u128 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish().into()
}

fn version(versions: &[(Timestamp, Option<Bytes>)], at: Timestamp) -> Option<(Timestamp, &Bytes)> {
    let (written, value) = versions.iter().rfind(|(written, _)| *written < at)?;
    Some((*written, value.as_ref()?))
}

fn get(keys: &Keys, key: &Bytes, at: Timestamp) -> Found {
    let found = keys.get(key).and_then(|versions| version(versions, at));
    Found {
        value: found.map(|(_, value)| value.clone()),
        digest: digest(found.map(|(written, _)| written)),
    }
}

fn within<'a>(
    keys: &'a Keys,
    span: &Span,
    at: Timestamp,
) -> impl DoubleEndedIterator<Item = (&'a Bytes, (Timestamp, &'a Bytes))> + use<'a> {
    let all = keys.range(span.start.clone()..span.end.clone());
    all.filter_map(move |(key, versions)| Some((key, version(versions, at)?)))
}

fn span_digest(keys: &Keys, span: &Span, at: Timestamp) -> u128 {
    let versions = within(keys, span, at).map(|(key, (written, _))| digest((key, written)));
    versions.sum()
}

impl State {
    fn draw(&mut self) -> Moment {
        self.moment.timestamp += 1;
        self.moment
    }

    fn new_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    fn database(&mut self, id: DatabaseId) -> Result<&mut (Keys, Vec<Bytes>), StoreError> {
        let database = self.databases.get_mut(&id);
        database.ok_or_else(|| error(StoreErrorKind::NoDatabase))
    }

    fn readable(
        &mut self,
        id: DatabaseId,
        at: Timestamp,
    ) -> Result<&mut (Keys, Vec<Bytes>), StoreError> {
        self.read_calls += 1;
        if at <= self.floor {
            return Err(error(StoreErrorKind::History));
        }
        self.database(id)
    }

    fn owner(&mut self, id: u64) -> &mut Owner {
        self.owners.entry(id).or_default()
    }

    fn wake_waiters(&mut self) {
        while let Some((id, outcome)) = self.locks.pop_resolved() {
            let owner = self.owner(id);
            owner.outcome = Some(outcome);
            owner.waker.take().into_iter().for_each(Waker::wake);
        }
    }

    fn commit(&mut self, database: DatabaseId, commit: Commit) -> Result<Committed, StoreError> {
        let failure = match &mut self.failure {
            Some((0, _)) => self.failure.take().map(|(_, kind)| kind),
            Some((passes, _)) => {
                *passes -= 1;
                None
            }
            None => None,
        };
        if let Some(kind) = failure.filter(|kind| *kind != StoreErrorKind::OutcomeUnknown) {
            return Err(error(kind));
        }
        if !commit.writes.is_sorted_by(|a, b| a.0 < b.0) {
            return Err(error(StoreErrorKind::Invalid));
        }
        let timestamp = self.draw().timestamp;
        let (keys, _) = self.database(database)?;
        let holds = |check: &Check| match check {
            Check::Key(key, digest) => get(keys, key, timestamp).digest == *digest,
            Check::Span(span, digest) => span_digest(keys, span, timestamp) == *digest,
        };
        if !commit.checks.iter().all(holds) {
            return Err(error(StoreErrorKind::Conflict));
        }
        let written = commit.writes.len();
        for (key, value) in commit.writes {
            keys.entry(key).or_default().push((timestamp, value));
        }
        if commit.changes_schema {
            self.moment.stamp = timestamp;
        }
        self.counts.commits += 1;
        self.counts.keys_written += written;
        let ranges = vec![(1, 1)];
        failure.map_or(Ok(Committed { timestamp, ranges }), |kind| Err(error(kind)))
    }
}

impl Default for MemoryStore {
    fn default() -> Self {
        Self::new()
    }
}

impl MemoryStore {
    /// A store without databases, whose clock shows the start of 2024.
    pub fn new() -> Self {
        Self(Arc::new(Mutex::new(State {
            accounts: Default::default(),
            decode_filter: None,
            moment: Moment::default(),
            clock_us: 1_704_067_200_000_000,
            next_id: 0,
            floor: 0,
            names: BTreeMap::new(),
            databases: BTreeMap::new(),
            locks: Table::new(CAPACITY),
            owners: BTreeMap::new(),
            counters: BTreeMap::new(),
            sleepers: Vec::new(),
            tasks: Vec::new(),
            failure: None,
            counts: Counts::default(),
            read_calls: 0,
        })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Advances the clock.
    pub fn pass(&self, duration: Duration) {
        let mut state = self.state();
        state.clock_us += duration.as_micros() as i64;
        state.sleepers.drain(..).for_each(Waker::wake);
    }

    /// Gives up the history, so that only new timestamps can be read.
    pub fn expire(&self) {
        let mut state = self.state();
        state.floor = state.moment.timestamp;
    }

    /// The tasks that were spawned since the last call. The caller runs them.
    pub fn take_tasks(&self) -> Vec<Pending<'static, ()>> {
        std::mem::take(&mut self.state().tasks)
    }

    /// Lets a number of commits pass, and fails the next one. With `OutcomeUnknown` it takes effect all the same.
    pub fn fail_commit(&self, after: usize, kind: StoreErrorKind) {
        self.state().failure = Some((after, kind));
    }

    /// The calls so far that have read at a timestamp. A batched read is one call.
    pub fn read_calls(&self) -> usize {
        self.state().read_calls
    }

    /// The figures so far.
    pub fn counts(&self) -> Counts {
        let state = self.state();
        let all = state.databases.values().flat_map(|(keys, _)| keys.values());
        let keys = all.filter(|v| version(v, Timestamp::MAX).is_some()).count();
        Counts {
            keys,
            ..state.counts
        }
    }
}

impl Store for MemoryStore {
    fn directory(&self) -> Option<&dyn crate::accounts::Directory> {
        Some(self)
    }

    fn databases(&self) -> Reply<'_, Vec<(String, DatabaseId)>> {
        done(Ok(self.state().names.clone().into_iter().collect()))
    }

    fn blockers(
        &self,
        (member, waiter): crate::ConnectionId,
    ) -> Reply<'_, Vec<crate::ConnectionId>> {
        let blockers = self.state().locks.blockers(waiter);
        done(Ok(blockers.into_iter().map(|id| (member, id)).collect()))
    }

    fn may_have_databases(&self) -> bool {
        !self.state().names.is_empty()
    }

    fn create_database<'a>(&'a self, name: &'a str) -> Reply<'a, DatabaseId> {
        let mut state = self.state();
        if state.names.contains_key(name) {
            return done(Err(error(StoreErrorKind::Exists)));
        }
        let id = DatabaseId(state.new_id());
        state.names.insert(name.to_owned(), id);
        state
            .databases
            .insert(id, (Keys::new(), vec![Bytes::new()]));
        done(Ok(id))
    }

    fn rename_database<'a>(
        &'a self,
        database: DatabaseId,
        from: &'a str,
        to: &'a str,
    ) -> Reply<'a, ()> {
        let names = &mut self.state().names;
        if names.get(from) != Some(&database) {
            return done(Err(error(StoreErrorKind::NoDatabase)));
        } else if names.contains_key(to) {
            return done(Err(error(StoreErrorKind::Exists)));
        }
        names.remove(from);
        names.insert(to.to_owned(), database);
        done(Ok(()))
    }

    fn drop_database(&self, database: DatabaseId) -> Reply<'_, ()> {
        let mut state = self.state();
        state.names.retain(|_, id| *id != database);
        state.databases.remove(&database);
        done(Ok(()))
    }

    fn ranges(&self, database: DatabaseId) -> Reply<'_, Vec<Range>> {
        done(self.state().database(database).map(|(_, starts)| {
            let range = |(at, start): (usize, &Bytes)| Range {
                id: at as u64 + 1,
                start: start.clone(),
                end: starts.get(at + 1).cloned(),
                leader: 1,
                replicas: vec![1],
            };
            starts.iter().enumerate().map(range).collect()
        }))
    }

    fn split(&self, database: DatabaseId, key: Bytes) -> Reply<'_, ()> {
        done(self.state().database(database).map(|(_, starts)| {
            if let Err(at) = starts.binary_search(&key) {
                starts.insert(at, key);
            }
        }))
    }

    fn set_history(&self, database: DatabaseId, _: Option<u32>) -> Reply<'_, ()> {
        done(self.state().database(database).map(drop))
    }

    fn erase(&self, database: DatabaseId, span: Span, floor: Timestamp) -> Reply<'_, ()> {
        let mut state = self.state();
        assert!(floor <= state.floor, "the keys can still be read");
        done(state.database(database).map(|(keys, _)| {
            keys.extract_if(span.start..span.end, |_, _| true)
                .for_each(drop)
        }))
    }

    fn connect(&self) -> Box<dyn Connection> {
        let (store, id) = (self.clone(), self.state().new_id());
        Box::new(MemoryConnection { store, id })
    }

    fn is_short_of_space(&self) -> bool {
        false
    }

    fn spare_bytes(&self) -> Option<u64> {
        None
    }

    fn is_pinned(&self, _: DatabaseId, _: Timestamp) -> bool {
        true
    }

    fn deliver_cancel(&self, _: u64) -> Pending<'_, ()> {
        done(())
    }

    fn ask_members(&self, _: Bytes) -> Pending<'_, Vec<(u64, Option<Bytes>)>> {
        done(Vec::new())
    }

    fn respond_with(&self, _: Responder) {}

    fn decode_filters_with(&self, decode: crate::DecodeFilter) {
        self.state().decode_filter = Some(decode);
    }

    fn on_cancel(&self, _: Box<dyn Fn(u64) + Send + Sync>) {}

    fn clock_us(&self) -> i64 {
        self.state().clock_us
    }

    fn random(&self) -> u64 {
        digest(self.state().new_id()) as u64
    }

    fn sleep(&self, duration: Duration) -> Pending<'static, ()> {
        let (store, end) = (self.clone(), self.clock_us() + duration.as_micros() as i64);
        Box::pin(poll_fn(move |task| {
            let mut state = store.state();
            if state.clock_us >= end {
                return Poll::Ready(());
            }
            state.sleepers.push(task.waker().clone());
            Poll::Pending
        }))
    }

    fn spawn(&self, task: Pending<'static, ()>) {
        self.state().tasks.push(task);
    }
}

struct MemoryUpload(MemoryStore, DatabaseId, Vec<(Bytes, Option<Bytes>)>);

impl Upload for MemoryUpload {
    fn push(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<bool, StoreError> {
        self.2.push((
            Bytes::copy_from_slice(key),
            value.map(Bytes::copy_from_slice),
        ));
        Ok(self.2.len().is_multiple_of(UPLOAD_KEYS))
    }

    fn flush(&mut self) -> Reply<'_, ()> {
        done(Ok(()))
    }

    fn commit(&mut self, checks: Vec<Check>, changes_schema: bool) -> Reply<'_, Committed> {
        let writes = std::mem::take(&mut self.2);
        done(self.0.state().commit(
            self.1,
            Commit {
                writes,
                checks,
                changes_schema,
            },
        ))
    }
}

/// Undoes a lock request whose future is dropped while it waits.
struct Waiting<'a>(&'a MemoryConnection, Option<Arc<PlacedRequest>>);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if let Some(request) = self.1.take() {
            let (mut state, id) = (self.0.store.state(), self.0.id);
            state.locks.cancel(id);
            if let Some(Outcome::Granted(_)) = state.owner(id).outcome.take() {
                state.locks.unlock(id, &request.locks, request.scope);
            }
            state.wake_waiters();
        }
    }
}

impl MemoryConnection {
    fn change_locks(&self, change: impl FnOnce(&mut Table<u64>)) {
        let mut state = self.store.state();
        change(&mut state.locks);
        state.wake_waiters();
    }
}

impl Connection for MemoryConnection {
    fn now(&self) -> Reply<'_, Moment> {
        done(Ok(self.store.state().draw()))
    }

    fn now_unconfirmed(&self) -> Reply<'_, Moment> {
        self.now()
    }

    fn set_confirmation(&self, _: Confirmation) {}

    fn pin(&self, _: Option<(DatabaseId, Timestamp)>) {}

    fn get<'a>(
        &'a self,
        database: DatabaseId,
        keys: &'a [Bytes],
        at: Timestamp,
        _: usize,
    ) -> Reply<'a, Vec<Found>> {
        let mut state = self.store.state();
        state.counts.keys_read += keys.len();
        let database = state.readable(database, at);
        done(database.map(|(all, _)| keys.iter().map(|key| get(all, key, at)).collect()))
    }

    fn stamp_now(&self) -> Option<Timestamp> {
        Some(self.store.state().moment.stamp)
    }

    fn get_now(&self, database: DatabaseId, key: &Bytes) -> Option<Option<Bytes>> {
        let mut state = self.store.state();
        state.counts.keys_read += 1;
        Some(get(&state.database(database).ok()?.0, key, Timestamp::MAX).value)
    }

    fn scan(
        &self,
        database: DatabaseId,
        mut span: Span,
        direction: Direction,
        keys_max: usize,
        at: Timestamp,
        filter: Bytes,
    ) -> Reply<'_, Page> {
        let mut state = self.store.state();
        let mut page = state.readable(database, at).map(|(keys, _)| {
            let mut found = within(keys, &span, at);
            let mut next = || match direction {
                Direction::Forward => found.next(),
                Direction::Backward => found.next_back(),
            };
            let taken = std::iter::from_fn(&mut next).take(keys_max);
            let pairs: Vec<_> = taken.map(|(k, (_, v))| (k.clone(), v.clone())).collect();
            let rest = next()
                .zip(pairs.last())
                .map(|((next, _), (last, _))| match direction {
                    Direction::Forward => Span {
                        start: next.clone(),
                        end: std::mem::replace(&mut span.end, next.clone()),
                    },
                    Direction::Backward => Span {
                        start: std::mem::replace(&mut span.start, last.clone()),
                        end: last.clone(),
                    },
                });
            let digest = span_digest(keys, &span, at);
            let check = Check::Span(span, digest);
            Page { pairs, check, rest }
        });
        let read = page.as_ref().map_or(0, |page| page.pairs.len());
        state.counts.keys_read += read;
        if let (Ok(page), Some(keeps)) = (
            &mut page,
            state.decode_filter.and_then(|decode| decode(&filter)),
        ) {
            page.pairs.retain_mut(|(_, value)| {
                let mut kept = Vec::new();
                let is_kept = keeps(value, &mut kept);
                *value = kept.into();
                is_kept
            });
            state.counts.keys_filtered += read - page.pairs.len();
        }
        done(page)
    }

    fn read_spans<'a>(
        &'a self,
        read: Read<'a>,
        spans: &'a mut Spans,
        rows: &'a mut Rows,
    ) -> Reply<'a, bool> {
        Box::pin(async move {
            let (calls, mut whole) = (self.store.read_calls(), Rows::default());
            read_singly(self, read, spans, &mut whole).await?;
            self.store.state().read_calls = calls + 1;
            for at in 0..whole.len() {
                let key = if spans.needs_keys { whole.key(at) } else { &[] };
                let is_known = spans.known_at > 0 && {
                    let versions = &self.store.state().databases[&read.database].0[whole.key(at)];
                    version(versions, read.at).is_some_and(|(written, _)| written < spans.known_at)
                };
                let value = if spans.needs_values && !is_known {
                    whole.value(at)
                } else {
                    &[]
                };
                rows.push(whole.span(at), key, value);
            }
            rows.checks = whole.checks;
            Ok(true)
        })
    }

    fn schema_writes(
        &self,
        database: DatabaseId,
        span: Span,
        [since, _]: [Timestamp; 2],
    ) -> Pending<'_, Option<Vec<Bytes>>> {
        let mut state = self.store.state();
        done(state.readable(database, since).ok().map(|(keys, _)| {
            let all = keys.range(span.start..span.end);
            let written =
                all.filter(|(_, versions)| versions.last().is_some_and(|last| last.0 >= since));
            written.map(|(key, _)| key.clone()).collect()
        }))
    }

    fn commit(&self, database: DatabaseId, commit: Commit) -> Reply<'_, Committed> {
        let size = |(key, value): &(Bytes, Option<Bytes>)| {
            key.len() + value.as_ref().map_or(0, Bytes::len)
        };
        if commit.writes.len() > COMMIT_KEYS_MAX
            || commit.writes.iter().map(size).sum::<usize>() > COMMIT_BYTES_MAX
        {
            return done(Err(error(StoreErrorKind::TooLarge)));
        }
        done(self.store.state().commit(database, commit))
    }

    fn upload(&self, database: DatabaseId) -> Box<dyn Upload + '_> {
        Box::new(MemoryUpload(self.store.clone(), database, Vec::new()))
    }

    fn lock(&self, request: Arc<PlacedRequest>) -> Reply<'_, Grant> {
        let mut state = self.store.state();
        match state.locks.request(self.id, request.clone()) {
            Outcome::Waiting => {}
            outcome => state.owner(self.id).outcome = Some(outcome),
        }
        state.wake_waiters();
        let mut waiting = Waiting(self, Some(request));
        Box::pin(poll_fn(move |task| {
            let waiting = &mut waiting;
            let mut state = self.store.state();
            let result = match state.owner(self.id).outcome.take() {
                Some(Outcome::Granted(granted)) => Ok(Grant {
                    moment: state.draw(),
                    granted,
                }),
                Some(Outcome::Failed(kind)) => Err(error(kind)),
                Some(Outcome::Waiting) | None => {
                    state.owner(self.id).waker = Some(task.waker().clone());
                    return Poll::Pending;
                }
            };
            waiting.1 = None;
            Poll::Ready(result)
        }))
    }

    fn unlock(&self, locks: Vec<(Name, Mode)>, scope: Scope) {
        self.change_locks(|table| table.unlock(self.id, &locks, scope));
    }

    fn release_since(&self, mark: u32) {
        self.change_locks(|table| table.release_since(self.id, mark));
    }

    fn finish(&self, notifications: Option<Vec<Notification>>) -> Pending<'_, ()> {
        self.release_since(0);
        for owner in self.store.state().owners.values_mut() {
            let Some((database, channels)) = &owner.channels else {
                continue;
            };
            let wanted =
                |n: &&Notification| n.database == *database && channels.contains(&n.channel);
            match &notifications {
                Some(all) => owner
                    .events
                    .extend(all.iter().filter(wanted).cloned().map(Event::Notification)),
                None => owner
                    .events
                    .push_back(Event::Lost("a notification may have been lost".to_owned())),
            }
            owner.waker.take().into_iter().for_each(Waker::wake);
        }
        done(())
    }

    fn id(&self) -> crate::ConnectionId {
        (0, self.id)
    }

    fn next_numbers(&self, counter: Name, count: u32) -> Reply<'_, Option<(i64, u32)>> {
        let mut state = self.store.state();
        let block = state
            .counters
            .get_mut(&counter)
            .filter(|block| block.count > 0);
        done(Ok(block.map(|block| block.take(count))))
    }

    fn set_counter(&self, counter: Name, block: Option<Block>) -> Reply<'_, ()> {
        let counters = &mut self.store.state().counters;
        counters.remove(&counter);
        counters.extend(block.map(|block| (counter, block)));
        done(Ok(()))
    }

    fn listen(&self, database: DatabaseId, channels: Vec<String>) -> Reply<'_, ()> {
        self.store.state().owner(self.id).channels =
            (!channels.is_empty()).then_some((database, channels));
        done(Ok(()))
    }

    fn poll_event(&self, task: &mut Context<'_>) -> Poll<Event> {
        let mut state = self.store.state();
        let owner = state.owner(self.id);
        owner.waker = Some(task.waker().clone());
        owner.events.pop_front().map_or(Poll::Pending, Poll::Ready)
    }
}

impl Drop for MemoryConnection {
    fn drop(&mut self) {
        self.change_locks(|table| table.remove(self.id));
        self.store.state().owners.remove(&self.id);
    }
}
