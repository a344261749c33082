//! An external merge sort of rows by key. Rows that exceed the memory budget go to one temporary file, in sorted runs.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::ops::Range;

/// The memory for rows that are not in a run yet.
const MEMORY_BYTES: usize = if cfg!(test) { 300 } else { 32 << 20 };
/// The buffer for each run during the merge.
const BUFFER_BYTES: usize = 32 << 10;

/// Creates a temporary file that has no name, so that even a crash leaves nothing behind.
pub type Spill<'a> = &'a dyn Fn() -> io::Result<File>;

type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> io::Result<()>;

#[derive(Default)]
pub(super) struct Sorter {
    bytes: Vec<u8>,
    /// For each row in `bytes`: the start of its key, the start of its record, and its end.
    rows: Vec<[usize; 3]>,
    file: Option<File>,
    /// Each run's offsets in `file`, and its number of rows.
    runs: Vec<(Range<u64>, usize)>,
}

fn failed(error: io::Error) -> io::Error {
    let text = format!("cannot sort the keys in a temporary file: {error}");
    io::Error::other(text)
}

impl Sorter {
    /// Adds a row. Keys must be unique.
    pub(super) fn push(&mut self, key: &[u8], record: &[u8], spill: Spill<'_>) -> io::Result<()> {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(record);
        self.rows.push([start, start + key.len(), self.bytes.len()]);
        if self.bytes.len() + size_of_val(&self.rows[..]) >= MEMORY_BYTES {
            self.write_run(spill).map_err(failed)?;
        }
        Ok(())
    }

    fn sort(&mut self) {
        let key = |[start, middle, _]: &[usize; 3]| &self.bytes[*start..*middle];
        self.rows.sort_unstable_by(|a, b| key(a).cmp(key(b)));
    }

    fn write_run(&mut self, spill: Spill<'_>) -> io::Result<()> {
        self.sort();
        let file = self.file.take().map_or_else(spill, Ok)?;
        let mut out = BufWriter::with_capacity(BUFFER_BYTES, &*self.file.insert(file));
        for [start, middle, end] in &self.rows {
            for len in [middle - start, end - middle] {
                let len = u32::try_from(len).expect("a row is no longer than a page");
                out.write_all(&len.to_le_bytes())?;
            }
            out.write_all(&self.bytes[*start..*end])?;
        }
        out.flush()?;
        let start = self.runs.last().map_or(0, |(run, _)| run.end);
        let len = (self.bytes.len() + 8 * self.rows.len()) as u64;
        self.runs.push((start..start + len, self.rows.len()));
        self.bytes.clear();
        self.rows.clear();
        Ok(())
    }

    /// Ends the input.
    pub(super) fn finish(mut self, spill: Spill<'_>) -> io::Result<Sorted> {
        if self.file.is_none() {
            self.sort();
        } else {
            self.write_run(spill).map_err(failed)?;
            (self.bytes, self.rows) = Default::default();
        }
        Ok(Sorted(self))
    }
}

/// Sorted rows, which are either all in memory or all in runs.
pub(super) struct Sorted(Sorter);

impl Sorted {
    /// Visits each key and its record, in key order.
    pub(super) fn each(&self, visit: Visit<'_>) -> io::Result<()> {
        let Self(sorter) = self;
        let Some(file) = &sorter.file else {
            let mut rows = sorter.rows.iter();
            return rows.try_for_each(|&[start, middle, end]| {
                visit(&sorter.bytes[start..middle], &sorter.bytes[middle..end])
            });
        };
        let (mut runs, mut heads) = (Vec::new(), BinaryHeap::new());
        for (offsets, rows) in &sorter.runs {
            let from = Section(file, offsets.start).take(offsets.end - offsets.start);
            let mut run = (BufReader::with_capacity(BUFFER_BYTES, from), *rows);
            let mut row = Row::default();
            if next(&mut run, &mut row).map_err(failed)? {
                heads.push(Reverse((row, runs.len())));
            }
            runs.push(run);
        }
        while let Some(Reverse((mut row, run))) = heads.pop() {
            visit(&row[0], &row[1])?;
            if next(&mut runs[run], &mut row).map_err(failed)? {
                heads.push(Reverse((row, run)));
            }
        }
        Ok(())
    }
}

/// A key and its record.
type Row = [Vec<u8>; 2];

/// Reads a run's next row; false at its end.
fn next((from, left): &mut (impl Read, usize), row: &mut Row) -> io::Result<bool> {
    if *left == 0 {
        return Ok(false);
    }
    *left -= 1;
    for part in &mut *row {
        let mut len = [0; 4];
        from.read_exact(&mut len)?;
        part.resize(u32::from_le_bytes(len) as usize, 0);
    }
    row.iter_mut().try_for_each(|part| from.read_exact(part))?;
    Ok(true)
}

/// Reads a file from an offset, independently of other readers.
struct Section<'a>(&'a File, u64);

impl Read for Section<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = raft_log::vfs::os::read_at(self.0, buffer, self.1)?;
        self.1 += len as u64;
        Ok(len)
    }
}
