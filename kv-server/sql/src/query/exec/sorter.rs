//! A stable sort of rows by keys of bytes, in bounded memory. Every operator that outgrows its memory continues with one.
//!
//! Whenever its rows have grown too large, the sorter appends them to a temporary file as a sorted *run*. It then merges all runs in one pass.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io::{self, SeekFrom};
use std::sync::Arc;

use flotilla_sql_types::{
    Error, Record, Result, Type, Value, budget, code, from_binary, write_binary,
};

use super::{ENTRY_BYTES, Fill, Row, size_of_row};
use crate::txn::{Charge, Context, Reservation, SpillFile};

pub(super) type Entry = (Vec<u8>, Row);

pub(super) struct Sorter {
    /// While it reads, these are in descending order.
    entries: Vec<Entry>,
    memory: Reservation,
    file: Option<Box<dyn SpillFile>>,
    runs: Vec<Run>,
    /// Set once it reads.
    heads: Option<BinaryHeap<Head>>,
}

/// The next key of a run, and the number of the run.
type Head = Reverse<(Vec<u8>, usize)>;

#[derive(Default)]
struct Run {
    /// The part of the file that is not read yet.
    start: u64,
    end: u64,
    buffer: Vec<u8>,
    used: usize,
    /// The row of its key in `heads`.
    row: Row,
    /// Counts that row and key.
    memory: Option<Charge>,
}

fn size((key, row): &Entry) -> usize {
    key.len() + ENTRY_BYTES + size_of_row(row)
}

pub(super) fn sort(entries: &mut [Entry]) -> Result<()> {
    budget::sort_by(entries, &|a, b| a.0.cmp(&b.0))
}

fn file_error(error: io::Error) -> Error {
    let is_full = matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    );
    Error::new(
        if is_full {
            code::DISK_FULL
        } else {
            code::IO_ERROR
        },
        format!("could not use a temporary file: {error}"),
    )
    .hint("Check the server's free disk space, permissions and open files, or process fewer rows.")
}

impl Sorter {
    pub(super) fn new(cx: &Context) -> Self {
        Self {
            entries: Vec::new(),
            memory: cx.reservation(),
            file: None,
            runs: Vec::new(),
            heads: None,
        }
    }

    pub(super) fn push(&mut self, key: Vec<u8>, row: Row, cx: &Context) -> Result<()> {
        let entry = (key, row);
        let bytes = size(&entry);
        self.memory.grow(bytes)?;
        budget::spend(bytes)?;
        self.entries.push(entry);
        if self.memory.should_spill(cx) {
            self.write_run(cx)
        } else {
            Ok(())
        }
    }

    /// If it holds twice as many rows as anybody will read, it drops the others and returns the last key that remains.
    pub(super) fn prune(&mut self, rows_max: usize) -> Result<Option<Vec<u8>>> {
        if self.entries.len() / 2 <= rows_max {
            return Ok(None);
        }
        sort(&mut self.entries)?;
        self.entries.truncate(rows_max);
        self.memory.clear();
        self.memory.grow(self.entries.iter().map(size).sum())?;
        Ok(self.entries.last().map(|entry| entry.0.clone()))
    }

    fn write_run(&mut self, cx: &Context) -> Result<()> {
        let file = match (&mut self.file, &cx.shared.open_spill) {
            (Some(file), _) => file,
            (none, Some(open)) => none.insert(open().map_err(file_error)?),
            (None, None) => return Ok(()),
        };
        sort(&mut self.entries)?;
        let (start, mut out) = (self.runs.last().map_or(0, |run| run.end), Vec::new());
        let (mut end, count) = (start, self.entries.len());
        for ((key, row), number) in self.entries.drain(..).zip(1..) {
            framed(&mut out, &mut |out| {
                framed(out, &mut |out| out.extend(&key));
                row.iter().for_each(|value| write_value(value, out));
            });
            if out.len() >= cx.spill_buffer_bytes() || number == count {
                file.write_all(&out).map_err(file_error)?;
                budget::spend(out.len())?;
                end += out.len() as u64;
                out.clear();
            }
        }
        self.runs.push(Run {
            start,
            end,
            ..Run::default()
        });
        self.memory.clear();
        Ok(())
    }

    /// The next key, without taking it. No row may be added after this.
    pub(super) fn peek(&mut self, cx: &Context) -> Result<Option<&[u8]>> {
        if self.heads.is_none() {
            if !self.runs.is_empty() {
                self.write_run(cx)?;
                self.entries = Vec::new();
                self.memory
                    .grow(self.runs.len() * cx.spill_buffer_bytes())?;
            }
            sort(&mut self.entries)?;
            self.entries.reverse();
            self.heads = Some(BinaryHeap::new());
            (0..self.runs.len()).try_for_each(|run| self.advance(run, cx))?;
        }
        let head = self
            .heads
            .as_ref()
            .and_then(BinaryHeap::peek)
            .map(|head| &head.0.0);
        Ok(self
            .entries
            .last()
            .map(|entry| &entry.0)
            .or(head)
            .map(Vec::as_slice))
    }

    pub(super) fn pop(&mut self, cx: &Context) -> Result<Option<Entry>> {
        budget::spend(budget::STEP)?;
        self.peek(cx)?;
        let Some(Reverse((key, run))) = self.heads.as_mut().and_then(BinaryHeap::pop) else {
            return Ok(self.entries.pop());
        };
        let row = std::mem::take(&mut self.runs[run].row);
        self.advance(run, cx).map(|()| Some((key, row)))
    }

    /// The next row, if it has this key.
    pub(super) fn pop_equal(&mut self, key: &[u8], cx: &Context) -> Result<Option<Row>> {
        Ok(if self.peek(cx)? == Some(key) {
            self.pop(cx)?.map(|entry| entry.1)
        } else {
            None
        })
    }

    /// The next rows as a result of an operator.
    pub(super) fn take(&mut self, want: usize, cx: &mut Context) -> Result<Option<Vec<Row>>> {
        let (fill, mut rows) = (Fill::new(want, cx), Vec::new());
        while fill.has_room(&rows, cx)
            && let Some((_, row)) = self.pop(cx)?
        {
            cx.ledger.count_row(&row)?;
            rows.push(row);
        }
        Ok(super::batch(rows))
    }

    fn advance(&mut self, number: usize, cx: &Context) -> Result<()> {
        let (run, Some(file), Some(heads)) =
            (&mut self.runs[number], &mut self.file, &mut self.heads)
        else {
            return Ok(());
        };
        loop {
            let mut rest = &run.buffer[run.used..];
            if let Some(mut entry) = frame(&mut rest) {
                let length = entry.len();
                heads.push(Reverse((
                    frame(&mut entry).ok_or_else(damaged)?.to_vec(),
                    number,
                )));
                (run.row, run.used) = (read_values(entry)?, run.buffer.len() - rest.len());
                run.memory = None;
                run.memory = cx.hold(length.max(size_of_row(&run.row)))?;
                if length > cx.spill_buffer_bytes() {
                    run.buffer = run.buffer.split_off(std::mem::take(&mut run.used));
                }
                return Ok(());
            } else if run.start == run.end {
                return if run.used == run.buffer.len() {
                    Ok(())
                } else {
                    Err(damaged())
                };
            }
            run.buffer.drain(..std::mem::take(&mut run.used));
            let (kept, more) = (
                run.buffer.len(),
                (run.end - run.start).min(cx.spill_buffer_bytes() as u64),
            );
            run.buffer.resize(kept + more as usize, 0);
            file.seek(SeekFrom::Start(run.start))
                .and_then(|_| file.read_exact(&mut run.buffer[kept..]))
                .map_err(file_error)?;
            run.start += more;
            budget::spend(more as usize)?;
        }
    }
}

/// A row with its position in the input, as a last value. [`restored`] undoes it.
pub(super) fn numbered(mut row: Row, count: &mut i64) -> Row {
    *count += 1;
    row.push(Value::Int(*count));
    row
}

/// The key that sorts rows back into their order, and the row.
pub(super) fn restored(mut row: Row) -> Entry {
    (
        row.pop()
            .and_then(|number| number.as_int())
            .unwrap_or(0)
            .to_be_bytes()
            .into(),
        row,
    )
}

fn damaged() -> Error {
    Error::corrupt("a temporary file is damaged")
}

/// Writes something after its length.
fn framed(out: &mut Vec<u8>, write: &mut dyn FnMut(&mut Vec<u8>)) {
    let start = out.len();
    out.extend([0; 4]);
    write(out);
    let length = (out.len() - start - 4) as u32;
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
}

fn frame<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, rest) = input.split_first_chunk()?;
    let (content, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
    *input = rest;
    Some(content)
}

/// For each tag from 3 on, the type whose binary form keeps all of such a value. Null, arrays and records have the tags before.
const TYPES: [Type; 12] = [
    Type::BOOL,
    Type::INT8,
    Type::FLOAT8,
    Type::NUMERIC,
    Type::TEXT,
    Type::BYTEA,
    Type::UUID,
    Type::DATE,
    Type::TIME,
    Type::TIMESTAMP,
    Type::INTERVAL,
    Type::JSONB,
];

fn write_value(value: &Value, out: &mut Vec<u8>) {
    let tag = match value {
        Value::Null => return out.push(0),
        Value::Array(_) => 1,
        Value::Record(_) => 2,
        Value::Bool(_) => 3,
        Value::Int(_) => 4,
        Value::Float(_) => 5,
        Value::Numeric(_) => 6,
        Value::Text(_) => 7,
        Value::Bytes(_) => 8,
        Value::Uuid(_) => 9,
        Value::Date(_) => 10,
        Value::Time(_) => 11,
        Value::Timestamp(_) => 12,
        Value::Interval(_) => 13,
        Value::Jsonb(_) => 14,
    };
    out.push(tag);
    framed(out, &mut |out| match value {
        Value::Array(elements) => elements
            .iter()
            .for_each(|element| write_value(element, out)),
        Value::Record(record) => {
            for ((name, ty), value) in record.shape.iter().zip(&record.values) {
                [&Value::text(name), &Value::Int(ty.0.into()), value]
                    .into_iter()
                    .for_each(|part| write_value(part, out));
            }
        }
        _ => write_binary(TYPES[usize::from(tag) - 3], value, out),
    });
}

fn read_values(mut input: &[u8]) -> Result<Row> {
    let mut values = Vec::new();
    while let Some(&tag) = input.split_off_first() {
        let content = if tag == 0 {
            &[]
        } else {
            frame(&mut input).ok_or_else(damaged)?
        };
        values.push(match tag {
            0 => Value::Null,
            1 => Value::Array(read_values(content)?.into()),
            2 => {
                let parts = read_values(content)?;
                let field = |field: &[Value]| {
                    (
                        field[0].as_str().unwrap_or_default().to_owned(),
                        Type(field[1].as_int().unwrap_or(0) as u32),
                    )
                };
                let (shape, values) = (
                    parts.chunks_exact(3).map(field).collect(),
                    parts
                        .chunks_exact(3)
                        .map(|field| field[2].clone())
                        .collect(),
                );
                Value::Record(Arc::new(Record { shape, values }))
            }
            _ => from_binary(
                *TYPES.get(usize::from(tag) - 3).ok_or_else(damaged)?,
                content,
            )?,
        });
    }
    Ok(values)
}
