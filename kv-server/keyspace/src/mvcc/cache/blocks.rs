//! Counts the keys of a range by whole blocks.

use bytes::Bytes;

use super::counts::{Counts, Inner, Note};

/// The blocks of the newest state, of the applied index that is read.
#[derive(Clone, Copy)]
pub(crate) struct Blocks<'a> {
    pub(crate) counts: &'a Counts,
    /// Keys that came or went since, for who reads a batch in progress.
    pub(crate) pending: Option<&'a [Note]>,
}

fn is_behind(key: &[u8], end: Option<&[u8]>) -> bool {
    end.is_some_and(|end| key >= end)
}

impl Blocks<'_> {
    /// The whole blocks of a range, with how many keys they have.
    pub(crate) fn inner(&self, from: &[u8], end: Option<&[u8]>) -> Option<Inner> {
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
}
