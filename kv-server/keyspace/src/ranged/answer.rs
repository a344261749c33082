//! The answer to a transaction on its way to a socket. Its keys and values are written from where they lie, without a message for each.

use bytes::{Buf, BufMut};
use multiraft::ranged::{Found, Outcome};
use prost::encoding::{
    self, DecodeContext, WireType, encode_key, encode_varint, encoded_len_varint,
};
use prost::{DecodeError, Message};

use super::wire;
use flotilla_proto::v1 as pb;

/// Numbers of fields in `ranged.proto`: of `ExecuteResponse`, of `Result`, three of `Found`, two of `KeyValue`.
const RESULTS: u32 = 4;
const FOUND: u32 = 1;
const PAIRS: u32 = 1;
const DIGEST: u32 = 2;
const NEXT: u32 = 3;
const KEY: u32 = 1;
const VALUE: u32 = 2;

/// It is sent as an `ExecuteResponse`.
#[derive(Clone, Debug, Default)]
pub struct Answer {
    /// All fields but the results.
    pub head: pb::ExecuteResponse,
    /// Of each operation.
    pub outcomes: Vec<Outcome>,
}

impl From<Answer> for pb::ExecuteResponse {
    fn from(Answer { head, outcomes }: Answer) -> Self {
        let results = outcomes.into_iter().map(wire::result).collect();
        Self { results, ..head }
    }
}

impl Message for Answer {
    fn encode_raw(&self, out: &mut impl BufMut) {
        self.head.encode_raw(out);
        for outcome in &self.outcomes {
            let Outcome::Found(found) = outcome else {
                encoding::message::encode(RESULTS, &wire::result(outcome.clone()), out);
                continue;
            };
            let bytes = found_bytes(found);
            begin(RESULTS, field_bytes(bytes), out);
            begin(FOUND, bytes, out);
            for (key, value) in found.pairs.iter() {
                begin(PAIRS, pair_bytes((key, value)), out);
                put(KEY, key, out);
                put(VALUE, value, out);
            }
            put(DIGEST, &found.digest.to_be_bytes(), out);
            put(NEXT, &found.next, out);
        }
    }

    fn encoded_len(&self) -> usize {
        let result_bytes = |outcome: &Outcome| match outcome {
            Outcome::Found(found) => field_bytes(field_bytes(found_bytes(found))),
            other => field_bytes(wire::result(other.clone()).encoded_len()),
        };
        self.head.encoded_len() + self.outcomes.iter().map(result_bytes).sum::<usize>()
    }

    fn merge_field(
        &mut self,
        number: u32,
        kind: WireType,
        from: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        self.head.merge_field(number, kind, from, context)?;
        let results = self.head.results.drain(..);
        self.outcomes.extend(results.filter_map(wire::outcome));
        Ok(())
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}

/// Of a field with a number below 16 and so many bytes in it.
fn field_bytes(bytes: usize) -> usize {
    1 + encoded_len_varint(bytes as u64) + bytes
}

fn begin(number: u32, bytes: usize, out: &mut impl BufMut) {
    encode_key(number, WireType::LengthDelimited, out);
    encode_varint(bytes as u64, out);
}

/// Empty bytes are left out.
fn put(number: u32, bytes: &[u8], out: &mut impl BufMut) {
    if !bytes.is_empty() {
        begin(number, bytes.len(), out);
        out.put_slice(bytes);
    }
}

fn put_bytes(bytes: &[u8]) -> usize {
    usize::from(!bytes.is_empty()) * field_bytes(bytes.len())
}

fn pair_bytes((key, value): (&[u8], &[u8])) -> usize {
    put_bytes(key) + put_bytes(value)
}

fn found_bytes(found: &Found) -> usize {
    let pairs = found.pairs.iter().map(pair_bytes).map(field_bytes);
    pairs.sum::<usize>() + field_bytes(size_of::<u128>()) + put_bytes(&found.next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answer_is_read_as_the_message_of_the_protocol() {
        // Around the lengths at which a length takes another byte.
        let lengths = (0..3).chain(100..130).chain(16_350..16_390);
        let found = |bytes: usize| {
            let pairs = [
                ("a".to_owned(), "v".repeat(bytes)),
                ("k".repeat(bytes), String::new()),
            ];
            Outcome::Found(Found {
                pairs: pairs.into_iter().take(bytes % 3).collect(),
                digest: bytes as u128,
                next: "n".repeat(bytes % 2).into(),
            })
        };
        let others = [Outcome::Written, Outcome::Deleted(0), Outcome::Holds(false)];
        let answer = Answer {
            head: pb::ExecuteResponse {
                timestamp: 7,
                affected: vec![pb::AffectedRange::default()],
                ..pb::ExecuteResponse::default()
            },
            outcomes: lengths.map(found).chain(others).collect(),
        };
        let (sent, expected) = (
            answer.encode_to_vec(),
            pb::ExecuteResponse::from(answer.clone()),
        );
        assert_eq!(pb::ExecuteResponse::decode(&sent[..]).unwrap(), expected);
        assert_eq!(
            [answer.encoded_len(), expected.encoded_len()],
            [sent.len(); 2]
        );
        assert_eq!(Answer::decode(&sent[..]).unwrap().outcomes, answer.outcomes);
    }
}
