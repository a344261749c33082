//! Reads and commits of SQL sessions, on the ranges of a database.
//!
//! A read needs no new timestamp if this member has seen one that is at least as late. A commit has no request id: its session is in this
//! process, so the coordinator itself resends an attempt until it knows the outcome.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use multiraft::ranged::{
    self as ranged, Expected, Keys, Operation, Outcome, PageRead, Refusal, Request,
    Surroundings as _, Timestamp, Told, View as _, execute,
};

use super::errors::{no_database, of_error, of_refusal, stalled};
use super::stalls::Stalls;
use crate::ranged::map::Map;
use crate::ranged::routing::Fence;
use crate::ranged::routing::client::Client;
use crate::ranged::{Ranges, history};
use flotilla_sql_store::{
    COMMIT_BYTES_MAX, COMMIT_KEYS_MAX, Check, Commit, Committed, DatabaseId, Direction, Found,
    KEY_BYTES_MAX, Page, Span, StoreError, StoreErrorKind as Kind,
};

/// The longest value. A restore can carry no longer one.
const VALUE_BYTES_MAX: usize = 8 << 20;
/// The gets of one request that a leader reads on its caller's thread.
const IN_PLACE_GETS: usize = 64;
/// The gets of one request otherwise. On a single node, up to this many are read in place, in several requests.
const BATCH_GETS: usize = 1_024;
/// A commit of this size holds its keys from the first attempt on, which costs three more calls.
const LARGE_SIZE: usize = 4;
/// The units of that size. Each lets readers wait one pause longer.
const LARGE_KEYS: usize = 256;
const LARGE_BYTES: usize = 128 << 10;
/// The pauses that readers make for any large commit: about half a second.
const LARGE_PAUSES: u32 = 25;
/// A session waits longer than other clients: it does not retry, an unknown outcome is costly, and a read may wait behind a large commit.
const PATIENCE: Duration = Duration::from_secs(10);
/// A large commit waits so much longer for each pause of its readers.
const PATIENCE_PER_PAUSE: Duration = Duration::from_millis(100);

/// The keys of all databases, as one member reaches them.
pub(super) struct Data {
    pub(super) ranges: Ranges,
    /// The latest timestamp that the oracle is known to have allocated.
    newest: AtomicU64,
    pub(super) stalls: Arc<Stalls>,
}

impl Data {
    pub(super) fn new(ranges: Ranges) -> Self {
        Self {
            ranges,
            newest: AtomicU64::new(0),
            stalls: Arc::default(),
        }
    }

    /// Records a timestamp that came from the oracle.
    pub(super) fn saw(&self, timestamp: u64) {
        self.newest.fetch_max(timestamp, Ordering::Relaxed);
    }

    /// A map that has a database.
    pub(super) async fn map_with(&self, database: DatabaseId) -> Result<Arc<Map>, StoreError> {
        let has_it = |map: &Map| {
            map.created(database.0)
                .is_some_and(|row| row.database.is_some())
        };
        let map = self.ranges.shared.map();
        if has_it(&map) {
            return Ok(map);
        }
        // It may be new.
        let map = self.ranges.shared.fresh().await.map_err(of_error)?;
        has_it(&map).then_some(map).ok_or_else(no_database)
    }

    pub(super) fn client<'a>(&self, database: DatabaseId) -> Client<'a> {
        let mut client = self.ranges.shared.client(Some(database.0));
        client.terms.patience = PATIENCE;
        client
    }

    pub(super) fn refused(&self, client: &Client<'_>, refusal: Refusal) -> StoreError {
        match refusal {
            Refusal::NoLeader if client.row(&self.ranges.shared.map()).is_none() => no_database(),
            refusal => {
                (client.damage.explain(&refusal)).map_or_else(|| of_refusal(refusal), of_error)
            }
        }
    }

    /// Draws a timestamp outside of any lock.
    async fn draw(&self) -> Result<Timestamp, StoreError> {
        let client = self.ranges.shared.client(None);
        loop {
            if let Some(drawn) = client.draw().await {
                self.saw(drawn.0);
                return Ok(drawn);
            }
            if !client.pause().await {
                return Err(of_refusal(Refusal::NoLeader));
            }
        }
    }

    /// Checks that a database can be read at a timestamp, and returns a map that has it.
    pub(super) async fn begin_read(
        &self,
        database: DatabaseId,
        at: Timestamp,
    ) -> Result<Arc<Map>, StoreError> {
        self.ranges.shared.check_usable(false).map_err(of_error)?;
        let map = self.map_with(database).await?;
        let opened = map.created(database.0).and_then(|row| row.opened);
        if at <= opened.unwrap_or_default() {
            return Err(of_refusal(Refusal::History(at)));
        }
        // The marks of such a read would refuse all writes until then.
        if at.0 > self.newest.load(Ordering::Relaxed) && at > Box::pin(self.draw()).await? {
            return Err(of_refusal(Refusal::Future));
        }
        history::begin(&self.ranges.shared);
        Ok(map)
    }

    /// Reads keys until their values exceed `bytes_max`.
    pub(super) async fn get(
        &self,
        database: DatabaseId,
        keys: &[Bytes],
        at: u64,
        bytes_max: usize,
    ) -> Result<Vec<Found>, StoreError> {
        let at = Timestamp(at);
        let map = self.begin_read(database, at).await?;
        if keys.iter().any(Bytes::is_empty) {
            return Err(StoreError::new(Kind::Invalid, "a key is empty"));
        }
        let gets = |keys: &[Bytes]| keys.iter().cloned().map(Operation::Get).collect();
        let layout = &map.created(database.0).ok_or_else(no_database)?.layout;
        let range = keys.first().and_then(|key| layout.holder(key));
        // One key of a range that is led here needs no coordinator.
        if keys.len() == 1
            && let Some(leader) = range.and_then(|range| self.ranges.shared.serving(range))
            && let Told::Found(outcomes, _) = leader.read(at, gets(keys)).await
        {
            return Ok(outcomes.into_iter().map(to_found).collect());
        }
        let is_alone = range.is_some_and(|range| self.ranges.shared.handle.read_now(range));
        let mut count = match is_alone && keys.len() <= BATCH_GETS {
            true => IN_PLACE_GETS,
            false => BATCH_GETS,
        };
        let mut found = Vec::with_capacity(keys.len());
        let mut bytes = 0;
        while found.len() < keys.len() && bytes <= bytes_max {
            let rest = &keys[found.len()..];
            count = count.min(rest.len());
            let mut client = self.client(database);
            client.terms.known = Some(at);
            let request = Request {
                operations: gets(&rest[..count]),
                id: None,
                at,
            };
            match Box::pin(execute(&client, &request)).await {
                Ok(done) => {
                    for one in done.outcomes.into_iter().map(to_found) {
                        bytes += one.value.as_ref().map_or(0, Bytes::len);
                        found.push(one);
                    }
                }
                // The values are too long for one response. A single one always fits.
                Err(Refusal::Beyond(_)) if count > 1 => count /= 2,
                Err(refusal) => return Err(self.refused(&client, refusal)),
            }
        }
        Ok(found)
    }

    /// The newest committed value of a key, if this member is the only voter of its range and no transaction is in doubt there.
    pub(super) fn get_now(&self, database: DatabaseId, key: &Bytes) -> Option<Option<Bytes>> {
        self.ranges.shared.check_usable(false).ok()?;
        let map = self.ranges.shared.map();
        let range = map.created(database.0)?.layout.holder(key)?;
        let view = self
            .ranges
            .shared
            .handle
            .read_now(range)
            .then(|| self.ranges.shared.view(range))??;
        let standing = view.standing();
        let is_settled = standing.undecided == 0 && view.sealed_for().is_none();
        if !standing.has_begun || !is_settled || !standing.bounds.contains(key) {
            return None;
        }
        Some(
            view.get(key, Timestamp::MAX)
                .ok()?
                .map(|version| version.value),
        )
    }

    pub(super) async fn erase(
        &self,
        database: DatabaseId,
        mut span: Span,
        floor: u64,
    ) -> Result<(), StoreError> {
        self.ranges.shared.check_usable(true).map_err(of_error)?;
        let client = self.client(database);
        while span.start < span.end {
            let map = self.map_with(database).await?;
            let row = client.row(&map).ok_or_else(no_database)?;
            let holder = row.ranges.range::<Bytes, _>(..=&span.start).next_back();
            let (start, range) = holder.expect("the first range starts at the empty key");
            if *start == span.start && !self.ranges.shared.is_short_of_space() {
                // Even a manual split has no purpose within an erased storage.
                self.ranges
                    .placement
                    .set_mergeable(row.keyspace.creation, start, true)
                    .await
                    .map_err(of_error)?;
            }
            let end = Some(&range.end)
                .filter(|end| !end.is_empty() && **end < span.end)
                .unwrap_or(&span.end)
                .clone();
            let within = ranged::Span {
                start: span.start.clone(),
                end: end.clone(),
            };
            if self
                .ranges
                .shared
                .erase(raft_log::GroupId(range.number), within, Timestamp(floor))
                .await
            {
                span.start = end;
            } else if !client.pause().await {
                return Err(self.refused(&client, Refusal::NoLeader));
            }
        }
        Ok(())
    }

    /// Reads a page from the first range of a span, in the order of the scan.
    pub(super) async fn scan(
        &self,
        database: DatabaseId,
        span: Span,
        direction: Direction,
        keys_max: usize,
        at: u64,
        filter: Bytes,
    ) -> Result<Page, StoreError> {
        let (at, is_backward) = (Timestamp(at), direction == Direction::Backward);
        let mut map = self.begin_read(database, at).await?;
        if span.start >= span.end || keys_max == 0 {
            let text = "a scan needs a span that is not empty, and a limit above 0";
            return Err(StoreError::new(Kind::Invalid, text));
        }
        let client = self.client(database);
        loop {
            let row = client.row(&map).ok_or_else(no_database)?;
            let holder = match is_backward {
                true => row.ranges.range::<Bytes, _>(..&span.end).next_back(),
                false => row.ranges.range::<Bytes, _>(..=&span.start).next_back(),
            };
            let (start, range) = holder.expect("the first range starts at the empty key");
            let end = Some(&range.end).filter(|end| !end.is_empty() && **end < span.end);
            let within = Span {
                start: start.max(&span.start).clone(),
                end: end.unwrap_or(&span.end).clone(),
            };
            let page = PageRead {
                at,
                span: of_span(within.clone()),
                keys_max,
                is_backward,
            };
            let range = raft_log::GroupId(range.number);
            let told = self
                .ranges
                .shared
                .ask_page(range, page, filter.clone())
                .await;
            let mut told = told.unwrap_or(Told::Nothing);
            if let Told::Found(outcomes, _) = &mut told
                && let Some(Outcome::Found(found)) = outcomes.pop()
            {
                return Ok(to_page(found, span, within, is_backward));
            }
            self.before_retry(&client, range, told).await?;
            map = self.ranges.shared.map();
        }
    }

    /// Commits with timestamps from a fence. A new attempt draws only after the previous one has failed for good, so a broken fence
    /// means that nothing was written.
    pub(super) async fn commit(
        &self,
        database: DatabaseId,
        commit: Commit,
        fence: &dyn Fence,
    ) -> Result<Committed, StoreError> {
        let writes = !commit.writes.is_empty();
        self.ranges.shared.check_usable(writes).map_err(of_error)?;
        let bytes = check_writes(&commit.writes)?;
        let map = self.map_with(database).await?;
        if map.is_full(database.0) && commit.puts_rows() {
            self.ranges
                .shared
                .check_quota(database.0)
                .await
                .map_err(of_error)?;
        }
        history::begin(&self.ranges.shared);
        let mut client = self.client(database);
        client.terms.fence = Some(fence);
        let size = (commit.writes.len() + commit.checks.len()) / LARGE_KEYS + bytes / LARGE_BYTES;
        if writes && size >= LARGE_SIZE {
            let pauses = LARGE_PAUSES + u32::from(u16::try_from(size).unwrap_or(u16::MAX));
            client.terms.holds = Some((self.draw().await?, pauses));
            client.terms.patience += PATIENCE_PER_PAUSE * pauses;
        }
        let writes = commit.writes.into_iter().map(|(key, value)| match value {
            Some(value) => Operation::Put(key, value),
            None => Operation::Delete(key),
        });
        let checks = commit.checks.into_iter().map(of_check);
        let request = Request {
            operations: writes.chain(checks).collect(),
            id: None,
            at: Timestamp::ZERO,
        };
        let executed = pin!(execute(&client, &request));
        let done = self.stalls.guard(&self.ranges.shared, executed).await;
        self.conclude(
            &client,
            fence,
            &request.operations,
            done.ok_or_else(stalled)?,
        )
    }

    /// Translates the outcome of a commit with these operations.
    pub(super) fn conclude(
        &self,
        client: &Client<'_>,
        fence: &dyn Fence,
        operations: &[Operation],
        done: Result<ranged::Done, Refusal>,
    ) -> Result<Committed, StoreError> {
        self.ranges.shared.counts.ended(&done);
        let done = match done {
            Ok(done) if done.is_committed => done,
            // The failed check could not be read again in time.
            Ok(_) => return Err(of_refusal(Refusal::Conflict(Bytes::new()))),
            Err(Refusal::NoLeader) if fence.is_broken() => {
                let text = "the transaction lost its locks, because this member was out of contact with the cluster";
                return Err(StoreError::new(Kind::LocksLost, text));
            }
            Err(refusal) => return Err(self.refused(client, refusal)),
        };
        self.saw(done.at.0);
        let (layout, mut ranges) = (client.layout(), BTreeSet::new());
        for operation in operations {
            match operation.is_about_many() {
                true => ranges.extend(layout.pieces(operation).iter().map(|piece| piece.range)),
                false => ranges.extend(layout.holder(operation.key())),
            }
        }
        let leader = |range| self.ranges.shared.leader(range).map_or(0, |id| id.0);
        Ok(Committed {
            timestamp: done.at.0,
            ranges: ranges.iter().map(|id| (id.0, leader(*id))).collect(),
        })
    }
}

/// Checks the order and the limits of writes, and returns their bytes.
fn check_writes(writes: &[(Bytes, Option<Bytes>)]) -> Result<usize, StoreError> {
    let is_ascending = writes.is_sorted_by(|one, next| one.0 < next.0);
    if !is_ascending || writes.first().is_some_and(|(key, _)| key.is_empty()) {
        return Err(disordered());
    }
    let mut bytes = 0;
    for (key, value) in writes {
        check_lengths(key, value.as_deref())?;
        bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
    }
    check_limit(
        writes.len(),
        COMMIT_KEYS_MAX,
        "the transaction writes",
        "keys",
    )?;
    check_limit(bytes, COMMIT_BYTES_MAX, "the transaction writes", "bytes")?;
    Ok(bytes)
}

pub(super) fn disordered() -> StoreError {
    let text = "the keys of a commit must be distinct, in ascending order, and not empty";
    StoreError::new(Kind::Invalid, text)
}

#[inline]
pub(super) fn check_lengths(key: &[u8], value: Option<&[u8]>) -> Result<(), StoreError> {
    check_limit(key.len(), KEY_BYTES_MAX, "a key has", "bytes")?;
    check_limit(
        value.map_or(0, <[u8]>::len),
        VALUE_BYTES_MAX,
        "a row has",
        "bytes",
    )
}

#[inline]
fn check_limit(count: usize, limit: usize, subject: &str, unit: &str) -> Result<(), StoreError> {
    if count <= limit {
        return Ok(());
    }
    let text = format!("{subject} {count} {unit}, but the limit is {limit}");
    Err(StoreError::new(Kind::TooLarge, text))
}

pub(super) fn of_check(check: Check) -> Operation {
    match check {
        Check::Key(key, digest) => Operation::Check(Keys::One(key), Expected::Digest(digest)),
        Check::Span(span, digest) => {
            Operation::Check(Keys::Span(of_span(span)), Expected::Digest(digest))
        }
    }
}

fn of_span(Span { start, end }: Span) -> ranged::Span {
    ranged::Span { start, end }
}

fn to_found(outcome: Outcome) -> Found {
    let found = match outcome {
        Outcome::Found(found) => found,
        _ => ranged::Found::default(),
    };
    Found {
        digest: found.digest,
        value: found.pairs.into_shared().next().map(|(_, value)| value),
    }
}

/// `within` is the part of `span` that the range was asked for.
fn to_page(found: ranged::Found, span: Span, within: Span, is_backward: bool) -> Page {
    let bound = match (found.next.is_empty(), is_backward) {
        (false, _) => found.next,
        (true, true) => within.start,
        (true, false) => within.end,
    };
    let (mut low, mut high) = (span.clone(), span);
    (low.end, high.start) = (bound.clone(), bound);
    let (read, rest) = if is_backward {
        (high, low)
    } else {
        (low, high)
    };
    Page {
        pairs: found.pairs.into_shared().collect(),
        check: Check::Span(read, found.digest),
        rest: Some(rest).filter(|rest| rest.start < rest.end),
    }
}
