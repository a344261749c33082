//! Values of a configuration file by their names, in the types that settings have.
//!
//! People write numbers and booleans in quotes, or one value where a list may stand. So does HCL with blocks: two of one name are a
//! list, and mean one section.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Map, Value};

use crate::duration;

/// What is left of a section: settings that were asked for are gone.
pub(super) struct Section {
    entries: Map<String, Value>,
    /// Its name with a dot, or nothing for a whole file.
    prefix: String,
    /// Names that nobody asked for, of sections in it.
    unknown: Vec<String>,
}

impl Section {
    pub(super) fn of(entries: Map<String, Value>) -> Self {
        Self::named(entries, String::new())
    }

    fn named(entries: Map<String, Value>, prefix: String) -> Self {
        Self {
            entries,
            prefix,
            unknown: Vec::new(),
        }
    }

    /// A setting as it is written. Null is as none.
    pub(super) fn take(&mut self, name: &str) -> Option<Value> {
        self.entries.remove(name).filter(|value| !value.is_null())
    }

    fn wrong(&self, name: &str, value: &Value, wanted: &str) -> String {
        // The place of the value may be that of a token.
        let found = match value {
            Value::String(text) if !self.prefix.contains("tokens") => format!("{text:?}"),
            Value::String(_) => "a string".to_owned(),
            Value::Array(_) => "a list".to_owned(),
            Value::Object(_) => "a block".to_owned(),
            simple => simple.to_string(),
        };
        format!("{}{name}: {found} is not {wanted}", self.prefix)
    }

    /// Takes a setting and reads it; the reader gives none for one of another type.
    fn read<T>(
        &mut self,
        name: &str,
        wanted: &str,
        read: impl FnOnce(&Value) -> Option<T>,
    ) -> Result<Option<T>, String> {
        let Some(value) = self.take(name) else {
            return Ok(None);
        };
        let read = read(&value).ok_or_else(|| self.wrong(name, &value, wanted))?;
        Ok(Some(read))
    }

    pub(super) fn text(&mut self, name: &str) -> Result<Option<String>, String> {
        self.read(name, "a string", text)
    }

    /// An address. Consul also takes templates that choose one of the machine's.
    pub(super) fn address(&mut self, name: &str) -> Result<Option<String>, String> {
        let read = |value: &Value| text(value).filter(|text| !text.contains("{{"));
        self.read(name, "an address; templates are not supported", read)
    }

    pub(super) fn flag(&mut self, name: &str) -> Result<Option<bool>, String> {
        self.read(name, "true or false", |value| {
            match text(value)?.to_ascii_lowercase().as_str() {
                "true" | "t" | "1" | "yes" | "on" => Some(true),
                "false" | "f" | "0" | "no" | "off" => Some(false),
                _ => None,
            }
        })
    }

    /// A whole number that fits the type.
    pub(super) fn number<T: TryFrom<i64>>(&mut self, name: &str) -> Result<Option<T>, String> {
        let read = |value: &Value| T::try_from(text(value)?.trim().parse().ok()?).ok();
        self.read(name, "an integer in the allowed range", read)
    }

    pub(super) fn port(&mut self, name: &str) -> Result<Option<i32>, String> {
        let read = |value: &Value| text(value)?.trim().parse().ok();
        let read = |value: &Value| read(value).filter(|port| (-1..=65_535).contains(port));
        self.read(name, "a port, or -1 for none", read)
    }

    pub(super) fn duration(&mut self, name: &str) -> Result<Option<Duration>, String> {
        self.read(name, SPAN, span)
    }

    /// A list of texts. One alone may stand without brackets.
    pub(super) fn list(&mut self, name: &str) -> Result<Vec<String>, String> {
        let read = |value: &Value| match value {
            Value::Array(items) => items.iter().map(text).collect(),
            one => text(one).map(|one| vec![one]),
        };
        let list = self.read(name, "a list of strings", read)?;
        Ok(list.unwrap_or_default())
    }

    /// Texts by names that users choose.
    pub(super) fn texts(&mut self, name: &str) -> Result<BTreeMap<String, String>, String> {
        self.each(name, "a string", text)
    }

    /// Durations by names that users choose.
    pub(super) fn durations(&mut self, name: &str) -> Result<BTreeMap<String, Duration>, String> {
        self.each(name, SPAN, span)
    }

    fn each<T>(
        &mut self,
        name: &str,
        wanted: &str,
        read: impl Fn(&Value) -> Option<T>,
    ) -> Result<BTreeMap<String, T>, String> {
        let section = self.section(name)?;
        let wrong = |name: &String, value| section.wrong(name, value, wanted);
        let entries = section.entries.iter().map(|(name, value)| {
            let value = read(value).ok_or_else(|| wrong(name, value))?;
            Ok((name.clone(), value))
        });
        entries.collect()
    }

    /// A section in this one, which is empty if there is none.
    pub(super) fn section(&mut self, name: &str) -> Result<Section, String> {
        let entries = match self.take(name) {
            None => Map::new(),
            Some(Value::Object(entries)) => entries,
            Some(Value::Array(blocks)) if blocks.iter().all(Value::is_object) => {
                let mut entries = Map::new();
                for block in blocks {
                    let Value::Object(block) = block else {
                        unreachable!("checked above");
                    };
                    entries.extend(block);
                }
                entries
            }
            Some(value) => return Err(self.wrong(name, &value, "a block")),
        };
        let prefix = format!("{}{name}.", self.prefix);
        Ok(Self::named(entries, prefix))
    }

    /// Takes back a section, for the names that nobody asked it for.
    pub(super) fn leave(&mut self, section: Section) {
        self.unknown.extend(section.into_names());
    }

    /// The names that nobody asked for.
    pub(super) fn into_names(self) -> Vec<String> {
        let prefix = &self.prefix;
        let own = self.entries.keys().map(|name| format!("{prefix}{name}"));
        own.chain(self.unknown).collect()
    }
}

const SPAN: &str = "a duration such as \"10s\" or \"1h30m\"";

fn span(value: &Value) -> Option<Duration> {
    duration::parse(text(value)?.trim())
}

/// The text of a simple value.
fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        _ => None,
    }
}
