//! The state of a range for any thread: each view is one snapshot of the engine, and says where the range stood in it.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock};

use bytes::Bytes;
use flotilla_machine::HostError;
use multiraft::ranged::upload::Adoption;
use multiraft::ranged::{
    Attempt, Full, Record, RequestName, RequestRow, Span, Standing, StateError, Timestamp,
    Undecided, Version, View,
};
use raft_log::{GroupId, Index};

use super::attempts::{Attempts, Parts};
use super::codec::RangeMeta;
use super::deletions::Deletions;
use super::gaps::Gaps;
use super::journal::Journal;
use super::keyspaces::RangedError;
use super::merge;
use super::reading::{Overlay, Reading, SortedReader};
use super::schema_writes::SchemaWrites;
use super::sweep::Incoming;
use super::uploads::Uploads;
use super::{attempts, codec, hash};
use crate::mvcc::read::Read as _;
use crate::state::admission::{SMALL_BYTES, delete_cost};
use crate::state::claims::{SpaceClaim, SpaceClaims};
use crate::state::codec::{Fields, Keys, RANGE_LIVE};
use crate::state::damage;
use crate::state::live::INLINE_BYTES_MAX;
use flotilla_engine::{Engine, EngineError, Snapshot};

/// The state that the machine keeps in memory for readers.
struct Recent {
    engine: Arc<dyn Engine>,
    deletions: Mutex<Deletions>,
    schema_writes: SchemaWrites,
    gaps: Mutex<Gaps>,
    damage: Mutex<Option<Arc<RangedError>>>,
}

impl Recent {
    fn note_damage(&self, text: &str) {
        *self.damage() = Some(RangedError::Damaged(text.to_owned()).into());
    }

    fn damage(&self) -> MutexGuard<'_, Option<Arc<RangedError>>> {
        self.damage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The read side of a range.
pub struct RangeStore {
    engine: Arc<dyn Engine>,
    group: GroupId,
    /// Those of the newest batch of the engine.
    parts: RwLock<(Parts, Uploads)>,
    recent: Arc<Recent>,
    changed: OnceLock<Box<dyn Fn() + Send + Sync>>,
    checked: OnceLock<Box<dyn Fn(RangeView) + Send + Sync>>,
    uploaded: OnceLock<Box<dyn Fn() + Send + Sync>>,
    incoming: Mutex<Option<Incoming>>,
    journal: Mutex<Journal>,
}

impl fmt::Debug for RangeStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RangeStore")
            .field("group", &self.group)
            .finish_non_exhaustive()
    }
}

fn unreadable(error: EngineError) -> StateError {
    StateError(error.to_string())
}

impl RangeStore {
    pub(super) fn new(engine: Arc<dyn Engine>, group: GroupId, attempts: &Attempts) -> Self {
        let recent = Recent {
            engine: Arc::clone(&engine),
            deletions: Mutex::default(),
            schema_writes: SchemaWrites::default(),
            gaps: Mutex::default(),
            damage: Mutex::default(),
        };
        Self {
            engine,
            group,
            parts: RwLock::new((attempts.parts.clone(), attempts.uploads.clone())),
            recent: Arc::new(recent),
            changed: OnceLock::new(),
            checked: OnceLock::new(),
            uploaded: OnceLock::new(),
            incoming: Mutex::default(),
            journal: Mutex::default(),
        }
    }

    /// Lets `changed` be called when the map was written, or this range has other bounds or another home. The applying
    /// thread calls it, so it must not block. Only the first one counts.
    pub fn on_change(&self, changed: Box<dyn Fn() + Send + Sync>) {
        // A second one would have nobody to tell that it is not called.
        drop(self.changed.set(changed));
    }

    /// Passes the state as of each `Check` entry to `checked`, on the same terms as [`Self::on_change`].
    pub fn on_check(&self, checked: Box<dyn Fn(RangeView) + Send + Sync>) {
        drop(self.checked.set(checked));
    }

    /// Calls `uploaded` whenever the range gets its first upload, on the same terms as [`Self::on_change`].
    pub fn on_upload(&self, uploaded: Box<dyn Fn() + Send + Sync>) {
        drop(self.uploaded.set(uploaded));
    }

    /// The uploads as of the newest batch.
    #[must_use]
    pub fn uploads(&self) -> Uploads {
        (self.parts.read().unwrap_or_else(PoisonError::into_inner).1).clone()
    }

    pub(super) fn check(&self) -> Result<(), StateError> {
        if let Some(checked) = self.checked.get() {
            checked(self.view()?);
        }
        Ok(())
    }

    /// The last snapshot whose install has started. The log does not refer to a snapshot that replaces a corrupt state, so a
    /// [`Sweep`](super::Sweep) learns of its rows only from here.
    #[must_use]
    pub fn incoming(&self) -> Option<Incoming> {
        *self.incoming.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn announce(&self, incoming: Incoming) {
        *self.incoming.lock().unwrap_or_else(PoisonError::into_inner) = Some(incoming);
    }

    /// The error of the last read or command that has met a damaged table. Each failure has its own allocation.
    #[must_use]
    pub fn damage(&self) -> Option<Arc<RangedError>> {
        self.recent.damage().clone()
    }

    pub(super) fn note_damage(&self, text: &str) {
        self.recent.note_damage(text);
    }

    /// Reports through [`Self::damage`] why the range cannot apply its log.
    pub fn note_obstacle(&self, error: &HostError) {
        match error {
            HostError::Damaged(_) => self.note_damage(&error.to_string()),
            _ => *self.recent.damage() = Some(RangedError::NotReady(error.to_string()).into()),
        }
    }

    pub(super) fn deletions(&self) -> MutexGuard<'_, Deletions> {
        (self.recent.deletions.lock()).unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn schema_writes(&self) -> &SchemaWrites {
        &self.recent.schema_writes
    }

    pub(super) fn gaps(&self) -> MutexGuard<'_, Gaps> {
        (self.recent.gaps.lock()).unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn journal(&self) -> MutexGuard<'_, Journal> {
        self.journal.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The keys of the range directory that changed between the view of the previous call and this one. None if they are not known.
    pub fn take_changed_keys(&self, view: &RangeView) -> Option<Vec<Bytes>> {
        self.journal().take(view.applied())
    }

    /// The right halves of the splits that were applied since the previous call.
    pub fn take_halves(&self) -> Vec<GroupId> {
        std::mem::take(&mut self.journal().halves)
    }

    /// Counts the keys that were deleted or erased since this state was opened or installed.
    #[must_use]
    pub fn removed_keys(&self) -> u64 {
        self.gaps().removed
    }

    pub(super) fn tell(&self) {
        if let Some(changed) = self.changed.get() {
            changed();
        }
    }

    /// Lets `write` make a batch visible, together with the uploads, and the parts that have no decision after it.
    pub(super) fn publish(
        &self,
        Attempts { parts, uploads, .. }: &Attempts,
        write: impl FnOnce() -> Result<(), EngineError>,
    ) -> Result<(), EngineError> {
        let is_same = |known: &(Parts, Uploads)| known.0.ptr_eq(parts) && known.1.is_same(uploads);
        if is_same(&self.parts.read().unwrap_or_else(PoisonError::into_inner)) {
            return write();
        }
        let mut known = self.parts.write().unwrap_or_else(PoisonError::into_inner);
        write()?;
        let is_first = known.1.is_empty() && !uploads.is_empty();
        *known = (parts.clone(), uploads.clone());
        drop(known);
        if let Some(uploaded) = self.uploaded.get().filter(|_| is_first) {
            uploaded();
        }
        Ok(())
    }

    /// Claims the disk space for the deletions among these changes, unless they are too small to count.
    ///
    /// # Errors
    /// They do not fit.
    pub fn claim_deletes(
        &self,
        changes: &[multiraft::ranged::Change],
        claims: &dyn Fn() -> Arc<SpaceClaims>,
    ) -> Result<Option<SpaceClaim>, Full> {
        let cost = |former: &dyn Fn(&Bytes) -> usize| -> u64 {
            let deleted = changes.iter().filter(|change| change.value.is_none());
            deleted
                .map(|change| delete_cost(change.key.len(), former(&change.key)))
                .sum()
        };
        let at_most = cost(&|_| INLINE_BYTES_MAX);
        if at_most == 0 || (at_most < SMALL_BYTES && !self.engine.out_of_space()) {
            return Ok(None);
        }
        let room = self.engine.room_for_deletes().unwrap_or(u64::MAX);
        let claim = |bytes| {
            let mut claim = claims().start();
            claim.grow(bytes, room).then_some(claim)
        };
        let exact = || {
            let keys = self.view().ok()?.keys;
            let live = |key: &Bytes| keys.with_key(RANGE_LIVE, key, |row| self.engine.get(row));
            claim(cost(&|key| {
                live(key).map_or(INLINE_BYTES_MAX, |row| row.map_or(0, |row| row.len()))
            }))
        };
        claim(at_most).or_else(exact).map(Some).ok_or(Full::Disk)
    }

    /// All that is applied now.
    ///
    /// # Errors
    /// The engine's.
    pub fn view(&self) -> Result<RangeView, StateError> {
        let current = self.parts.read();
        let current = current.unwrap_or_else(PoisonError::into_inner);
        let (snapshot, record) = self.engine.snapshot_of(self.group);
        let (parts, overlay) = (current.0.clone(), Overlay::of(&current.1));
        drop(current);
        let decode = |record| RangeMeta::decode_standing(&mut Fields::of(record)?);
        let meta = record.map(decode).transpose().map_err(unreadable)?;
        let meta = meta.unwrap_or_else(|| RangeMeta::new(self.group));
        Ok(RangeView {
            snapshot,
            keys: meta.keys(),
            meta,
            parts,
            overlay,
            recent: Arc::clone(&self.recent),
        })
    }
}

/// A range as of one moment.
pub struct RangeView {
    snapshot: Arc<dyn Snapshot>,
    keys: Keys,
    meta: RangeMeta,
    parts: Parts,
    overlay: Option<Box<Overlay>>,
    recent: Arc<Recent>,
}

impl fmt::Debug for RangeView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RangeView").field(&self.meta).finish()
    }
}

impl RangeView {
    /// The last entry that is applied.
    #[must_use]
    pub fn applied(&self) -> Index {
        self.meta.index
    }

    /// The range into which this one is being merged.
    #[must_use]
    #[inline]
    pub fn sealed_for(&self) -> Option<GroupId> {
        self.meta.is_sealed.then_some(GroupId(self.meta.seal))
    }

    /// The rows that a merge copies.
    #[must_use]
    pub fn merged_rows(&self) -> merge::Reader<'_> {
        merge::Reader {
            snapshot: &self.snapshot,
            meta: &self.meta,
        }
    }

    /// The entry of the newest split.
    #[must_use]
    pub fn split_at(&self) -> Index {
        self.meta.split_at
    }

    /// Bytes of keys and values that were ever written. It only grows, and at least as fast as the range.
    #[must_use]
    pub fn written(&self) -> u64 {
        self.meta.written
    }

    /// The newest timestamp at which something is written.
    #[must_use]
    pub fn newest(&self) -> Timestamp {
        self.meta.newest
    }

    /// Of the map: where the reservations of timestamps end.
    #[must_use]
    pub fn edge(&self) -> Timestamp {
        self.meta.edge
    }

    /// A hash that is equal for sound replicas at the same entry. It reads the whole range.
    ///
    /// # Errors
    /// The engine's, and a row that cannot be decoded.
    pub fn hash(&self) -> Result<u64, EngineError> {
        hash::of(&self.snapshot, &self.meta)
    }

    /// Visits the key and timestamp of each version of an interval that is above the floor, and of some older ones, in key order. It omits
    /// those of [`Self::visit_bulk_versions`].
    ///
    /// # Errors
    /// The engine's.
    pub fn visit_versions(
        &self,
        span: &Span,
        see: &mut dyn FnMut(&[u8], Timestamp) -> ControlFlow<()>,
    ) -> Result<(), StateError> {
        (self.reading(Timestamp::MAX).written(span, see)).map_err(|error| self.failed(error))
    }

    /// Visits the versions of uploads and dense writes, perhaps with other keys, from a timestamp and key on and below `to`. If `see` returns
    /// false, it needs no later timestamp, and no later key of that one.
    ///
    /// # Errors
    /// The engine's.
    pub fn visit_bulk_versions(
        &self,
        span: &Span,
        from: &(Timestamp, Bytes),
        to: Timestamp,
        see: &mut dyn FnMut(Timestamp, &[u8]) -> bool,
    ) -> Result<(), StateError> {
        let reading = Reading {
            at: to,
            ..self.reading(Timestamp::ZERO)
        };
        (reading.written_in_bulk(self.meta.rows(), span, from, see))
            .map_err(|error| self.failed(error))
    }

    /// Its uploads, if it has any.
    #[must_use]
    pub fn uploads(&self) -> Option<&Uploads> {
        self.overlay.as_ref().map(|overlay| &overlay.uploads)
    }

    /// The change of a key at exactly a timestamp above the floor: its new value, or none for a deletion. Deleting an absent key is no
    /// change.
    ///
    /// # Errors
    /// The engine's.
    pub fn change(&self, key: &Bytes, at: Timestamp) -> Result<Option<Option<Bytes>>, StateError> {
        match self
            .reading(at)
            .exact(key)
            .map_err(|error| self.failed(error))?
        {
            Some(None) if self.get(key, at)?.is_none() => Ok(None),
            found => Ok(found),
        }
    }

    /// The sorted keys of an interval of a SQL schema that were written at or after a timestamp, perhaps with others. None if they are not
    /// known.
    #[must_use]
    pub fn schema_writes(&self, span: &Span, since: Timestamp) -> Option<Vec<Bytes>> {
        self.recent.schema_writes.within(span, since)
    }

    /// A reader of the versions below a timestamp. The caller passes its errors to [`Self::failed`].
    #[must_use]
    pub fn sorted(&self, below: Timestamp) -> SortedReader<'_> {
        SortedReader::new(self.reading(below))
    }

    /// Records the damage that a read has met, if any.
    #[cold]
    pub fn failed(&self, error: EngineError) -> StateError {
        if let Some(text) = damage::explain(self.recent.engine.as_ref(), &error) {
            self.recent.note_damage(&text);
        }
        unreadable(error)
    }

    fn reading(&self, at: Timestamp) -> Reading<'_> {
        Reading {
            snapshot: &self.snapshot,
            keys: self.keys,
            deletions: (at <= self.meta.newest).then_some(&self.recent.deletions),
            gaps: &self.recent.gaps,
            applied: self.meta.index,
            overlay: self.overlay.as_deref(),
            at,
        }
    }
}

impl View for RangeView {
    fn standing(&self) -> &Standing {
        &self.meta.standing
    }

    fn get(&self, key: &Bytes, below: Timestamp) -> Result<Option<Version>, StateError> {
        self.reading(below)
            .get(key)
            .map_err(|error| self.failed(error))
    }

    fn scan(
        &self,
        span: &Span,
        below: Timestamp,
        see: &mut dyn FnMut(Version<&[u8]>) -> bool,
    ) -> Result<(), StateError> {
        (self.reading(below).scan(span, false, see)).map_err(|error| self.failed(error))
    }

    fn scan_backward(
        &self,
        span: &Span,
        below: Timestamp,
        see: &mut dyn FnMut(Version<&[u8]>) -> bool,
    ) -> Result<(), StateError> {
        (self.reading(below).scan(span, true, see)).map_err(|error| self.failed(error))
    }

    fn has(&self, key: &Bytes, at: Timestamp) -> Result<bool, StateError> {
        // So it is for most writes, which have the newest timestamp.
        if at > self.meta.newest {
            return Ok(false);
        }
        self.reading(at)
            .has(key)
            .map_err(|error| self.failed(error))
    }

    fn can_adopt(&self, adoption: Adoption, first: &[u8]) -> bool {
        self.uploads()
            .is_some_and(|uploads| uploads.can_adopt(adoption, first))
    }

    fn request(&self, name: &RequestName) -> Result<Option<RequestRow>, StateError> {
        let found = self.snapshot.get(&codec::request(self.keys, name));
        let row = found.and_then(|record| record.map(codec::decode_request).transpose());
        let row = row.map_err(|error| self.failed(error))?;
        // Members remove them at their own pace.
        Ok(row.filter(|row| row.at > self.meta.standing.forgotten))
    }

    fn undecided(
        &self,
        keys: &multiraft::ranged::Keys,
        below: Timestamp,
    ) -> Result<BTreeSet<Undecided>, StateError> {
        let mut met = attempts::met(&self.parts, keys, below);
        if let Some(uploads) = self.uploads() {
            met.extend(uploads.met(keys, below));
        }
        Ok(met)
    }

    fn record(&self, attempt: &Attempt) -> Result<Option<Record>, StateError> {
        let found = self.snapshot.get(&codec::attempt(self.keys, attempt));
        let found = found.and_then(|record| record.map(codec::decode_message).transpose());
        Ok(found.map_err(|error| self.failed(error))?.map(to_record))
    }

    fn attempts(&self) -> Result<Vec<(Attempt, Record)>, StateError> {
        let all = codec::all_records(&self.snapshot, self.meta.rows());
        let all = all.map(|found| found.map(|(attempt, record)| (attempt, to_record(record))));
        all.collect::<Result<_, _>>()
            .map_err(|error| self.failed(error))
    }
}

fn to_record(record: flotilla_proto::range::Record) -> Record {
    let parts = record.parts.into_iter();
    let span = |flotilla_proto::range::Span { start, end }| Span { start, end };
    Record {
        parts: parts.map(span).collect(),
        request: record.request.map(|request| {
            let id = <[u8; 16]>::try_from(&request.id[..]).unwrap_or_default();
            (id, request.hash)
        }),
        is_committed: record.committed,
    }
}
