//! Reading keys at a revision, from a snapshot or from a batch in progress. Used by the store and by the writer.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use bytes::{Buf, Bytes};

use super::compare::matches;
use super::order::Plan;
use super::walk::Walk;
use crate::Error;
use crate::mvcc::cache::cached::{Blocks, is_behind};
use crate::mvcc::cache::range_cache::{CONTENT_BYTES_MAX, Content};
use crate::state::codec::{self, Keys, LIVE, Latest, PREFIX, REVISION, damaged};
use crate::state::expiry;
use crate::state::live::{self, Live};
use crate::state::revisions::Record;
use crate::state::types::EventKind;
use flotilla_engine::{EngineError, Pair, Snapshot, Trouble};
use flotilla_proto::etcdserverpb::compare::CompareTarget;
use flotilla_proto::etcdserverpb::range_request::SortTarget;
use flotilla_proto::etcdserverpb::{Compare, RangeRequest, RangeResponse, ResponseHeader};
use flotilla_proto::mvccpb::KeyValue;

/// Changes since an older revision that are looked at, instead of all keys, to count what there was.
const CHANGES_MAX: usize = 10_000;
/// Blocks that one range reads as a whole.
const FILLS_MAX: usize = 16;

/// Why a read or a command failed: the caller's fault, or the engine's.
#[derive(Debug)]
pub(crate) enum Fail {
    Api(Error),
    Engine(EngineError),
}

impl From<Error> for Fail {
    fn from(error: Error) -> Self {
        Self::Api(error)
    }
}

impl From<EngineError> for Fail {
    fn from(error: EngineError) -> Self {
        Self::Engine(error)
    }
}

impl From<Fail> for Error {
    fn from(fail: Fail) -> Self {
        match fail {
            Fail::Api(error) => error,
            Fail::Engine(error) if error.trouble() == Trouble::Damage => {
                Self::Damaged(error.to_string())
            }
            Fail::Engine(error) => Self::Internal(error.to_string()),
        }
    }
}

pub(crate) type Pairs<'a> = Box<dyn Iterator<Item = Result<Pair, EngineError>> + 'a>;

/// Is shown a key and its record.
pub(crate) type Visitor<'a> = dyn FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, EngineError> + 'a;

/// What reads need of an engine.
pub(crate) trait Read {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError>;
    fn scan(&self, from: &[u8], to: &[u8]) -> Pairs<'_>;

    /// The engine's snapshot, if no pending changes lie over it.
    fn as_snapshot(&self) -> Option<&dyn Snapshot> {
        None
    }

    /// As [`Read::scan`], without copies where the engine lends its rows.
    fn visit(&self, from: &[u8], to: &[u8], see: &mut Visitor<'_>) -> Result<(), EngineError> {
        for pair in self.scan(from, to) {
            let (key, record) = pair?;
            if see(&key, &record)?.is_break() {
                break;
            }
        }
        Ok(())
    }
}

impl Read for Arc<dyn Snapshot> {
    fn as_snapshot(&self) -> Option<&dyn Snapshot> {
        Some(self.as_ref())
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.as_ref().get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8]) -> Pairs<'_> {
        if from >= to {
            return Box::new(std::iter::empty());
        }
        Box::new(
            self.as_ref()
                .range(Bound::Included(from), Bound::Excluded(to)),
        )
    }

    fn visit(&self, from: &[u8], to: &[u8], see: &mut Visitor<'_>) -> Result<(), EngineError> {
        if from >= to {
            return Ok(());
        }
        let mut failure = None;
        self.cursor(from, to, false).visit(&mut |key, record| {
            let flow = see(key, record).map_err(|error| failure = Some(error));
            flow == Ok(ControlFlow::Continue(()))
        })?;
        failure.map_or(Ok(()), Err)
    }
}

/// The keys of a lease from `from` on, in order.
pub(crate) fn lease_keys<'a>(
    read: &'a dyn Read,
    keys: Keys,
    id: i64,
    from: &[u8],
) -> impl Iterator<Item = Result<Bytes, EngineError>> + use<'a> {
    let start = keys.lease_key(id, from);
    let skip = start.len() - from.len();
    read.scan(&start, &keys.lease_keys_end(id))
        .map(move |pair| Ok(pair?.0.slice(skip..)))
}

pub(crate) fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader {
        revision,
        ..ResponseHeader::default()
    })
}

pub(crate) fn check_revision(wanted: i64, current: i64, compact: i64) -> Result<(), Error> {
    if wanted <= 0 {
        Ok(())
    } else if wanted > current {
        Err(Error::FutureRevision)
    } else if wanted < compact {
        Err(Error::Compacted)
    } else {
        Ok(())
    }
}

/// For a range in a transaction, where etcd takes a revision below zero for one that was compacted.
pub(crate) fn check_txn_revision(wanted: i64, current: i64, compact: i64) -> Result<(), Error> {
    if wanted < 0 && wanted < compact {
        return Err(Error::Compacted);
    }
    check_revision(wanted, current, compact)
}

/// One view of one keyspace.
pub(crate) struct View<'a> {
    pub(crate) read: &'a dyn Read,
    pub(crate) keys: Keys,
    /// Of the state that is read, if there are some.
    pub(crate) blocks: Option<Blocks<'a>>,
}

impl<'a> View<'a> {
    /// The row of a key in the newest state.
    pub(crate) fn live(&self, key: &[u8]) -> Result<Option<Live>, EngineError> {
        let record = self.keys.with_live(key, |at| self.read.get(at))?;
        record.map(Live::decode).transpose()
    }

    pub(crate) fn latest(&self, key: &[u8]) -> Result<Option<Latest>, EngineError> {
        Ok(self.live(key)?.map(|live| live.latest))
    }

    /// A live key in full.
    #[inline]
    pub(crate) fn current(&self, key: Bytes, live: Live) -> Result<KeyValue, EngineError> {
        match live.inline {
            Some((_, value)) => Ok(with_value(key, live.latest, value)),
            None => self.stored_version(key, live.latest.modified),
        }
    }

    /// What a put wrote, from the version table.
    pub(crate) fn stored_version(
        &self,
        key: Bytes,
        modified: i64,
    ) -> Result<KeyValue, EngineError> {
        let record = self.read.get(&self.keys.version(&key, modified))?;
        let record = record.ok_or_else(|| damaged("a put has no version record"))?;
        key_value(key, modified, record)?.ok_or_else(|| damaged("a put left a tombstone"))
    }

    /// The key in the newest state.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, EngineError> {
        let live = self.live(key)?;
        let found = live.map(|live| self.current(Bytes::copy_from_slice(key), live));
        found.transpose()
    }

    /// The key as of a revision.
    pub(crate) fn at(&self, key: &Bytes, revision: i64) -> Result<Option<KeyValue>, EngineError> {
        match self.live(key)? {
            Some(live) if live.latest.modified <= revision => {
                self.current(key.clone(), live).map(Some)
            }
            _ => self.stored_at(key, revision),
        }
    }

    /// The same by the version table alone.
    pub(crate) fn stored_at(
        &self,
        key: &Bytes,
        revision: i64,
    ) -> Result<Option<KeyValue>, EngineError> {
        let (from, to) = (self.keys.version(key, revision), self.keys.version_end(key));
        let first = |read: &dyn Read| read.scan(&from, &to).next().transpose();
        let found = match history_since(self.read, (&from, &to), revision) {
            Some(recent) => match first(&recent)? {
                Some((_, record)) if !expiry::is_conclusive(&record) => first(self.read)?,
                found => found,
            },
            None => first(self.read)?,
        };
        let Some((at, record)) = found else {
            return Ok(None);
        };
        let (_, modified) = codec::split_version(&at)?;
        stored_value(key.clone(), modified, record, revision)
    }

    /// The rows of a range in the newest state. An empty `end` means the one key.
    pub(crate) fn live_rows(
        &self,
        key: &Bytes,
        end: &[u8],
    ) -> impl Iterator<Item = Result<(Bytes, Live), EngineError>> + use<'a> {
        let (one, many) = if end.is_empty() {
            let found = self.live(key).transpose();
            (found.map(|live| Ok((key.clone(), live?))), None)
        } else {
            let (from, to) = live_bounds(self.keys, key, bound(end));
            (None, Some(self.read.scan(&from, &to)))
        };
        let many = many.into_iter().flatten();
        one.into_iter().chain(many.map(|pair| live_pair(pair?)))
    }

    /// The metadata of the keys of a range in the newest state. An empty `end` means the one key.
    fn metadata(
        &self,
        key: &[u8],
        end: &[u8],
        mut visit: impl FnMut(&[u8], Latest) -> ControlFlow<()>,
    ) -> Result<(), EngineError> {
        if end.is_empty() {
            let _ = self.latest(key)?.map(|latest| visit(key, latest));
            return Ok(());
        }
        let (from, to) = live_bounds(self.keys, key, bound(end));
        self.read.visit(&from, &to, &mut |at, record| {
            Ok(visit(&at[PREFIX..], live::numbers(record)?.0))
        })
    }

    /// How many live keys a range has, newest state.
    fn count(&self, key: &Bytes, end: &[u8]) -> Result<i64, EngineError> {
        let end = (end != [0]).then_some(end);
        let Some(blocks) = &self.blocks else {
            return self.count_each(key, end);
        };
        // What has to be looked at may be in memory.
        blocks.sum(key, end, |from, to| match blocks.count(from.clone(), to) {
            (count, None) => Ok(count),
            (count, Some(rest)) => Ok(count + self.count_each(&rest, to)?),
        })
    }

    /// Counts row by row.
    fn count_each(&self, from: &[u8], to: Option<&[u8]>) -> Result<i64, EngineError> {
        let (from, to) = live_bounds(self.keys, from, to);
        let mut count = 0;
        self.read.visit(&from, &to, &mut |_, _| {
            count += 1;
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(count)
    }

    /// The live keys of a range in full, newest state: from memory where they are there, from the engine otherwise.
    fn newest(
        &self,
        key: &Bytes,
        end: &[u8],
        wanted: usize,
        mut visit: impl FnMut(KeyValue) -> ControlFlow<()>,
    ) -> Result<(), EngineError> {
        let Some(blocks) = &self.blocks else {
            return self.each(key, end, None, visit);
        };
        let bound = (end != [0]).then_some(end);
        let mut fills = match blocks.are_for(key, bound, wanted) {
            true => FILLS_MAX,
            false => 0,
        };
        let mut from = key.clone();
        loop {
            let Some(next) = blocks.visit(from, bound, &mut visit) else {
                return Ok(());
            };
            from = next;
            if fills == 0 || is_behind(&from, bound) || !self.fill(blocks, &from)? {
                return self.each(&from, end, None, visit);
            }
            fills -= 1;
        }
    }

    /// Reads the block of a key into memory, if that is worth it.
    fn fill(&self, blocks: &Blocks<'_>, key: &[u8]) -> Result<bool, EngineError> {
        let block = blocks.counts.covering(key);
        if !block.slot.miss(blocks.index) {
            return Ok(false);
        }
        let (mut kvs, mut bytes) = (Vec::new(), 0);
        let end = block.next.map_or(&[0][..], |next| &next[..]);
        self.each(block.first, end, None, |kv| {
            bytes += kv.key.len() + kv.value.len();
            if bytes > CONTENT_BYTES_MAX {
                return ControlFlow::Break(());
            }
            kvs.push(kv);
            ControlFlow::Continue(())
        })?;
        if bytes > CONTENT_BYTES_MAX {
            block.slot.give_up();
            return Ok(false);
        }
        let content = Content::new(kvs, blocks.index);
        blocks.cache.insert(block.slot, content);
        Ok(true)
    }

    /// The keys of a range in full, as of a revision or else in the newest state.
    fn each(
        &self,
        key: &[u8],
        end: &[u8],
        revision: Option<i64>,
        mut visit: impl FnMut(KeyValue) -> ControlFlow<()>,
    ) -> Result<(), EngineError> {
        let mut walk = Walk::new(self.read, self.keys, (key, bound(end)), revision);
        while let Some(kv) = walk.next()? {
            if visit(kv).is_break() {
                break;
            }
        }
        Ok(())
    }

    /// Answers a range. `newest` is the revision that a request without one reads at, pending changes included.
    pub(crate) fn range(
        &self,
        request: &RangeRequest,
        newest: i64,
    ) -> Result<RangeResponse, EngineError> {
        let at = if request.revision <= 0 {
            newest
        } else {
            request.revision
        };
        let mut response = RangeResponse {
            header: header(newest),
            ..RangeResponse::default()
        };
        let limit = usize::try_from(request.limit)
            .ok()
            .filter(|limit| *limit > 0);
        let plan = Plan::of(request);
        let pushed = limit.filter(|_| plan.plain());
        let one_more = limit.filter(|_| plan.cut_unsorted());
        let one_more = one_more.map(|limit| limit.saturating_add(1));
        let keep = pushed.or(one_more).unwrap_or(usize::MAX);
        if at >= newest {
            self.collect_current(request, keep, &mut response)?;
        } else {
            self.collect_old(request, at, newest, keep, &mut response)?;
        }
        plan.filter(&mut response.kvs);
        plan.sort(&mut response.kvs);
        if let Some(limit) = limit.filter(|_| !request.count_only) {
            let found = match pushed {
                Some(_) => usize::try_from(response.count).unwrap_or(usize::MAX),
                None => response.kvs.len(),
            };
            response.more = found > limit;
            response.kvs.truncate(limit);
        }
        if request.keys_only {
            response
                .kvs
                .iter_mut()
                .for_each(|kv| kv.value = Bytes::new());
        }
        Ok(response)
    }

    fn collect_current(
        &self,
        request: &RangeRequest,
        keep: usize,
        response: &mut RangeResponse,
    ) -> Result<(), EngineError> {
        let by_value = request.sort_target == SortTarget::Value as i32;
        if request.count_only && !request.range_end.is_empty() {
            response.count = self.count(&request.key, &request.range_end)?;
            return Ok(());
        }
        let small = request.count_only || (request.keys_only && !by_value);
        let (key, end) = (&request.key, &request.range_end);
        if end.is_empty() {
            let found = self.live(key)?;
            response.count = i64::from(found.is_some());
            if let Some(live) = found.filter(|_| !request.count_only) {
                response.kvs.push(match small {
                    true => without_value(key.clone(), live.latest),
                    false => self.current(key.clone(), live)?,
                });
            }
            return Ok(());
        }
        let mut add = |kv| {
            response.kvs.push(kv);
            continue_if(response.kvs.len() < keep)
        };
        match small {
            true => self.metadata(key, end, |key, latest| {
                add(without_value(Bytes::copy_from_slice(key), latest))
            })?,
            false => self.newest(key, end, keep, add)?,
        }
        response.count = i64::try_from(response.kvs.len()).unwrap_or(i64::MAX);
        if response.kvs.len() < keep {
            return Ok(());
        }
        let Some(last) = response.kvs.last() else {
            return Ok(());
        };
        response.count += self.count(&behind(&last.key), &request.range_end)?;
        Ok(())
    }

    fn collect_old(
        &self,
        request: &RangeRequest,
        at: i64,
        newest: i64,
        keep: usize,
        response: &mut RangeResponse,
    ) -> Result<(), EngineError> {
        if request.range_end.is_empty() {
            let found = self.at(&request.key, at)?;
            response.count = i64::from(found.is_some());
            response.kvs.extend(found.filter(|_| !request.count_only));
            return Ok(());
        }
        let (mut rest, end) = (request.key.clone(), &request.range_end);
        if !request.count_only && keep > 0 {
            self.each(&rest, end, Some(at), |kv| {
                response.kvs.push(kv);
                continue_if(response.kvs.len() < keep)
            })?;
            response.count = i64::try_from(response.kvs.len()).unwrap_or(i64::MAX);
            match response.kvs.last().filter(|_| response.kvs.len() >= keep) {
                Some(last) => rest = behind(&last.key),
                None => return Ok(()),
            }
        }
        response.count += self.count_at(&rest, end, at, newest)?;
        Ok(())
    }

    /// How many live keys a range had at a revision.
    fn count_at(&self, key: &Bytes, end: &[u8], at: i64, newest: i64) -> Result<i64, EngineError> {
        if newest - at <= CHANGES_MAX as i64
            && let Some(came) = self.came_since(key, end, at)?
        {
            return Ok(self.count(key, end)? - came);
        }
        let mut count = 0;
        self.each(key, end, Some(at), |_| {
            count += 1;
            ControlFlow::Continue(())
        })?;
        Ok(count)
    }

    /// How many more live keys a range has than at a revision; none if that is no shorter way than to count, or if there are
    /// changes that no record tells of yet.
    fn came_since(&self, key: &Bytes, end: &[u8], at: i64) -> Result<Option<i64>, EngineError> {
        if self.blocks.is_none_or(|blocks| blocks.pending.is_some()) {
            return Ok(None);
        }
        let within = |changed: &Bytes| changed >= key && (end == [0] || **changed < *end);
        // Whether a key was there before its first change, and after the last.
        let mut changed: BTreeMap<Bytes, (bool, bool)> = BTreeMap::new();
        let (from, to) = (self.keys.revision(at + 1), self.keys.end(REVISION));
        let mut seen = 0;
        for pair in self.read.scan(&from, &to) {
            let mut record = Record::of(pair?.1)?;
            while let Some((revision, change)) = record.next()? {
                seen += 1;
                if seen > CHANGES_MAX {
                    return Ok(None);
                }
                if revision > at && within(&change.key) {
                    let (lived, lives) =
                        (change.superseded.is_some(), change.kind == EventKind::Put);
                    changed.entry(change.key).or_insert((lived, lives)).1 = lives;
                }
            }
        }
        let came = changed.values();
        Ok(Some(
            came.map(|(lived, lives)| i64::from(*lives) - i64::from(*lived))
                .sum(),
        ))
    }

    /// Visits the live keys of a range as of a revision, in their order, of which about `wanted` will be taken.
    pub(super) fn visit(
        &self,
        request: &RangeRequest,
        newest: i64,
        wanted: usize,
        mut visit: impl FnMut(KeyValue) -> ControlFlow<()>,
    ) -> Result<(), EngineError> {
        let at = match request.revision {
            ..=0 => newest,
            revision => revision,
        };
        let (key, end) = (&request.key, &request.range_end);
        if request.keys_only && at >= newest {
            return self.metadata(key, end, |key, latest| {
                visit(without_value(Bytes::copy_from_slice(key), latest))
            });
        }
        if at >= newest {
            return self.newest(key, end, wanted, visit);
        }
        self.each(key, end, Some(at), |mut kv| {
            if request.keys_only {
                kv.value = Bytes::new();
            }
            visit(kv)
        })
    }

    /// Evaluates one compare. A missing key compares as zeros; its value compares as false.
    pub(crate) fn holds(&self, compare: &Compare) -> Result<bool, EngineError> {
        let by_value = compare.target == CompareTarget::Value as i32;
        let mut found = false;
        for row in self.live_rows(&compare.key, &compare.range_end) {
            let (key, live) = row?;
            let kv = match by_value {
                true => self.current(key, live)?,
                false => without_value(key, live.latest),
            };
            if !matches(compare, &kv) {
                return Ok(false);
            }
            found = true;
        }
        Ok(found || (!by_value && matches(compare, &KeyValue::default())))
    }
}

pub(super) fn continue_if(goes_on: bool) -> ControlFlow<()> {
    match goes_on {
        true => ControlFlow::Continue(()),
        false => ControlFlow::Break(()),
    }
}

/// The end of a request's range; none for the byte 0, which means all further keys.
pub(super) fn bound(end: &[u8]) -> Option<&[u8]> {
    (end != [0]).then_some(end)
}

/// The engine keys around the live rows of a range.
pub(super) fn live_bounds(keys: Keys, from: &[u8], to: Option<&[u8]>) -> (Bytes, Bytes) {
    let to = to.map_or_else(|| keys.end(LIVE), |to| keys.live(to));
    (keys.live(from), to)
}

#[inline(always)]
pub(super) fn live_pair((mut key, record): Pair) -> Result<(Bytes, Live), EngineError> {
    key.advance(PREFIX);
    Ok((key, Live::decode(record)?))
}

/// The least key above another one.
pub(crate) fn behind(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

fn without_value(key: Bytes, latest: Latest) -> KeyValue {
    with_value(key, latest, Bytes::new())
}

#[inline]
pub(super) fn with_value(key: Bytes, latest: Latest, value: Bytes) -> KeyValue {
    KeyValue {
        key,
        create_revision: latest.created,
        mod_revision: latest.modified,
        version: latest.version,
        value,
        lease: latest.lease,
    }
}

/// A faster view of an interval of versions, which may lack those that were superseded or deleted by a revision.
pub(super) fn history_since(
    read: &dyn Read,
    (from, to): (&[u8], &[u8]),
    revision: i64,
) -> Option<Arc<dyn Snapshot>> {
    read.as_snapshot()?
        .without_history(from, to, expiry::superseded_at(revision))
}

fn key_value(key: Bytes, modified: i64, record: Bytes) -> Result<Option<KeyValue>, EngineError> {
    Ok(expiry::decode(record)?.map(|version| KeyValue {
        key,
        create_revision: version.created,
        mod_revision: modified,
        version: version.version,
        value: version.value,
        lease: version.lease,
    }))
}

/// The result of a read at a revision, given the newest stored version up to that revision.
pub(crate) fn stored_value(
    key: Bytes,
    modified: i64,
    record: Bytes,
    revision: i64,
) -> Result<Option<KeyValue>, EngineError> {
    // The version that counts at a revision is never superseded by then, unless it is a deletion.
    if expiry::has_expired(&record, expiry::superseded_at(revision)) {
        return Ok(None);
    }
    key_value(key, modified, record)
}
