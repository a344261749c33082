//! The blocks of keys that are in memory, and what a range finds in them. `read.rs` fills them.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use raft_log::Index;

use super::counts::{Counts, Covering, Inner, Note};
use super::range_cache::{Content, RangeCache};
use flotilla_proto::mvccpb::KeyValue;

/// A range that wants fewer keys than this, or more, reads no block as a whole: most of it would not be asked for, or all that
/// others read would have to go.
const WANTED_MIN: usize = 16;
const WANTED_MAX: usize = 1_024;

/// The blocks of the newest state, of the applied index that is read.
#[derive(Clone, Copy)]
pub(crate) struct Blocks<'a> {
    pub(crate) counts: &'a Counts,
    pub(crate) index: Index,
    pub(crate) cache: &'a RangeCache,
    /// Keys that came or went since, for who reads a batch in progress: what is in memory is not of it.
    pub(crate) pending: Option<&'a [Note]>,
}

pub(crate) fn is_behind(key: &[u8], end: Option<&[u8]>) -> bool {
    end.is_some_and(|end| key >= end)
}

impl Blocks<'_> {
    fn content(&self, block: &Covering<'_>) -> Option<Arc<Content>> {
        let is_batch = self.pending.is_some();
        block.slot.get(self.index).filter(|_| !is_batch)
    }

    /// The whole blocks of a range, with how many keys they have.
    fn inner(&self, from: &[u8], end: Option<&[u8]>) -> Option<Inner> {
        let mut inner = self.counts.inner(from, end)?;
        let to = inner.to.as_deref();
        for note in self.pending.unwrap_or_default() {
            if note.key < inner.from || is_behind(&note.key, to) {
                continue;
            }
            match note.lives {
                true => inner.keys += 1,
                false => inner.keys -= 1,
            }
        }
        Some(inner)
    }

    /// Gives the keys from `from` on to `visit`, as long as they are in memory. Returns the first key that is not, or `None` at
    /// the end of the range or when `visit` stops.
    pub(crate) fn visit(
        &self,
        mut from: Bytes,
        end: Option<&[u8]>,
        visit: &mut impl FnMut(KeyValue) -> ControlFlow<()>,
    ) -> Option<Bytes> {
        loop {
            let block = self.counts.covering(&from);
            let Some(content) = self.content(&block) else {
                return Some(from);
            };
            for kv in content.from(&from) {
                if is_behind(&kv.key, end) || visit(kv.clone()).is_break() {
                    return None;
                }
            }
            from = block.next.filter(|next| !is_behind(next, end))?.clone();
        }
    }

    /// Counts the keys from `from` on, as long as they are in memory, and says as [`Self::visit`] where they end to be.
    pub(crate) fn count(&self, mut from: Bytes, end: Option<&[u8]>) -> (i64, Option<Bytes>) {
        let mut count = 0;
        loop {
            let block = self.counts.covering(&from);
            let Some(content) = self.content(&block) else {
                return (count, Some(from));
            };
            let rest = content.from(&from);
            let found = rest.partition_point(|kv| !is_behind(&kv.key, end));
            count += i64::try_from(found).unwrap_or(i64::MAX);
            match block.next.filter(|next| !is_behind(next, end)) {
                Some(next) => from = next.clone(),
                None => return (count, None),
            }
        }
    }

    /// Counts the keys of a range: those of whole blocks by their numbers, the parts before and behind them by `look`.
    pub(crate) fn sum<E>(
        &self,
        from: &Bytes,
        end: Option<&[u8]>,
        mut look: impl FnMut(&Bytes, Option<&[u8]>) -> Result<i64, E>,
    ) -> Result<i64, E> {
        let Some(inner) = self.inner(from, end) else {
            return look(from, end);
        };
        let mut count = i64::try_from(inner.keys).unwrap_or(i64::MAX);
        if *from < inner.from {
            count += look(from, Some(&inner.from))?;
        }
        if let Some(to) = inner.to {
            count += look(&to, end)?;
        }
        Ok(count)
    }

    /// The same if it takes no look at the engine.
    #[cfg(feature = "full")]
    pub(crate) fn count_at_once(&self, from: &Bytes, end: Option<&[u8]>) -> Option<i64> {
        let look = |from: &Bytes, to: Option<&[u8]>| match self.count(from.clone(), to) {
            (count, None) => Ok(count),
            (_, Some(rest)) => Err(rest),
        };
        self.sum(from, end, look).ok()
    }

    /// Whether a range that wants so many keys at most is one for whom blocks are read as a whole.
    pub(crate) fn are_for(&self, from: &[u8], end: Option<&[u8]>, wanted: usize) -> bool {
        if self.pending.is_some() || wanted < WANTED_MIN {
            return false;
        }
        if wanted <= WANTED_MAX {
            return true;
        }
        let inner = self.counts.inner(from, end);
        inner.is_none_or(|inner| inner.keys <= WANTED_MAX as u64)
    }
}
