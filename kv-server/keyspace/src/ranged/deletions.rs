//! The keys that a range has deleted lately, in memory.
//!
//! A read at a timestamp must find the keys that were deleted at or after it, although they have no live row. Most reads are a moment old, and
//! find the few such keys here. An older read has to search the table of the past.
//!
//! The machine adds a key before its batch is visible, and a reader looks after it has taken its snapshot. A key too many does no harm.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use multiraft::ranged::{Span, Timestamp};

/// The limit of the keys' bytes, with [`KEY_OVERHEAD`] each.
const BYTES_MAX: usize = if cfg!(test) { 150 } else { 256 << 10 };
const KEY_OVERHEAD: usize = 40;
/// While all ranges of the process hold more than this, a range that deletes keeps only a 64th of its limit.
const PROCESS_BYTES_MAX: usize = 8 << 20;

/// It decides only where a read finds a key, so results stay deterministic.
static PROCESS_BYTES: AtomicUsize = AtomicUsize::new(0);

#[derive(Debug, Default)]
pub(super) struct Deletions {
    /// Deletions up to this timestamp may be missing.
    forgotten: Timestamp,
    /// Each key has the range's newest timestamp when it was deleted. These ascend, and none is below its deletion's own.
    keys: VecDeque<(Timestamp, Box<[u8]>)>,
    bytes: usize,
}

impl Drop for Deletions {
    fn drop(&mut self) {
        PROCESS_BYTES.fetch_sub(self.bytes, Relaxed);
    }
}

impl Deletions {
    pub(super) fn add(&mut self, key: &[u8], newest: Timestamp) {
        // A discarded batch may have added later ones, or its task may still be adding earlier ones.
        let newest = self.keys.back().map_or(newest, |last| newest.max(last.0));
        self.keys.push_back((newest, key.into()));
        self.bytes += key.len() + KEY_OVERHEAD;
        let all = PROCESS_BYTES.fetch_add(key.len() + KEY_OVERHEAD, Relaxed);
        let limit = BYTES_MAX / if all > PROCESS_BYTES_MAX { 64 } else { 1 };
        while self.bytes > limit {
            self.forget(self.keys[0].0);
        }
    }

    /// Forgets the deletions up to a timestamp.
    pub(super) fn forget(&mut self, up_to: Timestamp) {
        self.forgotten = self.forgotten.max(up_to);
        let count = self.keys.partition_point(|(at, _)| *at <= up_to);
        let freed = self.keys.drain(..count);
        let freed = (freed.map(|(_, key)| key.len() + KEY_OVERHEAD)).sum::<usize>();
        self.bytes -= freed;
        PROCESS_BYTES.fetch_sub(freed, Relaxed);
        if self.keys.len() * 4 < self.keys.capacity() {
            self.keys.shrink_to(2 * self.keys.len());
        }
    }

    /// All keys that were deleted at or after a timestamp, in no order and perhaps with others. None if they are not known.
    fn since(&self, at: Timestamp) -> Option<impl Iterator<Item = &[u8]>> {
        let recent = self.keys.iter().rev();
        let recent = recent.take_while(move |(newest, _)| *newest >= at);
        (at > self.forgotten).then(|| recent.map(|(_, key)| &**key))
    }

    /// Those of them that are in an interval, sorted and distinct.
    pub(super) fn within(&self, span: &Span, at: Timestamp) -> Option<Vec<Bytes>> {
        let within = self.since(at)?.filter(|key| span.contains(key));
        let mut keys: Vec<_> = within.map(Bytes::copy_from_slice).collect();
        keys.sort_unstable();
        keys.dedup();
        Some(keys)
    }

    /// False if the key was not deleted at or after a timestamp.
    pub(super) fn may_have(&self, key: &[u8], at: Timestamp) -> bool {
        /// A look into the table of the past costs about as much as comparing so many keys.
        const COMPARED_MAX: usize = 256;
        let is_candidate = |(compared, deleted)| compared == COMPARED_MAX || deleted == key;
        (self.since(at)).is_none_or(|keys| keys.enumerate().any(is_candidate))
    }
}
