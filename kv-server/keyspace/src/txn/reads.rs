//! The reads that an optimistic transaction depends on, and the conditions that they become at its commit.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::spans::Spans;
use crate::Error;
use crate::mvcc::entries::StoreSnapshot;
use crate::mvcc::read::behind;
use crate::state::txn_entry::{Span, put_span};
use flotilla_proto::command::Commit;
use flotilla_proto::etcdserverpb::Compare;
use flotilla_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};

/// The memory for the reads of one transaction. Beyond it, the transaction depends on all keys instead.
const READS_BYTES_MAX: usize = 64 << 20;
/// The memory of a tracked key or range, without the bytes of its keys.
const READ_BYTES: usize = 128;

/// The part of a range that an open cursor has passed.
struct Open {
    range: Span,
    is_back: bool,
    /// The last key that it has returned; `None` at the end of the range.
    last: Option<Bytes>,
}

impl Open {
    fn span(&self) -> Span {
        let mut span = self.range.clone();
        match (&self.last, self.is_back) {
            (None, _) => {}
            (Some(key), true) => span.from = Bytes::copy_from_slice(key),
            (Some(key), false) => span.to = Some(behind(key)),
        }
        Span { number: 0, ..span }
    }
}

#[derive(Default)]
pub(super) struct Reads {
    /// The mod revision of each key; 0 for one that did not exist.
    keys: BTreeMap<Bytes, i64>,
    key_bytes: usize,
    pub(super) ranges: Spans,
    open: BTreeMap<usize, Open>,
}

impl Reads {
    pub(super) fn insert_key(&mut self, key: &[u8], changed: i64) {
        if (self.keys.insert(Bytes::copy_from_slice(key), changed)).is_none() {
            self.key_bytes += key.len();
        }
    }

    pub(super) fn is_full(&self) -> bool {
        let count = self.keys.len() + self.ranges.len;
        count * READ_BYTES + self.key_bytes + self.ranges.bytes > READS_BYTES_MAX
    }

    /// Notes the progress of a cursor's end, which gets a place at its first step.
    pub(super) fn extend(
        &mut self,
        place: &mut Option<usize>,
        (range, is_back): (&Span, bool),
        last: Option<Bytes>,
    ) {
        let free = || self.open.keys().next_back().map_or(0, |last| last + 1);
        let open = self.open.entry(*place.get_or_insert_with(free));
        let open = open.or_insert_with(|| Open {
            range: range.clone(),
            is_back,
            last: None,
        });
        open.last = last;
    }

    pub(super) fn close(&mut self, place: usize) {
        if let Some(open) = self.open.remove(&place) {
            self.ranges.insert(open.span());
        }
    }

    fn all_ranges(&self) -> Spans {
        let mut all = self.ranges.clone();
        self.open.values().for_each(|open| all.insert(open.span()));
        all
    }

    /// The conditions as etcd's compares, unless the ranges have more than `keys_max` keys. A compare of a range does not notice a
    /// deletion, so each key of a range needs one of its own.
    pub(super) fn compares(
        &self,
        snapshot: &StoreSnapshot,
        mut keys_max: usize,
    ) -> Result<Option<Vec<Compare>>, Error> {
        let snapshot = snapshot.with_overdue();
        let compare = |(key, range_end), result: CompareResult, revision| Compare {
            result: result.into(),
            target: CompareTarget::Mod.into(),
            key,
            range_end,
            target_union: Some(TargetUnion::ModRevision(revision)),
        };
        let of_key = |key, changed| compare((key, Bytes::new()), CompareResult::Equal, changed);
        let keys = self.keys.iter();
        let mut all: Vec<_> = keys
            .map(|(key, changed)| of_key(key.clone(), *changed))
            .collect();
        for range in self.all_ranges().to_vec() {
            all.push(compare(
                range.on_wire(),
                CompareResult::Less,
                snapshot.revision() + 1,
            ));
            for kv in (snapshot.range(&range.from, range.to.as_deref())).with_values(false) {
                let Some(left) = keys_max.checked_sub(1) else {
                    return Ok(None);
                };
                keys_max = left;
                all.extend([kv?].map(|kv| of_key(kv.key, kv.mod_revision)));
            }
        }
        Ok(Some(all))
    }

    /// Sets the conditions of a commit. A range counts the snapshot's keys, also those that are overdue or that the transaction's writes hide.
    pub(super) fn set(&self, commit: &mut Commit, snapshot: &StoreSnapshot) -> Result<(), Error> {
        let snapshot = snapshot.with_overdue();
        let (mut keys, mut ranges, all) = (Vec::new(), Vec::new(), self.all_ranges());
        keys.reserve(self.keys.keys().map(|key| key.len() + 8).sum());
        for (key, changed) in self.keys.iter().filter(|(key, _)| all.find(key).is_none()) {
            put_span(&mut keys, changed.cast_unsigned(), key, &[]);
        }
        for range in all.to_vec() {
            let mut range = range.clone();
            range.number = snapshot.count(&range.from, range.to.as_deref())?;
            range.encode(&mut ranges);
        }
        (commit.keys, commit.ranges) = (keys.into(), ranges.into());
        Ok(())
    }
}
