//! The library below a layer that is written for [`Transactions`]. A task waits for its futures, on any runtime or none.

use std::sync::OnceLock;

use flotilla_proto::txn::{Commit, Session};
use flotilla_proto::v1::operation::Op;
use multiraft::ranged::Timestamp;

use super::Ranged;
use super::txn::Local;
use crate::traits::{Committed, RequestId, Transactions, TxnError, TxnErrorKind};
use crate::{Db, Error, ErrorKind};

/// For the ranged keyspaces that there are: [`Db::ranged`] creates one.
impl Transactions for Db {
    type Txn = Session<Local>;

    async fn begin(&self, keyspace: &str, at: Option<u64>) -> Result<Self::Txn, TxnError> {
        let keyspace = Ranged {
            shared: self.with_ranges()?,
            name: keyspace.to_owned(),
            is_hashed: OnceLock::new(),
        };
        Session::begin(keyspace.now().await?.0, at, |at| Local {
            keyspace,
            at: Timestamp(at),
        })
    }
}

impl Commit for Local {
    async fn commit(
        &self,
        operations: Vec<Op>,
        id: RequestId,
        since: u64,
    ) -> Result<Committed, Error> {
        let since = Timestamp(since);
        self.keyspace.write(operations, id.0, since).await
    }
}

impl From<Error> for TxnError {
    fn from(error: Error) -> Self {
        let kind = match error.kind() {
            ErrorKind::Conflict => TxnErrorKind::Conflict,
            ErrorKind::OutcomeUnknown => TxnErrorKind::OutcomeUnknown,
            ErrorKind::Compacted => TxnErrorKind::History,
            ErrorKind::Busy | ErrorKind::NoLeader => TxnErrorKind::Unavailable,
            ErrorKind::NoSpace => TxnErrorKind::NoSpace,
            ErrorKind::Missing => TxnErrorKind::NoKeyspace,
            ErrorKind::TooLarge => TxnErrorKind::TooLarge,
            ErrorKind::Invalid => TxnErrorKind::Invalid,
            _ => TxnErrorKind::Other,
        };
        Self::new(kind, error.to_string())
    }
}
