//! Transactions that read before they write. The first read fixes their moment, so beginning one costs no call.

use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use flotilla_proto::txn::{Backend, Draft, Page, Savepoint};
use tokio::sync::OnceCell;

use crate::pb::{self, execute_response::Status, operation::Op};
use crate::retry::Backoff;
use crate::turns::{Turn, updated_keys};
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
            let draft = Arc::clone(&transaction.txn.0);
            draft.backend().turn().may_move = true;
            let value = match work(Txn(Arc::clone(&draft))).await {
                Ok(value) => value,
                Err(error) => {
                    draft.backend().end_turn().await;
                    return Err(error);
                }
            };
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
        let txn = Txn(Arc::new(Draft::new(Remote::new(self, keyspace, timestamp))));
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
        if !self.txn.0.has_writes() {
            let timestamp = self.timestamp().await?;
            self.txn.0.backend().end_turn().await;
            return Ok(Committed {
                value: (),
                timestamp,
                affected: Vec::new(),
            });
        }
        let draft = Arc::clone(&self.txn.0);
        let answer = draft
            .backend()
            .send_commit(self.into_request().await?)
            .await?;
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
        let remote = self.txn.0.backend();
        let mut request = remote.request(self.txn.0.take_operations());
        if !self.is_dated {
            request.since = self.timestamp().await?;
        }
        remote.client.identify(&mut request).await?;
        Ok(request)
    }
}

/// Reads and writes of a transaction. It sees one moment of the keyspace, and its own writes. Several reads may be under way at once.
pub struct Txn(Arc<Draft<Remote>>);

impl fmt::Debug for Txn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Txn")
            .field("keyspace", &self.0.backend().keyspace)
            .field("at", &self.0.backend().at.get())
            .finish_non_exhaustive()
    }
}

impl Txn {
    /// The moment that it reads. Before the first read this asks a member. In [`Client::run`], a get of a hot key may move the transaction
    /// to a later moment at which its earlier reads still hold, but not after this call.
    ///
    /// # Errors
    /// As for [`Txn::get`].
    pub async fn timestamp(&self) -> Result<u64> {
        self.0.backend().timestamp().await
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
        self.0.get(keys).await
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
        self.0.scan(pb::Scan { start, end, limit }).await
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
        let [start, end] = [start.as_ref(), end.as_ref()].map(Bytes::copy_from_slice);
        self.0.range(start, end).await
    }

    /// Writes a key.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.0.write(key.as_ref(), Some(value.as_ref()));
    }

    /// Deletes a key; one that does not exist is fine.
    pub fn delete(&self, key: impl AsRef<[u8]>) {
        self.0.write(key.as_ref(), None);
    }

    /// Marks the writes so far.
    #[must_use]
    pub fn savepoint(&self) -> Savepoint {
        self.0.savepoint()
    }

    /// Undoes the writes since a savepoint, which stays; later savepoints end. The transaction still depends on all that it read.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] for a savepoint that has ended, or is another transaction's.
    pub fn roll_back_to(&self, savepoint: Savepoint) -> Result<()> {
        let undone = self.0.roll_back_to(savepoint);
        undone.map_err(|text| Error::new(ErrorKind::Invalid, text))
    }
}

/// Refuses the answer to a commit that wrote nothing.
pub(crate) fn committed(answer: pb::ExecuteResponse) -> Result<pb::ExecuteResponse> {
    // A member that cannot tell any more which digest did not fit answers with a failed check.
    if answer.status != i32::from(Status::Committed) {
        let text = "another transaction changed a key after it was read; retry the transaction";
        return Err(Error::new(ErrorKind::Conflict, text));
    }
    Ok(answer)
}

/// A keyspace of a cluster, at the moment of one transaction.
pub struct Remote {
    pub(crate) client: Client,
    keyspace: String,
    at: OnceCell<u64>,
    is_hashed: OnceCell<bool>,
    turn: Mutex<Turn>,
}

impl Remote {
    /// With a timestamp of 0 the first read fixes the moment.
    pub(crate) fn new(client: &Client, keyspace: &str, timestamp: u64) -> Self {
        Self {
            turn: Mutex::default(),
            client: client.clone(),
            keyspace: keyspace.to_owned(),
            at: OnceCell::new_with((timestamp != 0).then_some(timestamp)),
            is_hashed: OnceCell::new(),
        }
    }

    fn turn(&self) -> MutexGuard<'_, Turn> {
        self.turn.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Releases the locks of a transaction that sends no commit. If that fails, they expire.
    async fn end_turn(&self) {
        let (unlock, locked) = self.turn().unlock();
        self.client
            .hot_keys
            .cool(&self.keyspace, locked.into_iter());
        if unlock.is_some() {
            let mut client = self.client.with_turn(unlock);
            client.options.patience = Duration::ZERO;
            drop(client.execute(self.request(Vec::new())).await);
        }
    }

    async fn send_commit(&self, request: pb::ExecuteRequest) -> Result<pb::ExecuteResponse> {
        let (hot_keys, updated) = (&self.client.hot_keys, updated_keys(&request.operations));
        let (unlock, locked) = self.turn().unlock();
        let only_read = locked.into_iter().filter(|key| !updated.contains(key));
        hot_keys.cool(&self.keyspace, only_read);
        let answer = self.client.with_turn(unlock).execute(request).await;
        let answer = answer.and_then(committed);
        if (answer.as_ref()).is_err_and(|error| error.kind() == ErrorKind::Conflict) {
            hot_keys.heat(&self.keyspace, updated);
        }
        answer
    }

    /// Reads at a new timestamp, after waiting for the locks of the hot keys. None if there are none, or the transaction cannot move there.
    async fn read_in_turn(
        &self,
        request: &pb::ExecuteRequest,
    ) -> Result<Option<pb::ExecuteResponse>> {
        let (lock, checks, started) = {
            let mut turn = self.turn();
            // The result of a read in flight could not be checked.
            if !turn.may_move || (self.at.initialized() && turn.started != turn.returned + 1) {
                return Ok(None);
            }
            let hot = self
                .client
                .hot_keys
                .among(&self.keyspace, &request.operations);
            let Some(lock) = turn.lock(hot, self.client.options.timeout) else {
                return Ok(None);
            };
            (lock, turn.checks.clone(), turn.started)
        };
        let (count, mut request) = (request.operations.len(), request.clone());
        request.operations.extend(checks);
        let answer = self.client.with_turn(Some(lock)).execute(request).await;
        let mut answer = match answer.and_then(committed) {
            Err(error) if matches!(error.kind(), ErrorKind::Conflict | ErrorKind::TooLarge) => {
                return Ok(None);
            }
            answer => answer?,
        };
        answer.results.truncate(count);
        if self.at.initialized() {
            let mut turn = self.turn();
            if !turn.may_move || turn.started != started {
                return Ok(None);
            }
            turn.moved_to = Some(answer.timestamp);
        }
        Ok(Some(answer))
    }

    pub(crate) async fn timestamp(&self) -> Result<u64> {
        self.turn().may_move = false;
        let now = || async {
            let answer = self.client.execute(self.request(Vec::new())).await?;
            Ok(answer.timestamp)
        };
        let first = *self.at.get_or_try_init(now).await?;
        Ok(self.turn().moved_to.unwrap_or(first))
    }

    pub(crate) fn request(&self, operations: Vec<Op>) -> pb::ExecuteRequest {
        let operation = |op| pb::Operation { op: Some(op) };
        pb::ExecuteRequest {
            keyspace: self.keyspace.clone(),
            operations: operations.into_iter().map(operation).collect(),
            ..pb::ExecuteRequest::default()
        }
    }
}

impl Backend for Remote {
    type Error = Error;

    async fn is_hashed(&self) -> Result<bool> {
        let ask = || async {
            let keyspace = self.keyspace.clone();
            let listed = self.client.list(pb::ListRequest { keyspace }).await?;
            Ok(listed.keyspaces.iter().any(|keyspace| keyspace.hashed))
        };
        self.is_hashed.get_or_try_init(ask).await.copied()
    }

    /// Reads that come while the first is under way wait for its timestamp.
    async fn read(&self, reads: Vec<Op>) -> Result<Vec<pb::Found>> {
        let (count, client) = (reads.len(), &self.client);
        let (mut request, mut first) = (self.request(reads), None);
        self.turn().started += 1;
        let begin = async {
            let answer = match self.read_in_turn(&request).await? {
                Some(answer) => answer,
                None => client.execute(request.clone()).await?,
            };
            Result::Ok(first.insert(answer).timestamp)
        };
        let at = *self.at.get_or_try_init(|| begin).await?;
        if first.is_none() {
            first = self.read_in_turn(&request).await?;
        }
        let answer = match first {
            Some(answer) => answer,
            None => {
                request.at = self.turn().moved_to.unwrap_or(at);
                client.execute(request.clone()).await?
            }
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
            let text = format!(
                "the member returned results for {} of {count} reads",
                found.len()
            );
            return Err(Error::new(ErrorKind::Unsupported, text));
        }
        self.turn().record(&request.operations, &found);
        Ok(found)
    }
}
