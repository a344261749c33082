//! Changes that happen together.

use flotilla_keyspace::Error as Refusal;

use crate::Result;
use crate::keys::{KeyRange, Keys};
use crate::lease::Lease;
use crate::proposal::{Proposal, Write};

/// A smaller batch keeps the changes that later ones have replaced.
const PRUNED_BYTES_MIN: usize = 4 << 20;

/// Changes that happen together, or not at all: [`Db::write`](crate::Db::write) and [`Db::submit`](crate::Db::submit) take it.
///
/// Of several changes of one key the last one counts. A key that is written must not lie in a range that is deleted.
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
    ranges: Vec<Keys>,
}

/// The change of one key, by its offsets in the buffer.
#[derive(Clone, Copy, Debug)]
struct Change {
    key: usize,
    value: usize,
    end: usize,
    /// None for a deletion.
    lease: Option<i64>,
}

impl Batch {
    /// Without any change.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Writes a key.
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> &mut Self {
        self.add(Write::new(key.as_ref(), Some((value.as_ref(), 0))))
    }

    /// Writes a key that is deleted when the lease ends.
    pub fn put_leased(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: &Lease,
    ) -> &mut Self {
        self.add(Write::new(key.as_ref(), Some((value.as_ref(), lease.id()))))
    }

    /// Deletes a key; one that does not exist is fine.
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> &mut Self {
        self.add(Write::new(key.as_ref(), None))
    }

    /// Deletes all keys of a range.
    pub fn delete_range(&mut self, keys: impl KeyRange) -> &mut Self {
        self.ranges.push(keys.keys());
        self
    }

    /// True without any change.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty() && self.ranges.iter().all(Keys::is_empty)
    }

    fn add(&mut self, write: Write<'_>) -> &mut Self {
        if self.bytes.len() >= PRUNED_BYTES_MIN.max(4 * self.pruned) {
            self.prune();
        }
        self.push(write);
        self
    }

    fn push(&mut self, write: Write<'_>) {
        let (key, lease) = (self.bytes.len(), write.lease);
        self.bytes.reserve(write.key.len() + write.operand.len());
        self.bytes.extend_from_slice(write.key);
        self.bytes.extend_from_slice(write.operand);
        let (value, end) = (key + write.key.len(), self.bytes.len());
        self.changes.push(Change {
            key,
            value,
            end,
            lease,
        });
    }

    /// Bounds the memory of a batch that changes the same keys again and again.
    #[cold]
    fn prune(&mut self) {
        let (writes, mut pruned) = (self.sorted(), Self::new());
        if writes.len() < self.changes.len() {
            writes.into_iter().for_each(|write| pruned.push(write));
            (self.bytes, self.changes) = (pruned.bytes, pruned.changes);
        }
        self.pruned = self.bytes.len();
    }

    /// The last change of each key, in key order.
    fn sorted(&self) -> Vec<Write<'_>> {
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
        let write = |&(_, at): &(u64, usize)| Write {
            key: key(at),
            operand: &self.bytes[self.changes[at].value..self.changes[at].end],
            lease: self.changes[at].lease,
        };
        order.iter().map(write).collect()
    }

    /// The command for all of it; none without a change.
    pub(crate) fn into_proposal(self) -> Result<Option<Proposal>> {
        let (mut writes, mut ranges) = (self.sorted(), Vec::new());
        for keys in self.ranges.iter().filter(|keys| !keys.is_empty()) {
            let from = writes.partition_point(|write| *write.key < keys.from[..]);
            let mut within = writes[from..]
                .iter()
                .take_while(|write| keys.contains(write.key));
            if within.any(|write| write.lease.is_some()) {
                return Err(Refusal::DuplicateKey.into());
            }
            ranges.push(keys.on_wire());
        }
        writes.extend(ranges.iter().map(|(key, operand)| Write {
            key,
            operand,
            lease: None,
        }));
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
            assert!(batch.bytes.len() < PRUNED_BYTES_MIN + 5_000);
        }
        let found = batch.sorted().into_iter();
        assert!(
            found
                .map(|one| (one.key.to_vec(), one.lease.map(|_| one.operand.to_vec())))
                .eq(model)
        );
    }

    #[test]
    fn put_inside_a_deleted_range_is_refused() {
        for (key, is_valid) in [
            ("a", true),
            ("b", false),
            ("bb", false),
            ("c", true),
            ("", false),
        ] {
            let mut batch = Batch::new();
            batch.delete("ba").put(key, "").delete_range("b".."c");
            assert_eq!(batch.into_proposal().is_ok(), is_valid, "{key}");
        }
    }
}
