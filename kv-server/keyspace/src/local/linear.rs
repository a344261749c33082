//! Keys, watches and leases of a keyspace that this member holds a copy of.

use std::sync::Arc;

use bytes::Bytes;

use super::LocalKeyspace;
use crate::Error;
use crate::auth::{check_range, check_txn};
use crate::mvcc::{Backup, RangePart, Scan, Store, Tally, Watched};
use crate::scan::answered;
use crate::watch::{KeyRange, Token, WatchHub};
use flotilla_proto::etcdserverpb::request_op::Request;
use flotilla_proto::etcdserverpb::{
    HashKvResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};
use flotilla_proto::mvccpb::KeyValue;

/// Former values of keys that need no other thread to be looked up.
pub const BEFORE_AT_ONCE: usize = 8;

/// Where the revisions of a keyspace stand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Revisions {
    /// The newest one.
    pub newest: i64,
    /// Reads below this one fail; -1 before the first compaction.
    pub compacted: i64,
    /// Compaction has removed what it may up to this one.
    pub removed: i64,
}

/// Takes the keys of a list one by one, so that a front end has them in memory once, as it sends them.
pub trait KeySink: Default + Send + 'static {
    /// The next key.
    fn push(&mut self, kv: KeyValue);

    /// All keys of the next part, which another thread has read.
    fn append(&mut self, others: Self);
}

impl LocalKeyspace {
    /// Refuses an answer that was read while users or roles changed, as etcd does.
    fn still<T>(&self, answer: T) -> Result<T, Error> {
        match self.access.who() {
            Some(who) if self.store().auth().revision() != who.revision => {
                Err(Error::AuthOldRevision)
            }
            _ => Ok(answer),
        }
    }
}

/// Whether a transaction reads single keys only, and how many.
fn points(request: &TxnRequest) -> Option<usize> {
    let ops = request.success.iter().chain(&request.failure);
    let mut ranges = ops.filter_map(|op| match &op.request {
        Some(Request::RequestRange(range)) => Some(&range.range_end),
        _ => None,
    });
    let are_points =
        ranges.all(Bytes::is_empty) && request.compare.iter().all(|c| c.range_end.is_empty());
    are_points.then(|| request.compare.len() + request.success.len() + request.failure.len())
}

/// The calls of an etcd keyspace. The headers of responses carry only the revision.
impl LocalKeyspace {
    /// Where its revisions stand.
    #[must_use]
    pub fn revisions(&self) -> Revisions {
        let store = self.store();
        Revisions {
            newest: store.revision(),
            compacted: store.compact_revision(),
            removed: store.finished_compact_revision(),
        }
    }

    /// Reads a key or a range.
    pub async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Error> {
        self.check_sound()?;
        (self.access).check(|state, who| check_range(state, who, &request))?;
        let store = self.store();
        let response = if request.range_end.is_empty() {
            let read = move |store: &Store| store.range(&request);
            self.parts.readers.run(store, 1, read).await?
        } else if request.count_only {
            // Without a snapshot that waits in the queue.
            self.read(move |store| store.range(&request)).await?
        } else {
            let scan = store.scan(request)?;
            match scan.at_once() {
                Some(response) => response,
                None => self.read(move |store| scan.range(store)).await?,
            }
        };
        self.still(response)
    }

    /// The same, and long lists are in the sink rather than in the answer.
    pub async fn list<S: KeySink>(
        &self,
        request: RangeRequest,
    ) -> Result<(RangeResponse, S), Error> {
        self.check_sound()?;
        if request.range_end.is_empty() || request.count_only {
            return Ok((self.range(request).await?, S::default()));
        }
        (self.access).check(|state, who| check_range(state, who, &request))?;
        let scan = self.store().scan(request)?;
        if let Some(response) = scan.at_once() {
            return self.still((response, S::default()));
        }
        let read = |scan: Scan| {
            let store = Arc::clone(self.store());
            self.parts.scans.begin(move || {
                let mut keys = S::default();
                let response = scan.list(&store, &mut |kv| keys.push(kv))?;
                Ok::<_, Error>((response, keys))
            })
        };
        let found = match scan.halves() {
            Some([first, second]) => {
                // Both begin before one is waited for.
                let (first, second) = (read(first)?, read(second)?);
                let (mut response, mut keys) = answered(first).await?;
                let (rest, others): (RangeResponse, S) = answered(second).await?;
                response.count += rest.count;
                keys.append(others);
                (response, keys)
            }
            None => answered(read(scan)?).await?,
        };
        self.still(found)
    }

    /// The first keys of a range that has an end: at most so many, and no more once there are so many bytes of them. Limit, order and
    /// filters of the request do not count.
    pub async fn part(
        &self,
        request: RangeRequest,
        keys_max: usize,
        bytes_max: usize,
    ) -> Result<RangePart, Error> {
        self.check_sound()?;
        (self.access).check(|state, who| check_range(state, who, &request))?;
        let read = move |store: &Store| store.range_part(&request, keys_max, bytes_max);
        let part = self.read(read).await?;
        self.still(part)
    }

    /// Runs a transaction that only reads, without a command.
    pub async fn read_txn(&self, request: TxnRequest) -> Result<TxnResponse, Error> {
        self.check_sound()?;
        (self.access).check(|state, who| check_txn(state, who, &request, &|_| Ok(())))?;
        let keys = points(&request);
        let read = move |store: &Store| store.read_txn(&request);
        let response = match keys {
            Some(keys) => self.parts.readers.run(self.store(), keys, read).await?,
            None => self.read(read).await?,
        };
        self.still(response)
    }

    /// The newest changes, as they come.
    #[must_use]
    pub fn events(&self) -> &Arc<WatchHub> {
        &self.parts.state.events
    }

    /// About `bytes_max` bytes of the changes from a revision on. A large revision has only the events of `watchers`. The caller checks
    /// who may see them.
    pub async fn watched(
        &self,
        from: i64,
        bytes_max: usize,
        watchers: Arc<[(Token, KeyRange)]>,
    ) -> Result<Watched, Error> {
        self.check_sound()?;
        self.read(move |store| store.watched(from, bytes_max, &watchers))
            .await
    }

    /// Keys as they were before a change at a revision: none for one that was absent or is compacted. Up to [`BEFORE_AT_ONCE`] of them
    /// are looked up by the thread that asks. The caller judges who may see them.
    pub async fn before(&self, keys: Vec<(Bytes, i64)>) -> Result<Vec<Option<KeyValue>>, Error> {
        self.check_sound()?;
        let is_short = keys.len() <= BEFORE_AT_ONCE;
        let read = move |store: &Store| {
            let keys = keys.iter();
            keys.map(|(key, revision)| store.kv_before(key, *revision))
                .collect()
        };
        match is_short {
            true => read(self.store()),
            false => self.read(read).await,
        }
    }

    /// The ids of all leases, in the order in which they end, for a caller who may read all their keys.
    pub async fn leases(&self) -> Result<Vec<i64>, Error> {
        self.check_sound()?;
        self.access.known()?;
        let leases = self.parts.state.lessor.by_end(self.store().leases());
        let leases: Vec<i64> = leases.into_iter().map(|lease| lease.id).collect();
        if self.access.is_free() {
            return Ok(leases);
        }
        let access = self.access.clone();
        let judged = move |store: &Store| {
            for id in &leases {
                for key in store.lease_keys(*id)? {
                    access.check(|state, who| state.check_read(who, &key, &[]))?;
                }
            }
            Ok(leases)
        };
        let leases = self.read(judged).await?;
        self.still(leases)
    }

    /// The keys of a lease in order, for a caller who may read them.
    pub async fn lease_keys(&self, id: i64) -> Result<Vec<Bytes>, Error> {
        self.check_sound()?;
        let keys = self.read(move |store| store.lease_keys(id)).await?;
        self.access.check(|state, who| {
            let mut keys = keys.iter();
            keys.try_for_each(|key| state.check_read(who, key, &[]))
        })?;
        self.still(keys)
    }

    /// Refuses a caller who may not write the keys of a lease: renewing it keeps them.
    pub async fn may_renew(&self, id: i64) -> Result<(), Error> {
        self.access.known()?;
        if self.access.is_free() {
            return Ok(());
        }
        let keys = self.read(move |store| store.lease_keys(id)).await?;
        self.access.check(|state, who| {
            let mut keys = keys.iter();
            keys.try_for_each(|key| state.check_write(who, key, &[]))
        })?;
        self.still(())
    }

    /// Asks for a record of what leases have left, so that the next leader knows.
    pub fn record_rests(&self) {
        self.parts.state.lessor.record_rests();
    }

    /// True once it is there, and on a member that does not lead.
    #[must_use]
    pub fn are_rests_recorded(&self) -> bool {
        self.parts.state.lessor.are_rests_recorded()
    }

    /// A hash of all versions up to a revision, 0 for the newest.
    pub async fn hash_kv(&self, revision: i64) -> Result<HashKvResponse, Error> {
        self.read(move |store| store.hash_kv(revision)).await
    }

    /// A hash of all that was applied.
    pub async fn state_hash(&self) -> Result<u64, Error> {
        self.read(Store::state_hash).await
    }

    /// All that was applied, to be written as a backup.
    pub fn backup(&self) -> Result<Backup, Error> {
        self.check_sound()?;
        self.store().backup()
    }

    /// How many operations this member has seen.
    #[must_use]
    pub fn tally(&self) -> Tally {
        self.store().tally()
    }
}
