//! The newest rows of the active memtable, in the order of their arrival.
//!
//! A small batch joins the tail, which spares it a sorted list and a view of its own. A reader of a view also has a length of its tail.
//! Gets search those rows, and a cursor reads a sorted copy. Each row counts in the number of the view, because notes are facts about
//! numbered states. Once a tail is scanned, the engine folds it into a list, and the next batches bypass it.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize};

pub(super) const TAIL_ROWS: usize = if cfg!(test) { 8 } else { 64 };

/// The number of a row's batch, and the row's offset in it.
pub(super) type Place = (u32, u32);

/// One thread appends while others read.
pub(super) struct Tail {
    len: AtomicUsize,
    pub(super) is_scanned: AtomicBool,
    hashes: [AtomicU32; TAIL_ROWS],
    places: [AtomicU64; TAIL_ROWS],
}

impl Default for Tail {
    fn default() -> Self {
        Self {
            len: AtomicUsize::new(0),
            is_scanned: AtomicBool::new(false),
            hashes: [const { AtomicU32::new(0) }; TAIL_ROWS],
            places: [const { AtomicU64::new(0) }; TAIL_ROWS],
        }
    }
}

impl Tail {
    /// The rows of whole batches that readers may see.
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len.load(Acquire)
    }

    /// Writes a row that readers do not see yet.
    #[inline]
    pub(super) fn set(&self, at: usize, hash: u64, (batch, start): Place) {
        self.hashes[at].store(hash as u32, Relaxed);
        self.places[at].store(u64::from(batch) << 32 | u64::from(start), Relaxed);
    }

    /// Shows readers the first `len` rows.
    #[inline]
    pub(super) fn publish(&self, len: usize) {
        self.len.store(len, Release);
    }

    #[inline]
    pub(super) fn place(&self, at: usize) -> Place {
        let place = self.places[at].load(Relaxed);
        ((place >> 32) as u32, place as u32)
    }

    /// Those of the first `len` rows that may have the key with this hash, the newest first.
    #[inline]
    pub(super) fn candidates(&self, len: usize, hash: u64) -> impl Iterator<Item = Place> {
        let hashes = self.hashes[..len].iter().enumerate().rev();
        let found = hashes.filter(move |(_, own)| own.load(Relaxed) == hash as u32);
        found.map(|(at, _)| self.place(at))
    }
}
