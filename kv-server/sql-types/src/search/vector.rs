//! The type `tsvector`. Its bytes sort as PostgreSQL sorts the type; `docs/internals/format.md` describes them.

use std::io::Write;
use std::ops::Range;
use std::sync::Arc;

use crate::error::{Error, Result};
use crate::reader::Reader;
use crate::{budget, code};

/// As in PostgreSQL.
pub(crate) const LEXEME_BYTES_MAX: usize = 2046;
pub(crate) const POSITION_MAX: u32 = 16_383;
pub(super) const CONTENT_BYTES_MAX: usize = (1 << 20) - 1;
pub(super) const POSITIONS_MAX: usize = 256;

const HEADER_BYTES: usize = 8;
const HAS_POSITIONS: u8 = 0;

/// The number of a word, which counts from 1, and its weight from D (0) to A (3).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position(u16);

impl Position {
    pub(crate) fn new(number: u32, weight: u8) -> Self {
        Self((number.min(POSITION_MAX) as u16) << 2 | u16::from(weight))
    }

    pub(crate) fn number(self) -> u32 {
        (self.0 >> 2).into()
    }

    pub(crate) fn weight(self) -> u8 {
        (self.0 & 3) as u8
    }

    pub(crate) fn weight_name(self) -> &'static str {
        ["D", "C", "B", "A"][usize::from(self.weight())]
    }
}

pub(crate) fn weight_of(letter: char) -> Option<u8> {
    "DCBA".find(letter.to_ascii_uppercase()).map(|at| at as u8)
}

#[derive(Clone, Copy)]
pub(crate) struct Entry<'a> {
    pub(crate) lexeme: &'a [u8],
    positions: &'a [[u8; 2]],
}

impl<'a> Entry<'a> {
    fn read(rest: &mut &'a [u8]) -> Option<Self> {
        let has_positions = *rest.split_off_first()? == HAS_POSITIONS;
        let lexeme = rest.split_off(..rest.iter().position(|byte| *byte == 0)?)?;
        rest.split_off_first()?;
        let count = if has_positions {
            POSITIONS_MAX - usize::from(*rest.split_off_first()?)
        } else {
            0
        };
        Some(Self {
            lexeme,
            positions: rest.split_off(..2 * count)?.as_chunks().0,
        })
    }

    pub(crate) fn positions(self) -> impl ExactSizeIterator<Item = Position> + 'a {
        self.positions
            .iter()
            .map(|bytes| Position(!u16::from_be_bytes(*bytes)))
    }

    pub(crate) fn is_stripped(self) -> bool {
        self.positions.is_empty()
    }
}

/// The number of lexemes.
pub(crate) fn length(vector: &[u8]) -> usize {
    vector
        .as_chunks()
        .0
        .get(1)
        .map_or(0, |count| u32::from_be_bytes(*count) as usize)
}

/// In the order of their lexemes.
pub(crate) fn entries(vector: &[u8]) -> impl Iterator<Item = Entry<'_>> {
    let mut rest = vector.get(HEADER_BYTES..).unwrap_or_default();
    std::iter::from_fn(move || Entry::read(&mut rest))
}

pub(super) fn listed(vector: &[u8]) -> Result<Vec<Entry<'_>>> {
    budget::allocate(length(vector) * size_of::<Entry<'_>>())?;
    let mut all = Vec::with_capacity(length(vector));
    all.extend(entries(vector));
    Ok(all)
}

pub(crate) fn is_valid(vector: &[u8]) -> bool {
    vector.len() >= HEADER_BYTES && entries(vector).count() == length(vector)
}

/// Collects occurrences of lexemes in any order.
#[derive(Default)]
pub(crate) struct Builder {
    text: Vec<u8>,
    items: Vec<(Range<usize>, Option<Position>)>,
}

impl Builder {
    pub(crate) fn add(
        &mut self,
        lexeme: &[u8],
        positions: &mut dyn Iterator<Item = Position>,
    ) -> Result<()> {
        if lexeme.len() > LEXEME_BYTES_MAX {
            let message = format!(
                "word is too long ({} bytes, max {LEXEME_BYTES_MAX} bytes)",
                lexeme.len()
            );
            return Err(Error::new(code::PROGRAM_LIMIT_EXCEEDED, message));
        }
        let (span, before) = (
            self.text.len()..self.text.len() + lexeme.len(),
            self.items.len(),
        );
        self.text.extend_from_slice(lexeme);
        self.items.push((span.clone(), positions.next()));
        self.items
            .extend(positions.map(|position| (span.clone(), Some(position))));
        budget::allocate(2 * (lexeme.len() + size_of_val(&self.items[before..])))
    }

    pub(crate) fn finish(self) -> Result<Arc<[u8]>> {
        self.finish_with(POSITIONS_MAX)
    }

    pub(super) fn finish_with(self, positions_max: usize) -> Result<Arc<[u8]>> {
        let Self { text, mut items } = self;
        let lexeme = |span: &Range<usize>| &text[span.clone()];
        budget::sort_by(&mut items, &|a, b| {
            (lexeme(&a.0), a.1).cmp(&(lexeme(&b.0), b.1))
        })?;
        let (mut out, mut count, mut content, mut positions) =
            (vec![0; HEADER_BYTES], 0, 0, Vec::<Position>::new());
        for same in items.chunk_by(|a, b| lexeme(&a.0) == lexeme(&b.0)) {
            positions.clear();
            for position in same.iter().filter_map(|item| item.1) {
                positions.pop_if(|lighter| lighter.number() == position.number());
                positions.push(position);
            }
            positions.truncate(positions_max);
            out.push(HAS_POSITIONS + u8::from(positions.is_empty()));
            out.extend_from_slice(lexeme(&same[0].0));
            out.push(0);
            (count, content) = (count + 1, content + same[0].0.len());
            if !positions.is_empty() {
                out.push((POSITIONS_MAX - positions.len()) as u8);
                out.extend(
                    positions
                        .iter()
                        .flat_map(|position| (!position.0).to_be_bytes()),
                );
                content += content % 2 + 2 + 2 * positions.len();
            }
        }
        if content > CONTENT_BYTES_MAX {
            let message = format!(
                "string is too long for tsvector ({content} bytes, max {CONTENT_BYTES_MAX} bytes)"
            );
            return Err(Error::new(code::PROGRAM_LIMIT_EXCEEDED, message));
        }
        out[..HEADER_BYTES].copy_from_slice(
            [4 * count + content as u32, count]
                .map(u32::to_be_bytes)
                .as_flattened(),
        );
        Ok(out.into())
    }
}

pub(super) fn write_quoted(lexeme: &str, out: &mut Vec<u8>) {
    out.push(b'\'');
    for byte in lexeme.bytes() {
        out.extend(matches!(byte, b'\'' | b'\\').then_some(byte));
        out.push(byte);
    }
    out.push(b'\'');
}

pub(crate) fn write_text(vector: &[u8], out: &mut Vec<u8>) -> std::io::Result<()> {
    for (at, entry) in entries(vector).enumerate() {
        out.extend((at > 0).then_some(b' '));
        write_quoted(&String::from_utf8_lossy(entry.lexeme), out);
        for (at, position) in entry.positions().enumerate() {
            let weight = if position.weight() > 0 {
                position.weight_name()
            } else {
                ""
            };
            write!(
                out,
                "{}{}{weight}",
                if at == 0 { ':' } else { ',' },
                position.number()
            )?;
        }
    }
    Ok(())
}

pub(crate) fn write_binary(vector: &[u8], out: &mut Vec<u8>) {
    out.extend((length(vector) as u32).to_be_bytes());
    for entry in entries(vector) {
        out.extend_from_slice(entry.lexeme);
        out.push(0);
        out.extend((entry.positions.len() as u16).to_be_bytes());
        out.extend(
            entry
                .positions()
                .flat_map(|position| position.0.rotate_right(2).to_be_bytes()),
        );
    }
}

pub(super) fn invalid_binary(reason: &str) -> Error {
    Error::new(code::INVALID_BINARY_REPRESENTATION, reason)
}

pub(super) fn read_lexeme<'a>(reader: &mut Reader<'a>) -> Result<&'a str> {
    let bytes = reader.take(memchr::memchr(0, reader.0).unwrap_or(reader.0.len()))?;
    reader.byte()?;
    let lexeme = str::from_utf8(bytes)
        .ok()
        .filter(|it| (1..=LEXEME_BYTES_MAX).contains(&it.len()));
    lexeme.ok_or_else(|| invalid_binary("a lexeme is empty, too long, or not UTF-8"))
}

pub(crate) fn read_binary(reader: &mut Reader<'_>) -> Result<Arc<[u8]>> {
    let (mut builder, _frame) = (Builder::default(), budget::frame());
    for _ in 0..reader.i32()?.cast_unsigned() {
        let (lexeme, count) = (
            read_lexeme(reader)?,
            usize::from(u16::from_be_bytes(reader.array()?)),
        );
        let words = reader.take(2 * count)?.as_chunks().0;
        let mut positions = words
            .iter()
            .map(|word| Position(u16::from_be_bytes(*word).rotate_left(2)));
        let numbers = [0]
            .into_iter()
            .chain(positions.clone().map(Position::number));
        if count > POSITIONS_MAX || !numbers.is_sorted_by(|a, b| a < b) {
            return Err(invalid_binary("position information is misordered"));
        }
        builder.add(lexeme.as_bytes(), &mut positions)?;
    }
    builder.finish()
}
