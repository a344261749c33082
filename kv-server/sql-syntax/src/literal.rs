//! Turns the tokens of strings and quoted names into their values.

use crate::error::{Result, SYNTAX_ERROR, fail};
use crate::lexer::{NAME_BYTES_MAX, continuation};

/// Cuts a name to PostgreSQL's length, between two characters.
pub(crate) fn truncate(name: &str) -> &str {
    &name[..name.floor_char_boundary(NAME_BYTES_MAX)]
}

/// The value of a complete string or quoted name. `escape` is the escape character of `U&`.
pub(crate) fn decode(token: &str, escape: u8, offset: usize) -> Result<String> {
    if let Some(rest) = token.strip_prefix('$') {
        let delimiter = rest.find('$').map_or(0, |length| length + 2);
        return Ok(token[delimiter..token.len() - delimiter].to_owned());
    }
    let prefix = token.find(['\'', '"']).unwrap_or(0);
    let quote = token.as_bytes()[prefix];
    let mut rest = &token.as_bytes()[prefix + 1..token.len() - 1];
    let has_escapes = token.starts_with(['e', 'E']);
    let mut value = Vec::with_capacity(rest.len());
    while let [byte, tail @ ..] = rest {
        rest = tail;
        if *byte == b'\\' && has_escapes {
            backslash(&mut rest, &mut value, offset)?;
        } else if *byte != quote {
            value.push(*byte);
        } else if let Some(length) = continuation(rest) {
            rest = &rest[length..];
        } else {
            value.push(quote);
            rest = rest.get(1..).unwrap_or_default();
        }
    }
    if token.starts_with(['u', 'U']) {
        value = unicode_escapes(&value, escape, offset)?;
    }
    let byte = match String::from_utf8(value) {
        Ok(value) if !value.contains('\0') => return Ok(value),
        Ok(_) => 0,
        Err(error) => error.as_bytes()[error.utf8_error().valid_up_to()],
    };
    fail(
        "22021",
        &format!("invalid byte sequence for encoding \"UTF8\": 0x{byte:02x}"),
        offset,
    )
}

/// Takes `min` to `max` digits, or none.
fn digits(rest: &mut &[u8], radix: u32, min: usize, max: usize) -> Option<u32> {
    let found = rest
        .iter()
        .take(max)
        .map_while(|byte| char::from(*byte).to_digit(radix));
    let (count, value) = found.fold((0, 0), |(count, sum), digit| {
        (count + 1, sum * radix + digit)
    });
    (count >= min).then(|| {
        *rest = &rest[count..];
        value
    })
}

fn take(rest: &mut &[u8], byte: u8) -> bool {
    rest.strip_prefix(&[byte])
        .map(|tail| *rest = tail)
        .is_some()
}

/// Decodes what follows a backslash in `E'...'`.
fn backslash(rest: &mut &[u8], value: &mut Vec<u8>, offset: usize) -> Result<()> {
    let code_point = |rest: &mut &[u8]| {
        let length = if take(rest, b'u') {
            4
        } else {
            take(rest, b'U').then_some(8)?
        };
        digits(rest, 16, length, length)
    };
    if matches!(rest.first(), Some(b'u' | b'U')) {
        let Some(first) = code_point(rest) else {
            return fail("22025", "invalid Unicode escape", offset);
        };
        let mut second = || take(rest, b'\\').then(|| code_point(rest)).flatten();
        return push_character(first, &mut second, value, offset);
    }
    if let Some(octal) = digits(rest, 8, 1, 3) {
        value.push(octal as u8);
    } else if let [byte, tail @ ..] = *rest {
        *rest = tail;
        value.push(match byte {
            b'b' => 8,
            b'f' => 12,
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'x' => digits(rest, 16, 1, 2).map_or(b'x', |hex| hex as u8),
            other => *other,
        });
    }
    Ok(())
}

fn unicode_escapes(mut rest: &[u8], escape: u8, offset: usize) -> Result<Vec<u8>> {
    let code_point = |rest: &mut &[u8]| {
        let length = if take(rest, b'+') { 6 } else { 4 };
        digits(rest, 16, length, length)
    };
    let mut value = Vec::with_capacity(rest.len());
    while let [byte, tail @ ..] = rest {
        rest = tail;
        if *byte != escape || take(&mut rest, escape) {
            value.push(*byte);
            continue;
        }
        let Some(first) = code_point(&mut rest) else {
            return fail(SYNTAX_ERROR, "invalid Unicode escape", offset);
        };
        let mut second = || {
            take(&mut rest, escape)
                .then(|| code_point(&mut rest))
                .flatten()
        };
        push_character(first, &mut second, &mut value, offset)?;
    }
    Ok(value)
}

/// Appends a code point. If it begins a surrogate pair, `second` reads the other half.
fn push_character(
    first: u32,
    second: &mut dyn FnMut() -> Option<u32>,
    value: &mut Vec<u8>,
    offset: usize,
) -> Result<()> {
    let mut code_point = first;
    if (0xd800..0xe000).contains(&first) {
        let (..0xdc00, Some(low @ 0xdc00..0xe000)) = (first, second()) else {
            return fail(SYNTAX_ERROR, "invalid Unicode surrogate pair", offset);
        };
        code_point = 0x10000 + ((first - 0xd800) << 10) + (low - 0xdc00);
    }
    let Some(character @ '\u{1}'..) = char::from_u32(code_point) else {
        return fail(SYNTAX_ERROR, "invalid Unicode escape value", offset);
    };
    value.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
    Ok(())
}
