//! The fields within one line of text or CSV: splitting and unquoting them, and the reverse.

use std::ops::Range;

use flotilla_sql_types::{Result, utf8};
use memchr::memchr2;

use super::bad_format;
use super::options::{Format, Options};

/// The letters of the text format's escapes, and the bytes for which they stand.
const ESCAPES: [(u8, u8); 6] = [
    (b'b', 8),
    (b'f', 12),
    (b'n', b'\n'),
    (b'r', b'\r'),
    (b't', b'\t'),
    (b'v', 11),
];
/// No table has this many columns, so the rest of a longer line need not be split.
const FIELDS_MAX: usize = 4096;

/// The fields of the last line that was split.
#[derive(Default)]
pub(super) struct Fields {
    bytes: Vec<u8>,
    all: Vec<Field>,
}

enum Field {
    Null,
    /// A part of the line, without quotes or escapes.
    Plain(Range<usize>),
    /// A part of [`Fields::bytes`].
    Decoded(Range<usize>),
}

impl Fields {
    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    /// The text of a field of that line; `None` is null. Escapes can make it invalid UTF-8.
    #[inline]
    pub(super) fn get<'a>(&'a self, line: &'a str, position: usize) -> Result<Option<&'a str>> {
        match &self.all[position] {
            Field::Null => Ok(None),
            Field::Plain(range) => Ok(Some(&line[range.clone()])),
            Field::Decoded(range) => utf8(&self.bytes[range.clone()]).map(Some),
        }
    }

    pub(super) fn split(&mut self, line: &str, options: &Options<'_>) -> Result<()> {
        self.bytes.clear();
        self.all.clear();
        let (is_csv, line, mut at) = (options.format == Format::Csv, line.as_bytes(), 0);
        let special = if is_csv { options.quote } else { b'\\' };
        while let Some(text) = line.get(at..).filter(|_| self.all.len() < FIELDS_MAX) {
            let (length, field) = match memchr2(options.delimiter, special, text) {
                Some(found) if text[found] == special => {
                    let start = self.bytes.len();
                    let length = match is_csv {
                        true => read_csv(text, options, &mut self.bytes)?,
                        false => read_text(text, options.delimiter, &mut self.bytes),
                    };
                    (length, Field::Decoded(start..self.bytes.len()))
                }
                found => {
                    let length = found.unwrap_or(text.len());
                    (length, Field::Plain(at..at + length))
                }
            };
            // The option has no quote, so a quoted field is never null.
            let is_null = &text[..length] == options.null.as_bytes();
            self.all.push(if is_null { Field::Null } else { field });
            at += length + 1;
        }
        Ok(())
    }
}

/// The value of at most `count` digits, modulo 256, and their number.
fn digits(text: &[u8], radix: u32, count: usize) -> (u8, usize) {
    let digits = text.iter().take(count);
    let digits = digits.map_while(|byte| char::from(*byte).to_digit(radix));
    let (value, count) = digits.fold((0, 0), |(value, n), digit| (value * radix + digit, n + 1));
    (value as u8, count)
}

/// Appends the first field of a text to `out`, and returns its length in the text.
fn read_text(text: &[u8], delimiter: u8, out: &mut Vec<u8>) -> usize {
    let mut at = 0;
    loop {
        let rest = &text[at..];
        let plain = rest.iter().position(|b| *b == delimiter || *b == b'\\');
        let (plain, rest) = rest.split_at(plain.unwrap_or(rest.len()));
        out.extend_from_slice(plain);
        at += plain.len();
        let (byte, length) = match *rest {
            [b'\\', b'0'..=b'7', ..] => digits(&rest[1..], 8, 3),
            [b'\\', b'x', digit, ..] if digit.is_ascii_hexdigit() => {
                let (byte, length) = digits(&rest[2..], 16, 2);
                (byte, length + 1)
            }
            [b'\\', letter, ..] => {
                let escape = ESCAPES.iter().find(|(known, _)| *known == letter);
                (escape.map_or(letter, |(_, byte)| *byte), 1)
            }
            [b'\\'] => return at + 1,
            _ => return at,
        };
        out.push(byte);
        at += 1 + length;
    }
}

/// Like [`read_text`]. Quotes may open and close anywhere in a field.
fn read_csv(text: &[u8], options: &Options<'_>, out: &mut Vec<u8>) -> Result<usize> {
    let Options { quote, escape, .. } = *options;
    let (mut at, mut is_quoted) = (0, false);
    loop {
        match text[at..] {
            [] if is_quoted => return Err(bad_format("unterminated CSV quoted field")),
            [] => return Ok(at),
            [byte, ..] if !is_quoted && byte == options.delimiter => return Ok(at),
            [byte, next, ..]
                if is_quoted && byte == escape && (next == quote || next == escape) =>
            {
                out.push(next);
                at += 1;
            }
            [byte, ..] if byte == quote => is_quoted = !is_quoted,
            [byte, ..] => out.push(byte),
        }
        at += 1;
    }
}

/// Appends a field that is not null. In CSV, `is_forced` quotes it even if it needs no quotes.
pub(super) fn write(text: &[u8], is_forced: bool, options: &Options<'_>, out: &mut Vec<u8>) {
    let Options {
        delimiter,
        quote,
        escape,
        ..
    } = *options;
    let needs_quotes = |byte: &u8| [delimiter, quote, b'\n', b'\r'].contains(byte);
    if options.format != Format::Csv {
        for &byte in text {
            match byte {
                8..=13 => {
                    let escapes = ESCAPES.iter().filter(|(_, known)| *known == byte);
                    out.extend(escapes.flat_map(|(letter, _)| [b'\\', *letter]));
                }
                _ if byte == b'\\' || byte == delimiter => out.extend([b'\\', byte]),
                _ => out.push(byte),
            }
        }
    } else if is_forced || text == options.null.as_bytes() || text.iter().any(needs_quotes) {
        out.push(quote);
        for &byte in text {
            if byte == quote || byte == escape {
                out.push(escape);
            }
            out.push(byte);
        }
        out.push(quote);
    } else {
        out.extend_from_slice(text);
    }
}
