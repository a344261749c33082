//! Reads many keys or intervals with few calls to the store, and returns their pairs in the order of the request.
//!
//! The store takes sorted and disjoint intervals. A *window* of intervals that is in this order streams page by page. Any other is sorted, read
//! as a whole and put back in order. If it turns out too large for that, the next one is smaller, down to one interval, which always streams.

use bytes::Bytes;
use flotilla_sql_store::Direction;
use flotilla_sql_store::batch::{Rows, Spans};
use flotilla_sql_types::Result;

use super::intervals::Intervals;
use crate::query::exec::columns::{BATCH_ROWS, sorted};
use crate::schema::keys::PREFIX_BYTES;
use crate::txn::{Charge, Context};

/// A sorted window may have this many times the pairs that were asked for.
const READ_AHEAD: usize = 16;
/// Repeated intervals repeat their pairs, up to about this many in a page.
const PAIRS_MAX: usize = 64 << 10;

/// Keys and values that have been read.
#[derive(Default)]
pub(crate) struct Page {
    pub(crate) rows: Rows,
    /// Positions in `rows`, in the order of the request.
    pub(crate) pairs: Vec<u32>,
    /// The outer row of each pair.
    pub(crate) owners: Vec<u32>,
    /// The number of pairs that have been used.
    pub(crate) done: usize,
    memory: Option<Charge>,
}

impl Page {
    pub(crate) fn clear(&mut self) {
        self.rows.clear();
        self.pairs.clear();
        self.owners.clear();
        (self.done, self.memory) = (0, None);
    }

    pub(crate) fn is_done(&self) -> bool {
        self.done == self.pairs.len()
    }

    pub(crate) fn pair(&self, at: usize) -> (&[u8], &[u8]) {
        let row = self.pairs[at] as usize;
        (self.rows.key(row), self.rows.value(row))
    }
}

#[derive(Default)]
pub(crate) struct Reader {
    pub(crate) intervals: Intervals,
    /// The first interval that has not been returned completely.
    next: usize,
    /// The window that streams, and its first interval.
    stream: Option<(Spans, usize)>,
    /// The most intervals of a window, once one was too large.
    width: Option<usize>,
    /// Whether the caller will skip the rest of most intervals.
    pub(crate) needs_few: bool,
    pub(crate) skips_keys: bool,
    pub(crate) skips_values: bool,
    pub(crate) filter: Bytes,
    /// The most pairs for one outer row, and the outer rows that have had that many.
    pub(crate) each_max: Option<usize>,
    pub(crate) stopped: Vec<u32>,
    /// The last outer row, and the number of its pairs.
    counted: (u32, usize),
    /// Set once the store has not skipped the rest of a long interval. Each interval then gets a call of its own.
    reads_singly: bool,
}

impl Reader {
    pub(crate) fn restart(&mut self, intervals: Intervals) {
        (self.intervals, self.next, self.stream) = (intervals, 0, None);
        self.counted = (0, 0);
        self.stopped.clear();
    }

    /// The first outer row for which something is left.
    pub(crate) fn owner(&self) -> Option<u32> {
        self.intervals.owners.get(self.next).copied()
    }

    /// The number of intervals that have not been returned completely.
    pub(crate) fn left(&self) -> usize {
        self.intervals.len() - self.next
    }

    /// Drops the intervals of the outer rows up to this one, and returns their number.
    pub(crate) fn skip_through(&mut self, owner: u32) -> usize {
        let count = self.intervals.owners[self.next..].partition_point(|next| *next <= owner);
        if count > 0 {
            (self.next, self.stream) = (self.next + count, None);
        }
        count
    }

    fn spans(&self, order: &mut dyn Iterator<Item = usize>) -> Spans {
        let all = &self.intervals;
        let mut spans = Spans::new(if all.is_backward {
            Direction::Backward
        } else {
            Direction::Forward
        });
        (spans.needs_keys, spans.needs_values) = (!self.skips_keys, !self.skips_values);
        spans.each_max = self.each_max.unwrap_or(usize::MAX);
        for at in order {
            match all.are_keys() {
                true => spans.push_key(all.starts.get(at)),
                false => spans.push(all.starts.get(at), all.end(at)),
            }
        }
        spans
    }

    /// Whether a scan finishes one interval before it reaches the other.
    fn precedes(&self, a: usize, b: usize) -> bool {
        let all = &self.intervals;
        let (low, high) = if all.is_backward { (b, a) } else { (a, b) };
        let order = all.end(low).cmp(all.starts.get(high));
        order.is_lt() || (order.is_eq() && !all.are_keys())
    }

    /// The different intervals of a window in the order of a scan, and the position of each interval among them. `None` if some overlap.
    fn sort(&self, count: usize) -> Result<Option<(Spans, Vec<usize>)>> {
        let all = &self.intervals;
        let mut order = sorted(count, &|at| all.starts.get(self.next + at))?;
        if all.is_backward {
            order.reverse();
        }
        let (mut different, mut positions) = (Vec::with_capacity(count), vec![0; count]);
        for at in order.into_iter().map(|at| self.next + at as usize) {
            match different.last().filter(|last| !self.precedes(**last, at)) {
                None => different.push(at),
                Some(&last)
                    if all.starts.get(last) == all.starts.get(at)
                        && all.end(last) == all.end(at) => {}
                Some(_) => return Ok(None),
            }
            positions[at - self.next] = different.len() - 1;
        }
        Ok(Some((self.spans(&mut different.into_iter()), positions)))
    }

    /// Replaces the page by the next one, which may be empty. Something must be left to read.
    pub(crate) async fn read(
        &mut self,
        mut keys_max: usize,
        page: &mut Page,
        cx: &mut Context,
    ) -> Result<()> {
        page.clear();
        let mut sorted_max = usize::MAX;
        match self.each_max {
            Some(each_max) if self.reads_singly => {
                (keys_max, self.width) = (keys_max.min(each_max), Some(1))
            }
            Some(each_max) => {
                sorted_max = (each_max + READ_AHEAD) * self.left();
                keys_max = keys_max.min(sorted_max);
            }
            None => {}
        }
        let is_first = self.stream.is_none();
        if is_first {
            let mut count = self.width.unwrap_or(BATCH_ROWS).min(self.left());
            if !(self.next + 1..self.next + count)
                .all(|at| !self.needs_few && self.precedes(at - 1, at))
            {
                if let Some((spans, positions)) = self.sort(count)? {
                    return Box::pin(self.read_sorted(
                        spans,
                        &positions,
                        sorted_max.min(READ_AHEAD * keys_max.max(count)),
                        page,
                        cx,
                    ))
                    .await;
                }
                (count, self.width) = (1, Some(1));
            }
            self.stream = Some((self.spans(&mut (self.next..self.next + count)), self.next));
        }
        let (spans, first) = self.stream.as_mut().expect("it was just set");
        cx.read_spans(spans, keys_max, &self.filter, &mut page.rows)
            .await?;
        page.memory = cx.hold(page.rows.memory_size())?;
        page.pairs.extend(0..page.rows.len() as u32);
        page.owners.extend(
            (0..page.rows.len()).map(|row| self.intervals.owners[*first + page.rows.span(row)]),
        );
        self.next = *first + spans.finished();
        if spans.is_done() {
            self.stream = None;
            if is_first && page.rows.bytes().len() < cx.batch_bytes() {
                self.widen();
            }
        }
        Ok(())
    }

    /// Applies `each_max` to the page that it has just read.
    pub(crate) fn cut(&mut self, page: &mut Page) {
        let Some(each_max) = self.each_max else {
            return;
        };
        let (long, rows) = (each_max + READ_AHEAD, &page.rows);
        self.reads_singly |= (long..rows.len()).any(|row| rows.span(row) == rows.span(row - long));
        let mut kept = 0;
        for at in 0..page.pairs.len() {
            let owner = page.owners[at];
            self.counted = (
                owner,
                if owner == self.counted.0 {
                    self.counted.1 + 1
                } else {
                    1
                },
            );
            (page.pairs[kept], page.owners[kept]) = (page.pairs[at], owner);
            kept += usize::from(self.counted.1 <= each_max);
            if self.counted.1 == each_max {
                self.stopped.push(owner);
            }
        }
        page.pairs.truncate(kept);
        page.owners.truncate(kept);
        if let Some(&last) = self.stopped.last() {
            self.skip_through(last);
        }
    }

    fn widen(&mut self) {
        self.width = self.width.map(|width| BATCH_ROWS.min(2 * width));
    }

    async fn read_sorted(
        &mut self,
        mut spans: Spans,
        positions: &[usize],
        keys_max: usize,
        page: &mut Page,
        cx: &mut Context,
    ) -> Result<()> {
        let (rows, mut more, bytes_max) = (&mut page.rows, Rows::default(), 4 * cx.batch_bytes());
        while !spans.is_done() && rows.len() < keys_max && rows.bytes().len() < bytes_max {
            cx.checkpoint().await?;
            let left = keys_max - rows.len();
            cx.read_spans(
                &mut spans,
                left,
                &self.filter,
                if rows.is_empty() {
                    &mut *rows
                } else {
                    &mut more
                },
            )
            .await?;
            (0..more.len())
                .for_each(|row| rows.push(more.span(row), more.key(row), more.value(row)));
        }
        page.memory = cx.hold(rows.memory_size())?;
        // The pairs of a span lie between two of these.
        let mut starts = Vec::with_capacity(spans.len() + 1);
        (0..rows.len()).for_each(|row| starts.resize(rows.span(row) + 1, row as u32));
        starts.resize(spans.len() + 1, rows.len() as u32);
        for &span in positions {
            if span >= spans.finished() || page.pairs.len() >= PAIRS_MAX {
                self.width = Some((spans.finished().min(positions.len()) / 2).max(1));
                return Ok(());
            }
            page.pairs.extend(starts[span]..starts[span + 1]);
            page.owners
                .resize(page.pairs.len(), self.intervals.owners[self.next]);
            self.next += 1;
        }
        if rows.len() < keys_max / 2 && rows.bytes().len() < bytes_max / 2 {
            self.widen();
        }
        Ok(())
    }
}

/// Reads one interval of each bucket of an index, in the order of the keys without their buckets.
#[derive(Default)]
pub(crate) struct Buckets(Vec<(Reader, Page)>);

impl Buckets {
    pub(crate) fn new(all: &Intervals, filter: &Bytes) -> Self {
        let bucket = |at| {
            let mut reader = Reader {
                filter: filter.clone(),
                ..Reader::default()
            };
            reader.intervals.starts.push(all.starts.get(at));
            reader.intervals.ends.push(all.end(at));
            (reader.intervals.owners, reader.intervals.is_backward) = (vec![0], all.is_backward);
            (reader, Page::default())
        };
        Self((0..all.len()).map(bucket).collect())
    }

    pub(crate) fn is_done(&self) -> bool {
        self.0.is_empty()
    }

    /// Reads a page of each bucket that has run out of keys. Returns the keys that come before all unread ones.
    pub(crate) async fn read(
        &mut self,
        keys_max: usize,
        merged: &mut Page,
        cx: &mut Context,
    ) -> Result<()> {
        let keys_max = keys_max.div_ceil(self.0.len());
        for (reader, page) in &mut self.0 {
            while page.is_done() && reader.owner().is_some() {
                cx.checkpoint().await?;
                reader.read(keys_max, page, cx).await?;
            }
        }
        self.0.retain(|(_, page)| !page.is_done());
        merged.clear();
        let order = |a: &&mut (Reader, Page), b: &&mut (Reader, Page)| {
            let [ours, theirs] =
                [&a.1, &b.1].map(|page| &page.pair(page.done).0[PREFIX_BYTES + 1..]);
            if a.0.intervals.is_backward {
                theirs.cmp(ours)
            } else {
                ours.cmp(theirs)
            }
        };
        while let Some((_, page)) = self.0.iter_mut().min_by(order) {
            let (key, value) = page.pair(page.done);
            merged.pairs.push(merged.rows.len() as u32);
            merged.owners.push(0);
            merged.rows.push(0, key, value);
            page.done += 1;
            if page.is_done() || merged.rows.bytes().len() > cx.batch_bytes() {
                break;
            }
        }
        Ok(())
    }
}
