//! The words of an operation under `flotilla txn --quoted`.

use bytes::Bytes;

pub(super) const QUOTES: [u8; 2] = *b"\"'";

/// Splits at blanks outside quotes. A quote must enclose a whole word, so that a stray one is an error and never part of a key.
pub(super) fn words(text: &str) -> Result<Vec<Bytes>, &'static str> {
    let mut words = Vec::new();
    let mut rest = text.as_bytes().trim_ascii_start();
    while let Some(first) = rest.first() {
        let (word, after) = if QUOTES.contains(first) {
            until_quote(*first, &rest[1..])?
        } else {
            let ends = |byte: &u8| byte.is_ascii_whitespace() || QUOTES.contains(byte);
            let (word, after) = rest.split_at(rest.iter().position(ends).unwrap_or(rest.len()));
            (word.to_vec(), after)
        };
        if after
            .first()
            .is_some_and(|next| !next.is_ascii_whitespace())
        {
            return Err("quotes must enclose a whole key or value");
        }
        words.push(Bytes::from(word));
        rest = after.trim_ascii_start();
    }
    Ok(words)
}

/// The bytes before the closing quote, and those after it. Only double quotes have escapes.
fn until_quote(quote: u8, mut rest: &[u8]) -> Result<(Vec<u8>, &[u8]), &'static str> {
    const UNKNOWN: &str = r#"the escapes are \", \\, \n, \r, \t and \xNN"#;
    let digit = |byte: &u8| char::from(*byte).to_digit(16).ok_or(UNKNOWN);
    let mut word = Vec::new();
    loop {
        let (byte, len) = match rest {
            [] => return Err("a closing quote is missing"),
            [first, after @ ..] if *first == quote => return Ok((word, after)),
            [b'\\', escape @ ..] if quote == b'"' => match escape {
                [byte @ (b'"' | b'\\'), ..] => (*byte, 2),
                [b'n', ..] => (b'\n', 2),
                [b'r', ..] => (b'\r', 2),
                [b't', ..] => (b'\t', 2),
                [b'x', high, low, ..] => ((digit(high)? * 16 + digit(low)?) as u8, 4),
                _ => return Err(UNKNOWN),
            },
            [byte, ..] => (*byte, 1),
        };
        word.push(byte);
        rest = &rest[len..];
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::text::escaped;

    #[test]
    fn quoted_words_keep_blanks_line_ends_and_other_quotes() {
        let found = words(" put\t\"my key\" '' 'a\\n \"b\"' \"it's\n\" c\\d ").unwrap();
        assert_eq!(found, ["put", "my key", "", "a\\n \"b\"", "it's\n", "c\\d"]);
    }

    #[test]
    fn every_printed_byte_is_read_back_in_double_quotes() {
        let all: Vec<u8> = (0..=255).collect();
        let text = format!("\"{}\"", escaped(&all).replace('"', "\\\""));
        assert_eq!(words(&text).unwrap(), [Bytes::from(all)]);
    }

    #[test]
    fn stray_quotes_and_unknown_escapes_are_refused() {
        for text in r#""a 'a "a\" a"b" "a"b 'a''b' "\q" "\x4" "\x+4" "\"#.split(' ') {
            assert!(words(text).is_err(), "{text}");
        }
    }
}
