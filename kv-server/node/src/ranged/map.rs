//! The map of ranged keyspaces: rows of the range in group 0, which is changed by transactions like any other.
//!
//! | key | value |
//! |---|---|
//! | `k/NAME` | the keyspace, as an encoded `flotilla.range.Keyspace` |
//! | `r/NAME/FIRST KEY` | a range of it, as an encoded `flotilla.range.Range`; names have no slash |
//! | `next` | the number of the next range, big-endian |

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use multiraft::ranged::{
    Done, Expected, Found, Keys, Layout, Operation, Outcome, Span, Split, StateError, Timestamp,
    View as _,
};
use prost::Message;
use raft_log::GroupId;

use flotilla_keyspace::mvcc::range::{FIRST_RANGE, RangeStore};
use flotilla_keyspace::ranged::RangedError;
use flotilla_proto::range::{Keyspace, Range};

/// Ranges of all keyspaces together: `PEERS` has a line for each.
const RANGES_MAX: usize = 4_096;

/// A keyspace with its ranges, by their first keys.
#[derive(Debug, Default)]
pub(super) struct Row {
    pub(super) keyspace: Keyspace,
    pub(super) ranges: BTreeMap<Bytes, Range>,
    pub(super) layout: Arc<Layout>,
    starts: BTreeMap<GroupId, Bytes>,
}

impl Row {
    /// A range by its number, with its first key.
    pub(super) fn range(&self, number: GroupId) -> Option<(&Bytes, &Range)> {
        self.ranges.get_key_value(self.starts.get(&number)?)
    }

    /// Tells the group of a range from groups of its number in other clusters.
    pub(super) fn creation(&self, range: GroupId) -> u64 {
        self.keyspace.creation.wrapping_add(range.0)
    }
}

/// All of them, by name, and the names by ranges.
#[derive(Debug, Default)]
pub(super) struct Map {
    pub(super) keyspaces: BTreeMap<String, Row>,
    names: BTreeMap<GroupId, String>,
}

const KEYSPACES: &str = "k/";
const RANGES: &str = "r/";
const NEXT: Bytes = Bytes::from_static(b"next");

fn keyspace_key(name: &str) -> Bytes {
    format!("{KEYSPACES}{name}").into()
}

fn range_key(name: &str, start: &[u8]) -> Bytes {
    [RANGES.as_bytes(), name.as_bytes(), b"/", start]
        .concat()
        .into()
}

impl Map {
    /// As this store has applied it.
    pub(super) fn read(store: &RangeStore) -> Result<Self, StateError> {
        let mut map = Self::default();
        let mut result = Ok(());
        let view = store.view()?;
        view.scan(&Span::default(), Timestamp::MAX, &mut |version| {
            result = map.add(&version.key, version.value);
            result.is_ok()
        })?;
        result?;
        for (name, row) in &mut map.keyspaces {
            let numbers = row.ranges.iter();
            let numbers = numbers.map(|(start, range)| (start.clone(), GroupId(range.number)));
            row.layout = Arc::new(numbers.clone().collect());
            (map.names).extend(numbers.map(|(_, number)| (number, name.clone())));
        }
        Ok(map)
    }

    /// The keyspace that a range belongs to.
    pub(super) fn of(&self, range: GroupId) -> Option<&Row> {
        self.keyspaces.get(self.names.get(&range)?)
    }

    fn add(&mut self, key: &Bytes, value: Bytes) -> Result<(), StateError> {
        let wrong = || {
            StateError(format!(
                "the map of ranges has a row that cannot be read: {key:?}"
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
            self.keyspaces.insert(name, row);
        } else if let Some(rest) = key.strip_prefix(RANGES.as_bytes()) {
            let end = rest
                .iter()
                .position(|byte| *byte == b'/')
                .ok_or_else(wrong)?;
            let name = std::str::from_utf8(&rest[..end]).map_err(|_| wrong())?;
            let row = self.keyspaces.get_mut(name).ok_or_else(wrong)?;
            let range = Range::decode(value).map_err(|_| wrong())?;
            let start = Bytes::copy_from_slice(&rest[end + 1..]);
            row.starts.insert(GroupId(range.number), start.clone());
            row.ranges.insert(start, range);
        }
        Ok(())
    }

    /// Whether there may be so many more ranges.
    pub(super) fn check_room(&self, more: usize) -> Result<(), RangedError> {
        let text = || format!("there may be {RANGES_MAX} ranges, and no more");
        match self.names.len() + more <= RANGES_MAX {
            true => Ok(()),
            false => Err(RangedError::Invalid(text())),
        }
    }

    /// Enters the open split of a range, unless it is entered by then, or this map is older than the row of the range.
    pub(super) fn split(&self, left: GroupId, split: &Split) -> Option<Vec<Operation>> {
        let name = self.names.get(&left)?;
        let (start, whole) = self.of(left)?.range(left)?;
        let epoch = whole.epoch + 1;
        let right = Range {
            number: split.range.0,
            end: whole.end.clone(),
            epoch,
            voters: split.voters.iter().map(|id| id.0).collect(),
            learners: split.learners.iter().map(|id| id.0).collect(),
            parent: left.0,
        };
        let left = Range {
            end: split.key.clone(),
            epoch,
            ..whole.clone()
        };
        let (left_key, right_key) = (range_key(name, start), range_key(name, &split.key));
        let known = Expected::Value(whole.encode_to_vec().into());
        Some(vec![
            Operation::Check(Keys::One(left_key.clone()), known),
            Operation::Check(Keys::One(right_key.clone()), Expected::Present(false)),
            Operation::Put(left_key, left.encode_to_vec().into()),
            Operation::Put(right_key, right.encode_to_vec().into()),
        ])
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
        .and_then(|(_, value)| value[..].try_into().ok());
    let number = number
        .map_or(FIRST_RANGE.0, u64::from_be_bytes)
        .max(least.0);
    let after = Bytes::copy_from_slice(&(number + count as u64).to_be_bytes());
    let unchanged = Operation::Check(Keys::One(NEXT), Expected::Digest(next.digest));
    (number, vec![unchanged, Operation::Put(NEXT, after)])
}

/// Adds a keyspace whose ranges begin at some keys, unless another one was added since `looked`. All ranges begin on the replicas of `like`,
/// and none has a lower number.
pub(super) fn add(
    name: &str,
    keyspace: &Keyspace,
    starts: &[Bytes],
    like: &Range,
    looked: &Done,
) -> Vec<Operation> {
    let (number, mut operations) = take_numbers(starts.len(), GroupId(like.number), looked);
    let row = keyspace_key(name);
    operations.extend([
        Operation::Check(Keys::One(row.clone()), Expected::Present(false)),
        Operation::Put(row, keyspace.encode_to_vec().into()),
    ]);
    let ends = starts.iter().skip(1).cloned().chain([Bytes::new()]);
    let ranges = (number..).zip(starts.iter().zip(ends));
    operations.extend(ranges.map(|(number, (start, end))| {
        let range = Range {
            number,
            end,
            ..like.clone()
        };
        Operation::Put(range_key(name, start), range.encode_to_vec().into())
    }));
    operations
}
