//! The keys of an etcd keyspace that log entries may change. All other keys have the same values before and after those entries.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use raft_log::Entry;

use super::read::{Fail, lease_keys};
use crate::Error;
use crate::state::log_entry::{Action, Content, Decoded};
use crate::state::store::Store;
use crate::state::tables::deadlines::{self, id_of_deadline};
use flotilla_proto::command::command::Op;
use flotilla_proto::command::command::TxnOp;
use flotilla_proto::etcdserverpb::{TxnRequest, request_op::Request};

/// With more intervals, neighbours are joined in pairs.
const INTERVALS_MAX: usize = if cfg!(test) { 8 } else { 1 << 16 };

/// Disjoint intervals: the exclusive end by the first key. None is the end of all keys.
#[derive(Debug, Default)]
pub struct Footprint(BTreeMap<Vec<u8>, Option<Vec<u8>>>);

impl Footprint {
    /// Adds an entry that the store has not applied.
    ///
    /// # Errors
    /// The entry cannot be decoded, or the keys of a lease that it ends cannot be read.
    pub fn add(&mut self, entry: &Entry, store: &Store) -> Result<(), Error> {
        let decoded = Decoded::of(entry).map_err(|error| Error::Internal(error.to_string()))?;
        let Content::Command(command) = decoded.content else {
            return Ok(());
        };
        if let Action::Txn(TxnOp::Expire(expire), _) = command.action {
            return Ok(self.add_due(expire.now_ms, store)?);
        }
        (command.action.into_parts()).try_for_each(|op| self.add_op(op, store))
    }

    fn add_op(&mut self, op: Op, store: &Store) -> Result<(), Error> {
        match op {
            Op::Put(put) => self.add_range(&put.key, &[]),
            Op::DeleteRange(delete) => self.add_range(&delete.key, &delete.range_end),
            Op::Txn(txn) => self.add_txn(&txn),
            Op::LeaseRevoke(revoke) => self.add_lease(revoke.id, store)?,
            Op::LeaseExpire(expire) => {
                (expire.items.iter()).try_for_each(|item| self.add_lease(item.id, store))?;
            }
            Op::Consul(_) => self.add_range(&[], &[0]),
            Op::Compact(_)
            | Op::LeaseGrant(_)
            | Op::LeaseCheckpoint(_)
            | Op::PublishMember(_)
            | Op::UpdateMember(_)
            | Op::RegisterKeyspace(_)
            | Op::SetAlarm(_)
            | Op::CheckState(_)
            | Op::Auth(_) => {}
        }
        Ok(())
    }

    /// Whether a key from `from` up to, but not including, `to` may change.
    #[must_use]
    pub fn overlaps(&self, from: &[u8], to: Option<&[u8]>) -> bool {
        self.last_overlapping(from, to).is_some()
    }

    fn last_overlapping(&self, from: &[u8], to: Option<&[u8]>) -> Option<&Vec<u8>> {
        let before = (Unbounded, to.map_or(Unbounded, Excluded));
        let (start, end) = self.0.range::<[u8], _>(before).next_back()?;
        end.as_deref().is_none_or(|end| from < end).then_some(start)
    }

    /// A key that an earlier entry attaches to the lease was added with that entry.
    fn add_lease(&mut self, id: i64, store: &Store) -> Result<(), Fail> {
        let opened = store.open()?;
        for key in lease_keys(&opened.snapshot, opened.keys, id, b"") {
            self.add_range(&key?, &[]);
        }
        Ok(())
    }

    /// The same holds for a key that an earlier entry gives a deadline.
    fn add_due(&mut self, now_ms: u64, store: &Store) -> Result<(), Fail> {
        let (opened, first) = (store.open()?, (id_of_deadline(0), bytes::Bytes::new()));
        for row in deadlines::from(&opened.snapshot, opened.keys, &first) {
            match row? {
                (id, key) if id <= id_of_deadline(now_ms) => self.add_range(&key, &[]),
                _ => break,
            }
        }
        Ok(())
    }

    fn add_txn(&mut self, txn: &TxnRequest) {
        for op in txn.success.iter().chain(&txn.failure) {
            match &op.request {
                Some(Request::RequestPut(put)) => self.add_range(&put.key, &[]),
                Some(Request::RequestDeleteRange(it)) => self.add_range(&it.key, &it.range_end),
                Some(Request::RequestTxn(inner)) => self.add_txn(inner),
                Some(Request::RequestRange(_)) | None => {}
            }
        }
    }

    /// Takes a range as etcd writes it.
    fn add_range(&mut self, key: &[u8], range_end: &[u8]) {
        let mut from = key.to_vec();
        let mut to = match range_end {
            [] => Some([key, &[0]].concat()),
            [0] => None,
            end if end <= key => return,
            end => Some(end.to_vec()),
        };
        while let Some(start) = self.last_overlapping(&from, to.as_deref()).cloned() {
            let end = self.0.remove(&start).flatten();
            (from, to) = (from.min(start), to.zip(end).map(|(to, end)| to.max(end)));
        }
        self.0.insert(from, to);
        if self.0.len() > INTERVALS_MAX {
            let mut all = std::mem::take(&mut self.0).into_iter();
            while let Some((start, end)) = all.next() {
                self.0.insert(start, all.next().map_or(end, |next| next.1));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn few_intervals_are_exact_and_many_never_miss_a_key() {
        for seed in 0..20 {
            let mut rng = StdRng::seed_from_u64(seed);
            let (mut footprint, mut changed) = (Footprint::default(), [false; 256]);
            for count in 1..=3 * INTERVALS_MAX {
                let (key, length) = (rng.random_range(1..240_u8), rng.random_range(0..12_u8));
                let (end, last) = match length {
                    0 => (vec![], key),
                    1 if key > 150 => (vec![0], 255),
                    _ => (vec![key + length], key + length - 1),
                };
                footprint.add_range(&[key], &end);
                changed[usize::from(key)..=usize::from(last)].fill(true);
                assert!(footprint.0.len() <= INTERVALS_MAX);
                for (key, is_changed) in (0..=255).zip(changed) {
                    let found = footprint.overlaps(&[key], Some(&[key, 0]));
                    let may_be_wider = found && count > INTERVALS_MAX;
                    assert!(found == is_changed || may_be_wider, "seed {seed}: {key}");
                }
            }
        }
    }
}
