//! What a token may do: the rules of its policies.
//!
//! A rule names a kind of things, one name or a prefix of names, and a level: `key_prefix "app/" { policy = "write" }`. A rule for the
//! exact name counts before all prefixes, a longer prefix before a shorter one. Where several policies have the same rule, the
//! strictest one counts: deny, then write, then list, then read. Without a rule, the default policy decides; but it gives nobody the
//! tokens themselves.
//!
//! Policies are written in HCL or JSON. Nothing here knows tokens: `acl` does.

pub(crate) mod portable;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;

use serde_json::{Map, Value};

use crate::hcl;
use crate::permission::{Access, Resource};

/// What a rule gives. Of two for the same, the higher one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Level {
    Read,
    /// Of keys alone: to read them, and to list them where that needs a permission of its own.
    List,
    Write,
    Deny,
}

impl Level {
    fn allows(self, access: Access) -> bool {
        match access {
            Access::Read => self != Self::Deny,
            Access::List => matches!(self, Self::List | Self::Write),
            Access::Write => self == Self::Write,
        }
    }
}

/// Kinds whose rules have names.
const NAMED: [(&str, Resource); 7] = [
    ("key", Resource::Key),
    ("node", Resource::Node),
    ("service", Resource::Service),
    ("session", Resource::Session),
    ("agent", Resource::Agent),
    ("query", Resource::Query),
    ("event", Resource::Event),
];

/// Kinds without names. Those without a resource have no counterpart here.
const PLAIN: [(&str, Option<Resource>); 5] = [
    ("acl", Some(Resource::Acl)),
    ("operator", Some(Resource::Operator)),
    ("keyring", Some(Resource::Keyring)),
    ("mesh", None),
    ("peering", None),
];

/// The rules of one kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Names {
    exact: BTreeMap<String, Level>,
    prefixes: BTreeMap<String, Level>,
}

/// The rules of a policy, or of several.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    named: BTreeMap<Resource, Names>,
    plain: BTreeMap<Resource, Level>,
}

/// A text that is no list of rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error(String);

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Failed to parse ACL rules: {}", self.0)
    }
}

impl std::error::Error for Error {}

/// What holds where no rule does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Defaults {
    /// Everything is allowed that no rule forbids.
    pub(crate) allow: bool,
    /// Listing keys needs a rule with `list` or `write`. Else lists have the keys that may be read.
    pub(crate) list_needs_rule: bool,
}

impl Rules {
    /// Reads the rules of a policy.
    ///
    /// # Errors
    ///
    /// For a text that is neither HCL nor JSON, and for rules that do not exist: who wrote them believes that they hold.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let entries = hcl::parse(text).map_err(|error| Error(error.to_string()))?;
        let mut rules = Self::default();
        for (name, value) in entries {
            rules
                .take(&name.to_ascii_lowercase(), value)
                .map_err(Error)?;
        }
        Ok(rules)
    }

    fn take(&mut self, name: &str, value: Value) -> Result<(), String> {
        let plain = PLAIN.iter().find(|(kind, _)| *kind == name);
        if let Some((_, resource)) = plain {
            // Tools that generate policies write an empty string for no rule.
            if value == "" {
                return Ok(());
            }
            let level = level(name, &value)?;
            if let Some(resource) = resource {
                raise(&mut self.plain, *resource, level);
            }
            return Ok(());
        }
        let (kind, is_prefix) = match name.strip_suffix("_prefix") {
            Some(kind) => (kind, true),
            None => (name, false),
        };
        let resource = NAMED.iter().find(|(own, _)| *own == kind);
        let (_, resource) = resource.ok_or_else(|| format!("unknown kind of rule {name:?}"))?;
        let names = self.named.entry(*resource).or_default();
        let levels = if is_prefix {
            &mut names.prefixes
        } else {
            &mut names.exact
        };
        for block in blocks(name, value)? {
            for (label, rule) in block {
                let place = format!("{name} {label:?}");
                for rule in blocks(&place, rule)? {
                    let level = rule_level(&place, &rule)?;
                    if level == Level::List && *resource != Resource::Key {
                        return Err(format!("{place}: only keys have the policy \"list\""));
                    }
                    raise(levels, label.clone(), level);
                }
            }
        }
        Ok(())
    }

    /// Adds the rules of a further policy.
    pub(crate) fn join(&mut self, other: &Self) {
        for (resource, names) in &other.named {
            let own = self.named.entry(*resource).or_default();
            for (name, level) in &names.exact {
                raise(&mut own.exact, name.clone(), *level);
            }
            for (name, level) in &names.prefixes {
                raise(&mut own.prefixes, name.clone(), *level);
            }
        }
        for (resource, level) in &other.plain {
            raise(&mut self.plain, *resource, *level);
        }
    }

    /// Whether they allow something.
    pub(crate) fn may(
        &self,
        resource: Resource,
        name: &str,
        access: Access,
        defaults: Defaults,
    ) -> bool {
        let by_default = defaults.allow && resource != Resource::Acl;
        let allows = |level: Option<Level>| level.map_or(by_default, |level| level.allows(access));
        let named = match resource {
            Resource::KeyPrefix => Resource::Key,
            resource => resource,
        };
        if access == Access::List && !defaults.list_needs_rule {
            return true;
        }
        let Some(names) = self.named.get(&named) else {
            return allows(self.plain.get(&named).copied());
        };
        if resource != Resource::KeyPrefix {
            return allows(names.level(name));
        }
        // All keys below it, whatever their names: the rule around them, and each rule for some of them.
        let around = longest_prefix(&names.prefixes, name);
        let below = names.below(name);
        allows(around)
            && (access != Access::Write || below.into_iter().all(|level| allows(Some(level))))
    }
}

impl Names {
    fn level(&self, name: &str) -> Option<Level> {
        let exact = self.exact.get(name).copied();
        exact.or_else(|| longest_prefix(&self.prefixes, name))
    }

    /// The levels of all rules whose names begin so.
    fn below(&self, prefix: &str) -> Vec<Level> {
        let from = (Bound::Included(prefix), Bound::Unbounded);
        let rules = [&self.exact, &self.prefixes].into_iter();
        let rules = rules.flat_map(|rules| {
            let rules = rules.range::<str, _>(from);
            rules.take_while(|(name, _)| name.starts_with(prefix))
        });
        rules.map(|(_, level)| *level).collect()
    }
}

/// The level of the longest prefix that a name has.
///
/// In order, that one is the last before the name, unless others stand between them. The search goes on at the beginning that such a one
/// and the name have in common: a longer prefix would have come later, and would have been found.
fn longest_prefix(prefixes: &BTreeMap<String, Level>, name: &str) -> Option<Level> {
    let mut upper = name;
    loop {
        let up_to = (Bound::Unbounded, Bound::Included(upper));
        let (nearest, level) = prefixes.range::<str, _>(up_to).next_back()?;
        if name.starts_with(nearest.as_str()) {
            return Some(*level);
        }
        let same = nearest
            .chars()
            .zip(name.chars())
            .take_while(|(a, b)| a == b);
        let common = same.map(|(next, _)| next.len_utf8()).sum();
        upper = &name[..common];
    }
}

fn raise<K: Ord>(levels: &mut BTreeMap<K, Level>, name: K, level: Level) {
    let present = levels.entry(name).or_insert(level);
    *present = level.max(*present);
}

/// The objects that a name stands for: blocks that come again are a list.
fn blocks(place: &str, value: Value) -> Result<Vec<Map<String, Value>>, String> {
    let blocks = match value {
        Value::Array(blocks) => blocks,
        block => vec![block],
    };
    let blocks = blocks.into_iter().map(|block| match block {
        Value::Object(block) => Ok(block),
        _ => Err(format!(
            "{place} needs a block, such as {{ policy = \"read\" }}"
        )),
    });
    blocks.collect()
}

fn rule_level(place: &str, rule: &Map<String, Value>) -> Result<Level, String> {
    // Intentions are those of the service mesh. Any other field might forbid more than the policy does.
    let is = |name: &str, field: &str| name.eq_ignore_ascii_case(field);
    let mut names = rule.keys();
    if let Some(other) = names.find(|name| !is(name, "policy") && !is(name, "intentions")) {
        return Err(format!("{place}: a rule has no field {other:?}"));
    }
    let mut policies = rule.iter().filter(|(name, _)| is(name, "policy"));
    match (policies.next(), policies.next()) {
        (first, None) => level(place, first.map_or(&Value::Null, |(_, value)| value)),
        _ => Err(format!("{place}: the rule has two policies")),
    }
}

fn level(place: &str, value: &Value) -> Result<Level, String> {
    match value.as_str().map(str::to_ascii_lowercase).as_deref() {
        Some("read") => Ok(Level::Read),
        Some("list") if !PLAIN.iter().any(|(kind, _)| *kind == place) => Ok(Level::List),
        Some("write") => Ok(Level::Write),
        Some("deny") => Ok(Level::Deny),
        _ => Err(format!(
            "{place}: the policy must be \"read\", \"write\" or \"deny\", found {value}"
        )),
    }
}

/// The text of a policy that gives one level of everything.
pub(crate) fn of_everything(level: &str) -> String {
    let named = NAMED.iter().map(|(kind, _)| {
        let intentions = match *kind {
            "service" => format!("\n  intentions = \"{level}\""),
            _ => String::new(),
        };
        format!("{kind}_prefix \"\" {{\n  policy = \"{level}\"{intentions}\n}}\n")
    });
    let plain = PLAIN
        .iter()
        .map(|(kind, _)| format!("{kind} = \"{level}\"\n"));
    plain.chain(named).collect()
}

#[cfg(test)]
mod tests;
