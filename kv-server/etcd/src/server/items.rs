//! Counts the list items of a long request before it is decoded.
//!
//! An empty item takes two bytes in a request and up to 350 once it is decoded, so the limit on a request's size does not bound its memory.
//! The counters here do not validate a request: where it is malformed they stop, and the decoder reports the error.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use tonic::Status;
use tonic::metadata::MetadataValue;

use super::methods::Call;
use crate::ApiError;

/// The limit on the items of all lists in a request, unless the limit on a transaction's operations raises it.
pub(super) const ITEMS_MIN: usize = 32_768;
/// Nested transactions may hold far more operations than one list does.
const ITEMS_PER_OPERATION: usize = 256;
/// The smallest valid item of a transaction, in protobuf and in JSON. Nested transactions may hold any number of valid items, so for
/// them the size of the request raises the limit.
const TXN_ITEM_BYTES_MIN: usize = 4;
const TXN_ITEM_JSON_BYTES_MIN: usize = 12;
/// prost refuses transactions that are nested deeper than this.
const DEPTH_MAX: usize = 64;
/// The fields `success` and `failure` of a `TxnRequest`.
const BRANCHES: [u32; 2] = [2, 3];
/// The field `request_txn` of a `RequestOp`.
const NESTED_TXN: u32 = 4;

/// The limit on items, for a server with this limit on a transaction's operations.
pub(super) fn limit(txn_ops_max: usize) -> usize {
    txn_ops_max
        .saturating_mul(ITEMS_PER_OPERATION)
        .max(ITEMS_MIN)
}

/// Refuses a protobuf message with too many items. `path` is its gRPC method.
pub(super) fn check_message(path: &str, message: &[u8], items_max: usize) -> Result<(), Status> {
    if message.len() / 2 <= items_max {
        return Ok(());
    }
    // Only transactions have lists below the top level.
    let nested_max = items_max.max(message.len() / TXN_ITEM_BYTES_MIN);
    let is_refused = count_fields(message, 0) > items_max
        || is_txn(path) && count_fields(message, DEPTH_MAX) > nested_max;
    match is_refused {
        true => Err(refusal(path, items_max)),
        false => Ok(()),
    }
}

fn is_txn(path: &str) -> bool {
    Call::of(path) == Some(Call::Txn)
}

/// Counts the fields of a message, and those of the transactions in it down to `depth` levels.
fn count_fields(mut message: &[u8], depth: usize) -> usize {
    let mut count = 0;
    while let Some((number, mut operation)) = next_field(&mut message) {
        count += 1;
        if depth == 0 || !BRANCHES.contains(&number) {
            continue;
        }
        while let Some((number, nested)) = next_field(&mut operation) {
            if number == NESTED_TXN {
                count += count_fields(nested, depth - 1);
            }
        }
    }
    count
}

/// Takes the next field from a message. Returns its number, and its content if it has a length.
fn next_field<'a>(message: &mut &'a [u8]) -> Option<(u32, &'a [u8])> {
    if message.is_empty() {
        return None;
    }
    let (number, wire_type) = decode_key(message).ok()?;
    if !matches!(wire_type, WireType::LengthDelimited) {
        skip_field(wire_type, number, message, DecodeContext::default()).ok()?;
        return Some((number, &[][..]));
    }
    let length = usize::try_from(decode_varint(message).ok()?).ok()?;
    let remaining: &'a [u8] = message;
    let (content, rest) = remaining.split_at_checked(length)?;
    *message = rest;
    Some((number, content))
}

/// Refuses a JSON request with too many items. Objects count too, but an operation consists of two of them.
pub(super) fn check_json(path: &str, json: &[u8], items_max: usize) -> Result<(), Status> {
    if json.len() / 2 <= items_max {
        return Ok(());
    }
    let items_max = match is_txn(path) {
        true => items_max.max(json.len() / TXN_ITEM_JSON_BYTES_MIN),
        false => items_max,
    };
    let (mut items, mut objects) = (0_usize, 0_usize);
    let (mut in_string, mut is_escaped, mut previous) = (false, false, b' ');
    // The brackets that are not closed yet.
    let mut open = Vec::new();
    for &byte in json {
        if in_string {
            in_string = is_escaped || byte != b'"';
            is_escaped = !is_escaped && byte == b'\\';
            continue;
        }
        if byte.is_ascii_whitespace() {
            continue;
        }
        if open.last() == Some(&b'[') && matches!(previous, b'[' | b',') && byte != b']' {
            items += 1;
        }
        previous = byte;
        match byte {
            b'"' => in_string = true,
            b'[' | b'{' => {
                objects += usize::from(byte == b'{');
                open.push(byte);
            }
            b']' | b'}' => {
                open.pop();
            }
            _ => {}
        }
        if items > items_max || objects / 2 > items_max {
            return Err(refusal(path, items_max));
        }
        // The decoder reads only the first value.
        if open.is_empty() {
            break;
        }
    }
    Ok(())
}

fn refusal(path: &str, items_max: usize) -> Status {
    if is_txn(path) {
        return ApiError::TooManyOps.into();
    }
    let text = format!("flotilla: the request has more than {items_max} list items");
    let mut status = Status::invalid_argument(text);
    // Clients of ranged keyspaces act on the reason.
    let reason = MetadataValue::from_static("LIMIT");
    status.metadata_mut().insert("flotilla-reason", reason);
    status
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::pb::etcdserverpb as pb;

    const TXN: &str = "/etcdserverpb.KV/Txn";
    const OTHER: &str = "/etcdserverpb.Cluster/MemberAdd";

    fn txn(success: Vec<pb::RequestOp>) -> pb::TxnRequest {
        pb::TxnRequest {
            success,
            ..Default::default()
        }
    }

    #[test]
    fn message_with_too_many_items_is_refused_at_any_depth() {
        let inner = txn(vec![pb::RequestOp::default(); 9]);
        let request = Some(pb::request_op::Request::RequestTxn(inner));
        let nested = txn(vec![pb::RequestOp { request }; 10]).encode_to_vec();
        assert!(check_message(TXN, &nested, 100).is_ok());
        let refused = check_message(TXN, &nested, 99).unwrap_err();
        assert!(refused.message().contains("too many operations"));

        // A number and a group precede the items.
        let flat = [vec![0x10, 0x01, 0x7b, 0x7c], [0x0a, 0x01, b'u'].repeat(98)].concat();
        assert!(check_message(OTHER, &flat, 100).is_ok());
        let refused = check_message(OTHER, &flat, 99).unwrap_err();
        assert_eq!(refused.metadata().get("flotilla-reason").unwrap(), "LIMIT");
        assert!(check_message(OTHER, &[0xff; 1_000], 99).is_ok());
    }

    #[test]
    fn nested_transaction_of_the_smallest_valid_items_is_accepted_at_any_count() {
        let nest = |inner: pb::TxnRequest| {
            let request = Some(pb::request_op::Request::RequestTxn(inner));
            txn(vec![pb::RequestOp { request }; 10])
        };
        let message = nest(nest(nest(txn(Vec::new())))).encode_to_vec();
        assert!(check_message(TXN, &message, 99).is_ok());
        let json = |item: &str| format!(r#"{{"compare":[{}]}}"#, vec![item; 1_000].join(","));
        assert!(check_json(TXN, json(r#"{"key":"YQ"}"#).as_bytes(), 99).is_ok());
        assert!(check_json(TXN, json("{}").as_bytes(), 99).is_err());
    }

    #[test]
    fn json_with_too_many_items_or_objects_is_refused_but_strings_do_not_count() {
        let list = |item: &str, count: usize| format!("[{}]", vec![item; count].join(" , "));
        let cases = [
            (list("{}", 100), true),
            (list("{}", 101), false),
            (list("0", 101), false),
            (list(r#""\\""#, 101), false),
            (list(&list("0", 9), 10), true),
            (list(&list("0", 10), 10), false),
            (list(r#"{"request_txn":{"compare":[],"a":1}}"#, 100), true),
            (list(r#"{"a":{"b":{}}}"#, 100), false),
            (format!(r#""\"{}""#, list("{}", 500)), true),
        ];
        for (value, is_accepted) in cases {
            let json = format!(r#" {{"field": {value}}}"#);
            let checked = check_json(OTHER, json.as_bytes(), 100);
            assert_eq!(checked.is_ok(), is_accepted, "{json}");
        }
    }
}
