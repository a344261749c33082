//! Keys with their values, and changes of them.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use flotilla_keyspace::txn::deadline_of_id;
use flotilla_proto::mvccpb::KeyValue;

/// A key with its value, and where both come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The key. It may share its memory with the values of its neighbours, so copy a key that you keep.
    pub key: Bytes,
    /// Its value.
    pub value: Bytes,
    /// The revision that created the key. For the row of a map, see [`Entry::version`].
    pub created: i64,
    /// The revision that wrote this value.
    pub changed: i64,
    /// How often it was written since it was created: 1 for a new key.
    ///
    /// A write that keeps no history does not read the row of a map that it replaces. It writes the row as a new one, with version 1 and
    /// `created` equal to `changed`. That happens under [`Keep::None`](crate::Keep::None) while the database has no watch, and is neither
    /// served nor in a cluster. To tell whether a row has changed, compare `changed`. The numbers of plain keys are always exact.
    pub version: i64,
    /// The id of the lease that it ends with; 0 for none. A key with a deadline has a negative number here: see [`Entry::deadline`].
    pub lease: i64,
}

impl Entry {
    /// The time at which the key expires, if [`Db::put_until`](crate::Db::put_until) has set one.
    ///
    /// ```
    /// use std::time::{Duration, SystemTime};
    /// let db = flotilla::Db::in_memory()?;
    /// let end = SystemTime::now() + Duration::from_secs(60);
    /// db.put_until("session", "anna", end)?;
    /// assert!(db.entry("session")?.and_then(|entry| entry.deadline()) >= Some(end));
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    #[must_use]
    pub fn deadline(&self) -> Option<SystemTime> {
        // The times of Windows end in the year 30828.
        let most = if cfg!(windows) {
            900_000_000_000_000
        } else {
            u64::MAX
        };
        let since = |ms| Duration::from_millis(most.min(ms));
        deadline_of_id(self.lease).map(|ms| SystemTime::UNIX_EPOCH + since(ms))
    }

    /// Moves the key and the value to a place, and lends them from there.
    pub(crate) fn lend_from(self, place: &mut Option<(Bytes, Bytes)>) -> (&[u8], &[u8]) {
        let (key, value) = place.insert((self.key, self.value));
        (key, value)
    }
}

impl From<KeyValue> for Entry {
    #[inline]
    fn from(kv: KeyValue) -> Self {
        Self {
            key: kv.key,
            value: kv.value,
            created: kv.create_revision,
            changed: kv.mod_revision,
            version: kv.version,
            lease: kv.lease,
        }
    }
}

/// A key that was written or deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// It was written: the key as it is since then.
    Put(Entry),
    /// The key was deleted.
    Delete(Bytes),
}

impl Change {
    /// The key that was changed.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        match self {
            Self::Put(entry) => &entry.key,
            Self::Delete(key) => key,
        }
    }
}

/// All that one write changed among the keys that are looked at.
///
/// A write that deletes more than about 50,000 of these keys (fewer if they are long), or that puts more than 64 MiB, arrives as several
/// consecutive `Changes`. Only the last has the write's revision, and the others have the one before it. So a watch that resumes after the
/// `revision` of any item misses nothing, but may repeat the start of such a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changes {
    /// The revision that the write made, or the one before it if more of the write follows.
    pub revision: i64,
    /// Its changes, in their order; never empty.
    pub changes: Vec<Change>,
}
