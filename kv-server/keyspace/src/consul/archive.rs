//! The state of a keyspace of Consul's kind as one stream, for archives that clients keep.
//!
//! Eight bytes of a header, then the rows: table u8, length of the name u32 LE, length of the record u32 LE, both. A zero byte ends it. The
//! catalog comes before the keys, so that sessions are known before the keys that they hold.

use std::io::{self, Read, Write};

use bytes::{Buf, BufMut, Bytes};

const HEADER: &[u8; 8] = b"FLOTCNS\x01";
/// Table and two lengths.
const FRAME: usize = 9;
/// Bytes of a piece, about: as many as a log entry should have.
const CHUNK_BYTES: usize = 1 << 20;
/// Bytes of a name or a record at most. Values are shorter, unless an operator wants it otherwise.
const PART_MAX: u32 = 256 << 20;

/// A row: its table, its name and its record.
pub(crate) type ArchivedRow = (u8, Bytes, Bytes);

/// All rows as of one moment. Holding it keeps superseded ones from being reclaimed.
pub trait Archive: Send + Sync {
    /// The index of the newest change in it.
    fn index(&self) -> u64;

    /// Writes the stream. It is the same each time.
    ///
    /// # Errors
    /// Of the writer, and of reading the state.
    fn write(&self, out: &mut dyn Write) -> io::Result<()>;
}

pub(crate) fn begin(out: &mut dyn Write) -> io::Result<()> {
    out.write_all(HEADER)
}

pub(crate) fn add(out: &mut dyn Write, table: u8, name: &[u8], record: &[u8]) -> io::Result<()> {
    let length = |part: &[u8]| {
        let length = u32::try_from(part.len()).ok();
        let length = length.filter(|length| *length <= PART_MAX);
        length.ok_or_else(|| io::Error::other("a row is too long for an archive"))
    };
    let mut frame = [0; FRAME];
    let mut fields = &mut frame[..];
    fields.put_u8(table);
    fields.put_u32_le(length(name)?);
    fields.put_u32_le(length(record)?);
    out.write_all(&frame)?;
    out.write_all(name)?;
    out.write_all(record)
}

pub(crate) fn end(out: &mut dyn Write) -> io::Result<()> {
    out.write_all(&[0])
}

fn wrong(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// The rows of a stream in pieces, as operations of a restore take them.
pub fn chunks<R: Read>(from: R) -> impl Iterator<Item = io::Result<Bytes>> {
    let mut chunks = Chunks {
        from,
        has_begun: false,
        is_over: false,
    };
    std::iter::from_fn(move || {
        let chunk = chunks.next().transpose();
        chunks.is_over |= matches!(chunk, Some(Err(_)));
        chunk
    })
}

struct Chunks<R> {
    from: R,
    has_begun: bool,
    is_over: bool,
}

impl<R: Read> Chunks<R> {
    fn next(&mut self) -> io::Result<Option<Bytes>> {
        if !std::mem::replace(&mut self.has_begun, true) {
            let mut header = [0; HEADER.len()];
            self.from.read_exact(&mut header)?;
            if header != *HEADER {
                return Err(wrong("the state in the archive has an unknown version"));
            }
        }
        let mut chunk = Vec::new();
        while !self.is_over && chunk.len() < CHUNK_BYTES {
            self.frame(&mut chunk)?;
        }
        Ok((!chunk.is_empty()).then(|| chunk.into()))
    }

    fn frame(&mut self, chunk: &mut Vec<u8>) -> io::Result<()> {
        let mut frame = [0; FRAME];
        self.from.read_exact(&mut frame[..1])?;
        if frame[0] == 0 {
            self.is_over = true;
            return Ok(());
        }
        self.from.read_exact(&mut frame[1..])?;
        let (name, record) = lengths(&frame);
        if name.max(record) > PART_MAX {
            return Err(wrong("a row in the archive is too long"));
        }
        chunk.put_slice(&frame);
        let length = u64::from(name) + u64::from(record);
        // Memory grows with what is there, not with what a length says.
        let read = (&mut self.from).take(length).read_to_end(chunk)?;
        match read as u64 == length {
            true => Ok(()),
            false => Err(wrong(
                "the state in the archive ends in the middle of a row",
            )),
        }
    }
}

fn lengths(frame: &[u8; FRAME]) -> (u32, u32) {
    let mut fields = &frame[1..];
    (fields.get_u32_le(), fields.get_u32_le())
}

/// The rows of a piece. None behind one that cannot be read.
pub(crate) fn rows(mut chunk: Bytes) -> impl Iterator<Item = Option<ArchivedRow>> {
    std::iter::from_fn(move || {
        if chunk.is_empty() {
            return None;
        }
        let row = row(&mut chunk);
        if row.is_none() {
            chunk.clear();
        }
        Some(row)
    })
}

fn row(chunk: &mut Bytes) -> Option<ArchivedRow> {
    let frame = *chunk.first_chunk::<FRAME>()?;
    let (name, record) = lengths(&frame);
    let (name, record) = (name as usize, record as usize);
    if chunk.len() - FRAME < name.checked_add(record)? {
        return None;
    }
    chunk.advance(FRAME);
    Some((frame[0], chunk.split_to(name), chunk.split_to(record)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stream(rows: &[(u8, &[u8], &[u8])]) -> Vec<u8> {
        let mut out = Vec::new();
        begin(&mut out).unwrap();
        for (table, name, record) in rows {
            add(&mut out, *table, name, record).unwrap();
        }
        end(&mut out).unwrap();
        out
    }

    #[test]
    fn rows_are_read_in_pieces_that_end_with_a_row() {
        let long = vec![b'x'; CHUNK_BYTES];
        let written = [(1, &b"a"[..], &long[..]), (2, b"", b""), (3, b"b", b"c")];
        let stream = stream(&written);
        let pieces: Vec<Bytes> = chunks(&stream[..]).map(Result::unwrap).collect();
        assert_eq!(pieces.len(), 2);
        let read = pieces.into_iter().flat_map(rows).map(Option::unwrap);
        let read: Vec<_> = read.collect();
        let same = |((table, name, record), read): (_, &ArchivedRow)| {
            *read
                == (
                    table,
                    Bytes::copy_from_slice(name),
                    Bytes::copy_from_slice(record),
                )
        };
        assert!(read.len() == 3 && written.into_iter().zip(&read).all(same));
    }

    #[test]
    fn stream_that_is_cut_or_of_another_form_is_refused() {
        let whole = stream(&[(1, b"name", b"record")]);
        for end in 0..whole.len() {
            let errors = chunks(&whole[..end]).take(9).filter(Result::is_err);
            assert_eq!(errors.count(), 1, "{end}");
        }
        assert!(chunks(&b"FLOTCNS\x02\0"[..]).next().unwrap().is_err());
        let huge = [HEADER, &[1][..], &[0xff; 8]].concat();
        assert!(chunks(&huge[..]).next().unwrap().is_err());
        assert!(rows(Bytes::from_static(&[1, 9, 0, 0, 0, 0, 0, 0, 0])).any(|row| row.is_none()));
    }
}
