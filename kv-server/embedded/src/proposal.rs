//! A command in the log's encoding, with what its admission needs to know.
//!
//! Puts, deletes and their commits are encoded straight from the caller's bytes. The result equals prost's encoding of the same `Command`.

use bytes::Bytes;
use flotilla_keyspace::mvcc::{Demand, FORGETS, KEY_BYTES_MAX, check_delete, check_put};
use flotilla_keyspace::txn::{
    COMMIT, Commit, Life, MAP_ROOT, Put, Span, Transaction, TxnOp, changes_keys, put_span,
    put_varint, put_write, span_len, write_len,
};
use flotilla_proto::command::{Command, command::Op};
use flotilla_proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest};
use prost::Message;
use prost::encoding::{encoded_len_varint, int64, message};

use crate::Result;

/// Field numbers of `Command`, `TxnRequest` and `PutRequest`.
const TXN: u8 = 3;
const COMPARE: u32 = 1;
const SUCCESS: u8 = 2;
const LEASE: u32 = 3;
/// Those of `Commit`.
const REVISION: u8 = 1;
const KEYS: u8 = 3;
const DELETED: u8 = 5;
const WRITES: u8 = 6;
/// Bytes that a command with a put takes on disk beside its encoding.
const OPERATION_BYTES: usize = 64;

/// A `PutRequest` or a `DeleteRangeRequest`.
#[derive(Clone, Copy)]
pub(crate) struct Write<'a> {
    pub(crate) key: &'a [u8],
    /// The value of a put, or the end of a deleted range. Both are field 2.
    pub(crate) operand: &'a [u8],
    /// The lease of a put, 0 for none. A delete has `None`.
    pub(crate) lease: Option<i64>,
}

fn field_bytes(len: usize) -> usize {
    1 + encoded_len_varint(len as u64) + len
}

/// Starts a command that writes keys, with space for so many more bytes. If they fill it, `Bytes` needs no second allocation.
#[inline]
fn start_command(bytes: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(FORGETS.len() + bytes);
    out.extend_from_slice(&FORGETS);
    out
}

/// Starts a length-delimited field.
#[inline]
fn put_header(out: &mut Vec<u8>, field: u8, len: usize) {
    out.push(field << 3 | 2);
    put_varint(out, len as u64);
}

impl<'a> Write<'a> {
    /// A put of a value with a lease, or else the deletion of the key.
    pub(crate) fn new(key: &'a [u8], put: Option<(&'a [u8], i64)>) -> Self {
        let (value, lease) = put.unzip();
        let operand = value.unwrap_or_default();
        Self {
            key,
            operand,
            lease,
        }
    }

    /// The same without a deadline, which etcd's requests cannot have.
    #[inline]
    pub(crate) fn of(key: &'a [u8], put: Put<&'a [u8]>) -> Self {
        let lease = |life| if let Life::Lease(id) = life { id } else { 0 };
        Self::new(key, put.map(|(value, life)| (value, lease(life))))
    }

    pub(crate) fn check(self) -> Result<()> {
        if (1..=KEY_BYTES_MAX).contains(&self.key.len()) {
            return Ok(());
        }
        let key = Bytes::copy_from_slice(self.key);
        Ok(match self.lease {
            Some(_) => check_put(&PutRequest {
                key,
                ..PutRequest::default()
            }),
            None => check_delete(&DeleteRangeRequest {
                key,
                ..DeleteRangeRequest::default()
            }),
        }?)
    }

    fn bytes(self) -> usize {
        let operand = (!self.operand.is_empty()).then(|| field_bytes(self.operand.len()));
        let lease = self.lease.filter(|lease| *lease != 0);
        field_bytes(self.key.len())
            + operand.unwrap_or(0)
            + lease.map_or(0, |lease| int64::encoded_len(LEASE, &lease))
    }

    /// Its field in `Command`. That in `RequestOp` is the next one.
    fn field(self) -> u8 {
        if self.lease.is_some() { 1 } else { 2 }
    }

    fn encode(self, field: u8, out: &mut Vec<u8>) {
        put_header(out, field, self.bytes());
        for (field, bytes) in [(1, self.key), (2, self.operand)] {
            if !bytes.is_empty() {
                put_header(out, field, bytes.len());
                out.extend_from_slice(bytes);
            }
        }
        if let Some(lease) = self.lease.filter(|lease| *lease != 0) {
            int64::encode(LEASE, &lease, out);
        }
    }
}

#[derive(Default)]
pub(crate) struct Proposal {
    /// An encoded `Command`. One that writes keys starts with [`FORGETS`], so that the lone driver need not copy it to add that bit.
    pub(crate) command: Bytes,
    pub(crate) demand: Demand,
    /// It changes no key, so it does not take the write lock.
    pub(crate) passes_lock: bool,
    /// [`Options::batch_bytes_max`](crate::Options::batch_bytes_max) does not apply.
    pub(crate) is_unlimited: bool,
}

/// The size of a transaction's writes.
#[derive(Clone, Copy, Default)]
pub(crate) struct Totals {
    pub(crate) puts: usize,
    pub(crate) deletes: usize,
    /// About the bytes that they add to the disk.
    pub(crate) stored_bytes: usize,
    pub(crate) has_deadlines: bool,
    map_rows: usize,
}

impl Totals {
    /// Validates and counts a write.
    #[inline]
    pub(crate) fn add(&mut self, key: &[u8], put: Put<&[u8]>) -> Result<()> {
        Write::of(key, put).check()?;
        // The history has the key too.
        self.stored_bytes += 2 * key.len() + put.map_or(0, |put| put.0.len()) + OPERATION_BYTES / 2;
        *(if put.is_some() {
            &mut self.puts
        } else {
            &mut self.deletes
        }) += 1;
        self.map_rows += usize::from(key.starts_with(MAP_ROOT.as_bytes()));
        self.has_deadlines |= matches!(put, Some((_, Life::Until(_))));
        Ok(())
    }

    pub(crate) fn add_buffer(&mut self, txn: &Transaction) -> Result<()> {
        let mut result = Ok(());
        txn.for_each_write(|key, put| {
            if result.is_ok() {
                result = self.add(key, put);
            }
        });
        result
    }

    /// The admission of a commit with these writes.
    pub(crate) fn demand(self, commit: &Commit) -> Demand {
        self.demand_of(commit.writes.len(), !commit.deleted.is_empty())
    }

    fn demand_of(self, write_bytes: usize, deletes_many: bool) -> Demand {
        Demand {
            adds: if self.puts > 0 {
                write_bytes + OPERATION_BYTES
            } else {
                0
            },
            deletes: self.deletes + usize::from(deletes_many),
            deletes_many,
            map_rows: self.map_rows,
        }
    }
}

impl Proposal {
    /// For commands other than puts and deletes.
    pub(crate) fn of(op: Op) -> Self {
        Self {
            demand: Demand::of(&op),
            passes_lock: !changes_keys(&op),
            command: Command::from(op).encode_to_vec().into(),
            is_unlimited: false,
        }
    }

    pub(crate) fn of_txn(op: &TxnOp, demand: Demand) -> Self {
        let mut out = match op {
            TxnOp::Commit(_) => start_command(op.encoded_len()),
            _ => Vec::with_capacity(op.encoded_len()),
        };
        op.encode(&mut out);
        Self {
            command: out.into(),
            demand,
            ..Self::default()
        }
    }

    /// A `Commit` in one buffer. `keys` must have these mod revisions, as they had at `revision`. `writes` ascend.
    #[inline]
    pub(crate) fn commit(
        (revision, keys): (i64, &[(&[u8], i64)]),
        ranges: &[&Span],
        writes: &[(&[u8], Put<&[u8]>)],
    ) -> Result<Self> {
        let (mut totals, mut write_bytes, mut deleted) = (Totals::default(), 0, Vec::new());
        for (key, put) in writes {
            totals.add(key, *put)?;
            write_bytes += write_len(key, *put);
        }
        ranges.iter().for_each(|range| range.encode(&mut deleted));
        let key_bytes = keys
            .iter()
            .map(|(key, seen)| span_len(seen.cast_unsigned(), key, &[]))
            .sum();
        let (revision, field) = (revision.cast_unsigned(), |len| {
            if len > 0 { field_bytes(len) } else { 0 }
        });
        let revision_bytes = if revision > 0 {
            1 + encoded_len_varint(revision)
        } else {
            0
        };
        let bytes = revision_bytes + field(key_bytes) + field(deleted.len()) + field(write_bytes);
        let mut out = start_command(COMMIT.len() + encoded_len_varint(bytes as u64) + bytes);
        out.extend_from_slice(&COMMIT);
        put_varint(&mut out, bytes as u64);
        if revision > 0 {
            out.push(REVISION << 3);
            put_varint(&mut out, revision);
        }
        if key_bytes > 0 {
            put_header(&mut out, KEYS, key_bytes);
            keys.iter()
                .for_each(|(key, seen)| put_span(&mut out, seen.cast_unsigned(), key, &[]));
        }
        if !deleted.is_empty() {
            put_header(&mut out, DELETED, deleted.len());
            out.extend_from_slice(&deleted);
        }
        if write_bytes > 0 {
            put_header(&mut out, WRITES, write_bytes);
            writes
                .iter()
                .for_each(|(key, put)| put_write(&mut out, key, *put));
        }
        Ok(Self {
            command: out.into(),
            demand: totals.demand_of(write_bytes, !ranges.is_empty()),
            ..Self::default()
        })
    }

    pub(crate) fn unlimited(self) -> Self {
        Self {
            is_unlimited: true,
            ..self
        }
    }

    pub(crate) fn single(write: Write<'_>) -> Result<Self> {
        let mut proposal = Self::default();
        let mut out = start_command(proposal.count(write)?);
        write.encode(write.field(), &mut out);
        proposal.command = out.into();
        Ok(proposal)
    }

    /// A transaction with the puts first, and then the deletes. No key that it puts may occur twice.
    pub(crate) fn txn(compares: &[Compare], writes: &[Write<'_>]) -> Result<Self> {
        let mut proposal = Self::default();
        let mut bytes = message::encoded_len_repeated(COMPARE, compares);
        for write in writes {
            bytes += field_bytes(proposal.count(*write)?);
        }
        let mut out = start_command(field_bytes(bytes));
        put_header(&mut out, TXN, bytes);
        message::encode_repeated(COMPARE, compares, &mut out);
        for is_put in [true, false] {
            for write in writes.iter().filter(|one| one.lease.is_some() == is_put) {
                put_header(&mut out, SUCCESS, field_bytes(write.bytes()));
                write.encode(write.field() + 1, &mut out);
            }
        }
        proposal.command = out.into();
        Ok(proposal)
    }

    /// Validates and counts a write. Returns the length of its field.
    fn count(&mut self, write: Write<'_>) -> Result<usize> {
        write.check()?;
        let (demand, bytes) = (&mut self.demand, field_bytes(write.bytes()));
        if write.lease.is_some() {
            demand.adds = demand.adds.max(OPERATION_BYTES) + bytes;
        } else {
            demand.deletes += 1;
            demand.deletes_many |= !write.operand.is_empty();
        }
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use flotilla_proto::etcdserverpb::{RequestOp, TxnRequest, request_op::Request};

    use super::*;

    #[test]
    fn commits_of_all_lengths_are_encoded_as_by_prost() {
        for len in (0..200).chain(16_300..16_400) {
            let (long, revision) = (vec![7; 1 + len], (len % 3 * len) as i64);
            let range = Span {
                from: long.clone().into(),
                ..Span::default()
            };
            let keys = &[(&long[..], 300)][..len % 2];
            let ranges = &[&range][..usize::from(len % 5 == 0)];
            let life = [
                Life::Unlimited,
                Life::Lease(-(len as i64)),
                Life::Until(len as u64),
            ][len % 11 % 3];
            let writes = &[(&b"a"[..], Some((&long[..len], life))), (b"b", None)][..len % 7 % 3];
            let mut lists = [Vec::new(), Vec::new(), Vec::new()];
            keys.iter()
                .for_each(|(key, _)| put_span(&mut lists[0], 300, key, &[]));
            ranges.iter().for_each(|range| range.encode(&mut lists[1]));
            writes
                .iter()
                .for_each(|(key, put)| put_write(&mut lists[2], key, *put));
            let ours = Proposal::commit((revision, keys), ranges, writes);
            let [keys, deleted, writes] = lists.map(Bytes::from);
            let commit = Commit {
                revision,
                keys,
                deleted,
                writes,
                ..Commit::default()
            };
            assert_eq!(
                ours.unwrap().command,
                [&FORGETS, &TxnOp::Commit(commit).to_bytes()[..]].concat()
            );
        }
    }

    #[test]
    fn writes_of_all_lengths_are_encoded_as_by_prost() {
        for (len, lease) in (0..140)
            .chain(16_370..16_390)
            .zip([0, 1, i64::MAX, -1].into_iter().cycle())
        {
            let (key, value) = (
                Bytes::from(vec![7; 1 + len % 131]),
                Bytes::from(vec![0; len]),
            );
            let put = PutRequest {
                key: key.clone(),
                value: value.clone(),
                lease,
                ..PutRequest::default()
            };
            let delete = DeleteRangeRequest {
                key: key.clone(),
                range_end: value.clone(),
                prev_kv: false,
            };
            let compare = vec![
                Compare {
                    key: key.clone(),
                    ..Compare::default()
                };
                len % 3
            ];
            let writes = [None, Some(lease)].map(|lease| Write {
                key: &key,
                operand: &value,
                lease,
            });
            let success = [
                Request::RequestPut(put.clone()),
                Request::RequestDeleteRange(delete.clone()),
            ];
            let success = success.map(|one| RequestOp { request: Some(one) }).into();
            for (ours, op) in [
                (Proposal::single(writes[0]), Op::DeleteRange(delete)),
                (Proposal::single(writes[1]), Op::Put(put)),
                (
                    Proposal::txn(&compare, &writes),
                    Op::Txn(TxnRequest {
                        compare,
                        success,
                        failure: Vec::new(),
                    }),
                ),
            ] {
                assert_eq!(
                    ours.unwrap().command,
                    [&FORGETS, &Command::from(op).encode_to_vec()[..]].concat()
                );
            }
        }
    }
}
