//! The syntax of JSON (RFC 8259). The type `json` is text that has passed [`validate`].

use std::fmt::Write;
use std::sync::Arc;

use crate::budget;
use crate::code;
use crate::error::{Error, Result};

/// The deepest nesting of arrays and objects. It bounds all recursion over JSON.
pub const DEPTH_MAX: usize = 200;

pub(crate) fn too_deep() -> Error {
    Error::new(code::STATEMENT_TOO_COMPLEX, "stack depth limit exceeded").detail(format!(
        "JSON can be nested at most {DEPTH_MAX} levels deep."
    ))
}

fn invalid(detail: impl Into<String>) -> Error {
    Error::new(
        code::INVALID_TEXT_REPRESENTATION,
        "invalid input syntax for type json",
    )
    .detail(detail)
}

/// The text that is not yet read. Tokens are slices of it, and strings keep their quotes.
pub(crate) struct Scanner<'a> {
    rest: &'a str,
    depth: usize,
}

impl<'a> Scanner<'a> {
    pub(crate) fn new(text: &'a str) -> Self {
        Self {
            rest: text,
            depth: 0,
        }
    }

    /// Skips white space and returns the next byte.
    pub(crate) fn peek(&mut self) -> Option<u8> {
        while let [b' ' | b'\t' | b'\n' | b'\r', ..] = self.rest.as_bytes() {
            self.rest = &self.rest[1..];
        }
        self.rest.bytes().next()
    }

    fn token(&mut self) -> Result<&'a str> {
        let first = self
            .peek()
            .ok_or_else(|| invalid("The input string ended unexpectedly."))?;
        let length = match first {
            b'{' | b'}' | b'[' | b']' | b',' | b':' => 1,
            b'"' => string_length(self.rest)?,
            _ => {
                let is_part = |b: &u8| b.is_ascii_alphanumeric() || b"_+-.".contains(b) || *b > 127;
                let word = &self.rest[..self.rest.bytes().take_while(is_part).count().max(1)];
                if !matches!(word, "null" | "true" | "false") && !is_number(word) {
                    return Err(invalid(format!("Token \"{word}\" is invalid.")));
                }
                word.len()
            }
        };
        budget::spend(budget::STEP + length)?;
        let (token, rest) = self.rest.split_at(length);
        self.rest = rest;
        Ok(token)
    }

    fn expect(&mut self, what: &str, accepts: &dyn Fn(&str) -> bool) -> Result<&'a str> {
        match self.token()? {
            token if accepts(token) => Ok(token),
            token => Err(invalid(format!("Expected {what}, but found \"{token}\"."))),
        }
    }

    pub(crate) fn scalar(&mut self) -> Result<&'a str> {
        self.expect("JSON value", &|token| {
            !token.starts_with(['}', ']', ',', ':'])
        })
    }

    /// Reads the array or the object that comes next. `item` must read one value; it gets the
    /// quoted key, which is empty in an array.
    pub(crate) fn container(
        &mut self,
        item: &mut dyn FnMut(&mut Self, &'a str) -> Result<()>,
    ) -> Result<()> {
        let is_object = self.token()? == "{";
        let (close, what) = if is_object {
            ("}", "\",\" or \"}\"")
        } else {
            ("]", "\",\" or \"]\"")
        };
        if self.depth == DEPTH_MAX {
            return Err(too_deep());
        }
        if self.peek() == close.bytes().next() {
            return self.token().map(drop);
        }
        self.depth += 1;
        loop {
            let mut key = "";
            if is_object {
                key = self.expect("string", &|token| token.starts_with('"'))?;
                self.expect("\":\"", &|token| token == ":")?;
            }
            item(self, key)?;
            if self.expect(what, &|token| token == "," || token == close)? == close {
                self.depth -= 1;
                return Ok(());
            }
        }
    }

    /// Reads a value and returns its text.
    fn skip(&mut self) -> Result<&'a str> {
        if !matches!(self.peek(), Some(b'{' | b'[')) {
            return self.scalar();
        }
        let start = self.rest;
        self.container(&mut |scanner, _| scanner.skip().map(drop))?;
        Ok(&start[..start.len() - self.rest.len()])
    }

    pub(crate) fn finish(&mut self) -> Result<()> {
        self.peek().map_or(Ok(()), |_| {
            self.expect("end of input", &|_| false).map(drop)
        })
    }
}

fn is_number(word: &str) -> bool {
    let are_digits = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    let word = word.strip_prefix('-').unwrap_or(word);
    if are_digits(word) {
        return word == "0" || !word.starts_with('0');
    }
    let (mantissa, exponent) = word.split_once(['e', 'E']).unwrap_or((word, "0"));
    let (integer, fraction) = mantissa.split_once('.').unwrap_or((mantissa, "0"));
    let exponent = exponent.strip_prefix(['+', '-']).unwrap_or(exponent);
    [integer, fraction, exponent].into_iter().all(are_digits)
        && (integer == "0" || !integer.starts_with('0'))
}

/// Checks the string at the start of `text`, and returns its length with the quotes.
fn string_length(text: &str) -> Result<usize> {
    let bytes = text.as_bytes();
    let mut position = 1;
    loop {
        position += match bytes[position..] {
            [] | [b'\\'] => return Err(invalid("The input string ended unexpectedly.")),
            [b'"', ..] => return Ok(position + 1),
            [b'\\', b'u', ref rest @ ..] => {
                if !rest
                    .get(..4)
                    .is_some_and(|hex| hex.iter().all(u8::is_ascii_hexdigit))
                {
                    return Err(invalid(
                        "\"\\u\" must be followed by four hexadecimal digits.",
                    ));
                }
                6
            }
            [
                b'\\',
                b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't',
                ..,
            ] => 2,
            [b'\\', ..] => {
                let escape: String = text[position..].chars().take(2).collect();
                return Err(invalid(format!("Escape sequence \"{escape}\" is invalid.")));
            }
            [byte @ ..0x20, ..] => {
                return Err(invalid(format!(
                    "Character with value 0x{byte:02x} must be escaped."
                )));
            }
            _ => 1,
        };
    }
}

/// Returns the content of a string token that the scanner has checked.
pub(crate) fn unquote(token: &str) -> Result<String> {
    let unit = |text: &str| u16::from_str_radix(text.strip_prefix('u')?.get(..4)?, 16).ok();
    let mut rest = &token[1..token.len() - 1];
    let mut text = String::with_capacity(rest.len());
    while let Some((before, escape)) = rest.split_once('\\') {
        budget::spend(budget::STEP)?;
        text.push_str(before);
        let (character, length) = match (escape.as_bytes()[0], unit(escape)) {
            (_, Some(0)) => {
                let message = "unsupported Unicode escape sequence";
                return Err(Error::new(code::UNTRANSLATABLE_CHARACTER, message)
                    .detail("\\u0000 cannot be converted to text."));
            }
            (_, Some(first)) => {
                let second = escape[5..].strip_prefix('\\').and_then(unit);
                let Some(Ok(c)) = char::decode_utf16([first].into_iter().chain(second)).next()
                else {
                    return Err(invalid(
                        "Unicode low surrogate must follow a high surrogate.",
                    ));
                };
                (c, 6 * c.len_utf16() - 1)
            }
            (b'b', _) => ('\u{8}', 1),
            (b'f', _) => ('\u{c}', 1),
            (b'n', _) => ('\n', 1),
            (b'r', _) => ('\r', 1),
            (b't', _) => ('\t', 1),
            (byte, _) => (byte.into(), 1),
        };
        text.push(character);
        rest = &escape[length..];
    }
    Ok(text + rest)
}

/// Like [`unquote`], with one allocation if the token has no escape.
pub(crate) fn unquote_shared(token: &str) -> Result<Arc<str>> {
    match token.bytes().any(|byte| byte == b'\\') {
        true => unquote(token).map(Arc::from),
        false => Ok(token[1..token.len() - 1].into()),
    }
}

/// Checks the syntax. Fails with 22P02, or with 54001 above [`DEPTH_MAX`].
pub fn validate(text: &str) -> Result<()> {
    let mut scanner = Scanner::new(text);
    scanner.skip()?;
    scanner.finish()
}

/// Returns the keys of an object with the text of their values, or `None` for other JSON.
pub fn members(text: &str) -> Result<Option<Vec<(String, &str)>>> {
    let mut scanner = Scanner::new(text);
    if scanner.peek() != Some(b'{') {
        return Ok(None);
    }
    let mut members = Vec::new();
    scanner.container(&mut |scanner, key| {
        budget::allocate(4 * size_of::<(String, &str)>() + 2 * key.len())?;
        members.push((unquote(key)?, scanner.skip()?));
        Ok(())
    })?;
    Ok(Some(members))
}

/// Returns the text of each element of an array, or `None` for other JSON.
pub(crate) fn elements(text: &str) -> Result<Option<Vec<&str>>> {
    let mut scanner = Scanner::new(text);
    if scanner.peek() != Some(b'[') {
        return Ok(None);
    }
    let mut elements = Vec::new();
    scanner.container(&mut |scanner, _| {
        budget::allocate(4 * size_of::<&str>())?;
        scanner.skip().map(|element| elements.push(element))
    })?;
    Ok(Some(elements))
}

/// Appends a string with quotes and escapes.
pub(crate) fn write_string(text: &str, out: &mut String) {
    out.push('"');
    let escaped = text
        .bytes()
        .position(|byte| matches!(byte, b'"' | b'\\' | ..b' '));
    let (plain, rest) = text.split_at(escaped.unwrap_or(text.len()));
    out.push_str(plain);
    for character in rest.chars() {
        match character {
            '"' | '\\' => out.extend(['\\', character]),
            '\u{8}' => out.push_str("\\b"),
            '\u{c}' => out.push_str("\\f"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            ..' ' => {
                let _ = write!(out, "\\u{:04x}", u32::from(character));
            }
            _ => out.push(character),
        }
    }
    out.push('"');
}
