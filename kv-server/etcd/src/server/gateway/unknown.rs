//! Finds the unknown JSON fields that Flotilla's own services must not ignore. etcd's services ignore all unknown fields, as etcd does.
//!
//! A field with an empty value asks for nothing, and is always ignored. Any other unknown field of a nested message, such as an operation,
//! would change what that operation does. At the top level clients may add fields of their own, so a field is refused there only if it
//! looks like a misspelt or misplaced field of the request.

use prost_reflect::{Kind, MessageDescriptor};
use serde_json::Value;
use tonic::Status;
use tonic::metadata::MetadataValue;

/// Two names resemble each other if they start or end with this many equal letters.
const COMMON_LETTERS: usize = 4;
/// Characters of a field's name that an error repeats.
const SHOWN_MAX: usize = 64;

/// Refuses a request with such a field. `json` has already been decoded as `input`.
pub(super) fn check(input: &MessageDescriptor, json: &[u8]) -> Result<(), Status> {
    let first = serde_json::Deserializer::from_slice(json)
        .into_iter()
        .next();
    let Some(Ok(request)) = first else {
        return Ok(());
    };
    let Some((name, message)) = find(input, &request, true) else {
        return Ok(());
    };
    let name: String = name.chars().take(SHOWN_MAX).collect();
    let known: Vec<_> = message.fields().map(|one| one.name().to_owned()).collect();
    let mut status = Status::invalid_argument(format!(
        "flotilla: unknown field {name:?} in {}; its fields are: {}",
        message.name(),
        known.join(", ")
    ));
    let reason = MetadataValue::from_static("INVALID");
    status.metadata_mut().insert("flotilla-reason", reason);
    Err(status)
}

fn find<'a>(
    message: &MessageDescriptor,
    value: &'a Value,
    is_top: bool,
) -> Option<(&'a str, MessageDescriptor)> {
    let fields = match value {
        Value::Array(all) => return all.iter().find_map(|one| find(message, one, false)),
        other => other.as_object()?,
    };
    fields.iter().find_map(|(name, value)| {
        let by_name = || message.get_field_by_name(name);
        let field = message.get_field_by_json_name(name).or_else(by_name);
        match field.map(|field| field.kind()) {
            Some(Kind::Message(inner)) => find(&inner, value, false),
            Some(_) => None,
            None if is_empty(value) || (is_top && !resembles_field(message, &letters(name))) => {
                None
            }
            None => Some((name.as_str(), message.clone())),
        }
    })
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(is_set) => !is_set,
        Value::Number(number) => number.as_u64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(all) => all.is_empty(),
        // `{"scan": {}}` scans everything, so an empty object does ask for something.
        Value::Object(_) => false,
    }
}

fn letters(name: &str) -> Vec<u8> {
    let letters = name.bytes().filter(u8::is_ascii_alphanumeric);
    letters.map(|letter| letter.to_ascii_lowercase()).collect()
}

/// Compares with the fields of the message and of all messages in it. No message of these services contains itself.
fn resembles_field(message: &MessageDescriptor, name: &[u8]) -> bool {
    message.fields().any(|field| {
        let known = letters(field.name());
        let is_long = name.len().min(known.len()) >= COMMON_LETTERS;
        let shares = |start: fn(&[u8]) -> usize| {
            name[start(name)..][..COMMON_LETTERS] == known[start(&known)..][..COMMON_LETTERS]
        };
        name == known
            || (is_long && (shares(|_| 0) || shares(|word| word.len() - COMMON_LETTERS)))
            || matches!(field.kind(), Kind::Message(inner) if resembles_field(&inner, name))
    })
}
