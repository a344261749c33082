//! The uploads of a range: the writes of large transactions that are not versions yet.
//!
//! An upload is *open* while its pieces arrive. An attempt *adopts* it, and the attempt's decision commits it or opens it again. Readers
//! merge a committed upload with the versions until the leader has *folded* all its pieces.
//!
//! Each piece is one row of the engine, with a header in another. All headers are in memory too. The states are in the range's mark, so
//! adopting and settling cost the same at any size.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use bytes::Bytes;
use multiraft::ranged::upload::{Adoption, Bug, is_on};
use multiraft::ranged::{self as protocol, Attempt, Span, Timestamp, Undecided};
use prost::Message;
use raft_log::NodeId;
use rpds::RedBlackTreeMapSync;

use super::codec::RangeMeta;
use super::extents::{self, Extent, Record};
use super::piece::{self, Piece};
use crate::state::buffer::RowBuffer as Changes;
use crate::state::codec::{Keys, RANGE_EXTENT, RANGE_PIECE, damaged};
use flotilla_engine::{EngineError, Snapshot};

/// How far an upload's transaction is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum UploadState {
    /// It accepts pieces, and may be discarded.
    #[default]
    Open,
    /// It is a write intent of an attempt.
    Adopted(Attempt),
    /// Its writes count from a timestamp on.
    Committed(Timestamp),
}

/// The states of the uploads that are not open.
#[derive(Clone, PartialEq, Message)]
struct StoredStates {
    #[prost(message, repeated, tag = "1")]
    all: Vec<StoredState>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredState {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "2")]
    timestamp: u64,
    /// None once it is committed.
    #[prost(bytes = "bytes", optional, tag = "3")]
    anchor: Option<Bytes>,
}

/// The pieces of one transaction in one range. There is at least one, and their intervals are disjoint.
#[derive(Clone, Default)]
pub struct Upload {
    /// How far it is.
    pub state: UploadState,
    /// The number of its keys.
    pub keys: u64,
    /// The size of its pieces.
    pub bytes: u64,
    /// By their ends.
    pieces: RedBlackTreeMapSync<Bytes, Extent>,
}

impl Upload {
    pub(super) fn first(&self) -> &Extent {
        self.pieces.first().expect("an upload has a piece").1
    }

    /// The member that coordinates it.
    #[must_use]
    pub fn owner(&self) -> NodeId {
        NodeId(self.first().record.owner)
    }

    /// Its first and its last key.
    #[must_use]
    pub fn ends(&self) -> [Bytes; 2] {
        let (end, _) = self.pieces.last().expect("an upload has a piece");
        [self.first().start.clone(), end.slice(..end.len() - 1)]
    }

    /// The number of its pieces.
    #[must_use]
    pub fn pieces(&self) -> usize {
        self.pieces.size()
    }

    /// About the disk space that its versions will take.
    #[must_use]
    pub fn fold_bytes(&self) -> u64 {
        piece::fold_bytes(self.keys, self.bytes)
    }

    /// The timestamp of its attempt, unless it is open.
    pub(super) fn at(&self) -> Option<Timestamp> {
        match self.state {
            UploadState::Open => None,
            UploadState::Adopted(Attempt { at, .. }) | UploadState::Committed(at) => Some(at),
        }
    }

    /// The timestamp of its versions, once it may be folded.
    #[must_use]
    pub fn folds_at(&self) -> Option<Timestamp> {
        let is_committed = matches!(self.state, UploadState::Committed(_));
        self.at()
            .filter(|_| is_committed || is_on(Bug::FoldsUndecided))
    }

    /// The first piece that ends after a key.
    fn piece_from(&self, key: &[u8]) -> Option<&Extent> {
        Some(
            self.pieces
                .range::<[u8], _>((Excluded(key), Unbounded))
                .next()?
                .1,
        )
    }

    pub(super) fn piece_around(&self, key: &[u8]) -> Option<&Extent> {
        self.piece_from(key).filter(|piece| piece.start <= key)
    }

    /// The first piece whose interval overlaps the keys from `start` up to `end`. An empty end is none.
    pub(super) fn first_within(&self, start: &[u8], end: &[u8]) -> Option<&Extent> {
        self.piece_from(start)
            .filter(|piece| end.is_empty() || piece.start < end)
    }

    /// The last such piece.
    pub(super) fn last_within(&self, start: &[u8], end: &[u8]) -> Option<&Extent> {
        let bound = if end.is_empty() {
            Unbounded
        } else {
            Included(end)
        };
        let before = || {
            Some(
                self.pieces
                    .range::<[u8], _>((Unbounded, bound))
                    .next_back()?
                    .1,
            )
        };
        let across = self.piece_from(end).filter(|piece| piece.start < end);
        across
            .or_else(before)
            .filter(|piece| piece.record.end > start)
    }
}

/// Reads the piece of a header.
pub(super) fn read_piece(
    snapshot: &dyn Snapshot,
    keys: Keys,
    header: &Extent,
) -> Result<Piece, EngineError> {
    let record = snapshot.get(&header.row(keys, RANGE_PIECE))?;
    Piece::open(record.ok_or_else(|| damaged("a piece of an upload is missing"))?)
}

/// All uploads of a range, by id. A clone is a snapshot.
#[derive(Clone, Default)]
pub struct Uploads(Option<Arc<BTreeMap<Timestamp, Upload>>>);

impl Uploads {
    pub(super) fn read(
        snapshot: &Arc<dyn Snapshot>,
        meta: &RangeMeta,
    ) -> Result<Self, EngineError> {
        let mut uploads = Self::default();
        for extent in extents::all(snapshot, meta.rows()) {
            let extent = extent?;
            if extent.is_piece() {
                uploads.insert(extent);
            }
        }
        let states = StoredStates::decode(&meta.uploads[..]);
        let states = states.map_err(|_| damaged("the states of uploads cannot be decoded"))?;
        for StoredState {
            id,
            timestamp,
            anchor,
        } in states.all
        {
            let at = Timestamp(timestamp);
            let adopted = anchor.map(|anchor| UploadState::Adopted(Attempt { anchor, at }));
            uploads.set_state(Timestamp(id), adopted.unwrap_or(UploadState::Committed(at)));
        }
        Ok(uploads)
    }

    /// For [`RangeMeta::uploads`].
    pub(super) fn encode_states(&self) -> Bytes {
        if self.is_empty() {
            return Bytes::new();
        }
        let stored = self.iter().filter_map(|(id, upload)| {
            let anchor = match &upload.state {
                UploadState::Adopted(attempt) => Some(attempt.anchor.clone()),
                _ => None,
            };
            Some(StoredState {
                id: id.0,
                timestamp: upload.at()?.0,
                anchor,
            })
        });
        StoredStates {
            all: stored.collect(),
        }
        .encode_to_vec()
        .into()
    }

    /// Whether the range has none.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.0.as_ref().map(Arc::as_ptr) == other.0.as_ref().map(Arc::as_ptr)
    }

    /// Each with its id, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = (Timestamp, &Upload)> {
        let all = self.0.iter().flat_map(|all| all.iter());
        all.map(|(id, upload)| (*id, upload))
    }

    /// The committed ones, each with its timestamp.
    pub fn committed(&self) -> impl Iterator<Item = (Timestamp, &Upload)> {
        self.iter().filter_map(|(_, upload)| match upload.state {
            UploadState::Committed(at) => Some((at, upload)),
            _ => None,
        })
    }

    /// The one with an id.
    #[must_use]
    pub fn get(&self, id: Timestamp) -> Option<&Upload> {
        self.0.as_ref()?.get(&id)
    }

    fn edit(&mut self, id: Timestamp, edit: &mut dyn FnMut(&mut Upload)) {
        let all = Arc::make_mut(self.0.get_or_insert_default());
        let upload = all.entry(id).or_default();
        edit(upload);
        if upload.pieces.is_empty() {
            all.remove(&id);
        }
        self.0.take_if(|all| all.is_empty());
    }

    pub(super) fn set_state(&mut self, id: Timestamp, state: UploadState) {
        self.edit(id, &mut |upload| upload.state = state.clone());
    }

    fn insert(&mut self, header: Extent) {
        self.edit(header.number, &mut |upload| {
            upload.keys += header.record.keys;
            upload.bytes += header.record.bytes;
            upload
                .pieces
                .insert_mut(header.record.end.clone(), header.clone());
        });
    }

    fn forget(&mut self, header: &Extent) {
        self.edit(header.number, &mut |upload| {
            upload.keys -= header.record.keys;
            upload.bytes -= header.record.bytes;
            upload.pieces.remove_mut(&header.record.end);
        });
    }

    pub(super) fn add(
        &mut self,
        (id, owner): (Timestamp, u64),
        piece: &Piece,
        home: Keys,
        changes: &mut Changes,
    ) {
        let (Span { start, end }, keys, bytes) = (
            piece.span(),
            piece.keys() as u64,
            piece.bytes().len() as u64,
        );
        let record = Record {
            end,
            keys,
            bytes,
            owner,
        };
        let header = Extent {
            start,
            number: id,
            record,
        };
        header.put(home, changes);
        changes.set((&header.row(home, RANGE_PIECE), Some(piece.bytes())));
        self.insert(header);
    }

    pub(super) fn remove(&mut self, header: &Extent, home: Keys, changes: &mut Changes) {
        for table in [RANGE_PIECE, RANGE_EXTENT] {
            changes.set((&header.row(home, table), None));
        }
        self.forget(header);
    }

    /// Moves the pieces from a key on into the result. No piece has keys on both sides.
    pub(super) fn split_off(&mut self, key: &[u8]) -> Self {
        let mut right = Self::default();
        for (id, upload) in self.clone().iter() {
            for header in upload.pieces.values().filter(|header| header.start >= key) {
                self.forget(header);
                right.insert(header.clone());
            }
            right.set_state(id, upload.state.clone());
        }
        right
    }

    pub(super) fn can_adopt(&self, Adoption { id, keys }: Adoption, first: &[u8]) -> bool {
        self.get(id).is_some_and(|upload| {
            let is_whole = upload.keys == keys && upload.first().start == first;
            upload.state == UploadState::Open && (is_whole || is_on(Bug::AdoptionNotCounted))
        })
    }

    /// Commits the upload that an attempt has adopted, or opens it again.
    pub(super) fn settle(&mut self, at: Timestamp, is_committed: bool) {
        for (id, upload) in self.clone().iter() {
            if let UploadState::Adopted(attempt) = &upload.state
                && (attempt.at == at || is_on(Bug::SettlesAnyUpload))
            {
                let committed = is_committed.then_some(UploadState::Committed(attempt.at));
                self.set_state(id, committed.unwrap_or_default());
            }
        }
    }

    /// The number of those that await a decision.
    pub(super) fn undecided(&self) -> u32 {
        let adopted =
            |(_, upload): (_, &Upload)| u32::from(matches!(upload.state, UploadState::Adopted(_)));
        let counted = self.iter().filter(|_| !is_on(Bug::AdoptionNotUndecided));
        counted.map(adopted).sum()
    }

    /// The undecided ones below a timestamp that may have some of the keys.
    pub(super) fn met(
        &self,
        keys: &protocol::Keys,
        below: Timestamp,
    ) -> impl Iterator<Item = Undecided> {
        self.iter().filter_map(move |(_, upload)| {
            let UploadState::Adopted(attempt) = &upload.state else {
                return None;
            };
            match keys {
                protocol::Keys::One(key)
                    if is_on(Bug::ReadSkipsAdopted) && *key != upload.first().start =>
                {
                    None
                }
                protocol::Keys::One(key) => upload.piece_around(key),
                protocol::Keys::Span(span) => upload.first_within(&span.start, &span.end),
            }?;
            (attempt.at < below).then(|| Undecided {
                attempt: attempt.clone(),
                first: upload.first().start.clone(),
            })
        })
    }

    /// Whether the attempt at a timestamp has adopted a piece around a key.
    pub(super) fn has(&self, key: &[u8], at: Timestamp) -> bool {
        let has_it =
            |upload: &Upload| upload.at() == Some(at) && upload.piece_around(key).is_some();
        self.iter().any(|(_, upload)| has_it(upload)) && !is_on(Bug::PartMissesUpload)
    }

    /// Whether a merge has to wait, because it copies no pieces.
    #[must_use]
    pub fn block_seal(&self) -> bool {
        !self.is_empty() && !is_on(Bug::RemovalIgnoresUpload)
    }

    /// Whether an interval may still get versions from an adopted or committed upload.
    pub(super) fn write_within(&self, span: &Span) -> bool {
        let writes = |upload: &Upload| {
            upload
                .at()
                .and(upload.first_within(&span.start, &span.end))
                .is_some()
        };
        self.iter().any(|(_, upload)| writes(upload)) && !is_on(Bug::RemovalIgnoresUpload)
    }

    /// The highest GC threshold that the range may have. Folding needs the deletions that follow an upload.
    pub(super) fn floor_max(&self) -> Timestamp {
        let oldest = self.iter().filter_map(|(_, upload)| upload.at()).min();
        (oldest.filter(|_| !is_on(Bug::FloorAboveUpload))).map_or(Timestamp::MAX, Timestamp::before)
    }
}
