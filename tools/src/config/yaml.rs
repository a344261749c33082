//! etcd's configuration file. Its keys are the names of the flags, but for some that stand in sections, and durations are
//! numbers of nanoseconds. A value that is left out after its key does not count, as in etcd.
//!
//! The crate reads YAML as events; this makes texts of them, as a flag would have them.

use saphyr_parser::{Event, Parser, ScalarStyle, ScanError, Span, StrInput};

use super::file::Entry;
use super::options::{Kind, Opt, find};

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

/// What a section sets.
fn in_section(
    section: &str,
    key: &str,
) -> Option<&'static (&'static str, &'static str, Option<&'static str>)> {
    SECTIONS
        .iter()
        .find(|(of, known, _)| (*of, *known) == (section, key))
}

fn is_section(key: &str) -> bool {
    SECTIONS.iter().any(|(section, ..)| *section == key)
}

/// Reads a file; an error begins with its line.
pub(super) fn read(text: &str) -> Result<Vec<Entry>, String> {
    let mut events = Events(Parser::new_from_str(text));
    let mut entries = Vec::new();
    loop {
        let (event, line) = events.next()?;
        match event {
            Event::StreamStart | Event::DocumentStart(_) | Event::DocumentEnd => {}
            Event::StreamEnd => return Ok(entries),
            Event::MappingStart(..) if entries.is_empty() => mapping(&mut events, &mut entries)?,
            Event::Scalar(text, ..) if text.is_empty() => {}
            _ => {
                return Err(format!(
                    "{line}: expected one mapping of `key: value` pairs"
                ));
            }
        }
    }
}

/// The keys of the file.
fn mapping(events: &mut Events<'_>, entries: &mut Vec<Entry>) -> Result<(), String> {
    while let Some((key, line)) = events.key()? {
        if !is_section(&key) {
            let opt = find(&key);
            let entry = value(events, &key, line, opt)?;
            // An unknown key is reported even without a value.
            if opt.is_none() || !entry.value.is_empty() {
                entries.push(entry);
            }
            continue;
        }
        match events.next()?.0 {
            Event::MappingStart(..) => {}
            Event::Scalar(text, ..) if is_null(&text) => continue,
            _ => {
                return Err(format!(
                    "{line}: {key}: expected keys that are indented below it"
                ));
            }
        }
        while let Some((inner, line)) = events.key()? {
            let name = format!("{key}.{inner}");
            let Some((_, _, option)) = in_section(&key, &inner) else {
                return Err(format!("{line}: unknown key {name:?}"));
            };
            let opt = option.and_then(find);
            let entry = value(events, &name, line, opt)?;
            match option {
                _ if entry.value.is_empty() => {}
                Some(option) => entries.push(Entry {
                    key: (*option).to_owned(),
                    ..entry
                }),
                None if entry.value == "false" => {}
                None => return Err(format!("{line}: {name} is not supported; remove it")),
            }
        }
    }
    Ok(())
}

/// The value of a key; empty where there is none.
fn value(
    events: &mut Events<'_>,
    key: &str,
    line: usize,
    opt: Option<&Opt>,
) -> Result<Entry, String> {
    let wrong = || format!("{line}: {key}: expected text, a number, true, false or a list of them");
    let text = match events.next()?.0 {
        Event::Scalar(text, style, ..) => scalar(&text, style, opt),
        Event::SequenceStart(..) => {
            let mut items = Vec::new();
            loop {
                match events.next()?.0 {
                    Event::Scalar(text, style, ..) => items.push(scalar(&text, style, opt)),
                    Event::SequenceEnd => break items.join(","),
                    _ => return Err(wrong()),
                }
            }
        }
        _ => return Err(wrong()),
    };
    Ok(Entry {
        key: key.to_owned(),
        value: text,
        line,
    })
}

fn is_null(text: &str) -> bool {
    matches!(text, "" | "~" | "null" | "Null" | "NULL")
}

/// A value as a flag would have it. Without quotes some words are none: etcd reads them as YAML 1.1 has them.
fn scalar(text: &str, style: ScalarStyle, opt: Option<&Opt>) -> String {
    if style != ScalarStyle::Plain {
        return text.to_owned();
    }
    let lower = text.to_ascii_lowercase();
    match (opt.map(|opt| opt.kind), lower.as_str()) {
        _ if is_null(text) => String::new(),
        (Some(Kind::Bool), "yes" | "on" | "y") => "true".to_owned(),
        (Some(Kind::Bool), "no" | "off" | "n") => "false".to_owned(),
        (Some(Kind::Duration), number) if number.parse::<u64>().is_ok() => format!("{number}ns"),
        _ => text.to_owned(),
    }
}

/// The events of a file, each with its line.
struct Events<'a>(Parser<'a, StrInput<'a>>);

impl<'a> Events<'a> {
    fn next(&mut self) -> Result<(Event<'a>, usize), String> {
        match self.0.next() {
            Some(Ok((event, Span { start, .. }))) => Ok((event, start.line())),
            Some(Err(error)) => Err(told(&error)),
            None => Ok((Event::StreamEnd, 0)),
        }
    }

    /// The next key of a mapping; none at its end.
    fn key(&mut self) -> Result<Option<(String, usize)>, String> {
        match self.next()? {
            (Event::Scalar(key, ..), line) => Ok(Some((key.into_owned(), line))),
            (Event::MappingEnd, _) => Ok(None),
            (_, line) => Err(format!("{line}: expected a key, such as `name: a`")),
        }
    }
}

fn told(error: &ScanError) -> String {
    format!("{}: {}", error.marker().line(), error.info())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(text: &str) -> Vec<(String, String)> {
        let entries = read(text).unwrap();
        let pairs = entries.into_iter().map(|entry| (entry.key, entry.value));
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
            ("name: &a b\ndata-dir: *a", "2: data-dir: expected text"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.starts_with(expected), "{text}: {error}");
        }
    }
}
