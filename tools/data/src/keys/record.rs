//! A key with its value, and its line of JSON.
//!
//! Text stays readable, in `key` and `value`. Bytes that are not UTF-8 are in `key_base64` or `value_base64` instead.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::text::one_line;

/// The first line of an export.
pub(super) const HEADER: &str = r#"{"export":"begin"}"#;
/// The last line of an export that failed.
pub(super) const INCOMPLETE: &str = r#"{"error":"the export failed here and is incomplete"}"#;

/// The last line of a complete export.
pub(super) fn trailer(keys: u64) -> String {
    format!(r#"{{"export":"end","keys":{keys}}}"#)
}

/// A key of any kind of keyspace. `import` keeps its temporary copy of the input in the protobuf encoding.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Record {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) value: Bytes,
    /// The etcd lease in hexadecimal, or the Consul session that holds the key; empty if there is none.
    #[prost(string, tag = "3")]
    pub(super) lease: String,
    /// Consul's flags.
    #[prost(uint64, tag = "4")]
    pub(super) flags: u64,
    /// Its place in the input of `import`, such as `line 7`.
    #[prost(string, tag = "5")]
    pub(super) place: String,
}

/// The JSON form. Consul's own export has `flags` and a `value` in base64, so its entries must not be valid here.
#[derive(Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields, expecting = "an object with a key and a value")]
pub(super) struct Line {
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    revision: Option<u64>,
    /// A string, because many JSON parsers round a number of this size.
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    timestamp: Option<String>,
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    last: Option<bool>,
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    event: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    consul_flags: Option<u64>,
    /// `ls` only: the number of keys in a folder.
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    keys: Option<u64>,
    /// `ls` only: the size of the values.
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    bytes: Option<u64>,
}

impl Line {
    fn of_key(key: &[u8]) -> Self {
        let (key, key_base64) = encode(key);
        Self {
            key,
            key_base64,
            ..Self::default()
        }
    }

    /// A row of `ls`.
    pub(super) fn of_row(key: &[u8], keys: Option<u64>, bytes: u64) -> Self {
        Self {
            keys,
            bytes: Some(bytes),
            ..Self::of_key(key)
        }
    }

    /// Characters that act on a terminal are escaped too, which JSON does not require.
    pub(super) fn to_json(&self) -> String {
        let json = serde_json::to_string(self).expect("strings and numbers can be serialized");
        one_line(&json).into_owned()
    }
}

impl Record {
    pub(super) fn new(key: Bytes, value: Bytes) -> Self {
        Self {
            key,
            value,
            ..Self::default()
        }
    }

    /// A key of an etcd keyspace; lease 0 is none.
    pub(super) fn leased(key: Bytes, value: Bytes, lease: i64) -> Self {
        let mut record = Self::new(key, value);
        if lease != 0 {
            record.lease = format!("{lease:x}");
        }
        record
    }

    fn to_line(&self) -> Line {
        let (value, value_base64) = encode(&self.value);
        Line {
            value,
            value_base64,
            lease: (!self.lease.is_empty()).then(|| self.lease.clone()),
            consul_flags: (self.flags != 0).then_some(self.flags),
            ..Line::of_key(&self.key)
        }
    }

    pub(super) fn to_json(&self) -> String {
        self.to_line().to_json()
    }

    /// A line of `watch`.
    pub(super) fn to_event_json(
        &self,
        revision: u64,
        is_delete: bool,
        is_last: Option<bool>,
    ) -> String {
        let (event, mut line) = match is_delete {
            true => ("del", Line::of_key(&self.key)),
            false => ("put", self.to_line()),
        };
        match is_last {
            Some(_) => line.timestamp = Some(revision.to_string()),
            None => line.revision = Some(revision),
        }
        (line.last, line.event) = (is_last, Some(event.to_owned()));
        line.to_json()
    }

    pub(super) fn from_json(json: &[u8]) -> Result<Self, String> {
        if json == INCOMPLETE.as_bytes() {
            return Err("the export that wrote this file failed; export again".to_owned());
        }
        let line: Line = serde_json::from_slice(json).map_err(|error| reason(&error))?;
        Ok(Self {
            key: decode("key", line.key, line.key_base64)?,
            value: decode("value", line.value, line.value_base64)?,
            lease: line.lease.unwrap_or_default(),
            flags: line.consul_flags.unwrap_or(0),
            place: String::new(),
        })
    }
}

/// A JSON error without its line, which the caller knows better.
pub(super) fn reason(error: &serde_json::Error) -> String {
    let text = error.to_string();
    match text.rsplit_once(" at line ") {
        Some((reason, _)) => format!("{reason} (column {})", error.column()),
        None => text,
    }
}

/// As text, or else in base64.
fn encode(bytes: &[u8]) -> (Option<String>, Option<String>) {
    match str::from_utf8(bytes) {
        Ok(text) => (Some(text.to_owned()), None),
        Err(_) => (None, Some(STANDARD.encode(bytes))),
    }
}

fn decode(field: &str, text: Option<String>, base64: Option<String>) -> Result<Bytes, String> {
    match (text, base64) {
        (Some(text), None) => Ok(text.into()),
        (None, Some(base64)) => from_base64(&format!("{field}_base64"), &base64),
        _ => Err(format!(
            "expected exactly one of \"{field}\" and \"{field}_base64\""
        )),
    }
}

pub(super) fn from_base64(field: &str, text: &str) -> Result<Bytes, String> {
    // `base64` wraps its output, and Consul accepts that.
    let bytes = STANDARD.decode(text.replace(['\r', '\n'], ""));
    let bytes = bytes.map_err(|error| format!("\"{field}\" is not valid base64: {error}"))?;
    Ok(bytes.into())
}
