//! A stable sort of rows by keys of bytes, in bounded memory. Every hash table that outgrows its memory continues with one.
//!
//! Whenever its rows have grown too large, the sorter appends them to a temporary file as a sorted *run*. It then merges all runs in one pass.

use std::ops::Range;
use std::sync::Arc;

use flotilla_sql_types::{Result, Type, budget};

use super::batch::{BATCH_ROWS, Batch, all_rows};
use super::column::{Column, Kind, Strings};
use super::keys::{KeyColumn, encode};
use super::spool::Spool;
use super::ties;
use crate::query::plan::SortMethod;
use crate::txn::{Charge, Context, Reservation};

/// The slot in which sorted rows have their keys.
pub(crate) const KEY_SLOT: usize = usize::MAX;
/// The slot for the position of a row in its input, by which it is sorted back.
pub(crate) const POSITION_SLOT: usize = usize::MAX - 1;

/// Sixteen bytes of a key, which decide most comparisons, and its row.
type Entry = ([u64; 2], u32);

pub(crate) struct Sorter {
    rows: Batch,
    memory: Reservation,
    /// Nobody will read more rows than this.
    pub(crate) rows_max: usize,
    /// Makes a sort of few rows unstable, in the way of [`ties`].
    pub(crate) shuffles_ties: bool,
    /// Rows from this key on are beyond `rows_max`.
    cutoff: Option<Vec<u8>>,
    file: Option<Spool>,
    runs: Vec<Run>,
    /// Set once it reads: the unread rows in their order, or the unfinished runs in the order of their next keys.
    order: Option<std::vec::IntoIter<u32>>,
}

#[derive(Default)]
struct Run {
    /// The rows of the file after `chunk`.
    unread: Range<usize>,
    chunk: Batch,
    keys: Arc<Column>,
    next: usize,
    memory: Option<Charge>,
}

impl Run {
    fn key(&self) -> &[u8] {
        self.keys.bytes(self.next)
    }

    /// Reads the next chunk, and returns whether there is one.
    fn advance(&mut self, file: &Spool, cx: &Context) -> Result<bool> {
        *self = Self {
            unread: self.unread.clone(),
            ..Self::default()
        };
        if self.unread.is_empty() {
            return Ok(false);
        }
        self.chunk = file.read(&mut self.unread.start)?.unwrap_or_default();
        self.keys = self.chunk.column(KEY_SLOT);
        self.memory = cx.hold(self.chunk.size())?;
        Ok(true)
    }
}

/// The numbers from 0 to `len`, in the order of their keys.
pub(crate) fn sorted<'a>(len: usize, key: &dyn Fn(usize) -> &'a [u8]) -> Result<Vec<u32>> {
    if (1..len).all(|row| key(row - 1) <= key(row)) {
        return Ok(all_rows(len));
    }
    let (mut common, mut lengths) = (key(0), key(0).len()..=0);
    for key in (0..len).map(key) {
        common = &common[..common.iter().zip(key).take_while(|(a, b)| a == b).count()];
        lengths = key.len().min(*lengths.start())..=key.len().max(*lengths.end());
    }
    let entry = |row: usize| {
        let (rest, mut bytes) = (&key(row)[common.len()..], [0; 16]);
        let length = rest.len().min(bytes.len());
        bytes[..length].copy_from_slice(&rest[..length]);
        let prefix = u128::from_be_bytes(bytes);
        ([(prefix >> 64) as u64, prefix as u64], row as u32)
    };
    let is_whole = lengths.start() == lengths.end() && *lengths.end() <= common.len() + 16;
    let mut entries: Vec<Entry> = (0..len).map(entry).collect();
    let wide = |entry: &Entry| (u128::from(entry.0[0]) << 64) | u128::from(entry.0[1]);
    budget::sort_by(&mut entries, &|a, b| match wide(a).cmp(&wide(b)) {
        order if is_whole || order.is_ne() => order,
        _ => key(a.1 as usize).cmp(key(b.1 as usize)),
    })?;
    Ok(entries.iter().map(|entry| entry.1).collect())
}

impl Sorter {
    pub(crate) fn new(cx: &Context) -> Self {
        Self {
            rows: Batch::default(),
            memory: cx.reservation(),
            rows_max: usize::MAX,
            shuffles_ties: false,
            cutoff: None,
            file: None,
            runs: Vec::new(),
            order: None,
        }
    }

    pub(crate) fn push(&mut self, keys: &[KeyColumn], batch: Batch, cx: &Context) -> Result<()> {
        self.push_encoded(encode(keys, batch.len)?, batch, cx)
    }

    /// Adds rows by their [`POSITION_SLOT`]. Those without a position come last.
    pub(crate) fn push_by_position(&mut self, batch: Batch, cx: &Context) -> Result<()> {
        self.push(
            &[KeyColumn::new(batch.column(POSITION_SLOT), Type::INT8)],
            batch.without(POSITION_SLOT),
            cx,
        )
    }

    pub(crate) fn push_encoded(
        &mut self,
        keys: Strings,
        mut batch: Batch,
        cx: &Context,
    ) -> Result<()> {
        let mut rows = all_rows(batch.len);
        if let Some(cutoff) = &self.cutoff {
            rows.retain(|row| keys.get(*row as usize) < &cutoff[..]);
        }
        if rows.is_empty() {
            return Ok(());
        }
        batch.set(
            KEY_SLOT,
            Column::of_strings(Kind::Bytes, keys, Vec::new()).into(),
        );
        self.rows.append(&batch.gather(&rows));
        if self.rows.len.div_ceil(2) > self.rows_max {
            self.rows = self.rows.gather(&self.sort()?);
            self.cutoff = self
                .rows
                .len
                .checked_sub(1)
                .map(|last| self.rows.column(KEY_SLOT).bytes(last).to_vec());
            self.memory.clear();
        }
        self.memory
            .grow_to(self.rows.size() + self.rows.len * 3 * size_of::<Entry>() / 2)?;
        if self.memory.should_spill(cx) {
            self.spill(cx)
        } else {
            Ok(())
        }
    }

    /// How it has sorted, and the bytes that it holds in memory or in its file.
    pub(crate) fn usage(&self) -> (SortMethod, usize) {
        match (&self.file, &self.cutoff) {
            (Some(file), _) => (SortMethod::External, file.file_bytes() as usize),
            (None, Some(_)) => (SortMethod::TopN, self.memory.used()),
            (None, None) => (SortMethod::InMemory, self.memory.used()),
        }
    }

    fn sort(&self) -> Result<Vec<u32>> {
        let keys = self.rows.column(KEY_SLOT);
        let mut order = sorted(self.rows.len, &|row| keys.bytes(row))?;
        if self.shuffles_ties && order.len() <= BATCH_ROWS {
            let mut entries = vec![(0, 0); order.len()];
            for (rank, tied) in
                (0..).zip(order.chunk_by(|a, b| keys.bytes(*a as usize) == keys.bytes(*b as usize)))
            {
                tied.iter()
                    .for_each(|row| entries[*row as usize] = (rank, *row));
            }
            if order
                .last()
                .is_some_and(|last| (entries[*last as usize].0 as usize) < order.len() - 1)
            {
                ties::sort(&mut entries);
                order = entries.iter().map(|entry| entry.1).collect();
            }
        }
        order.truncate(self.rows_max);
        Ok(order)
    }

    /// Moves the rows in memory to the file, as a run.
    pub(crate) fn spill(&mut self, cx: &Context) -> Result<()> {
        if self.rows.len == 0 {
            return Ok(());
        }
        let (order, rows) = (self.sort()?, std::mem::take(&mut self.rows));
        let file = self.file.get_or_insert_with(|| Spool::new(cx));
        let start = file.len();
        for part in order.chunks(rows.gathered_max(cx)) {
            file.write(&rows.gather(part), cx.spill_buffer_bytes(), cx)?;
        }
        self.runs.push(Run {
            unread: start..file.len(),
            ..Run::default()
        });
        self.memory.clear();
        Ok(())
    }

    fn start_reading(&mut self, cx: &Context) -> Result<Vec<u32>> {
        if self.file.is_some() {
            self.spill(cx)?;
        }
        let Some(file) = &self.file else {
            return self.sort();
        };
        self.memory
            .grow(self.runs.len() * cx.spill_buffer_bytes())?;
        for run in &mut self.runs {
            run.advance(file, cx)?;
        }
        sorted(self.runs.len(), &|run| self.runs[run].key())
    }

    /// The next rows, with their keys in [`KEY_SLOT`]. No row may be added after this.
    pub(crate) fn take(&mut self, cx: &Context) -> Result<Option<Batch>> {
        self.take_up_to(None, cx)
    }

    /// Like [`Self::take`], but it ends after the key `last`.
    pub(crate) fn take_up_to(
        &mut self,
        last: Option<&[u8]>,
        cx: &Context,
    ) -> Result<Option<Batch>> {
        let order = match self.order.take() {
            Some(order) => order,
            None => self.start_reading(cx)?.into_iter(),
        };
        let order = self.order.insert(order);
        let is_wanted = |key: &[u8]| last.is_none_or(|last| key <= last);
        let Some(file) = &self.file else {
            let (keys, rows) = (
                self.rows.column(KEY_SLOT),
                &order.as_slice()[..order.len().min(self.rows.gathered_max(cx))],
            );
            let count = rows.partition_point(|row| is_wanted(keys.bytes(*row as usize)));
            if count == 0 {
                return Ok(None);
            }
            let batch = self.rows.gather(&rows[..count]);
            let batch = batch.slice(batch.fitting(0..count, cx.batch_bytes()));
            budget::spend(batch.size())?;
            order.nth(batch.len - 1);
            return Ok(Some(batch));
        };
        // The rows are copied run by run, and then put in their order.
        let (mut pool, mut picks, mut bytes) = (Batch::default(), Vec::new(), 0);
        let mut taken = vec![Vec::new(); self.runs.len()];
        let mut copy = |run: &Run, taken: &mut Vec<usize>, picks: &mut [u32]| {
            taken
                .iter()
                .zip(pool.len as u32..)
                .for_each(|(pick, row)| picks[*pick] = row);
            if !taken.is_empty() {
                pool.extend(&run.chunk, run.next - taken.len()..run.next);
            }
            taken.clear();
        };
        while picks.len() < BATCH_ROWS
            && bytes < cx.batch_bytes()
            && let Some(&first) = order.as_slice().first()
            && is_wanted(self.runs[first as usize].key())
        {
            let (run, taken) = (&mut self.runs[first as usize], &mut taken[first as usize]);
            bytes += run.chunk.size_of(run.next..run.next + 1);
            taken.push(picks.len());
            picks.push(0);
            run.next += 1;
            if run.next == run.chunk.len {
                copy(run, taken, &mut picks);
                if !run.advance(file, cx)? {
                    order.next();
                    continue;
                }
            }
            let (head, order) = (
                |run: u32| (self.runs[run as usize].key(), run),
                order.as_mut_slice(),
            );
            let place = order[1..].partition_point(|run| head(*run) < head(first));
            order[..=place].rotate_left(1);
        }
        self.runs
            .iter()
            .zip(&mut taken)
            .for_each(|(run, taken)| copy(run, taken, &mut picks));
        Ok((!picks.is_empty()).then(|| pool.gather(&picks)))
    }

    /// Like [`Self::take`], but only the first row with each key. `last` is the key before. The batch may be empty.
    pub(crate) fn take_distinct(
        &mut self,
        last: &mut Option<Vec<u8>>,
        cx: &Context,
    ) -> Result<Option<Batch>> {
        let Some(batch) = self.take(cx)? else {
            return Ok(None);
        };
        let (keys, mut rows, mut before) =
            (batch.column(KEY_SLOT), all_rows(batch.len), last.as_deref());
        rows.retain(|row| {
            let key = keys.bytes(*row as usize);
            before.replace(key) != Some(key)
        });
        *last = before.map(<[u8]>::to_vec);
        Ok(Some(batch.gather(&rows)))
    }
}
