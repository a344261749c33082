//! The uncommitted writes of a transaction.

use bytes::Bytes;
use flotilla_sql_store::{COMMIT_BYTES_MAX, COMMIT_KEYS_MAX, Span};
use flotilla_sql_types::{Error, Result};
use rpds::RedBlackTreeMapSync;

use super::context::Context;

/// Keys with their new values; `None` deletes. A copy takes constant time, so statements, portals and savepoints each keep their own.
#[derive(Clone, Default)]
pub(crate) struct Writes {
    pub(super) map: RedBlackTreeMapSync<Bytes, Option<Bytes>>,
    bytes: usize,
}

fn size(key: &Bytes, value: Option<&Bytes>) -> usize {
    key.len() + value.map_or(0, Bytes::len)
}

impl Writes {
    fn insert(&mut self, key: Bytes, value: Option<Bytes>) -> Result<()> {
        let old = self.map.get(&key).map(|old| size(&key, old.as_ref()));
        let bytes = self.bytes - old.unwrap_or(0) + size(&key, value.as_ref());
        if bytes > COMMIT_BYTES_MAX
            || self.map.size() + usize::from(old.is_none()) > COMMIT_KEYS_MAX
        {
            return Err(Error::new("54000", "transaction is too large")
                .detail(format!(
                    "A transaction can write {COMMIT_KEYS_MAX} rows and index entries, and {} MiB.",
                    COMMIT_BYTES_MAX >> 20
                ))
                .hint("Divide the work into several transactions."));
        }
        self.bytes = bytes;
        self.map.insert_mut(key, value);
        Ok(())
    }
}

impl Context {
    /// Buffers a write, or fails with 54000. The statement's own reads do not see it until [`Self::advance`].
    pub(crate) fn put(&mut self, key: Bytes, value: Bytes) -> Result<()> {
        self.txn.state.writes.insert(key, Some(value))
    }

    /// Buffers a deletion, like [`Self::put`].
    pub(crate) fn delete(&mut self, key: Bytes) -> Result<()> {
        self.txn.state.writes.insert(key, None)
    }

    /// The transaction's last write of a key, this statement's too.
    pub(crate) fn written(&self, key: &[u8]) -> Option<&Option<Bytes>> {
        self.txn.state.writes.map.get(key)
    }

    /// The number of keys and bytes that the transaction can still write.
    pub(crate) fn room(&self) -> (usize, usize) {
        let writes = &self.txn.state.writes;
        (
            COMMIT_KEYS_MAX - writes.map.size(),
            COMMIT_BYTES_MAX - writes.bytes,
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
        for (key, value) in &taken {
            writes.bytes -= size(key, value.as_ref());
            writes.map.remove_mut(key);
        }
        taken
    }
}
