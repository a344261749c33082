//! Operations as one types them, and answers as one reads them.

use std::fmt::Write as _;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use flotilla_ranges::pb;
use pb::check::Is;
use pb::operation::Op;
use pb::result::Is as Told;
use serde_json::{Value, json};

use super::names::Names;
use super::quoted::{self, QUOTES};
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
Without --quoted, quotes inside an operation are ordinary characters, and a key cannot contain blanks.
With --quoted, each key and value is one word, or is enclosed in single or double quotes.
Double quotes allow the escapes \\\", \\\\, \\n, \\r, \\t and \\xNN.
The output escapes backslashes, control characters and invalid UTF-8; --json adds base64.
These keys are not visible through etcd's API, so etcdctl does not show them.

  flotilla txn -k bank 'check a = 5' 'put a 4' 'put b 6' 'get c'
  flotilla txn -k bank --quoted 'put \"my key\" \"hello world\"'";

const SEE_HELP: &str = "see `flotilla txn --help`";

fn is_blank(character: char) -> bool {
    character.is_ascii_whitespace()
}

/// The first word, and everything after the blank that ends it.
fn first_word(text: &str) -> (&str, &str) {
    let text = text.trim_start_matches(is_blank);
    text.split_once(is_blank).unwrap_or((text, ""))
}

/// Reads an operation in which quotes are ordinary characters. A value is the rest of the text, and may have blanks.
pub(super) fn operation(text: &str) -> Result<pb::Operation, String> {
    let mut words: Vec<&str> = text.split_ascii_whitespace().collect();
    let before_value = match words[..] {
        ["put", _, ..] => Some(2),
        ["check", _, "=", ..] => Some(3),
        _ => None,
    };
    if let Some(count) = before_value {
        words.truncate(count);
        words.push((0..count).fold(text, |rest, _| first_word(rest).1));
    }
    let bytes = |word: &str| Bytes::copy_from_slice(word.as_bytes());
    let words: Vec<Bytes> = words.into_iter().map(bytes).collect();
    of_words(&words).ok_or_else(|| match text.contains(['"', '\'']) {
        true => invalid(text, "quotes are ordinary characters without --quoted"),
        false => invalid(text, SEE_HELP),
    })
}

/// Reads an operation in which quotes enclose keys and values.
pub(super) fn quoted_operation(text: &str) -> Result<pb::Operation, String> {
    let words = quoted::words(text).map_err(|why| invalid(text, why))?;
    of_words(&words).ok_or_else(|| invalid(text, SEE_HELP))
}

fn invalid(text: &str, advice: &str) -> String {
    format!("{text:?} is not a valid operation; {advice}")
}

fn of_words(words: &[Bytes]) -> Option<pb::Operation> {
    let (name, rest) = words.split_first()?;
    let word = |at: usize| rest.get(at).cloned().unwrap_or_default();
    let op = match (&name[..], rest.len()) {
        (b"get", 1) => Op::Get(pb::Get { key: word(0) }),
        (b"scan", 0..=2) => {
            let (start, end, limit) = (word(0), word(1), 0);
            Op::Scan(pb::Scan { start, end, limit })
        }
        (b"put", 1 | 2) => {
            let (key, value) = (word(0), word(1));
            Op::Put(pb::Put { key, value })
        }
        (b"delete", 1) => Op::Delete(pb::Delete { key: word(0) }),
        // An empty bound, such as that of an unset shell variable, would delete keys without limit.
        (b"delete-span", 2) if !rest.iter().any(Bytes::is_empty) => {
            let (start, end) = (word(0), word(1));
            Op::DeleteSpan(pb::DeleteSpan { start, end })
        }
        (b"check", count @ (2 | 3)) => {
            let is = match (&rest[1][..], count) {
                (b"present", 2) => Is::Present(true),
                (b"absent", 2) => Is::Present(false),
                (b"=", _) => Is::Value(word(2)),
                _ => return None,
            };
            let (key, end, is) = (word(0), Bytes::new(), Some(is));
            Op::Check(pb::Check { key, end, is })
        }
        _ => return None,
    };
    Some(pb::Operation { op: Some(op) })
}

/// The first key or bound of an operation that begins with a quote.
pub(super) fn key_with_quote(operation: &pb::Operation) -> Option<&Bytes> {
    let keys = match operation.op.as_ref()? {
        Op::Get(pb::Get { key })
        | Op::Put(pb::Put { key, .. })
        | Op::Delete(pb::Delete { key })
        | Op::Check(pb::Check { key, .. }) => [key, key],
        Op::Scan(pb::Scan { start, end, .. }) | Op::DeleteSpan(pb::DeleteSpan { start, end }) => {
            [start, end]
        }
        Op::Digest(_) => return None,
    };
    keys.into_iter()
        .find(|key| key.first().is_some_and(|first| QUOTES.contains(first)))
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

pub(super) fn keyspaces(answer: &pb::RangesResponse, names: &Names) -> String {
    let label = |id: u64| names.label(id);
    let mut text = String::new();
    for keyspace in &answer.keyspaces {
        let bound = |bytes: &[u8], open: &str| match bytes {
            [] => open.to_owned(),
            _ if keyspace.hashed => {
                let digits: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
                format!("hash 0x{digits}")
            }
            _ => escaped(bytes),
        };
        if keyspace.ranges.is_empty() {
            text += &keyspace.name;
            text += ": its ranges are shown only to users who may read all its keys\n";
        }
        for range in &keyspace.ranges {
            let start = bound(&range.start, "the beginning");
            let end = bound(&range.end, "the end");
            let leader = match range.leader {
                0 => "no leader".to_owned(),
                leader => format!("led by {}", label(leader)),
            };
            let (name, number) = (&keyspace.name, range.number);
            let replicas: Vec<String> = range.replicas.iter().copied().map(label).collect();
            let replicas = replicas.join(" ");
            let moving = match (range.moving_from, range.moving_to) {
                (0, 0) => String::new(),
                (0, to) => format!(", being copied to {}", label(to)),
                (from, 0) => format!(", leaving {}", label(from)),
                (from, to) => format!(", moving from {} to {}", label(from), label(to)),
            };
            writeln!(
                text,
                "{name}: range {number} from {start} to {end}, {leader}, on {replicas}{moving}"
            )
            .expect("a string takes all");
        }
    }
    for member in &answer.drained {
        writeln!(text, "member {} is drained", label(*member)).expect("a string takes all");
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
    fn quoted_operation_takes_one_word_for_each_key_and_value() {
        for (quoted, plain) in [
            ("put 'a' \"b c\"", "put a b c"),
            ("put a ''", "put a"),
            ("check \"a\" = 'b c'", "check a = b c"),
            ("delete-span 'a' 'b'", "delete-span a b"),
        ] {
            assert_eq!(quoted_operation(quoted), operation(plain));
        }
        for wrong in ["put a b c", "check a = b c", "delete-span a ''"] {
            assert!(quoted_operation(wrong).is_err(), "{wrong}");
        }
        let warns = |text: &str| key_with_quote(&operation(text).unwrap()).is_some();
        assert!(warns("put 'a b' c") && warns("scan a \"b\""));
        assert!(!warns("put a \"b\"") && !warns("get it's"));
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
        assert_eq!(keyspaces(&answer, &Names(Ok(Vec::new()))), text);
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
