//! Sends the requests of clients as uploads, in pieces of three keys. The checkers treat them like any other request.

use flotilla_keyspace::ranged::{RangedError, Transaction};
use flotilla_node::ranged::Ranges;
use multiraft::ranged::{Change, Done, Operation, Outcome};
use raft_log::sort::ColdSort;

/// Whether the run of a seed has uploads.
#[must_use]
pub fn has_uploads(seed: u64) -> bool {
    matches!(seed % 7, 2 | 3)
}

/// Whether a request writes single keys only, and has no id.
pub(super) fn suits(transaction: &Transaction) -> bool {
    let mut writes = (transaction.operations.iter())
        .filter(|one| one.writes_from().is_some())
        .peekable();
    transaction.id.is_none() && writes.peek().is_some() && !writes.any(Operation::is_about_many)
}

pub(super) async fn execute(
    ranges: &Ranges,
    transaction: Transaction,
) -> Result<Done, RangedError> {
    let (mut writes, mut reads) = (Vec::new(), Vec::new());
    for operation in transaction.operations.iter().cloned() {
        match operation {
            Operation::Put(key, value) => writes.push(Change {
                key,
                value: Some(value),
            }),
            Operation::Delete(key) => writes.push(Change { key, value: None }),
            read => reads.push(read),
        }
    }
    writes.cold_sort_by_key(|write| write.key.clone());
    let mut done = ranges
        .upload(&transaction.keyspace, &writes, &reads)
        .await?;
    let mut found = done.outcomes.into_iter();
    let all = transaction
        .operations
        .iter()
        .map(|operation| match operation.writes_from() {
            Some(_) => Some(Outcome::Written),
            None => found.next(),
        });
    done.outcomes = all.collect::<Option<_>>().unwrap_or_default();
    Ok(done)
}
