//! The state of one transaction in the process that runs it.

use std::ops::Range;
use std::sync::{Arc, Weak};

use bytes::Bytes;

use super::ends::{KnownEnd, Parked};
use super::reads::Reads;
use super::retained::Retained;
use super::spans::Spans;
use super::tree::{Keyed, Tree};
use super::view::{Draft, Row, View};
use crate::Error;
use crate::mvcc::check::KEY_BYTES_MAX;
use crate::mvcc::entries::StoreSnapshot;
use crate::mvcc::read::{Fail, behind};
use crate::state::draft::{DraftKeys, Lock};
use crate::state::store::Store;
use crate::state::txn_entry::{Put, Span};
use flotilla_proto::command::{Commit, Piece};
use flotilla_proto::etcdserverpb::Compare;
use flotilla_proto::mvccpb::KeyValue;

/// The memory of a buffered write beside its bytes.
const ROW_BYTES: usize = 72;

/// A state that a transaction can return to. It has no snapshot of the draft, which would keep the engine's memtables alive.
#[derive(Clone, Debug)]
pub struct Savepoint {
    buffer: Tree<Row>,
    deleted: Spans,
    has_draft: bool,
    /// The empty spans and the maintained counts of that view.
    notes: (Spans, Spans),
    buffered: Buffered,
    pieces: u32,
    number: u64,
    /// Tells the transaction that its draft must keep the versions as of `pieces`.
    _pin: Arc<()>,
    _retained: Arc<()>,
}

/// The size of a buffer.
#[derive(Clone, Copy, Debug, Default)]
struct Buffered {
    rows: usize,
    encoded: usize,
}

impl Buffered {
    fn memory(self) -> usize {
        self.encoded + self.rows * ROW_BYTES
    }

    fn remove(&mut self, row: &Row) {
        (self.rows, self.encoded) = (self.rows - 1, self.encoded - row.write.len());
    }
}

/// See [the module](super).
pub struct Transaction {
    pub(super) view: View,
    /// `None` for a transaction that depends on all keys.
    pub(super) reads: Option<Reads>,
    /// Counts the changes of `view`.
    pub(super) changes: u64,
    /// Spans in which `view` is known to have no key.
    pub(super) empty: Spans,
    pub(super) parked: Option<Box<Parked>>,
    pub(super) ends: Vec<KnownEnd>,
    /// Disjoint spans with the number of their keys in `view`.
    lengths: Spans,
    buffered: Buffered,
    retained: Retained,
    /// The part of the buffer's memory that a rollback has taken back from the draft.
    restored: usize,
    scratch: Vec<u8>,
    pieces: u32,
    /// The keys of the piece that is neither in the buffer nor in the draft.
    sealed: Option<Span>,
    undone: Vec<u32>,
    /// The pins of savepoints, by the number of pieces before them.
    pins: Vec<(u32, Weak<()>)>,
    savepoints: u64,
    /// The numbers of the savepoints that rollbacks have invalidated, in order.
    invalid: Vec<Range<u64>>,
}

impl std::fmt::Debug for Transaction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Transaction").finish_non_exhaustive()
    }
}

/// Reads.
impl Transaction {
    /// Without `tracks_reads`, the commit requires that no key has changed.
    #[must_use]
    pub fn new(snapshot: StoreSnapshot, tracks_reads: bool) -> Self {
        Self {
            view: View {
                snapshot,
                draft: None,
                buffer: Default::default(),
                deleted: Spans::default(),
            },
            reads: tracks_reads.then(Reads::default),
            changes: 0,
            empty: Spans::default(),
            parked: None,
            ends: Vec::new(),
            lengths: Spans::default(),
            buffered: Buffered::default(),
            retained: Retained::default(),
            restored: 0,
            scratch: Vec::new(),
            pieces: 0,
            sealed: None,
            undone: Vec::new(),
            pins: Vec::new(),
            savepoints: 0,
            invalid: Vec::new(),
        }
    }

    pub(super) fn is_at(&self, changes: u64) -> bool {
        self.changes == changes
    }

    /// The current state. Reads through it are not tracked.
    #[must_use]
    pub fn view(&self) -> &View {
        &self.view
    }

    /// A key, or `None` when there is no such key.
    ///
    /// # Errors
    /// The engine's, as for all reads.
    pub fn get(&mut self, key: &[u8]) -> Result<Option<KeyValue>, Error> {
        if let Some(own) = self.view.own(key)? {
            return Ok(own);
        }
        // The commit compares the stored key, also if it is overdue.
        let found = self.view.snapshot.get_stored(key)?;
        let can_exist = (1..=KEY_BYTES_MAX).contains(&key.len());
        if can_exist {
            let changed = found.as_ref().map_or(0, |kv| kv.mod_revision);
            self.track(|reads| reads.insert_key(key, changed));
        }
        self.view.snapshot.unless_overdue(found)
    }

    /// Depends on a key whose mod revision in the snapshot the caller knows, without reading it. False if the transaction has changed it.
    ///
    /// # Errors
    /// The engine's.
    pub fn assume(&mut self, key: &[u8], changed: i64) -> Result<bool, Error> {
        let is_stored = self.view.own(key)?.is_none();
        if is_stored {
            self.track(|reads| reads.insert_key(key, changed));
        }
        Ok(is_stored)
    }

    /// Records a read. After too many it stops tracking, so that the commit requires that no key has changed.
    pub(super) fn track(&mut self, read: impl FnOnce(&mut Reads)) {
        self.reads.take_if(|reads| {
            read(reads);
            reads.is_full()
        });
    }

    /// The number of keys in a range. With `maintains`, each later write to the range updates it with one lookup.
    ///
    /// # Errors
    /// The engine's.
    pub fn count(&mut self, mut range: Span, maintains: bool) -> Result<u64, Error> {
        let known = self.lengths.first_in(&range);
        if let Some(known) = known.filter(|it| (&it.from, &it.to) == (&range.from, &range.to)) {
            return Ok(known.number);
        }
        let maintains = maintains && known.is_none() && !range.is_empty();
        range.number = 0;
        self.track(|reads| reads.ranges.insert(range.clone()));
        let number = self.view.count(&range)?;
        if maintains {
            self.lengths.set(Span { number, ..range });
        }
        Ok(number)
    }
}

/// Writes.
impl Transaction {
    /// Puts or deletes a key, which must be shorter than 4 GiB. It cannot fail: a count that it cannot update is computed again.
    pub fn write(&mut self, key: &[u8], put: Put<&[u8]>) {
        // No such key exists, and a draft could not store its deletion.
        if put.is_none() && key.len() > KEY_BYTES_MAX {
            return;
        }
        let contains = |range: &Span| range.from <= key && range.reaches(key);
        (self.parked).take_if(|it| contains(&it.range));
        if let Some(mut length) = self.lengths.find(key).cloned() {
            let existed = self.view.own(key).and_then(|own| match own {
                Some(own) => Ok(own.is_some()),
                None => self.view.snapshot.contains(key),
            });
            match existed {
                Ok(existed) => {
                    length.number = length.number + u64::from(put.is_some()) - u64::from(existed);
                    self.lengths.set(length);
                }
                Err(_) => self.lengths.remove(&length),
            }
        }
        if put.is_some() && self.empty.find(key).is_some() {
            let (from, to) = (Bytes::copy_from_slice(key), Some(behind(key)));
            self.empty.cut(&Span {
                from,
                to,
                number: 0,
            });
        }
        let row = Row::new(key, put, &mut self.scratch);
        let buffer = &mut self.view.buffer;
        (self.retained).note_allocation(|| row.write.len() + ROW_BYTES + buffer.shared_bytes(key));
        self.buffered.rows += 1;
        self.buffered.encoded += row.write.len();
        if let Some(replaced) = buffer.insert(row) {
            self.buffered.remove(&replaced);
        }
        self.changes += 1;
    }

    /// Deletes the keys of a range. `known` is their number, if the caller has just seen them.
    pub fn delete_range(&mut self, range: Span, known: Option<u64>) {
        if range.is_empty() {
            return;
        }
        self.parked = None;
        let mut inside = None;
        while let Some(mut length) = self.lengths.first_in(&range).cloned() {
            self.lengths.remove(&length);
            let contains = length.from <= range.from
                && (length.to.as_deref()).is_none_or(|to| !range.reaches(to));
            let count = || known.or_else(|| self.view.count(&range).ok());
            if let Some(count) = contains.then(count).flatten() {
                length.number -= count;
                inside = Some(length);
            }
        }
        inside
            .into_iter()
            .for_each(|length| self.lengths.set(length));
        let buffer = &mut self.view.buffer;
        while let Some(row) = buffer.seek(|key| *key < range.from, false)
            && range.reaches(row.key())
        {
            let row = row.clone();
            (self.retained).note_allocation(|| buffer.shared_bytes(row.key()));
            buffer.remove(row.key());
            self.buffered.remove(&row);
        }
        let number = self.pieces.into();
        self.view.deleted.insert(Span { number, ..range });
        self.changes += 1;
    }

    /// The number of deleted ranges, which stay in memory. One with long keys counts several times.
    #[must_use]
    pub fn deleted_ranges(&self) -> usize {
        self.view.deleted.weight()
    }

    /// Whether the buffers that savepoints keep alive would exceed `limit` bytes with a further one. Never if the buffer is empty.
    pub fn has_costly_savepoints(&mut self, limit: usize) -> bool {
        self.retained.is_full(self.buffered.memory(), limit)
    }

    /// The number of pieces before the newest savepoint that is still alive, or 0.
    fn pinned_pieces(&mut self) -> u32 {
        while (self.pins.pop_if(|(_, pin)| pin.strong_count() == 0)).is_some() {}
        self.pins.last().map_or(0, |(pieces, _)| *pieces)
    }

    /// Marks the current state.
    pub fn savepoint(&mut self) -> Savepoint {
        let is_pinned = self.pinned_pieces() == self.pieces;
        let last = self.pins.last().filter(|_| is_pinned);
        let pin = last.and_then(|(_, pin)| pin.upgrade()).unwrap_or_else(|| {
            let pin = Arc::new(());
            self.pins.push((self.pieces, Arc::downgrade(&pin)));
            pin
        });
        self.savepoints += 1;
        Savepoint {
            buffer: self.view.buffer.clone(),
            deleted: self.view.deleted.clone(),
            has_draft: self.view.draft.is_some(),
            notes: (self.empty.clone(), self.lengths.clone()),
            buffered: self.buffered,
            pieces: self.pieces,
            number: self.savepoints,
            _pin: pin,
            _retained: self.retained.keep(self.buffered.memory()),
        }
    }

    /// Undoes all writes since a savepoint of this transaction. False, without a change, if a rollback to an earlier one has invalidated it.
    #[must_use]
    pub fn roll_back(&mut self, to: &Savepoint) -> bool {
        let earlier = self.invalid.partition_point(|them| them.start <= to.number);
        if self.invalid[..earlier]
            .last()
            .is_some_and(|them| them.contains(&to.number))
        {
            return false;
        }
        self.invalid.truncate(earlier);
        if to.number < self.savepoints {
            self.invalid.push(to.number + 1..self.savepoints + 1);
        }
        let mut is_same_below = to.deleted.is_empty() && self.view.deleted.is_empty();
        if to.pieces < self.pieces {
            self.restored = to.buffered.memory();
            // If the savepoint directly follows undone pieces, their interval grows.
            self.undone.retain(|bound| *bound < to.pieces);
            if self.undone.len().is_multiple_of(2) {
                self.undone.push(to.pieces);
            }
            self.undone.push(self.pieces);
        }
        if let Some(draft) = (self.view.draft).take_if(|draft| draft.undone != self.undone) {
            is_same_below = false;
            self.view.draft = to.has_draft.then(|| {
                Arc::new(Draft {
                    opened: Arc::clone(&draft.opened),
                    keys: draft.keys,
                    undone: self.undone.clone(),
                    extent: draft.extent.clone(),
                })
            });
        }
        (self.view.buffer, self.view.deleted) = (to.buffer.clone(), to.deleted.clone());
        self.buffered = to.buffered;
        // Later savepoints share this buffer, and not that of the savepoint before them.
        self.retained.note_allocation(|| to.buffered.memory());
        (self.empty, self.lengths) = to.notes.clone();
        self.parked = None;
        (self.ends).retain(|_| is_same_below);
        self.changes += 1;
        true
    }
}

/// Entries.
impl Transaction {
    /// The memory that the buffered writes take.
    #[must_use]
    pub fn buffered_bytes(&self) -> usize {
        self.buffered.memory()
    }

    /// Whether the commit of an optimistic transaction would have more than `limit` bytes, if it also wrote this key and value.
    #[inline]
    #[must_use]
    pub fn exceeds(&self, limit: usize, key: &[u8], value_bytes: usize) -> bool {
        let bytes = self.buffered.encoded + self.view.deleted.bytes + key.len() + value_bytes;
        bytes > limit
            && bytes - (self.view.buffer.get(key)).map_or(0, |row| row.write.len()) > limit
    }

    /// Whether the buffer should become a piece before it takes more bytes. After a rollback it may exceed its limit, or each further
    /// attempt would spill the same writes again.
    #[inline]
    #[must_use]
    pub fn is_full(&self, more: usize, limit: usize) -> bool {
        let bytes = self.buffered.memory();
        bytes > 0 && bytes + more > limit.max(self.restored + limit / 2)
    }

    /// Whether it has logged a piece.
    #[must_use]
    pub fn has_spilled(&self) -> bool {
        self.pieces > 0
    }

    /// Whether its commit would change nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.view.buffer.is_empty() && self.view.deleted.is_empty() && self.view.draft.is_none()
    }

    /// Shows the buffered writes in the order of their keys.
    pub fn for_each_write<'a>(&'a self, mut see: impl FnMut(&'a [u8], Put<&'a [u8]>)) {
        self.view.buffer.for_each(|row| see(row.key(), row.put()));
    }

    fn writes(&self) -> Bytes {
        let mut out = Vec::with_capacity(self.buffered.encoded);
        self.view
            .buffer
            .for_each(|row| out.extend_from_slice(&row.write));
        out.into()
    }

    /// Empties the buffer into the next piece of the lock with this nonce. Until [`Self::spilled`], the caller may only call
    /// [`Self::write`], and not even that if the transaction [maintains counts](Self::maintains_counts).
    ///
    /// `may_link` says whether all members know [`Piece::keeps_below`]. Its result must not change during a transaction.
    #[must_use]
    pub fn seal(&mut self, nonce: u64, may_link: impl FnOnce() -> bool) -> Piece {
        let mut piece = Piece {
            nonce,
            number: self.pieces,
            writes: self.writes(),
            savepoints: Vec::new(),
            undone: self.undone.clone(),
            keeps_below: self.pinned_pieces(),
        };
        if piece.keeps_below > 0 && !may_link() {
            let pins = self.pins.iter();
            let pins = pins.filter(|(pieces, pin)| *pieces > 0 && pin.strong_count() > 0);
            (piece.savepoints, piece.keeps_below) = (pins.map(|(pieces, _)| *pieces).collect(), 0);
        }
        let buffer = std::mem::take(&mut self.view.buffer);
        let [first, last] = [false, true].map(|is_back| buffer.seek(|_| is_back, is_back));
        self.sealed = Some(Span {
            from: first.map_or_else(Bytes::new, |row| Bytes::copy_from_slice(row.key())),
            to: Some(last.map_or_else(Bytes::new, |row| behind(row.key()))),
            number: 0,
        });
        (self.pieces, self.buffered, self.parked) = (self.pieces + 1, Buffered::default(), None);
        self.ends.clear();
        self.restored = 0;
        self.changes += 1;
        piece
    }

    /// Whether it waits for [`Self::spilled`].
    #[inline]
    #[must_use]
    pub fn is_sealed(&self) -> bool {
        self.sealed.is_some()
    }

    /// Whether a write may have to read its key.
    #[must_use]
    pub fn maintains_counts(&self) -> bool {
        !self.lengths.is_empty()
    }

    /// Reads the sealed piece from the draft from now on. The piece must be applied.
    ///
    /// # Errors
    /// [`Error::Conflict`] if the draft was discarded meanwhile, and the engine's.
    pub fn spilled(&mut self, store: &Store, nonce: u64) -> Result<(), Error> {
        let opened = store.open().map_err(Fail::Engine)?;
        let lock = Lock::read(&opened.snapshot, opened.keys).map_err(Fail::Engine)?;
        let lock = lock.filter(|lock| lock.nonce == nonce && lock.pieces == self.pieces);

        let keys = DraftKeys(opened.keys, lock.ok_or(Error::Conflict)?.index);
        let mut extent = self.sealed.take().expect("a piece is sealed");
        if let Some(former) = &self.view.draft {
            extent.from = extent.from.min(former.extent.from.clone());
            extent.to = extent.to.max(former.extent.to.clone());
        }
        self.view.draft = Some(Arc::new(Draft {
            opened: Arc::new(opened),
            keys,
            undone: self.undone.clone(),
            extent,
        }));
        Ok(())
    }

    /// Its reads as etcd's compares. `None` if they cannot express them, or if its ranges have more than `keys_max` keys.
    ///
    /// # Errors
    /// The engine's.
    pub fn compares(&self, keys_max: usize) -> Result<Option<Vec<Compare>>, Error> {
        (self.reads.as_ref()).map_or(Ok(None), |reads| {
            reads.compares(&self.view.snapshot, keys_max)
        })
    }

    /// The entry that commits it; `nonce` is that of its lock, or 0. If it has spilled, its buffer must be empty.
    ///
    /// # Errors
    /// The engine's.
    pub fn commit(&self, nonce: u64) -> Result<Commit, Error> {
        let mut deleted = Vec::new();
        (self.view.deleted.to_vec().iter()).for_each(|span| span.encode(&mut deleted));
        let mut commit = Commit {
            revision: self.view.snapshot.revision(),
            reads_all: self.reads.is_none(),
            deleted: deleted.into(),
            writes: self.writes(),
            nonce,
            pieces: self.pieces,
            undone: self.undone.clone(),
            ..Commit::default()
        };
        if let Some(reads) = &self.reads {
            reads.set(&mut commit, &self.view.snapshot)?;
        }
        Ok(commit)
    }
}
