//! Reads the revision table change by change, and translates large revisions to and from snapshots.
//!
//! The engine stores a large revision in *parts*. Each is an ordinary record with only that revision. Its key is the revision, followed by
//! the position of its first change (u32 BE). The parts of a revision are written and removed atomically. A snapshot has them as one record,
//! which all releases read.

use std::io;

use bytes::{BufMut, Bytes};

use super::codec::{
    DELETES, FORMAT, Fields, Keys, LARGE_RECORD_BYTES, PREFIX, REVISION, RevisionChange,
    SUPERSEDES, Superseded, damaged,
};
use super::types::EventKind;
use flotilla_engine::EngineError;

/// The format, the revision and the number of changes.
pub(super) const PART_HEADER_BYTES: usize = 13;

pub(super) fn part_header(revision: i64, changes: u32) -> [u8; PART_HEADER_BYTES] {
    let mut header = [FORMAT; PART_HEADER_BYTES];
    let mut rest = &mut header[1..];
    rest.put_i64_le(revision);
    rest.put_u32_le(changes);
    header
}

fn part_name(revision: i64, first: u32) -> Vec<u8> {
    [&revision.to_be_bytes()[..], &first.to_be_bytes()].concat()
}

pub(crate) fn part_key(keys: Keys, revision: i64, first: u32) -> Bytes {
    keys.with_rest(REVISION, &part_name(revision, first))
}

/// Reverses [`part_key`]; none for any other key.
pub(crate) fn part_of(key: &[u8]) -> Option<(i64, u32)> {
    let rest = key.get(PREFIX..).filter(|_| key[0] == REVISION)?;
    let (revision, first) = rest.split_first_chunk()?;
    let first = u32::from_be_bytes(first.try_into().ok()?);
    Some((i64::from_be_bytes(*revision), first))
}

/// Whether a row may belong to a revision whose events do not fit into memory.
pub(crate) fn is_large(key: &[u8], record: &[u8]) -> bool {
    record.len() > LARGE_RECORD_BYTES || part_of(key).is_some()
}

/// Decodes a record.
pub(crate) struct Record {
    fields: Fields,
    revision: i64,
    left: u32,
}

impl Record {
    pub(crate) fn of(record: Bytes) -> Result<Self, EngineError> {
        Ok(Self {
            fields: Fields::of(record)?,
            revision: 0,
            left: 0,
        })
    }

    /// The next change, with its revision.
    #[inline]
    pub(crate) fn next(&mut self) -> Result<Option<(i64, RevisionChange)>, EngineError> {
        let fields = &mut self.fields;
        while self.left == 0 {
            if fields.is_empty() {
                return Ok(None);
            }
            (self.revision, self.left) = (fields.i64()?, fields.u32()?);
        }
        self.left -= 1;
        let flags = fields.u8()?;
        if flags & !(DELETES | SUPERSEDES) != 0 {
            return Err(damaged("a change has unknown flags"));
        }
        let change = RevisionChange {
            kind: match flags & DELETES {
                0 => EventKind::Put,
                _ => EventKind::Delete,
            },
            key: fields.bytes()?,
            superseded: match flags & SUPERSEDES {
                0 => None,
                _ => Some(Superseded {
                    revision: fields.i64()?,
                    bytes: fields.u32()?,
                }),
            },
        };
        Ok(Some((self.revision, change)))
    }
}

/// Cuts a record into parts while it reads it.
#[derive(Default)]
pub(super) struct Splitter {
    /// The unread bytes of the record, after its format.
    pub(super) bytes: u64,
    revision: i64,
    /// The changes of that revision that were read, and all of them.
    read: u32,
    changes: u32,
}

impl Splitter {
    /// The revision, the key without its prefix, and the record of the next part.
    pub(super) fn next(
        &mut self,
        from: &mut dyn io::Read,
        part_bytes: usize,
    ) -> io::Result<(i64, Bytes, Bytes)> {
        use io::Read as _;
        let mut from = from.take(self.bytes);
        let mut number = [0; 4];
        if self.read == self.changes {
            let mut revision = [0; 8];
            from.read_exact(&mut revision)?;
            from.read_exact(&mut number)?;
            self.revision = i64::from_le_bytes(revision);
            (self.read, self.changes) = (0, u32::from_le_bytes(number));
        }
        let (mut part, first) = (vec![0; PART_HEADER_BYTES], self.read);
        // At the end of the record it continues, so that missing changes are an error.
        while self.read < self.changes && (part.len() < part_bytes || from.limit() == 0) {
            let mut flags = [0];
            from.read_exact(&mut flags)?;
            from.read_exact(&mut number)?;
            part.extend(flags.iter().chain(&number));
            let superseded = if flags[0] & SUPERSEDES == 0 { 0 } else { 12 };
            let rest = u64::from(u32::from_le_bytes(number)) + superseded;
            if (&mut from).take(rest).read_to_end(&mut part)? as u64 != rest {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.read += 1;
        }
        self.bytes = from.limit();
        part[..PART_HEADER_BYTES].copy_from_slice(&part_header(self.revision, self.read - first));
        let name = part_name(self.revision, first);
        Ok((self.revision, name.into(), part.into()))
    }
}

/// All revisions of a record.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn decode_revisions(
    record: Bytes,
) -> Result<Vec<(i64, Vec<RevisionChange>)>, EngineError> {
    let (mut record, mut all) = (Record::of(record)?, Vec::<(i64, Vec<_>)>::new());
    while let Some((revision, change)) = record.next()? {
        match all.last_mut().filter(|last| last.0 == revision) {
            Some(last) => last.1.push(change),
            None => all.push((revision, vec![change])),
        }
    }
    Ok(all)
}
