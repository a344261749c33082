//! The input of `flotilla import`: JSON Lines, the array of `consul kv export`, or the object of `etcdctl get -w json`.
//!
//! The first characters tell the formats apart. A byte-order mark selects UTF-8 or UTF-16, which PowerShell's `>` writes.

use std::cell::Cell;
use std::io::{self, BufRead, BufReader, Read};

use bytes::Bytes;
use multiraft::text::Text;
use serde_json::{Map, Value};

use super::json::each_element;
use super::record::{Record, from_base64, reason};
use super::store::Visit;
use crate::failure::Failure;

/// Bytes that decide the format.
const HEAD_BYTES: u64 = 4 << 10;
/// Room for the largest value in base64.
const LINE_BYTES_MAX: u64 = 96 << 20;
/// The fields of etcdctl's object, any of which may come first.
const ETCDCTL_FIELDS: [&str; 4] = ["\"header\"", "\"kvs\"", "\"count\"", "\"more\""];
/// The advice for input that does not parse.
const FORMATS: &str = "the input must be one JSON object per line (as from `flotilla export` or `jq -c`, with LF or CRLF line ends), \
    or a single document from `consul kv export` or `etcdctl get -w json`";

/// The incomplete output of etcdctl that the user accepts.
#[derive(Clone, Copy, Default)]
pub(super) struct Allows {
    pub(super) keys_only: bool,
    pub(super) partial: bool,
}

/// Visits all keys of the input, each with its place. Messages do not name the input.
pub(super) fn read(input: &mut dyn Read, allows: Allows, visit: Visit<'_>) -> Result<(), Failure> {
    let (mut input, mut head) = (
        Text::new(BufReader::with_capacity(64 << 10, input)),
        Vec::new(),
    );
    let read = (&mut input).take(HEAD_BYTES).read_to_end(&mut head);
    read.map_err(unreadable)?;
    let mut input = BufReader::new(head.as_slice().chain(input));
    let is_etcdctl = |rest: &[u8]| {
        let is_first = |field: &&str| rest.trim_ascii_start().starts_with(field.as_bytes());
        ETCDCTL_FIELDS.iter().any(is_first)
    };
    match head.trim_ascii_start() {
        [b'[', ..] => read_document(&mut input, of_consul, visit).map(drop),
        [b'{', rest @ ..] if is_etcdctl(rest) => read_etcdctl(&mut input, allows, visit),
        _ => read_lines(&mut input, visit),
    }
}

fn unreadable(error: io::Error) -> Failure {
    match error.kind() {
        io::ErrorKind::InvalidData => Failure::Damaged(format!("{error}; {FORMATS}")),
        _ => Failure::Failed(error.to_string()),
    }
}

fn accept(parsed: Result<Record, String>, place: String, visit: Visit<'_>) -> Result<(), Failure> {
    match parsed {
        Ok(record) if !record.key.is_empty() => visit(Record { place, ..record }),
        Ok(_) => Err(Failure::Damaged(format!("{place}: the key is empty"))),
        Err(reason) => Err(Failure::Damaged(format!("{place}: {reason}"))),
    }
}

/// Checks that each export in the input has its header, all its keys and its trailer. Keys outside an export need neither.
#[derive(Default)]
struct Exports {
    /// The keys since a header whose trailer has not been read.
    open: Option<u64>,
    has_lines: bool,
}

const NO_TRAILER: &str = "the export has no trailer, so it failed or was cut off; export again";

impl Exports {
    /// Returns the key of a line; none for a header or a trailer.
    fn read(&mut self, json: &[u8]) -> Result<Option<Record>, String> {
        self.has_lines = true;
        let reason = match Record::from_json(json) {
            Ok(record) => {
                self.open = self.open.map(|keys| keys + 1);
                return Ok(Some(record));
            }
            Err(reason) => reason,
        };
        let line: Value = serde_json::from_slice(json).unwrap_or_default();
        let advice = "to import a filtered or edited export, remove its header and its trailer";
        self.open = match (line["export"].as_str(), line["keys"].as_u64(), self.open) {
            (Some("begin"), None, None) => Some(0),
            (Some("begin"), None, Some(_)) => return Err(NO_TRAILER.to_owned()),
            (Some("end"), Some(keys), Some(found)) if keys == found => None,
            (Some("end"), Some(keys), Some(found)) => {
                return Err(format!(
                    "the trailer counts {keys} keys, but the export has {found}; {advice}"
                ));
            }
            (Some("end"), Some(_), None) => {
                return Err(format!("the export has no header; {advice}"));
            }
            _ if line.is_object() => return Err(reason),
            _ => return Err(format!("{reason}; {FORMATS}")),
        };
        Ok(None)
    }

    fn end(&self) -> Result<(), Failure> {
        let text = match (self.open, self.has_lines) {
            (Some(_), _) => NO_TRAILER,
            (None, false) => "it is empty, so the command that wrote it may have failed",
            (None, true) => return Ok(()),
        };
        Err(Failure::Damaged(text.to_owned()))
    }
}

fn read_lines(input: &mut dyn BufRead, visit: Visit<'_>) -> Result<(), Failure> {
    let mut exports = Exports::default();
    let (mut line, mut number) = (Vec::new(), 0_u64);
    loop {
        line.clear();
        number += 1;
        let read = Read::take(&mut *input, LINE_BYTES_MAX).read_until(b'\n', &mut line);
        let bytes = read.map_err(unreadable)? as u64;
        // Files that were concatenated have a mark at the start of each.
        let json = line.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&line);
        let parsed = match json.trim_ascii_end() {
            _ if bytes == 0 => return exports.end(),
            _ if bytes == LINE_BYTES_MAX => Err(format!("the line has {bytes} bytes or more")),
            [] => continue,
            json => exports.read(json),
        };
        if let Some(parsed) = parsed.transpose() {
            accept(parsed, format!("line {number}"), visit)?;
        }
    }
}

/// Counts the lines that the JSON parser has consumed.
struct Counted<'a> {
    input: &'a mut dyn Read,
    line: &'a Cell<usize>,
}

impl Read for Counted<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.input.read(buffer)?;
        let ends = buffer[..read].iter().filter(|byte| **byte == b'\n').count();
        self.line.set(self.line.get() + ends);
        Ok(read)
    }
}

/// Reads one JSON document with an array of keys, and returns its other fields.
fn read_document(
    input: &mut dyn Read,
    parse: fn(&Value) -> Result<Record, String>,
    visit: Visit<'_>,
) -> Result<Map<String, Value>, Failure> {
    let (line, mut entries) = (Cell::new(1), 0_u64);
    let mut counted = Counted { input, line: &line };
    let mut take = |entry: Value| {
        entries += 1;
        let place = format!("line {} (entry {entries})", line.get());
        accept(parse(&entry), place, visit)
    };
    let invalid = |error: serde_json::Error| match error.is_io() {
        true => unreadable(error.into()),
        false => Failure::Damaged(format!(
            "line {}: {}; {FORMATS}",
            error.line(),
            reason(&error)
        )),
    };
    each_element(&mut counted, &mut take, &invalid)
}

fn read_etcdctl(input: &mut dyn Read, allows: Allows, visit: Visit<'_>) -> Result<(), Failure> {
    let (mut keys, mut has_values) = (0_u64, false);
    let others = read_document(input, of_etcdctl, &mut |record| {
        keys += 1;
        has_values |= !record.value.is_empty();
        visit(record)
    })?;
    let count = others.get("count").and_then(Value::as_u64).unwrap_or(0);
    if keys == 0 && count > 0 {
        let text = "it has a count but no keys; run `etcdctl get` without --count-only";
        return Err(Failure::Damaged(text.to_owned()));
    }
    // etcdctl omits an empty value, so the output of `--keys-only` would erase every value.
    if keys > 0 && !has_values && !allows.keys_only {
        let text = "no key has a value, as after `etcdctl get --keys-only`; to import empty values, pass --allow-keys-only";
        return Err(Failure::Usage(text.to_owned()));
    }
    if others.get("more") == Some(&Value::Bool(true)) && !allows.partial {
        return Err(Failure::Usage(format!(
            "etcdctl's --limit cut it to {keys} of {count} keys; to import only these, pass --allow-partial"
        )));
    }
    Ok(())
}

/// A string field. `None` if it is absent or null.
fn string<'a>(entry: &'a Value, field: &str) -> Result<Option<&'a str>, String> {
    match &entry[field] {
        Value::Null => Ok(None),
        Value::String(text) => Ok(Some(text)),
        _ => Err(format!("\"{field}\" must be a string")),
    }
}

/// The key of an entry that has only these fields. Another field may be a misspelt value, or a Consul namespace.
fn key_of<'a>(entry: &'a Value, fields: &[&str]) -> Result<&'a str, String> {
    let object = entry.as_object().ok_or("expected an object")?;
    if let Some(name) = object.keys().find(|name| !fields.contains(&name.as_str())) {
        let fields = fields.join(", ");
        return Err(format!("unknown field \"{name}\"; expected {fields}"));
    }
    string(entry, "key")?.ok_or_else(|| "\"key\" is missing".to_owned())
}

fn value_of(entry: &Value) -> Result<Bytes, String> {
    from_base64("value", string(entry, "value")?.unwrap_or_default())
}

fn of_consul(entry: &Value) -> Result<Record, String> {
    let key = key_of(entry, &["key", "flags", "value"])?;
    // Without `flags` it may be an array of our own lines, whose values are not in base64.
    let flags = entry["flags"].as_u64().ok_or(
        "expected a number in \"flags\", as `consul kv export` writes it; other input needs one JSON object per line",
    )?;
    Ok(Record {
        flags,
        ..Record::new(key.to_owned().into(), value_of(entry)?)
    })
}

fn of_etcdctl(entry: &Value) -> Result<Record, String> {
    let fields = [
        "key",
        "value",
        "lease",
        "create_revision",
        "mod_revision",
        "version",
    ];
    let key = from_base64("key", key_of(entry, &fields)?)?;
    let lease = match &entry["lease"] {
        Value::Null => Some(0),
        // etcd's JSON gateway quotes its numbers.
        Value::String(text) => text.parse().ok(),
        other => other.as_i64(),
    };
    let lease = lease.ok_or("\"lease\" must be an integer")?;
    Ok(Record::leased(key, value_of(entry)?, lease))
}

#[cfg(test)]
mod tests {
    use super::super::record::{HEADER, trailer};
    use super::*;

    const LINES: &str = "{\"key\":\"a/\",\"value\":\"😀\"}\n\n{\"key\":\"b\",\"value\":\"\"}\n";
    const CONSUL: &str = "[\n{\"key\":\"a/\",\"flags\":0,\"value\":\"8J+YgA==\"},\n{\"key\":\"b\",\"flags\":0,\"value\":null}\n]\n";
    const ETCDCTL: &str = "{\"header\":{\"revision\":3},\"kvs\":[{\"key\":\"YS8=\",\"version\":1,\"value\":\"8J+YgA==\"},{\"key\":\"Yg==\"}],\"count\":2}\n";

    fn parse(mut input: &[u8]) -> Result<Vec<Record>, Failure> {
        let mut records = Vec::new();
        read(&mut input, Allows::default(), &mut |record| {
            let place = String::new();
            records.push(Record { place, ..record });
            Ok(())
        })?;
        Ok(records)
    }

    #[test]
    fn each_format_in_each_encoding_gives_the_same_keys() {
        let expected = [
            Record::new("a/".into(), "😀".into()),
            Record::new("b".into(), Bytes::new()),
        ];
        let exports = format!(
            "{HEADER}\n{}\n{HEADER}\n{LINES}{}\n",
            trailer(0),
            trailer(2)
        );
        for text in [LINES, exports.as_str(), CONSUL, ETCDCTL] {
            let windows = format!("\u{feff}\r\n{}\r\n", text.replace('\n', "\r\n"));
            let units = || windows.encode_utf16();
            let forms: [Vec<u8>; 5] = [
                text.into(),
                text.trim_end().into(),
                windows.as_str().into(),
                units().flat_map(u16::to_le_bytes).collect(),
                units().flat_map(u16::to_be_bytes).collect(),
            ];
            for form in forms {
                assert_eq!(parse(&form).unwrap(), expected, "{form:?}");
            }
        }
    }

    #[test]
    fn invalid_text_is_damage_in_each_format_and_at_any_distance() {
        for text in [LINES, CONSUL, ETCDCTL] {
            for padding in [0, 200_000] {
                let input = [text.as_bytes(), &b"\n".repeat(padding), b"\xe9\n"].concat();
                let line = text.lines().count() + padding + 1;
                let expected =
                    format!("line {line}: not valid UTF-8; save the file as UTF-8; {FORMATS}");
                let failure = parse(&input).unwrap_err();
                assert!(matches!(failure, Failure::Damaged(_)), "{failure:?}");
                assert_eq!(failure.text(), expected);
            }
        }
    }

    #[test]
    fn every_byte_survives_a_line() {
        let all: Vec<u8> = (0..=u8::MAX).collect();
        let text = "\u{1b}\u{9b}\u{202e}\u{2028}\\\"\r\n ";
        for bytes in [Bytes::from(all), Bytes::from(text)] {
            let mut record = Record::leased(bytes.clone(), bytes, 255);
            record.flags = u64::MAX;
            let line = record.to_json();
            assert!(line.is_ascii() && !line.contains('\u{1b}'), "{line}");
            assert_eq!(parse(line.as_bytes()).unwrap(), [record]);
        }
    }

    #[test]
    fn bad_input_is_refused_with_its_place() {
        let after = |line: &str| format!("{LINES}{line}");
        let cases = [
            (after(r#"{"key":"c"}"#), "line 4: expected exactly one"),
            (after(r#"{"key":"c","value":"x"#), "line 4: EOF"),
            (after(r#"{"key":"","value":""}"#), "line 4: the key is"),
            (after(r#"{"key":"c","flags":0}"#), "line 4: unknown field"),
            (after(super::super::INCOMPLETE), "line 4: the export"),
            (format!("{HEADER}\n"), NO_TRAILER),
            (format!("{HEADER}\n{LINES}"), NO_TRAILER),
            (
                format!("{HEADER}\n{}", after(HEADER)),
                "line 5: the export has no trailer",
            ),
            (
                format!("{HEADER}\n{}", after(&trailer(3))),
                "line 5: the trailer counts 3",
            ),
            (after(&trailer(2)), "line 4: the export has no header"),
            ("\n".to_owned(), "it is empty"),
            (
                ETCDCTL.replace(":2}", ":3,\"more\":true}"),
                "etcdctl's --limit",
            ),
            (CONSUL.replace("null", "\"?\""), "line 3 (entry 2): "),
            (CONSUL.replace("\"flags\":0,", ""), "line 2 (entry 1): "),
            (CONSUL.replace("\n]\n", ""), "line 3: EOF"),
            (ETCDCTL.repeat(2), "line 2: trailing characters"),
            (ETCDCTL.replace("8J+YgA==", ""), "no key has a value"),
            (r#"{"header":{},"count":2}"#.to_owned(), "it has a count"),
        ];
        for (input, expected) in cases {
            let failure = parse(input.as_bytes()).unwrap_err();
            assert!(failure.text().starts_with(expected), "{failure:?}");
        }
        let (two_documents, old_mac) = (ETCDCTL.repeat(2), LINES.replace('\n', "\r"));
        let pretty = "{\n  \"export\": \"begin\"\n}\n";
        for input in ["a\n1\n", pretty, two_documents.as_str(), old_mac.as_str()] {
            let failure = parse(input.as_bytes()).unwrap_err();
            assert!(failure.text().ends_with(FORMATS), "{failure:?}");
        }
    }
}
