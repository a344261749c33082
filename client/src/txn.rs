//! Transactions that read before they write. The first read fixes their moment, so beginning one costs no call.

use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tokio::sync::OnceCell;

use crate::buffer::{Buffer, Page, Savepoint};
use crate::pb::{self, execute_response::Status, operation::Op};
use crate::retry::Backoff;
use crate::{Client, Error, ErrorKind, Result};

/// A transaction that has taken effect.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Committed<T = ()> {
    /// The result of the closure of [`Client::run`].
    pub value: T,
    /// Its place in the order of all transactions.
    pub timestamp: u64,
    /// The ranges that had a part in its commit; none if it wrote nothing.
    pub affected: Vec<pb::AffectedRange>,
}

impl Client {
    /// Runs a transaction, and again after a conflict, so other effects of `work` may happen more than once. An error that `work`
    /// returns ends the transaction, and nothing is written.
    ///
    /// # Errors
    /// Those of `work` and of [`Transaction::commit`]; [`ErrorKind::Conflict`] only after [`Options::tries`](crate::Options::tries).
    pub async fn run<T, F>(
        &self,
        keyspace: &str,
        mut work: impl FnMut(Txn) -> F,
    ) -> Result<Committed<T>>
    where
        F: Future<Output = Result<T>>,
    {
        let (mut left, mut backoff) = (self.options.tries, Backoff::new());
        loop {
            let transaction = self.begin(keyspace);
            let value = work(Txn(Arc::clone(&transaction.txn.0))).await?;
            match transaction.commit().await {
                Ok(Committed {
                    timestamp,
                    affected,
                    ..
                }) => {
                    return Ok(Committed {
                        value,
                        timestamp,
                        affected,
                    });
                }
                Err(error) if error.kind() == ErrorKind::Conflict && left > 1 => left -= 1,
                Err(error) => return Err(error),
            }
            backoff.pause().await;
        }
    }

    /// Begins a transaction that the caller commits.
    pub fn begin(&self, keyspace: &str) -> Transaction {
        self.begin_at(keyspace, 0)
    }

    /// Begins a transaction that reads the state just before a timestamp of an earlier answer; 0 is now.
    pub fn begin_at(&self, keyspace: &str, timestamp: u64) -> Transaction {
        let txn = Txn(Arc::new(State {
            client: self.clone(),
            keyspace: keyspace.to_owned(),
            at: OnceCell::new_with((timestamp != 0).then_some(timestamp)),
            is_hashed: OnceCell::new(),
            buffer: Mutex::default(),
        }));
        Transaction {
            txn,
            is_dated: timestamp != 0,
        }
    }
}

/// A [`Txn`] that its owner commits.
#[derive(Debug)]
#[must_use = "nothing is written without a commit"]
pub struct Transaction {
    txn: Txn,
    /// The caller chose its moment, which may be too old or too new for the `since` of a request.
    is_dated: bool,
}

impl Deref for Transaction {
    type Target = Txn;

    fn deref(&self) -> &Txn {
        &self.txn
    }
}

impl Transaction {
    /// Writes all of it, unless something that it read has changed. A transaction that wrote nothing always commits, at its moment.
    ///
    /// # Errors
    /// [`ErrorKind::Conflict`] when something has changed, and as for [`Client::execute`].
    pub async fn commit(self) -> Result<Committed> {
        if !self.buffer().has_writes() {
            let timestamp = self.timestamp().await?;
            return Ok(Committed {
                value: (),
                timestamp,
                affected: Vec::new(),
            });
        }
        let client = self.txn.0.client.clone();
        let answer = client.execute(self.into_request().await?).await?;
        // A member that cannot tell any more which digest did not fit answers with a failed check.
        if answer.status != i32::from(Status::Committed) {
            let text = "another transaction changed a key after it was read; begin again";
            return Err(Error::new(ErrorKind::Conflict, text));
        }
        Ok(Committed {
            value: (),
            timestamp: answer.timestamp,
            affected: answer.affected,
        })
    }

    /// The request that commits it, with its id. A program that stores it before [`Client::execute`] can settle it by [`Client::resend`]
    /// after a crash of its own. It has taken effect if the `status` of the answer says so.
    ///
    /// # Errors
    /// As for [`Txn::get`].
    pub async fn into_request(self) -> Result<pb::ExecuteRequest> {
        let state = &self.txn.0;
        let operations = std::mem::take(&mut *self.buffer()).into_operations();
        let mut request = self.request(operations);
        if !self.is_dated {
            request.since = self.timestamp().await?;
        }
        state.client.identify(&mut request).await?;
        Ok(request)
    }
}

/// Reads and writes of a transaction. It sees one moment of the keyspace, and its own writes. Several reads may be under way at once.
pub struct Txn(Arc<State>);

struct State {
    client: Client,
    keyspace: String,
    at: OnceCell<u64>,
    is_hashed: OnceCell<bool>,
    buffer: Mutex<Buffer>,
}

impl fmt::Debug for Txn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Txn")
            .field("keyspace", &self.0.keyspace)
            .field("at", &self.0.at.get())
            .finish_non_exhaustive()
    }
}

impl Txn {
    /// The moment that it reads. Before the first read this asks a member.
    ///
    /// # Errors
    /// As for [`Txn::get`].
    pub async fn timestamp(&self) -> Result<u64> {
        let now = || async {
            Ok(self
                .0
                .client
                .execute(self.request(Vec::new()))
                .await?
                .timestamp)
        };
        self.0.at.get_or_try_init(now).await.copied()
    }

    /// The value of a key.
    ///
    /// # Errors
    /// The member's refusal, or [`ErrorKind::Unavailable`]. The transaction can go on afterwards.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
        let key = Bytes::copy_from_slice(key.as_ref());
        Ok(self.get_many(&[key]).await?.pop().flatten())
    }

    /// The values of several keys, by one call.
    ///
    /// # Errors
    /// As for [`Txn::get`]; [`ErrorKind::TooLarge`] past 1 MiB from one range.
    pub async fn get_many(&self, keys: &[impl AsRef<[u8]>]) -> Result<Vec<Option<Bytes>>> {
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
            for (place, found) in places.into_iter().zip(self.read(gets).await?) {
                values[place] = self.buffer().got(keys[place].as_ref(), found);
            }
        }
        Ok(values)
    }

    /// One page of the keys from `start` up to `end`, which is not one of them. An empty `end` is none, and so is a `limit` of 0; a page
    /// also ends after about 1 MiB. The transaction depends on the interval as far as it was read, absent keys included.
    ///
    /// A hashed keyspace has no order: `start` is empty or a [`Page::next`], and `end` is empty.
    ///
    /// # Errors
    /// As for [`Txn::get`].
    pub async fn scan(
        &self,
        start: impl AsRef<[u8]>,
        end: impl AsRef<[u8]>,
        limit: u32,
    ) -> Result<Page> {
        let [start, end] = [start.as_ref(), end.as_ref()].map(Bytes::copy_from_slice);
        if !matches!(end[..], [] | [0]) && end <= start {
            return Ok(Page::default());
        }
        let scan = pb::Scan { start, end, limit };
        let found = self.read(vec![Op::Scan(scan.clone())]).await?.remove(0);
        {
            // The kind of the keyspace costs a call, and only says where own writes belong.
            let mut buffer = self.buffer();
            if !buffer.has_writes() {
                return Ok(buffer.scanned(&scan, found, false));
            }
        }
        let is_hashed = self.is_hashed().await?;
        Ok(self.buffer().scanned(&scan, found, is_hashed))
    }

    /// All pages of [`Txn::scan`], in memory.
    ///
    /// # Errors
    /// As for [`Txn::get`].
    pub async fn range(
        &self,
        start: impl AsRef<[u8]>,
        end: impl AsRef<[u8]>,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        let (mut pairs, mut next) = (Vec::new(), Some(Bytes::copy_from_slice(start.as_ref())));
        while let Some(start) = next {
            let page = self.scan(start, end.as_ref(), 0).await?;
            pairs.extend(page.pairs);
            next = page.next;
        }
        Ok(pairs)
    }

    /// Writes a key.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.buffer().write(key.as_ref(), Some(value.as_ref()));
    }

    /// Deletes a key; one that does not exist is fine.
    pub fn delete(&self, key: impl AsRef<[u8]>) {
        self.buffer().write(key.as_ref(), None);
    }

    /// Marks the writes so far.
    #[must_use]
    pub fn savepoint(&self) -> Savepoint {
        self.buffer().savepoint()
    }

    /// Undoes the writes since a savepoint, which stays; later savepoints end. The transaction still depends on all that it read.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] for a savepoint that has ended, or is another transaction's.
    pub fn roll_back_to(&self, savepoint: Savepoint) -> Result<()> {
        let undone = self.buffer().roll_back_to(savepoint);
        undone.map_err(|text| Error::new(ErrorKind::Invalid, text))
    }

    fn buffer(&self) -> MutexGuard<'_, Buffer> {
        self.0.buffer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn request(&self, operations: Vec<Op>) -> pb::ExecuteRequest {
        let operation = |op| pb::Operation { op: Some(op) };
        pb::ExecuteRequest {
            keyspace: self.0.keyspace.clone(),
            operations: operations.into_iter().map(operation).collect(),
            ..pb::ExecuteRequest::default()
        }
    }

    async fn is_hashed(&self) -> Result<bool> {
        let ask = || async {
            let keyspace = self.0.keyspace.clone();
            let listed = self.0.client.list(pb::ListRequest { keyspace }).await?;
            Ok(listed.keyspaces.iter().any(|keyspace| keyspace.hashed))
        };
        self.0.is_hashed.get_or_try_init(ask).await.copied()
    }

    /// Returns one result for each read. Reads that come while the first is under way wait for its timestamp.
    async fn read(&self, reads: Vec<Op>) -> Result<Vec<pb::Found>> {
        let (count, client) = (reads.len(), &self.0.client);
        let (mut request, mut first) = (self.request(reads), None);
        let begin = async {
            let answer = client.execute(request.clone()).await?;
            Result::Ok(first.insert(answer).timestamp)
        };
        request.at = *self.0.at.get_or_try_init(|| begin).await?;
        let answer = match first {
            Some(answer) => answer,
            None => client.execute(request).await?,
        };
        let found = answer
            .results
            .into_iter()
            .filter_map(|result| match result.is {
                Some(pb::result::Is::Found(found)) => Some(found),
                _ => None,
            });
        let found: Vec<_> = found.collect();
        if found.len() != count {
            let text = format!("the member answered {} of {count} reads", found.len());
            return Err(Error::new(ErrorKind::Unsupported, text));
        }
        Ok(found)
    }
}
