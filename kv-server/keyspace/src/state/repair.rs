//! What the salvage of each kind of keyspace uses: the holes of the engine, bounded batches, and the list of losses.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use raft_log::Index;

use super::codec::{self, Keys};
use super::types::LeaseInfo;
use flotilla_engine::lsm::salvage::Hole;
use flotilla_engine::{Change, Engine, EngineBatch, EngineError, Mark};

const BATCH_ROWS: usize = 1_024;
/// The seconds that a lease gets whose own TTL is lost.
const LOST_TTL: i64 = 3_600;

/// Something that a salvaged copy lacks, or may lack.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Loss {
    /// The name of the keyspace; empty if the loss concerns the whole directory.
    pub keyspace: String,
    /// The first key and the exclusive end, which is empty if there is no end. `None` for a loss of something other than keys.
    pub keys: Option<(Bytes, Bytes)>,
    /// A description for people.
    pub what: String,
}

impl Loss {
    /// A loss without keys.
    pub fn of(what: impl Into<String>) -> Self {
        Self {
            keyspace: String::new(),
            keys: None,
            what: what.into(),
        }
    }

    pub(crate) fn of_keys(from: &[u8], to: &[u8], what: &str) -> Self {
        let keys = Some((Bytes::copy_from_slice(from), Bytes::copy_from_slice(to)));
        Self {
            keys,
            ..Self::of(what)
        }
    }

    pub(crate) fn of_key(key: &[u8], what: &str) -> Self {
        Self::of_keys(key, &[key, &[0]].concat(), what)
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.keyspace.is_empty() {
            write!(f, "keyspace {}: ", self.keyspace)?;
        }
        if let Some((from, to)) = &self.keys {
            let first = from.escape_ascii();
            match to.split_last() {
                None => write!(f, "keys from \"{first}\" on: ")?,
                Some((0, key)) if key == &from[..] => write!(f, "key \"{first}\": ")?,
                Some(_) => write!(f, "keys from \"{first}\" up to \"{}\": ", to.escape_ascii())?,
            }
        }
        f.write_str(&self.what)
    }
}

/// The repair of one group, in an engine that nothing else uses.
pub(crate) struct Repair<'a> {
    pub(crate) engine: &'a dyn Engine,
    holes: &'a [Hole],
    changes: BTreeMap<Bytes, Change>,
    pub(crate) lost: Vec<Loss>,
}

impl<'a> Repair<'a> {
    pub(crate) fn new(engine: &'a dyn Engine, holes: &'a [Hole]) -> Self {
        Self {
            engine,
            holes,
            changes: BTreeMap::new(),
            lost: Vec::new(),
        }
    }

    pub(crate) fn has_hole(&self, (from, to): &(Bytes, Bytes)) -> bool {
        self.holes
            .iter()
            .any(|hole| hole.from < to && hole.to > from)
    }

    pub(crate) fn lacks_rows(&self, keys: Keys, tables: &[u8]) -> bool {
        tables
            .iter()
            .any(|table| self.has_hole(&(keys.first(*table), keys.end(*table))))
    }

    pub(crate) fn is_in_hole(&self, row: &[u8]) -> bool {
        self.holes
            .iter()
            .any(|hole| hole.from <= row && hole.to > row)
    }

    /// Lists the holes in an interval of rows whose keys are `prefix` and a client's key.
    pub(crate) fn list_holes(&mut self, prefix: &[u8], (from, to): &(Bytes, Bytes)) {
        for hole in self.holes {
            let bounds = [from.max(&hole.from), to.min(&hole.to)];
            if bounds[0] < bounds[1] {
                let [from, to] = bounds.map(|row| row.strip_prefix(prefix).unwrap_or_default());
                let what = "some or all are lost; those in the copy are current";
                self.lost.push(Loss::of_keys(from, to, what));
            }
        }
    }

    pub(crate) fn set(&mut self, row: &[u8], change: Change) -> Result<(), EngineError> {
        self.changes.insert(Bytes::copy_from_slice(row), change);
        match self.changes.len() < BATCH_ROWS {
            true => Ok(()),
            false => self.flush(None),
        }
    }

    pub(crate) fn flush(&mut self, mark: Option<Mark>) -> Result<(), EngineError> {
        let changes = std::mem::take(&mut self.changes);
        self.engine.write(EngineBatch { changes, mark })
    }

    /// Grants a lease again if its row is lost, so that what belongs to it can still expire.
    pub(crate) fn keep_lease(&mut self, keys: Keys, id: i64) -> Result<(), EngineError> {
        let row = keys.lease(id);
        if self.changes.contains_key(&row) || self.engine.get(&row)?.is_some() {
            return Ok(());
        }
        self.lost.push(Loss::of(format!(
            "the TTL of lease {id:x} is lost, and is now {LOST_TTL} seconds"
        )));
        let lease = LeaseInfo {
            id,
            ttl: LOST_TTL,
            remaining_ttl: None,
            granted: Index::ZERO,
        };
        self.set(&row, Change::Put(codec::encode_lease(&lease)))
    }
}
