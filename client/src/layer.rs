//! The client below a layer that is written for [`Transactions`].

use bytes::Bytes;
use flotilla_proto::txn::{Commit, Session};

use crate::pb::{self, operation::Op};
use crate::traits::{Committed, RequestId, Timestamp, Transactions, TxnError, TxnErrorKind};
use crate::txn::{Remote, committed};
use crate::{Client, Error, ErrorKind};

impl Transactions for Client {
    type Txn = Session<Remote>;

    async fn begin(&self, keyspace: &str, at: Option<Timestamp>) -> Result<Self::Txn, TxnError> {
        let now = Remote::new(self, keyspace, 0).timestamp().await?;
        Session::begin(now, at, |at| Remote::new(self, keyspace, at))
    }
}

impl Commit for Remote {
    async fn commit(
        &self,
        operations: Vec<Op>,
        id: RequestId,
        since: Timestamp,
    ) -> Result<Committed, Error> {
        let request = pb::ExecuteRequest {
            request_id: Bytes::copy_from_slice(&id.0),
            since,
            ..self.request(operations)
        };
        let answer = committed(self.client.execute(request).await?)?;
        Ok(Committed {
            timestamp: answer.timestamp,
            affected: answer.affected,
        })
    }
}

impl From<Error> for TxnError {
    fn from(error: Error) -> Self {
        let kind = match error.kind() {
            ErrorKind::Conflict => TxnErrorKind::Conflict,
            ErrorKind::OutcomeUnknown | ErrorKind::Expired => TxnErrorKind::OutcomeUnknown,
            ErrorKind::History => TxnErrorKind::History,
            ErrorKind::Unavailable | ErrorKind::NotReady => TxnErrorKind::Unavailable,
            ErrorKind::NoSpace => TxnErrorKind::NoSpace,
            ErrorKind::NoKeyspace => TxnErrorKind::NoKeyspace,
            ErrorKind::Denied => TxnErrorKind::Denied,
            ErrorKind::TooLarge => TxnErrorKind::TooLarge,
            ErrorKind::Invalid => TxnErrorKind::Invalid,
            ErrorKind::Exists | ErrorKind::Unsupported | ErrorKind::Other => TxnErrorKind::Other,
        };
        Self::new(kind, error.to_string())
    }
}
