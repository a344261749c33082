//! The one implementation of [`Transaction`], over the backend of either package.
//!
//! The protocol has no backward scan. A backward page is the end of a forward read, and the transaction depends on that end alone, by a
//! digest of its own. The read leaves landmarks, so that the pages after it need not begin at the start of the span again.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;

use bytes::Bytes;

use super::draft::{Backend, Draft};
use super::traits::{
    Committed, Direction, Page, PageLimit, RequestId, Savepoint, Span, Timestamp, Transaction,
    TxnError, TxnErrorKind,
};
use crate::v1::{self as pb, operation::Op};

/// Keys from one landmark to the next, at most.
const LANDMARK_KEYS: usize = 256;
/// Bytes of a backward page, unless one pair has more.
const PAGE_BYTES: usize = 1 << 20;

/// A backend that also writes.
pub trait Commit: Backend<Error: Into<TxnError> + Send> {
    /// Carries out checks and writes once, however often it has to send them. `since` was drawn before the id was first sent. A check that
    /// does not hold is a conflict.
    fn commit(
        &self,
        operations: Vec<Op>,
        id: RequestId,
        since: Timestamp,
    ) -> impl Future<Output = Result<Committed, Self::Error>> + Send;
}

/// A transaction of a ranged keyspace.
pub struct Session<B> {
    draft: Draft<B>,
    at: Timestamp,
    /// The timestamp of its beginning, also if it reads an earlier moment.
    since: Timestamp,
    /// Keys at which the read for a backward page may begin. Any key is right; one close to the page saves work.
    landmarks: BTreeSet<Bytes>,
}

impl<B> fmt::Debug for Session<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session")
            .field("at", &self.at)
            .finish_non_exhaustive()
    }
}

fn invalid(text: impl Into<String>) -> TxnError {
    TxnError::new(TxnErrorKind::Invalid, text)
}

/// Whether no key lies from `start` up to `end`. None lies before a zero byte, since keys are not empty.
fn is_empty(start: &Bytes, end: &Bytes) -> bool {
    end <= start || end[..] == [0]
}

impl<B: Commit> Session<B> {
    /// Begins at the timestamp `now`, which was just drawn. `backend` is given the moment to read.
    ///
    /// # Errors
    /// [`TxnErrorKind::Invalid`] for an `at` that no answer can have had.
    pub fn begin(
        now: Timestamp,
        at: Option<Timestamp>,
        backend: impl FnOnce(Timestamp) -> B,
    ) -> Result<Self, TxnError> {
        let at = at.unwrap_or(now);
        if !(1..=now).contains(&at) {
            return Err(invalid(format!(
                "{at} is not a past timestamp; use one from an earlier response"
            )));
        }
        Ok(Self {
            draft: Draft::new(backend(at)),
            at,
            since: now,
            landmarks: BTreeSet::new(),
        })
    }

    /// The last page of an interval that is not empty, greatest key first. An empty `end` is none.
    async fn scan_back(&mut self, start: Bytes, end: Bytes, limit: u32) -> Result<Page, B::Error> {
        let limit = match limit {
            0 => usize::MAX,
            limit => limit as usize,
        };
        let (first, pairs) = self.last_stored(&start, &end, limit).await?;
        let digest = Op::Digest(pb::Digest {
            start: first.clone(),
            end: end.clone(),
        });
        let found = pb::Found {
            pairs,
            ..self.draft.read_one(digest).await?
        };
        let scan = pb::Scan {
            start: first,
            end,
            limit: 0,
        };
        let mut pairs = self.draft.buffer().scanned(&scan, found, false).pairs;
        pairs.reverse();
        // Own writes may have made the page too long.
        let next = match pairs.len() > limit {
            true => pairs[limit - 1].0.clone(),
            false => scan.start,
        };
        pairs.truncate(limit);
        let next = Some(next).filter(|next| !is_empty(&start, next));
        Ok(Page { pairs, next })
    }

    /// A key of the interval, and all stored pairs from there to its end: no more than a page holds.
    async fn last_stored(
        &mut self,
        start: &Bytes,
        end: &Bytes,
        limit: usize,
    ) -> Result<(Bytes, Vec<pb::KeyValue>), B::Error> {
        let landmark = match end.is_empty() {
            true => self.landmarks.last(),
            false => self.landmarks.range::<Bytes, _>(..end).next_back(),
        };
        let mut first = landmark.map_or(start, |key| key.max(start)).clone();
        let size = |pair: &pb::KeyValue| pair.key.len() + pair.value.len();
        let (mut last, mut bytes, mut next) = (VecDeque::new(), 0, Some(first.clone()));
        while let Some(start) = next {
            let scan = Op::Scan(pb::Scan {
                start,
                end: end.clone(),
                limit: 0,
            });
            let found = self.draft.read_one(scan).await?;
            next = Some(found.next).filter(|next| !next.is_empty());
            let keys = found.pairs.iter().map(|pair| &pair.key);
            let landmarks = keys.step_by(LANDMARK_KEYS).skip(1).chain(&next);
            // Copies, since a slice would keep its whole answer in memory.
            let landmarks = landmarks.map(|key| Bytes::copy_from_slice(key));
            self.landmarks.extend(landmarks);
            bytes += found.pairs.iter().map(size).sum::<usize>();
            last.extend(found.pairs);
            while last.len() > limit || (bytes > PAGE_BYTES && last.len() > 1) {
                bytes -= last.pop_front().as_ref().map_or(0, size);
                first = last[0].key.clone();
            }
        }
        Ok((first, last.into()))
    }
}

impl<B: Commit> Transaction for Session<B> {
    fn timestamp(&self) -> Timestamp {
        self.at
    }

    async fn get(&mut self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, TxnError> {
        let (mut values, mut at_once) = (Vec::with_capacity(keys.len()), keys.len());
        while values.len() < keys.len() {
            let rest = &keys[values.len()..];
            at_once = at_once.min(rest.len());
            match self.draft.get(&rest[..at_once]).await.map_err(Into::into) {
                Ok(found) => values.extend(found),
                Err(error) if error.kind() == TxnErrorKind::TooLarge && at_once > 1 => at_once /= 2,
                Err(error) => return Err(error),
            }
        }
        Ok(values)
    }

    async fn scan(&mut self, span: Span, PageLimit(limit): PageLimit) -> Result<Page, TxnError> {
        let (start, end) = match span.end {
            Some(end) if is_empty(&span.start, &end) => return Ok(Page::default()),
            end => (span.start, end.unwrap_or_default()),
        };
        if span.direction == Direction::Forward {
            let scan = pb::Scan { start, end, limit };
            return self.draft.scan(scan).await.map_err(Into::into);
        }
        if self.draft.backend().is_hashed().await.map_err(Into::into)? {
            return Err(invalid(
                "the keys of a hashed keyspace are unordered; scan them forwards",
            ));
        }
        self.scan_back(start, end, limit).await.map_err(Into::into)
    }

    fn put(&mut self, key: Bytes, value: Bytes) {
        self.draft.write(&key, Some(&value));
    }

    fn delete(&mut self, key: Bytes) {
        self.draft.write(&key, None);
    }

    fn savepoint(&mut self) -> Savepoint {
        self.draft.savepoint()
    }

    fn roll_back_to(&mut self, to: Savepoint) -> Result<(), TxnError> {
        self.draft.roll_back_to(to).map_err(invalid)
    }

    async fn commit(self, id: RequestId) -> Result<Committed, TxnError> {
        if !self.draft.has_writes() {
            return Ok(Committed {
                timestamp: self.at,
                affected: Vec::new(),
            });
        }
        let operations = self.draft.take_operations();
        let done = self.draft.backend().commit(operations, id, self.since);
        done.await.map_err(Into::into)
    }
}
