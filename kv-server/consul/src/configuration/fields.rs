//! Every field in Consul's reference of service and check definitions, and the conversion of a definition into a request body.
//!
//! A wrong value or a misspelt field makes the whole definition unusable: a service without its check would count as healthy. A field
//! that resembles no known one is skipped.

use serde_json::{Map, Value};

use super::values::{Named, SPAN, blocks};
use crate::duration::NANOS_MIN;
use crate::spelling::{is_comment, letters, nearest};

#[derive(Clone, Copy)]
pub(super) enum Type {
    Text,
    Number,
    Flag,
    Span,
    Texts,
    /// A block with these fields.
    Block(Fields),
    /// A block whose keys the user chooses.
    Map(&'static Type),
    Checks,
    /// Stored as it is, for the service mesh.
    Opaque,
    /// Accepted and not needed.
    Unneeded,
    /// Accepted only to be named as ignored, unless it is empty or `default`.
    Tenancy,
}

pub(super) type Fields = &'static [(Type, &'static str)];

pub(super) const SERVICE: Fields = &[
    (Type::Text, "name id kind address socket_path"),
    (Type::Number, "port"),
    (Type::Texts, "tags"),
    (Type::Flag, "enable_tag_override"),
    (Type::Map(&Type::Text), "meta"),
    (Type::Map(&Type::Block(ADDRESS)), "tagged_addresses"),
    (Type::Block(WEIGHTS), "weights"),
    (Type::Checks, "check checks"),
    (Type::Opaque, "proxy connect locality ports"),
    // The member registers what its own files define without a token.
    (Type::Unneeded, "token"),
    (Type::Tenancy, "namespace partition"),
];

const ADDRESS: Fields = &[(Type::Text, "address"), (Type::Number, "port")];

const WEIGHTS: Fields = &[
    (Type::Number, "passing warning"),
    (Type::Unneeded, "critical"),
];

pub(super) const CHECK: Fields = &[
    (
        Type::Text,
        "id check_id name notes status service_id http method body tcp grpc tls_server_name alias_node alias_service
         udp h2ping docker_container_id shell os_service",
    ),
    (
        Type::Span,
        "ttl interval timeout deregister_critical_service_after",
    ),
    (
        Type::Flag,
        "disable_redirects tcp_use_tls grpc_use_tls h2ping_use_tls tls_skip_verify",
    ),
    (
        Type::Number,
        "success_before_passing failures_before_warning failures_before_critical output_max_size",
    ),
    (Type::Texts, "args script_args"),
    (Type::Map(&Type::Texts), "header"),
    (Type::Unneeded, "token"),
    (Type::Tenancy, "namespace partition"),
];

/// Something that is wrong with one field.
pub(super) struct Finding {
    /// The key as it is written.
    pub(super) key: String,
    pub(super) text: String,
    /// Whether the definition cannot be registered because of it.
    pub(super) is_fatal: bool,
}

fn each(fields: Fields) -> impl Iterator<Item = (&'static str, Type)> {
    let rows = fields.iter();
    rows.flat_map(|(kind, names)| names.split_whitespace().map(|name| (name, *kind)))
}

/// Converts a block, and adds what is wrong with it to `findings`.
pub(super) fn convert(block: Named<'_>, fields: Fields, findings: &mut Vec<Finding>) -> Value {
    let mut body = Map::new();
    for (key, value) in blocks(block.value).into_iter().flatten().flatten() {
        if value.is_null() || is_comment(key) {
            continue;
        }
        let name = &format!("{}.{key}", block.name);
        let given = Named { name, value };
        // As in requests, letter case and underscores do not count.
        let known = each(fields).find(|(name, _)| letters(name) == letters(key));
        let (text, is_fatal) = match known {
            None => unknown(given, key, fields),
            Some((_, Type::Unneeded)) => continue,
            Some((_, Type::Tenancy)) if value == "" || value == "default" => continue,
            Some((_, Type::Tenancy)) => (
                format!("{name}: ignored, because it is a feature of Consul Enterprise"),
                false,
            ),
            Some((field, kind)) => match convert_value(given, kind, findings) {
                Ok(value) => {
                    body.insert(field.to_owned(), value);
                    continue;
                }
                Err(why) => (why, true),
            },
        };
        findings.push(Finding {
            key: key.clone(),
            text,
            is_fatal,
        });
    }
    body.into()
}

/// The message for an unknown field, and whether the definition is unusable without the field.
fn unknown(given: Named<'_>, key: &str, fields: Fields) -> (String, bool) {
    let name = given.name;
    if let Some(meant) = nearest(key, each(fields).map(|(name, _)| name)) {
        let text = format!("{name}: unknown key (did you mean {meant}?)");
        return (text, !["notes", "token"].contains(&meant));
    }
    let lower = key.to_ascii_lowercase();
    let is_check = ["http", "tcp", "grpc", "ttl", "args", "script"].contains(&lower.as_str());
    match is_check || (lower.contains("check") && blocks(given.value).is_some()) {
        true => (
            format!("{name}: unknown key, which seems to define a check"),
            true,
        ),
        false => (format!("{name}: skipped an unknown key"), false),
    }
}

fn convert_value(
    given: Named<'_>,
    kind: Type,
    findings: &mut Vec<Finding>,
) -> Result<Value, String> {
    Ok(match kind {
        Type::Text => given.text()?.into(),
        Type::Number => given.number::<u32>()?.into(),
        Type::Flag => given.flag()?.into(),
        Type::Texts => given.list()?.into(),
        Type::Span => {
            let text = given.text()?;
            match text.parse::<u64>() {
                Ok(1..NANOS_MIN) => return Err(given.wrong(SPAN)),
                Err(_) if !text.is_empty() && given.duration().is_err() => {
                    return Err(given.wrong(SPAN));
                }
                _ => {}
            }
            text.trim().into()
        }
        Type::Block(fields) => {
            given.entries()?;
            convert(given, fields, findings)
        }
        Type::Map(kind) => {
            let mut map = Map::new();
            for (key, value) in given.entries()? {
                let name = &format!("{}.{key}", given.name);
                let value = match value {
                    Value::Null => Value::Null,
                    _ => convert_value(Named { name, value }, *kind, findings)?,
                };
                map.insert(key.clone(), value);
            }
            map.into()
        }
        Type::Checks => {
            given.entries()?;
            let mut check = |value: &Value| {
                let mut check = convert(
                    Named {
                        name: given.name,
                        value,
                    },
                    CHECK,
                    findings,
                );
                // Files call it `id`, and requests `CheckID`.
                if let Some(id) = check.get("id").cloned()
                    && check.get("check_id").is_none_or(|own| own == "")
                {
                    check["check_id"] = id;
                }
                check
            };
            match given.value {
                Value::Array(checks) => checks.iter().map(check).collect(),
                one => check(one),
            }
        }
        // Converters from HCL write each block as a list of one.
        Type::Opaque => match given.value.as_array().map(Vec::as_slice) {
            Some([block]) if !given.name.to_ascii_lowercase().ends_with("ports") => block.clone(),
            _ => given.value.clone(),
        },
        Type::Unneeded | Type::Tenancy => Value::Null,
    })
}
