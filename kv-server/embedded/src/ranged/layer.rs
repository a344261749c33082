//! Connects a [`Db`] to [`RangedTransactions`], and converts between the library's errors and [`TxnError`]. The futures run on any
//! runtime, or without one.

use std::sync::Arc;

use flotilla_keyspace::ranged::{RangedBackend, RangedError, RangedSource, RangedTransactions};
use flotilla_node::Ranges;
use flotilla_proto::txn::Session;
use multiraft::ranged::Refusal;

use crate::shared::Shared;
use crate::traits::{Transactions, TxnError, TxnErrorKind};
use crate::{Db, Error, ErrorKind};

/// For the ranged keyspaces that there are: [`Db::ranged`] creates one.
impl Transactions for Db {
    type Txn = Session<RangedBackend<Local>>;

    async fn begin(&self, keyspace: &str, at: Option<u64>) -> Result<Self::Txn, TxnError> {
        let transactions = RangedTransactions::new(Local(self.with_ranges()?));
        transactions.begin(keyspace, at).await
    }
}

/// The ranged keyspaces of an open directory. Requests fail once the database is closed or has failed.
#[derive(Clone)]
pub struct Local(pub(super) Arc<Shared>);

impl RangedSource for Local {
    type Keyspaces = Ranges;
    type Error = Error;

    fn ranged_keyspaces(&self) -> Result<Ranges, Error> {
        super::ranges(&self.0)
    }

    fn convert_error(&self, error: TxnError, cause: Option<RangedError>) -> Error {
        let error = convert(&error, cause);
        match error.kind() {
            // A node that has stopped looks like one without a leader.
            ErrorKind::NoLeader => self.0.check().err().unwrap_or(error),
            _ => error,
        }
    }
}

pub(crate) fn explain(error: RangedError) -> Error {
    convert(&TxnError::from(&error), Some(error))
}

fn convert(error: &TxnError, cause: Option<RangedError>) -> Error {
    let refusal = match &cause {
        Some(RangedError::Refused(_, refusal)) => Some(refusal),
        _ => None,
    };
    let kind = match error.kind() {
        TxnErrorKind::Conflict => ErrorKind::Conflict,
        TxnErrorKind::OutcomeUnknown => ErrorKind::OutcomeUnknown,
        TxnErrorKind::History => ErrorKind::Compacted,
        TxnErrorKind::Unavailable if refusal == Some(&Refusal::NoLeader) => ErrorKind::NoLeader,
        TxnErrorKind::Unavailable => ErrorKind::Busy,
        TxnErrorKind::NoSpace => ErrorKind::NoSpace,
        TxnErrorKind::NoKeyspace => ErrorKind::Missing,
        TxnErrorKind::TooLarge => ErrorKind::TooLarge,
        _ if matches!(cause, Some(RangedError::Damaged(_))) => ErrorKind::Damaged,
        _ => ErrorKind::Invalid,
    };
    // `Error::caused` shows the text of the cause. For most refusals, `error` has a clearer one.
    let shows_cause = refusal.is_none() || kind == ErrorKind::Invalid;
    match cause {
        Some(cause) if shows_cause => Error::caused(kind, cause),
        _ => Error::new(kind, error.to_string()),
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
            ErrorKind::Invalid | ErrorKind::ReadOnly => TxnErrorKind::Invalid,
            _ => TxnErrorKind::Other,
        };
        Self::new(kind, error.to_string())
    }
}
