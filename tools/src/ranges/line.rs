//! Operations as one types them, and answers as one reads them.

use std::fmt::Write as _;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use kv_server::pb_ranged as pb;
use pb::check::Is;
use pb::operation::Op;
use pb::result::Is as Told;
use serde_json::{Value, json};

use crate::text::escaped;

pub(super) const HELP: &str = "\
Operations:
  get KEY                 read a key
  scan [START [END]]      read the keys from START up to, but not including, END
  put KEY VALUE           write a key; everything after the key is the value
  delete KEY              delete a key
  delete-span START END   delete the keys from START up to, but not including, END
  check KEY = VALUE       write nothing unless the key has the value
  check KEY present       write nothing unless the key exists
  check KEY absent        write nothing if the key exists

All reads and checks see the state before the writes.
A key cannot contain spaces or tabs: quotes inside an operation are ordinary characters.
The output escapes backslashes, control characters and invalid UTF-8; --json adds base64.
These keys are not visible through etcd's API, so etcdctl does not show them.

  flotilla txn -k bank 'check a = 5' 'put a 4' 'put b 6' 'get c'";

fn is_blank(character: char) -> bool {
    character.is_ascii_whitespace()
}

/// The first word, and everything after the blank that ends it.
fn first_word(text: &str) -> (&str, &str) {
    let text = text.trim_start_matches(is_blank);
    text.split_once(is_blank).unwrap_or((text, ""))
}

/// Reads an operation.
pub(super) fn operation(text: &str) -> Result<pb::Operation, String> {
    let wrong = || format!("{text:?} is not a valid operation; see `flotilla txn --help`");
    let (name, rest) = first_word(text);
    let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    let words: Vec<&str> = rest.split_ascii_whitespace().collect();
    let op = match (name, &words[..]) {
        ("get", [key]) => Op::Get(pb::Get { key: bytes(key) }),
        ("scan", [] | [_] | [_, _]) => {
            let word = |at: usize| words.get(at).map_or_else(Bytes::new, |word| bytes(word));
            let (start, end) = (word(0), word(1));
            let limit = 0;
            Op::Scan(pb::Scan { start, end, limit })
        }
        ("put", [_, ..]) => {
            // A value may have blanks, and may be empty.
            let (key, value) = first_word(rest);
            let (key, value) = (bytes(key), bytes(value));
            Op::Put(pb::Put { key, value })
        }
        ("delete", [key]) => Op::Delete(pb::Delete { key: bytes(key) }),
        ("delete-span", [start, end]) => {
            let (start, end) = (bytes(start), bytes(end));
            Op::DeleteSpan(pb::DeleteSpan { start, end })
        }
        ("check", [key, is, ..]) => {
            let is = match *is {
                "present" if words.len() == 2 => Is::Present(true),
                "absent" if words.len() == 2 => Is::Present(false),
                "=" => {
                    let (_, after_key) = first_word(rest);
                    Is::Value(bytes(first_word(after_key).1))
                }
                _ => return Err(wrong()),
            };
            let (key, end, is) = (bytes(key), Bytes::new(), Some(is));
            Op::Check(pb::Check { key, end, is })
        }
        _ => return Err(wrong()),
    };
    Ok(pb::Operation { op: Some(op) })
}

/// The text fields of the JSON output. They are ambiguous, so each has a field in base64 beside it.
fn plain(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.chars().any(char::is_control) => text.to_owned(),
        _ => bytes.escape_ascii().to_string(),
    }
}

pub(super) fn answer(request: &pb::ExecuteRequest, answer: &pb::ExecuteResponse) -> String {
    let mut text = String::new();
    for (operation, result) in request.operations.iter().zip(&answer.results) {
        match &result.is {
            Some(Told::Found(found)) => {
                for pair in &found.pairs {
                    let (key, value) = (escaped(&pair.key), escaped(&pair.value));
                    writeln!(text, "{key} = {value}").expect("a string takes all");
                }
                if found.pairs.is_empty()
                    && let Some(Op::Get(get)) = &operation.op
                {
                    writeln!(text, "{} is absent", escaped(&get.key)).expect("a string takes all");
                }
                if !found.next.is_empty() {
                    let next = escaped(&found.next);
                    writeln!(text, "more from {next} on").expect("a string takes all");
                }
            }
            Some(Told::Deleted(count)) => {
                writeln!(text, "{count} deleted").expect("a string takes all");
            }
            Some(Told::Holds(false)) => {
                if let Some(Op::Check(check)) = &operation.op {
                    let key = escaped(&check.key);
                    writeln!(text, "the check of {key} does not hold").expect("a string takes all");
                }
            }
            Some(Told::Holds(true)) | None => {}
        }
    }
    let status = match answer.status() {
        pb::execute_response::Status::Committed => "committed",
        pb::execute_response::Status::CheckFailed => "nothing is written",
    };
    let ranges = answer.affected.iter().map(|range| range.range.to_string());
    let ranges: Vec<_> = ranges.collect();
    let at = answer.timestamp;
    writeln!(text, "{status} at {at}, ranges: {}", ranges.join(" ")).expect("a string takes all");
    text
}

pub(super) fn answer_as_json(answer: &pb::ExecuteResponse) -> String {
    let result = |result: &pb::Result| match &result.is {
        Some(Told::Found(found)) => {
            let pair = |pair: &pb::KeyValue| json!([plain(&pair.key), plain(&pair.value)]);
            let pairs: Vec<Value> = found.pairs.iter().map(pair).collect();
            let entry = |pair: &pb::KeyValue| {
                let (key, value) = (STANDARD.encode(&pair.key), STANDARD.encode(&pair.value));
                json!({"key_base64": key, "value_base64": value})
            };
            json!({
                "pairs": pairs,
                "entries": found.pairs.iter().map(entry).collect::<Vec<_>>(),
                "next": plain(&found.next),
                "next_base64": STANDARD.encode(&found.next),
            })
        }
        Some(Told::Deleted(count)) => json!({"deleted": count}),
        Some(Told::Holds(holds)) => json!({"holds": holds}),
        None => json!({}),
    };
    let range = |range: &pb::AffectedRange| {
        json!({
            "range": range.range,
            "start": plain(&range.start),
            "end": plain(&range.end),
            "start_base64": STANDARD.encode(&range.start),
            "end_base64": STANDARD.encode(&range.end),
            "epoch": range.epoch,
            "leader": format!("{:x}", range.leader),
            "reads": range.reads,
            "writes": range.writes,
        })
    };
    let whole = json!({
        "committed": answer.status() == pb::execute_response::Status::Committed,
        // As text: few programs read numbers of this size.
        "timestamp": answer.timestamp.to_string(),
        "replayed": answer.replayed,
        "results": answer.results.iter().map(result).collect::<Vec<_>>(),
        "affected": answer.affected.iter().map(range).collect::<Vec<_>>(),
    });
    format!("{whole}\n")
}

pub(super) fn keyspaces(answer: &pb::RangesResponse) -> String {
    let mut text = String::new();
    for keyspace in &answer.keyspaces {
        for range in &keyspace.ranges {
            let end = match range.end.is_empty() {
                true => "the end".to_owned(),
                false => escaped(&range.end),
            };
            let start = match range.start.is_empty() {
                true => "the beginning".to_owned(),
                false => escaped(&range.start),
            };
            let leader = match range.leader {
                0 => "no leader".to_owned(),
                leader => format!("led by {leader:x}"),
            };
            let (name, number) = (&keyspace.name, range.number);
            let replicas = ids(&range.replicas).join(" ");
            let moving = match (range.moving_from, range.moving_to) {
                (0, 0) => String::new(),
                (0, to) => format!(", being copied to {to:x}"),
                (from, 0) => format!(", leaving {from:x}"),
                (from, to) => format!(", moving from {from:x} to {to:x}"),
            };
            writeln!(
                text,
                "{name}: range {number} from {start} to {end}, {leader}, on {replicas}{moving}"
            )
            .expect("a string takes all");
        }
    }
    for member in &answer.drained {
        writeln!(text, "member {member:x} is drained").expect("a string takes all");
    }
    text
}

fn ids(members: &[u64]) -> Vec<String> {
    members.iter().map(|id| format!("{id:x}")).collect()
}

/// A line for each keyspace. Each has the drained members, so that all lines have one shape.
pub(super) fn keyspaces_as_json(answer: &pb::RangesResponse) -> String {
    let range = |range: &pb::Range| {
        let member = |id: u64| (id != 0).then(|| format!("{id:x}"));
        json!({
            "range": range.number,
            "start": plain(&range.start),
            "end": plain(&range.end),
            "start_base64": STANDARD.encode(&range.start),
            "end_base64": STANDARD.encode(&range.end),
            "epoch": range.epoch,
            "leader": format!("{:x}", range.leader),
            "replicas": ids(&range.replicas),
            "moving_from": member(range.moving_from),
            "moving_to": member(range.moving_to),
        })
    };
    let mut text = String::new();
    for keyspace in &answer.keyspaces {
        let line = json!({
            "name": keyspace.name,
            "hashed": keyspace.hashed,
            "history_seconds": keyspace.history_seconds,
            "replicas": keyspace.replicas,
            "drained": ids(&answer.drained),
            "ranges": keyspace.ranges.iter().map(range).collect::<Vec<_>>(),
        });
        writeln!(text, "{line}").expect("a string takes all");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_are_read_as_they_are_typed() {
        let op = |text: &str| operation(text).unwrap().op.unwrap();
        let put = |key: &'static str, value: &'static str| {
            let (key, value) = (key.into(), value.into());
            Op::Put(pb::Put { key, value })
        };
        assert_eq!(op("put a  two words "), put("a", " two words "));
        assert_eq!(op("put a"), put("a", ""));
        assert_eq!(op("put a\t5"), put("a", "5"));
        assert_eq!(op("put\t a 5"), put("a", "5"));
        assert_eq!(op("put a\u{a0}b 5"), put("a\u{a0}b", "5"));
        let check = |is| {
            let (key, end, is) = ("a".into(), Bytes::new(), Some(is));
            Op::Check(pb::Check { key, end, is })
        };
        assert_eq!(op("check a = 5"), check(Is::Value("5".into())));
        assert_eq!(op("check a\t=\t5 = 6"), check(Is::Value("5 = 6".into())));
        assert_eq!(op("check a = b = c"), check(Is::Value("b = c".into())));
        assert_eq!(op("check a ="), check(Is::Value(Bytes::new())));
        assert_eq!(op("check a absent"), check(Is::Present(false)));
        assert!(matches!(op("scan"), Op::Scan(_)));
        for wrong in [
            "",
            "get",
            "get a b",
            "putt a b",
            "check a",
            "check a is 5",
            "delete-span a",
        ] {
            assert!(operation(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn list_shows_replicas_moves_and_drained_members() {
        let range = |(moving_from, moving_to)| pb::Range {
            number: 7,
            leader: 10,
            replicas: vec![10, 11],
            moving_from,
            moving_to,
            ..pb::Range::default()
        };
        let answer = pb::RangesResponse {
            keyspaces: vec![pb::RangedKeyspace {
                name: "k".to_owned(),
                ranges: [(0, 0), (11, 12), (0, 12), (11, 0)].map(range).into(),
                ..pb::RangedKeyspace::default()
            }],
            drained: vec![11],
        };
        let same = "k: range 7 from the beginning to the end, led by a, on a b";
        let text = format!(
            "{same}\n{same}, moving from b to c\n{same}, being copied to c\n{same}, leaving b\nmember b is drained\n"
        );
        assert_eq!(keyspaces(&answer), text);
        let line: Value = serde_json::from_str(&keyspaces_as_json(&answer)).unwrap();
        assert_eq!(line["drained"], json!(["b"]));
        let moving = |at: usize| &line["ranges"][at]["moving_to"];
        assert_eq!([moving(0), moving(1)], [&Value::Null, &json!("c")]);
    }

    #[test]
    fn answer_says_what_was_found_and_where() {
        let request = pb::ExecuteRequest {
            operations: vec![operation("get a").unwrap(), operation("get b").unwrap()],
            ..pb::ExecuteRequest::default()
        };
        let found = |pairs| {
            let found = pb::Found {
                pairs,
                ..pb::Found::default()
            };
            let is = Some(Told::Found(found));
            pb::Result { is }
        };
        let (key, value) = ("a".into(), Bytes::from_static(b"\x1b[2J"));
        let told = pb::ExecuteResponse {
            timestamp: 9,
            results: vec![found(vec![pb::KeyValue { key, value }]), found(Vec::new())],
            affected: vec![pb::AffectedRange {
                range: 7,
                ..pb::AffectedRange::default()
            }],
            ..pb::ExecuteResponse::default()
        };
        let text = "a = \\x1b[2J\nb is absent\ncommitted at 9, ranges: 7\n";
        assert_eq!(answer(&request, &told), text);
    }
}
