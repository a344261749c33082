//! Services and checks of configuration files, in one form: that of the bodies by which clients register them.

use std::fmt;
use std::path::{Path, PathBuf};

use serde_json::{Map, Value};

use super::section::Section;

/// A service or a check as a file defines it.
#[derive(Clone, PartialEq, Eq)]
pub struct Definition {
    /// The file.
    pub path: PathBuf,
    /// An object with the fields of a registration, their names as they are written. Checks of a service are in the list `checks`.
    pub body: Value,
}

impl fmt::Debug for Definition {
    /// Without the body, which may have a token.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Definition")
            .field("path", &self.path)
            .finish_non_exhaustive()
    }
}

pub(super) fn take(
    all: &mut Section,
    path: &Path,
    services: &mut Vec<Definition>,
    checks: &mut Vec<Definition>,
) -> Result<(), String> {
    let define = |body: Map<String, Value>| Definition {
        path: path.to_owned(),
        body: body.into(),
    };
    for name in ["service", "services"] {
        for body in blocks(all.take(name), name)? {
            services.push(define(service(body, name)?));
        }
    }
    for name in ["check", "checks"] {
        for body in blocks(all.take(name), name)? {
            checks.push(define(named(body, name)?));
        }
    }
    Ok(())
}

/// The blocks of a name. One alone may stand without a list around it.
fn blocks(value: Option<Value>, name: &str) -> Result<Vec<Map<String, Value>>, String> {
    let blocks = match value {
        None | Some(Value::Null) => Vec::new(),
        Some(Value::Array(blocks)) => blocks,
        Some(block) => vec![block],
    };
    let blocks = blocks.into_iter().map(|block| match block {
        Value::Object(block) => Ok(block),
        _ => Err(format!("{name}: a definition must be a block")),
    });
    blocks.collect()
}

/// Whether a key is a field's name. As in requests, letter case and underscores do not count.
fn is(key: &str, field: &str) -> bool {
    key.replace('_', "").eq_ignore_ascii_case(field)
}

fn take_field(body: &mut Map<String, Value>, field: &str) -> Option<Value> {
    let key = body.keys().find(|key| is(key, field))?.clone();
    body.remove(&key)
}

fn service(mut body: Map<String, Value>, kind: &str) -> Result<Map<String, Value>, String> {
    let mut checks = Vec::new();
    for name in ["check", "checks"] {
        let blocks = blocks(take_field(&mut body, name), &format!("{kind}.{name}"))?;
        checks.extend(blocks.into_iter().map(Value::Object));
    }
    if !checks.is_empty() {
        body.insert("checks".to_owned(), checks.into());
    }
    if let Some(tags @ Value::String(_)) = take_if_text(&mut body, "tags") {
        body.insert("tags".to_owned(), vec![tags].into());
    }
    named(body, kind)
}

/// Takes a field that is a text where a list belongs.
fn take_if_text(body: &mut Map<String, Value>, field: &str) -> Option<Value> {
    let is_text = |(key, value): (&String, &Value)| is(key, field) && value.is_string();
    let is_there = body.iter().any(is_text);
    is_there.then(|| take_field(body, field))?
}

/// Refuses a definition without a name: it may be the label of its block, where Consul does not look.
fn named(body: Map<String, Value>, kind: &str) -> Result<Map<String, Value>, String> {
    let has_name = body.iter().any(|(key, value)| {
        let is_id = is(key, "name") || is(key, "id") || is(key, "checkid");
        is_id && value.as_str().is_some_and(|name| !name.is_empty())
    });
    match has_name {
        true => Ok(body),
        false => Err(format!("{kind}: the definition has no name")),
    }
}
