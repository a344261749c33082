//! Notes of intervals that scans have found empty, so that the consumer of a queue does not pass the same dead rows again and again.
//!
//! A scan that passes [`DEAD_ROWS_NOTED`] dead rows before its first pair notes that the interval from its start to that pair has no key in
//! its view. A scan with the same start and direction, in that view or a later one, reads there only the lists and tables that may have
//! newer rows. A note is a fact about one view, so no write has to update it, and older views ignore it.
//!
//! Dead rows after the first pair are not noted. Scans pay for the merge that removes them.

use std::sync::Arc;

use arc_swap::{ArcSwapOption, Guard};
use xxhash_rust::xxh3::xxh3_64;

use super::keys::compare;

pub(super) const DEAD_ROWS_NOTED: u64 = 16;
/// The hash of a note's start selects its set. A full set loses the note that was written longest ago.
const SETS: usize = 64;
const NOTES_PER_SET: usize = 8;
const GAPS_PER_NOTE: usize = 6;
/// Longer keys are not noted. All notes together therefore take less than 4 MiB, and about 100 KiB with typical keys.
const KEY_BYTES_MAX: usize = 1024;

/// The interval between a note's start and `end` has no key in the view with this number. As always, the upper bound is exclusive.
#[derive(Clone)]
struct Gap {
    end: Box<[u8]>,
    view: u64,
}

pub(super) struct Note {
    start: Box<[u8]>,
    is_backward: bool,
    /// Each gap is longer and older than the one before it. So a job that is put before the head of a queue does not erase what is known
    /// about the rest.
    gaps: Vec<Gap>,
}

impl Note {
    fn is_for(&self, start: &[u8], is_backward: bool) -> bool {
        self.is_backward == is_backward && compare(&self.start, start).is_eq()
    }

    /// The interval of its longest gap.
    pub(super) fn interval(&self) -> (&[u8], &[u8]) {
        let end = &self.gaps.last().expect("a note has a gap").end;
        match self.is_backward {
            true => (end, &self.start),
            false => (&self.start, end),
        }
    }

    /// Where a scan in `view` may start to read the sources whose rows were all written by the view `written`.
    pub(super) fn skip(&self, written: u64, view: u64) -> Option<&[u8]> {
        let mut gaps = self.gaps.iter().rev();
        let gap = gaps.find(|gap| (written..=view).contains(&gap.view))?;
        Some(&gap.end)
    }
}

/// The note that was written last comes first.
type Set = Vec<Arc<Note>>;

/// A note that a scan has borrowed.
pub(super) struct NoteGuard(Guard<Option<Arc<Set>>>, usize);

impl NoteGuard {
    pub(super) fn get(&self) -> &Note {
        &self.0.as_ref().expect("made from a set with this note")[self.1]
    }
}

/// Readers take no lock. If two write to one set at once, one note is lost, and a later scan writes it again.
pub(super) struct Notes([ArcSwapOption<Set>; SETS]);

impl Notes {
    pub(super) fn new() -> Self {
        Self(std::array::from_fn(|_| ArcSwapOption::empty()))
    }

    fn set(&self, start: &[u8]) -> &ArcSwapOption<Set> {
        &self.0[xxh3_64(start) as usize % SETS]
    }

    #[inline]
    pub(super) fn find(&self, start: &[u8], is_backward: bool) -> Option<NoteGuard> {
        let set = self.set(start).load();
        let at = (set.as_ref()?.iter()).position(|note| note.is_for(start, is_backward))?;
        Some(NoteGuard(set, at))
    }

    /// Notes that a view has no key between `start` and `end`, unless a later view has left a note there.
    pub(super) fn add(&self, start: &[u8], end: &[u8], is_backward: bool, view: u64) {
        if start == end || start.len().max(end.len()) > KEY_BYTES_MAX {
            return;
        }
        let slot = self.set(start);
        let set = slot.load_full();
        let notes = set.as_deref().map_or(&[][..], Vec::as_slice);
        let former = notes.iter().find(|note| note.is_for(start, is_backward));
        let former = former.map_or(&[][..], |note| &note.gaps);
        if former.first().is_some_and(|gap| gap.view > view) {
            return;
        }
        let reached = former.partition_point(|gap| match is_backward {
            true => *gap.end >= *end,
            false => *gap.end <= *end,
        });
        let kept = reached.max(former.len().saturating_sub(GAPS_PER_NOTE - 1));
        let end = end.into();
        let gaps = std::iter::once(Gap { end, view }).chain(former[kept..].iter().cloned());
        let note = Arc::new(Note {
            start: start.into(),
            is_backward,
            gaps: gaps.collect(),
        });
        let others = notes.iter().filter(|note| !note.is_for(start, is_backward));
        let set = std::iter::once(note).chain(others.take(NOTES_PER_SET - 1).cloned());
        slot.store(Some(Arc::new(set.collect())));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_notes_and_gaps_stay_within_their_bounds() {
        let notes = Notes::new();
        for start in 0..4000_u64 {
            notes.add(&start.to_be_bytes(), b"z", false, start);
        }
        let kept = (0..4000_u64).filter_map(|start| notes.find(&start.to_be_bytes(), false));
        assert_eq!(kept.count(), SETS * NOTES_PER_SET);
        for view in 0..20 {
            notes.add(b"a", &[b'z' - view], false, view.into());
        }
        let note = notes.find(b"a", false).unwrap();
        assert_eq!(note.get().gaps.len(), GAPS_PER_NOTE);
        assert_eq!(note.get().skip(0, 19), Some(&b"z"[..]));
        assert_eq!(note.get().skip(19, 19), Some(&b"g"[..]));
        assert_eq!(note.get().skip(19, 18), None);
        notes.add(b"b", &[b'z'; KEY_BYTES_MAX + 1], false, 0);
        assert!(notes.find(b"a", true).is_none() && notes.find(b"b", false).is_none());
    }
}
