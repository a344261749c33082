//! Reads the keys of the rows that have a term, or any of many terms, in ascending order and without their storage.

use bytes::Bytes;
use flotilla_sql_store::batch::{Rows, Spans};
use flotilla_sql_store::{Direction, KEY_BYTES_MAX};
use flotilla_sql_types::Result;

use crate::query::exec::columns::{BATCH_ROWS, Batch, KEY_SLOT, Sorter, Strings};
use crate::schema::{Table, keys};
use crate::txn::{Charge, Context};

pub(super) const PAGE_KEYS_MIN: usize = 64;
/// Looking up one posting costs about as much as reading this many in a row.
const KEYS_PER_PROBE: usize = 8;

/// The state that all lists of a search share.
pub(super) struct Reading<'a> {
    pub(super) table: &'a Table,
    pub(super) page_keys_max: usize,
    pub(super) rows: &'a mut Rows,
    pub(super) cx: &'a mut Context,
}

impl Reading<'_> {
    async fn read(&mut self, spans: &mut Spans, keys_max: usize) -> Result<()> {
        self.cx.checkpoint().await?;
        self.cx
            .read_spans(spans, keys_max, &Bytes::new(), self.rows)
            .await
    }
}

pub(super) enum Source {
    /// The prefix of the postings of one term.
    Term(Vec<u8>),
    /// The unread intervals in each storage, the sorter of their rows, and the last key that it returned.
    Sorted(Vec<Spans>, Box<Sorter>, Option<Vec<u8>>),
}

pub(super) struct Postings {
    source: Source,
    page: Strings,
    next: usize,
    /// The number of rows for which the page was of use.
    served: usize,
    /// Whether nothing follows the page.
    is_last: bool,
    _memory: Option<Charge>,
}

impl Postings {
    pub(super) fn new(source: Source) -> Self {
        Self {
            source,
            page: Strings::default(),
            next: 0,
            served: 0,
            is_last: false,
            _memory: None,
        }
    }

    /// Passes the keys below one, and returns whether the page tells what follows.
    #[inline]
    fn reaches(&mut self, key: &[u8]) -> bool {
        while self.next < self.page.len() && self.page.get(self.next) < key {
            self.next += 1;
        }
        self.is_last || self.next < self.page.len()
    }

    fn was_wasted(&self) -> bool {
        self.served * KEYS_PER_PROBE < self.page.len()
    }

    /// Moves to the first key from this one on. Returns the last key of the page, unless that is the last page.
    pub(super) async fn seek(
        &mut self,
        key: &[u8],
        reading: &mut Reading<'_>,
    ) -> Result<Option<&[u8]>> {
        while !self.reaches(key) {
            let keys_max = if self.was_wasted() {
                0
            } else {
                4 * self.page.len()
            };
            (self.page, self.is_last) = match &mut self.source {
                Source::Term(prefix) => {
                    page_of(
                        prefix,
                        key,
                        keys_max.clamp(PAGE_KEYS_MIN, reading.page_keys_max),
                        reading,
                    )
                    .await?
                }
                Source::Sorted(unread, sorter, last) => {
                    while let Some(spans) = unread.pop() {
                        Box::pin(collect(spans, sorter, reading)).await?;
                    }
                    reading.cx.checkpoint().await?;
                    let (batch, mut page) =
                        (sorter.take_distinct(last, reading.cx)?, Strings::default());
                    if let Some(keys) = batch.as_ref().map(|batch| batch.column(KEY_SLOT)) {
                        (0..keys.len()).for_each(|row| page.push(keys.bytes(row)));
                    }
                    (page, batch.is_none())
                }
            };
            // The matcher copies and sorts the keys.
            (self.next, self.served, self._memory) = (0, 0, reading.cx.hold(4 * self.page.size())?);
        }
        Ok((!self.is_last).then(|| self.page.get(self.page.len() - 1)))
    }

    /// Moves the keys of the page to `out`, up to and including `last`.
    pub(super) fn take(&mut self, last: Option<&[u8]>, out: &mut Strings) {
        while self.next < self.page.len()
            && last.is_none_or(|last| self.page.get(self.next) <= last)
        {
            out.push(self.page.get(self.next));
            (self.next, self.served) = (self.next + 1, self.served + 1);
        }
    }

    /// Whether it has each of some ascending keys. It reads on while they are dense, and otherwise looks them up.
    pub(super) async fn test(
        &mut self,
        keys: &[&[u8]],
        reading: &mut Reading<'_>,
    ) -> Result<Vec<bool>> {
        let mut found = vec![false; keys.len()];
        for (at, key) in keys.iter().enumerate() {
            if !self.reaches(key) {
                if let Source::Term(prefix) = &self.source
                    && (self.was_wasted() || keys.len() * KEYS_PER_PROBE < PAGE_KEYS_MIN)
                {
                    probe(prefix, &keys[at..], &mut found[at..], reading).await?;
                    break;
                }
                self.seek(key, reading).await?;
            }
            found[at] = self.next < self.page.len() && self.page.get(self.next) == *key;
            self.served += 1;
        }
        Ok(found)
    }
}

/// A page that reaches `from`, and whether it is the last one.
async fn page_of(
    prefix: &[u8],
    from: &[u8],
    keys_max: usize,
    reading: &mut Reading<'_>,
) -> Result<(Strings, bool)> {
    let (start, mut spans) = ([prefix, from].concat(), Spans::new(Direction::Forward));
    spans.needs_values = false;
    spans.push(
        &start[..start.len().min(KEY_BYTES_MAX)],
        &keys::after(prefix.to_vec()),
    );
    loop {
        reading.read(&mut spans, keys_max).await?;
        let rows = &*reading.rows;
        if spans.is_done() || (!rows.is_empty() && rows.key(rows.len() - 1) >= &start[..]) {
            let mut page =
                Strings::with_capacity(rows.len(), rows.bytes().len() - rows.len() * prefix.len());
            (0..rows.len()).for_each(|row| page.push(&rows.key(row)[prefix.len()..]));
            return Ok((page, spans.is_done()));
        }
    }
}

async fn probe(
    prefix: &[u8],
    keys: &[&[u8]],
    found: &mut [bool],
    reading: &mut Reading<'_>,
) -> Result<()> {
    let (mut posting, mut spans) = (prefix.to_vec(), Spans::new(Direction::Forward));
    (spans.needs_keys, spans.needs_values) = (false, false);
    for (keys, found) in keys.chunks(BATCH_ROWS).zip(found.chunks_mut(BATCH_ROWS)) {
        spans.clear();
        for key in keys {
            posting.truncate(prefix.len());
            posting.extend_from_slice(key);
            if posting.len() <= KEY_BYTES_MAX {
                spans.push_key(&posting)
            } else {
                spans.push(&[], &[])
            }
        }
        while !spans.is_done() {
            reading.read(&mut spans, BATCH_ROWS).await?;
            (0..reading.rows.len()).for_each(|row| found[reading.rows.span(row)] = true);
        }
    }
    Ok(())
}

/// The intervals can also be those of an ordinary index, or of the rows.
async fn collect(mut spans: Spans, sorter: &mut Sorter, reading: &mut Reading<'_>) -> Result<()> {
    while !spans.is_done() {
        reading.read(&mut spans, BATCH_ROWS).await?;
        let (table, rows, mut found) = (reading.table, &*reading.rows, Strings::default());
        for row in 0..rows.len() {
            found.push(
                match rows.key(row).strip_prefix(&table.storage.to_be_bytes()) {
                    Some(key) => key,
                    None => table.row_key_in_entry(rows.key(row), rows.value(row))?,
                },
            );
        }
        sorter.push_encoded(found, Batch::new(rows.len()), reading.cx)?;
    }
    Ok(())
}
