//! Operations and what comes of them, as clients and members send them: `ranged.proto`.

use bytes::Bytes;
use multiraft::ranged::{Expected, Found, Keys, Operation, Outcome, Span};
use prost::Message;
use xxhash_rust::xxh3::xxh3_64;

use flotilla_proto::v1 as pb;
use pb::{check::Is, operation::Op, result::Is as Told};

/// The first key that there can be: none is empty. As an end it stands for none, as with etcd's ranges.
const FIRST_KEY: Bytes = Bytes::from_static(&[0]);

/// The interval between the bounds of a request.
pub fn span(start: Bytes, end: Bytes) -> Span {
    let start = match start.is_empty() {
        true => FIRST_KEY,
        false => start,
    };
    let end = match end == FIRST_KEY {
        true => Bytes::new(),
        false => end,
    };
    Span { start, end }
}

/// The end of an interval where an empty one means something else.
fn said(end: Bytes) -> Bytes {
    match end.is_empty() {
        true => FIRST_KEY,
        false => end,
    }
}

/// Tells requests apart, in whatever version they are read.
#[must_use]
pub fn hash(operations: &[pb::Operation]) -> u64 {
    let encoded = operations
        .iter()
        .map(Message::encode_length_delimited_to_vec);
    xxh3_64(&encoded.collect::<Vec<_>>().concat())
}

/// An operation as it is carried out.
///
/// # Errors
/// What is wrong with it.
pub fn operation(sent: pb::Operation) -> Result<Operation, &'static str> {
    let op = sent.op.ok_or("an operation is empty")?;
    let key = |key: Bytes| match key.is_empty() {
        true => Err("a key is empty"),
        false => Ok(key),
    };
    Ok(match op {
        Op::Get(get) => Operation::Get(key(get.key)?),
        Op::Scan(scan) => Operation::Scan {
            span: span(scan.start, scan.end),
            keys_max: match scan.limit {
                0 => usize::MAX,
                limit => limit as usize,
            },
        },
        Op::Digest(digest) => Operation::Digest(span(digest.start, digest.end)),
        Op::Put(put) => Operation::Put(key(put.key)?, put.value),
        Op::Delete(delete) => Operation::Delete(key(delete.key)?),
        Op::DeleteSpan(delete) if delete.end.is_empty() => {
            return Err(
                "an interval to delete has an empty end; use a zero byte for an unbounded interval",
            );
        }
        Op::DeleteSpan(delete) => Operation::DeleteSpan(span(delete.start, delete.end)),
        Op::Check(check) => {
            let is_one = check.end.is_empty();
            let keys = match is_one {
                true => Keys::One(key(check.key)?),
                false => Keys::Span(span(check.key, check.end)),
            };
            let expected = match check.is.ok_or("a check does not specify a condition")? {
                Is::Value(_) if !is_one => {
                    return Err("a value check applies to a single key, not an interval");
                }
                Is::Value(value) => Expected::Value(value),
                Is::Present(present) => Expected::Present(present),
                Is::Digest(digest) => {
                    let digest = <[u8; 16]>::try_from(&digest[..]);
                    let digest = digest
                        .map_err(|_| "a digest must be the 16 bytes from an earlier response")?;
                    Expected::Digest(u128::from_be_bytes(digest))
                }
            };
            Operation::Check(keys, expected)
        }
    })
}

/// An operation as it is sent.
#[must_use]
pub fn send(operation: &Operation) -> pb::Operation {
    let op = match operation.clone() {
        Operation::Get(key) => Op::Get(pb::Get { key }),
        Operation::Scan { span, keys_max } => Op::Scan(pb::Scan {
            start: span.start,
            end: span.end,
            // More than that are in no answer.
            limit: u32::try_from(keys_max).unwrap_or(0),
        }),
        Operation::Digest(Span { start, end }) => Op::Digest(pb::Digest { start, end }),
        Operation::Put(key, value) => Op::Put(pb::Put { key, value }),
        Operation::Delete(key) => Op::Delete(pb::Delete { key }),
        Operation::DeleteSpan(Span { start, end }) => {
            let end = said(end);
            Op::DeleteSpan(pb::DeleteSpan { start, end })
        }
        Operation::Check(keys, expected) => {
            let (key, end) = match keys {
                Keys::One(key) => (key, Bytes::new()),
                Keys::Span(Span { start, end }) => (start, said(end)),
            };
            let is = Some(match expected {
                Expected::Value(value) => Is::Value(value),
                Expected::Present(present) => Is::Present(present),
                Expected::Digest(digest) => Is::Digest(of_digest(digest)),
            });
            Op::Check(pb::Check { key, end, is })
        }
    };
    pb::Operation { op: Some(op) }
}

fn of_digest(digest: u128) -> Bytes {
    Bytes::copy_from_slice(&digest.to_be_bytes())
}

fn key_value((key, value): (&[u8], &[u8])) -> pb::KeyValue {
    let (key, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
    pb::KeyValue { key, value }
}

/// What came of an operation, as it is sent.
#[must_use]
pub fn result(outcome: Outcome) -> pb::Result {
    let is = match outcome {
        Outcome::Found(found) => Some(Told::Found(pb::Found {
            pairs: found.pairs.iter().map(key_value).collect(),
            digest: of_digest(found.digest),
            next: found.next,
        })),
        Outcome::Deleted(count) => Some(Told::Deleted(count)),
        Outcome::Holds(holds) => Some(Told::Holds(holds)),
        Outcome::Written => None,
    };
    pb::Result { is }
}

/// The same as it is used. None for one that no version sends.
#[must_use]
pub fn outcome(sent: pb::Result) -> Option<Outcome> {
    Some(match sent.is {
        Some(Told::Found(found)) => {
            let pairs = found.pairs.into_iter();
            Outcome::Found(Found {
                pairs: pairs.map(|pair| (pair.key, pair.value)).collect(),
                digest: u128::from_be_bytes(found.digest[..].try_into().ok()?),
                next: found.next,
            })
        }
        Some(Told::Deleted(count)) => Outcome::Deleted(count),
        Some(Told::Holds(holds)) => Outcome::Holds(holds),
        None => Outcome::Written,
    })
}
