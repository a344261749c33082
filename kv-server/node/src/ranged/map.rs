//! The map of ranged keyspaces: rows of the range in group 0, which is changed by transactions like any other.
//!
//! | key | value |
//! |---|---|
//! | `k/NAME` | the keyspace, as an encoded `flotilla.range.Keyspace` |
//! | `l/CREATION` | the quota of a keyspace in bytes, both as 8 bytes big-endian, then one byte that is 1 while the keyspace is full |
//! | `p/CREATION MEMBER` | the oldest snapshot that a member's sessions keep open in a keyspace; all three as 8 bytes big-endian |
//! | `q/DATABASE` | the keyspace with this creation, as 8 bytes big-endian, is the SQL database of that name |
//! | `r/NAME/FIRST KEY` | a range of it, as an encoded `flotilla.range.Range`; names have no slash |
//! | `m/RANGE` | the [`Merge`] that is filling this new range; `RANGE` is 8 bytes big-endian |
//! | `w/RANGE` | the creation of its keyspace: the range may merge with its left neighbour automatically |
//! | `x/RANGE` | the creation of its keyspace: a merge has retired this number |
//! | `next` | the number of the next range, big-endian |
//! | `c/RANGE` | the replicas of the range differ: the members whose replicas are corrupt, or none without a majority; all as 8 bytes big-endian |
//! | `d/MEMBER` | empty: the member, as 8 bytes big-endian, is drained |
//! | `e/MEMBER` | the epoch of a member that may hold locks, as 8 bytes big-endian, then one byte that is 1 if it is revoked |
//! | `s/CREATION` | of a restored keyspace: the timestamp at which it opened, or 0 until then; both as 8 bytes big-endian |
//! | `restored` | empty: the cluster was restored from a backup, and all ranged keyspaces of that backup were opened |
//! | `z/MEMBER` | the zone of the member, which is 8 bytes big-endian |
//! | `gone` | how many keyspaces were dropped and databases renamed, big-endian |

mod merges;
mod update;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use multiraft::ranged::{
    Done, Expected, Found, Keys, Layout, Operation, Outcome, SharedMap, Split, StateError,
    Timestamp,
};
use prost::Message;
use raft_log::{GroupId, NodeId};

use flotilla_keyspace::mvcc::range::{DROPS, FIRST_RANGE};
use flotilla_keyspace::ranged::RangedError;
use flotilla_proto::range::{Keyspace, Move, Range, Replica};
use flotilla_sql_store::service::EpochRow;

pub(super) use merges::Merge;
pub(super) use update::{Cursor, Touched};

/// Ranges of all keyspaces together: every member has the directory in memory.
const RANGES_MAX: usize = 100_000;

/// The least and the most replicas of a range by default. Between them, it has one for each voter. A keyspace stores the least.
pub(super) const DEFAULT_REPLICAS: RangeInclusive<usize> = 3..=5;

/// The limit of a keyspace's keys and current values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Quota {
    pub(super) bytes: u64,
    /// The keyspace refuses puts.
    pub(super) is_full: bool,
}

/// The replicas that each range of a keyspace should have, given the cluster's `default`; 0 for all members. Older versions did not record
/// whether somebody chose 3, so theirs counts as the default.
pub(super) fn wanted_replicas(keyspace: &Keyspace, default: usize) -> usize {
    match keyspace.replicas as usize {
        stored if stored == *DEFAULT_REPLICAS.start() && !keyspace.has_fixed_replicas => default,
        stored => stored,
    }
}

pub(super) fn being_restored(name: &str) -> RangedError {
    RangedError::NotReady(format!(
        "the keyspace {name:?} is being restored; if the restore was interrupted, run it again or drop the keyspace"
    ))
}

/// A keyspace with its ranges, by their first keys.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Row {
    pub(super) keyspace: Keyspace,
    pub(super) ranges: SharedMap<Bytes, Range>,
    pub(super) layout: Arc<Layout>,
    /// When its restore finished: zero until then, and none if it was not restored.
    pub(super) opened: Option<Timestamp>,
    /// Its name in SQL, if it is a database.
    pub(super) database: Option<String>,
    pub(super) quota: Option<Quota>,
    starts: SharedMap<GroupId, Bytes>,
}

impl Row {
    /// Whether it is being restored.
    pub(super) fn is_closed(&self) -> bool {
        self.opened == Some(Timestamp::ZERO)
    }

    /// Its history begins after this timestamp: that of its creation, or of the end of its restore.
    pub(super) fn history_start(&self) -> Timestamp {
        self.opened.unwrap_or(Timestamp(self.keyspace.creation))
    }

    fn still_closed(&self) -> Operation {
        let key = opened_key(self.keyspace.creation);
        Operation::Check(
            Keys::One(key),
            Expected::Value(opened_value(Timestamp::ZERO)),
        )
    }

    /// Ends its restore, unless it has ended or the keyspace is gone.
    pub(super) fn open(&self, now: Timestamp) -> Vec<Operation> {
        let key = opened_key(self.keyspace.creation);
        vec![self.still_closed(), Operation::Put(key, opened_value(now))]
    }

    /// Replaces its settings, unless they have changed since this map.
    pub(super) fn configure(&self, name: &str, new: &Keyspace) -> Vec<Operation> {
        let (key, known) = (keyspace_key(name), self.keyspace.encode_to_vec());
        vec![
            Operation::Check(Keys::One(key.clone()), Expected::Value(known.into())),
            Operation::Put(key, new.encode_to_vec().into()),
        ]
    }

    /// Whether it has reached its quota.
    pub(super) fn is_full(&self) -> bool {
        self.quota.is_some_and(|quota| quota.is_full)
    }

    /// Replaces or removes its quota, unless that has changed since this map.
    pub(super) fn set_quota(&self, new: Option<Quota>) -> Vec<Operation> {
        let key = quota_key(self.keyspace.creation);
        let value = |quota: Quota| {
            Bytes::from([&quota.bytes.to_be_bytes()[..], &[u8::from(quota.is_full)]].concat())
        };
        let known = self
            .quota
            .map(value)
            .map_or(Expected::Present(false), Expected::Value);
        vec![
            Operation::Check(Keys::One(key.clone()), known),
            put_or_delete(key, new.map(value)),
        ]
    }

    /// A range by its number, with its first key.
    pub(super) fn range(&self, number: GroupId) -> Option<(&Bytes, &Range)> {
        self.ranges.get_key_value(self.starts.get(&number)?)
    }

    /// Tells the group of a range from groups of its number in other clusters.
    pub(super) fn creation(&self, range: GroupId) -> u64 {
        self.keyspace.creation.wrapping_add(range.0)
    }

    /// The creation of the log that a member is to have of a range; none if it is to have none.
    pub(super) fn creation_on(&self, range: GroupId, member: NodeId) -> Option<u64> {
        let number = match self.keyspace.replicas {
            0 => 0,
            _ => replica(self.range(range)?.1, member)?.number,
        };
        Some(if number == 0 {
            self.creation(range)
        } else {
            number
        })
    }
}

/// The replica of a range on a member.
pub(super) fn replica(range: &Range, member: NodeId) -> Option<Replica> {
    let mut replicas = range.replicas.iter().copied();
    replicas.find(|replica| replica.member == member.0)
}

/// The stores that hold a range once its move has ended.
pub(super) fn future_holders(range: &Range) -> impl Iterator<Item = NodeId> {
    let Move { from, to, .. } = range
        .r#move
        .filter(|wish| !wish.called_off)
        .unwrap_or_default();
    let members = range.replicas.iter().map(|replica| replica.member);
    let staying = members.filter(move |id| *id != from && *id != to);
    staying.chain((to != 0).then_some(to)).map(NodeId)
}

/// Those on the first members of a group.
pub(super) fn first_replicas(members: &[NodeId]) -> Vec<Replica> {
    let on = |member: &NodeId| Replica {
        member: member.0,
        ..Replica::default()
    };
    members.iter().map(on).collect()
}

/// All of them, by name, and the names by ranges.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Map {
    pub(super) keyspaces: BTreeMap<String, Row>,
    names: SharedMap<GroupId, Arc<str>>,
    /// The number of replicas on each store, once the moves in progress have ended.
    pub(super) replicas: BTreeMap<NodeId, usize>,
    /// The merges in progress, by their new ranges.
    pub(super) merges: BTreeMap<GroupId, Merge>,
    /// The rows `w/` and `x/`.
    pub(super) mergeable: SharedMap<GroupId, u64>,
    retired: SharedMap<GroupId, u64>,
    creations: BTreeMap<u64, String>,
    /// Ranges with a move under way.
    pub(super) moving: BTreeSet<GroupId>,
    pub(super) drained: BTreeSet<NodeId>,
    /// The ranges whose replicas differ, each with the members that a majority has outvoted. Without a majority there are none.
    pub(super) mismatches: BTreeMap<GroupId, Vec<NodeId>>,
    pub(super) zones: BTreeMap<NodeId, String>,
    pub(super) epochs: BTreeMap<u64, EpochRow>,
    /// The oldest open snapshots, by the creation of the keyspace and by member.
    pub(super) pins: BTreeMap<(u64, NodeId), Timestamp>,
    /// How many keyspaces were dropped.
    pub(super) drops: u64,
    pub(super) is_restored: bool,
}

const KEYSPACES: &str = "k/";
const RANGES: &str = "r/";
const DATABASES: &str = "q/";
const MISMATCHES: &str = "c/";
const DRAINED: &str = "d/";
const EPOCHS: &str = "e/";
const QUOTAS: &str = "l/";
const PINS: &str = "p/";
const OPENED: &str = "s/";
const MERGES: &str = "m/";
const MERGEABLE: &str = "w/";
const RETIRED: &str = "x/";
const ZONES: &str = "z/";
const NEXT: Bytes = Bytes::from_static(b"next");

pub(super) const RESTORED: Bytes = Bytes::from_static(b"restored");

/// Whether drops, locks, backups or cancelled merges have to put this row.
pub(super) fn is_needed_on_full_disk(key: &[u8]) -> bool {
    key == DROPS
        || [EPOCHS, PINS, RETIRED]
            .iter()
            .any(|prefix| key.starts_with(prefix.as_bytes()))
}

fn keyspace_key(name: &str) -> Bytes {
    format!("{KEYSPACES}{name}").into()
}

fn put_or_delete(key: Bytes, value: Option<Bytes>) -> Operation {
    match value {
        Some(value) => Operation::Put(key, value),
        None => Operation::Delete(key),
    }
}

/// Records or removes the result of a comparison in which the replicas of a range differed.
pub(super) fn set_mismatch(range: GroupId, corrupt: Option<&[NodeId]>) -> Operation {
    let key = [MISMATCHES.as_bytes(), &range.0.to_be_bytes()].concat();
    let value = corrupt.map(|ids| ids.iter().flat_map(|id| id.0.to_be_bytes()).collect());
    put_or_delete(key.into(), value)
}

/// Records or removes the zone of a member.
pub(super) fn set_zone(member: NodeId, zone: Option<&str>) -> Operation {
    let key = [ZONES.as_bytes(), &member.0.to_be_bytes()].concat();
    put_or_delete(key.into(), zone.map(|zone| zone.to_owned().into()))
}

fn quota_key(creation: u64) -> Bytes {
    [QUOTAS.as_bytes(), &creation.to_be_bytes()].concat().into()
}

fn opened_key(creation: u64) -> Bytes {
    [OPENED.as_bytes(), &creation.to_be_bytes()].concat().into()
}

fn opened_value(at: Timestamp) -> Bytes {
    Bytes::copy_from_slice(&at.0.to_be_bytes())
}

/// Marks a keyspace that the same transaction adds as being restored.
pub(super) fn close(keyspace: &Keyspace) -> Operation {
    Operation::Put(opened_key(keyspace.creation), opened_value(Timestamp::ZERO))
}

/// Records or removes the oldest snapshot that a member keeps open in a keyspace.
pub(super) fn set_pin(creation: u64, member: NodeId, at: Option<Timestamp>) -> Operation {
    let key = [
        PINS.as_bytes(),
        &creation.to_be_bytes(),
        &member.0.to_be_bytes(),
    ]
    .concat();
    match at {
        Some(at) => Operation::Put(key.into(), Bytes::copy_from_slice(&at.0.to_be_bytes())),
        None => Operation::Delete(key.into()),
    }
}

fn database_key(database: &str) -> Bytes {
    format!("{DATABASES}{database}").into()
}

/// Marks a keyspace as a SQL database, unless another one has that name.
pub(super) fn mark_database(keyspace: &Keyspace, database: &str) -> [Operation; 2] {
    let (key, creation) = (database_key(database), keyspace.creation.to_be_bytes());
    [
        Operation::Check(Keys::One(key.clone()), Expected::Present(false)),
        Operation::Put(key, Bytes::copy_from_slice(&creation)),
    ]
}

fn range_key(name: &str, start: &[u8]) -> Bytes {
    [RANGES.as_bytes(), name.as_bytes(), b"/", start]
        .concat()
        .into()
}

impl Map {
    /// One keyspace of so many replicas.
    #[cfg(test)]
    pub(super) fn of_ranges(replicas: u32, ranges: &[Range], drained: &BTreeSet<NodeId>) -> Self {
        let mut map = Self {
            drained: drained.clone(),
            ..Self::default()
        };
        let keyspace = Keyspace {
            replicas,
            has_fixed_replicas: true,
            ..Keyspace::default()
        };
        let rows = ranges.iter().map(|range| {
            let key = range_key("k", &range.number.to_be_bytes());
            (key, range.encode_to_vec())
        });
        for (key, value) in
            std::iter::once((keyspace_key("k"), keyspace.encode_to_vec())).chain(rows)
        {
            map.add(&key, value.into()).unwrap();
        }
        map
    }

    /// The ranges that lie on some members only, each with its keyspace.
    pub(super) fn placed(&self) -> impl Iterator<Item = (&Row, &Range)> {
        let rows = self.keyspaces.values();
        let placed = rows.filter(|row| row.keyspace.replicas != 0);
        placed.flat_map(|row| (row.ranges.values()).map(move |one| (row, one)))
    }

    /// The keyspace that a range belongs to.
    pub(super) fn of(&self, range: GroupId) -> Option<&Row> {
        self.keyspaces.get(self.name_around(range)?)
    }

    pub(super) fn range(&self, range: GroupId) -> Option<&Range> {
        Some(self.of(range)?.range(range)?.1)
    }

    pub(super) fn numbers(&self) -> impl Iterator<Item = GroupId> {
        self.names.keys().copied()
    }

    /// The name of the keyspace that a range belongs to.
    pub(super) fn name_around(&self, range: GroupId) -> Option<&str> {
        self.names.get(&range).map(|name| &**name)
    }

    /// Whether a majority has outvoted a member's replica of a range.
    pub(super) fn is_corrupt(&self, range: GroupId, member: NodeId) -> bool {
        (self.mismatches.get(&range)).is_some_and(|corrupt| corrupt.contains(&member))
    }

    /// The keyspace of a creation.
    pub(super) fn created(&self, creation: u64) -> Option<&Row> {
        self.keyspaces.get(self.creations.get(&creation)?)
    }

    /// Whether the keyspace of a creation has reached its quota.
    pub(super) fn is_full(&self, creation: u64) -> bool {
        self.created(creation).is_some_and(Row::is_full)
    }

    /// The name of the keyspace of a creation.
    pub(super) fn name_of(&self, creation: u64) -> Option<&str> {
        self.creations.get(&creation).map(String::as_str)
    }

    /// The SQL databases: the name of each, and its keyspace with that one's name.
    pub(super) fn databases(&self) -> impl Iterator<Item = (&str, &str, &Row)> {
        let all = self.keyspaces.iter();
        all.filter_map(|(name, row)| Some((row.database.as_deref()?, name.as_str(), row)))
    }

    pub(super) fn has_database(&self, database: &str) -> bool {
        self.databases().any(|(name, ..)| name == database)
    }

    fn add(&mut self, key: &Bytes, value: Bytes) -> Result<(), StateError> {
        let wrong = || {
            StateError(format!(
                "the range directory has a row that cannot be decoded: {key:?}"
            ))
        };
        // Keyspaces come before their ranges.
        if let Some(name) = key.strip_prefix(KEYSPACES.as_bytes()) {
            let name = String::from_utf8(name.to_vec()).map_err(|_| wrong())?;
            let keyspace = Keyspace::decode(value).map_err(|_| wrong())?;
            let row = Row {
                keyspace,
                ..Row::default()
            };
            self.creations.insert(keyspace.creation, name.clone());
            self.keyspaces.insert(name, row);
        } else if update::is_of_range(key) {
            self.add_of_range(key, value).ok_or_else(wrong)?;
        } else if key.starts_with(MERGES.as_bytes()) {
            let merge = Merge::decode(value).map_err(|_| wrong())?;
            self.merges.insert(merge.group(), merge);
        } else if let Some(database) = key.strip_prefix(DATABASES.as_bytes()) {
            let creation = u64::from_be_bytes(value[..].try_into().map_err(|_| wrong())?);
            let name = self.creations.get(&creation).ok_or_else(wrong)?;
            let row = self.keyspaces.get_mut(name).ok_or_else(wrong)?;
            row.database = Some(String::from_utf8(database.to_vec()).map_err(|_| wrong())?);
        } else if let Some(rest) = key.strip_prefix(PINS.as_bytes()) {
            let number = |bytes: &[u8]| {
                bytes
                    .try_into()
                    .map(u64::from_be_bytes)
                    .map_err(|_| wrong())
            };
            let (creation, member) = rest.split_at_checked(8).ok_or_else(wrong)?;
            let name = (number(creation)?, NodeId(number(member)?));
            self.pins.insert(name, Timestamp(number(&value)?));
        } else if let Some(member) = key.strip_prefix(DRAINED.as_bytes()) {
            let member = member.try_into().map_err(|_| wrong())?;
            self.drained.insert(NodeId(u64::from_be_bytes(member)));
        } else if let Some(member) = key.strip_prefix(EPOCHS.as_bytes()) {
            let member = u64::from_be_bytes(member.try_into().map_err(|_| wrong())?);
            let (epoch, flag) = value.split_first_chunk().ok_or_else(wrong)?;
            let (epoch, is_revoked) = (u64::from_be_bytes(*epoch), flag == [1]);
            self.epochs.insert(member, EpochRow { epoch, is_revoked });
        } else if let Some(creation) = key.strip_prefix(OPENED.as_bytes()) {
            let number = |bytes: &[u8]| {
                bytes
                    .try_into()
                    .map(u64::from_be_bytes)
                    .map_err(|_| wrong())
            };
            let (creation, opened) = (number(creation)?, Timestamp(number(&value)?));
            let name = self.creations.get(&creation);
            if let Some(row) = name.and_then(|name| self.keyspaces.get_mut(name)) {
                row.opened = Some(opened);
            }
        } else if *key == RESTORED {
            self.is_restored = true;
        } else if let Some(creation) = key.strip_prefix(QUOTAS.as_bytes()) {
            let creation = u64::from_be_bytes(creation.try_into().map_err(|_| wrong())?);
            let (bytes, flag) = value.split_first_chunk().ok_or_else(wrong)?;
            let (bytes, is_full) = (u64::from_be_bytes(*bytes), flag == [1]);
            let name = self.creations.get(&creation);
            if let Some(row) = name.and_then(|name| self.keyspaces.get_mut(name)) {
                row.quota = Some(Quota { bytes, is_full });
            }
        } else if let Some(range) = key.strip_prefix(MISMATCHES.as_bytes()) {
            let range = GroupId(u64::from_be_bytes(range.try_into().map_err(|_| wrong())?));
            let (ids, []) = value.as_chunks() else {
                return Err(wrong());
            };
            let corrupt = ids.iter().map(|id| NodeId(u64::from_be_bytes(*id)));
            self.mismatches.insert(range, corrupt.collect());
        } else if let Some(member) = key.strip_prefix(ZONES.as_bytes()) {
            let member = NodeId(u64::from_be_bytes(member.try_into().map_err(|_| wrong())?));
            self.zones.insert(
                member,
                String::from_utf8(value.to_vec()).map_err(|_| wrong())?,
            );
        } else if *key == DROPS {
            self.drops = u64::from_be_bytes(value[..].try_into().map_err(|_| wrong())?);
        }
        Ok(())
    }

    /// Whether there may be so many more ranges.
    pub(super) fn check_room(&self, more: usize) -> Result<(), RangedError> {
        let text = || format!("the limit of {RANGES_MAX} ranges has been reached");
        match self.names.len() + more <= RANGES_MAX {
            true => Ok(()),
            false => Err(RangedError::Beyond(text())),
        }
    }

    /// Enters the open split of a range, unless it is entered by then, or this map is older than the row of the range.
    pub(super) fn split(&self, left: GroupId, split: &Split) -> Option<Vec<Operation>> {
        let name = self.names.get(&left)?;
        let (_, whole) = self.of(left)?.range(left)?;
        let epoch = whole.epoch + 1;
        let right = Range {
            number: split.range.0,
            end: whole.end.clone(),
            epoch,
            voters: split.voters.iter().map(|id| id.0).collect(),
            learners: split.learners.iter().map(|id| id.0).collect(),
            parent: left.0,
            replicas: match whole.replicas.is_empty() {
                true => Vec::new(),
                false => first_replicas(&split.voters),
            },
            r#move: None,
        };
        let half = Range {
            end: split.key.clone(),
            epoch,
            ..whole.clone()
        };
        let (mut operations, key) = (self.replace(left, &half)?, range_key(name, &split.key));
        operations.extend([
            Operation::Check(Keys::One(key.clone()), Expected::Present(false)),
            Operation::Put(key, right.encode_to_vec().into()),
        ]);
        // The rows that differ may be in either half.
        let inherited = self.mismatches.get(&left);
        operations.extend(inherited.map(|corrupt| set_mismatch(split.range, Some(corrupt))));
        Some(operations)
    }

    /// Replaces the row of a range, unless it has changed since this map.
    pub(super) fn replace(&self, group: GroupId, new: &Range) -> Option<Vec<Operation>> {
        let (start, known) = self.of(group)?.range(group)?;
        let key = range_key(self.names.get(&group)?, start);
        let put = Operation::Put(key.clone(), new.encode_to_vec().into());
        Some(vec![unchanged(key, known), put])
    }

    /// Begins a move, or calls it off, in the same way. None while the range is being merged.
    pub(super) fn set_move(&self, group: GroupId, wish: Move) -> Option<Vec<Operation>> {
        let mut range = self
            .range(group)
            .filter(|_| !self.is_merging(group))?
            .clone();
        range.r#move = Some(wish);
        self.replace(group, &range)
    }

    fn count_drop(&self) -> Vec<Operation> {
        let count = |count: u64| Bytes::copy_from_slice(&count.to_be_bytes());
        let counted = match self.drops {
            0 => Expected::Present(false),
            drops => Expected::Value(count(drops)),
        };
        vec![
            Operation::Check(Keys::One(DROPS), counted),
            Operation::Put(DROPS, count(self.drops + 1)),
        ]
    }

    /// Renames a database, unless any was dropped or renamed since this map. It counts as a drop: a drop that was computed from an earlier
    /// map would leave the new name behind, so it must fail.
    pub(super) fn rename_database(
        &self,
        keyspace: &Keyspace,
        from: &str,
        to: &str,
    ) -> Vec<Operation> {
        let mut operations = self.count_drop();
        operations.extend(mark_database(keyspace, to));
        operations.push(Operation::Delete(database_key(from)));
        operations
    }

    /// Removes a keyspace, unless it has changed since this map. A range that is added changes the row of its parent.
    pub(super) fn drop_keyspace(&self, name: &str) -> Option<Vec<Operation>> {
        let row = self.keyspaces.get(name)?;
        let mut operations = self.count_drop();
        operations.push(Operation::Delete(keyspace_key(name)));
        operations.extend(self.drop_merges(row.keyspace.creation));
        for (start, range) in row.ranges.iter() {
            let key = range_key(name, start);
            operations.extend([unchanged(key.clone(), range), Operation::Delete(key)]);
            let group = GroupId(range.number);
            operations.extend(
                self.mismatches
                    .get(&group)
                    .map(|_| set_mismatch(group, None)),
            );
        }
        operations.extend(
            row.opened
                .map(|_| Operation::Delete(opened_key(row.keyspace.creation))),
        );
        operations.extend(row.quota.iter().flat_map(|_| row.set_quota(None)));
        // The end of a restore may have made it a database since this map.
        operations.extend(row.is_closed().then(|| row.still_closed()));
        let database = row.database.as_deref().map(database_key);
        operations.extend(database.map(Operation::Delete));
        Some(operations)
    }

    /// The same for a keyspace that is being restored, unless it has opened since this map. None for any other one.
    pub(super) fn drop_closed(&self, name: &str) -> Option<Vec<Operation>> {
        self.keyspaces.get(name).filter(|row| row.is_closed())?;
        self.drop_keyspace(name)
    }
}

fn unchanged(key: Bytes, known: &Range) -> Operation {
    Operation::Check(
        Keys::One(key),
        Expected::Value(known.encode_to_vec().into()),
    )
}

/// Notes whether a member is drained.
pub(super) fn drain(member: NodeId, is_drained: bool) -> Vec<Operation> {
    let key = drained_key(member);
    vec![match is_drained {
        true => Operation::Put(key, Bytes::new()),
        false => Operation::Delete(key),
    }]
}

pub(super) fn is_not_drained(member: NodeId) -> Operation {
    Operation::Check(Keys::One(drained_key(member)), Expected::Present(false))
}

fn drained_key(member: NodeId) -> Bytes {
    [DRAINED.as_bytes(), &member.0.to_be_bytes()]
        .concat()
        .into()
}

fn epoch_key(member: u64) -> Bytes {
    [EPOCHS.as_bytes(), &member.to_be_bytes()].concat().into()
}

fn epoch_value(row: EpochRow) -> Bytes {
    let flag = [u8::from(row.is_revoked)];
    [&row.epoch.to_be_bytes()[..], &flag].concat().into()
}

/// Requires that a member has this epoch row.
pub(super) fn has_epoch(member: u64, row: Option<EpochRow>) -> Operation {
    let value = row.map(epoch_value);
    let expected = value.map_or(Expected::Present(false), Expected::Value);
    Operation::Check(Keys::One(epoch_key(member)), expected)
}

/// Writes or deletes the epoch row of a member.
pub(super) fn set_epoch(member: u64, row: Option<EpochRow>) -> Operation {
    match row {
        Some(row) => Operation::Put(epoch_key(member), epoch_value(row)),
        None => Operation::Delete(epoch_key(member)),
    }
}

/// The read that comes before numbers of ranges are taken.
pub(super) fn look_at_next() -> Vec<Operation> {
    vec![Operation::Get(NEXT)]
}

/// Takes so many numbers of ranges, from `least` on, unless some were taken since `looked`. Returns the first as well.
pub(super) fn take_numbers(count: usize, least: GroupId, looked: &Done) -> (u64, Vec<Operation>) {
    let none = Found::default();
    let next = match looked.outcomes.first() {
        Some(Outcome::Found(found)) => found,
        _ => &none,
    };
    let number = next
        .pairs
        .first()
        .and_then(|(_, value)| value.try_into().ok());
    let number = number
        .map_or(FIRST_RANGE.0, u64::from_be_bytes)
        .max(least.0);
    let after = Bytes::copy_from_slice(&(number + count as u64).to_be_bytes());
    let unchanged = Operation::Check(Keys::One(NEXT), Expected::Digest(next.digest));
    (number, vec![unchanged, Operation::Put(NEXT, after)])
}

/// Adds a keyspace whose ranges begin at some keys, unless another one was added since `looked`. No range has a number below `least`, and
/// `choose` names the members of each.
pub(super) fn add(
    (name, keyspace): (&str, &Keyspace),
    starts: &[Bytes],
    (least, looked): (GroupId, &Done),
    mut choose: impl FnMut() -> Vec<NodeId>,
) -> Vec<Operation> {
    let (number, mut operations) = take_numbers(starts.len(), least, looked);
    let row = keyspace_key(name);
    operations.extend([
        Operation::Check(Keys::One(row.clone()), Expected::Present(false)),
        Operation::Put(row, keyspace.encode_to_vec().into()),
    ]);
    let ends = starts.iter().skip(1).cloned().chain([Bytes::new()]);
    let ranges = (number..).zip(starts.iter().zip(ends));
    operations.extend(ranges.map(|(number, (start, end))| {
        let members = choose();
        let range = Range {
            number,
            end,
            epoch: 1,
            voters: members.iter().map(|id| id.0).collect(),
            replicas: first_replicas(&members),
            ..Range::default()
        };
        Operation::Put(range_key(name, start), range.encode_to_vec().into())
    }));
    operations
}
