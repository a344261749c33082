//! Values of a configuration file, in the types that settings have.
//!
//! People write numbers and booleans in quotes, or one value where a list may stand. So does HCL with blocks: two of one name are a
//! list, and mean one section.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Map, Value};

use super::template;
use crate::duration;

pub(super) const SPAN: &str = "a duration such as \"10s\" or \"1h30m\"";

/// A value with the full name of its key. The errors of its methods name the key and what was expected.
#[derive(Clone, Copy)]
pub(super) struct Named<'a> {
    pub(super) name: &'a str,
    pub(super) value: &'a Value,
}

impl<'a> Named<'a> {
    pub(super) fn wrong(self, wanted: &str) -> String {
        let is_secret = self.name.contains("token") || self.name.contains("header");
        let found = match self.value {
            Value::String(text) if !is_secret => format!("{text:?}"),
            Value::String(_) => "a string".to_owned(),
            Value::Array(_) => "a list".to_owned(),
            Value::Object(_) => "a block".to_owned(),
            simple => simple.to_string(),
        };
        format!("{}: {found} is not {wanted}", self.name)
    }

    /// Converts the text of a simple value.
    fn read<T>(self, wanted: &str, read: impl FnOnce(&str) -> Option<T>) -> Result<T, String> {
        let read = text(self.value).and_then(|text| read(text.trim()));
        read.ok_or_else(|| self.wrong(wanted))
    }

    pub(super) fn text(self) -> Result<String, String> {
        text(self.value).ok_or_else(|| self.wrong("a string"))
    }

    /// Addresses separated by spaces, or a template that selects some of this machine's.
    pub(super) fn addresses(self) -> Result<String, String> {
        let text = self.text()?;
        let expanded = template::expand(&text);
        let expanded = expanded.map_err(|why| format!("{}: {text:?}: {why}", self.name))?;
        let bare = |word: &str| word.trim_matches(['[', ']']).to_owned();
        let words: Vec<_> = expanded.split_whitespace().map(bare).collect();
        Ok(words.join(" "))
    }

    /// A list in which each template stands for the addresses that it selects.
    pub(super) fn address_list(self) -> Result<Vec<String>, String> {
        let mut all = Vec::new();
        for entry in self.list()? {
            // An entry for cloud discovery may have credentials, which no message must quote.
            if !entry.contains("{{") || entry.contains("provider=") {
                all.push(entry);
                continue;
            }
            let expanded = template::expand(&entry);
            let expanded = expanded.map_err(|why| format!("{}: {entry:?}: {why}", self.name))?;
            all.extend(expanded.split_whitespace().map(str::to_owned));
        }
        Ok(all)
    }

    /// As [`Self::addresses`], for a setting in which a template must select exactly one.
    pub(super) fn address(self) -> Result<String, String> {
        let found = self.addresses()?;
        if found.contains(' ') && self.text()?.contains("{{") {
            let name = self.name;
            return Err(format!(
                "{name}: the template selects several addresses ({found}); narrow it down to one"
            ));
        }
        Ok(found)
    }

    pub(super) fn flag(self) -> Result<bool, String> {
        self.read("true or false", |text| {
            match text.to_ascii_lowercase().as_str() {
                "true" | "t" | "1" | "yes" | "on" => Some(true),
                "false" | "f" | "0" | "no" | "off" => Some(false),
                _ => None,
            }
        })
    }

    /// An integer that fits the type.
    pub(super) fn number<T: TryFrom<i64>>(self) -> Result<T, String> {
        let read = |text: &str| T::try_from(text.parse().ok()?).ok();
        self.read("an integer in the allowed range", read)
    }

    pub(super) fn port(self) -> Result<i32, String> {
        let is_port = |port: &i32| (-1..=65_535).contains(port);
        self.read("a port, or -1 for none", |text| {
            text.parse().ok().filter(is_port)
        })
    }

    pub(super) fn duration(self) -> Result<Duration, String> {
        self.read(SPAN, duration::parse)
    }

    /// A list of strings. A single one may stand without brackets.
    pub(super) fn list(self) -> Result<Vec<String>, String> {
        let list = match self.value {
            Value::Array(items) => items.iter().map(text).collect(),
            one => text(one).map(|one| vec![one]),
        };
        list.ok_or_else(|| self.wrong("a list of strings"))
    }

    /// The entries of all blocks of this key, in order.
    pub(super) fn entries(self) -> Result<Vec<(&'a String, &'a Value)>, String> {
        let blocks = blocks(self.value).ok_or_else(|| self.wrong("a block"))?;
        Ok(blocks.into_iter().flatten().collect())
    }

    /// A map whose keys the user chooses.
    pub(super) fn map<T>(
        self,
        read: impl Fn(Named<'_>) -> Result<T, String>,
    ) -> Result<BTreeMap<String, T>, String> {
        let entries = self.entries()?.into_iter().map(|(key, value)| {
            let name = &format!("{}.{key}", self.name);
            Ok((key.clone(), read(Named { name, value })?))
        });
        entries.collect()
    }
}

/// The blocks of a value that is one block or a list of blocks.
pub(super) fn blocks(value: &Value) -> Option<Vec<&Map<String, Value>>> {
    match value {
        Value::Array(items) => items.iter().map(Value::as_object).collect(),
        one => Some(vec![one.as_object()?]),
    }
}

/// The text of a simple value.
pub(super) fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        _ => None,
    }
}
