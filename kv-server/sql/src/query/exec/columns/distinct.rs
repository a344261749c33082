//! Sets of keys, and the removal of duplicates.

use std::sync::Arc;

use flotilla_sql_types::Result;

use super::batch::Batch;
use super::column::Column;
use super::keys::{KeyColumn, KeyTable, Keys, encode};
use super::sorter::{KEY_SLOT, POSITION_SLOT, Sorter, sorted};
use super::spool::Spool;
use crate::txn::{Charge, Context, Reservation};

/// The size of a chunk that is read to look for one key.
const SEARCHED_BYTES: usize = 8 << 10;

/// A set of keys whose memory is counted.
#[derive(Default)]
pub(crate) struct Seen {
    table: KeyTable,
    memory: Option<Reservation>,
}

impl Seen {
    /// Adds the keys of `len` rows, and returns the rows whose keys are new.
    pub(crate) fn insert(
        &mut self,
        keys: &[KeyColumn],
        len: usize,
        cx: &Context,
    ) -> Result<Vec<u32>> {
        let (_, new) = self.table.insert(&Keys::new(keys, len)?);
        self.memory
            .get_or_insert_with(|| cx.reservation())
            .grow_to(self.table.size())?;
        Ok(new)
    }

    fn should_spill(&self, cx: &Context) -> bool {
        self.memory
            .as_ref()
            .is_some_and(|memory| memory.should_spill(cx))
    }
}

/// Passes the first row with each key, in their order. Once its keys have outgrown memory, it keeps new rows back until the input ends.
#[derive(Default)]
pub(crate) struct FirstRows {
    seen: Seen,
    late: Option<Box<Late>>,
}

struct Late {
    by_key: Option<Sorter>,
    count: i64,
    last: Option<Vec<u8>>,
    by_position: Sorter,
}

impl FirstRows {
    /// Returns the rows that can be passed on now.
    pub(crate) fn offer(
        &mut self,
        mut keys: Vec<KeyColumn>,
        batch: &Batch,
        cx: &Context,
    ) -> Result<Batch> {
        if self.late.is_none() && !self.seen.should_spill(cx) {
            return Ok(batch.gather(&self.seen.insert(&keys, batch.len, cx)?));
        }
        let late = self.late.get_or_insert_with(|| {
            Box::new(Late {
                by_key: None,
                count: 0,
                last: None,
                by_position: Sorter::new(cx),
            })
        });
        let rows = self.seen.table.missing(&keys, batch.len)?;
        keys.iter_mut()
            .for_each(|key| key.column = key.column.gather(&rows).into());
        let mut batch = batch.gather(&rows);
        batch.set(
            POSITION_SLOT,
            Column::counting(&mut late.count, batch.len).into(),
        );
        late.by_key
            .get_or_insert_with(|| Sorter::new(cx))
            .push(&keys, batch, cx)?;
        Ok(Batch::default())
    }

    /// The rows that were kept back. A batch may be empty.
    pub(crate) fn rest(&mut self, cx: &Context) -> Result<Option<Batch>> {
        self.seen = Seen::default();
        let Some(late) = &mut self.late else {
            return Ok(None);
        };
        let Some(by_key) = &mut late.by_key else {
            return Ok(late
                .by_position
                .take(cx)?
                .map(|batch| batch.without(KEY_SLOT)));
        };
        match by_key.take_distinct(&mut late.last, cx)? {
            Some(batch) => late.by_position.push_by_position(batch, cx)?,
            None => late.by_key = None,
        }
        Ok(Some(Batch::default()))
    }
}

/// A set that is filled and then searched. The keys that do not fit in memory go to a sorted file.
#[derive(Default)]
pub(crate) struct KeySet {
    seen: Seen,
    late: Option<Sorter>,
    file: Option<Spool>,
    /// The first key and the first row of each chunk of the file.
    index: Vec<(Vec<u8>, usize)>,
    memory: Option<Charge>,
}

impl KeySet {
    pub(crate) fn insert(&mut self, keys: &[KeyColumn], len: usize, cx: &Context) -> Result<()> {
        match self.late.is_some() || self.seen.should_spill(cx) {
            true => {
                self.late
                    .get_or_insert_with(|| Sorter::new(cx))
                    .push(keys, Batch::new(len), cx)
            }
            false => self.seen.insert(keys, len, cx).map(drop),
        }
    }

    /// Ends the insertions.
    pub(crate) fn finish(&mut self, cx: &Context) -> Result<()> {
        let Some(mut late) = self.late.take() else {
            return Ok(());
        };
        let (file, mut last, mut bytes) = (self.file.insert(Spool::new(cx)), None, 0);
        let (memory, mut before) = (self.memory.insert(cx.cancel.charge(0)?), Vec::new());
        while let Some(batch) = late.take_distinct(&mut last, cx)? {
            let (keys, mut done) = (batch.column(KEY_SLOT), 0);
            while done < batch.len {
                let rows = batch.fitting(done..batch.len, SEARCHED_BYTES);
                // The index needs only enough of the key to tell it from the one before.
                let key = keys.bytes(done);
                let key = &key[..=key.iter().zip(&before).take_while(|(a, b)| a == b).count()];
                self.index.push((key.to_vec(), file.len()));
                (bytes, done) = (
                    bytes + key.len() + 2 * size_of::<(Vec<u8>, usize)>(),
                    rows.end,
                );
                keys.bytes(done - 1).clone_into(&mut before);
                file.write(&batch.slice(rows), usize::MAX, cx)?;
            }
            memory.resize(bytes)?;
        }
        Ok(())
    }

    /// The rows whose keys it lacks, in no particular order.
    pub(crate) fn missing(&self, keys: &[KeyColumn], len: usize) -> Result<Vec<u32>> {
        let rows = self.seen.table.missing(keys, len)?;
        let Some(file) = &self.file else {
            return Ok(rows);
        };
        let (keys, mut missing, mut chunk) = (
            encode(keys, len)?,
            Vec::new(),
            (0, Arc::<Column>::default()),
        );
        for at in sorted(rows.len(), &|at| keys.get(rows[at] as usize))? {
            let key = keys.get(rows[at as usize] as usize);
            let after = self.index.partition_point(|first| *first.0 <= *key);
            if after != chunk.0 {
                chunk = (
                    after,
                    file.chunk(self.index[after - 1].1)?.1.column(KEY_SLOT),
                );
            }
            if !(0..chunk.1.len()).any(|row| chunk.1.bytes(row) == key) {
                missing.push(rows[at as usize]);
            }
        }
        Ok(missing)
    }
}
