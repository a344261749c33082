//! The stored form of a policy's rules, which members of all releases read alike.
//!
//! Every member parses the stored text when it resolves a token. Older members accept only lower case, no empty level, and the strict
//! syntax of [`hcl::is_strict`]. So any other text is stored as equivalent strict rules, below a comment that holds the submitted text.
//! Clients read the submitted text back, because tools such as Terraform compare it with their own.

use std::fmt::Write;

use serde_json::Value;

use super::{Level, NAMED, PLAIN, Rules};
use crate::hcl;

/// Starts the first line of converted rules. The submitted text follows as a JSON string.
const SUBMITTED: &str = "# Submitted as: ";

/// The text to store for submitted rules. None if they can be stored as they are, or are invalid.
pub(crate) fn to_stored(text: &str) -> Option<String> {
    if hcl::is_strict(text) && is_strict(&Value::Object(hcl::parse(text).ok()?), 0) {
        return None;
    }
    let rules = Rules::parse(text).ok()?;
    let mut stored = format!("{SUBMITTED}{}\n", Value::from(text));
    for (kind, resource) in PLAIN {
        if let Some(level) = resource.and_then(|resource| rules.plain.get(&resource)) {
            let _ = writeln!(stored, "{kind} = \"{}\"", word(*level));
        }
    }
    for (kind, resource) in NAMED {
        let Some(names) = rules.named.get(&resource) else {
            continue;
        };
        for (suffix, levels) in [("", &names.exact), ("_prefix", &names.prefixes)] {
            for (name, level) in levels {
                let (name, level) = (escaped(name), word(*level));
                let _ = writeln!(
                    stored,
                    "{kind}{suffix} \"{name}\" {{ policy = \"{level}\" }}"
                );
            }
        }
    }
    Some(stored)
}

/// The submitted text of rules that [`to_stored`] has converted. None for all others.
pub(crate) fn to_submitted(stored: &str) -> Option<String> {
    let (line, _) = stored.strip_prefix(SUBMITTED)?.split_once('\n')?;
    let text: String = serde_json::from_str(line).ok()?;
    // Anybody can write such a comment, and it must not hide other rules below it.
    (to_stored(&text)? == stored).then_some(text)
}

/// Whether all words are in lower case, and no level is empty. Objects have kinds at depth 0, names at depth 1, and fields at depth 2.
fn is_strict(value: &Value, depth: usize) -> bool {
    let is_lower = |word: &str| !word.bytes().any(|byte| byte.is_ascii_uppercase());
    match value {
        Value::String(level) => is_lower(level) && (depth > 1 || !level.is_empty()),
        Value::Array(blocks) => blocks.iter().all(|block| is_strict(block, depth)),
        Value::Object(entries) => entries
            .iter()
            // Older members ignore its value.
            .filter(|(key, _)| depth != 2 || *key != "intentions")
            .all(|(key, inner)| (depth == 1 || is_lower(key)) && is_strict(inner, depth + 1)),
        _ => true,
    }
}

fn word(level: Level) -> &'static str {
    match level {
        Level::Read => "read",
        Level::List => "list",
        Level::Write => "write",
        Level::Deny => "deny",
    }
}

/// A name for an HCL string, in which `$` may start a template.
fn escaped(name: &str) -> String {
    let mut text = String::new();
    for next in name.chars() {
        if next.is_ascii_control() || matches!(next, '"' | '\\' | '$') {
            let _ = write!(text, "\\u{:04x}", u32::from(next));
        } else {
            text.push(next);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lenient_rules_are_stored_as_equal_strict_ones_and_read_back_as_submitted() {
        for text in [
            r#"KEY "a" { policy = "list" }"#,
            r#"key_prefix "A" { Policy = "write" } key_prefix "" { policy = "deny" }"#,
            r#"node "a" { policy = "Read" }"#,
            r#"operator = "Write" acl = "read""#,
            r#"operator = """#,
            "# a\rkeyring = \"deny\"\n",
            "// a\n{\"acl\": \"read\"}",
            r#"{"Key": {"é\"\\\n\u0000${a": {"policy": "read"}}}"#,
        ] {
            let stored = to_stored(text).unwrap();
            assert_eq!(to_stored(&stored), None, "{stored}");
            assert_eq!(Rules::parse(&stored), Rules::parse(text), "{stored}");
            assert_eq!(to_submitted(&stored).as_deref(), Some(text));
            assert_eq!(to_submitted(&format!("{stored}acl = \"write\"\n")), None);
        }
    }

    #[test]
    fn strict_rules_are_stored_unchanged() {
        for text in [
            "",
            "# A\r\nkey \"A\" { policy = \"read\" }\r\nkey \"B\" { policy = \"deny\" }\r\n",
            r#" {"service": {"Web": {"policy": "read", "intentions": ""}}}"#,
        ] {
            assert_eq!((to_stored(text), to_submitted(text)), (None, None));
        }
    }
}
