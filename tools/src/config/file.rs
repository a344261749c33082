//! A configuration file: its encoding, its language (TOML or YAML), and the options that its keys set.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use toml::{Spanned, Value};

use super::found::{Entry, Found, Ignored, Mistake};
use super::layers::{Origin, Setting};
use super::options::{Opt, find, options};
use super::yaml;

/// What a file says.
#[derive(Debug, Default)]
pub(super) struct Contents {
    /// By the name of the option.
    pub(super) settings: BTreeMap<&'static str, Setting>,
    pub(super) ignored: Ignored,
}

/// Reads a file. The error has a line for each bad key.
pub(super) fn read(path: &Path) -> Result<Contents, String> {
    let wrong = |error: String| format!("configuration file {}: {error}", path.display());
    let bytes = fs::read(path).map_err(|error| wrong(error.to_string()))?;
    parse(path, &text(&bytes).map_err(wrong)?)
}

fn text(bytes: &[u8]) -> Result<String, String> {
    let text = multiraft::text::decode(bytes)?;
    match text.contains('\0') {
        true => Err(
            "it has NUL bytes, as UTF-32 and UTF-16 without a byte-order mark do; save it as UTF-8"
                .to_owned(),
        ),
        false => Ok(text),
    }
}

fn line_at(text: &[u8], offset: usize) -> usize {
    text[..offset].iter().filter(|byte| **byte == b'\n').count() + 1
}

fn parse(path: &Path, text: &str) -> Result<Contents, String> {
    let Found {
        entries,
        ignored,
        mut mistakes,
    } = match is_yaml(text) {
        true => yaml::read(text),
        false => toml_entries(path, text)?,
    };
    let mut settings: BTreeMap<_, Setting> = BTreeMap::new();
    let mut unsupported = Vec::new();
    for Entry { key, value, line } in entries {
        let Some(opt) = find(&key) else {
            let text = match closest(&key) {
                Some(near) => format!("unknown key {key:?}; did you mean {near:?}"),
                None => format!("unknown key {key:?}; `flotilla server --help` lists the keys"),
            };
            mistakes.push(Mistake { line, text });
            continue;
        };
        // An option may stand there under an older name as well, for the sake of an older program.
        if settings
            .get(opt.name)
            .is_some_and(|other| other.value != value)
        {
            let text = format!("{key} is set twice, with different values");
            mistakes.push(Mistake { line, text });
            continue;
        }
        if let Some(why) = opt.refusal(&value) {
            let text = format!("{key}: {why}");
            unsupported.push(Mistake { line, text });
        }
        let origin = Origin::File(path.to_owned(), line);
        settings.insert(opt.name, Setting { value, origin });
    }
    // Unsupported values alone are refused later, because a flag may override them.
    if mistakes.is_empty() {
        return Ok(Contents { settings, ignored });
    }
    mistakes.append(&mut unsupported);
    let mut lines = BTreeMap::<usize, Vec<String>>::new();
    for Mistake { line, text } in mistakes {
        let text = format!("{}:{line}: {text}", path.display());
        lines.entry(line).or_default().push(text);
    }
    Err(Vec::from_iter(lines.into_values().flatten()).join("\n"))
}

/// Whether a file is in YAML, as the first line that says something tells: no key of ours has a colon or an equals sign. One that
/// could be either is TOML.
fn is_yaml(text: &str) -> bool {
    let mut lines = text.lines().map(str::trim_start);
    let first = lines.find(|line| !line.is_empty() && !line.starts_with('#'));
    let first = first.unwrap_or_default();
    let is_begun = ["---", "%", "{"]
        .iter()
        .any(|begin| first.starts_with(begin));
    is_begun
        || first
            .find([':', '='])
            .is_some_and(|at| first[at..].starts_with(':'))
}

fn toml_entries(path: &Path, text: &str) -> Result<Found, String> {
    let table: BTreeMap<String, Spanned<Value>> = toml::from_str(text)
        .map_err(|error| format!("configuration file {}: {error}", path.display()))?;
    let mut found = Found::default();
    for (key, value) in table {
        let line = line_at(text.as_bytes(), value.span().start);
        match toml_value(value.into_inner()) {
            Ok(value) => found.entries.push(Entry { key, value, line }),
            Err(kind) => {
                let text = format!(
                    "{key}: expected text, a number, true, false or a list of text, found {kind}"
                );
                found.mistakes.push(Mistake { line, text });
            }
        }
    }
    Ok(found)
}

/// A value as a flag would have it; a list is joined by commas.
fn toml_value(value: Value) -> Result<String, &'static str> {
    match value {
        Value::String(text) => Ok(text),
        Value::Integer(number) => Ok(number.to_string()),
        Value::Boolean(flag) => Ok(flag.to_string()),
        Value::Array(items) => {
            let texts: Result<Vec<String>, _> = items
                .into_iter()
                .map(|item| match item {
                    Value::String(text) => Ok(text),
                    other => Err(other.type_str()),
                })
                .collect();
            Ok(texts?.join(","))
        }
        other => Err(other.type_str()),
    }
}

/// The option whose name is nearest to a mistyped one, if any is near.
fn closest(key: &str) -> Option<&'static str> {
    let key = key.replace('_', "-");
    let near = |opt: &&Opt| edit_distance(&key, opt.name);
    let best = options().min_by_key(near)?;
    (near(&best) <= 2).then_some(best.name)
}

pub(super) fn edit_distance(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().collect();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, from) in a.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, to) in b.iter().enumerate() {
            let replaced = diagonal + usize::from(from != *to);
            diagonal = row[j + 1];
            row[j + 1] = replaced.min(row[j] + 1).min(diagonal + 1);
        }
    }
    row[b.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_file_unknown_key_names_line_and_nearest_key() {
        let error = parse(Path::new("f.toml"), "name = \"a\"\ndata_dri = \"b\"\n").unwrap_err();
        assert_eq!(
            error,
            "f.toml:2: unknown key \"data_dri\"; did you mean \"data-dir\""
        );
    }

    #[test]
    fn parse_file_with_many_bad_keys_reports_all_in_order() {
        let text = "wal-dir: a\nclient-cert-aut: true\ndebug: false\nname: {a: b}\n\
                    peer-transport-security:\n  trusted-ca: a\nforce-new-cluster: False\n";
        let error = parse(Path::new("f"), text).unwrap_err();
        let places: Vec<_> = error.lines().map(|line| &line[..4]).collect();
        assert_eq!(places, ["f:1:", "f:2:", "f:4:", "f:6:"], "{error}");
    }

    #[test]
    fn parse_file_names_keys_of_older_etcd_that_ask_for_something() {
        let text = "debug: false\nlog-package-levels:\nenable-v2: true\nlog-output: default\n";
        let contents = parse(Path::new("f"), text).unwrap();
        let ignored: Vec<_> = contents.ignored.iter().map(|(key, _)| *key).collect();
        assert_eq!(ignored, ["enable-v2", "log-output"]);
        assert!(contents.settings.is_empty());
    }

    #[test]
    fn parse_file_list_is_joined_and_table_is_refused() {
        let text = "listen-client-urls = [\"http://a:1\", \"http://b:2\"]";
        let settings = parse(Path::new("f"), text).unwrap().settings;
        assert_eq!(
            settings["listen-client-urls"].value,
            "http://a:1,http://b:2"
        );
        assert!(parse(Path::new("f"), "[name]\nx = 1\n").is_err());
    }

    #[test]
    fn parse_option_under_both_names_is_taken_if_they_agree() {
        let read = |new: u8| {
            let text = format!("max-learners = {new}\nexperimental-max-learners = 2\n");
            parse(Path::new("f"), &text).map(|found| found.settings["max-learners"].value.clone())
        };
        assert_eq!(read(2), Ok("2".to_owned()));
        assert!(read(3).unwrap_err().contains("different values"));
    }

    #[test]
    fn parse_first_key_tells_the_language() {
        let read = |text: &str| parse(Path::new("f"), text).map(|found| found.settings.len());
        for text in [
            "name = 'a:b'\n",
            "# a: comment\n\n  name='http://x:1'\n",
            "name: a=b\n",
            "# a = comment\n---\nname: a\n",
            "{\"name\": \"a\"}",
            "\"name\" : a\r\n",
        ] {
            assert_eq!(read(text), Ok(1), "{text}");
        }
        for text in ["", "# nothing\n", "\n\r\n"] {
            assert_eq!(read(text), Ok(0), "{text}");
        }
        assert!(read("name: a\nname: b\n").unwrap_err().starts_with("f:2: "));
        assert!(
            read("name").unwrap_err().contains("TOML"),
            "{:?}",
            read("name")
        );
    }

    #[test]
    fn text_is_what_editors_save_or_a_message_that_names_the_encoding() {
        let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let with_mark: Vec<u8> = utf16("\u{feff}name: a");
        let without_mark: Vec<u8> = utf16("name: a");
        for bytes in [b"\xef\xbb\xbfname: a", &with_mark[..]] {
            assert_eq!(text(bytes).unwrap(), "name: a");
        }
        assert!(text(&without_mark).unwrap_err().contains("UTF-16"));
        let error = text(b"name: a\n# caf\xe9\n").unwrap_err();
        assert!(error.starts_with("line 2: not valid UTF-8"), "{error}");
    }
}
