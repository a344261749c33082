//! Reassembles the transactions that a change feed sends in several responses.

use crate::v1::{CommittedTransaction, KeyChange, WatchResponse};

/// The memory that the fragments of one transaction may take.
const BYTES_MAX: usize = 256 << 20;

/// The fragments of one transaction so far. Discard them when the stream ends.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct Fragments(Option<CommittedTransaction>, usize);

impl Fragments {
    /// Like [`Self::join`], within a limit of memory.
    ///
    /// # Errors
    /// The transaction is too large. The text says how to continue.
    pub fn try_join(&mut self, response: WatchResponse) -> Result<WatchResponse, String> {
        if let Some(part) = response.transactions.first().filter(|_| response.fragment) {
            let size =
                |change: &KeyChange| size_of::<KeyChange>() + change.key.len() + change.value.len();
            self.1 = self.0.as_ref().map_or(0, |_| self.1)
                + part.changes.iter().map(size).sum::<usize>();
            if self.1 > BYTES_MAX {
                *self = Self::default();
                let (at, limit) = (part.timestamp, BYTES_MAX >> 20);
                return Err(format!(
                    "the transaction at {at} has more than {limit} MiB of changes; watch a smaller interval, or read the keys again and watch from {}",
                    at.saturating_add(1)
                ));
            }
        }
        Ok(self.join(response))
    }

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_transaction_beyond_the_limit_is_refused() {
        let change = KeyChange {
            value: vec![0; 1 << 20].into(),
            ..KeyChange::default()
        };
        let mut fragments = Fragments::default();
        let mut send = |fragment| {
            let transactions = vec![CommittedTransaction {
                timestamp: 7,
                changes: vec![change.clone(); 100],
            }];
            fragments.try_join(WatchResponse {
                transactions,
                next: 7,
                fragment,
            })
        };
        for fragment in [true, true, false, true, true] {
            assert_eq!(send(fragment).unwrap().transactions.is_empty(), fragment);
        }
        assert!(send(true).unwrap_err().ends_with("watch from 8"));
    }
}
