//! Reassembles the transactions that a change feed sends in several responses.

use crate::v1::{CommittedTransaction, WatchResponse};

/// The fragments of one transaction so far. Discard them when the stream ends.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct Fragments(Option<CommittedTransaction>);

impl Fragments {
    /// Takes the next response of a stream, and returns it with whole transactions only.
    pub fn join(&mut self, mut response: WatchResponse) -> WatchResponse {
        if let Some(first) = response.transactions.first_mut()
            && let Some(mut whole) = self.0.take()
        {
            whole.changes.append(&mut first.changes);
            *first = whole;
        }
        if std::mem::take(&mut response.fragment) {
            self.0 = response.transactions.pop();
        }
        response
    }
}
