//! A list of batches that moves to a temporary file when it has grown too large.

use std::io::SeekFrom;
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

use flotilla_sql_types::{Error, Result, budget};

use super::batch::Batch;
use super::codec::{read_batch, write_batch};
use super::column::Column;
use crate::txn::spill::file_error;
use crate::txn::{Context, Reservation, SpillFile};

/// A chunk in memory with fewer rows takes the next batch too.
const CHUNK_ROWS_MIN: usize = 64;

/// Rows in *chunks*: the first ones in the file, and the others in memory.
pub(crate) struct Spool {
    file: Option<Mutex<Box<dyn SpillFile>>>,
    /// The first row of each chunk, and its bytes in the file.
    written: Vec<(usize, Range<u64>)>,
    /// The first row of each chunk, and the chunk.
    held: Vec<(usize, Batch)>,
    len: usize,
    memory: Reservation,
}

impl Spool {
    pub(crate) fn new(cx: &Context) -> Self {
        Self {
            file: None,
            written: Vec::new(),
            held: Vec::new(),
            len: 0,
            memory: cx.reservation(),
        }
    }

    /// The number of rows.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn file_bytes(&self) -> u64 {
        self.written.last().map_or(0, |chunk| chunk.1.end)
    }

    pub(crate) fn push(&mut self, batch: Batch, cx: &Context) -> Result<()> {
        self.memory.grow(batch.size())?;
        let start = self.len;
        self.len += batch.len;
        match self.held.last_mut() {
            Some((_, last)) if last.len < CHUNK_ROWS_MIN => last.append(&batch),
            _ => {
                self.memory
                    .grow((1 + batch.columns.len()) * size_of::<Column>())?;
                self.held.push((start, batch));
            }
        }
        if self.memory.should_spill(cx) {
            self.len = self.held[0].0;
            for (_, batch) in std::mem::take(&mut self.held) {
                self.write(&batch, cx.spill_buffer_bytes(), cx)?;
            }
            self.memory.clear();
        }
        Ok(())
    }

    /// Appends rows to the file, in chunks of at most this size or of one row. No rows may be in memory.
    pub(crate) fn write(&mut self, batch: &Batch, chunk_bytes: usize, cx: &Context) -> Result<()> {
        assert!(self.held.is_empty());
        let (mut done, mut end) = (0, self.file_bytes());
        let file = match (&mut self.file, &cx.shared.open_spill) {
            (Some(file), _) => file,
            (none, Some(open)) => none.insert(Mutex::new(open().map_err(file_error)?)),
            (None, None) => return Err(Error::internal("this server has no temporary files")),
        };
        let file = file.get_mut().unwrap_or_else(PoisonError::into_inner);
        file.seek(SeekFrom::Start(end)).map_err(file_error)?;
        while done < batch.len {
            let chunk = batch.slice(batch.fitting(done..batch.len, chunk_bytes));
            budget::reserve(2 * chunk.size())?;
            let bytes = write_batch(&chunk);
            file.write_all(&bytes).map_err(file_error)?;
            budget::spend(bytes.len())?;
            self.written.push((self.len, end..end + bytes.len() as u64));
            (self.len, done, end) = (
                self.len + chunk.len,
                done + chunk.len,
                end + bytes.len() as u64,
            );
        }
        Ok(())
    }

    /// The chunk that has a row, and the number of its first row.
    pub(crate) fn chunk(&self, row: usize) -> Result<(usize, Batch)> {
        assert!(row < self.len);
        if let Some(at) = self
            .held
            .partition_point(|chunk| chunk.0 <= row)
            .checked_sub(1)
        {
            return Ok(self.held[at].clone());
        }
        let (start, place) =
            &self.written[self.written.partition_point(|chunk| chunk.0 <= row) - 1];
        let length = (place.end - place.start) as usize;
        budget::reserve(2 * length)?;
        budget::spend(length)?;
        let mut bytes = vec![0; length];
        let file = self.file.as_ref().expect("a chunk was written");
        let mut file = file.lock().unwrap_or_else(PoisonError::into_inner);
        file.seek(SeekFrom::Start(place.start))
            .and_then(|_| file.read_exact(&mut bytes))
            .map_err(file_error)?;
        Ok((*start, read_batch(&bytes)?))
    }

    /// Some rows from `position` on, which it advances; `None` at the end.
    pub(crate) fn read(&self, position: &mut usize) -> Result<Option<Batch>> {
        if *position >= self.len {
            return Ok(None);
        }
        let (start, chunk) = self.chunk(*position)?;
        let skipped = std::mem::replace(position, start + chunk.len) - start;
        Ok(Some(if skipped == 0 {
            chunk
        } else {
            chunk.slice(skipped..chunk.len)
        }))
    }
}
