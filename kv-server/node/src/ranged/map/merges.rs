//! The transactions on the range directory that start, complete and cancel a merge.

use bytes::Bytes;
use multiraft::ranged::{Expected, Keys, Operation};
use prost::Message;
use raft_log::{GroupId, NodeId};

use super::{
    MERGEABLE, MERGES, MISMATCHES, Map, RETIRED, first_replicas, future_holders, put_or_delete,
    range_key, unchanged,
};
use flotilla_keyspace::ranged::merge::MergeBug;
use flotilla_proto::range::Bounds;
use flotilla_proto::range::Range;

/// A merge in progress. Its row never changes.
#[derive(Clone, PartialEq, Message)]
pub(in crate::ranged) struct Merge {
    /// The creation of the keyspace.
    #[prost(uint64, tag = "1")]
    pub(in crate::ranged) creation: u64,
    /// The future row of the new range.
    #[prost(message, required, tag = "2")]
    pub(in crate::ranged) range: Range,
    /// In key order.
    #[prost(message, repeated, tag = "3")]
    pub(in crate::ranged) sources: Vec<Bounds>,
    #[prost(bool, tag = "4")]
    pub(in crate::ranged) is_manual: bool,
}

fn key_of(prefix: &str, range: u64) -> Bytes {
    [prefix.as_bytes(), &range.to_be_bytes()].concat().into()
}

fn set_flag(prefix: &str, range: u64, creation: Option<u64>) -> Operation {
    let value = creation.map(|creation| Bytes::copy_from_slice(&creation.to_be_bytes()));
    put_or_delete(key_of(prefix, range), value)
}

fn is_present(key: Bytes, is_present: bool) -> Operation {
    Operation::Check(Keys::One(key), Expected::Present(is_present))
}

impl Merge {
    pub(in crate::ranged) fn group(&self) -> GroupId {
        GroupId(self.range.number)
    }

    /// Deletes its row. Only one transaction can, so completing and cancelling exclude each other.
    fn end(&self) -> Vec<Operation> {
        let key = key_of(MERGES, self.range.number);
        vec![is_present(key.clone(), true), Operation::Delete(key)]
    }

    pub(in crate::ranged) fn cancel(&self) -> Vec<Operation> {
        let mut operations = self.end();
        operations.push(set_flag(RETIRED, self.range.number, Some(self.creation)));
        operations
    }
}

impl Map {
    /// Whether a range is a source of a merge in progress.
    pub(in crate::ranged) fn is_merging(&self, range: GroupId) -> bool {
        let mut sources = self.merges.values().flat_map(|merge| &merge.sources);
        sources.any(|source| source.range == range.0)
    }

    /// Whether a range was merged into another one, or belonged to a cancelled merge.
    pub(in crate::ranged) fn is_retired(&self, range: GroupId) -> bool {
        self.retired.contains_key(&range)
    }

    /// Whether a range is not moving, merging or being repaired.
    pub(in crate::ranged) fn is_at_rest(&self, range: GroupId) -> bool {
        self.activity(range).is_none()
    }

    /// The reason why a range is not at rest, such as "is moving".
    pub(in crate::ranged) fn activity(&self, range: GroupId) -> Option<&'static str> {
        if self.moving.contains(&range) {
            Some("is moving")
        } else if self.is_merging(range) {
            Some("is part of another merge")
        } else {
            (self.mismatches.contains_key(&range)).then_some("has replicas that differ")
        }
    }

    /// Allows or forbids automatic merges of a range with its left neighbour, unless the range has changed since this map.
    pub(in crate::ranged) fn set_mergeable(
        &self,
        group: GroupId,
        is_mergeable: bool,
    ) -> Option<Vec<Operation>> {
        let row = self.of(group)?;
        let (start, range) = row.range(group)?;
        Some(vec![
            unchanged(range_key(self.name_around(group)?, start), range),
            set_flag(
                MERGEABLE,
                group.0,
                is_mergeable.then_some(row.keyspace.creation),
            ),
        ])
    }

    /// Starts to merge neighbours into the range `number`. None unless they are adjacent and at rest, and none would lose a replica.
    ///
    /// It raises their epochs, so that a move, merge or drop fails if it was computed from a map without this merge.
    pub(in crate::ranged) fn start_merge(
        &self,
        groups: &[GroupId],
        number: u64,
        is_manual: bool,
    ) -> Option<Vec<Operation>> {
        let (row, first) = self.of(*groups.first()?).zip(self.range(groups[0]))?;
        let members: Vec<NodeId> = future_holders(first).collect();
        let range = Range {
            number,
            voters: members.iter().map(|id| id.0).collect(),
            replicas: first_replicas(&members),
            // A range is its own parent if the keyspace was created with its first key.
            parent: if [0, first.number].contains(&first.parent) {
                number
            } else {
                first.number
            },
            end: row.range(groups[0])?.0.clone(),
            ..Range::default()
        };
        let mut merge = Merge {
            creation: row.keyspace.creation,
            range,
            sources: Vec::new(),
            is_manual,
        };
        let mut operations = Vec::new();
        for group in groups {
            let (start, source) = row.range(*group)?;
            let loses_replica = source.replicas.len() > members.len();
            if *start != merge.range.end || !self.is_at_rest(*group) || loses_replica {
                return None;
            }
            let epoch = source.epoch + 1;
            operations.extend(self.replace(
                *group,
                &Range {
                    epoch,
                    ..source.clone()
                },
            )?);
            (merge.range.end, merge.range.epoch) =
                (source.end.clone(), merge.range.epoch.max(epoch));
            merge.sources.push(Bounds {
                range: group.0,
                start: start.clone(),
                end: source.end.clone(),
            });
        }
        operations.push(Operation::Put(
            key_of(MERGES, number),
            merge.encode_to_vec().into(),
        ));
        Some(operations)
    }

    /// Puts the new range in the place of its sources. None if the merge has to be cancelled.
    pub(in crate::ranged) fn complete_merge(&self, merge: &Merge) -> Option<Vec<Operation>> {
        let (name, mut operations) = (self.name_of(merge.creation)?, merge.end());
        for (nth, source) in merge.sources.iter().enumerate() {
            let group = GroupId(source.range);
            let range = self.range(group).filter(|range| range.end == source.end)?;
            let is_mergeable = self.mergeable.contains_key(&group);
            if self.mismatches.contains_key(&group)
                || !(nth == 0 || is_mergeable || merge.is_manual)
            {
                return None;
            }
            let key = range_key(name, &source.start);
            operations.extend([
                unchanged(key.clone(), range),
                put_or_delete(key, (nth == 0).then(|| merge.range.encode_to_vec().into())),
                is_present(key_of(MISMATCHES, group.0), false),
                is_present(key_of(MERGEABLE, group.0), is_mergeable),
                set_flag(MERGEABLE, group.0, None),
            ]);
            if !MergeBug::MergeRetiresNothing.is_on() {
                operations.push(set_flag(RETIRED, group.0, Some(merge.creation)));
            }
            if nth == 0 && is_mergeable {
                operations.push(set_flag(
                    MERGEABLE,
                    merge.range.number,
                    Some(merge.creation),
                ));
            }
        }
        Some(operations)
    }

    /// Deletes all rows about the merges of a keyspace.
    pub(super) fn drop_merges(&self, creation: u64) -> Vec<Operation> {
        let merges = self
            .merges
            .values()
            .filter(|merge| merge.creation == creation);
        let mut operations: Vec<_> = merges.flat_map(Merge::end).collect();
        for (prefix, table) in [(MERGEABLE, &self.mergeable), (RETIRED, &self.retired)] {
            let own = table.iter().filter(|(_, of)| **of == creation);
            operations.extend(own.map(|(range, _)| set_flag(prefix, range.0, None)));
        }
        operations
    }
}
