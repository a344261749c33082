//! Reads and deletions of a [`Db`] below its public calls: they hide overdue keys, and reach the keys of maps.

use bytes::Bytes;
use flotilla_keyspace::mvcc::CommandResult;
use flotilla_proto::etcdserverpb::response_op::Response;

use crate::lease::clock_ms;
use crate::proposal::{Proposal, Write};
use crate::{Db, Entry, Keys, Result, Snapshot};

impl Db {
    #[inline]
    pub(crate) fn stored_value(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.fresh_key(key)?;
        Ok(self.store().value(key, &clock_ms)?)
    }

    pub(crate) fn stored_entry(&self, key: &[u8]) -> Result<Option<Entry>> {
        self.fresh_key(key)?;
        let found = self.store().get_at_time(key, &clock_ms)?;
        Ok(found.map(Entry::from))
    }

    /// A snapshot of what this member has applied.
    pub(crate) fn local_snapshot(&self) -> Result<Snapshot> {
        let view = self.store().snapshot_at_time(&clock_ms)?;
        Ok(Snapshot::new(self, view))
    }

    /// Writes a plain key if `accepts` its value as reads see it. Returns whether it did.
    #[cold]
    pub(crate) fn swap_in_txn(
        &self,
        key: &[u8],
        accepts: &dyn Fn(Option<&[u8]>) -> bool,
        new: Option<&[u8]>,
    ) -> Result<bool> {
        self.shared().check_writable()?;
        self.transact(|txn| {
            let is_accepted = accepts(txn.get(key)?.as_deref());
            match new {
                _ if !is_accepted => {}
                Some(value) => _ = txn.put(key, value),
                None => _ = txn.delete(key),
            }
            Ok(is_accepted)
        })
    }

    /// As [`Db::delete_range`].
    pub(crate) fn delete_keys(&self, keys: Keys) -> Result<u64> {
        if keys.is_empty() {
            return Ok(0);
        }
        let (mut parts, mut must_read) = (vec![keys.clone()], self.has_overdue_keys());
        if keys.skips_maps() {
            let (outside, inside) = keys.split_at_maps();
            parts = outside.collect();
            must_read |= self.range(inside).next().transpose()?.is_some();
        }
        if !must_read {
            return self.delete_stored(&parts);
        }
        self.update(|txn| {
            let count = txn.count(keys.clone())?;
            txn.delete_range(keys);
            Ok(count)
        })
    }

    /// Deletes all stored keys of a few ranges atomically, and returns their number.
    pub(crate) fn delete_stored(&self, ranges: &[Keys]) -> Result<u64> {
        let ends: Vec<_> = ranges.iter().map(Keys::on_wire).collect();
        let writes = ends.iter().map(|(key, operand)| Write {
            key,
            operand,
            lease: None,
        });
        let proposal = match &writes.collect::<Vec<_>>()[..] {
            [] => return self.shared().check_writable().map(|()| 0),
            [write] => Proposal::single(*write),
            writes => Proposal::txn(&[], writes),
        };
        self.execute(&proposal?).map(deleted)
    }
}

/// The number of keys that a command has deleted.
pub(crate) fn deleted(result: CommandResult) -> u64 {
    match result {
        CommandResult::DeleteRange(response) => response.deleted.unsigned_abs(),
        CommandResult::Txn(txn) => (txn.responses.iter())
            .map(|one| match &one.response {
                Some(Response::ResponseDeleteRange(response)) => response.deleted.unsigned_abs(),
                _ => 0,
            })
            .sum(),
        _ => 0,
    }
}
