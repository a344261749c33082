//! Reads of ranges, lists and transactions that only read: each from one snapshot of the store, on the thread that asks.

use std::fmt;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use super::order::Plan;
use super::read::{Fail, View, behind, bound, check_revision, check_txn_revision, header};
use super::write::{branch, plan_txn};
use crate::Error;
use crate::state::opened::Opened;
use crate::state::store::Store;
use crate::state::tally::Seen;
use crate::state::types::RangePart;
use flotilla_engine::EngineError;
use flotilla_proto::etcdserverpb::{
    RangeRequest, RangeResponse, ResponseOp, TxnRequest, TxnResponse, request_op::Request,
    response_op::Response,
};
use flotilla_proto::mvccpb::KeyValue;

/// Bytes of keys and values of a list that is answered at once.
const AT_ONCE_BYTES_MAX: usize = 128 << 10;
/// Keys of a list from which on two threads read it.
const SHARED_KEYS_MIN: u64 = 8_192;

/// A range, or a half of one, that is read from one snapshot by whichever thread.
pub struct Scan {
    pub(super) opened: Arc<Opened>,
    pub(super) request: RangeRequest,
}

impl fmt::Debug for Scan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scan")
            .field("request", &self.request)
            .finish_non_exhaustive()
    }
}

impl Scan {
    /// The answer, if it is short and all that it needs is in memory: the caller need not wait for the engine.
    #[must_use]
    pub(crate) fn at_once(&self) -> Option<RangeResponse> {
        let revision = self.opened.meta.revision;
        self.opened.view().range_at_once(&self.request, revision)
    }

    /// Two halves, if it is a list that is so long that two threads had better read it. The answer to the list has the keys of both, and
    /// the sum of their counts.
    #[must_use]
    pub(crate) fn halves(&self) -> Option<[Self; 2]> {
        if self.request.limit > 0 {
            return None;
        }
        let (view, revision) = (self.opened.view(), self.opened.meta.revision);
        let middle = view.middle_of_list(&self.request, revision, SHARED_KEYS_MIN)?;
        let mut halves = [(); 2].map(|()| Self {
            opened: Arc::clone(&self.opened),
            request: self.request.clone(),
        });
        halves[0].request.range_end = middle.clone();
        halves[1].request.key = middle;
        Some(halves)
    }

    /// Reads it. `store` is the one that gave it.
    ///
    /// # Errors
    /// An internal error when the engine fails.
    pub fn range(self, store: &Store) -> Result<RangeResponse, Error> {
        store.answer(&self.opened, &self.request)
    }

    /// The same, but the keys go to `write` one by one, and are not in the answer, unless all have to be seen before the first is
    /// known.
    ///
    /// # Errors
    /// An internal error when the engine fails.
    pub fn list(
        self,
        store: &Store,
        write: &mut dyn FnMut(KeyValue),
    ) -> Result<RangeResponse, Error> {
        let revision = self.opened.meta.revision;
        let response = self.opened.view().list(&self.request, revision, write);
        let response = response.map_err(Fail::Engine)?;
        store.counted(&self.opened, &self.request, response.count);
        Ok(response)
    }
}

impl Store {
    /// A snapshot for a request: a point needs no counts.
    fn open_for(&self, request: &RangeRequest) -> Result<Opened, EngineError> {
        match request.range_end.is_empty() {
            true => self.open(),
            false => self.open_counted(),
        }
    }

    /// Reports how many keys an answer counted one by one.
    fn counted(&self, opened: &Opened, request: &RangeRequest, count: i64) {
        if opened.counts.is_none() && !request.range_end.is_empty() {
            self.counting().counted(count);
        }
    }

    /// Begins to read a range as of now, or as of the revision that it names.
    ///
    /// # Errors
    /// A compacted or future revision; an internal error when the engine fails.
    pub fn scan(&self, request: RangeRequest) -> Result<Scan, Error> {
        self.counters().add(Seen::Range, 1);
        let opened = self.open_for(&request).map_err(Fail::Engine)?;
        check_revision(request.revision, opened.meta.revision, opened.meta.compact)?;
        let opened = Arc::new(opened);
        Ok(Scan { opened, request })
    }

    /// Answers a range from one snapshot. The header holds the current revision only.
    ///
    /// # Errors
    /// A compacted or future revision; an internal error when the engine fails.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        self.counters().add(Seen::Range, 1);
        let opened = self.open_for(request).map_err(Fail::Engine)?;
        check_revision(request.revision, opened.meta.revision, opened.meta.compact)?;
        self.answer(&opened, request)
    }

    fn answer(&self, opened: &Opened, request: &RangeRequest) -> Result<RangeResponse, Error> {
        let response = opened.view().range(request, opened.meta.revision);
        let response = response.map_err(Fail::Engine)?;
        self.counted(opened, request, response.count);
        Ok(response)
    }

    /// The first keys of a range, at most so many, and no more once there are so many bytes of them. Limit, order and
    /// filters of the request do not count, and it must have an end.
    ///
    /// # Errors
    /// A compacted or future revision; an internal error when the engine fails.
    pub(crate) fn range_part(
        &self,
        request: &RangeRequest,
        keys_max: usize,
        bytes_max: usize,
    ) -> Result<RangePart, Error> {
        self.counters().add(Seen::Range, 1);
        let answer = || -> Result<RangePart, Fail> {
            let opened = self.open()?;
            let meta = &opened.meta;
            check_revision(request.revision, meta.revision, meta.compact)?;
            let revision = meta.revision;
            let part = opened.view().part(request, revision, keys_max, bytes_max);
            let (kvs, more) = part?;
            Ok(RangePart {
                kvs,
                revision,
                more,
            })
        };
        Ok(answer()?)
    }

    /// Answers a transaction whose operations are all ranges, from one snapshot.
    ///
    /// # Errors
    /// As for [`Store::range`]; `Internal` for a transaction that writes or nests.
    pub(crate) fn read_txn(&self, request: &TxnRequest) -> Result<TxnResponse, Error> {
        let answer = || -> Result<TxnResponse, Fail> {
            let opened = match has_range(request) {
                true => self.open_counted()?,
                false => self.open()?,
            };
            let meta = &opened.meta;
            let view = opened.view();
            let mut path = Vec::new();
            plan_txn(&view, request, &mut path)?;
            let succeeded = path[0];
            let mut ranges = Vec::new();
            for op in branch(request, succeeded) {
                let Some(Request::RequestRange(range)) = op.request.as_ref() else {
                    let text = "a transaction that writes has to be proposed".to_owned();
                    return Err(Error::Internal(text).into());
                };
                check_txn_revision(range.revision, meta.revision, meta.compact)?;
                ranges.push(range);
            }
            self.counters().add(Seen::Txn, 1);
            self.counters().add(Seen::Range, ranges.len() as u64);
            let mut responses = Vec::with_capacity(ranges.len());
            for range in ranges {
                let response = view.range(range, meta.revision)?;
                self.counted(&opened, range, response.count);
                responses.push(ResponseOp {
                    response: Some(Response::ResponseRange(response)),
                });
            }
            Ok(TxnResponse {
                header: header(meta.revision),
                succeeded,
                responses,
            })
        };
        Ok(answer()?)
    }
}

impl View<'_> {
    /// The first live keys of a range as of a revision, at most so many, and no more once there are so many bytes of
    /// them; and whether there are others.
    fn part(
        &self,
        request: &RangeRequest,
        newest: i64,
        keys_max: usize,
        bytes_max: usize,
    ) -> Result<(Vec<KeyValue>, bool), EngineError> {
        let (mut kvs, mut bytes, mut more) = (Vec::new(), 0, false);
        self.visit(request, newest, keys_max, |kv| {
            more = kvs.len() >= keys_max || bytes >= bytes_max;
            if more {
                return ControlFlow::Break(());
            }
            bytes += kv.key.len() + kv.value.len();
            kvs.push(kv);
            ControlFlow::Continue(())
        })?;
        Ok((kvs, more))
    }

    /// As [`Self::range`], if all that the answer needs is in memory and it is short: whoever asks need not wait for the
    /// engine.
    fn range_at_once(&self, request: &RangeRequest, newest: i64) -> Option<RangeResponse> {
        let blocks = self.blocks.as_ref()?;
        if !is_newest_list(request, newest) {
            return None;
        }
        let limit = usize::try_from(request.limit).ok();
        let limit = limit.filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        let end = (request.range_end != [0][..]).then_some(&request.range_end[..]);
        let mut response = RangeResponse {
            header: header(newest),
            ..RangeResponse::default()
        };
        let mut bytes = 0;
        let rest = blocks.visit(request.key.clone(), end, &mut |kv| {
            bytes += kv.key.len() + kv.value.len();
            response.kvs.push(kv);
            match response.kvs.len() < limit && bytes <= AT_ONCE_BYTES_MAX {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        });
        if rest.is_some() || bytes > AT_ONCE_BYTES_MAX {
            return None;
        }
        response.count = i64::try_from(response.kvs.len()).unwrap_or(i64::MAX);
        if response.kvs.len() >= limit {
            let next = behind(&response.kvs.last()?.key);
            let behind = blocks.count_at_once(&next, end)?;
            (response.count, response.more) = (response.count + behind, behind > 0);
        }
        Some(response)
    }

    /// A key in the middle of a list of at least so many keys.
    fn middle_of_list(&self, request: &RangeRequest, newest: i64, keys_min: u64) -> Option<Bytes> {
        if !is_newest_list(request, newest) {
            return None;
        }
        let counts = self.blocks?.counts;
        counts.middle(&request.key, bound(&request.range_end), keys_min)
    }

    /// As [`Self::range`], but the keys go to `write` one by one, and are not in the answer. A request that has to see all
    /// keys before it can answer is answered as ever.
    fn list(
        &self,
        request: &RangeRequest,
        newest: i64,
        write: &mut dyn FnMut(KeyValue),
    ) -> Result<RangeResponse, EngineError> {
        if !Plan::of(request).plain() || request.count_only || request.range_end.is_empty() {
            return self.range(request, newest);
        }
        let limit = usize::try_from(request.limit).ok();
        let limit = limit.filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        let (mut written, mut next) = (0, None);
        self.visit(request, newest, limit, |kv| {
            if written == limit {
                next = Some(kv.key);
                return ControlFlow::Break(());
            }
            written += 1;
            write(kv);
            ControlFlow::Continue(())
        })?;
        let mut response = RangeResponse {
            header: header(newest),
            count: i64::try_from(written).unwrap_or(i64::MAX),
            more: next.is_some(),
            ..RangeResponse::default()
        };
        if let Some(key) = next {
            let rest = RangeRequest {
                key,
                count_only: true,
                ..request.clone()
            };
            response.count += self.range(&rest, newest)?.count;
        }
        Ok(response)
    }
}

/// Whether a request asks for keys with their values, as they lie in the newest state.
fn is_newest_list(request: &RangeRequest, newest: i64) -> bool {
    let is_list = !request.range_end.is_empty() && !request.count_only && !request.keys_only;
    let is_newest = request.revision <= 0 || request.revision == newest;
    is_list && is_newest && Plan::of(request).plain()
}

/// Whether a transaction reads a range, in either branch.
fn has_range(txn: &TxnRequest) -> bool {
    let mut ops = txn.success.iter().chain(&txn.failure);
    ops.any(|op| match &op.request {
        Some(Request::RequestRange(range)) => !range.range_end.is_empty(),
        _ => false,
    })
}
