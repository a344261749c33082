//! Transactions of a ranged keyspace: reads of one moment, and a commit that checks their digests.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_keyspace::ranged::RangedBackend;
use flotilla_proto::txn::{Commit, Draft, Page, Savepoint};
use flotilla_proto::v1 as pb;
use multiraft::ranged::Timestamp;

use super::Ranged;
use super::layer::Local;
use crate::shared::Shared;
use crate::traits::RequestId;
use crate::txn::until_committed;
use crate::wait::block_on;
use crate::{Error, ErrorKind, KeyRange, Result};

impl Ranged {
    /// As [`Db::transact`](crate::Db::transact), over keys of any ranges.
    ///
    /// # Errors
    /// Those of `run`, and as for [`RangedTxn::commit`]; [`ErrorKind::Conflict`] after 16 tries.
    pub fn transact<T>(&self, mut run: impl FnMut(&mut RangedTxn) -> Result<T>) -> Result<T> {
        until_committed(&self.shared.turns, || {
            let mut txn = self.begin()?;
            let value = run(&mut txn)?;
            Ok(txn.commit().map(|_| value))
        })
    }

    /// Begins a transaction that the caller commits.
    ///
    /// # Errors
    /// As for [`Db::get`](crate::Db::get).
    pub fn begin(&self) -> Result<RangedTxn> {
        let source = Local(Arc::clone(&self.shared));
        let backend = RangedBackend::begin(source, &self.name, Some(self.is_hashed));
        let draft = Draft::new(block_on(backend)?);
        Ok(RangedTxn(draft, Arc::clone(&self.shared)))
    }
}

/// A transaction: sees a ranged keyspace as it was at its beginning, and its own writes. When it is dropped nothing was written.
pub struct RangedTxn(Draft<RangedBackend<Local>>, Arc<Shared>);

impl fmt::Debug for RangedTxn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RangedTxn")
            .field("at", &Timestamp(self.0.backend().timestamp()))
            .finish_non_exhaustive()
    }
}

impl RangedTxn {
    /// The value of a key.
    ///
    /// # Errors
    /// As for [`Db::get`](crate::Db::get); [`ErrorKind::Compacted`] when the transaction is older than the keyspace's history.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        Ok(block_on(self.0.get(&[key]))?.pop().flatten())
    }

    /// One page of keys: at most `limit`, unless that is 0, and about 1 MiB. The transaction depends on the interval as far as it was
    /// read. A hashed keyspace takes only `..`, and `next..` with a [`Page::next`].
    ///
    /// # Errors
    /// As for [`RangedTxn::get`].
    pub fn scan(&self, keys: impl KeyRange, limit: u32) -> Result<Page> {
        let keys = keys.keys();
        if keys.is_empty() {
            return Ok(Page::default());
        }
        let (start, end) = keys.on_wire();
        block_on(self.0.scan(pb::Scan { start, end, limit }))
    }

    /// All pages of [`RangedTxn::scan`], in memory.
    ///
    /// # Errors
    /// As for [`RangedTxn::get`].
    pub fn range(&self, keys: impl KeyRange) -> Result<Vec<(Bytes, Bytes)>> {
        let keys = keys.keys();
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        let (start, end) = keys.on_wire();
        block_on(self.0.range(start, end))
    }

    /// Writes a key.
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> &mut Self {
        self.0.write(key.as_ref(), Some(value.as_ref()));
        self
    }

    /// Deletes a key; one that does not exist is fine.
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> &mut Self {
        self.0.write(key.as_ref(), None);
        self
    }

    /// Marks the writes so far.
    #[must_use]
    pub fn savepoint(&mut self) -> Savepoint {
        self.0.savepoint()
    }

    /// Undoes the writes since a savepoint, which stays; later savepoints end. The transaction still depends on all that it read.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] for a savepoint that has ended, or is another transaction's.
    pub fn roll_back_to(&mut self, savepoint: Savepoint) -> Result<()> {
        let undone = self.0.roll_back_to(savepoint);
        undone.map_err(|text| Error::new(ErrorKind::Invalid, text))
    }

    /// Writes all of it, unless something that it read has changed. Gives its timestamp: its place in the order of all transactions.
    ///
    /// # Errors
    /// [`ErrorKind::Conflict`] when something has changed; [`ErrorKind::TooLarge`] past 1.5 MiB, 10,000 reads and writes, or 4 KiB in a
    /// key; and as for [`Db::write`](crate::Db::write).
    pub fn commit(self) -> Result<u64> {
        let backend = self.0.backend();
        let at = backend.timestamp();
        if !self.0.has_writes() {
            return Ok(at);
        }
        self.1.check_writable()?;
        // No other transaction has its timestamp, so that serves as the request's id.
        let id = RequestId(u128::from(at).to_be_bytes());
        let done = block_on(backend.commit(self.0.take_operations(), id, at))?;
        Ok(done.timestamp)
    }
}
