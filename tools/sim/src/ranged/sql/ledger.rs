//! The record of all transactions of a run, and of what their clients were told. It survives crashes.

use std::collections::{BTreeMap, BTreeSet};

/// A transaction's outcome, as far as its client knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Outcome {
    /// The client has not asked for the commit, or the commit has failed.
    #[default]
    Aborted,
    /// The commit is in flight, got 40003, or lost its client.
    Unknown,
    Committed,
}

/// One operation on a list, by the list's key.
#[derive(Clone, Debug, Hash)]
pub(super) enum Operation {
    Append(i64, i64),
    Read(i64, Vec<i64>),
}

#[derive(Debug, Default, Hash)]
pub(super) struct Transaction {
    pub(super) outcome: Outcome,
    /// Its start and its end, in the order of all starts and ends.
    pub(super) began: u64,
    pub(super) ended: Option<u64>,
    /// It writes a row with its own number, which shows at the end whether it took effect.
    pub(super) has_receipt: bool,
    /// The counter that it increments.
    pub(super) counter: Option<i64>,
    pub(super) operations: Vec<Operation>,
}

#[derive(Default, Hash)]
pub(super) struct Ledger {
    /// The position of a transaction is its number.
    pub(super) transactions: Vec<Transaction>,
    events: u64,
    /// The values that only one transaction may get, by their keys, with the number of that transaction.
    claims: BTreeMap<(i64, i64), usize>,
}

impl Ledger {
    /// Returns the number of a new transaction.
    pub(super) fn begin(&mut self) -> usize {
        self.events += 1;
        self.transactions.push(Transaction {
            began: self.events,
            ..Transaction::default()
        });
        self.transactions.len() - 1
    }

    pub(super) fn end(&mut self, number: usize, outcome: Outcome) {
        self.events += 1;
        let transaction = &mut self.transactions[number];
        (transaction.outcome, transaction.ended) = (outcome, Some(self.events));
    }

    /// Records that a transaction got a value, and panics with `violation` if another one did.
    pub(super) fn claim(&mut self, number: usize, (key, value): (i64, i64), violation: &str) {
        if let Some(other) = self.claims.insert((key, value), number) {
            panic!("{violation}: the transactions {other} and {number} both got {value} of {key}");
        }
    }

    /// The greatest value that was claimed for a key, or 0.
    pub(super) fn greatest(&self, key: i64) -> i64 {
        let mut claims = self.claims.range((key, 0)..=(key, i64::MAX));
        claims.next_back().map_or(0, |((_, value), _)| *value)
    }

    /// Checks the receipts that exist at the end against the outcomes.
    pub(super) fn check_receipts(&self, receipts: impl Iterator<Item = i64>) {
        let mut found = BTreeSet::new();
        for number in receipts {
            assert!(found.insert(number), "transaction {number} has two effects");
        }
        for (transaction, number) in self.transactions.iter().zip(0..) {
            match (transaction.outcome, found.contains(&number)) {
                (Outcome::Aborted, true) => panic!("aborted transaction {number} took effect"),
                (Outcome::Committed, false) if transaction.has_receipt => {
                    panic!("committed transaction {number} is lost")
                }
                _ => {}
            }
        }
    }
}
