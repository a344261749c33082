//! Change feeds of a ranged keyspace. The thread that waits for the next transaction does the feed's work.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use flotilla_keyspace::ranged::{Feed, RangedError, RangedKeyspaces as _, wire};
use flotilla_proto::txn::Fragments;
use flotilla_proto::v1::{CommittedTransaction, KeyChange};
use multiraft::ranged::{Refusal, Timestamp};

use super::{Ranged, explain, ranges};
use crate::shared::Shared;
use crate::sync::SyncBarrier;
use crate::wait::{block_on, block_within};
use crate::{Error, ErrorKind, KeyRange, Result};

/// All that one transaction changed among the watched keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangedChanges {
    /// The timestamp of its commit.
    pub timestamp: u64,
    /// The keys with their new values, or with none if it deleted them; never empty.
    pub changes: Vec<(Bytes, Option<Bytes>)>,
}

/// The committed transactions of a ranged keyspace, in timestamp order and each once. The iterator waits for the next one. It ends after an
/// error, and when the database is closed.
pub struct RangedWatch {
    feed: Feed,
    fragments: Fragments,
    pending: VecDeque<CommittedTransaction>,
    /// The first timestamp after the pending transactions.
    next: u64,
    /// None after a failed sync or a transaction that is too large, which end the watch.
    barrier: Option<SyncBarrier>,
    shared: Weak<Shared>,
}

impl fmt::Debug for RangedWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RangedWatch")
            .field("resume_from", &self.resume_from())
            .finish_non_exhaustive()
    }
}

impl Ranged {
    /// Watches the transactions from now on. A hashed keyspace takes only `..`.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// let db = flotilla::Db::open(dir.path())?;
    /// let jobs = db.ranged("jobs", flotilla::Spread::Hashed(4))?;
    /// let mut watch = jobs.watch(..)?;
    /// let mut txn = jobs.begin()?;
    /// txn.put("todo/1", "sail");
    /// let timestamp = txn.commit()?;
    /// assert_eq!(watch.next().expect("the database is open")?.timestamp, timestamp);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Ranged::begin`]; [`ErrorKind::Invalid`] for an empty interval.
    pub fn watch(&self, keys: impl KeyRange) -> Result<RangedWatch> {
        self.watch_from(keys, 0)
    }

    /// Watches the transactions from a timestamp on, such as an earlier [`RangedWatch::resume_from`]; 0 is now.
    ///
    /// # Errors
    /// As for [`Ranged::watch`]; [`ErrorKind::Compacted`] if the timestamp is older than the keyspace's history.
    pub fn watch_from(&self, keys: impl KeyRange, timestamp: u64) -> Result<RangedWatch> {
        let keys = keys.keys();
        if keys.is_empty() {
            return Err(Error::new(
                ErrorKind::Invalid,
                "the interval to watch has no keys",
            ));
        }
        let (start, end) = keys.on_wire();
        let span = wire::span(start, end);
        let mut watch = RangedWatch {
            feed: ranges(&self.shared)?.watch(&self.name, span, Timestamp(timestamp)),
            fragments: Fragments::default(),
            pending: VecDeque::new(),
            next: timestamp,
            barrier: Some(SyncBarrier::new(&self.shared.log)),
            shared: Arc::downgrade(&self.shared),
        };
        block_on(watch.receive())?;
        self.shared.check()?;
        Ok(watch)
    }
}

impl RangedWatch {
    /// The timestamp from which another watch continues this one. It also advances while the watch waits and nothing changes.
    #[must_use]
    pub fn resume_from(&self) -> u64 {
        self.pending
            .front()
            .map_or(self.next, |first| first.timestamp)
    }

    /// The next transaction, in async code of any runtime. None when the watch has ended. Can be dropped, and called again.
    pub async fn changed(&mut self) -> Option<Result<RangedChanges>> {
        loop {
            if let Err(error) = self.barrier.as_mut()?.pass().await {
                self.barrier = None;
                return Some(Err(error));
            }
            if let Some(CommittedTransaction { timestamp, changes }) = self.pending.pop_front() {
                let pair = |one: KeyChange| (one.key, (!one.deleted).then_some(one.value));
                let changes = changes.into_iter().map(pair).collect();
                return Some(Ok(RangedChanges { timestamp, changes }));
            }
            match self.receive().await {
                Ok(true) => {}
                Ok(false) => return None,
                Err(error) => return Some(Err(error)),
            }
        }
    }

    /// The next transaction, waited for at most so long. None when there was none, and when the watch has ended.
    pub fn next_within(&mut self, at_most: Duration) -> Option<Result<RangedChanges>> {
        block_within(self.changed(), at_most).flatten()
    }

    /// Takes one response of the feed. False at its end.
    async fn receive(&mut self) -> Result<bool> {
        let error = match self.feed.next().await {
            Ok(None) => return Ok(false),
            Ok(Some(response)) => {
                let response = self.fragments.try_join(response).map_err(|text| {
                    self.barrier = None;
                    Error::new(ErrorKind::TooLarge, text)
                })?;
                (self.pending, self.next) = (response.transactions.into(), response.next);
                if let Some(barrier) = self.barrier.as_mut().filter(|_| !self.pending.is_empty()) {
                    barrier.raise();
                }
                return Ok(true);
            }
            Err(RangedError::Refused(_, Refusal::History(oldest))) => {
                let text = format!(
                    "the changes from {} on have expired; the history begins at {oldest}",
                    self.next
                );
                Error::new(ErrorKind::Compacted, text)
            }
            Err(error) => explain(error),
        };
        // A node that has stopped looks like one without a leader.
        match self.shared.upgrade().map(|shared| shared.check()) {
            Some(Ok(())) => Err(error),
            Some(Err(failure)) if failure.kind() != ErrorKind::Closed => Err(failure),
            _ => Ok(false),
        }
    }
}

impl Iterator for RangedWatch {
    type Item = Result<RangedChanges>;

    fn next(&mut self) -> Option<Self::Item> {
        block_on(self.changed())
    }
}
