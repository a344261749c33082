//! Reads the range directory, and applies changes to a copy of it.
//!
//! Rows that exist once per range are updated one by one. The others are few, so a change to any of them rereads them all.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use multiraft::ranged::{SharedMap, Span, StateError, Timestamp, View};
use prost::Message;
use raft_log::GroupId;

use super::{MERGEABLE, Map, NEXT, RANGES, RETIRED, Row, future_holders};
use flotilla_keyspace::mvcc::range::MAP_GROUP;
use flotilla_proto::range::Range;

/// The intervals around the rows that exist once per range.
const OTHER_ROWS: [(&str, &str); 4] = [("", "r/"), ("r0", "w/"), ("w0", "x/"), ("x0", "")];

/// The ranges whose rows have changed.
#[derive(Clone, Debug, Default)]
pub(in crate::ranged) struct Touched {
    /// Any may have.
    pub(in crate::ranged) all: bool,
    pub(in crate::ranged) ranges: BTreeSet<GroupId>,
}

impl Touched {
    pub(in crate::ranged) const ALL: Self = Self {
        all: true,
        ranges: BTreeSet::new(),
    };

    pub(in crate::ranged) fn add(&mut self, other: &Self) {
        self.all |= other.all;
        self.ranges.extend(&other.ranges);
    }
}

/// A position in a round over all ranges: a keyspace and a key.
#[derive(Default)]
pub(in crate::ranged) struct Cursor(String, Bytes);

pub(super) fn is_of_range(key: &[u8]) -> bool {
    [RANGES, MERGEABLE, RETIRED]
        .iter()
        .any(|prefix| key.starts_with(prefix.as_bytes()))
}

/// The keyspace and the first key in the key of a range's row.
fn name_and_start(key: &Bytes) -> Option<(&str, Bytes)> {
    let rest = key.strip_prefix(RANGES.as_bytes())?;
    let end = rest.iter().position(|byte| *byte == b'/')?;
    Some((
        std::str::from_utf8(&rest[..end]).ok()?,
        Bytes::copy_from_slice(&rest[end + 1..]),
    ))
}

impl Map {
    /// Reads the whole directory.
    pub(in crate::ranged) fn read(view: &dyn View) -> Result<Self, StateError> {
        let mut map = Self::default();
        map.add_all(view, &Span::default())?;
        map.drop_stray_mismatches();
        Ok(map)
    }

    /// The directory in a later view, in which only these keys have changed.
    pub(in crate::ranged) fn updated(
        &self,
        view: &dyn View,
        keys: Vec<Bytes>,
    ) -> Result<(Self, Touched), StateError> {
        let keys = keys.into_iter().filter(|key| *key != NEXT);
        let (of_ranges, others): (BTreeSet<_>, BTreeSet<_>) =
            keys.partition(|key| is_of_range(key));
        let (mut map, mut touched) = (self.clone(), Touched::default());
        touched
            .ranges
            .extend(of_ranges.iter().filter_map(|key| map.remove_of_range(key)));
        if !others.is_empty() {
            map = map.with_other_rows(view)?;
            touched
                .ranges
                .extend(self.merges.keys().chain(map.merges.keys()));
        }
        for key in of_ranges {
            if let Some(found) = view.get(&key, Timestamp::MAX)? {
                let added = map.add_of_range(&key, Bytes::copy_from_slice(&found.value));
                touched.ranges.insert(
                    added.ok_or_else(|| StateError(format!("cannot decode the row {key:?}")))?,
                );
            }
        }
        map.drop_stray_mismatches();
        Ok((map, touched))
    }

    fn with_other_rows(self, view: &dyn View) -> Result<Self, StateError> {
        let Self {
            keyspaces,
            names,
            replicas,
            moving,
            mergeable,
            retired,
            ..
        } = self;
        let mut map = Self {
            names,
            replicas,
            moving,
            mergeable,
            retired,
            ..Self::default()
        };
        for (start, end) in OTHER_ROWS {
            map.add_all(
                view,
                &Span {
                    start: start.into(),
                    end: end.into(),
                },
            )?;
        }
        for (name, old) in keyspaces {
            if let Some(row) = map.keyspaces.get_mut(&name) {
                (row.ranges, row.layout, row.starts) = (old.ranges, old.layout, old.starts);
            }
        }
        Ok(map)
    }

    fn add_all(&mut self, view: &dyn View, span: &Span) -> Result<(), StateError> {
        let mut result = Ok(());
        view.scan(span, Timestamp::MAX, &mut |version| {
            let [key, value] = [version.key, version.value].map(Bytes::copy_from_slice);
            result = self.add(&key, value);
            result.is_ok()
        })?;
        result
    }

    /// A comparison may end after its range is gone.
    fn drop_stray_mismatches(&mut self) {
        (self.mismatches).retain(|range, _| *range == MAP_GROUP || self.names.contains_key(range));
    }

    /// The table and the range of a row `w/` or `x/`.
    fn flag(&mut self, key: &[u8]) -> Option<(&mut SharedMap<GroupId, u64>, GroupId)> {
        let (table, number) = match key.strip_prefix(MERGEABLE.as_bytes()) {
            Some(number) => (&mut self.mergeable, number),
            None => (&mut self.retired, key.strip_prefix(RETIRED.as_bytes())?),
        };
        Some((table, GroupId(u64::from_be_bytes(number.try_into().ok()?))))
    }

    /// Adds a row that the map does not have, and returns its range. None if it cannot be decoded.
    pub(in crate::ranged) fn add_of_range(&mut self, key: &Bytes, value: Bytes) -> Option<GroupId> {
        if let Some((table, group)) = self.flag(key) {
            table.insert(group, u64::from_be_bytes(value[..].try_into().ok()?));
            return Some(group);
        }
        let (name, start) = name_and_start(key)?;
        let (row, range) = (self.keyspaces.get_mut(name)?, Range::decode(value).ok()?);
        let group = GroupId(range.number);
        future_holders(&range).for_each(|id| *self.replicas.entry(id).or_default() += 1);
        self.moving.extend(range.r#move.map(|_| group));
        self.names.insert(group, name.into());
        row.starts.insert(group, start.clone());
        Arc::make_mut(&mut row.layout).set(start.clone(), Some(group));
        row.ranges.insert(start, range);
        Some(group)
    }

    pub(in crate::ranged) fn remove_of_range(&mut self, key: &Bytes) -> Option<GroupId> {
        if let Some((table, group)) = self.flag(key) {
            return table.remove(&group).map(|_| group);
        }
        let (name, start) = name_and_start(key)?;
        let row = self.keyspaces.get_mut(name)?;
        let range = row.ranges.remove(&start)?;
        let group = GroupId(range.number);
        for id in future_holders(&range) {
            if let Some(count @ 2..) = self.replicas.remove(&id) {
                self.replicas.insert(id, count - 1);
            }
        }
        self.moving.remove(&group);
        self.names.remove(&group);
        row.starts.remove(&group);
        Arc::make_mut(&mut row.layout).set(start, None);
        Some(group)
    }

    /// The next placed ranges of a round, in key order. After the last one the cursor starts again.
    pub(in crate::ranged) fn window(
        &self,
        cursor: &mut Cursor,
        count: usize,
    ) -> Vec<(&Row, &Range)> {
        let (Cursor(first, from), mut window) = (std::mem::take(cursor), Vec::new());
        let rows = self
            .keyspaces
            .range::<str, _>((Bound::Included(&*first), Bound::Unbounded));
        for (name, row) in rows.filter(|(_, row)| row.keyspace.replicas != 0) {
            let from = if *name == first {
                from.clone()
            } else {
                Bytes::new()
            };
            for (start, range) in row.ranges.range(from..) {
                if window.len() == count {
                    *cursor = Cursor(name.clone(), start.clone());
                    return window;
                }
                window.push((row, range));
            }
        }
        window
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use multiraft::ranged::{Change, Command, Done, Operation, Split};
    use raft_log::vfs::sim::Rng;
    use raft_log::{Entry, EntryKind, Index, NodeId, Term};
    use raft_node::StateMachine as _;

    use super::super::{add, drain};
    use super::*;
    use flotilla_engine::memory::MemoryEngine;
    use flotilla_keyspace::ranged::{FIRST_RANGE, RangeMachine, encode};
    use flotilla_proto::range::{Keyspace, Move};

    fn random_change(map: &Map, rng: &mut Rng, step: u64) -> Option<Vec<Operation>> {
        let (name, number) = (
            ["a", "b"][rng.below(2) as usize],
            GroupId(FIRST_RANGE.0 + step),
        );
        let voters = vec![NodeId(1 + rng.below(3))];
        let Some(row) = map.keyspaces.get(name) else {
            let keyspace = Keyspace {
                creation: step,
                replicas: 1,
                ..Keyspace::default()
            };
            let looked = Done {
                at: Timestamp::ZERO,
                outcomes: Vec::new(),
                is_committed: true,
                is_replayed: false,
            };
            return Some(add(
                (name, &keyspace),
                &[Bytes::new()],
                (number, &looked),
                || voters.clone(),
            ));
        };
        let key = Bytes::from(rng.next_u64().to_string());
        let (group, merge) = (row.layout.holder(&key)?, map.merges.values().next());
        match rng.below(24) {
            0 => map.drop_keyspace(name),
            1 => Some(drain(voters[0], rng.chance(1, 2))),
            2 => map.set_move(
                group,
                Move {
                    from: 1,
                    to: 4,
                    called_off: false,
                },
            ),
            3 => Some(merge?.cancel()),
            4..8 => map.complete_merge(merge?),
            8..12 => map.start_merge(
                &[group, GroupId(row.ranges.range(key..).next()?.1.number)],
                number.0,
                true,
            ),
            12..16 => map.set_mergeable(group, rng.chance(2, 3)),
            _ => map.split(
                group,
                &Split {
                    key,
                    range: number,
                    voters,
                    learners: Vec::new(),
                },
            ),
        }
    }

    #[test]
    fn updated_directory_equals_a_whole_read_and_names_each_changed_range() {
        let (mut machine, store) =
            RangeMachine::open(Arc::new(MemoryEngine::new()), MAP_GROUP).unwrap();
        let (mut rng, mut whole, mut known) = (Rng::new(1), Map::default(), Map::default());
        for step in 1..600 {
            let operations = random_change(&whole, &mut rng, step).into_iter().flatten();
            let writes: BTreeMap<_, _> = operations
                .filter_map(|operation| match operation {
                    Operation::Put(key, value) => Some((key, Some(value))),
                    Operation::Delete(key) => Some((key, None)),
                    _ => None,
                })
                .collect();
            let changes = writes
                .into_iter()
                .map(|(key, value)| Change { key, value })
                .collect();
            let payload = encode(
                Term(1),
                Command::Write {
                    at: Timestamp(step),
                    changes,
                    request: None,
                },
            );
            let entry = Entry {
                index: Index(step),
                term: Term(1),
                kind: EntryKind::Normal,
                payload,
            };
            machine.apply(&[entry], None, &mut Vec::new()).unwrap();
            let view = store.view().unwrap();
            whole = Map::read(&view).unwrap();
            if rng.chance(1, 3) {
                let (updated, touched) = known
                    .updated(&view, store.take_changed_keys(&view).unwrap())
                    .unwrap();
                assert_eq!(updated, whole, "step {step}");
                for group in known.numbers().chain(whole.numbers()) {
                    assert!(
                        known.range(group) == whole.range(group) || touched.ranges.contains(&group)
                    );
                }
                known = updated;
            }
        }
    }
}
