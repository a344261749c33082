//! Reading keys at a revision, from a snapshot or from a batch in progress. Used by the store and by the writer.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use bytes::Bytes;

use super::compare::matches;
use super::order::Plan;
use crate::Error;
use crate::mvcc::cache::cached::{Blocks, is_behind};
use crate::mvcc::cache::range_cache::{CONTENT_BYTES_MAX, Content};
use crate::state::codec::{self, Keys, LATEST, Latest, REVISION, VERSION, Version, damaged};
use crate::state::types::EventKind;
use flotilla_engine::{EngineError, Pair, Snapshot};
use flotilla_proto::etcdserverpb::compare::CompareTarget;
use flotilla_proto::etcdserverpb::range_request::SortTarget;
use flotilla_proto::etcdserverpb::{Compare, RangeRequest, RangeResponse, ResponseHeader};
use flotilla_proto::mvccpb::KeyValue;

/// Superseded versions of one key that a scan steps over before it seeks past them.
pub(crate) const STEPS_MAX: usize = 8;
/// The same where the newest state is read, which has another way to the rest: a get for each key costs as much as these.
const NEWEST_STEPS_MAX: usize = 4;

/// Changes since an older revision that are looked at, instead of all keys, to count what there was.
const CHANGES_MAX: usize = 10_000;
/// Bytes of keys and values of a list that is answered at once.
const AT_ONCE_BYTES_MAX: usize = 128 << 10;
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
            Fail::Engine(error) => Self::Internal(error.to_string()),
        }
    }
}

pub(crate) type Pairs<'a> = Box<dyn Iterator<Item = Result<Pair, EngineError>> + 'a>;

/// What reads need of an engine.
pub(crate) trait Read {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError>;
    fn scan(&self, from: &[u8], to: &[u8]) -> Pairs<'_>;
}

impl Read for Arc<dyn Snapshot> {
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
}

/// The keys of a lease, in order.
pub(crate) fn lease_keys(read: &dyn Read, keys: Keys, id: i64) -> Result<Vec<Bytes>, EngineError> {
    let from = keys.lease_key(id, b"");
    let skip = from.len();
    read.scan(&from, &keys.lease_keys_end(id))
        .map(|pair| Ok(pair?.0.slice(skip..)))
        .collect()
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

impl View<'_> {
    pub(crate) fn latest(&self, key: &[u8]) -> Result<Option<Latest>, EngineError> {
        self.read
            .get(&self.keys.latest(key))?
            .map(Latest::decode)
            .transpose()
    }

    /// A live key in full.
    pub(crate) fn current(&self, key: &Bytes, latest: Latest) -> Result<KeyValue, EngineError> {
        let record = self.read.get(&self.keys.version(key, latest.modified))?;
        let record = record.ok_or_else(|| damaged("a live key has no version record"))?;
        key_value(key.clone(), latest.modified, Version::decode(record)?)
            .ok_or_else(|| damaged("a live key ends in a tombstone"))
    }

    /// The key in the newest state.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, EngineError> {
        let latest = self.latest(key)?;
        let found = latest.map(|latest| self.current(&Bytes::copy_from_slice(key), latest));
        found.transpose()
    }

    /// The key as of a revision.
    pub(crate) fn at(&self, key: &Bytes, revision: i64) -> Result<Option<KeyValue>, EngineError> {
        let (from, to) = (self.keys.version(key, revision), self.keys.version_end(key));
        let Some(found) = self.read.scan(&from, &to).next() else {
            return Ok(None);
        };
        let (at, record) = found?;
        let (_, modified) = codec::split_version(&at)?;
        Ok(key_value(key.clone(), modified, Version::decode(record)?))
    }

    fn bounds(&self, table: u8, key: &[u8], end: &[u8]) -> (Bytes, Bytes) {
        let place = |key: &[u8]| match table {
            VERSION => self.keys.version(key, i64::MAX),
            _ => self.keys.latest(key),
        };
        let to = if end == [0] {
            self.keys.end(table)
        } else {
            place(end)
        };
        (place(key), to)
    }

    /// The live keys of a range, newest state. An empty `end` means the one key.
    pub(crate) fn live(
        &self,
        key: &Bytes,
        end: &[u8],
        mut visit: impl FnMut(Bytes, Latest) -> Result<ControlFlow<()>, EngineError>,
    ) -> Result<(), EngineError> {
        if end.is_empty() {
            if let Some(latest) = self.latest(key)? {
                let _ = visit(key.clone(), latest)?;
            }
            return Ok(());
        }
        let (from, to) = self.bounds(LATEST, key, end);
        for pair in self.read.scan(&from, &to) {
            let (at, record) = pair?;
            if visit(at.slice(codec::PREFIX..), Latest::decode(record)?)?.is_break() {
                break;
            }
        }
        Ok(())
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

    /// Each live key has one record, which need not be understood.
    fn count_each(&self, from: &[u8], to: Option<&[u8]>) -> Result<i64, EngineError> {
        let (from, to) = self.bounds(LATEST, from, to.unwrap_or(&[0]));
        let mut count = 0;
        for pair in self.read.scan(&from, &to) {
            pair?;
            count += 1;
        }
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
            return self.walk_newest(key, end, visit);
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
                return self.walk_newest(&from, end, visit);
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
        self.walk_newest(block.first, end, |kv| {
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

    /// The live keys of a range in full, newest state, out of the engine. The versions are walked over, which is the shortest way
    /// while keys have few of them; from the first key on that has many, each is looked up.
    fn walk_newest(
        &self,
        key: &Bytes,
        end: &[u8],
        mut visit: impl FnMut(KeyValue) -> ControlFlow<()>,
    ) -> Result<(), EngineError> {
        let (from, to) = self.bounds(VERSION, key, end);
        // No key is empty.
        let (mut done, mut steps) = (Bytes::new(), 0);
        let mut pairs = self.read.scan(&from, &to);
        loop {
            let Some(pair) = pairs.next() else {
                return Ok(());
            };
            let (at, record) = pair?;
            let (user, modified) = codec::split_version(&at)?;
            if user == done {
                steps += 1;
                if steps > NEWEST_STEPS_MAX {
                    break;
                }
                continue;
            }
            (done, steps) = (user.clone(), 0);
            if let Some(kv) = key_value(user, modified, Version::decode(record)?)
                && visit(kv).is_break()
            {
                return Ok(());
            }
        }
        drop(pairs);
        self.live(&behind(&done), end, |key, latest| {
            Ok(visit(self.current(&key, latest)?))
        })
    }

    /// The newest version at or below `revision` of each key of a range, live ones only.
    fn versions(
        &self,
        key: &[u8],
        end: &[u8],
        revision: i64,
        mut visit: impl FnMut(Bytes, i64, Bytes) -> Result<ControlFlow<()>, EngineError>,
    ) -> Result<(), EngineError> {
        let (mut from, to) = self.bounds(VERSION, key, end);
        let mut done: Option<Bytes> = None;
        'seek: loop {
            let mut steps = 0;
            for pair in self.read.scan(&from, &to) {
                let (at, record) = pair?;
                let (user, modified) = codec::split_version(&at)?;
                let superseded = done.as_ref() == Some(&user);
                if superseded || modified > revision {
                    steps += 1;
                    if steps > STEPS_MAX {
                        from = match superseded {
                            true => self.keys.version_end(&user),
                            false => self.keys.version(&user, revision),
                        };
                        continue 'seek;
                    }
                    continue;
                }
                steps = 0;
                if !codec::is_tombstone(&record)?
                    && visit(user.clone(), modified, record)?.is_break()
                {
                    return Ok(());
                }
                done = Some(user);
            }
            return Ok(());
        }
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
        if small || request.range_end.is_empty() {
            return self.live(&request.key, &request.range_end, |key, latest| {
                response.count += 1;
                if !request.count_only && response.kvs.len() < keep {
                    response.kvs.push(match small {
                        true => without_value(key, latest),
                        false => self.current(&key, latest)?,
                    });
                }
                Ok(ControlFlow::Continue(()))
            });
        }
        self.newest(&request.key, &request.range_end, keep, |kv| {
            response.kvs.push(kv);
            match response.kvs.len() < keep {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        })?;
        response.count = i64::try_from(response.kvs.len()).unwrap_or(i64::MAX);
        if response.kvs.len() < keep {
            return Ok(());
        }
        // The rest only counts: the small records do for that.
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
            let mut add = |kv: Option<KeyValue>| {
                response.kvs.extend(kv);
                match response.kvs.len() < keep {
                    true => ControlFlow::Continue(()),
                    false => ControlFlow::Break(()),
                }
            };
            self.versions(&rest, end, at, |key, modified, record| {
                Ok(add(key_value(key, modified, Version::decode(record)?)))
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
        self.versions(key, end, at, |_, _, _| {
            count += 1;
            Ok(ControlFlow::Continue(()))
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
            for (revision, changes) in codec::decode_revisions(pair?.1)? {
                seen += changes.len();
                if seen > CHANGES_MAX {
                    return Ok(None);
                }
                if revision <= at {
                    continue;
                }
                for change in changes.into_iter().filter(|change| within(&change.key)) {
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
    fn visit(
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
            self.live(key, end, |key, latest| {
                Ok(visit(without_value(key, latest)))
            })
        } else if at >= newest {
            self.newest(key, end, wanted, visit)
        } else {
            self.versions(key, end, at, |key, modified, record| {
                let mut version = Version::decode(record)?;
                if request.keys_only {
                    version.value = Bytes::new();
                }
                Ok(key_value(key, modified, version).map_or(ControlFlow::Continue(()), &mut visit))
            })
        }
    }

    /// The first live keys of a range as of a revision, at most so many, and no more once there are so many bytes of
    /// them; and whether there are others.
    pub(crate) fn part(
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
    pub(crate) fn range_at_once(
        &self,
        request: &RangeRequest,
        newest: i64,
    ) -> Option<RangeResponse> {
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
    pub(crate) fn middle_of_list(
        &self,
        request: &RangeRequest,
        newest: i64,
        keys_min: u64,
    ) -> Option<Bytes> {
        if !is_newest_list(request, newest) {
            return None;
        }
        let end = (request.range_end != [0][..]).then_some(&request.range_end[..]);
        let blocks = self.blocks.as_ref()?;
        blocks.counts.middle(&request.key, end, keys_min)
    }

    /// As [`Self::range`], but the keys go to `write` one by one, and are not in the answer. A request that has to see all
    /// keys before it can answer is answered as ever.
    pub(crate) fn list(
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

    /// Evaluates one compare. A missing key compares as zeros; its value compares as false.
    pub(crate) fn holds(&self, compare: &Compare) -> Result<bool, EngineError> {
        let by_value = compare.target == CompareTarget::Value as i32;
        let (mut found, mut all) = (false, true);
        self.live(&compare.key, &compare.range_end, |key, latest| {
            found = true;
            let kv = if by_value {
                self.current(&key, latest)?
            } else {
                without_value(key, latest)
            };
            all = matches(compare, &kv);
            Ok(if all {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            })
        })?;
        Ok(match found {
            true => all,
            false => !by_value && matches(compare, &KeyValue::default()),
        })
    }
}

/// Whether a request asks for keys with their values, as they lie in the newest state.
fn is_newest_list(request: &RangeRequest, newest: i64) -> bool {
    let is_list = !request.range_end.is_empty() && !request.count_only && !request.keys_only;
    let is_newest = request.revision <= 0 || request.revision == newest;
    is_list && is_newest && Plan::of(request).plain()
}

/// The least key above another one.
fn behind(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

fn without_value(key: Bytes, latest: Latest) -> KeyValue {
    KeyValue {
        key,
        create_revision: latest.created,
        mod_revision: latest.modified,
        version: latest.version,
        value: Bytes::new(),
        lease: latest.lease,
    }
}

pub(crate) fn key_value(key: Bytes, modified: i64, version: Version) -> Option<KeyValue> {
    (!version.tombstone).then_some(KeyValue {
        key,
        create_revision: version.created,
        mod_revision: modified,
        version: version.version,
        value: version.value,
        lease: version.lease,
    })
}
