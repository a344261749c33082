//! Services and checks of configuration files, in one form: that of the bodies by which clients register them.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use serde_json::{Map, Value};

use super::checked::{Checked, Note, Severity, place};
use super::fields::{self, CHECK, SERVICE};
use super::reader::File;
use super::values::{Named, text};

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

/// The kind of a definition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    Service,
    Check,
}

impl Subject {
    fn name(self) -> &'static str {
        match self {
            Self::Service => "service",
            Self::Check => "check",
        }
    }
}

/// A definition whose fields were validated.
#[derive(Clone)]
pub(crate) struct Registration {
    pub(crate) subject: Subject,
    pub(crate) id: String,
    /// The body of the request that registers it; `None` if it is skipped.
    pub(crate) body: Option<Value>,
    /// Its own `token`, with which a client agent registers it; may be empty.
    pub(crate) token: String,
    /// The mistakes in its fields.
    pub(crate) notes: Vec<Note>,
    place: String,
}

impl Registration {
    /// `line_of` finds the line of a key of the definition, or of the definition itself for `None`.
    fn new(
        subject: Subject,
        definition: &Definition,
        line_of: &dyn Fn(Option<&str>) -> Option<usize>,
    ) -> Self {
        let (name, value) = (subject.name(), &definition.body);
        let fields = match subject {
            Subject::Service => SERVICE,
            Subject::Check => CHECK,
        };
        let mut findings = Vec::new();
        let body = fields::convert(Named { name, value }, fields, &mut findings);
        let mut ids = ["id", "check_id", "name"]
            .iter()
            .filter_map(|key| text(&body[*key]));
        let id = ids.find(|id| !id.is_empty()).unwrap_or_default();
        let token = value
            .as_object()
            .into_iter()
            .flatten()
            .find(|(key, _)| is(key, "token"));
        let is_usable = !findings.iter().any(|finding| finding.is_fatal);
        let notes = findings.iter().map(|finding| {
            let line = line_of(Some(&finding.key)).or_else(|| line_of(None));
            let text = match finding.is_fatal {
                true => format!("{}; skipped the {name} {id:?}", finding.text),
                false => finding.text.clone(),
            };
            Note::new(Severity::Problem, &place(&definition.path, line), &text)
        });
        Self {
            notes: notes.collect(),
            place: place(&definition.path, line_of(None)),
            body: is_usable.then_some(body),
            token: token.and_then(|(_, token)| text(token)).unwrap_or_default(),
            subject,
            id,
        }
    }

    /// The note for a definition that the agent did not register. `outcome` is a verb, such as "skipped".
    pub(crate) fn failed(&self, why: &str, outcome: &str) -> Note {
        let text = format!("{why}; {outcome} the {} {:?}", self.subject.name(), self.id);
        Note::new(Severity::Problem, &self.place, &text)
    }
}

/// Adds the definitions under the key `name`. Returns the line and the reason for each one that is not a block with a name.
pub(super) fn take(
    file: File<'_>,
    name: &str,
    value: &Value,
    checked: &mut Checked,
) -> Vec<(Option<usize>, String)> {
    let bodies = match blocks(Some(value.clone()), name) {
        Ok(bodies) => bodies,
        Err(why) => return vec![(file.lines.of_key(name), why)],
    };
    let mut mistakes = Vec::new();
    for (n, body) in bodies.into_iter().enumerate() {
        let line = file.lines.of_block(name, n);
        let all = &mut checked.configuration;
        let (subject, list, body) = match name.starts_with("service") {
            true => (Subject::Service, &mut all.services, service(body, name)),
            false => (Subject::Check, &mut all.checks, named(body, name)),
        };
        let body = match body {
            Ok(body) => body.into(),
            Err(why) => {
                mistakes.push((line, why));
                continue;
            }
        };
        let path = file.path.to_owned();
        let definition = Definition { path, body };
        let line_of = |key: Option<&str>| match key {
            Some(key) => file.lines.below(name, key, line?),
            None => line,
        };
        let registration = Registration::new(subject, &definition, &line_of);
        checked.registrations.push(registration);
        list.push(definition);
    }
    mistakes
}

/// Notes each definition that replaces an earlier one with the same id.
pub(super) fn note_duplicates(checked: &mut Checked) {
    let mut places = BTreeMap::new();
    let usable = checked.registrations.iter_mut();
    for one in usable.filter(|one| one.body.is_some()) {
        if let Some(earlier) = places.insert((one.subject, one.id.clone()), one.place.clone()) {
            let (name, id) = (one.subject.name(), &one.id);
            let text = format!("the {name} {id:?} replaces the one with the same id at {earlier}");
            one.notes
                .push(Note::new(Severity::Problem, &one.place, &text));
        }
    }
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
