//! Attempts that write in several ranges, as one range knows them: its values that have no decision yet, and the records of the attempts that
//! have their anchor here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use multiraft::ranged::{Attempt, RequestName, RequestRow, RequestState, Timestamp};
use rpds::RedBlackTreeMapSync;

use super::codec::{self, RangeMeta};
use super::uploads::Uploads;
use super::versions::Versions;
use crate::state::buffer::RowBuffer as Changes;
use crate::state::codec::Keys;
use flotilla_engine::{Change, EngineError, Snapshot};
use flotilla_proto::range::{Decide, Record, Stage, Undecided};

/// Values without a decision, by their attempt and their first key. Each view has a copy, which costs a reference count: in the engine a
/// reader would have to pass the tombstones of all that were settled.
pub(super) type Parts = RedBlackTreeMapSync<(Timestamp, Bytes), Undecided>;

/// All of them, for the thread that applies entries: the log says what is to be done, and nothing is read for it. Leaders bound how many there are.
#[derive(Clone, Default)]
pub(super) struct Attempts {
    pub(super) parts: Parts,
    pub(super) uploads: Uploads,
    records: BTreeMap<Attempt, Record>,
}

impl Attempts {
    pub(super) fn read(
        snapshot: &Arc<dyn Snapshot>,
        meta: &RangeMeta,
    ) -> Result<Self, EngineError> {
        let (rows, uploads) = (meta.rows(), Uploads::read(snapshot, meta)?);
        let parts = codec::all_undecided(snapshot, rows).collect::<Result<_, _>>()?;
        let records = codec::all_records(snapshot, rows).collect::<Result<_, _>>()?;
        Ok(Self {
            parts,
            uploads,
            records,
        })
    }

    /// Whether no transaction has anything unfinished here.
    pub(super) fn is_empty(&self) -> bool {
        self.parts.is_empty() && self.records.is_empty() && !self.uploads.block_seal()
    }

    /// How many parts have no decision.
    pub(super) fn undecided(&self) -> u32 {
        u32::try_from(self.parts.size())
            .unwrap_or(u32::MAX)
            .saturating_add(self.uploads.undecided())
    }

    /// The undecided keys of the attempt at a timestamp.
    pub(super) fn keys_at(&self, at: u64) -> usize {
        let [from, to] = [Timestamp(at), Timestamp(at).plus(1)].map(|at| (at, Bytes::new()));
        self.parts
            .range(from..to)
            .map(|(_, part)| part.keys.len())
            .sum()
    }

    /// Notes a part whose versions are written.
    pub(super) fn stage(&mut self, keys: Keys, stage: Stage, changes: &mut Changes) {
        let attempt = to_attempt(stage.attempt.unwrap_or_default());
        if let Some(record) = stage.record {
            if let Some(request) = &record.request {
                let state = RequestState::Open;
                put_request(keys, &attempt, request, Some(state), changes);
            }
            put_record(keys, &attempt, &record, changes);
            self.records.insert(attempt.clone(), record);
        }
        let Attempt { anchor, at } = attempt;
        let written = stage.changes.into_iter().map(|change| change.key).collect();
        let part = Undecided {
            anchor,
            keys: written,
        };
        self.put_part(keys, at, part, changes);
    }

    fn put_part(&mut self, keys: Keys, at: Timestamp, part: Undecided, changes: &mut Changes) {
        let Some(first) = part.keys.first().cloned() else {
            return;
        };
        let row = codec::undecided(keys, &first, at);
        changes.insert(row, Change::Put(codec::encode_message(&part)));
        self.parts.insert_mut((at, first), part);
    }

    /// Makes two rows of each part that has values on both sides of a key. They say the same as the one.
    pub(super) fn cut_at(&mut self, keys: Keys, key: &Bytes, changes: &mut Changes) {
        for ((at, first), part) in &self.parts.clone() {
            let (left, right) = (part.keys).split_at(part.keys.partition_point(|one| one < key));
            if first >= key || right.is_empty() {
                continue;
            }
            for half in [left, right] {
                let half = Undecided {
                    anchor: part.anchor.clone(),
                    keys: half.to_vec(),
                };
                self.put_part(keys, *at, half, changes);
            }
        }
    }

    /// Forgets the attempts from a key on; their rows stay, for the range that has those keys.
    pub(super) fn keep_below(&mut self, key: &Bytes) {
        self.records.retain(|attempt, _| attempt.anchor < *key);
        for gone in self.parts.clone().keys().filter(|(_, first)| first >= key) {
            self.parts.remove_mut(gone);
        }
    }

    /// The first decision counts.
    pub(super) fn decide(
        &mut self,
        decide: Decide,
        versions: Versions<'_>,
    ) -> Result<(), EngineError> {
        let (keys, changes) = (versions.keys, &mut *versions.changes);
        let attempt = to_attempt(decide.attempt.unwrap_or_default());
        let Some(record) = self.records.get_mut(&attempt) else {
            return Ok(());
        };
        if record.committed.is_some() {
            return Ok(());
        }
        record.committed = Some(decide.committed);
        put_record(keys, &attempt, record, changes);
        if let Some(request) = &record.request {
            let state = decide.committed.then_some(RequestState::Done);
            put_request(keys, &attempt, request, state, changes);
        }
        self.settle(attempt.at, decide.committed, versions)
    }

    /// Lets the versions of an attempt count, or removes them.
    pub(super) fn settle(
        &mut self,
        at: Timestamp,
        is_committed: bool,
        mut versions: Versions<'_>,
    ) -> Result<(), EngineError> {
        self.uploads.settle(at, is_committed);
        let (keys, parts) = (versions.keys, self.parts.clone());
        for (name, part) in parts.range((at, Bytes::new())..(at.plus(1), Bytes::new())) {
            self.parts.remove_mut(name);
            (versions.changes).insert(codec::undecided(keys, &name.1, at), Change::Delete);
            for key in part.keys.iter().filter(|_| !is_committed) {
                versions.remove(key, at)?;
                (versions.changes).insert(codec::written(keys, key, at), Change::Delete);
            }
        }
        Ok(())
    }

    pub(super) fn forget(&mut self, keys: Keys, attempt: &Attempt, changes: &mut Changes) {
        if self.records.remove(attempt).is_some() {
            changes.insert(codec::attempt(keys, attempt), Change::Delete);
        }
    }
}

pub(super) fn to_attempt(sent: flotilla_proto::range::Attempt) -> Attempt {
    Attempt {
        anchor: sent.anchor,
        at: Timestamp(sent.timestamp),
    }
}

fn put_record(keys: Keys, attempt: &Attempt, record: &Record, changes: &mut Changes) {
    let row = codec::encode_message(record);
    changes.insert(codec::attempt(keys, attempt), Change::Put(row));
}

/// What is known of the request of an attempt; nothing any more without a state.
fn put_request(
    keys: Keys,
    attempt: &Attempt,
    request: &flotilla_proto::range::Request,
    state: Option<RequestState>,
    changes: &mut Changes,
) {
    // Entries with another one are refused before.
    let id = <[u8; 16]>::try_from(&request.id[..]).unwrap_or_default();
    let anchor = attempt.anchor.clone();
    let (at, hash) = (attempt.at, request.hash);
    let row = state.map(|state| codec::encode_request(RequestRow { at, hash, state }));
    let row = row.map_or(Change::Delete, Change::Put);
    changes.insert(codec::request(keys, &RequestName { anchor, id }), row);
}

/// The parts below a timestamp that wrote some of the keys.
pub(super) fn met(
    parts: &Parts,
    keys: &multiraft::ranged::Keys,
    below: Timestamp,
) -> BTreeSet<multiraft::ranged::Undecided> {
    let below = parts.iter().take_while(|((at, _), _)| *at < below);
    let met = below.filter(|(_, part)| part.keys.iter().any(|key| keys.contain(key)));
    let met = met.map(|((at, first), part)| multiraft::ranged::Undecided {
        attempt: Attempt {
            anchor: part.anchor.clone(),
            at: *at,
        },
        first: first.clone(),
    });
    met.collect()
}
