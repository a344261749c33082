//! `/v1/kv`: values under keys, with indexes to compare and sessions to lock them.
//!
//! One key is the call that clients make most, so its JSON is written without a tree in between.

mod path;

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{BufMut, Bytes, BytesMut};
use flotilla_keyspace::consul::{
    Entry, KeyOperation, KeyQuery, KeyVerb, KeysRead, Op, Subject, Why,
};
use http::{HeaderName, HeaderValue, Method};

use crate::answer::{Answer, Failure, Outcome, beside};
use crate::ask::{Asked, Read};
use crate::parameters::Parameters;
use crate::permission::{Access, Resource};
use crate::refusal;
use crate::request::Call;
use crate::route::{Route, get, route};

const NO_SNIFF: HeaderName = HeaderName::from_static("x-content-type-options");
const POLICY: HeaderName = HeaderName::from_static("content-security-policy");
/// What an entry takes in JSON beside its key and its value.
const ENTRY_BYTES: usize = 192;

pub(crate) const PATTERN: &str = "/v1/kv/KEY";

pub(crate) fn routes() -> Vec<Route> {
    let methods = [Method::GET, Method::PUT, Method::DELETE];
    let mut routes: Vec<_> = methods.map(|method| route(method, PATTERN, answer)).into();
    // Consul sends clients from there to the path with a slash.
    routes.push(get("/v1/kv", answer));
    routes
}

/// Answers all methods.
pub(crate) async fn answer(call: Call) -> Outcome {
    match call.method {
        Method::PUT => write(call).await,
        Method::DELETE => remove(call).await,
        _ => read(call).await,
    }
}

/// The name of a key for rules and for texts.
fn name(key: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(key)
}

async fn read(call: Call) -> Outcome {
    let parameters = &call.parameters;
    let key = call.name.clone();
    let (query, subject) = if parameters.has("keys") {
        let separator = parameters.get("separator");
        // Old clients write it so.
        let separator = separator.or_else(|| parameters.get("seperator"));
        let names = KeyQuery::Names {
            prefix: key.clone(),
            separator: separator.map_or(Bytes::new(), |text| text.into_owned().into()),
        };
        (names, Subject::Tree(key))
    } else if parameters.has("recurse") {
        (KeyQuery::Tree(key.clone()), Subject::Tree(key))
    } else if key.is_empty() {
        return Err(Failure::bad("Missing key name"));
    } else {
        (KeyQuery::One(key.clone()), Subject::Key(key))
    };
    if let Some(redirect) = path::redirect(&call, &query).await? {
        return Ok(redirect);
    }
    let is_raw = parameters.has("raw");
    call.ask_with(subject, Keys { query, is_raw }).await
}

struct Keys {
    query: KeyQuery,
    is_raw: bool,
}

impl Read for Keys {
    async fn read(&self, asked: Asked<'_>) -> Outcome {
        let caller = asked.caller;
        match &self.query {
            KeyQuery::One(key) => caller.check(Resource::Key, &name(key), Access::Read)?,
            KeyQuery::Tree(prefix) | KeyQuery::Names { prefix, .. } => {
                caller.check(Resource::KeyPrefix, &name(prefix), Access::List)?;
            }
        }
        let mut found = asked.datacenter.keyspace.keys(self.query.clone()).await?;
        let many = found.entries.len();
        if caller.rules.is_some() {
            let may = |key: &[u8]| caller.may(Resource::Key, &name(key), Access::Read);
            found.entries.retain(|(key, _)| may(key));
        }
        let is_filtered = found.entries.len() < many;
        let index = found.index.max(1);
        let answer = self.answer(found).await?.with_index(index);
        Ok(if is_filtered {
            answer.filtered()
        } else {
            answer
        })
    }
}

impl Keys {
    async fn answer(&self, found: KeysRead) -> Outcome {
        let entries = found.entries;
        Ok(match (&self.query, entries.as_slice()) {
            (KeyQuery::Names { prefix, .. }, []) if prefix.is_empty() => Answer::json(&[(); 0]),
            (_, []) => Answer::missing(),
            (KeyQuery::Names { .. }, entries) => {
                let names: Vec<_> = entries.iter().map(|(key, _)| name(key)).collect();
                Answer::json(&names)
            }
            // A browser would take some values for pages of this server.
            (KeyQuery::One(_), [(_, entry)]) if self.is_raw => {
                Answer::bytes("text/plain; charset=utf-8", entry.value.clone())
                    .with(NO_SNIFF, HeaderValue::from_static("nosniff"))
                    .with(POLICY, HeaderValue::from_static("sandbox"))
            }
            _ => {
                let bytes = entries.iter().map(size).sum();
                Answer::written(beside(bytes, move || list(&entries, bytes)).await?)
            }
        })
    }
}

/// About what an entry takes in JSON.
fn size((key, entry): &(Bytes, Entry)) -> usize {
    key.len() + entry.session.len() + entry.value.len().div_ceil(3) * 4 + ENTRY_BYTES
}

/// Writes entries as a JSON list, in one piece of memory.
fn list(entries: &[(Bytes, Entry)], bytes: usize) -> Bytes {
    let mut json = BytesMut::with_capacity(2 + bytes);
    for (at, (key, entry)) in entries.iter().enumerate() {
        json.put_u8(if at == 0 { b'[' } else { b',' });
        write_entry(&mut json, key, entry, Some(&entry.value));
    }
    json.put_u8(b']');
    json.freeze()
}

/// Writes an entry as JSON. Some answers leave the value out.
pub(crate) fn write_entry(json: &mut BytesMut, key: &[u8], entry: &Entry, value: Option<&[u8]>) {
    number(json, b"{\"LockIndex\":", entry.lock_index);
    json.put_slice(b",\"Key\":");
    text(json, &name(key));
    number(json, b",\"Flags\":", entry.flags);
    json.put_slice(b",\"Value\":");
    match value.filter(|value| !value.is_empty()) {
        None => json.put_slice(b"null"),
        Some(value) => {
            json.put_u8(b'"');
            let start = json.len();
            json.resize(start + value.len().div_ceil(3) * 4, 0);
            let written = STANDARD.encode_slice(value, &mut json[start..]);
            written.expect("there is room for all of it");
            json.put_u8(b'"');
        }
    }
    if !entry.session.is_empty() {
        json.put_slice(b",\"Session\":");
        text(json, &entry.session);
    }
    number(json, b",\"CreateIndex\":", entry.create_index);
    number(json, b",\"ModifyIndex\":", entry.modify_index);
    json.put_u8(b'}');
}

fn number(json: &mut BytesMut, before: &[u8], number: u64) {
    json.put_slice(before);
    serde_json::to_writer(json.writer(), &number).expect("memory does not fail");
}

fn text(json: &mut BytesMut, text: &str) {
    serde_json::to_writer(json.writer(), text).expect("memory does not fail");
}

/// The index to compare. An empty one is an error: without it the operation would do more than was meant.
fn index(parameters: &Parameters) -> Result<Option<u64>, Failure> {
    let index = parameters.get("cas");
    let parse = |text: Cow<'_, str>| text.parse().map_err(|_| Failure::bad("Invalid cas"));
    index.map(parse).transpose()
}

fn conflict(parameters: &Parameters) -> Failure {
    let query = parameters.0.query().unwrap_or_default();
    let is_flag = |pair: &&str| {
        let name = pair.split_once('=').map_or(*pair, |(name, _)| name);
        ["cas", "acquire", "release", "recurse"].contains(&name)
    };
    let flags: Vec<_> = query.split('&').filter(is_flag).collect();
    Failure::bad(format!("Conflicting flags: {}", flags.join("&")))
}

async fn write(mut call: Call) -> Outcome {
    if call.name.is_empty() {
        return Err(Failure::bad("Missing key name"));
    }
    let parameters = &call.parameters;
    let mut operation = KeyOperation {
        key: call.name.clone(),
        flags: parameters.number("flags", "Invalid flags")?.unwrap_or(0),
        ..KeyOperation::default()
    };
    let mut verbs = 0;
    if let Some(index) = index(parameters)? {
        operation.index = index;
        operation.set_verb(KeyVerb::Cas);
        verbs += 1;
    }
    for (name, verb) in [("acquire", KeyVerb::Lock), ("release", KeyVerb::Unlock)] {
        if let Some(session) = parameters.get(name) {
            operation.session = session.into_owned();
            operation.set_verb(verb);
            verbs += 1;
        }
    }
    if verbs > 1 {
        return Err(conflict(parameters));
    }
    let key = name(&call.name);
    call.caller.check(Resource::Key, &key, Access::Write)?;
    let value_max = call.server.agent.limits.kv_max_value_size;
    operation.value = call.body(value_max).await?;
    change(&call, operation).await
}

async fn remove(call: Call) -> Outcome {
    let parameters = &call.parameters;
    let mut operation = KeyOperation {
        key: call.name.clone(),
        ..KeyOperation::default()
    };
    let index = index(parameters)?;
    let is_tree = parameters.has("recurse");
    let resource = match (is_tree, index) {
        (true, Some(_)) => return Err(conflict(parameters)),
        (true, None) => {
            operation.set_verb(KeyVerb::DeleteTree);
            Resource::KeyPrefix
        }
        (false, _) if call.name.is_empty() => return Err(Failure::bad("Missing key name")),
        (false, Some(index)) => {
            operation.index = index;
            operation.set_verb(KeyVerb::DeleteCas);
            Resource::Key
        }
        (false, None) => {
            operation.set_verb(KeyVerb::Delete);
            Resource::Key
        }
    };
    call.caller
        .check(resource, &name(&call.name), Access::Write)?;
    change(&call, operation).await
}

/// Does one operation. Whether it took effect is the answer, unless the request makes no sense.
async fn change(call: &Call, operation: KeyOperation) -> Outcome {
    let is_removal = operation.verb() == KeyVerb::DeleteCas;
    let refusals = match call.datacenter.commit([Op::Key(operation)]).await? {
        Ok(_) => return Ok(Answer::yes(true)),
        Err(refusals) => refusals,
    };
    match refusals.first().map(|refusal| &refusal.why) {
        // What is to be removed is not there.
        Some(Why::Missing) if is_removal => Ok(Answer::yes(true)),
        Some(Why::OtherIndex | Why::Locked | Why::Delayed | Why::NotHeld | Why::Missing) => {
            Ok(Answer::yes(false))
        }
        _ => Err(refusal::failure(&refusals)),
    }
}
