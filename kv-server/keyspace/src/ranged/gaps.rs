//! Intervals that are known to have no live row, so that a forward scan need not pass their tombstones.
//!
//! The engine keeps the tombstone of a row until a merge reaches its oldest run. A queue deletes rows at its head, and scans from there all
//! the time. So a scan that passes a recently deleted row before its first live one records that *gap*, and later scans start at its end.
//!
//! The machine shortens the gaps before a batch is visible. A scan records one only if its snapshot has the newest batch.

use std::collections::VecDeque;

use bytes::Bytes;
use raft_log::Index;

use crate::state::buffer::RowBuffer as Changes;
use crate::state::codec::RANGE_LIVE;

const GAPS_MAX: usize = 32;
const DELETED_MAX: usize = 32;

/// An interval of engine keys.
#[derive(Debug)]
struct Gap {
    start: Bytes,
    end: Bytes,
    /// It is empty in all snapshots from this applied index on.
    since: Index,
}

#[derive(Debug, Default)]
pub(super) struct Gaps {
    /// The most recently used one is last.
    gaps: Vec<Gap>,
    /// The live rows that were deleted last.
    deleted: VecDeque<Vec<u8>>,
    /// The applied index of the newest batch, which may not be visible yet.
    newest: Index,
    /// Counts the live rows that were deleted.
    pub(super) removed: u64,
}

impl Gaps {
    /// Takes in a batch before it is visible.
    pub(super) fn apply(&mut self, changes: &Changes, index: Index) {
        // The task of a discarded batch may come late.
        self.newest = self.newest.max(index);
        let live = changes.range(&[RANGE_LIVE], &[RANGE_LIVE + 1]);
        for (row, _) in live.filter(|(_, record)| record.is_none()) {
            self.removed += 1;
            let oldest = (self.deleted.len() == DELETED_MAX).then(|| self.deleted.pop_front());
            let mut copy = oldest.flatten().unwrap_or_default();
            row.clone_into(&mut copy);
            self.deleted.push_back(copy);
        }
        for gap in &mut self.gaps {
            let mut within = changes.range(&gap.start, &gap.end);
            if let Some((row, _)) = within.find(|(_, record)| record.is_some()) {
                gap.end = Bytes::copy_from_slice(row);
            }
        }
    }

    /// The first row that a scan from `start` has to look at, in a snapshot with an applied index.
    pub(super) fn skip(&self, start: &Bytes, index: Index) -> Bytes {
        let usable = (self.gaps.iter()).filter(|gap| gap.since <= index && gap.start <= *start);
        usable.map(|gap| &gap.end).fold(start, Ord::max).clone()
    }

    /// Records that a snapshot with an applied index has no live row from `start` up to `end`.
    pub(super) fn found(&mut self, start: &Bytes, end: &[u8], since: Index) {
        if since != self.newest {
            return;
        }
        let is_continued = |gap: &Gap| (&gap.start..=&gap.end).contains(&start);
        let known = self.gaps.iter().position(is_continued);
        let is_passed = |row: &Vec<u8>| row[..] >= start[..] && row[..] < *end;
        let mut gap = match known {
            Some(position) => self.gaps.remove(position),
            None if self.deleted.iter().any(is_passed) => Gap {
                start: start.clone(),
                end: start.clone(),
                since,
            },
            None => return,
        };
        if gap.end[..] < *end {
            (gap.end, gap.since) = (Bytes::copy_from_slice(end), since);
        }
        if self.gaps.len() == GAPS_MAX {
            self.gaps.remove(0);
        }
        self.gaps.push(gap);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_engine::Change;

    fn row(number: u8) -> Bytes {
        vec![RANGE_LIVE, number].into()
    }

    #[test]
    fn gap_follows_the_head_of_a_queue_and_never_hides_a_row() {
        let mut gaps = Gaps::default();
        let batch = |number, change| Changes::from_iter([(row(number), change)]);
        gaps.apply(&batch(3, Change::Delete), Index(1));
        // These scans have passed no deleted row, or may have missed a batch.
        gaps.found(&row(4), &row(9), Index(1));
        gaps.found(&row(1), &row(9), Index(0));
        assert_eq!(gaps.skip(&row(4), Index(1)), row(4));

        gaps.found(&row(1), &row(5), Index(1));
        assert_eq!(gaps.skip(&row(2), Index(1)), row(5));
        assert_eq!(gaps.skip(&row(0), Index(1)), row(0));
        gaps.apply(&batch(5, Change::Delete), Index(2));
        gaps.found(&row(1), &row(8), Index(2));
        assert_eq!(gaps.skip(&row(1), Index(2)), row(8));
        assert_eq!(gaps.skip(&row(1), Index(1)), row(1));

        gaps.apply(&batch(4, Change::Put(Bytes::new())), Index(3));
        gaps.found(&row(1), &row(8), Index(2));
        assert_eq!(gaps.skip(&row(1), Index(3)), row(4));
    }
}
