//! Which forwarded commands were applied: the part of applied state that lets a member propose one again without it
//! taking effect twice.
//!
//! Per member it holds the newest run seen (its boot id), a mark below which every sequence is over, and the sequences
//! at or above the mark that were applied: at most [`OPEN_SEQUENCES_MAX`], since a member has no more open. A command of
//! an older run, below the mark, or applied already is dropped. The row goes with the member, and once a membership is
//! known, commands of who is not in it are dropped as well: member ids are never given out twice.
//!
//! A command that is dropped has no answer. Whoever waits for it has had one, or will hear that the outcome is unknown.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, Bytes};
use flotilla_machine::Membership;
use flotilla_machine::{OPEN_SEQUENCES_MAX, Origin};
use raft_log::{Index, NodeId};

use super::table::{Audience, MembersChange, Table};
use crate::mvcc::read::Read;
use crate::state::batch::Rows;
use crate::state::codec::{self, DUPLICATE, Fields, Keys, Meta, damaged};
use flotilla_engine::EngineError;

/// What is known of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Row {
    boot: u64,
    /// Invariant: not in `applied`, and every sequence below is over.
    mark: u64,
    /// Invariant: all within `mark..mark + OPEN_SEQUENCES_MAX`.
    applied: BTreeSet<u64>,
}

impl Row {
    /// Notes the command; false when it must not be applied.
    fn admit(&mut self, origin: &Origin) -> bool {
        let Origin {
            boot,
            sequence,
            lowest_open,
            ..
        } = *origin;
        let window = lowest_open..lowest_open.saturating_add(OPEN_SEQUENCES_MAX);
        if boot < self.boot || !window.contains(&sequence) {
            return false;
        }
        if boot > self.boot {
            *self = Self {
                boot,
                ..Self::default()
            };
        }
        if lowest_open > self.mark {
            self.mark = lowest_open;
            self.applied = self.applied.split_off(&lowest_open);
        }
        if sequence < self.mark || !self.applied.insert(sequence) {
            return false;
        }
        while self.applied.remove(&self.mark) {
            self.mark += 1;
        }
        assert!(
            self.applied
                .last()
                .is_none_or(|last| last - self.mark < OPEN_SEQUENCES_MAX),
            "a member has more sequences open than its window holds"
        );
        true
    }

    /// The run, the mark, and a bit for each sequence from the mark on, up to the last one that is set.
    fn encode(&self) -> Bytes {
        let bits = self.applied.last().map_or(0, |last| last - self.mark + 1);
        let bytes = usize::try_from(bits.div_ceil(8)).expect("bounded by the window");
        let mut out = codec::record(16 + bytes);
        out.put_u64_le(self.boot);
        out.put_u64_le(self.mark);
        let start = out.len();
        out.put_bytes(0, bytes);
        for sequence in &self.applied {
            let bit = usize::try_from(sequence - self.mark).expect("bounded by the window");
            out[start + bit / 8] |= 1 << (bit % 8);
        }
        out.freeze()
    }

    fn decode(record: Bytes) -> Result<Self, EngineError> {
        let mut fields = Fields::of(record)?;
        let (boot, mark) = (fields.u64()?, fields.u64()?);
        let bits = fields.rest();
        if bits.len() as u64 * 8 > OPEN_SEQUENCES_MAX
            || mark.checked_add(OPEN_SEQUENCES_MAX).is_none()
        {
            return Err(damaged("a row of the duplicate table is out of range"));
        }
        let is_set = |bit: &u64| bits[(bit / 8) as usize] & (1 << (bit % 8)) != 0;
        let applied = (0..bits.len() as u64 * 8).filter(is_set);
        Ok(Self {
            boot,
            mark,
            applied: applied.map(|bit| mark + bit).collect(),
        })
    }
}

/// The table, and which of its rows the batch in progress has changed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Duplicates {
    rows: BTreeMap<NodeId, Row>,
    changed: BTreeSet<NodeId>,
}

impl Duplicates {
    /// Notes a forwarded command; false when it must not be applied. `membership` is the one in force, if applied
    /// entries have named one.
    pub(crate) fn admit(&mut self, origin: &Origin, membership: Option<&Membership>) -> bool {
        let member = origin.member;
        if membership.is_some_and(|membership| !membership.members().contains(&member)) {
            return false;
        }
        self.changed.insert(member);
        self.rows.entry(member).or_default().admit(origin)
    }
}

impl Table for Duplicates {
    fn load(&mut self, read: &dyn Read, keys: Keys, _: &Meta) -> Result<(), EngineError> {
        *self = Self::default();
        for pair in read.scan(&keys.first(DUPLICATE), &keys.end(DUPLICATE)) {
            let (key, record) = pair?;
            let member = key
                .last_chunk::<8>()
                .ok_or_else(|| damaged("a duplicate row's key is too short"))?;
            let member = NodeId(u64::from_be_bytes(*member));
            self.rows.insert(member, Row::decode(record)?);
        }
        Ok(())
    }

    /// Forgets those that left.
    fn change_members(&mut self, change: &MembersChange<'_>, _: &mut Rows) {
        let members = change.after.members();
        let changed = &mut self.changed;
        self.rows.retain(|member, _| {
            let keep = members.contains(member);
            if !keep {
                changed.insert(*member);
            }
            keep
        });
    }

    fn flush(&mut self, rows: &mut Rows) {
        if self.changed.is_empty() {
            return;
        }
        for member in std::mem::take(&mut self.changed) {
            let key = rows.keys.duplicate(member);
            match self.rows.get(&member) {
                Some(row) => rows.put(key, row.encode()),
                None => rows.delete(key),
            }
        }
    }

    /// Nobody reads it but the state machine.
    fn publish(&mut self, _: &Audience, _: Index) {}
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn from(boot: u64, sequence: u64, lowest_open: u64) -> Origin {
        Origin {
            member: NodeId(7),
            boot,
            sequence,
            lowest_open,
        }
    }

    #[test]
    fn sequence_seen_again_is_dropped() {
        let mut row = Row::default();
        assert!(row.admit(&from(1, 1, 1)));
        assert!(!row.admit(&from(1, 1, 1)));
        assert!(row.admit(&from(1, 3, 1)));
        assert!(row.admit(&from(1, 2, 1)));
        assert!(!row.admit(&from(1, 3, 1)));
    }

    #[test]
    fn sequence_below_the_mark_is_dropped() {
        let mut row = Row::default();
        assert!(row.admit(&from(1, 9, 8)));
        assert!(!row.admit(&from(1, 5, 4)), "the sender closed it");
        assert!(row.admit(&from(1, 8, 4)), "it was still open");
    }

    #[test]
    fn older_boot_is_dropped_and_a_newer_one_begins_again() {
        let mut row = Row::default();
        assert!(row.admit(&from(2, 5, 1)));
        assert!(!row.admit(&from(1, 6, 1)));
        assert!(row.admit(&from(3, 5, 1)));
        assert!(!row.admit(&from(2, 7, 1)));
        assert!(row.admit(&from(3, 1, 1)));
    }

    #[test]
    fn sequence_outside_its_own_window_is_dropped() {
        let mut row = Row::default();
        assert!(row.admit(&from(1, OPEN_SEQUENCES_MAX, 1)));
        let before = row.clone();
        assert!(!row.admit(&from(1, OPEN_SEQUENCES_MAX + 1, 1)));
        assert!(!row.admit(&from(9, 3, 4)));
        assert_eq!(row, before, "it leaves no trace, not even of its boot");
    }

    #[test]
    fn full_window_encodes_in_few_bytes() {
        let mut row = Row::default();
        for sequence in 2..=OPEN_SEQUENCES_MAX {
            assert!(row.admit(&from(1, sequence, 1)));
        }
        let record = row.encode();
        assert_eq!(record.len(), 17 + 512);
        assert_eq!(Row::decode(record).unwrap(), row);
        assert!(row.admit(&from(1, 1, 1)));
        assert_eq!(row.encode().len(), 17, "the mark moved over all of them");
        assert_eq!(row.mark, OPEN_SEQUENCES_MAX + 1);
    }

    #[test]
    fn row_that_was_cut_or_is_too_long_is_refused() {
        let mut row = Row::default();
        assert!(row.admit(&from(1, 5, 1)));
        let record = row.encode();
        for len in 0..17 {
            assert!(Row::decode(record.slice(..len)).is_err(), "{len} bytes");
        }
        let long = [&record[..], &[0; 512]].concat();
        assert!(Row::decode(long.into()).is_err());
    }

    proptest! {
        /// Against the plain rule: every (boot, sequence) at most once, never below a lowest open one of that boot that
        /// came before, never an older boot; and a row that was written and read decides as one that was not.
        #[test]
        fn any_commands_are_admitted_as_the_plain_rule_says(
            steps in proptest::collection::vec((1_u64..4, 1_u64..40, 0_u64..40), 1..200),
        ) {
            let (mut row, mut seen) = (Row::default(), BTreeSet::new());
            let (mut newest, mut closed) = (0, 0);
            for (boot, sequence, back) in steps {
                let lowest_open = sequence.saturating_sub(back).max(1);
                let mut expected = boot >= newest;
                if boot > newest {
                    (newest, closed) = (boot, 0);
                }
                if expected {
                    closed = closed.max(lowest_open);
                    expected = sequence >= closed && seen.insert((boot, sequence));
                }
                prop_assert_eq!(row.admit(&from(boot, sequence, lowest_open)), expected);
                row = Row::decode(row.encode()).unwrap();
            }
        }
    }
}
