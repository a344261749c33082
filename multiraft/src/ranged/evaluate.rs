//! Carries operations out on a view: what they find, whether all checks hold, and what is to be written.

use bytes::Bytes;

use super::{Change, Expected, Found, Keys, Operation, Outcome, Span, StateError, Timestamp, View};

/// Bytes of keys and values after which an answer ends: a scan says where to go on.
pub(super) const ANSWER_BYTES: usize = 1 << 20;
/// Keys that one transaction deletes by intervals.
const DELETED_KEYS_MAX: usize = 10_000;
/// Bytes of these keys.
const DELETED_BYTES_MAX: usize = 1 << 20;

/// Why a request cannot be carried out at all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// The answer would be too long.
    Answer,
    /// Its intervals have too many keys to be deleted at once.
    Deleted,
}

/// What came of operations.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Evaluated {
    /// Of each operation, in order.
    pub(super) outcomes: Vec<Outcome>,
    /// Some check does not hold.
    pub(super) is_unfit: bool,
    /// Ascending by key.
    pub(super) changes: Vec<Change>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Unable {
    State(StateError),
    Limit(Limit),
}

impl From<StateError> for Unable {
    fn from(error: StateError) -> Self {
        Self::State(error)
    }
}

/// Carries them out as of just before a timestamp.
pub(super) fn evaluate(
    view: &impl View,
    operations: &[Operation],
    below: Timestamp,
) -> Result<Evaluated, Unable> {
    let mut evaluated = Evaluated::default();
    let mut changes = Vec::new();
    let mut change = |key, value| changes.push(Change { key, value });
    let (mut answer_bytes, mut deleted_bytes, mut deleted_keys) = (0, 0, 0);
    for operation in operations {
        let outcome = match operation {
            Operation::Get(key) => {
                if answer_bytes >= ANSWER_BYTES {
                    return Err(Unable::Limit(Limit::Answer));
                }
                let mut found = Found::default();
                if let Some(version) = view.get(key, below)? {
                    answer_bytes += version.key.len() + version.value.len();
                    found.digest = version.hash;
                    found.pairs.push(&version.key, &version.value);
                }
                Outcome::Found(found)
            }
            Operation::Scan { span, keys_max } => {
                Outcome::Found(scan(view, span, below, *keys_max, &mut answer_bytes)?)
            }
            Operation::Digest(span) => {
                let mut found = Found::default();
                view.scan(span, below, &mut |version| {
                    found.digest = found.digest.wrapping_add(version.hash);
                    true
                })?;
                Outcome::Found(found)
            }
            Operation::Put(key, value) => {
                change(key.clone(), Some(value.clone()));
                Outcome::Written
            }
            Operation::Delete(key) => {
                change(key.clone(), None);
                Outcome::Written
            }
            Operation::DeleteSpan(span) => {
                let mut count = 0;
                change(span.start.clone(), None);
                view.scan(span, below, &mut |version| {
                    count += 1;
                    deleted_bytes += version.key.len();
                    change(Bytes::copy_from_slice(version.key), None);
                    deleted_keys + count <= DELETED_KEYS_MAX && deleted_bytes <= DELETED_BYTES_MAX
                })?;
                deleted_keys += count;
                if deleted_keys > DELETED_KEYS_MAX || deleted_bytes > DELETED_BYTES_MAX {
                    return Err(Unable::Limit(Limit::Deleted));
                }
                Outcome::Deleted(count as u64)
            }
            Operation::Check(keys, expected) => {
                let holds = holds(view, keys, expected, below)?;
                evaluated.is_unfit |= !holds;
                Outcome::Holds(holds)
            }
        };
        evaluated.outcomes.push(outcome);
    }
    if !changes.is_sorted_by(|one, next| one.key < next.key) {
        // The last change of a key counts.
        changes.reverse();
        changes.sort_by(|one, next| one.key.cmp(&next.key));
        changes.dedup_by(|next, one| next.key == one.key);
    }
    evaluated.changes = changes;
    Ok(evaluated)
}

fn scan(
    view: &impl View,
    span: &Span,
    below: Timestamp,
    keys_max: usize,
    answer_bytes: &mut usize,
) -> Result<Found, StateError> {
    let mut found = Found::default();
    if *answer_bytes >= ANSWER_BYTES && !span.is_empty() {
        found.next = span.start.clone();
        return Ok(found);
    }
    view.scan(span, below, &mut |version| {
        if found.pairs.len() >= keys_max || *answer_bytes >= ANSWER_BYTES {
            found.next = Bytes::copy_from_slice(version.key);
            return false;
        }
        *answer_bytes += version.key.len() + version.value.len();
        found.digest = found.digest.wrapping_add(version.hash);
        found.pairs.push(version.key, version.value);
        true
    })?;
    Ok(found)
}

fn holds(
    view: &impl View,
    keys: &Keys,
    expected: &Expected,
    below: Timestamp,
) -> Result<bool, StateError> {
    let (mut count, mut digest, mut all_have) = (0, 0_u128, true);
    let mut see = |version: super::Version<&[u8]>| {
        count += 1;
        digest = digest.wrapping_add(version.hash);
        all_have &= matches!(expected, Expected::Value(value) if *value == version.value);
        !matches!(expected, Expected::Present(_))
    };
    match keys {
        Keys::One(key) => {
            if let Some(version) = view.get(key, below)? {
                see(version.borrowed());
            }
        }
        Keys::Span(span) => view.scan(span, below, &mut see)?,
    }
    Ok(match expected {
        Expected::Value(_) => count > 0 && all_have,
        Expected::Present(present) => (count > 0) == *present,
        Expected::Digest(expected) => digest == *expected,
    })
}
