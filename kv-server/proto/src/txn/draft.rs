//! A transaction before its commit: reads of one moment, with its own writes laid over them.

use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use super::buffer::Buffer;
use super::traits::{Page, Savepoint};
use crate::v1::{self as pb, operation::Op};

/// One keyspace at the moment of one transaction.
pub trait Backend: Send + Sync {
    /// The error of its package.
    type Error;

    /// Carries out gets, scans and digests, and returns one result for each.
    fn read(
        &self,
        reads: Vec<Op>,
    ) -> impl Future<Output = Result<Vec<pb::Found>, Self::Error>> + Send;

    /// Whether the keyspace spreads its keys by their hashes.
    fn is_hashed(&self) -> impl Future<Output = Result<bool, Self::Error>> + Send;
}

/// The reads and writes of a transaction. Several reads may be under way at once. Their errors are the backend's, and end nothing.
pub struct Draft<B> {
    backend: B,
    buffer: Mutex<Buffer>,
}

impl<B: Backend> Draft<B> {
    /// A transaction that has done nothing yet.
    pub fn new(backend: B) -> Self {
        let buffer = Mutex::default();
        Self { backend, buffer }
    }

    /// Its way to the ranges.
    pub fn backend(&self) -> &B {
        &self.backend
    }

    pub(super) fn buffer(&self) -> MutexGuard<'_, Buffer> {
        self.buffer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The values of keys, by at most one call.
    pub async fn get(&self, keys: &[impl AsRef<[u8]>]) -> Result<Vec<Option<Bytes>>, B::Error> {
        let (mut values, mut places, mut gets) = (vec![None; keys.len()], Vec::new(), Vec::new());
        for (place, key) in keys.iter().enumerate() {
            if let Some(own) = self.buffer().written(key.as_ref()) {
                values[place] = own;
                continue;
            }
            let key = Bytes::copy_from_slice(key.as_ref());
            places.push(place);
            gets.push(Op::Get(pb::Get { key }));
        }
        if !gets.is_empty() {
            for (place, found) in places.into_iter().zip(self.backend.read(gets).await?) {
                values[place] = self.buffer().got(keys[place].as_ref(), found);
            }
        }
        Ok(values)
    }

    /// One page. The transaction depends on the interval as far as it was read.
    pub async fn scan(&self, scan: pb::Scan) -> Result<Page, B::Error> {
        if !matches!(scan.end[..], [] | [0]) && scan.end <= scan.start {
            return Ok(Page::default());
        }
        let found = self.read_one(Op::Scan(scan.clone())).await?;
        {
            // The kind of the keyspace may cost a call, and only says where own writes belong.
            let mut buffer = self.buffer();
            if !buffer.has_writes() {
                return Ok(buffer.scanned(&scan, found, false));
            }
        }
        let is_hashed = self.backend.is_hashed().await?;
        Ok(self.buffer().scanned(&scan, found, is_hashed))
    }

    /// All pages of an interval, whose bounds are as those of a scan.
    pub async fn range(&self, start: Bytes, end: Bytes) -> Result<Vec<(Bytes, Bytes)>, B::Error> {
        let (mut pairs, mut next) = (Vec::new(), Some(start));
        while let Some(start) = next {
            let (end, limit) = (end.clone(), 0);
            let page = self.scan(pb::Scan { start, end, limit }).await?;
            pairs.extend(page.pairs);
            next = page.next;
        }
        Ok(pairs)
    }

    /// A read of the stored keys, on which the transaction does not depend yet.
    pub(super) async fn read_one(&self, read: Op) -> Result<pb::Found, B::Error> {
        Ok(self.backend.read(vec![read]).await?.remove(0))
    }

    /// Writes a key, or deletes it for `None`.
    pub fn write(&self, key: &[u8], value: Option<&[u8]>) {
        self.buffer().write(key, value);
    }

    /// Whether a commit has anything to do.
    pub fn has_writes(&self) -> bool {
        self.buffer().has_writes()
    }

    /// Marks the writes so far.
    pub fn savepoint(&self) -> Savepoint {
        self.buffer().savepoint()
    }

    /// Undoes the writes since a savepoint.
    ///
    /// # Errors
    /// A text for a savepoint that has ended, or is another transaction's.
    pub fn roll_back_to(&self, savepoint: Savepoint) -> Result<(), &'static str> {
        self.buffer().roll_back_to(savepoint)
    }

    /// The operations of the commit: a check for each read, then the writes. The draft is empty afterwards.
    pub fn take_operations(&self) -> Vec<Op> {
        std::mem::take(&mut *self.buffer()).into_operations()
    }
}
