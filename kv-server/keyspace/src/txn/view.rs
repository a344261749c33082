//! The keys as a transaction sees them: its buffer over its draft over its snapshot, without the ranges that it has deleted.

use std::sync::Arc;

use bytes::Bytes;

use super::spans::Spans;
use super::tree::{Keyed, Tree};
use crate::Error;
use crate::mvcc::entries::{Entries, StoreSnapshot};
use crate::mvcc::read::Fail;
use crate::state::draft::{self, DRAFT_PREFIX, DraftKeys};
use crate::state::opened::Opened;
use crate::state::tables::deadlines::id_of_deadline;
use crate::state::txn_entry::{Life, Put, Span, put_write, take_write};
use flotilla_engine::PairIter;
use flotilla_proto::mvccpb::KeyValue;

/// A buffered write in the log's encoding.
#[derive(Clone, Debug)]
pub(super) struct Row {
    pub(super) write: Bytes,
    key_start: u32,
    key_end: u32,
}

impl Keyed for Row {
    #[inline]
    fn key(&self) -> &[u8] {
        &self.write[self.key_start as usize..self.key_end as usize]
    }
}

impl Row {
    /// The key must be shorter than 4 GiB. `scratch` lets the row have an allocation of its exact size.
    pub(super) fn new(key: &[u8], put: Put<&[u8]>, scratch: &mut Vec<u8>) -> Self {
        scratch.clear();
        put_write(scratch, key, put);
        let key_start = prost::length_delimiter_len(key.len()) as u32;
        Self {
            write: match scratch.len() < 1 << 16 {
                true => Bytes::copy_from_slice(scratch),
                false => std::mem::take(scratch).into(),
            },
            key_start,
            key_end: key_start + key.len() as u32,
        }
    }

    pub(super) fn put(&self) -> Put<&[u8]> {
        take_write(&mut &self.write[..])
            .expect("it was encoded here")
            .1
    }

    pub(super) fn to_own(&self) -> Own {
        let put = self
            .put()
            .map(|(value, life)| (self.write.slice_ref(value), life));
        (self.write.slice_ref(self.key()), put)
    }
}

/// A write of the transaction.
pub(super) type Own = (Bytes, Put<Bytes>);

/// Its revisions are not known yet.
pub(super) fn to_key_value((key, put): Own) -> Option<KeyValue> {
    put.map(|(value, life)| KeyValue {
        key,
        value,
        lease: match life {
            Life::Unlimited => 0,
            Life::Lease(id) => id,
            Life::Until(ms) => id_of_deadline(ms),
        },
        ..KeyValue::default()
    })
}

/// A draft as of one piece. The engine's snapshot keeps its rows readable after a discard and after the commit.
pub(super) struct Draft {
    pub(super) opened: Arc<Opened>,
    pub(super) keys: DraftKeys,
    pub(super) undone: Vec<u32>,
    /// It has no key outside of this span.
    pub(super) extent: Span,
}

/// One state of a transaction. A clone costs nothing, and later writes do not change it.
#[derive(Clone)]
pub struct View {
    pub(super) snapshot: StoreSnapshot,
    pub(super) draft: Option<Arc<Draft>>,
    pub(super) buffer: Tree<Row>,
    /// Each hides the snapshot, and the pieces below its number. The buffer has only later writes.
    pub(super) deleted: Spans,
}

impl std::fmt::Debug for View {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("View").finish_non_exhaustive()
    }
}

impl View {
    /// A key, or `None` when there is no such key.
    ///
    /// # Errors
    /// The engine's.
    pub fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, Error> {
        self.own(key)?.map_or_else(|| self.snapshot.get(key), Ok)
    }

    /// The same; the outer `None` leaves the key to the snapshot.
    pub(super) fn own(&self, key: &[u8]) -> Result<Option<Option<KeyValue>>, Error> {
        if let Some(row) = self.buffer.get(key) {
            return Ok(Some(to_key_value(row.to_own())));
        }
        if let Some(draft) = &self.draft
            && draft.extent.from <= key
            && draft.extent.reaches(key)
            && let row = draft.keys.of(key)
            && let Some(record) = draft.opened.snapshot.get(&row).map_err(Fail::Engine)?
            && let Some(own) = self.drafted(draft, (row, record))?
        {
            return Ok(Some(to_key_value(own)));
        }
        Ok(self.deleted.find(key).map(|_| None))
    }

    /// The buffer's first write in a range, or its last one.
    pub(super) fn first_buffered(&self, range: &Span, is_back: bool) -> Option<&Row> {
        let first = match is_back {
            true => self.buffer.seek(|key| range.reaches(key), true),
            false => self.buffer.seek(|key| *key < range.from, false),
        };
        first.filter(|row| range.from <= row.key() && range.reaches(row.key()))
    }

    /// The write in a row of the draft, unless a rollback or a range deletion has removed it.
    fn drafted(&self, draft: &Draft, (row, record): (Bytes, Bytes)) -> Result<Option<Own>, Error> {
        let key = row.slice(DRAFT_PREFIX..);
        let first_piece = self.deleted.find(&key).map_or(0, |span| span.number);
        let older = (draft.keys).follow(&draft.opened.snapshot, (&key, &record), &draft.undone);
        let record = older.map_err(Fail::Engine)?.unwrap_or(record);
        let newest = draft::newest(&record, &draft.undone).map_err(Fail::Engine)?;
        let newest = newest.filter(|(piece, _)| u64::from(*piece) >= first_piece);
        Ok(newest.map(|(_, put)| {
            (
                key,
                put.map(|(value, life)| (record.slice_ref(value), life)),
            )
        }))
    }

    /// Counts in time proportional to the transaction's own writes, if the snapshot has counts.
    pub(super) fn count(&self, range: &Span) -> Result<u64, Error> {
        let (mut count, mut rest) = (0, range.clone());
        loop {
            self.deleted.skip(&mut rest, false);
            if rest.is_empty() {
                break;
            }
            let next = self.deleted.first_in(&rest).map(|span| span.from.clone());
            count += (self.snapshot).count(&rest.from, next.as_deref().or(rest.to.as_deref()))?;
            let Some(next) = next else { break };
            rest.from = next;
        }
        let mut own = OwnWrites::new(self, range, false);
        while let Some((key, put)) = own.next(self)? {
            let replaces = self.deleted.find(&key).is_none() && self.snapshot.contains(&key)?;
            count = count + u64::from(put.is_some()) - u64::from(replaces);
        }
        Ok(count)
    }
}

/// Whether a key comes before another one in the direction of a walk.
#[inline]
pub(super) fn is_ahead(key: &[u8], other: &[u8], is_back: bool) -> bool {
    if is_back { key > other } else { key < other }
}

/// Walks the buffer and the draft in one direction. A write that was removed from the draft reads as what the snapshot shows instead: the
/// walk omits it, or within a deleted range returns a deletion, so that the caller can count it as skipped.
struct OwnWrites {
    range: Span,
    is_back: bool,
    buffered: Option<Own>,
    rows: Option<PairIter<'static>>,
    drafted: Option<Own>,
}

impl OwnWrites {
    fn new(view: &View, range: &Span, is_back: bool) -> Self {
        let overlaps = |draft: &&Arc<Draft>| {
            range.reaches(&draft.extent.from)
                && draft.extent.reaches(&range.from)
                && !range.is_empty()
        };
        let rows = view.draft.as_ref().filter(overlaps).map(|draft| {
            use std::ops::Bound::{Excluded, Included};
            let (from, to) = draft.keys.bounds(&range.from, range.to.as_deref());
            draft.opened.snapshot.range(Included(&from), Excluded(&to))
        });
        Self {
            buffered: view.first_buffered(range, is_back).map(Row::to_own),
            range: range.clone(),
            is_back,
            rows,
            drafted: None,
        }
    }

    fn within(range: &Span, row: Option<&Row>) -> Option<Own> {
        row.filter(|row| range.from <= row.key() && range.reaches(row.key()))
            .map(Row::to_own)
    }

    fn next(&mut self, view: &View) -> Result<Option<Own>, Error> {
        while self.drafted.is_none()
            && let (Some(rows), Some(draft)) = (&mut self.rows, &view.draft)
        {
            let next = if self.is_back {
                rows.next_back()
            } else {
                rows.next()
            };
            let Some(pair) = next.transpose().map_err(Fail::Engine)? else {
                self.rows = None;
                break;
            };
            let key = pair.0.slice(DRAFT_PREFIX..);
            let deleted = || view.deleted.find(&key).map(|_| (key.clone(), None));
            self.drafted = view.drafted(draft, pair)?.or_else(deleted);
        }
        let is_back = self.is_back;
        let Some((key, _)) = &self.buffered else {
            return Ok(self.drafted.take());
        };
        if let Some(earlier) = self.drafted.take_if(|own| is_ahead(&own.0, key, is_back)) {
            return Ok(Some(earlier));
        }
        self.drafted.take_if(|own| own.0 == key);
        let precedes = |other: &[u8]| {
            if is_back {
                *other < **key
            } else {
                *other <= **key
            }
        };
        let next = Self::within(&self.range, view.buffer.seek(precedes, is_back));
        Ok(std::mem::replace(&mut self.buffered, next))
    }
}

/// One step of a [`Walk`].
pub(super) enum Step {
    Found(KeyValue),
    /// The transaction has deleted this key.
    Skipped(Bytes),
    End,
}

/// Merges a transaction's own writes with its snapshot, in one direction.
pub(super) struct Walk {
    writes: OwnWrites,
    own: Option<Own>,
    /// The snapshot's part of the range, and its entries once they are opened.
    range: Span,
    entries: Option<Entries>,
    stored: Option<KeyValue>,
    wants_values: bool,
}

impl Walk {
    pub(super) fn new(view: &View, range: Span, is_back: bool, wants_values: bool) -> Self {
        Self {
            writes: OwnWrites::new(view, &range, is_back),
            own: None,
            range,
            entries: None,
            stored: None,
            wants_values,
        }
    }

    /// The next key of the snapshot that lies in no deleted range.
    fn next_stored(&mut self, view: &View) -> Result<Option<KeyValue>, Error> {
        let (is_back, range) = (self.writes.is_back, &mut self.range);
        loop {
            let entries = match &mut self.entries {
                Some(entries) => entries,
                none => {
                    view.deleted.skip(range, is_back);
                    if range.is_empty() {
                        return Ok(None);
                    }
                    let entries = view.snapshot.range(&range.from, range.to.as_deref());
                    none.insert(entries.with_values(self.wants_values))
                }
            };
            let next = if is_back {
                entries.next_back()
            } else {
                entries.next()
            };
            let Some(kv) = next.transpose()? else {
                return Ok(None);
            };
            match (view.deleted.find(&kv.key), is_back) {
                (None, _) => return Ok(Some(kv)),
                (Some(span), true) => range.to = Some(span.from.clone()),
                (Some(_), false) => range.from = kv.key,
            }
            self.entries = None;
        }
    }

    pub(super) fn step(&mut self, view: &View) -> Result<Step, Error> {
        if self.own.is_none() {
            self.own = self.writes.next(view)?;
        }
        if self.stored.is_none() {
            self.stored = self.next_stored(view)?;
        }
        let (stored, is_back) = (&mut self.stored, self.writes.is_back);
        let is_next = |own: &mut Own| {
            !stored
                .as_ref()
                .is_some_and(|kv| is_ahead(&kv.key, &own.0, is_back))
        };
        let Some(own) = self.own.take_if(is_next) else {
            return Ok(stored.take().map_or(Step::End, Step::Found));
        };
        stored.take_if(|kv| kv.key == own.0);
        Ok(match own {
            (key, None) => Step::Skipped(key),
            own => to_key_value(own).map_or(Step::End, Step::Found),
        })
    }
}
