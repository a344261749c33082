//! Users' text on a terminal: keys, values and names must not move the cursor, change colours or reorder a line.

use std::borrow::Cow;
use std::fmt::Write;

/// Control characters, line separators, and the characters that change the direction of text.
fn is_unsafe(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// A key or a value on one line. Different bytes give different text: a backslash is doubled, and the bytes of unsafe characters and of
/// invalid UTF-8 are written as `\n`, `\r`, `\t` or `\xNN`.
#[must_use]
pub fn escaped(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    let escape =
        |text: &mut String, bytes: &[u8]| text.extend(bytes.escape_ascii().map(char::from));
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            if character == '\\' || is_unsafe(character) {
                escape(&mut text, character.encode_utf8(&mut [0; 4]).as_bytes());
            } else {
                text.push(character);
            }
        }
        escape(&mut text, chunk.invalid());
    }
    text
}

/// A name or a sentence on one line, with unsafe characters as `\uNNNN`.
#[must_use]
pub fn one_line(text: &str) -> Cow<'_, str> {
    replace(text, is_unsafe)
}

/// Quotes text for a POSIX shell, if it needs quotes.
#[must_use]
pub fn shell_word(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.,:/".contains(c);
    match text.chars().all(is_plain) {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

/// As [`one_line`], but keeps line ends and tabs. JSON and TOML have the same escape, so their meaning does not change.
pub(crate) fn harmless(text: &str) -> Cow<'_, str> {
    replace(text, |character| {
        is_unsafe(character) && !matches!(character, '\n' | '\t')
    })
}

fn replace(text: &str, is_replaced: fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(is_replaced) {
        return Cow::Borrowed(text);
    }
    let mut replaced = String::with_capacity(text.len());
    for character in text.chars() {
        if is_replaced(character) {
            write!(replaced, "\\u{:04x}", u32::from(character))
                .expect("writing to a string does not fail");
        } else {
            replaced.push(character);
        }
    }
    Cow::Owned(replaced)
}
