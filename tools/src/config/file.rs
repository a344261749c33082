//! A configuration file: its encoding, its language (TOML or YAML), and the options that its keys set.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use toml::{Spanned, Value};

use super::layers::{Origin, Setting};
use super::options::{Opt, find, options};
use super::yaml;

/// One key with its value as a flag would have it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) key: String,
    pub(super) value: String,
    pub(super) line: usize,
}

/// The options that a file sets, by name.
pub(super) fn read(path: &Path) -> Result<BTreeMap<&'static str, Setting>, String> {
    let wrong = |error: String| format!("configuration file {}: {error}", path.display());
    let bytes = fs::read(path).map_err(|error| wrong(error.to_string()))?;
    parse(path, text(&bytes).map_err(wrong)?)
}

/// The text of a file, without the mark that some editors put before it.
fn text(bytes: &[u8]) -> Result<&str, String> {
    let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
    if bytes.starts_with(b"\xff\xfe") || bytes.starts_with(b"\xfe\xff") || bytes.contains(&0) {
        return Err("it is in UTF-16 or UTF-32; save it as UTF-8".to_owned());
    }
    std::str::from_utf8(bytes).map_err(|error| {
        let line = line_at(bytes, error.valid_up_to());
        format!("line {line} is not in UTF-8; save the file as UTF-8")
    })
}

fn line_at(text: &[u8], offset: usize) -> usize {
    text[..offset].iter().filter(|byte| **byte == b'\n').count() + 1
}

fn parse(path: &Path, text: &str) -> Result<BTreeMap<&'static str, Setting>, String> {
    let entries = if is_yaml(text) {
        yaml::read(text).map_err(|error| format!("{}:{error}", path.display()))?
    } else {
        toml_entries(path, text)?
    };
    let mut settings: BTreeMap<_, Setting> = BTreeMap::new();
    for Entry { key, value, line } in entries {
        let at = format!("{}:{line}", path.display());
        let opt = find(&key).ok_or_else(|| match closest(&key) {
            Some(near) => format!("{at}: unknown key {key:?}; did you mean {near:?}"),
            None => format!("{at}: unknown key {key:?}; `flotilla server --help` lists the keys"),
        })?;
        // An option may stand there under an older name as well, for the sake of an older program.
        if settings
            .get(opt.name)
            .is_some_and(|other| other.value != value)
        {
            return Err(format!("{at}: {key} is set twice, with different values"));
        }
        let origin = Origin::File(path.to_owned(), line);
        settings.insert(opt.name, Setting { value, origin });
    }
    Ok(settings)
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

fn toml_entries(path: &Path, text: &str) -> Result<Vec<Entry>, String> {
    let table: BTreeMap<String, Spanned<Value>> = toml::from_str(text)
        .map_err(|error| format!("configuration file {}: {error}", path.display()))?;
    let entry = |(key, value): (String, Spanned<Value>)| {
        let line = line_at(text.as_bytes(), value.span().start);
        let value = toml_value(value.into_inner()).map_err(|found| {
            format!(
                "{}:{line}: {key}: expected text, a number, true, false or a list of text, found {found}",
                path.display()
            )
        })?;
        Ok(Entry { key, value, line })
    };
    table.into_iter().map(entry).collect()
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

fn edit_distance(a: &str, b: &str) -> usize {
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
    fn parse_file_list_is_joined_and_table_is_refused() {
        let text = "listen-client-urls = [\"http://a:1\", \"http://b:2\"]";
        let settings = parse(Path::new("f"), text).unwrap();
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
            parse(Path::new("f"), &text).map(|found| found["max-learners"].value.clone())
        };
        assert_eq!(read(2), Ok("2".to_owned()));
        assert!(read(3).unwrap_err().contains("different values"));
    }

    #[test]
    fn parse_first_key_tells_the_language() {
        let read = |text: &str| parse(Path::new("f"), text).map(|found| found.len());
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
        assert_eq!(text(b"\xef\xbb\xbfname: a"), Ok("name: a"));
        assert_eq!(text("name: \u{e9}".as_bytes()), Ok("name: \u{e9}"));
        let with_mark: Vec<u8> = utf16("\u{feff}name: a");
        let without_mark: Vec<u8> = utf16("name: a");
        for bytes in [with_mark, without_mark] {
            assert!(text(&bytes).unwrap_err().contains("UTF-16"));
        }
        let error = text(b"name: a\n# caf\xe9\n").unwrap_err();
        assert!(error.starts_with("line 2 is not in UTF-8"), "{error}");
    }
}
