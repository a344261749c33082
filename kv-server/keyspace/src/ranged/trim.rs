//! Removes what nobody can ask for any more: versions that newer ones hide at the floor, deletions there, and requests that are forgotten.
//!
//! Each member does it at its own pace, in a walk over what was written lately: the oldest of a key first.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use multiraft::ranged::{Standing, Timestamp};

use super::codec;
use super::home::Rows;
use crate::mistakes::{Mistake, is_made};
use crate::mvcc::read::Read as _;
use crate::state::codec::{Keys, RANGE_REQUEST, RANGE_WRITTEN};
use flotilla_engine::{EngineError, Snapshot};

/// A walk, and where it is.
#[derive(Clone, Debug, Default)]
pub(super) struct Trimming {
    /// It has come to the requests.
    is_in_requests: bool,
    /// The next key; none for the first of the table.
    next: Option<Bytes>,
}

/// What one step found.
pub(super) struct Step {
    pub(super) deletes: BTreeSet<Bytes>,
    /// The rest of the walk; none at its end.
    pub(super) next: Option<Trimming>,
}

impl Trimming {
    /// Looks at so many rows.
    pub(super) fn step(
        &self,
        snapshot: &Arc<dyn Snapshot>,
        keys: Keys,
        standing: &Standing,
        rows_max: usize,
    ) -> Result<Step, EngineError> {
        let table = match self.is_in_requests {
            true => RANGE_REQUEST,
            false => RANGE_WRITTEN,
        };
        let (home, bounds) = (keys, &standing.bounds);
        let (first, end) = Rows { home, bounds }.of(table);
        let from = self.next.clone().unwrap_or(first);
        let mut deletes = BTreeSet::new();
        for (count, pair) in snapshot.scan(&from, &end).enumerate() {
            let (key, record) = pair?;
            if count == rows_max {
                let next = Some(Self {
                    next: Some(key),
                    ..*self
                });
                return Ok(Step { deletes, next });
            }
            if self.is_in_requests {
                if codec::decode_request(record)?.at <= standing.forgotten {
                    deletes.insert(key);
                }
                continue;
            }
            let (written, at) = codec::split_written(&key)?;
            if at > standing.floor {
                continue;
            }
            deletes.insert(key);
            hidden_by(snapshot, keys, &written, at, &mut deletes)?;
        }
        let next = (!self.is_in_requests).then(|| Self {
            is_in_requests: true,
            next: None,
        });
        Ok(Step { deletes, next })
    }
}

/// The versions that one at or below the floor makes useless, itself among them if it is a deletion.
fn hidden_by(
    snapshot: &Arc<dyn Snapshot>,
    keys: Keys,
    key: &[u8],
    at: Timestamp,
    deletes: &mut BTreeSet<Bytes>,
) -> Result<(), EngineError> {
    let (from, to) = (codec::version(keys, key, at), codec::version_end(keys, key));
    for pair in snapshot.scan(&from, &to) {
        let (version, record) = pair?;
        let is_hidden = version != from || codec::decode_value(&record)?.is_none();
        if is_hidden && version == from && is_made(Mistake::DeletionTrimmedAlone) {
            deletes.insert(version);
            break;
        }
        if is_hidden && !deletes.insert(version) {
            // So are all older ones.
            break;
        }
    }
    Ok(())
}
