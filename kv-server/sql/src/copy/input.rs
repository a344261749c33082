//! The client's data, cut into lines or binary fields wherever its messages end.

use flotilla_sql_types::{Error, Result, code};

use super::options::{Format, Options};
use super::{SIGNATURE, bad_format};
use crate::client::Client;
use crate::txn::Reservation;

/// The longest line or binary field. The text of a row may be several times as long as the row.
const RECORD_BYTES_MAX: usize = 32 << 20;
/// A line is held as it came, as text, as fields and as values.
const RECORD_COPIES: usize = 4;

pub(super) struct Input<'a> {
    client: &'a mut dyn Client,
    options: &'a Options<'a>,
    memory: Reservation,
    buffer: Vec<u8>,
    /// The bytes of `buffer` before this are consumed.
    start: usize,
    /// Whether the client has sent everything.
    is_drained: bool,
    /// Whether the marker `\.` was read.
    is_marked: bool,
    /// The end of the first line, which all lines must have; empty until then.
    newline: &'static [u8],
    /// The bytes that can end a line or change the meaning of the next.
    is_special: [bool; 256],
    /// The number of the current line or binary row, from 1.
    pub(super) line: u64,
}

impl<'a> Input<'a> {
    pub(super) fn new(
        client: &'a mut dyn Client,
        options: &'a Options<'a>,
        memory: Reservation,
    ) -> Self {
        let mut is_special = [false; 256];
        for byte in [b'\r', b'\n', b'\\', options.quote, options.escape] {
            is_special[usize::from(byte)] = true;
        }
        Self {
            client,
            options,
            memory,
            buffer: Vec::new(),
            start: 0,
            is_drained: false,
            is_marked: false,
            newline: b"",
            is_special,
            line: 0,
        }
    }

    fn rest(&self) -> &[u8] {
        &self.buffer[self.start..]
    }

    /// Reads until `count` bytes are unconsumed. Returns false if the data ends before.
    async fn need(&mut self, count: usize) -> Result<bool> {
        if count > RECORD_BYTES_MAX {
            let text = format!(
                "COPY data has a row of more than {} MiB",
                RECORD_BYTES_MAX >> 20
            );
            let error = Error::new(code::PROGRAM_LIMIT_EXCEEDED, text);
            return Err(match self.options.format {
                Format::Csv => error.hint("A quoted field may lack its closing quote."),
                _ => error,
            });
        }
        while self.rest().len() < count && !self.is_drained {
            self.buffer.drain(..std::mem::take(&mut self.start));
            match self.client.read_copy().await? {
                Some(data) => {
                    self.memory.clear();
                    (self.memory).grow(self.buffer.len() * RECORD_COPIES + data.len())?;
                    self.buffer.extend_from_slice(&data);
                }
                None => self.is_drained = true,
            }
        }
        Ok(self.rest().len() >= count)
    }

    async fn peek(&mut self, at: usize) -> Result<Option<u8>> {
        self.need(at + 1).await?;
        Ok(self.rest().get(at).copied())
    }

    /// Consumes `length` bytes and `skipped` more, and returns the former.
    fn consume(&mut self, length: usize, skipped: usize) -> &[u8] {
        let start = self.start;
        self.start += length + skipped;
        &self.buffer[start..start + length]
    }

    /// The next line of text or CSV, without its end. In CSV it may contain quoted line ends.
    pub(super) async fn next_line(&mut self) -> Result<Option<&[u8]>> {
        let Options { quote, escape, .. } = *self.options;
        let is_csv = self.options.format == Format::Csv;
        let (mut at, mut is_quoted) = (0, false);
        self.line += 1;
        while !self.is_marked {
            let is_special = |byte: &u8| self.is_special[usize::from(*byte)];
            let found = match is_csv {
                true => self.rest()[at..].iter().position(is_special),
                false => memchr::memchr3(b'\n', b'\r', b'\\', &self.rest()[at..]),
            };
            let Some(distance) = found else {
                at = self.rest().len();
                if self.need(at + 1).await? {
                    continue;
                }
                return Ok((at > 0).then(|| self.consume(at, 0)));
            };
            at += distance;
            let byte = self.rest()[at];
            match byte {
                b'\\' if (!is_csv || at == 0) && self.is_marker(at).await? => {
                    while self.need(self.rest().len() + 1).await? {
                        self.buffer.truncate(self.start + at);
                    }
                    self.is_marked = true;
                    return Ok((at > 0).then(|| self.consume(at, 0)));
                }
                b'\\' if !is_csv => at += usize::from(self.peek(at + 1).await?.is_some()),
                byte if is_csv && byte == quote => is_quoted = !is_quoted,
                byte if is_quoted && byte == escape => {
                    let next = self.peek(at + 1).await?;
                    at += usize::from(next == Some(quote) || next == Some(escape));
                }
                byte @ (b'\r' | b'\n') if is_quoted => {
                    self.line += u64::from(byte == *self.newline.first().unwrap_or(&b'\r'));
                }
                b'\r' | b'\n' => {
                    let skipped = self.line_end(at).await?;
                    return Ok(Some(self.consume(at, skipped)));
                }
                _ => {}
            }
            at += 1;
        }
        Ok(None)
    }

    /// The line end at a position, read in the style of the first line if that is possible.
    async fn newline_at(&mut self, at: usize) -> Result<&'static [u8]> {
        Ok(match self.peek(at).await? {
            Some(b'\n') => b"\n",
            Some(b'\r') if self.newline.len() != 1 && self.peek(at + 1).await? == Some(b'\n') => {
                b"\r\n"
            }
            Some(b'\r') => b"\r",
            _ => b"",
        })
    }

    /// The length of the line end at a position. All lines must end alike.
    async fn line_end(&mut self, at: usize) -> Result<usize> {
        let found = self.newline_at(at).await?;
        if self.newline.is_empty() {
            self.newline = found;
        }
        if found == self.newline {
            return Ok(found.len());
        }
        let (name, escaped) = match found {
            b"\n" => ("newline", "\"\\n\""),
            _ => ("carriage return", "\"\\r\""),
        };
        let (kind, remedy) = match self.options.format {
            Format::Csv => ("unquoted", "quoted CSV field"),
            _ => ("literal", escaped),
        };
        let error = bad_format(format!("{kind} {name} found in data"));
        Err(error.hint(format!("Use {remedy} to represent {name}.")))
    }

    /// Whether a backslash starts the end-of-data marker.
    async fn is_marker(&mut self, at: usize) -> Result<bool> {
        if self.peek(at + 1).await? != Some(b'.') {
            return Ok(false);
        }
        match self.newline_at(at + 2).await? {
            b"" if self.options.format == Format::Csv => Ok(false),
            b"" => Err(bad_format("end-of-copy marker corrupt")),
            found if self.newline.is_empty() || found == self.newline => Ok(true),
            _ => Err(bad_format(
                "end-of-copy marker does not match previous newline style",
            )),
        }
    }

    async fn array<const N: usize>(&mut self) -> Result<Option<[u8; N]>> {
        let has_all = self.need(N).await?;
        Ok(has_all
            .then(|| self.consume(N, 0).try_into().ok())
            .flatten())
    }

    /// Reads what precedes the rows of the binary format.
    pub(super) async fn binary_header(&mut self) -> Result<()> {
        if !self.need(SIGNATURE.len()).await? || self.consume(SIGNATURE.len(), 0) != SIGNATURE {
            return Err(bad_format("COPY file signature not recognized"));
        }
        let invalid = |why: &str| bad_format(format!("invalid COPY file header ({why})"));
        let flags = self.array().await?.map(u32::from_be_bytes);
        match flags.ok_or_else(|| invalid("missing flags"))? >> 16 {
            0 => {}
            1 => return Err(invalid("WITH OIDS")),
            _ => {
                return Err(bad_format(
                    "unrecognized critical flags in COPY file header",
                ));
            }
        }
        let length = self.array().await?.map(i32::from_be_bytes);
        let length = length.and_then(|length| usize::try_from(length).ok());
        let length = length.ok_or_else(|| invalid("missing length"))?;
        if !self.need(length).await? {
            return Err(invalid("wrong length"));
        }
        self.consume(0, length);
        Ok(())
    }

    /// Starts a binary row of `expected` fields. Returns false at the end of the data.
    pub(super) async fn binary_row(&mut self, expected: usize) -> Result<bool> {
        self.line += 1;
        match self.array().await?.map(i16::from_be_bytes) {
            None if !self.rest().is_empty() => Err(bad_format("unexpected EOF in COPY data")),
            Some(-1) if self.need(1).await? => {
                Err(bad_format("received copy data after EOF marker"))
            }
            None | Some(-1) => Ok(false),
            Some(count) if usize::try_from(count) == Ok(expected) => Ok(true),
            Some(count) => Err(bad_format(format!(
                "row field count is {count}, expected {expected}"
            ))),
        }
    }

    /// The next field of a binary row; `None` is null.
    pub(super) async fn binary_field(&mut self) -> Result<Option<&[u8]>> {
        let ended = || bad_format("unexpected EOF in COPY data");
        let length = i32::from_be_bytes(self.array().await?.ok_or_else(ended)?);
        if length == -1 {
            return Ok(None);
        }
        let length = usize::try_from(length).map_err(|_| bad_format("invalid field size"))?;
        if !self.need(length).await? {
            return Err(ended());
        }
        Ok(Some(self.consume(length, 0)))
    }
}
