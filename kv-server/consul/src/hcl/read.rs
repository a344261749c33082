//! The reader of HCL itself: one pass over the text, without a list of tokens.

use serde_json::{Map, Value};

use super::{DEPTH_MAX, Error, Lines, add, number};
use crate::quoted;

/// The offset of the first character that is neither white space nor in a comment.
pub(super) fn start(text: &str) -> Result<usize, Error> {
    let lines = None;
    let mut reader = Reader { text, at: 0, lines };
    reader.skip()?;
    Ok(reader.at)
}

pub(super) fn read<'a>(
    text: &'a str,
    lines: Option<&'a mut Lines>,
) -> Result<Map<String, Value>, Error> {
    let mut reader = Reader { text, at: 0, lines };
    if let Some(at) = text.find('\0') {
        reader.at = at;
        return Err(reader.wrong("a zero byte"));
    }
    reader.entries(0, None)
}

struct Reader<'a> {
    text: &'a str,
    at: usize,
    lines: Option<&'a mut Lines>,
}

impl<'a> Reader<'a> {
    fn rest(&self) -> &'a str {
        &self.text[self.at..]
    }

    fn next(&self) -> Option<char> {
        self.rest().chars().next()
    }

    /// Goes on behind a text, if that comes next.
    fn take(&mut self, text: &str) -> bool {
        let is_next = self.rest().starts_with(text);
        if is_next {
            self.at += text.len();
        }
        is_next
    }

    /// Takes characters as long as they are such.
    fn while_are(&mut self, is_such: impl Fn(char) -> bool) -> &'a str {
        let rest = self.rest();
        let end = rest.find(|next| !is_such(next)).unwrap_or(rest.len());
        self.at += end;
        &rest[..end]
    }

    fn wrong(&self, why: impl Into<String>) -> Error {
        let before = &self.text[..self.at];
        let line_start = before.rfind('\n').map_or(0, |newline| newline + 1);
        Error {
            line: before.matches('\n').count() + 1,
            column: before[line_start..].chars().count() + 1,
            why: why.into(),
        }
    }

    fn unexpected(&self, expected: &str) -> Error {
        let found = match self.next() {
            Some(next) => format!("{next:?}"),
            None => "the end".to_owned(),
        };
        self.wrong(format!("expected {expected}, found {found}"))
    }

    /// Skips white space and comments.
    fn skip(&mut self) -> Result<(), Error> {
        loop {
            self.while_are(|next| matches!(next, ' ' | '\t' | '\r' | '\n'));
            if self.rest().starts_with('#') || self.rest().starts_with("//") {
                self.while_are(|next| !matches!(next, '\n' | '\r'));
            } else if self.rest().starts_with("/*") {
                let end = self.rest()[2..].find("*/");
                let end = end.ok_or_else(|| self.wrong("unterminated comment"))?;
                self.at += end + 4;
            } else {
                return Ok(());
            }
        }
    }

    /// The entries up to a closing brace, or to the end of the text.
    fn entries(&mut self, depth: usize, end: Option<char>) -> Result<Map<String, Value>, Error> {
        let mut entries = Map::new();
        self.record_block();
        let outer = self.lines.as_ref().map_or(0, |lines| lines.depth());
        loop {
            self.skip()?;
            if self.next() == end {
                self.at += end.map_or(0, char::len_utf8);
                return Ok(entries);
            }
            let start = self.at;
            let (name, value) = self.entry(depth)?;
            if let Some(lines) = &mut self.lines {
                lines.return_to(outer);
            }
            add(&mut entries, name, value).map_err(|why| {
                self.at = start;
                self.wrong(why)
            })?;
            self.skip()?;
            self.take(",");
        }
    }

    fn record_block(&mut self) {
        if let Some(lines) = &mut self.lines {
            lines.open(&self.text[..self.at]);
        }
    }

    /// Reads a name or a label, and records its line.
    fn key(&mut self) -> Result<String, Error> {
        let name = self.name()?;
        if let Some(lines) = &mut self.lines {
            lines.enter(&name, &self.text[..self.at]);
        }
        Ok(name)
    }

    /// `name = value`, or `name "label" {…}` with any number of labels.
    fn entry(&mut self, depth: usize) -> Result<(String, Value), Error> {
        let name = self.key()?;
        let mut labels = Vec::new();
        loop {
            self.skip()?;
            let inner = depth + labels.len() + 1;
            if inner > DEPTH_MAX {
                return Err(self.too_deep());
            }
            if labels.is_empty() && self.take("=") {
                self.skip()?;
                return Ok((name, self.value(inner)?));
            }
            if self.take("{") {
                let entries = self.entries(inner, Some('}'))?;
                let around = |value, label| {
                    let mut block = Map::new();
                    block.insert(label, value);
                    Value::Object(block)
                };
                let block = labels.into_iter().rev().fold(entries.into(), around);
                return Ok((name, block));
            }
            if !self.is_at_name() {
                let expected = match labels.is_empty() {
                    true => format!("\"=\" or a block after the name {name:?}"),
                    false => format!("a block after the labels of {name:?}"),
                };
                return Err(self.unexpected(&expected));
            }
            self.record_block();
            labels.push(self.key()?);
        }
    }

    fn too_deep(&self) -> Error {
        self.wrong(format!("nested deeper than {DEPTH_MAX} levels"))
    }

    fn is_at_name(&self) -> bool {
        let is_first = |next: char| next.is_alphabetic() || next == '_' || next == '"';
        self.next().is_some_and(is_first)
    }

    fn word(&mut self) -> &'a str {
        self.while_are(|next| next.is_alphanumeric() || matches!(next, '_' | '-' | '.'))
    }

    fn name(&mut self) -> Result<String, Error> {
        if !self.is_at_name() {
            return Err(self.unexpected("a name"));
        }
        if self.next() == Some('"') {
            return self.quoted();
        }
        let start = self.at;
        let word = self.word();
        if matches!(word, "true" | "false") {
            self.at = start;
            return Err(self.wrong(format!("the name {word} needs quotes")));
        }
        Ok(word.to_owned())
    }

    fn value(&mut self, depth: usize) -> Result<Value, Error> {
        if depth > DEPTH_MAX {
            return Err(self.too_deep());
        }
        match self.next() {
            Some('"') => self.quoted().map(Value::from),
            Some('{') => {
                self.at += 1;
                self.entries(depth, Some('}')).map(Value::from)
            }
            Some('[') => {
                self.at += 1;
                self.list(depth)
            }
            Some('<') => self.heredoc().map(Value::from),
            Some('-' | '.' | '0'..='9') => self.number(),
            _ if self.is_at_name() => {
                let start = self.at;
                match self.word() {
                    "true" => Ok(true.into()),
                    "false" => Ok(false.into()),
                    word => {
                        self.at = start;
                        Err(self.wrong(format!("the string {word} needs quotes")))
                    }
                }
            }
            _ => Err(self.unexpected("a value")),
        }
    }

    fn list(&mut self, depth: usize) -> Result<Value, Error> {
        let mut items = Vec::new();
        loop {
            self.skip()?;
            while self.take(",") {
                self.skip()?;
            }
            if self.take("]") {
                return Ok(items.into());
            }
            items.push(self.value(depth + 1)?);
            self.skip()?;
            if !matches!(self.next(), Some(',' | ']')) {
                return Err(self.unexpected("a comma or the end of the list"));
            }
        }
    }

    /// A text in quotes. It ends on its line; but between `${` and its brace everything is as it is written, also quotes and newlines.
    fn quoted(&mut self) -> Result<String, Error> {
        let start = self.at;
        let mut text = String::new();
        let mut part = start + 1;
        self.at = part;
        loop {
            let rest = self.rest();
            let end = rest.find(['"', '\\', '\n', '$']).unwrap_or(rest.len());
            self.at += end;
            let is_template = self.rest().starts_with("${");
            if is_template || self.next() == Some('"') {
                let unescaped = quoted::unescape(&self.text[part..self.at]);
                text += &unescaped.map_err(|escape| {
                    self.at = start;
                    self.wrong(format!("unknown escape {escape} in a string"))
                })?;
            }
            match self.next() {
                Some('"') => {
                    self.at += 1;
                    return Ok(text);
                }
                Some('$') if is_template => {
                    let mut open = 0_usize;
                    let end = self.rest().find(|next| {
                        open += usize::from(next == '{');
                        open -= usize::from(next == '}');
                        next == '}' && open == 0
                    });
                    let Some(end) = end else { break };
                    part = self.at + end + 1;
                    text += &self.text[self.at..part];
                    self.at = part;
                }
                Some('$') => self.at += 1,
                Some('\\') => {
                    self.at += 1;
                    self.at += self.next().map_or(0, char::len_utf8);
                }
                _ => break,
            }
        }
        self.at = start;
        Err(self.wrong("the string has no closing quote on its line"))
    }

    /// `<<END`, lines, and `END` on a line of its own. With `<<-`, lines lose the indentation of the last one if all have it; else that
    /// indentation belongs to the text.
    fn heredoc(&mut self) -> Result<String, Error> {
        let start = self.at;
        if !self.take("<<") {
            return Err(self.wrong(
                "a value cannot begin with \"<\"; write \"<<END\" for a multi-line string",
            ));
        }
        let is_indented = self.take("-");
        let end = self.while_are(|next| next.is_alphanumeric() || next == '_');
        self.take("\r");
        if end.is_empty() || !self.take("\n") {
            return Err(self.unexpected("a heredoc delimiter and a new line"));
        }
        let mut lines: Vec<String> = Vec::new();
        loop {
            if self.rest().is_empty() {
                self.at = start;
                return Err(self.wrong(format!(
                    "the heredoc that begins here has no closing line {end}"
                )));
            }
            let line = self.while_are(|next| next != '\n');
            let line = line.strip_suffix('\r').unwrap_or(line);
            self.take("\n");
            let content = line.trim_start_matches([' ', '\t']);
            if content == end {
                let indentation = &line[..line.len() - content.len()];
                if !is_indented {
                    return Ok(lines.concat() + indentation);
                }
                let is_everywhere = lines.iter().all(|line| line.starts_with(indentation));
                let cut = if is_everywhere { indentation.len() } else { 0 };
                return Ok(lines.iter().map(|line| &line[cut..]).collect());
            }
            lines.push(format!("{line}\n"));
        }
    }

    fn number(&mut self) -> Result<Value, Error> {
        let start = self.at;
        self.take("-");
        let is_hexadecimal = self.take("0x") || self.take("0X");
        if is_hexadecimal {
            self.while_are(|next| next.is_ascii_hexdigit());
        } else {
            let is_digit = |next: char| next.is_ascii_digit();
            self.while_are(is_digit);
            if self.take(".") {
                self.while_are(is_digit);
            }
            if self.take("e") || self.take("E") {
                let _is_signed = self.take("+") || self.take("-");
                self.while_are(is_digit);
            }
        }
        let text = &self.text[start..self.at];
        let (sign, digits) = text.split_at(usize::from(text.starts_with('-')));
        let whole = |digits, radix| {
            let whole = i64::from_str_radix(&format!("{sign}{digits}"), radix);
            whole.ok().map(Value::from)
        };
        let is_octal = digits.len() > 1 && digits.starts_with('0');
        let value = if is_hexadecimal {
            whole(&digits[2..], 16)
        } else if digits.contains(['.', 'e', 'E']) {
            let value = text.parse::<f64>().ok();
            value.filter(|value| value.is_finite()).map(number)
        } else {
            whole(digits, if is_octal { 8 } else { 10 })
        };
        value.ok_or_else(|| {
            self.at = start;
            let octal = if is_octal {
                "; a number that begins with 0 is octal"
            } else {
                ""
            };
            self.wrong(format!("{text} is not a number, or is too large{octal}"))
        })
    }
}
