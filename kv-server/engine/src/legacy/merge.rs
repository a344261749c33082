//! Merges sorted runs into the live pairs: the newest version of each key, unless it is a tombstone.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::ops::Range;

use super::block::Entry;
use super::table::Run;
use crate::{EngineError, Pair};

/// The next entry of a run. The greatest head comes first in the merge; between equal entries, the newer run wins.
struct Head {
    entry: Entry,
    run: usize,
}

impl Ord for Head {
    fn cmp(&self, other: &Self) -> Ordering {
        other
            .entry
            .order(&self.entry)
            .then(other.run.cmp(&self.run))
    }
}

impl PartialOrd for Head {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Head {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Head {}

/// The live pairs in key order. Ends after the first error.
pub(super) struct Merge<'a> {
    runs: Vec<Run<'a>>,
    /// The runs whose first entry is not read yet.
    unread: Range<usize>,
    heads: BinaryHeap<Head>,
}

impl<'a> Merge<'a> {
    /// Takes the runs newest first.
    pub(super) fn new(runs: Vec<Run<'a>>) -> Self {
        Self {
            unread: 0..runs.len(),
            heads: BinaryHeap::with_capacity(runs.len()),
            runs,
        }
    }

    fn pop(&mut self) -> Result<Option<Entry>, EngineError> {
        let Some(mut head) = self.heads.peek_mut() else {
            return Ok(None);
        };
        let next = self.runs[head.run].read(Some(&head.entry))?;
        Ok(Some(match next {
            Some(next) => std::mem::replace(&mut head.entry, next),
            None => PeekMut::pop(head).entry,
        }))
    }

    fn read(&mut self) -> Result<Option<Pair>, EngineError> {
        for run in std::mem::take(&mut self.unread) {
            if let Some(entry) = self.runs[run].read(None)? {
                self.heads.push(Head { entry, run });
            }
        }
        while let Some(Entry { key, value, .. }) = self.pop()? {
            while self
                .heads
                .peek()
                .is_some_and(|older| older.entry.key == key)
            {
                self.pop()?;
            }
            if let Some(value) = value {
                return Ok(Some((key, value)));
            }
        }
        Ok(None)
    }
}

impl Iterator for Merge<'_> {
    type Item = Result<Pair, EngineError>;

    fn next(&mut self) -> Option<Self::Item> {
        let pair = self.read();
        if pair.is_err() {
            self.heads.clear();
        }
        pair.transpose()
    }
}
