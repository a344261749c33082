//! The state of one transaction on a ranged keyspace: its writes, its savepoints, and the digests of its reads. It does no IO.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::traits::{Page, Savepoint};
use crate::v1::{self as pb, operation::Op};

/// As the end of an interval it stands for none. A check needs it, since a check without an end is about one key.
const NO_END: Bytes = Bytes::from_static(&[0]);

/// A new value, or `None` for a delete.
type Write = Option<Bytes>;

#[derive(Default)]
pub(super) struct Buffer {
    writes: BTreeMap<Bytes, Write>,
    /// Digests by start and end. The end of a single key is empty.
    reads: BTreeMap<(Bytes, Bytes), Bytes>,
    /// Oldest first, each with the former entries in `writes` of the keys that were written while it was the newest.
    savepoints: Vec<(Savepoint, BTreeMap<Bytes, Option<Write>>)>,
}

impl Buffer {
    pub(super) fn has_writes(&self) -> bool {
        !self.writes.is_empty()
    }

    /// The transaction's own write of a key, if there is one.
    pub(super) fn written(&self, key: &[u8]) -> Option<Write> {
        self.writes.get(key).cloned()
    }

    pub(super) fn write(&mut self, key: &[u8], value: Option<&[u8]>) {
        let key = Bytes::copy_from_slice(key);
        let value = value.map(Bytes::copy_from_slice);
        let former = self.writes.insert(key.clone(), value);
        if let Some((_, undo)) = self.savepoints.last_mut() {
            undo.entry(key).or_insert(former);
        }
    }

    /// Notes the answer to a get, and returns its value.
    pub(super) fn got(&mut self, key: &[u8], found: pb::Found) -> Option<Bytes> {
        self.depend(key, &[], &found.digest);
        found.pairs.into_iter().next().map(|pair| pair.value)
    }

    /// Copies, since a slice would keep its whole answer in memory.
    fn depend(&mut self, start: &[u8], end: &[u8], digest: &[u8]) {
        let [start, end, digest] = [start, end, digest].map(Bytes::copy_from_slice);
        self.reads.insert((start, end), digest);
    }

    /// Notes the answer to a scan, and lays the transaction's own writes over it.
    pub(super) fn scanned(&mut self, scan: &pb::Scan, found: pb::Found, is_hashed: bool) -> Page {
        let next = Some(found.next).filter(|next| !next.is_empty());
        let end = match &next {
            Some(next) => next.clone(),
            None if scan.end.is_empty() => NO_END,
            None => scan.end.clone(),
        };
        self.depend(&scan.start, &end, &found.digest);
        let pairs = found.pairs.into_iter().map(|pair| (pair.key, pair.value));
        let mut pairs: Vec<_> = pairs
            .filter(|(key, _)| !self.writes.contains_key(key))
            .collect();
        let place = |key: &Bytes| if is_hashed { hashed(key) } else { key.clone() };
        let is_before_end = |place: &Bytes| end == NO_END || *place < end;
        // In a hashed keyspace any key may belong to this page.
        let first = if is_hashed {
            Bytes::new()
        } else {
            scan.start.clone()
        };
        let own = self.writes.range(first..);
        let stored = pairs.len();
        for (key, value) in own.take_while(|(key, _)| is_hashed || is_before_end(key)) {
            let at = place(key);
            if at >= scan.start && is_before_end(&at) {
                pairs.extend(value.clone().map(|value| (key.clone(), value)));
            }
        }
        if pairs.len() > stored {
            pairs.sort_by_cached_key(|(key, _)| place(key));
        }
        let limit = match scan.limit {
            0 => usize::MAX,
            limit => limit as usize,
        };
        let next = pairs.get(limit).map(|(key, _)| place(key)).or(next);
        pairs.truncate(limit);
        Page { pairs, next }
    }

    pub(super) fn savepoint(&mut self) -> Savepoint {
        // One count for all transactions, so that none takes another's savepoint for its own.
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let savepoint = Savepoint(NEXT.fetch_add(1, Ordering::Relaxed));
        self.savepoints.push((savepoint, BTreeMap::new()));
        savepoint
    }

    /// Undoes the writes since a savepoint. Reads stay, since the program may have acted on them.
    pub(super) fn roll_back_to(&mut self, to: Savepoint) -> Result<(), &'static str> {
        let at = self.savepoints.iter().rposition(|(one, _)| *one == to);
        let at = at.ok_or("the savepoint belongs to another transaction, or ended with a rollback to an earlier one")?;
        for (key, former) in self.savepoints.drain(at..).rev().flat_map(|(_, undo)| undo) {
            match former {
                Some(write) => self.writes.insert(key, write),
                None => self.writes.remove(&key),
            };
        }
        self.savepoints.push((to, BTreeMap::new()));
        Ok(())
    }

    /// The operations of the commit: a check for each read, then the writes.
    pub(super) fn into_operations(self) -> Vec<Op> {
        let checks = self.reads.into_iter().map(|((key, end), digest)| {
            let is = Some(pb::check::Is::Digest(digest));
            Op::Check(pb::Check { key, end, is })
        });
        let writes = self.writes.into_iter().map(|(key, value)| match value {
            Some(value) => Op::Put(pb::Put { key, value }),
            None => Op::Delete(pb::Delete { key }),
        });
        checks.chain(writes).collect()
    }
}

/// The place of a key in a hashed keyspace, as members store it: behind the first two bytes of its hash.
fn hashed(key: &[u8]) -> Bytes {
    [&xxh3_64(key).to_be_bytes()[..2], key].concat().into()
}
