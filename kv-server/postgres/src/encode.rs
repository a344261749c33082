//! Encodes the messages of the server into a buffer.

use bytes::BufMut;
use flotilla_sql::Column;
use flotilla_sql_types::{self as types, Context, Error, Result, Value, code};

/// Messages that have not been sent yet.
#[derive(Default)]
pub(crate) struct Output {
    pub(crate) bytes: Vec<u8>,
    /// How many of the bytes the socket has accepted.
    pub(crate) sent: usize,
}

/// The format of a column, given the formats of a portal: none for text throughout, one for all columns, or one for each.
fn is_binary(formats: &[bool], column: usize) -> bool {
    formats.get(column).or(formats.first()) == Some(&true)
}

/// Appends a string of the protocol, which cannot hold a zero byte.
fn put_text(out: &mut Vec<u8>, text: &str) {
    match text.contains('\0') {
        true => out.put_slice(text.replace('\0', "\u{fffd}").as_bytes()),
        false => out.put_slice(text.as_bytes()),
    }
    out.push(0);
}

/// Fills in the four bytes at `at`.
fn set_length(out: &mut [u8], at: usize, length: usize) {
    out[at..at + 4].copy_from_slice(&(length as u32).to_be_bytes());
}

impl Output {
    pub(crate) fn message<T>(&mut self, kind: u8, body: impl FnOnce(&mut Vec<u8>) -> T) -> T {
        let out = &mut self.bytes;
        let at = out.len() + 1;
        out.put_slice(&[kind, 0, 0, 0, 0]);
        let result = body(out);
        let length = out.len() - at;
        set_length(out, at, length);
        result
    }

    pub(crate) fn raw(&mut self, kind: u8, body: &[u8]) {
        self.message(kind, |out| out.put_slice(body));
    }

    /// A message that consists of strings.
    pub(crate) fn texts(&mut self, kind: u8, texts: &[&str]) {
        self.message(kind, |out| {
            texts.iter().for_each(|text| put_text(out, text))
        });
    }

    pub(crate) fn authentication(&mut self, step: u32, data: &str) {
        self.message(b'R', |out| {
            out.put_u32(step);
            out.put_slice(data.as_bytes());
        });
    }

    /// NegotiateProtocolVersion: the server has version 3.0, and none of these extensions.
    pub(crate) fn negotiation(&mut self, extensions: &[String]) {
        self.message(b'v', |out| {
            out.put_u32(3 << 16);
            out.put_u32(extensions.len() as u32);
            extensions.iter().for_each(|name| put_text(out, name));
        });
    }

    pub(crate) fn notification(&mut self, sender: i32, channel: &str, payload: &str) {
        self.message(b'A', |out| {
            out.put_i32(sender);
            put_text(out, channel);
            put_text(out, payload);
        });
    }

    /// ErrorResponse or NoticeResponse. The error's position is an offset into `statement`.
    pub(crate) fn report(&mut self, kind: u8, severity: &str, error: &Error, statement: &str) {
        let before = error.position.and_then(|offset| statement.get(..offset));
        let before = before.filter(|_| !statement.is_empty());
        let position = before.map(|before| (before.chars().count() + 1).to_string());
        let fields = [
            (b'S', Some(severity)),
            (b'V', Some(severity)),
            (b'C', Some(error.code)),
            (b'M', Some(&error.message)),
            (b'D', error.detail.as_deref()),
            (b'H', error.hint.as_deref()),
            (b'P', position.as_deref()),
            (b'W', error.context.as_deref()),
            (b's', error.schema.as_deref()),
            (b't', error.table.as_deref()),
            (b'c', error.column.as_deref()),
            (b'n', error.constraint.as_deref()),
            (b'R', error.routine),
        ];
        self.message(kind, |out| {
            for (field, text) in fields {
                if let Some(text) = text {
                    out.push(field);
                    put_text(out, text);
                }
            }
            out.push(0);
        });
    }

    pub(crate) fn parameter_description(&mut self, parameters: &[types::Type]) {
        self.message(b't', |out| {
            out.put_u16(parameters.len() as u16);
            parameters.iter().for_each(|ty| out.put_u32(ty.0));
        });
    }

    /// RowDescription, or NoData.
    pub(crate) fn row_description(&mut self, columns: Option<&[Column]>, formats: &[bool]) {
        let Some(columns) = columns else {
            return self.raw(b'n', &[]);
        };
        self.message(b'T', |out| {
            out.put_u16(columns.len() as u16);
            for (at, column) in columns.iter().enumerate() {
                put_text(out, &column.name);
                out.put_u32(column.table);
                out.put_i16(column.number);
                let (oid, modifier) = column.wire_type();
                out.put_u32(oid);
                out.put_i16(column.ty.size());
                out.put_i32(modifier);
                out.put_u16(is_binary(formats, at).into());
            }
        });
    }

    /// DataRow. After an error nothing of it is left.
    pub(crate) fn row(
        &mut self,
        columns: &[Column],
        values: &[Value],
        formats: &[bool],
        context: &Context,
    ) -> Result<()> {
        /// Each column can repeat the same large value, so the limits of a statement do not bound a row.
        const ROW_BYTES_MAX: usize = 256 << 20;
        let start = self.bytes.len();
        let written = self.message(b'D', |out| {
            out.put_u16(columns.len() as u16);
            for (at, (column, value)) in columns.iter().zip(values).enumerate() {
                out.put_i32(-1);
                if value.is_null() {
                    continue;
                }
                let before = out.len();
                match is_binary(formats, at) {
                    true => {
                        types::composite::write_binary(column.ty, value, context, out);
                        types::composite::name_elements(
                            &mut out[before..],
                            column.element_domain(),
                        );
                    }
                    false => types::write_text(column.ty, value, context, out),
                }
                if out.len() - start > ROW_BYTES_MAX {
                    let text = format!("a result row exceeds {ROW_BYTES_MAX} bytes");
                    return Err(Error::new(code::PROGRAM_LIMIT_EXCEEDED, text));
                }
                let length = out.len() - before;
                set_length(out, before - 4, length);
            }
            Ok(())
        });
        written.inspect_err(|_| self.bytes.truncate(start))
    }

    /// CopyInResponse or CopyOutResponse.
    pub(crate) fn copy_response(&mut self, kind: u8, is_binary: bool, columns: usize) {
        self.message(kind, |out| {
            out.push(is_binary.into());
            out.put_u16(columns as u16);
            (0..columns).for_each(|_| out.put_u16(is_binary.into()));
        });
    }
}
