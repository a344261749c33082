//! The uncommitted writes of a transaction, and the session's temporary relations.
//!
//! The keys of temporary relations, their descriptors included, are writes that no commit sends. They pass from each transaction to the next.

use bytes::Bytes;
use flotilla_sql_store::{COMMIT_BYTES_MAX, COMMIT_KEYS_MAX, Span};
use flotilla_sql_types::{Error, Result};
use rpds::{ListSync, RedBlackTreeMapSync};

use super::context::Context;
use crate::schema::keys::is_temporary_key;

/// Keys with their new values; `None` deletes. A copy takes constant time, so statements, portals and savepoints each keep their own.
#[derive(Clone, Default)]
pub(crate) struct Writes {
    pub(super) map: RedBlackTreeMapSync<Bytes, Option<Bytes>>,
    /// The size of the commit.
    keys: usize,
    bytes: usize,
    /// The memory of the temporary keys, and those of them that the transaction has deleted.
    temporary_bytes: usize,
    deleted: ListSync<Bytes>,
}

/// The memory of an entry of the map besides its content.
const NODE_BYTES: usize = 160;

impl Writes {
    /// Adds the size of an entry, or with a sign of -1 subtracts it.
    fn count(&mut self, key: &[u8], value: Option<&Bytes>, sign: isize) {
        let add = |total: &mut usize, size: usize| {
            *total = total.wrapping_add_signed(sign * size.cast_signed())
        };
        let size = key.len() + value.map_or(0, Bytes::len);
        if is_temporary_key(key) {
            add(&mut self.temporary_bytes, size + NODE_BYTES);
        } else {
            add(&mut self.keys, 1);
            add(&mut self.bytes, size);
        }
    }

    fn remove(&mut self, key: &Bytes) {
        if let Some(old) = self.map.get(key).cloned() {
            self.count(key, old.as_ref(), -1);
            self.map.remove_mut(key);
        }
    }

    pub(super) fn has_temporary(&self) -> bool {
        self.temporary_bytes > 0
    }

    /// The writes of the commit.
    pub(super) fn shared(&self) -> impl Iterator<Item = (&Bytes, &Option<Bytes>)> {
        self.map
            .iter()
            .filter(|(key, _)| !is_temporary_key(key))
            .take(self.keys)
    }

    /// The writes with which the next transaction starts.
    pub(super) fn after_commit(&self) -> Self {
        if !self.has_temporary() {
            return Self::default();
        }
        let mut kept = Self {
            deleted: ListSync::default(),
            ..self.clone()
        };
        let deleted = self
            .deleted
            .iter()
            .filter(|key| self.map.get(*key) == Some(&None));
        for key in self.shared().map(|(key, _)| key).chain(deleted) {
            kept.remove(key);
        }
        kept
    }
}

impl Context {
    /// Buffers a write, or fails with 54000. The statement's own reads do not see it until [`Self::advance`].
    pub(crate) fn write(&mut self, key: Bytes, value: Option<Bytes>) -> Result<()> {
        let writes = &mut self.txn.state.writes;
        if let Some(old) = writes.map.get(&key).cloned() {
            writes.count(&key, old.as_ref(), -1);
        }
        writes.count(&key, value.as_ref(), 1);
        if value.is_none() && is_temporary_key(&key) {
            writes.deleted.push_front_mut(key.clone());
        }
        writes.map.insert_mut(key, value);
        if writes.bytes > COMMIT_BYTES_MAX || writes.keys > COMMIT_KEYS_MAX {
            return Err(Error::new("54000", "transaction is too large")
                .detail(format!(
                    "A transaction can write {COMMIT_KEYS_MAX} rows and index entries, and {} MiB.",
                    COMMIT_BYTES_MAX >> 20
                ))
                .hint("Divide the work into several transactions."));
        }
        if writes.temporary_bytes > self.shared.limits.session_bytes {
            return self.count_temporary();
        }
        Ok(())
    }

    /// Charges the temporary relations to the session's memory, or fails with 53200.
    pub(super) fn count_temporary(&mut self) -> Result<()> {
        self.temporary_memory = None;
        match self.txn.state.writes.temporary_bytes {
            0 => Ok(()),
            bytes => {
                let memory = self.reservation();
                self.temporary_memory.insert(memory).grow(bytes)
            }
        }
    }

    pub(crate) fn has_temporary(&self) -> bool {
        self.txn.state.writes.has_temporary()
    }

    pub(crate) fn put(&mut self, key: Bytes, value: Bytes) -> Result<()> {
        self.write(key, Some(value))
    }

    pub(crate) fn delete(&mut self, key: Bytes) -> Result<()> {
        self.write(key, None)
    }

    /// Whether the statement itself has written a key.
    pub(crate) fn is_written_since_view(&self, key: &[u8]) -> bool {
        let address = |value: Option<&Option<Bytes>>| value.map(std::ptr::from_ref);
        address(self.written(key)) != address(self.view.writes.map.get(key))
    }

    /// The transaction's last write of a key, this statement's too.
    pub(crate) fn written(&self, key: &[u8]) -> Option<&Option<Bytes>> {
        self.txn.state.writes.map.get(key)
    }

    /// The number of keys and bytes that the transaction can still write.
    pub(crate) fn room(&self) -> (usize, usize) {
        let writes = &self.txn.state.writes;
        (
            COMMIT_KEYS_MAX.saturating_sub(writes.keys),
            COMMIT_BYTES_MAX.saturating_sub(writes.bytes),
        )
    }

    /// The writes so far, for [`Self::restore_writes`].
    pub(crate) fn save_writes(&self) -> Writes {
        self.txn.state.writes.clone()
    }

    /// Undoes the writes since [`Self::save_writes`].
    pub(crate) fn restore_writes(&mut self, writes: Writes) {
        self.txn.state.writes = writes;
    }

    /// Removes the buffered writes within a span, and returns them in order.
    pub(crate) fn take_writes(&mut self, span: &Span) -> Vec<(Bytes, Option<Bytes>)> {
        let writes = &mut self.txn.state.writes;
        let within = writes.map.range(span.start.clone()..span.end.clone());
        let taken: Vec<_> = within.map(|(k, v)| (k.clone(), v.clone())).collect();
        for (key, _) in &taken {
            writes.remove(key);
        }
        taken
    }
}
