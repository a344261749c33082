//! Queues of any length.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};

use flotilla_sql_types::{Result, Value, budget};
use xxhash_rust::xxh3::xxh3_64;

use super::file::{File, Spill, damaged};
use super::values::{frame, framed, read_values, write_value};
use crate::txn::limits::Reservation;

/// The bytes of records that wait for the next write to the file.
const TAIL_BYTES: usize = 1 << 20;
const READ_BYTES: usize = 64 << 10;
/// The memory of the rows that a [`RowQueue`] keeps as they are.
const HEAD_BYTES: usize = 4 << 20;
/// A record starts with its length and its checksum.
const HEADER_BYTES: usize = 8;

/// The bytes that the clones of a queue share: first those in the file, then the tail.
struct Log {
    file: Option<File>,
    written: u64,
    tail: Vec<u8>,
    /// The offset and the bytes of the last read.
    window: (u64, Vec<u8>),
    memory: Reservation,
}

impl Log {
    fn truncate(&mut self, length: u64) {
        if length < self.written {
            (self.written, self.window) = (length, Default::default());
            self.file.take_if(|_| length == 0);
        }
        self.tail.truncate((length - self.written) as usize);
    }

    /// Bytes within one record.
    fn read(&mut self, offset: u64, length: usize) -> Result<&[u8]> {
        let (start, bytes) = match &self.file {
            Some(file) if offset < self.written => {
                let (start, bytes) = &mut self.window;
                if offset < *start || offset + length as u64 > *start + bytes.len() as u64 {
                    let wanted = (self.written - offset).min(length.max(READ_BYTES) as u64);
                    budget::reserve(wanted as usize)?;
                    file.read(offset, wanted as usize, bytes)?;
                    *start = offset;
                }
                (*start, &*bytes)
            }
            _ => (self.written, &self.tail),
        };
        let skipped = (offset - start) as usize;
        bytes.get(skipped..skipped + length).ok_or_else(damaged)
    }
}

/// A queue of byte strings or rows. A clone takes constant time, and pops on its own.
///
/// Clones are for savepoints and for readers: a push discards all that other clones have pushed since the two were equal.
#[derive(Clone, Default)]
pub(crate) struct Records {
    log: Option<Arc<Mutex<Log>>>,
    start: u64,
    end: u64,
}

impl Records {
    pub(crate) fn is_empty(&self) -> bool {
        self.start == self.end
    }

    /// Adds the bytes that `write` appends.
    pub(crate) fn push(&mut self, write: &dyn Fn(&mut Vec<u8>), spill: &Spill) -> Result<()> {
        let log = self.log.get_or_insert_with(|| {
            Arc::new(Mutex::new(Log {
                file: None,
                written: 0,
                tail: Vec::with_capacity(64),
                window: Default::default(),
                memory: spill.reservation(),
            }))
        });
        let log = &mut *log.lock().unwrap_or_else(PoisonError::into_inner);
        log.truncate(self.end);
        if log.tail.len() >= spill.bytes(TAIL_BYTES) {
            let file = match &mut log.file {
                Some(file) => file,
                none => none.insert(spill.open()?),
            };
            file.write(log.written, &log.tail)?;
            log.written = self.end;
            log.tail.clear();
        }
        let start = log.tail.len();
        log.tail.extend([0; HEADER_BYTES]);
        write(&mut log.tail);
        let (header, record) = log.tail[start..].split_at_mut(HEADER_BYTES);
        header.copy_from_slice(&(xxh3_64(record) << 32 | record.len() as u64).to_le_bytes());
        log.memory.grow_to(log.tail.len())?;
        self.end = log.written + log.tail.len() as u64;
        Ok(())
    }

    /// Removes the oldest record, if there is one, and lends it to `read`.
    pub(crate) fn pop(&mut self, read: &mut dyn FnMut(&[u8]) -> Result<()>) -> Result<()> {
        let Some(log) = self.log.as_ref().filter(|_| self.start < self.end) else {
            return Ok(());
        };
        let mut log = log.lock().unwrap_or_else(PoisonError::into_inner);
        let header = log.read(self.start, HEADER_BYTES)?.first_chunk();
        let header = u64::from_le_bytes(*header.ok_or_else(damaged)?);
        let record = log.read(self.start + HEADER_BYTES as u64, header as u32 as usize)?;
        if xxh3_64(record) as u32 != (header >> 32) as u32 {
            return Err(damaged());
        }
        budget::spend(HEADER_BYTES + record.len())?;
        self.start += (HEADER_BYTES + record.len()) as u64;
        read(record)
    }

    /// The offset of the next record.
    pub(crate) fn end(&self) -> u64 {
        self.end
    }

    /// Reorders the last records in memory. Each run has a rank, and lasts from an [offset](Self::end) to that of the next.
    pub(crate) fn sort_runs<R: Ord>(&mut self, runs: &[(R, u64)], spill: &Spill) -> Result<()> {
        let Some(&(_, start)) = runs.first() else {
            return Ok(());
        };
        let (mut rest, mut ranked) = (
            Self {
                start,
                ..self.clone()
            },
            BTreeMap::<_, Vec<u8>>::new(),
        );
        for (at, (rank, _)) in runs.iter().enumerate() {
            let out = ranked.entry(rank).or_default();
            while rest.start < runs.get(at + 1).map_or(self.end, |next| next.1) {
                rest.pop(&mut |record| {
                    framed(out, &mut |out| out.extend(record));
                    Ok(())
                })?;
            }
        }
        self.end = start;
        for mut records in ranked.values().map(Vec::as_slice) {
            while let Some(record) = frame(&mut records) {
                self.push(&|out| out.extend(record), spill)?;
            }
        }
        Ok(())
    }

    pub(crate) fn push_row(&mut self, row: &[Value], spill: &Spill) -> Result<()> {
        budget::reserve(row.iter().map(Value::memory_size).sum())?;
        self.push(
            &|out| row.iter().for_each(|value| write_value(value, out)),
            spill,
        )
    }

    pub(crate) fn pop_row(&mut self) -> Result<Option<Vec<Value>>> {
        let mut row = None;
        self.pop(&mut |record| read_values(record).map(|values| row = Some(values)))?;
        Ok(row)
    }
}

/// A queue of rows that encodes only those beyond the first few megabytes.
#[derive(Default)]
pub(crate) struct RowQueue {
    head: VecDeque<Vec<Value>>,
    memory: Option<Reservation>,
    rest: Records,
    len: usize,
}

impl RowQueue {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn push(&mut self, row: Vec<Value>, spill: &Spill) -> Result<()> {
        let memory = self.memory.get_or_insert_with(|| spill.reservation());
        if memory.used() < spill.bytes(HEAD_BYTES) {
            memory.grow_by_row(&row)?;
            self.head.push_back(row);
        } else {
            self.rest.push_row(&row, spill)?;
        }
        self.len += 1;
        Ok(())
    }

    pub(crate) fn pop(&mut self) -> Result<Option<Vec<Value>>> {
        let row = match self.head.pop_front() {
            None => self.rest.pop_row()?,
            row => row,
        };
        self.len -= usize::from(row.is_some());
        Ok(row)
    }
}

/// Rows that are few, or counted elsewhere.
impl From<Vec<Vec<Value>>> for RowQueue {
    fn from(rows: Vec<Vec<Value>>) -> Self {
        Self {
            len: rows.len(),
            head: rows.into(),
            ..Self::default()
        }
    }
}
