//! Rows by column.

use std::ops::Range;
use std::sync::Arc;

use flotilla_sql_types::{Result, Value};

use super::column::{Column, Data, Kind};
use crate::txn::Context;

/// The most rows that pass between two operators at once.
pub(crate) const BATCH_ROWS: usize = 1024;
/// The slots from this one on hold what an operator computes for itself. No expression reads them.
pub(crate) const TEMPORARY_SLOTS: usize = usize::MAX / 2;

/// The number of a row's run, if a plan runs for many outer rows at once. The run's captured values follow it.
pub(crate) const RUN_SLOT: usize = usize::MAX / 4;

pub(crate) fn capture_slot(id: usize) -> usize {
    RUN_SLOT + 1 + id
}

/// The id of the captured value that a slot holds.
pub(crate) fn capture_in(slot: usize) -> Option<usize> {
    slot.checked_sub(RUN_SLOT + 1).filter(|_| is_carried(slot))
}

/// Whether a slot belongs to a run, so that all operators pass it on.
pub(crate) fn is_carried(slot: usize) -> bool {
    (RUN_SLOT..TEMPORARY_SLOTS).contains(&slot)
}

pub(crate) fn all_rows(len: usize) -> Vec<u32> {
    (0..len as u32).collect()
}

/// A set of a plan's slots.
#[derive(Clone, Default)]
pub(crate) struct Slots {
    /// The first 64, so that most sets need no allocation.
    first: u64,
    rest: Vec<u64>,
    /// Those that hold a `jsonb` which is only searched, so that a scan need not parse it.
    pub(crate) searched: Vec<usize>,
    is_all: bool,
}

impl Slots {
    pub(crate) fn all() -> Self {
        Self {
            is_all: true,
            ..Self::default()
        }
    }

    pub(crate) fn insert_searched(&mut self, slot: usize) {
        if !self.contains(slot) {
            self.insert(slot);
            self.searched.push(slot);
        }
    }

    pub(crate) fn insert(&mut self, slot: usize) {
        self.searched.retain(|other| *other != slot);
        let word = match (slot / 64).checked_sub(1) {
            None => &mut self.first,
            Some(_) if is_carried(slot) => return,
            Some(at) => {
                self.rest.resize(self.rest.len().max(at + 1), 0);
                &mut self.rest[at]
            }
        };
        *word |= 1 << (slot % 64);
    }

    pub(crate) fn contains(&self, slot: usize) -> bool {
        let word = (slot / 64)
            .checked_sub(1)
            .map_or(Some(&self.first), |at| self.rest.get(at));
        word.is_some_and(|word| (word >> (slot % 64)) & 1 == 1)
            || (self.is_all && slot < TEMPORARY_SLOTS)
            || is_carried(slot)
    }
}

/// Columns of one length. A slot without a column is null. A clone shares the columns.
#[derive(Clone, Default)]
pub(crate) struct Batch {
    pub(crate) len: usize,
    /// Sorted by slot.
    pub(crate) columns: Vec<(usize, Arc<Column>)>,
}

impl Batch {
    /// Rows without columns.
    pub(crate) fn new(len: usize) -> Self {
        Self {
            len,
            columns: Vec::new(),
        }
    }

    /// The columns in the slots from 0 on.
    pub(crate) fn of_columns(len: usize, columns: Vec<Arc<Column>>) -> Self {
        Self {
            len,
            columns: columns.into_iter().enumerate().collect(),
        }
    }

    fn position(&self, slot: usize) -> Result<usize, usize> {
        self.columns.binary_search_by_key(&slot, |column| column.0)
    }

    pub(crate) fn get(&self, slot: usize) -> Option<&Arc<Column>> {
        Some(&self.columns[self.position(slot).ok()?].1)
    }

    pub(crate) fn column(&self, slot: usize) -> Arc<Column> {
        self.get(slot)
            .cloned()
            .unwrap_or_else(|| Column::constant(Value::Null, self.len).into())
    }

    pub(crate) fn value(&self, slot: usize, row: usize) -> Value {
        self.get(slot)
            .map_or(Value::Null, |column| column.value(row))
    }

    pub(crate) fn set(&mut self, slot: usize, column: Arc<Column>) {
        debug_assert_eq!(column.len(), self.len);
        match self.position(slot) {
            Ok(at) => self.columns[at].1 = column,
            Err(at) => self.columns.insert(at, (slot, column)),
        }
    }

    pub(crate) fn without(mut self, slot: usize) -> Self {
        self.columns.retain(|column| column.0 != slot);
        self
    }

    pub(crate) fn only(mut self, slots: &Slots) -> Self {
        self.columns.retain(|column| slots.contains(column.0));
        self
    }

    /// With the columns of another batch of the same length.
    pub(crate) fn beside(mut self, other: Self) -> Self {
        other
            .columns
            .into_iter()
            .for_each(|(slot, column)| self.set(slot, column));
        self
    }

    /// The values of a row, one for each column.
    pub(crate) fn row(&self, row: usize) -> Vec<Value> {
        self.columns
            .iter()
            .map(|column| column.1.value(row))
            .collect()
    }

    /// The given rows, in that order.
    pub(crate) fn gather(&self, rows: &[u32]) -> Self {
        if rows.len() == self.len && rows.iter().zip(0..).all(|(row, at)| *row == at) {
            return self.clone();
        }
        let columns = self
            .columns
            .iter()
            .map(|(slot, column)| (*slot, column.gather(rows).into()));
        Self {
            len: rows.len(),
            columns: columns.collect(),
        }
    }

    pub(crate) fn slice(&self, rows: Range<usize>) -> Self {
        let mut part = Self::default();
        part.extend(self, rows);
        part
    }

    pub(crate) fn append(&mut self, other: &Self) {
        self.extend(other, 0..other.len);
    }

    pub(crate) fn extend(&mut self, other: &Self, rows: Range<usize>) {
        if rows.is_empty() {
            return;
        } else if self.len == 0 && rows.len() == other.len {
            return self.clone_from(other);
        }
        for (slot, _) in &other.columns {
            if self.get(*slot).is_none() {
                self.set(*slot, self.column(*slot));
            }
        }
        let absent = Column::constant(Value::Null, other.len);
        for (slot, column) in &mut self.columns {
            Arc::make_mut(column).extend(other.get(*slot).map_or(&absent, |it| it), rows.clone());
        }
        self.len += rows.len();
    }

    pub(crate) fn size_of(&self, rows: Range<usize>) -> usize {
        self.columns
            .iter()
            .map(|column| column.1.size(rows.clone()))
            .sum()
    }

    pub(crate) fn size(&self) -> usize {
        self.size_of(0..self.len)
    }

    /// The first of the rows that fit in `bytes`, but at least one.
    pub(crate) fn fitting(&self, mut rows: Range<usize>, bytes: usize) -> Range<usize> {
        while rows.len() > 1 {
            let size = self.size_of(rows.clone());
            if size <= bytes {
                break;
            }
            rows.end = rows.start + rows.len().div_ceil(size.div_ceil(bytes));
        }
        rows
    }

    /// How many rows [`Self::gather`] may copy at once.
    pub(crate) fn gathered_max(&self, cx: &Context) -> usize {
        let width: usize = self.columns.iter().map(|column| column.1.width()).sum();
        (cx.batch_bytes() / width.max(1)).clamp(1, BATCH_ROWS)
    }

    /// Enters its new large values into the session's ledger.
    pub(crate) fn count(&self, cx: &mut Context) -> Result<()> {
        for (_, column) in &self.columns {
            match column.data() {
                Data::Constant(value) => cx.ledger.count(value)?,
                Data::Values(values, _) => {
                    let mut large = values.iter().filter(|value| value.1 >= 1 << 10);
                    large.try_for_each(|value| cx.ledger.count(&value.0))?;
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// Rows that produce their columns on demand.
pub(crate) trait Columns: Sync {
    fn len(&self) -> usize;

    /// The values of some rows, which ascend; `None` if it does not fill the slot.
    fn read(&self, slot: usize, rows: &[u32]) -> Result<Option<Arc<Column>>>;

    /// The texts of a `jsonb` column, with `None` for a null, if it has them without parsing.
    fn json_texts(&self, slot: usize, rows: &[u32]) -> Option<Vec<Option<&[u8]>>>;
}

impl Columns for Batch {
    fn len(&self) -> usize {
        self.len
    }

    fn read(&self, slot: usize, rows: &[u32]) -> Result<Option<Arc<Column>>> {
        Ok(self.get(slot).map(|column| match rows.len() == self.len {
            true => column.clone(),
            false => column.gather(rows).into(),
        }))
    }

    fn json_texts(&self, slot: usize, rows: &[u32]) -> Option<Vec<Option<&[u8]>>> {
        let column = self.get(slot)?;
        let Data::Strings(Kind::Json, strings) = column.data() else {
            return None;
        };
        let text = |row: usize| (row < self.len && !column.is_null(row)).then(|| strings.get(row));
        Some(rows.iter().map(|row| text(*row as usize)).collect())
    }
}

/// The elements of `list` at some positions.
pub(crate) fn pick(list: &[u32], positions: &[u32]) -> Vec<u32> {
    positions.iter().map(|at| list[*at as usize]).collect()
}
