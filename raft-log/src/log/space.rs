//! What a log takes while the disk is full.
//!
//! When no next segment can be made, entries go into the segment at hand as long as they leave its reserve free. Terms, votes,
//! truncations and compactions may take that too, so that a compaction can give space back. An entry that does not fit has to wait for
//! space, and everything that is queued later waits behind it: so an owner asks before it accepts one ([`Log::claim`]).

use super::footer::{GROUP_HEADER, PLACE, RUN};
use super::format::{BATCH_HEADER, ENTRY_HEADER, RECORD_HEADER, encoded_len};
use super::size::reserve;
use super::{Core, Log, Space};
use crate::{GroupId, LogError, Record};

impl Log {
    /// Whether new work should be taken.
    #[must_use]
    pub fn space(&self) -> Space {
        match self.shortage() {
            Some(_) => Space::Full,
            None => Space::Available,
        }
    }

    /// Why no new work should be taken: the disk or a quota is full, or the segment at hand is, and no file descriptor is left
    /// for another.
    #[must_use]
    pub fn shortage(&self) -> Option<LogError> {
        self.0.core().shortage().cloned()
    }

    /// Whether an accepted batch waits for disk space, and all later ones behind it. On a file system that copies on write, that can
    /// happen inside a prepared segment.
    #[doc(hidden)]
    #[must_use]
    pub fn is_blocked_by_disk(&self) -> bool {
        let core = self.0.core();
        core.disk.is_full() && core.shortage().is_some_and(|why| !why.is_out_of_files())
    }

    /// Keeps room for an entry with a payload of so many bytes, for an owner that brings all that it has accepted with its next
    /// [`Log::enqueue_accepted`]. False when the entry would have to wait for space.
    #[must_use]
    pub fn claim(&self, payload: usize) -> bool {
        let mut core = self.0.core();
        if core.shortage().is_none() {
            return true;
        }
        let entry = (RECORD_HEADER + ENTRY_HEADER + payload).next_multiple_of(8);
        let (len, growth) = ((BATCH_HEADER + entry) as u64, GROUP_HEADER + RUN + PLACE);
        let fits = !core.disk.is_full() && core.fits(core.claimed + len, growth, 0);
        if fits {
            core.claimed += len + growth;
        }
        fits
    }

    /// Gives back the room of entries that were not accepted after all: for an owner that brings nothing.
    pub fn unclaim(&self) {
        self.0.core().claimed = 0;
    }
}

impl Core {
    fn shortage(&self) -> Option<&LogError> {
        let why = self.disk.shortage();
        why.filter(|why| self.disk.is_full() || !why.is_out_of_files())
    }

    /// True when a batch of so many bytes can go into the segment at hand, and its entries into the footer, which they let grow.
    /// `others` of these bytes are no entries, and may take the reserve.
    pub(super) fn fits(&self, len: u64, growth: u64, others: u64) -> bool {
        let kept = if growth > 0 {
            reserve(self.size).saturating_sub(others)
        } else {
            0
        };
        let footer = self.groups.footer_room(self.segment) + growth;
        self.offset + len + footer + kept <= self.size
    }
}

/// Bytes of the records that are no entries.
pub(super) fn beside_entries(records: &[(GroupId, Record)]) -> u64 {
    let others = records
        .iter()
        .filter(|(_, record)| !matches!(record, Record::Entries(_)));
    others.map(|(_, record)| encoded_len(record).0 as u64).sum()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::vfs::SimFs;
    use crate::{Base, Entry, EntryKind, Index, IoMode, LogOptions, StoreId, Term, WriteBatch};

    #[test]
    fn claimed_entries_and_a_compaction_fit_without_another_segment() {
        let fs = SimFs::new(1);
        let mut options = LogOptions::new("/log", StoreId(1));
        options.io = IoMode::Inline;
        (options.segment_bytes_min, options.segment_bytes_max) = (16 << 10, 16 << 10);
        let (log, _) = Log::open(fs.shared(), options).unwrap();
        let group = GroupId(1);
        let compact = |index| {
            let base = Base {
                index,
                ..Base::default()
            };
            let mut batch = WriteBatch::new();
            batch.push(group, Record::Compact(base));
            batch
        };
        log.write(compact(Index::ZERO)).unwrap();
        let mut last = Index::ZERO;
        let mut next = |len| {
            last = last.next();
            Entry {
                index: last,
                term: Term::ZERO,
                kind: EntryKind::Normal,
                payload: Bytes::from(vec![7; len]),
            }
        };
        let batch_of = |entries| {
            let mut batch = WriteBatch::new();
            batch.push(group, Record::Entries(entries));
            batch
        };
        fs.set_capacity(Some(0));
        while log.space() == Space::Available {
            log.write(batch_of(vec![next(100)])).unwrap();
            log.drive().unwrap();
        }
        while log.claim(1_000) {}
        log.unclaim();
        for len in [1_000, 100, 1] {
            let mut entries = Vec::new();
            while log.claim(len) {
                entries.push(next(len));
            }
            assert!(!entries.is_empty());
            let ticket = log.enqueue_accepted(batch_of(entries)).unwrap();
            assert!(log.drive().unwrap() && log.is_durable(ticket).unwrap());
        }
        log.write(compact(last)).unwrap();
    }
}
