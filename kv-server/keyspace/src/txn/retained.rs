//! Estimates the memory that a transaction's savepoints keep alive: the buffered writes that it may have replaced or spilled since.

use std::sync::{Arc, Weak};

/// A savepoint with a buffer that is not empty.
struct Kept {
    is_alive: Weak<()>,
    /// [`Retained::allocated`] at its time.
    allocated: usize,
    buffered: usize,
}

/// Savepoints share their buffers. Each one adds at most what the transaction has allocated since the one before it.
#[derive(Default)]
pub(super) struct Retained {
    kept: Vec<Kept>,
    /// The bytes of all rows and tree nodes that the buffer has gained while there were savepoints.
    allocated: usize,
    /// The estimate, which may include savepoints that were dropped.
    bytes: usize,
    /// The length of `kept` when those were last removed.
    pruned: usize,
}

impl Retained {
    pub(super) fn note_allocation(&mut self, bytes: impl FnOnce() -> usize) {
        if !self.kept.is_empty() {
            self.allocated += bytes();
        }
    }

    /// The bytes that a savepoint would add now.
    fn next(&self, buffered: usize) -> usize {
        (self.kept.last()).map_or(buffered, |last| {
            buffered.min(self.allocated - last.allocated)
        })
    }

    /// Counts a savepoint until the result is dropped.
    pub(super) fn keep(&mut self, buffered: usize) -> Arc<()> {
        if self.kept.len() > 2 * self.pruned {
            self.prune();
        }
        let alive = Arc::new(());
        if buffered > 0 {
            self.bytes += self.next(buffered);
            self.kept.push(Kept {
                is_alive: Arc::downgrade(&alive),
                allocated: self.allocated,
                buffered,
            });
        }
        alive
    }

    fn prune(&mut self) {
        self.kept.retain(|kept| kept.is_alive.strong_count() > 0);
        let added = |pair: &[Kept]| pair[1].buffered.min(pair[1].allocated - pair[0].allocated);
        let first = self.kept.first().map_or(0, |first| first.buffered);
        self.bytes = first + self.kept.windows(2).map(added).sum::<usize>();
        self.pruned = self.kept.len();
    }

    /// Whether a further savepoint would raise the estimate beyond `limit`.
    pub(super) fn is_full(&mut self, buffered: usize, limit: usize) -> bool {
        let is_full = |own: &Self| own.next(buffered) > limit.saturating_sub(own.bytes);
        is_full(self) && {
            self.prune();
            is_full(self)
        }
    }
}
