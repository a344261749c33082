//! Changes that happen together.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::SystemTime;

use flotilla_keyspace::txn::{Life, Put, Span, Spans};

use crate::gate::Touched;
use crate::handle::{Handle, commit};
use crate::keys::{KeyRange, Keys};
use crate::lease::{Lease, until};
use crate::plain::is_reserved;
use crate::proposal::{Proposal, Write};
use crate::{Db, Error, ErrorKind, Result};

/// A smaller batch keeps the changes that later ones have replaced.
const PRUNED_BYTES_MIN: usize = 4 << 20;

/// Changes that happen together, or not at all: [`Db::write`](crate::Db::write) and [`Db::submit`](crate::Db::submit) take it.
///
/// Of several changes of one key the last one counts. A batch reads nothing; for that there is [`Db::update`].
///
/// ```
/// # let dir = tempfile::tempdir().unwrap();
/// let db = flotilla::Db::open(dir.path())?;
/// let mut batch = flotilla::Batch::new();
/// batch.put("a", "1").put("b", "2").delete("c");
/// db.write(batch)?;
/// assert_eq!(db.count(..)?, 2);
/// # Ok::<(), flotilla::Error>(())
/// ```
#[derive(Clone, Debug, Default)]
pub struct Batch {
    /// Each key, followed by its value.
    bytes: Vec<u8>,
    changes: Vec<Change>,
    /// The length of `bytes` when replaced changes were last removed.
    pruned: usize,
    /// Each deleted range has the number of the changes before it.
    ranges: Spans,
    /// The maps that it writes to.
    maps: Vec<Arc<Handle>>,
    /// A key below `.m/` that it puts as a plain key.
    reserved_put: Option<Vec<u8>>,
    /// Its deletions of plain keys below `.m/`. Only the database can tell those from the keys of maps.
    reserved_deletions: Spans,
}

/// The change of one key, by its offsets in the buffer.
#[derive(Clone, Copy, Debug)]
struct Change {
    key: usize,
    value: usize,
    end: usize,
    /// None for a deletion.
    life: Option<Life>,
}

type Sorted<'a> = Vec<(&'a [u8], Put<&'a [u8]>)>;

impl Batch {
    /// Without any change.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Writes a key.
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> &mut Self {
        self.put_plain(key.as_ref(), value.as_ref(), Life::Unlimited)
    }

    /// Writes a key that is deleted when the lease ends.
    pub fn put_leased(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: &Lease,
    ) -> &mut Self {
        self.put_plain(key.as_ref(), value.as_ref(), Life::Lease(lease.id()))
    }

    /// Writes a key that expires, as [`Db::put_until`] does.
    ///
    /// ```
    /// use std::time::{Duration, SystemTime};
    /// let mut batch = flotilla::Batch::new();
    /// batch.put_until("session/7", "anna", SystemTime::now() + Duration::from_secs(60));
    /// flotilla::Db::in_memory()?.write(batch)?;
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    pub fn put_until(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        end: SystemTime,
    ) -> &mut Self {
        self.put_plain(key.as_ref(), value.as_ref(), until(end))
    }

    #[inline]
    fn put_plain(&mut self, key: &[u8], value: &[u8], life: Life) -> &mut Self {
        if is_reserved(key) {
            self.reserved_put.get_or_insert_with(|| key.to_vec());
        }
        self.add(key, Some((value, life)))
    }

    /// Deletes a key; one that does not exist is fine.
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> &mut Self {
        match is_reserved(key.as_ref()) {
            true => self.delete_range(Keys::one(key.as_ref())),
            false => self.add(key.as_ref(), None),
        }
    }

    /// Deletes all keys of a range, also those that the batch has written so far. It deletes no map.
    ///
    /// ```
    /// let db = flotilla::Db::in_memory()?;
    /// db.put("crew/anna", "")?;
    /// let mut batch = flotilla::Batch::new();
    /// batch.delete_range(flotilla::prefix("crew/")).put("crew/bert", "");
    /// db.write(batch)?;
    /// assert_eq!(db.count(..)?, 1);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    pub fn delete_range(&mut self, keys: impl KeyRange) -> &mut Self {
        let (keys, number) = (keys.keys(), self.changes.len() as u64);
        let mut insert = |keys: Keys| {
            self.ranges.insert(Span {
                number,
                ..keys.into_span()
            })
        };
        if keys.skips_maps() {
            let (outside, inside) = keys.split_at_maps();
            outside.for_each(insert);
            self.reserved_deletions.insert(inside.into_span());
        } else {
            insert(keys);
        }
        self
    }

    /// True without any change.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty() && self.ranges.is_empty() && self.reserved_deletions.is_empty()
    }

    pub(crate) fn touched(&self) -> Touched {
        let hasher = BuildHasherDefault::<DefaultHasher>::new();
        let hash = |change: &Change| hasher.hash_one(&self.bytes[change.key..change.value]);
        (self.ranges.is_empty()).then(|| self.changes.iter().map(hash).collect())
    }

    /// Makes the batch fail if this map is dropped first.
    pub(crate) fn depend_on(&mut self, map: &Arc<Handle>) {
        if !self
            .maps
            .iter()
            .any(|known| Arc::ptr_eq(known, map) || known.is_like(map))
        {
            self.maps.push(Arc::clone(map));
        }
    }

    /// Follows a conflict, which means that the descriptor of one of its maps has changed.
    pub(crate) fn check_maps(&self, db: &Db) -> Result<()> {
        self.maps.iter().try_for_each(|map| map.refresh(db))
    }

    pub(crate) fn add(&mut self, key: &[u8], put: Put<&[u8]>) -> &mut Self {
        if self.bytes.len() >= PRUNED_BYTES_MIN.max(4 * self.pruned) {
            self.prune();
        }
        self.push(key, put);
        self
    }

    fn push(&mut self, key: &[u8], put: Put<&[u8]>) {
        let (start, (value, life)) = (self.bytes.len(), put.unzip());
        self.bytes.reserve(key.len() + value.map_or(0, <[u8]>::len));
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value.unwrap_or_default());
        self.changes.push(Change {
            key: start,
            value: start + key.len(),
            end: self.bytes.len(),
            life,
        });
    }

    /// Bounds the memory of a batch that changes the same keys again and again.
    #[cold]
    fn prune(&mut self) {
        let (writes, mut pruned) = (self.sorted(), Self::new());
        if writes.len() < self.changes.len() {
            writes
                .into_iter()
                .for_each(|(key, put)| pruned.push(key, put));
            // The changes that are left follow all ranges.
            for range in self.ranges.to_vec() {
                pruned.ranges.insert(Span {
                    number: 0,
                    ..range.clone()
                });
            }
            (self.bytes, self.changes, self.ranges) = (pruned.bytes, pruned.changes, pruned.ranges);
        }
        self.pruned = self.bytes.len();
    }

    /// The last change of each key, in key order, unless a later range deletes it.
    fn sorted(&self) -> Sorted<'_> {
        let key = |at: usize| &self.bytes[self.changes[at].key..self.changes[at].value];
        let all = 0..self.changes.len();
        // Most comparisons need only the eight bytes after the prefix that all keys share.
        let shared = all
            .clone()
            .map(key)
            .reduce(|shared, key| match key.starts_with(shared) {
                true => shared,
                false => &shared[..shared.iter().zip(key).take_while(|(a, b)| a == b).count()],
            });
        let head = |at: usize| {
            let (rest, mut head) = (&key(at)[shared.map_or(0, <[u8]>::len)..], [0; 8]);
            head.iter_mut().zip(rest).for_each(|(to, from)| *to = *from);
            (u64::from_be_bytes(head), at)
        };
        let mut order: Vec<_> = all.map(head).collect();
        order.sort_unstable_by(|a, b| {
            (a.0.cmp(&b.0)).then_with(|| (key(a.1), b.1).cmp(&(key(b.1), a.1)))
        });
        order.dedup_by(|a, b| a.0 == b.0 && key(a.1) == key(b.1));
        order.retain(|(_, at)| {
            (self.ranges.find(key(*at))).is_none_or(|range| range.number <= *at as u64)
        });
        let write = |&(_, at): &(u64, usize)| {
            let Change {
                value, end, life, ..
            } = self.changes[at];
            (key(at), life.map(|life| (&self.bytes[value..end], life)))
        };
        order.iter().map(write).collect()
    }

    /// Its deleted ranges, with one for each plain key below `.m/` that it deletes.
    fn deleted_ranges(&self, db: &Db) -> Result<Spans> {
        let mut all = self.ranges.clone();
        if db.is_raw() && !self.reserved_deletions.is_empty() {
            let text = "a batch cannot delete the stored keys of maps; use `delete`, `delete_range` or a transaction of the raw handle";
            return Err(Error::new(ErrorKind::Invalid, text));
        }
        for span in self.reserved_deletions.to_vec() {
            for entry in db.range(Keys::new(span.from.clone(), span.to.clone())) {
                all.insert(Keys::one(&entry?.key).into_span());
            }
        }
        Ok(all)
    }

    /// The command for all of it; none without a change. Puts beside deletions use a transaction of etcd's API where that suffices,
    /// because its watchers get the puts first, and `Commit` sorts by key.
    pub(crate) fn to_proposal(&self, db: &Db, may_block: bool) -> Result<Option<Proposal>> {
        (self.reserved_put.iter()).try_for_each(|key| db.check_put(key))?;
        let deleted = self.deleted_ranges(db)?;
        let (sorted, ranges) = (self.sorted(), deleted.to_vec());
        let needs_commit = |(key, put): &(&[u8], Put<&[u8]>)| {
            put.is_some_and(|(_, life)| {
                matches!(life, Life::Until(_)) || self.ranges.find(key).is_some()
            })
        };
        let puts = sorted.iter().filter(|(_, put)| put.is_some()).count();
        let is_mixed = (1..sorted.len()).contains(&puts);
        if !self.maps.is_empty()
            || (sorted.len() > 1 && !is_mixed)
            || sorted.iter().any(needs_commit)
        {
            return commit(db, &self.maps, &sorted, &ranges, may_block).map(Some);
        }
        let ends = ranges.into_iter();
        let ends = ends.map(|range| Keys::new(range.from.clone(), range.to.clone()).on_wire());
        let ends: Vec<_> = ends.collect();
        let mut writes: Vec<_> = sorted
            .into_iter()
            .map(|(key, put)| Write::of(key, put))
            .collect();
        writes.extend(ends.iter().map(|(key, operand)| Write {
            key,
            operand,
            lease: None,
        }));
        db.check_size(
            writes
                .iter()
                .map(|one| one.key.len() + one.operand.len())
                .sum(),
        )?;
        match writes[..] {
            [] => Ok(None),
            [write] => Proposal::single(write).map(Some),
            _ => Proposal::txn(&[], &writes).map(Some),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn repeated_keys_keep_their_last_change_in_bounded_memory() {
        let (mut batch, mut model) = (Batch::new(), BTreeMap::new());
        for n in 0..3_000_usize {
            let key = [
                &b"shared/"[..],
                &vec![0; n % 11],
                &[n as u8 % 4][..n % 3 / 2],
            ]
            .concat();
            let value = (n % 7 > 0).then(|| vec![n as u8; 4_000]);
            match &value {
                Some(value) => batch.put(&key, value),
                None => batch.delete(&key),
            };
            model.insert(key, value);
            if n % 900 == 899 {
                batch.delete_range(..&b"shared/\0\0\0"[..]);
                model.retain(|key, _| key[..] >= b"shared/\0\0\0"[..]);
            }
            assert!(batch.bytes.len() < PRUNED_BYTES_MIN + 5_000);
        }
        let found = batch.sorted().into_iter();
        assert!(
            found
                .map(|(key, put)| (key.to_vec(), put.map(|put| put.0.to_vec())))
                .eq(model)
        );
    }
}
