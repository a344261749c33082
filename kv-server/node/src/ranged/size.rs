//! Measures the size of a range on demand, on any member that holds it. A replica remembers its last count, so it reads an
//! unchanged range only once.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use multiraft::forward::CallReply;
use multiraft::ranged::upload::{Bug, is_on};
use multiraft::ranged::{Timestamp, View as _};
use prost::Message;
use raft_log::{GroupId, Index, NodeId};

use super::Shared;
use flotilla_engine::lsm::BulkRead;
use flotilla_keyspace::ranged::{RangeStore, RangeView};
use flotilla_proto::peer::{MeasureAnswer, RangeCall};

/// The wait for the size of a range. The host gives up a call to another member at about the same time.
pub(super) const MEASURE_WAIT: Duration = Duration::from_secs(8);

/// How precise a size has to be.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Count {
    /// Exact up to this many bytes. The count may stop above them.
    UpTo(u64),
    /// The replica's last count, plus all bytes that were written since.
    UpperBound,
}

impl Count {
    pub(super) const EXACT: Self = Self::UpTo(u64::MAX);

    fn bytes_max(self) -> u64 {
        match self {
            Self::UpTo(bytes) => bytes,
            Self::UpperBound => u64::MAX,
        }
    }
}

/// The size of a replica as of one entry.
#[derive(Clone, Copy)]
pub(super) struct Measured {
    bytes: u64,
    applied: Index,
    /// The bytes that had ever been written to the range by then.
    written: u64,
    keys: u64,
    /// The replica's counter of removed keys, and its newest split.
    removed: u64,
    split_at: Index,
}

/// Writes of fewer bytes never make a count outdated.
const WRITTEN_MIN: u64 = 16 << 10;

impl Measured {
    /// The bytes, unless the range may have changed by more than a fraction since.
    pub(super) fn estimate(self, store: &RangeStore, view: &RangeView) -> Option<u64> {
        let is_current = self.split_at == view.split_at()
            && view.written().abs_diff(self.written) <= WRITTEN_MIN + self.bytes / 2
            && store.removed_keys().abs_diff(self.removed) <= self.keys / 4;
        is_current.then_some(self.bytes)
    }
}

impl Shared {
    /// The bytes of a range's keys and current values. None if no replica responds within `wait`.
    pub(super) async fn size_of(
        &self,
        group: GroupId,
        count: Count,
        wait: Duration,
    ) -> Option<u64> {
        let holder = self.leader(group).or_else(|| {
            let map = self.map();
            let (_, range) = map.of(group)?.range(group)?;
            let target = range.r#move.map(|wish| NodeId(wish.to));
            let mut holders = self.holders(range).into_iter();
            holders.find(|id| Some(*id) != target && self.is_heard(*id))
        })?;
        if holder == self.me {
            return self.measure(group, count).await;
        }
        let call = RangeCall {
            measured_range: group.0,
            measured_bytes_max: count.bytes_max(),
            is_estimate: count == Count::UpperBound,
            ..RangeCall::default()
        }
        .encode_to_vec();
        let mut called = self.call_store(holder, call.into());
        let answer = self.answer_within(wait, &mut called).await??;
        MeasureAnswer::decode(answer).ok()?.bytes
    }

    pub(super) async fn measure(&self, group: GroupId, count: Count) -> Option<u64> {
        let held = self.held(group)?;
        let last = *(held.ground().measured.lock()).unwrap_or_else(PoisonError::into_inner);
        let removed = held.ground().place.store.removed_keys();
        let view = held.ground().place.store.view().ok()?;
        let (applied, written, bytes_max) = (view.applied(), view.written(), count.bytes_max());
        if let Some(last) = last.filter(|last| {
            (last.applied, last.removed) == (applied, removed) || count == Count::UpperBound
        }) {
            return Some(last.bytes + written.saturating_sub(last.written));
        }
        let split_at = view.split_at();
        let counted = view.uploads().filter(|_| is_on(Bug::QuotaCountsUpload));
        let uploaded = counted.map_or(0, |all| all.iter().map(|(_, one)| one.bytes).sum());
        let walk = move || {
            let (mut bytes, mut keys, _uncached) = (uploaded, 0, BulkRead::start());
            let walked = view.scan(&view.standing().bounds, Timestamp::MAX, &mut |found| {
                bytes += (found.key.len() + found.value.len()) as u64;
                keys += 1;
                bytes <= bytes_max
            });
            walked.ok().map(|()| (bytes, keys))
        };
        let (bytes, keys) = self.runtime.run(walk).await??;
        if bytes <= bytes_max {
            let mut last = (held.ground().measured.lock()).unwrap_or_else(PoisonError::into_inner);
            *last = Some(Measured {
                bytes,
                applied,
                written,
                keys,
                removed,
                split_at,
            });
        }
        Some(bytes)
    }

    /// Responds to another member's [`Shared::size_of`].
    pub(super) fn answer_measure(self: &Arc<Self>, range: GroupId, count: Count, reply: CallReply) {
        let ranges = Arc::clone(self);
        self.runtime.spawn(Box::pin(async move {
            let bytes = ranges.measure(range, count).await;
            reply(Some(MeasureAnswer { bytes }.encode_to_vec().into()));
        }));
    }
}
