//! `/v1/txn`: several operations on keys and on the catalog, all or none.

use std::fmt;

use base64::Engine;
use base64::alphabet;
use base64::engine::general_purpose::{GeneralPurpose, PAD};
use bytes::{BufMut, Bytes, BytesMut};
use flotilla_keyspace::consul::{
    Check, CheckOperation, KeyOperation, KeyVerb, Node, NodeOperation, Op, Row, ServiceOperation,
    Verb,
};
use http::StatusCode;
use serde::de::{Deserialize, Deserializer, Error, Visitor};
use serde::{Deserialize as Derive, Serialize};

use crate::answer::{Answer, Failure, Outcome};
use crate::json;
use crate::kv::write_entry;
use crate::owners::{Owners, access, permit_check};
use crate::permission::{Access, Caller, Resource};
use crate::refusal;
use crate::request::{Call, Consistency};
use crate::route::{Route, put};
use crate::server::list;
use crate::shape::{CheckBody, CheckShape, NodeBody, NodeShape, ServiceBody, ServiceShape};
use crate::tags;

/// Operations of one transaction.
const OPERATIONS_MAX: usize = 128;
/// As Go's decoder, it ignores the unused bits of the last character.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    PAD.with_decode_allow_trailing_bits(true),
);

pub(crate) fn routes() -> Vec<Route> {
    vec![put("/v1/txn", txn)]
}

/// One operation; exactly one of these is there.
#[derive(Debug, Default, Derive)]
#[serde(rename_all = "PascalCase", default)]
struct Part {
    #[serde(rename = "KV")]
    key: Option<KeyPart>,
    node: Option<NodePart>,
    service: Option<ServicePart>,
    check: Option<CheckPart>,
}

#[derive(Debug, Default, Derive)]
#[serde(rename_all = "PascalCase", default)]
struct KeyPart {
    verb: String,
    key: String,
    value: Value,
    flags: u64,
    index: u64,
    session: String,
}

#[derive(Debug, Default, Derive)]
#[serde(rename_all = "PascalCase", default)]
struct NodePart {
    verb: String,
    node: NodeBody,
}

#[derive(Debug, Default, Derive)]
#[serde(rename_all = "PascalCase", default)]
struct ServicePart {
    verb: String,
    node: String,
    service: ServiceBody,
}

#[derive(Debug, Default, Derive)]
#[serde(rename_all = "PascalCase", default)]
struct CheckPart {
    verb: String,
    check: CheckBody,
}

/// A value, in base64.
#[derive(Debug, Default)]
struct Value(Bytes);

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Base64;

        impl Visitor<'_> for Base64 {
            type Value = Value;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string in base64")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<Value, E> {
                // Many encoders wrap their lines.
                let value = BASE64.decode(text.replace(['\r', '\n'], ""));
                let value = value.map_err(|error| E::custom(format!("Value: {error}")))?;
                Ok(Value(value.into()))
            }
        }

        deserializer.deserialize_str(Base64)
    }
}

/// Why one operation failed.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Wrong {
    op_index: usize,
    what: String,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct RolledBack<'a> {
    results: (),
    errors: &'a [Wrong],
}

fn rolled_back(errors: &[Wrong]) -> Answer {
    let results = ();
    Answer::json(&RolledBack { results, errors }).with_status(StatusCode::CONFLICT)
}

impl Part {
    /// The operation; a text for a verb that does not exist, or an invalid service address.
    fn operation(self, value_max: usize) -> Result<Result<Op, String>, Failure> {
        Ok(match self {
            Self {
                key: Some(part),
                node: None,
                service: None,
                check: None,
            } => {
                let (value, key) = (part.value.0, part.key);
                if value.len() > value_max {
                    return Err(Failure::large(format!(
                        "Value for key {key:?} is too large ({} > {value_max} bytes)",
                        value.len()
                    )));
                }
                let Some(verb) = key_verb(&part.verb) else {
                    return Ok(Err(format!("unknown KV verb {:?}", part.verb)));
                };
                Ok(Op::Key(KeyOperation {
                    verb: verb.into(),
                    key: key.into(),
                    value,
                    flags: part.flags,
                    index: part.index,
                    session: part.session,
                }))
            }
            Self {
                key: None,
                node: Some(part),
                service: None,
                check: None,
            } => row_verb("Node", &part.verb).map(|verb| {
                let node = Some(Node::from(part.node));
                Op::Node(NodeOperation { verb, node })
            }),
            Self {
                key: None,
                node: None,
                service: Some(part),
                check: None,
            } => row_verb("Service", &part.verb).and_then(|verb| {
                if [Verb::Set as i32, Verb::Cas as i32].contains(&verb) {
                    part.service
                        .check_address()
                        .map_err(|failure| failure.text.into_owned())?;
                }
                let service = Some(part.service.on(&part.node));
                Ok(Op::Service(ServiceOperation { verb, service }))
            }),
            Self {
                key: None,
                node: None,
                service: None,
                check: Some(part),
            } => {
                let check: Option<Check> = Some(part.check.on("")?);
                row_verb("Check", &part.verb).map(|verb| Op::Check(CheckOperation { verb, check }))
            }
            _ => {
                let text = "each operation of a transaction is one of KV, Node, Service and Check";
                return Err(Failure::bad(text));
            }
        })
    }
}

fn key_verb(verb: &str) -> Option<KeyVerb> {
    Some(match verb {
        "set" => KeyVerb::Set,
        "cas" => KeyVerb::Cas,
        "lock" => KeyVerb::Lock,
        "unlock" => KeyVerb::Unlock,
        "get" => KeyVerb::Get,
        "get-or-empty" => KeyVerb::GetOrEmpty,
        "get-tree" => KeyVerb::GetTree,
        "check-index" => KeyVerb::CheckIndex,
        "check-session" => KeyVerb::CheckSession,
        "check-not-exists" => KeyVerb::CheckNotExists,
        "delete" => KeyVerb::Delete,
        "delete-tree" => KeyVerb::DeleteTree,
        "delete-cas" => KeyVerb::DeleteCas,
        _ => return None,
    })
}

fn row_verb(kind: &str, verb: &str) -> Result<i32, String> {
    let verb = match verb {
        "set" => Verb::Set,
        "cas" => Verb::Cas,
        "get" => Verb::Get,
        "delete" => Verb::Delete,
        "delete-cas" => Verb::DeleteCas,
        other => return Err(format!("unknown {kind} verb {other:?}")),
    };
    Ok(verb.into())
}

async fn txn(mut call: Call) -> Outcome {
    let limits = call.server.agent.limits;
    let body = call
        .body(limits.txn_max_req_len.max(limits.kv_max_value_size))
        .await?;
    let parts = json::parse(&body)?;
    let many = parts.as_array().map_or(0, Vec::len);
    if many > OPERATIONS_MAX {
        return Err(Failure::large(format!(
            "Transaction contains too many operations ({many} > {OPERATIONS_MAX})"
        )));
    }
    let parts = json::decode::<Vec<Part>>(parts)?
        .into_iter()
        .map(|part| part.operation(limits.kv_max_value_size));
    let parts: Vec<_> = parts.collect::<Result<_, _>>()?;
    let datacenter = &call.datacenter;
    let is_read = parts.iter().flatten().all(only_reads);
    let has_rows = parts.iter().flatten().any(|op| !matches!(op, Op::Key(_)));
    if call.caller.rules.is_some() && has_rows && !is_read {
        // Stored rows decide about permissions. Rows that are only read are judged again in the answer.
        datacenter.fresh().await?;
    }
    let catalog = datacenter.keyspace.catalog();
    let mut owners = Owners::new(&call.caller, &catalog);
    let (mut operations, mut errors) = (Vec::with_capacity(many), Vec::new());
    for (op_index, part) in parts.into_iter().enumerate() {
        let refused = match part {
            Ok(operation) => {
                let refused = owners.permit(&operation).err();
                operations.push(operation);
                refused.map(|failure| failure.text.into_owned())
            }
            Err(unknown) => Some(unknown),
        };
        errors.extend(refused.map(|what| Wrong { op_index, what }));
    }
    if !errors.is_empty() {
        return Ok(rolled_back(&errors));
    }
    let (done, consistency) = if is_read {
        let consistency = call.consistency()?;
        datacenter.settle(consistency).await?;
        let look = datacenter.keyspace.look(list(operations.iter().cloned()));
        (look.await?, consistency)
    } else {
        tags::check_copies(&catalog, &operations)?;
        let done = datacenter.commit(operations.iter().cloned()).await?;
        (done, Consistency::Default)
    };
    let answer = match done {
        Ok(rows) => {
            let rows = rows.into_iter().filter(|row| may_read(&call.caller, row));
            Answer::written(results(rows, &datacenter.name))
        }
        Err(refusals) => {
            let errors = refusals.iter().map(|refusal| Wrong {
                op_index: refusal.operation,
                what: refusal::of(&operations[refusal.operation], &refusal.why),
            });
            rolled_back(&errors.collect::<Vec<_>>())
        }
    };
    Ok(datacenter.vouch(answer, consistency))
}

/// Whether an operation needs no log entry.
fn only_reads(op: &Op) -> bool {
    access(op) != Access::Write
}

/// A tree may have keys that the caller may not see, and a row may be newer than the catalog that its operation was judged by.
fn may_read(caller: &Caller, row: &Row) -> bool {
    match row {
        Row::Key(key, _) if caller.rules.is_some() => {
            caller.may(Resource::Key, &String::from_utf8_lossy(key), Access::Read)
        }
        Row::Service(service) => caller.may(Resource::Service, &service.name, Access::Read),
        Row::Check(check) => permit_check(caller, check, Access::Read).is_ok(),
        _ => true,
    }
}

fn results(rows: impl Iterator<Item = Row>, datacenter: &str) -> Bytes {
    let mut json = BytesMut::with_capacity(256);
    json.put_slice(b"{\"Results\":[");
    for (at, row) in rows.enumerate() {
        if at > 0 {
            json.put_u8(b',');
        }
        match row {
            Row::Key(key, entry) => {
                json.put_slice(b"{\"KV\":");
                write_entry(&mut json, &key, &entry, Some(&entry.value));
            }
            Row::Node(node) => write(&mut json, "Node", &NodeShape::of(&node, datacenter)),
            Row::Service(service) => write(&mut json, "Service", &ServiceShape::of(&service)),
            Row::Check(check) => write(&mut json, "Check", &CheckShape::of(&check).of_txn()),
            Row::Session(_) | Row::Document(_) => json.put_slice(b"{"),
        }
        json.put_u8(b'}');
    }
    json.put_slice(b"],\"Errors\":null}");
    json.freeze()
}

fn write(json: &mut BytesMut, kind: &str, shape: &impl Serialize) {
    json.put_slice(b"{\"");
    json.put_slice(kind.as_bytes());
    json.put_slice(b"\":");
    // The other routes write to a `Vec`, and each further writer compiles the shapes again.
    json.put_slice(&serde_json::to_vec(shape).expect("memory does not fail"));
}
