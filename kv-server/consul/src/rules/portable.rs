//! Reads policies that releases up to `f57ce735` stored in a normalised form.
//!
//! They stored rules in another letter case or with other line ends as equivalent strict rules, below a comment that holds the submitted
//! text. Clients read the submitted text back, because tools such as Terraform compare it with their own.

use super::Rules;

/// Starts the first line of normalised rules. The submitted text follows as a JSON string.
const SUBMITTED: &str = "# Submitted as: ";

/// The submitted text of normalised rules. None for all others.
pub(crate) fn to_submitted(stored: &str) -> Option<String> {
    let (line, _) = stored.strip_prefix(SUBMITTED)?.split_once('\n')?;
    let text: String = serde_json::from_str(line).ok()?;
    // Anybody can write such a comment, and it must not hide other rules below it.
    (Rules::parse(&text).ok()? == Rules::parse(stored).ok()?).then_some(text)
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn normalised_rules_read_back_as_submitted_unless_they_differ() {
        for (text, strict) in [
            (
                r#"KEY "a" { policy = "list" }"#,
                "key \"a\" { policy = \"list\" }\n",
            ),
            (
                r#"key_prefix "A" { Policy = "write" } key_prefix "" { policy = "deny" }"#,
                "key_prefix \"\" { policy = \"deny\" }\nkey_prefix \"A\" { policy = \"write\" }\n",
            ),
            (r#"operator = """#, ""),
            ("# a\rkeyring = \"deny\"\n", "keyring = \"deny\"\n"),
            ("// a\n{\"acl\": \"read\"}", "acl = \"read\"\n"),
            (
                r#"{"Key": {"é\"\n${a": {"policy": "read"}}}"#,
                "key \"é\\u0022\\u000a\\u0024{a\" { policy = \"read\" }\n",
            ),
        ] {
            let stored = format!("{SUBMITTED}{}\n{strict}", Value::from(text));
            assert_eq!(to_submitted(&stored).as_deref(), Some(text));
            assert_eq!(to_submitted(&format!("{stored}acl = \"write\"\n")), None);
            assert_eq!((to_submitted(text), to_submitted(strict)), (None, None));
        }
    }
}
