//! Ranged keyspaces of an open directory. The calling thread coordinates its transaction, as a server's thread does for a client.

mod layer;
mod txn;

use std::fmt;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use flotilla_keyspace::mvcc::range::wire;
use flotilla_keyspace::ranged::{RangedError, RangedKeyspaces, Transaction};
use flotilla_node::Ranges;
use flotilla_proto::v1::{self as pb, operation::Op};
use multiraft::ranged::{Done, Full, Refusal, RequestId, Timestamp};
use prost::Message;

use crate::shared::Shared;
use crate::traits::Committed;
use crate::wait::block_on;
use crate::{Db, Error, ErrorKind, Result};
pub use flotilla_proto::txn::{Page, Savepoint};
pub use txn::RangedTxn;

/// The limits of a server's clients, who may use the same keyspace.
const REQUEST_BYTES_MAX: usize = 3 << 19;
const KEY_BYTES_MAX: usize = 4 << 10;
const OPERATIONS_MAX: usize = 10_000;
/// Further copies of a commit whose outcome is not known. Each waits for two elections.
const RESENDS_MAX: usize = 2;

/// The way in which a new keyspace spreads its keys over ranges.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Spread {
    /// Evenly over so many ranges. Keys have no order then, and are scanned only as a whole.
    Hashed(u32),
    /// In their order: a further range begins at each of these keys, which ascend.
    Ordered(Vec<Bytes>),
}

/// A keyspace whose keys are spread over several Raft groups. Cheap to clone; it keeps the directory open.
#[derive(Clone)]
pub struct Ranged {
    shared: Arc<Shared>,
    name: String,
    is_hashed: OnceLock<bool>,
}

impl fmt::Debug for Ranged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Ranged({})", self.name)
    }
}

impl Db {
    /// Opens a ranged keyspace, and creates it if there is none of that name; only then does `spread` count. From the first one on,
    /// versions without ranged keyspaces refuse the directory. [`Db::backup`] does not hold its keys.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// let db = flotilla::Db::open(dir.path())?;
    /// let jobs = db.ranged("jobs", flotilla::Spread::Hashed(4))?;
    /// jobs.transact(|txn| {
    ///     if txn.get("done/1")?.is_none() {
    ///         txn.put("todo/1", "sail");
    ///     }
    ///     Ok(())
    /// })?;
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] for a name or a spread that cannot be, and as for [`Db::put`].
    pub fn ranged(&self, name: &str, spread: Spread) -> Result<Ranged> {
        let shared = self.with_ranges()?;
        let ranges = ranges(&shared)?;
        let known = block_on(ranges.list("")).map_err(explain)?;
        let keyspace = match known.into_iter().find(|known| known.name == name) {
            Some(keyspace) => keyspace,
            None => {
                let mut request = pb::CreateRequest {
                    name: name.to_owned(),
                    ..pb::CreateRequest::default()
                };
                match spread {
                    Spread::Hashed(count) => (request.hashed, request.ranges) = (true, count),
                    Spread::Ordered(keys) => request.split_keys = keys,
                }
                block_on(ranges.create(request)).map_err(explain)?
            }
        };
        Ok(Ranged {
            shared,
            name: keyspace.name,
            is_hashed: keyspace.hashed.into(),
        })
    }

    /// The node, once it serves its ranges.
    pub(crate) fn with_ranges(&self) -> Result<Arc<Shared>> {
        let shared = Arc::clone(self.shared());
        // The thread that keeps keyspaces also begins ranges.
        shared.with_node(|node| shared.keyspaces().keep(node))?;
        Ok(shared)
    }
}

pub(crate) fn ranges(shared: &Shared) -> Result<Ranges> {
    shared.with_node(|node| Ok(node.ranges().clone()))
}

impl Ranged {
    async fn execute(
        &self,
        operations: &[pb::Operation],
        at: Timestamp,
        id: Option<RequestId>,
    ) -> Result<(Done, Vec<pb::AffectedRange>)> {
        let operations = operations.iter().cloned().map(wire::operation);
        let operations: std::result::Result<_, _> = operations.collect();
        let transaction = Transaction {
            keyspace: self.name.clone(),
            operations: operations.map_err(|text| Error::new(ErrorKind::Invalid, text))?,
            id,
            at,
            may_use_all: true,
        };
        let ranges = ranges(&self.shared)?;
        match ranges.execute(transaction).await.map_err(explain) {
            // A node that has stopped looks like one without a leader.
            Err(error) if error.kind() == ErrorKind::NoLeader => {
                self.shared.check().and(Err(error))
            }
            answer => answer,
        }
    }

    /// Draws a timestamp.
    async fn now(&self) -> Result<Timestamp> {
        Ok(self.execute(&[], Timestamp::ZERO, None).await?.0.at)
    }

    async fn is_hashed(&self) -> Result<bool> {
        if let Some(known) = self.is_hashed.get() {
            return Ok(*known);
        }
        let ranges = ranges(&self.shared)?;
        let listed = ranges.list(&self.name).await.map_err(explain)?;
        let is_hashed = || listed.iter().any(|keyspace| keyspace.hashed);
        Ok(*self.is_hashed.get_or_init(is_hashed))
    }

    async fn read(&self, reads: Vec<Op>, at: Timestamp) -> Result<Vec<pb::Found>> {
        let (done, _) = self.execute(&within_limits(reads)?, at, None).await?;
        let found = |outcome| match wire::result(outcome).is {
            Some(pb::result::Is::Found(found)) => found,
            _ => unreachable!("a read says what it found"),
        };
        Ok(done.outcomes.into_iter().map(found).collect())
    }

    /// Commits the transaction that began at `since`.
    async fn write(
        &self,
        operations: Vec<Op>,
        id: [u8; 16],
        since: Timestamp,
    ) -> Result<Committed> {
        let operations = within_limits(operations)?;
        let hash = wire::hash(&operations);
        let id = Some(RequestId { id, hash, since });
        let send = || async {
            let (done, affected) = self.execute(&operations, Timestamp::ZERO, id).await?;
            let timestamp = done.at.0;
            let committed = done.is_committed.then_some(Committed {
                timestamp,
                affected,
            });
            committed.ok_or_else(crate::txn::conflict)
        };
        let unknown = match send().await {
            Err(error) if error.kind() == ErrorKind::OutcomeUnknown => error,
            known => return known,
        };
        for _ in 0..RESENDS_MAX {
            match send().await {
                // Other refusals speak of their own copy only.
                Err(error) if error.kind() != ErrorKind::Conflict => {}
                known => return known,
            }
        }
        Err(unknown)
    }
}

fn within_limits(operations: Vec<Op>) -> Result<Vec<pb::Operation>> {
    let key_bytes = |op: &Op| match op {
        Op::Get(pb::Get { key })
        | Op::Put(pb::Put { key, .. })
        | Op::Delete(pb::Delete { key }) => key.len(),
        // The bounds of a scan may be a little longer: behind a key, or with its hash.
        Op::Scan(scan) => scan.start.len().max(scan.end.len()).saturating_sub(2),
        _ => 0,
    };
    let longest = operations.iter().map(key_bytes).max().unwrap_or(0);
    let operation = |op| pb::Operation { op: Some(op) };
    let operations: Vec<_> = operations.into_iter().map(operation).collect();
    let bytes = operations.iter().map(Message::encoded_len).sum();
    for (found, most, what) in [
        (longest, KEY_BYTES_MAX, "bytes in a key"),
        (operations.len(), OPERATIONS_MAX, "reads and writes"),
        (bytes, REQUEST_BYTES_MAX, "bytes"),
    ] {
        if found > most {
            let text =
                format!("the transaction has {found} {what}, and a ranged keyspace allows {most}");
            return Err(Error::new(ErrorKind::TooLarge, text));
        }
    }
    Ok(operations)
}

fn explain(error: RangedError) -> Error {
    let RangedError::Refused(range, refusal) = &error else {
        let kind = match error {
            RangedError::NoKeyspace(_) => ErrorKind::Missing,
            RangedError::NotReady(_) => ErrorKind::Busy,
            _ => ErrorKind::Invalid,
        };
        return Error::caused(kind, error);
    };
    let (kind, text) = match refusal {
        Refusal::Conflict(_) => return crate::txn::conflict(),
        Refusal::Unknown => (
            ErrorKind::OutcomeUnknown,
            "the write may or may not have been applied; read a key to find out",
        ),
        Refusal::Expired | Refusal::History(_) => (
            ErrorKind::Compacted,
            "the transaction is older than the retained history; start a new one",
        ),
        Refusal::Beyond(_) => (
            ErrorKind::TooLarge,
            "the response is too large; read fewer keys at a time",
        ),
        Refusal::Full(Full::Queue) => (
            ErrorKind::Busy,
            "too many writes are pending; nothing was done",
        ),
        Refusal::Full(Full::Disk) => (
            ErrorKind::NoSpace,
            "there is no space left; nothing was done",
        ),
        Refusal::NoLeader => (
            ErrorKind::NoLeader,
            "no leader responded in time; nothing was done",
        ),
        Refusal::Reused | Refusal::Future => return Error::caused(ErrorKind::Invalid, error),
    };
    Error::new(kind, format!("range {range}: {text}"))
}
