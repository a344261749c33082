//! The uncommitted writes of a transaction, and the session's temporary relations.
//!
//! The keys of temporary relations, their descriptors included, are in a buffer that no commit sends. It passes from each transaction to
//! the next.

use bytes::Bytes;
use flotilla_sql_store::{COMMIT_BYTES_MAX, COMMIT_KEYS_MAX, KEY_BYTES_MAX};
use flotilla_sql_types::{Error, Result, code};
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};

use super::context::Context;
use super::spill::{Buffer, Snapshot, Written, storage_of};
use crate::schema::keys::{is_schema_key, is_temporary_key};

/// The positions of a session's two buffers.
pub(super) const PERMANENT: usize = 0;
const TEMPORARY: usize = 1;

/// The buffer of a key.
pub(super) fn buffer_of(key: &[u8]) -> usize {
    is_temporary_key(key).into()
}

#[derive(Clone, Copy, Default)]
pub(super) struct Size {
    pub(super) keys: usize,
    pub(super) bytes: usize,
}

impl Size {
    pub(super) fn exceeds(self, limit: Self) -> bool {
        self.keys > limit.keys || self.bytes > limit.bytes
    }
}

/// The writes up to some point. A copy takes constant time, so statements, portals and savepoints each keep their own.
#[derive(Clone, Default)]
pub(crate) struct Writes {
    pub(super) snapshots: [Snapshot; 2],
    /// A copy of the descriptors, statistics and states of sequences, which never spills. `None` deletes.
    pub(super) map: RedBlackTreeMapSync<Bytes, Option<Bytes>>,
    /// The storages whose writes end with the transaction.
    pub(super) discarded: RedBlackTreeSetSync<u32>,
    /// Upper bounds of the writes to storages that others see, and to those that the transaction has created.
    pub(super) size: Size,
    pub(super) new_size: Size,
    /// The bytes of the longest value among both.
    pub(super) longest: usize,
    has_changed_map: bool,
}

impl Writes {
    pub(super) fn has_temporary(&self) -> bool {
        !self.snapshots[TEMPORARY].is_empty()
    }
}

impl Context {
    /// Buffers a write. The statement's own reads do not see it until [`Self::advance`]. If spilling fails, the write stays in memory.
    pub(crate) fn write_slice(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<()> {
        if key.len() > KEY_BYTES_MAX {
            let text = format!(
                "a key has {} bytes, but the limit is {KEY_BYTES_MAX}",
                key.len()
            );
            return Err(Error::new(code::PROGRAM_LIMIT_EXCEEDED, text));
        }
        let (writes, at) = (&mut self.txn.state.writes, buffer_of(key));
        if is_schema_key(key) {
            writes.map.insert_mut(
                Bytes::copy_from_slice(key),
                value.map(Bytes::copy_from_slice),
            );
            writes.has_changed_map = true;
        }
        let buffer = &mut self.buffers[at];
        let superseded = buffer.insert(&mut writes.snapshots[at], key, value, &self.spill);
        if at == PERMANENT {
            let size = match self.txn.new_storages.contains(&storage_of(key)) {
                true => &mut writes.new_size,
                false => &mut writes.size,
            };
            let length = value.map_or(0, <[u8]>::len);
            size.bytes += length;
            writes.longest = writes.longest.max(length);
            match superseded {
                Some(bytes) => size.bytes = size.bytes.saturating_sub(bytes),
                None => (size.keys, size.bytes) = (size.keys + 1, size.bytes + key.len()),
            }
        }
        // On a thread that serves other clients, the work waits for the next batch or statement.
        if buffer.is_due() && (!self.cancel.declare_long() || buffer.is_overdue()) {
            buffer.maintain(&self.spill)?;
        }
        Ok(())
    }

    pub(crate) fn write(&mut self, key: Bytes, value: Option<Bytes>) -> Result<()> {
        self.write_slice(&key, value.as_deref())
    }

    pub(crate) fn put(&mut self, key: Bytes, value: Bytes) -> Result<()> {
        self.write_slice(&key, Some(&value))
    }

    pub(crate) fn delete(&mut self, key: Bytes) -> Result<()> {
        self.write_slice(&key, None)
    }

    /// Does the work that earlier statements have left.
    pub(super) async fn maintain_buffers(&mut self) -> Result<()> {
        self.cancel.leave_shared_thread().await?;
        for buffer in &mut *self.buffers {
            // On a full disk the session must still read, and drop tables. The write that finds no room fails.
            if let Err(error) = buffer.maintain(&self.spill)
                && error.code != code::DISK_FULL
            {
                return Err(error);
            }
        }
        Ok(())
    }

    pub(crate) fn has_temporary(&self) -> bool {
        self.txn.state.writes.has_temporary()
    }

    /// Whether the commit has anything to write.
    pub(crate) fn has_writes(&self) -> bool {
        !self.txn.state.writes.snapshots[PERMANENT].is_empty()
    }

    pub(super) fn find_write(&self, key: &[u8], writes: &Writes) -> Result<Option<Written<'_>>> {
        let at = buffer_of(key);
        self.buffers[at].get(key, &writes.snapshots[at], &Snapshot::default())
    }

    /// Whether the statement itself has written a key.
    pub(crate) fn is_written_since_view(&self, key: &[u8]) -> Result<bool> {
        let at = buffer_of(key);
        let [now, view] =
            [&self.txn.state.writes, &self.view.writes].map(|writes| &writes.snapshots[at]);
        Ok(self.buffers[at].get(key, now, view)?.is_some())
    }

    /// Whether the transaction has written a key.
    pub(crate) fn is_written(&self, key: &[u8]) -> Result<bool> {
        Ok(self.find_write(key, &self.txn.state.writes)?.is_some())
    }

    /// The version of a key that was just written. Each later statement, nested ones too, writes a higher version.
    pub(crate) fn write_version(&self, key: &[u8]) -> u64 {
        self.txn.state.writes.snapshots[buffer_of(key)].version()
    }

    /// Whether a key still has the value that the transaction wrote with a version.
    pub(crate) fn has_version(&self, key: &[u8], version: u64) -> Result<bool> {
        let found = self.find_write(key, &self.txn.state.writes)?;
        Ok(found.is_some_and(|own| own.version() == version && own.value().is_some()))
    }

    /// The transaction's last write of a key, this statement's too.
    pub(crate) fn written(&self, key: &[u8]) -> Result<Option<Option<Bytes>>> {
        let found = self.find_write(key, &self.txn.state.writes)?;
        Ok(found.map(|own| own.value().map(Bytes::copy_from_slice)))
    }

    /// The keys and bytes that the transaction can write before it outgrows a single request.
    pub(crate) fn room(&self) -> (usize, usize) {
        let Size { keys, bytes } = self.txn.state.writes.size;
        (
            COMMIT_KEYS_MAX.saturating_sub(keys),
            COMMIT_BYTES_MAX.saturating_sub(bytes),
        )
    }

    /// The writes so far.
    pub(crate) fn save_writes(&self) -> Writes {
        self.txn.state.writes.clone()
    }

    /// Registers a storage that the transaction has created and locked. Nobody else sees it, and the store has none of its keys.
    pub(crate) fn add_new_storage(&mut self, storage: u32) {
        self.txn.new_storages.insert(storage);
    }

    pub(crate) fn is_new_storage(&self, storage: u32) -> bool {
        self.txn.new_storages.contains(&storage)
    }

    /// Whether only this session can have a key, so that it needs neither a lock nor a read of the store.
    pub(super) fn is_private(&self, key: &[u8]) -> bool {
        is_temporary_key(key) || self.is_new_storage(storage_of(key))
    }

    /// Makes the commit drop all writes to a storage, which no later statement of the transaction uses.
    pub(crate) fn discard_storage(&mut self, storage: u32) {
        self.txn.state.writes.discarded.insert_mut(storage);
    }

    /// Frees the writes that the transaction's state no longer has.
    pub(super) fn free_undone_writes(&mut self) {
        for (buffer, snapshot) in self
            .buffers
            .iter_mut()
            .zip(&self.txn.state.writes.snapshots)
        {
            buffer.roll_back(snapshot);
        }
    }

    /// Leaves only the temporary relations, for the next transaction.
    pub(super) fn end_writes(&mut self) {
        let old = std::mem::take(&mut self.txn.state.writes);
        if old.has_temporary() {
            self.txn.state.writes = keep_temporary(old, &mut self.buffers[TEMPORARY]);
        }
        if !self.txn.new_storages.is_empty() {
            self.txn.new_storages.clear();
        }
        self.free_undone_writes();
    }
}

#[inline(never)]
fn keep_temporary(old: Writes, buffer: &mut Buffer) -> Writes {
    let mut kept = Writes {
        map: old.map.clone(),
        ..Writes::default()
    };
    if old.has_changed_map {
        for (key, value) in &old.map {
            if value.is_none() || !is_temporary_key(key) {
                kept.map.remove_mut(key);
            }
        }
    }
    if !kept.map.is_empty() {
        old.discarded
            .iter()
            .for_each(|storage| buffer.remove_storage(*storage));
        buffer.consider_purge();
        kept.snapshots[TEMPORARY] = old.snapshots[TEMPORARY].clone();
    }
    kept
}
