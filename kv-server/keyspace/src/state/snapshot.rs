//! The content of a snapshot: all applied state of a keyspace, as one stream.
//!
//! A header of eight bytes, the meta record (u32 LE length, then the record, its generation written as 0 and
//! without its size), then every
//! pair of every table in order: table u8, length of the key's rest u32 LE, length of the record u32 LE, both. A zero
//! byte and the number of pairs (u64 LE) end it. What the records hold is in `codec.rs`; keys come without group and
//! generation, so that whoever installs them gives them its own.
//!
//! The stream has no checksum of its own: the snapshot store verifies every chunk, and the whole.

use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::sync::Arc;

use bytes::Bytes;
use flotilla_machine::Cut;

use super::canonical;
use super::codec::{
    AUTH, FORMAT, Fields, Keys, LARGE_RECORD_BYTES, Meta, PREFIX, REVISION, ROLE, TABLES,
    TableKind, USER, damaged,
};
use super::retained::Retained;
use super::revisions::{PART_HEADER_BYTES, Splitter, part_header, part_of};
use crate::mvcc::read::Read;
use flotilla_engine::lsm::BulkRead;
use flotilla_engine::{EngineError, Pair, Snapshot};

const HEADER: &[u8; 8] = b"FLOTKVS\x01";
/// A meta record is shorter than this, or it is none.
const META_BYTES_MAX: u32 = 1 << 20;

/// A generation of a keyspace's tables. Whoever reads them holds it, so that they are not dropped as a whole.
pub(crate) type Generation = Arc<u32>;

/// A keyspace as of one applied index.
pub(crate) struct KvCut {
    pub(crate) snapshot: Arc<dyn Snapshot>,
    pub(crate) keys: Keys,
    pub(crate) meta: Meta,
    pub(crate) _generation: Generation,
}

impl Cut for KvCut {
    fn write(&self, out: &mut dyn io::Write) -> io::Result<()> {
        self.write_without(None, None, out)
    }
}

impl KvCut {
    /// The stream takes over the switch for authentication from `guardian`, and the user and the role root.
    pub(crate) fn write_without(
        &self,
        omitted: Option<TableKind>,
        guardian: Option<&Self>,
        out: &mut dyn io::Write,
    ) -> io::Result<()> {
        let read = Retained::new(&self.snapshot, self.keys, &self.meta);
        let meta = Meta {
            compact_finished: read.compacted,
            ..self.meta.clone()
        };
        let mut pairs = Pairs::begin(&meta, out)?;
        let expired = self.meta.expired();
        for (table, kind) in TABLES {
            match (table, guardian) {
                _ if Some(kind) == omitted => {}
                (REVISION, _) => pairs.add_revisions(&read, self.keys, expired)?,
                (AUTH | USER | ROLE, Some(guardian)) => {
                    let name: &[u8] = if table == AUTH { b"" } else { b"root" };
                    let of_root = |keys: Keys| keys.with_rest(table, name);
                    let key = of_root(guardian.keys);
                    let record = guardian.snapshot.get(&key).map_err(io::Error::other)?;
                    let mut rows = BTreeMap::new();
                    for row in canonical::rows(&read, self.keys, expired, table) {
                        let (key, record) = row.map_err(io::Error::other)?;
                        rows.insert(key, record);
                    }
                    rows.extend(record.map(|record| (of_root(self.keys), record)));
                    pairs.add_rows(&mut rows.into_iter().map(Ok))?;
                }
                _ => pairs.add_rows(&mut canonical::rows(&read, self.keys, expired, table))?,
            }
        }
        pairs.end()
    }
}

/// The same for a store: no keys, leases or history.
pub(crate) struct StoreCut(pub(crate) KvCut);

impl Cut for StoreCut {
    fn write(&self, out: &mut dyn io::Write) -> io::Result<()> {
        let KvCut {
            snapshot,
            keys,
            meta,
            ..
        } = &self.0;
        let empty = Meta {
            index: meta.index,
            term: meta.term,
            creation: meta.creation,
            membership: meta.membership.clone(),
            ..Meta::new(meta.kind())
        };
        let mut pairs = Pairs::begin(&empty, out)?;
        for (table, kind) in TABLES {
            if matches!(kind, TableKind::Access | TableKind::Cluster) {
                pairs.add_rows(&mut snapshot.scan(&keys.first(table), &keys.end(table)))?;
            }
        }
        pairs.end()
    }
}

/// Writes the stream.
pub(crate) struct Pairs<'a> {
    out: &'a mut dyn io::Write,
    pairs: u64,
}

impl<'a> Pairs<'a> {
    /// Writes the header and the meta record.
    pub(crate) fn begin(meta: &Meta, out: &'a mut dyn io::Write) -> io::Result<Self> {
        Self::begin_with(&meta.shared().encode(), out)
    }

    /// Writes the header and a record that says where the state stands.
    pub(crate) fn begin_with(record: &[u8], out: &'a mut dyn io::Write) -> io::Result<Self> {
        out.write_all(HEADER)?;
        out.write_all(&length(record.len())?)?;
        out.write_all(record)?;
        Ok(Self { out, pairs: 0 })
    }

    /// Writes rows with their engine keys.
    fn add_rows(
        &mut self,
        rows: &mut dyn Iterator<Item = Result<Pair, EngineError>>,
    ) -> io::Result<()> {
        for pair in rows {
            let (key, record) = pair.map_err(io::Error::other)?;
            self.add(key[0], &key[PREFIX..], &record)?;
        }
        Ok(())
    }

    /// Writes the revision table, with the parts of each large revision as one record. Parts of more than 4 GiB in all stay as they are; no
    /// release that lacks parts can have such a revision.
    pub(crate) fn add_revisions(
        &mut self,
        read: &dyn Read,
        keys: Keys,
        expired: u64,
    ) -> io::Result<()> {
        let _bulk = BulkRead::start();
        // The revision whose record is being written.
        let mut joining = None;
        for pair in canonical::rows(read, keys, expired, REVISION) {
            let (key, record) = pair.map_err(io::Error::other)?;
            joining.take_if(|revision| !is_part_of(&key, *revision));
            if let Some((revision, 0)) = part_of(&key) {
                let rows = &mut read.scan(&key, &keys.end(REVISION));
                let (changes, bytes) = joined_size(rows, revision).map_err(io::Error::other)?;
                if length(bytes).is_ok() {
                    joining = Some(revision);
                    self.add_head(REVISION, &revision.to_be_bytes(), bytes)?;
                    self.out.write_all(&part_header(revision, changes))?;
                }
            }
            match joining.is_some() {
                true => self.out.write_all(&record[PART_HEADER_BYTES..])?,
                false => self.add(REVISION, &key[PREFIX..], &record)?,
            }
        }
        Ok(())
    }

    /// Writes a pair: the key without table, group and generation. In order of table and key.
    pub(crate) fn add(&mut self, table: u8, key: &[u8], record: &[u8]) -> io::Result<()> {
        self.add_head(table, key, record.len())?;
        self.out.write_all(record)
    }

    /// Writes a pair up to its record.
    fn add_head(&mut self, table: u8, key: &[u8], record_bytes: usize) -> io::Result<()> {
        self.out.write_all(&[table])?;
        self.out.write_all(&length(key.len())?)?;
        self.out.write_all(&length(record_bytes)?)?;
        self.out.write_all(key)?;
        self.pairs += 1;
        Ok(())
    }

    /// Writes the end.
    pub(crate) fn end(self) -> io::Result<()> {
        self.out.write_all(&[0])?;
        self.out.write_all(&self.pairs.to_le_bytes())
    }
}

fn is_part_of(key: &[u8], revision: i64) -> bool {
    part_of(key).is_some_and(|(of, _)| of == revision)
}

/// The changes and the bytes of the record that joins the parts of a revision, with which `rows` begin.
fn joined_size(
    rows: &mut dyn Iterator<Item = Result<Pair, EngineError>>,
    revision: i64,
) -> Result<(u32, usize), EngineError> {
    let (mut changes, mut bytes) = (0_u32, PART_HEADER_BYTES);
    for row in rows {
        let (key, record) = row?;
        if !is_part_of(&key, revision) {
            break;
        }
        let mut fields = Fields::of(record)?;
        fields.i64()?;
        changes = changes.saturating_add(fields.u32()?);
        bytes += fields.rest().len();
    }
    Ok((changes, bytes))
}

fn length(bytes: usize) -> io::Result<[u8; 4]> {
    let length = u32::try_from(bytes).map_err(|_| io::Error::other("a record is over 4 GiB"))?;
    Ok(length.to_le_bytes())
}

/// A pair of a table: the table, the key without group and generation, the record.
pub(crate) type TablePair = (u8, Bytes, Bytes);

/// Reads the stream.
pub(crate) struct Content<R> {
    from: R,
    pairs: u64,
    is_over: bool,
    /// A longer revision record is returned in parts.
    pub(crate) record_bytes_max: usize,
    splitter: Splitter,
    /// Compaction has passed the revisions below this one, and would never remove their parts.
    compacted: i64,
}

impl<R: io::Read> Content<R> {
    /// Reads the header and the meta record.
    pub(crate) fn open(from: R) -> Result<(Self, Meta), EngineError> {
        let (mut content, record) = Self::open_with(from)?;
        let meta = Meta::decode(record)?;
        content.compacted = meta.compact_finished;
        Ok((content, meta))
    }

    /// Reads the header and the record that says where the state stands.
    pub(crate) fn open_with(from: R) -> Result<(Self, Bytes), EngineError> {
        let mut content = Self {
            from,
            pairs: 0,
            is_over: false,
            record_bytes_max: LARGE_RECORD_BYTES,
            splitter: Splitter::default(),
            compacted: 0,
        };
        if content.array()? != *HEADER {
            return Err(damaged("a snapshot's content has an unknown version"));
        }
        let length = u32::from_le_bytes(content.array()?);
        if length > META_BYTES_MAX {
            return Err(damaged("the meta record of a snapshot is too long"));
        }
        let record = content.bytes(length)?;
        Ok((content, record))
    }

    /// The next pair; none after the last one.
    pub(crate) fn next(&mut self) -> Result<Option<TablePair>, EngineError> {
        loop {
            while self.splitter.bytes > 0 {
                let part = self
                    .splitter
                    .next(&mut self.from, self.record_bytes_max / 4);
                let (revision, key, record) = part.map_err(failed)?;
                if revision >= self.compacted {
                    return Ok(Some((REVISION, key, record)));
                }
            }
            let Some((table, key, bytes)) = self.next_head()? else {
                return Ok(None);
            };
            if (table, key.len()) != (REVISION, 8) || bytes as usize <= self.record_bytes_max {
                return Ok(Some((table, key, self.bytes(bytes)?)));
            }
            if self.array()? != [FORMAT] {
                return Err(damaged("a revision record has an unknown format"));
            }
            self.splitter.bytes = u64::from(bytes) - 1;
        }
    }

    /// Copies the pairs that a restore keeps, without holding a long record in memory.
    pub(crate) fn copy_restored(mut self, mut to: Pairs<'_>) -> io::Result<()> {
        while let Some((table, key, mut left)) = self.next_head().map_err(io::Error::other)? {
            let is_kept = TableKind::of(table).is_some_and(TableKind::is_restored);
            if is_kept {
                to.add_head(table, &key, left as usize)?;
            }
            while left > 0 {
                let bytes = left.min(LARGE_RECORD_BYTES as u32);
                let piece = self.bytes(bytes).map_err(io::Error::other)?;
                left -= bytes;
                if is_kept {
                    to.out.write_all(&piece)?;
                }
            }
        }
        to.end()
    }

    /// The table and the key of the next pair, and the length of the record that follows.
    fn next_head(&mut self) -> Result<Option<(u8, Bytes, u32)>, EngineError> {
        if self.is_over {
            return Ok(None);
        }
        let [table] = self.array()?;
        if table == 0 {
            if u64::from_le_bytes(self.array()?) != self.pairs {
                return Err(damaged(
                    "a snapshot does not contain the number of pairs that it declares",
                ));
            }
            // So that the store verifies the checksum of the whole.
            if self.from.read(&mut [0]).map_err(failed)? != 0 {
                return Err(damaged("a snapshot has trailing data"));
            }
            self.is_over = true;
            return Ok(None);
        }
        if TableKind::of(table).is_none() {
            return Err(damaged("a snapshot contains an unknown table"));
        }
        let (key, record) = (
            u32::from_le_bytes(self.array()?),
            u32::from_le_bytes(self.array()?),
        );
        self.pairs += 1;
        Ok(Some((table, self.bytes(key)?, record)))
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], EngineError> {
        let mut array = [0; N];
        self.from.read_exact(&mut array).map_err(failed)?;
        Ok(array)
    }

    /// Memory grows with what is there, not with what a length says.
    fn bytes(&mut self, length: u32) -> Result<Bytes, EngineError> {
        let mut bytes = Vec::new();
        let mut limited = io::Read::take(&mut self.from, u64::from(length));
        limited.read_to_end(&mut bytes).map_err(failed)?;
        if bytes.len() != length as usize {
            return Err(damaged("a snapshot ends in the middle of a record"));
        }
        Ok(bytes.into())
    }
}

fn failed(error: io::Error) -> EngineError {
    EngineError {
        context: "read a snapshot".to_owned(),
        source: Box::new(error),
    }
}
