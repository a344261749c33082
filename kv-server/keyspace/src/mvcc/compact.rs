//! Removes history that nobody may read any more, in bounded steps. Driven by the state machine's ticks, which write
//! what a step returns; the floor itself moves when the command is applied.
//!
//! The walk follows the revision table and reads nothing else: each change says which version it superseded. Of a change at or
//! below the floor that version goes; a tombstone below the floor goes as well; a revision record wholly below the floor goes
//! last. Each goes once: a record and what it names leave in one engine batch, and of the record that holds a former
//! floor, what went then is known by that floor. After a restart the walk begins again at the first record that is left.
//!
//! Records and most versions need no removal of their own. They expire with the floor that the same batch raises; see `state/expiry.rs`.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::read::Read;
use crate::state::codec::{
    Keys, Meta, Past, REVISION, RevisionChange, Superseded, VERSION_BYTES, version_key_bytes,
};
use crate::state::expiry::{Expiry, deleted_at, first_record, superseded_at};
use crate::state::live::is_short;
use crate::state::revisions::{Record, is_large, part_of};
use crate::state::spill::{KEY_COST, Spill};
use crate::state::types::EventKind;
use flotilla_engine::lsm::BulkRead;
use flotilla_engine::{Change, EngineError};

/// In how many steps a walk is to be done, if larger ones allow it: ten seconds of ticks.
const STEPS_WANTED: i64 = 1_000;
/// How many times as large a step may be for that.
const STEP_GROWTH_MAX: usize = 4;
/// How many changes can be looked at in the time that a removal takes.
const LOOKS_PER_REMOVAL: usize = 8;

/// What a step found.
#[derive(Default)]
pub(crate) struct Step {
    /// Removals of engine keys, all of which are there.
    pub(crate) changes: BTreeMap<Bytes, Change>,
    /// The bytes of those keys and their records, and of the versions that expire.
    pub(crate) bytes: usize,
    /// The floor of expiry after the step.
    pub(crate) expired: u64,
    /// True when nothing at or below the floor is left to do.
    pub(crate) finished: bool,
    /// The cost of `changes`.
    held: usize,
}

impl Step {
    fn remove(&mut self, key: Bytes, record_bytes: usize) {
        self.bytes += key.len() + record_bytes;
        self.held += key.len() + KEY_COST / 8;
        self.changes.insert(key, Change::Delete);
    }

    fn remove_version(&mut self, keys: Keys, key: &[u8], version: Superseded, expires: bool) {
        match expires {
            true => self.bytes += version_key_bytes(key) + version.bytes as usize,
            false => self.remove(keys.version(key, version.revision), version.bytes as usize),
        }
    }
}

/// A walk towards one floor.
#[derive(Clone, Copy)]
pub(crate) struct Compactor {
    pub(crate) floor: i64,
    /// The floor's own record and tombstones go too.
    pub(crate) drops_floor: bool,
    /// The floor of the last walk that was finished.
    former: i64,
    /// Records that end before it are gone.
    pub(crate) next: i64,
    /// The next record is large, so the next step needs a spill, and takes too long for the host thread.
    pub(crate) is_at_large: bool,
}

impl Compactor {
    /// A walk that goes on where another one towards a lower floor is. It begins where records may be left: a look over those that
    /// were removed not long ago takes as long as over as many that are there.
    pub(crate) fn new(meta: &Meta, running: Option<&Self>) -> Self {
        let former = meta.compact_finished;
        Self {
            floor: meta.compact,
            drops_floor: meta.past == Past::Dropping,
            former,
            is_at_large: false,
            next: running.map_or(former, |running| running.next.max(former)),
        }
    }

    /// Goes on until about `least` engine keys are to be removed, or up to four times as many if many changes are left; whole
    /// revision records only.
    pub(crate) fn step(
        &mut self,
        read: &dyn Read,
        keys: Keys,
        least: usize,
        expiry: Option<Expiry>,
        spill: Option<&Spill>,
    ) -> Result<Step, EngineError> {
        // Nobody reads these records again.
        let _bulk = BulkRead::start();
        let expiring = expiry.map_or(i64::MAX, |expiry| expiry.since);
        if let Some(expiry) = expiry {
            self.next = self.next.max(first_record(expiry.floor));
        }
        let wanted = usize::try_from((self.floor - self.next) / STEPS_WANTED).unwrap_or(0);
        let budget = wanted.clamp(least, least.saturating_mul(STEP_GROWTH_MAX));
        let mut step = Step::default();
        let (mut looks, mut last) = (0, 0);
        self.is_at_large = false;
        for pair in read.scan(&keys.revision(self.next), &keys.end(REVISION)) {
            let (at, record) = pair?;
            let part = part_of(&at);
            // The parts of a revision go in one step.
            if part.is_none_or(|(_, first)| first == 0) {
                if last >= self.floor || part.is_some_and(|(revision, _)| revision > self.floor) {
                    break;
                }
                self.is_at_large = spill.is_none() && is_large(&at, &record);
                if self.is_at_large || step.changes.len() + looks / LOOKS_PER_REMOVAL >= budget {
                    return Ok(step);
                }
            }
            let (record_bytes, mut record) = (record.len(), Record::of(record)?);
            while let Some((revision, change)) = record.next()? {
                last = revision;
                if revision > self.floor {
                    break;
                }
                looks += 1;
                self.change(keys, (revision, &change), revision > expiring, &mut step);
                if let Some(spill) = spill.filter(|spill| spill.is_due(step.held)) {
                    step.held = 0;
                    spill.take(&mut step.changes)?;
                }
            }
            match (!self.drops(last), part) {
                (true, None) => break,
                (true, Some(_)) => continue,
                (false, _) => {}
            }
            match expiry {
                Some(_) => step.bytes += at.len() + record_bytes,
                None => step.remove(at, record_bytes),
            }
            (self.next, step.expired) = (last + 1, deleted_at(last));
        }
        step.expired = match self.drops_floor {
            true => deleted_at(self.floor),
            false => superseded_at(self.floor),
        };
        step.finished = true;
        Ok(step)
    }

    /// Whether the record and the tombstones of a revision go.
    fn drops(&self, revision: i64) -> bool {
        revision < self.floor + i64::from(self.drops_floor)
    }

    /// What goes because of a change at or below the floor.
    fn change(
        &self,
        keys: Keys,
        (revision, change): (i64, &RevisionChange),
        expires: bool,
        step: &mut Step,
    ) {
        if let Some(old) = change.superseded
            && revision > self.former
        {
            // The long value of a map may have one too.
            let has_header = is_short(old.bytes);
            step.remove_version(keys, &change.key, old, expires && has_header);
        }
        let is_tombstone = change.kind == EventKind::Delete;
        if is_tombstone && revision >= self.former && self.drops(revision) {
            let bytes = VERSION_BYTES as u32;
            step.remove_version(keys, &change.key, Superseded { revision, bytes }, expires);
        }
    }
}
