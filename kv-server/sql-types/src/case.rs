//! The case of single letters.

use std::borrow::Cow;

pub(crate) fn folded(text: &str) -> Cow<'_, str> {
    match text.is_ascii() {
        true if !text.bytes().any(|it| it.is_ascii_uppercase()) => text.into(),
        true => text.to_ascii_lowercase().into(),
        false => text.chars().map(lower).collect(),
    }
}

/// Maps one character to one, as the C library does.
pub(crate) fn lower(letter: char) -> char {
    letter.to_lowercase().next().unwrap_or(letter)
}

pub(crate) fn upper(letter: char) -> char {
    let mut mapped = letter.to_uppercase();
    let single = match u32::from(letter) {
        _ if mapped.len() == 1 => mapped.next(),
        // Greek letters with a subscript iota also have a capital of one character.
        code @ 0x1f80..=0x1faf => char::from_u32(code | 8),
        code @ (0x1fb3 | 0x1fc3 | 0x1ff3) => char::from_u32(code + 9),
        _ => None,
    };
    single.unwrap_or(letter)
}
