//! etcd's configuration file. Its keys are the names of the flags, but for some that stand in sections, and durations are
//! numbers of nanoseconds. A value that is left out after its key does not count, as in etcd.
//!
//! [`tree`] parses the file; this makes texts of its values, as a flag would have them. etcd skips keys that it does not know. Here they
//! are mistakes, because a misspelt key may be one that protects the server.

mod tree;

use super::found::{Entry, Found, Mistake};
use super::options::{Kind, Opt, find};
use tree::{Node, Pair};

/// Keys of older versions that etcd 3.6 skips too, and what replaces them. None of them protects anything.
const RETIRED: &[(&str, &str)] = &[
    ("debug", "use log-level"),
    ("log-package-levels", "use log-level"),
    ("log-output", "use log-outputs"),
    ("enable-v2", "etcd's version 2 API is not supported"),
];

/// Section, key, and the option that the key sets; `None` for an option of etcd that does not exist here.
const SECTIONS: &[(&str, &str, Option<&str>)] = &[
    (CLIENT, "cert-file", Some("cert-file")),
    (CLIENT, "key-file", Some("key-file")),
    (CLIENT, "client-cert-file", Some("client-cert-file")),
    (CLIENT, "client-key-file", Some("client-key-file")),
    (CLIENT, "client-cert-auth", Some("client-cert-auth")),
    (CLIENT, "trusted-ca-file", Some("trusted-ca-file")),
    (CLIENT, "auto-tls", Some("auto-tls")),
    (
        CLIENT,
        "allowed-hostname",
        Some("client-cert-allowed-hostname"),
    ),
    (CLIENT, "allowed-cn", None),
    (CLIENT, "ca-file", None),
    (PEER, "ca-file", None),
    (CLIENT, "skip-client-san-verification", None),
    (PEER, "cert-file", Some("peer-cert-file")),
    (PEER, "key-file", Some("peer-key-file")),
    (PEER, "client-cert-file", Some("peer-client-cert-file")),
    (PEER, "client-key-file", Some("peer-client-key-file")),
    (PEER, "client-cert-auth", Some("peer-client-cert-auth")),
    (PEER, "trusted-ca-file", Some("peer-trusted-ca-file")),
    (PEER, "auto-tls", Some("peer-auto-tls")),
    (PEER, "allowed-cn", Some("peer-cert-allowed-cn")),
    (PEER, "allowed-hostname", Some("peer-cert-allowed-hostname")),
    (
        PEER,
        "skip-client-san-verification",
        Some("peer-skip-client-san-verification"),
    ),
    ("socket-options", "reuse-port", Some("socket-reuse-port")),
    (
        "socket-options",
        "reuse-address",
        Some("socket-reuse-address"),
    ),
];
const CLIENT: &str = "client-transport-security";
const PEER: &str = "peer-transport-security";

/// What a key of a section sets. Many files have the name of the flag there, such as `peer-client-cert-auth`.
fn in_section(
    section: &str,
    key: &str,
) -> Option<&'static (&'static str, &'static str, Option<&'static str>)> {
    SECTIONS
        .iter()
        .find(|(of, known, option)| *of == section && (*known == key || *option == Some(key)))
}

fn is_section(key: &str) -> bool {
    SECTIONS.iter().any(|(section, ..)| *section == key)
}

/// Reads a file to its end, unless its syntax is wrong.
pub(super) fn read(text: &str) -> Found {
    let mut found = Found::default();
    match tree::read(text) {
        Ok(pairs) => pairs.iter().for_each(|pair| top_level(pair, &mut found)),
        Err(mistake) => found.mistakes.push(mistake),
    }
    found
}

fn top_level(pair: &Pair, found: &mut Found) {
    let key = pair.key.as_str();
    // By convention such a key only holds anchors.
    if key.starts_with("x-") {
        return;
    }
    if is_section(key) {
        return section(pair, found);
    }
    let opt = find(key);
    let entry = entry(pair, key, opt);
    match (entry, RETIRED.iter().find(|(name, _)| *name == key)) {
        (Err(mistake), _) => found.mistakes.push(mistake),
        (Ok(entry), Some(_)) if matches!(entry.value.as_str(), "" | "false") => {}
        (Ok(_), Some(retired)) => found.ignored.push(*retired),
        // An unknown key is reported even without a value.
        (Ok(entry), None) if opt.is_some() && entry.value.is_empty() => {}
        (Ok(entry), None) => found.entries.push(entry),
    }
}

fn section(Pair { key, line, value }: &Pair, found: &mut Found) {
    let Node::Mapping(pairs) = &**value else {
        if !value.is_null() {
            let text = format!("{key}: expected keys that are indented below it");
            found.mistakes.push(Mistake::new(*line, &text));
        }
        return;
    };
    for pair in pairs {
        match in_a_section(key, pair) {
            Ok(entry) => found.entries.extend(entry),
            Err(mistake) => found.mistakes.push(mistake),
        }
    }
}

fn in_a_section(section: &str, pair: &Pair) -> Result<Option<Entry>, Mistake> {
    let name = format!("{section}.{}", pair.key);
    let Some((_, _, option)) = in_section(section, &pair.key) else {
        return Err(Mistake::new(pair.line, &format!("unknown key {name:?}")));
    };
    let entry = entry(pair, &name, option.and_then(find))?;
    match option {
        _ if entry.value.is_empty() => Ok(None),
        Some(option) => Ok(Some(Entry {
            key: (*option).to_owned(),
            ..entry
        })),
        None if entry.value == "false" => Ok(None),
        None => {
            let advice = match pair.key.as_str() {
                "ca-file" => "use trusted-ca-file and client-cert-auth",
                _ => "remove it",
            };
            Err(Mistake::new(
                pair.line,
                &format!("{name} is not supported; {advice}"),
            ))
        }
    }
}

/// The value of a key; empty where there is none.
fn entry(pair: &Pair, name: &str, opt: Option<&Opt>) -> Result<Entry, Mistake> {
    let value = match &*pair.value {
        Node::Sequence(items) => {
            let items: Option<Vec<_>> = items.iter().map(|item| scalar(item, opt)).collect();
            items.map(|items| items.join(","))
        }
        other => scalar(other, opt),
    };
    let wrong = || {
        let text = format!("{name}: expected text, a number, true, false or a list of them");
        Mistake::new(pair.line, &text)
    };
    Ok(Entry {
        key: name.to_owned(),
        value: value.ok_or_else(wrong)?,
        line: pair.line,
    })
}

/// A value as a flag would have it. Without quotes, etcd reads booleans and numbers as YAML 1.1 has them.
fn scalar(node: &Node, opt: Option<&Opt>) -> Option<String> {
    let Node::Scalar { text, is_plain } = node else {
        return None;
    };
    if node.is_null() {
        return Some(String::new());
    }
    let lower = text.to_ascii_lowercase();
    let opt = opt.filter(|_| *is_plain);
    let is_number = opt.is_some_and(|opt| opt.default.parse::<i64>().is_ok());
    Some(
        match (opt.map(|opt| opt.kind), lower.as_str(), integer(&lower)) {
            (Some(Kind::Bool), "yes" | "on" | "y", _) => "true".to_owned(),
            (Some(Kind::Bool), "no" | "off" | "n", _) => "false".to_owned(),
            (Some(Kind::Duration), _, Some(number @ 0..)) => format!("{number}ns"),
            (_, _, Some(number)) if is_number => number.to_string(),
            _ => text.clone(),
        },
    )
}

/// A whole number in any form of YAML 1.1, in lower case: `10_000`, `0x2710`, `023420` (octal), `1e4` or `10000.0`.
fn integer(text: &str) -> Option<i128> {
    /// Larger floating-point numbers are not exact.
    const EXACT_MAX: f64 = (1_u64 << 53) as f64;
    let text = text.replace('_', "");
    let (sign, digits) = match text.strip_prefix('-') {
        Some(digits) => (-1, digits),
        None => (1, text.strip_prefix('+').unwrap_or(&text)),
    };
    let radixes = [("0x", 16), ("0b", 2), ("0o", 8), ("0", 8), ("", 10)];
    let whole = radixes
        .iter()
        .find_map(|(prefix, radix)| u64::from_str_radix(digits.strip_prefix(prefix)?, *radix).ok());
    let is_exact = |number: &f64| number.fract() == 0.0 && (0.0..=EXACT_MAX).contains(number);
    let float = || Some(digits.parse().ok().filter(is_exact)? as u64);
    Some(sign * i128::from(whole.or_else(float)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(text: &str) -> Vec<(String, String)> {
        let found = read(text);
        assert_eq!(found.mistakes, [], "{text}");
        let pairs = found
            .entries
            .into_iter()
            .map(|entry| (entry.key, entry.value));
        pairs.collect()
    }

    #[test]
    fn values_are_texts_as_flags_have_them() {
        for (text, value) in [
            ("name: a", "a"),
            ("name: 'it''s'", "it's"),
            ("name: 010 # a comment", "010"),
            ("name: \"null\"", "null"),
            ("max-txn-ops: 128", "128"),
            ("snapshot-count: 10_000", "10000"),
            ("snapshot-count: 0x2710", "10000"),
            ("snapshot-count: 10000.0", "10000"),
            ("snapshot-count: 010000", "4096"),
            ("snapshot-count: 1.5", "1.5"),
            ("snapshot-count: 1e30", "1e30"),
            ("quota-backend-bytes: 8e9", "8000000000"),
            ("quota-backend-bytes: 8.589934592e+09", "8589934592"),
            ("quota-backend-bytes: -1", "-1"),
            ("grpc-keepalive-min-time: 5e9", "5000000000ns"),
            ("initial-cluster-token: 8e9", "8e9"),
            ("pre-vote: true", "true"),
            ("pre-vote: Yes", "yes"),
            ("proxy: off", "off"),
            ("log-outputs: [stderr, stdout]", "stderr,stdout"),
            ("log-outputs:\n- stderr\n- stdout", "stderr,stdout"),
            ("grpc-keepalive-min-time: 5000000000", "5000000000ns"),
            ("grpc-keepalive-min-time: 5s", "5s"),
            ("auto-compaction-retention: \"1\"", "1"),
        ] {
            let value = value.replace("yes", "true");
            let (name, _) = text.split_once(':').unwrap();
            assert_eq!(pairs(text), [(name.to_owned(), value)], "{text}");
        }
        for text in [
            "name:",
            "name: ~",
            "name: ''",
            "log-outputs: []",
            "",
            "---\n",
            "# x",
        ] {
            assert_eq!(pairs(text), [], "{text}");
        }
    }

    #[test]
    fn sections_set_the_options_of_their_side() {
        let text = "client-transport-security:\n  cert-file: a\n  key-file:\n  client-cert-auth: false\n\
                    peer-transport-security:\n  cert-file: b\n  allowed-cn: [x, y]\n\
                    socket-options: {reuse-address: true}\nname: c\n";
        let expected = [
            ("cert-file", "a"),
            ("client-cert-auth", "false"),
            ("peer-cert-file", "b"),
            ("peer-cert-allowed-cn", "x,y"),
            ("socket-reuse-address", "true"),
            ("name", "c"),
        ];
        let expected = expected.map(|(key, value)| (key.to_owned(), value.to_owned()));
        assert_eq!(pairs(text), expected);
        assert_eq!(
            pairs("client-transport-security:\npeer-transport-security: null\n"),
            []
        );
    }

    #[test]
    fn aliases_and_merge_keys_are_resolved() {
        let text = "x-tls: &tls {cert-file: a, key-file: b}\nname: &name c\ndata-dir: *name\n\
                    client-transport-security: *tls\n\
                    peer-transport-security:\n  <<: *tls\n  key-file: d\n  peer-client-cert-auth: yes\n";
        let expected = [
            ("name", "c"),
            ("data-dir", "c"),
            ("cert-file", "a"),
            ("key-file", "b"),
            ("peer-key-file", "d"),
            ("peer-client-cert-auth", "true"),
            ("peer-cert-file", "a"),
        ];
        let expected = expected.map(|(key, value)| (key.to_owned(), value.to_owned()));
        assert_eq!(pairs(text), expected);
    }

    #[test]
    fn mistake_is_told_with_its_line() {
        for (text, expected) in [
            ("name: a\ndata-dir: {b: c}", "2: data-dir: expected text"),
            (
                "name: a\nlog-outputs: [[b]]",
                "2: log-outputs: expected text",
            ),
            (
                "client-transport-security: a",
                "1: client-transport-security: expected keys",
            ),
            (
                "client-transport-security:\n  crt-file: a",
                "2: unknown key \"client-transport-security.crt-file\"",
            ),
            (
                "client-transport-security:\n  allowed-cn: [a]",
                "2: client-transport-security.allowed-cn is not supported",
            ),
            ("name: a\n---\nname: b", "3: expected one mapping"),
            ("- a", "1: expected one mapping"),
            ("name: 'a", "1: "),
            ("peer-transport-security:\n\tcert-file: a", "2: "),
            ("name: &a [*a]", "1: an alias refers"),
            ("name: a\n<<: b", "2: <<: expected a mapping"),
            (
                "name: [[[[[[[[[[[[[[[[[[[[a]]]]]]]]]]]]]]]]]]]]",
                "1: the value is nested",
            ),
            (
                "peer-transport-security:\n  ca-file: a",
                "2: peer-transport-security.ca-file is not supported",
            ),
        ] {
            let Mistake { line, text: error } = read(text).mistakes.remove(0);
            let error = format!("{line}: {error}");
            assert!(error.starts_with(expected), "{text}: {error}");
        }
    }
}
