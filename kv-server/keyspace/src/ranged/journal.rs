//! Records what a range's entries have changed, so that the node need not search for it.

use bytes::Bytes;
use raft_log::{GroupId, Index};

use crate::state::buffer::RowBuffer;
use crate::state::codec::{PREFIX, RANGE_LIVE};

/// With more unread keys, the reader has to read the whole directory.
const KEYS_MAX: usize = 16_384;

#[derive(Default)]
pub(super) struct Journal {
    /// The changed keys of the range directory, each with the applied index of its batch.
    keys: Vec<(Index, Bytes)>,
    /// Keys up to this index may be missing.
    lost_at: Option<Index>,
    /// The right halves of the splits that were applied.
    pub(super) halves: Vec<GroupId>,
}

impl Journal {
    /// Records a batch before it is visible.
    pub(super) fn add(&mut self, changes: &RowBuffer, index: Index) {
        let live = changes.range(&[RANGE_LIVE], &[RANGE_LIVE + 1]);
        self.keys
            .extend(live.map(|(row, _)| (index, Bytes::copy_from_slice(&row[PREFIX..]))));
        if self.keys.len() > KEYS_MAX {
            self.lose(index);
        }
    }

    /// Records that any key may have changed up to an index.
    pub(super) fn lose(&mut self, index: Index) {
        self.keys.retain(|(at, _)| *at > index);
        self.lost_at = self.lost_at.max(Some(index));
    }

    pub(super) fn take(&mut self, applied: Index) -> Option<Vec<Bytes>> {
        let keys = self
            .keys
            .extract_if(.., |(at, _)| *at <= applied)
            .map(|(_, key)| key)
            .collect();
        let is_complete = self.lost_at.is_none();
        self.lost_at.take_if(|at| *at <= applied);
        is_complete.then_some(keys)
    }
}
