//! Decodes stored rows and index entries into columns, for just the rows that have passed the conditions so far.

use std::ops::Range;
use std::sync::Arc;

use flotilla_sql_types::calendar::DAY_US;
use flotilla_sql_types::row::{self, Row};
use flotilla_sql_types::{Error, Result, Type, budget, fit, key};

use super::reader::Page;
use crate::query::exec::columns::{
    Batch, Column, Columns, Kind, ORDINARY_DAYS, SCALE_MAX, Strings, Unit, pick,
};
use crate::query::plan::{Scan, key_family};
use crate::schema::keys::PREFIX_BYTES;
use crate::schema::{Index, Part};

/// The first byte of the binary form of `jsonb`, which continues with the text.
const JSONB_VERSION: u8 = 1;
/// A longer `jsonb` is parsed at once, because batches copy the texts, and a later parse cannot be cancelled.
const UNPARSED_BYTES_MAX: usize = 32 << 10;

/// Some pairs of a page, each beside its outer row.
pub(crate) struct Stored<'a> {
    plan: &'a Scan,
    page: &'a Page,
    pairs: Range<usize>,
    outer: &'a Batch,
    /// Set if the pairs are the entries of an index.
    index: Option<&'a Index>,
    /// Otherwise their rows, if the scan reads a column.
    rows: Vec<Row<'a>>,
}

fn is_ordinary(number: i64, most: i64) -> bool {
    (-most..=most).contains(&number)
}

/// The unit of a type whose keys are integers of eight bytes.
fn key_unit(ty: Type) -> Option<Unit> {
    match key_family(ty) {
        Type::INT8 => Some(Unit::Int),
        Type::TIMESTAMP | Type::TIMESTAMPTZ => Some(Unit::Timestamp),
        _ => None,
    }
}

fn skip(part: &Part, key: &mut &[u8]) -> Result<()> {
    let is_skipped = match key_unit(part.ty) {
        Some(_) => key::read_int(part.order, key).is_some(),
        None => key_family(part.ty) == Type::TEXT && key::read_text(part.order, key).is_some(),
    };
    if is_skipped {
        Ok(())
    } else {
        key::read(part.ty, part.order, key).map(drop)
    }
}

impl<'a> Stored<'a> {
    pub(crate) fn new(
        plan: &'a Scan,
        page: &'a Page,
        pairs: Range<usize>,
        outer: &'a Batch,
        index: Option<&'a Index>,
    ) -> Result<Self> {
        let mut rows = Vec::new();
        if index.is_none() && !plan.columns.is_empty() {
            rows.reserve(pairs.len());
            for pair in &page.pairs[pairs.clone()] {
                rows.push(Row::new(page.rows.value(*pair as usize))?);
            }
        }
        Ok(Self {
            plan,
            page,
            pairs,
            outer,
            index,
            rows,
        })
    }

    pub(crate) fn owners(&self, rows: &[u32]) -> Vec<u32> {
        pick(&self.page.owners[self.pairs.clone()], rows)
    }

    pub(crate) fn row_keys(&self, rows: &[u32]) -> Result<Strings> {
        let (table, mut keys) = (
            &self.plan.table,
            Strings::with_capacity(rows.len(), 16 * rows.len()),
        );
        for row in rows {
            let (mut key, value) = self.page.pair(self.pairs.start + *row as usize);
            if self.index.is_some() {
                keys.buffer.extend(table.storage.to_be_bytes());
                key = table.row_key_in_entry(key, value)?;
            }
            keys.push(key);
        }
        Ok(keys)
    }

    /// Passes the stored bytes of a column in each row, or `None` for a null, and returns the nulls. It gives up where `add` does.
    #[inline]
    fn fields(
        &self,
        position: usize,
        rows: &[u32],
        mut add: impl FnMut(Option<&'a [u8]>) -> Option<()>,
    ) -> Option<Vec<bool>> {
        let (has_default, mut nulls) = (
            !self.plan.table.columns[position].missing.is_null(),
            Vec::new(),
        );
        for (at, row) in rows.iter().enumerate() {
            let row = &self.rows[*row as usize];
            let field = row.field(position)?;
            if field.is_none() {
                if has_default && position >= row.len() {
                    return None;
                }
                Column::mark_null(&mut nulls, at);
            }
            add(field)?;
        }
        Some(nulls)
    }

    /// The bytes of the page from the start of a field on. Reading a fixed number of them avoids a branch on the field's length.
    #[inline(always)]
    fn padded(&self, field: &[u8]) -> Option<&'a [u8; 16]> {
        let bytes = self.page.rows.bytes();
        bytes
            .get(field.as_ptr().addr().wrapping_sub(bytes.as_ptr().addr())..)?
            .first_chunk()
    }

    #[inline(always)]
    fn int(&self, field: &[u8]) -> Option<i64> {
        match (self.padded(field), field.len()) {
            (Some(bytes), length @ 1..=8) => {
                Some(i64::from_be_bytes(*bytes.first_chunk()?) >> (64 - 8 * length))
            }
            _ => row::read_int(field),
        }
    }

    fn ints(&self, position: usize, rows: &[u32], unit: Unit, most: i64) -> Option<Column> {
        let mut numbers = Vec::with_capacity(rows.len());
        let nulls = self.fields(position, rows, |field| {
            numbers.push(
                field
                    .map_or(Some(0), |field| self.int(field))
                    .filter(|number| is_ordinary(*number, most))?,
            );
            Some(())
        })?;
        Some(Column::of_ints(unit, numbers, nulls))
    }

    fn strings(&self, position: usize, rows: &[u32], kind: Kind) -> Option<Column> {
        let length = self.rows[rows[0] as usize]
            .bytes(position)
            .map_or(0, <[u8]>::len);
        let mut strings = Strings::with_capacity(rows.len(), rows.len() * (length.min(200) + 8));
        let nulls = self.fields(position, rows, |field| {
            let bytes = field.unwrap_or_default();
            match self
                .padded(bytes)
                .filter(|padded| bytes.len() <= padded.len())
            {
                Some(padded) => {
                    let end = strings.buffer.len() + bytes.len();
                    strings.buffer.extend_from_slice(padded);
                    strings.buffer.truncate(end);
                    strings.finish();
                }
                None => strings.push(bytes),
            }
            (kind != Kind::Uuid || field.is_none_or(|bytes| bytes.len() == 16)).then_some(())
        })?;
        (kind != Kind::Text || strings.is_text()).then(|| Column::of_strings(kind, strings, nulls))
    }

    /// `None` for other types, for unusual values and for damage.
    fn typed(&self, position: usize, rows: &[u32]) -> Option<Column> {
        let column = &self.plan.table.columns[position];
        match column.ty {
            _ if column.is_dropped || rows.len() < 2 => None,
            Type::INT2 | Type::INT4 | Type::INT8 => self.ints(position, rows, Unit::Int, i64::MAX),
            ty if ty.is_enum() => self.ints(position, rows, Unit::Int, i64::MAX),
            Type::BOOL => self.ints(position, rows, Unit::Bool, 1),
            Type::DATE => self.ints(position, rows, Unit::Date, ORDINARY_DAYS),
            Type::TIMESTAMP | Type::TIMESTAMPTZ => {
                self.ints(position, rows, Unit::Timestamp, ORDINARY_DAYS * DAY_US)
            }
            Type::TEXT | Type::VARCHAR | Type::BPCHAR => self.strings(position, rows, Kind::Text),
            Type::BYTEA => self.strings(position, rows, Kind::Bytes),
            Type::UUID => self.strings(position, rows, Kind::Uuid),
            Type::NUMERIC => {
                let (mut numbers, mut common) = (Vec::with_capacity(rows.len()), None);
                let nulls = self.fields(position, rows, |field| {
                    numbers.push(match field {
                        Some(bytes) => self.int(
                            row::split_small_numeric(bytes)
                                .filter(|it| *common.get_or_insert(it.1) == it.1)?
                                .0,
                        )?,
                        None => 0,
                    });
                    Some(())
                })?;
                Some(Column::of_ints(
                    Unit::Numeric(common.filter(|scale| *scale <= SCALE_MAX)?),
                    numbers,
                    nulls,
                ))
            }
            Type::FLOAT4 | Type::FLOAT8 => {
                let mut numbers = Vec::with_capacity(rows.len());
                let nulls = self.fields(position, rows, |field| {
                    numbers.push(f64::from_be_bytes(
                        field.unwrap_or(&[0; 8]).try_into().ok()?,
                    ));
                    Some(())
                })?;
                Some(Column::of_floats(numbers, nulls))
            }
            _ => None,
        }
    }

    /// A `jsonb` column as its stored texts, if they are short.
    pub(crate) fn unparsed(&self, slot: usize, rows: &[u32]) -> Option<Column> {
        let (texts, mut nulls) = (self.json_texts(slot, rows)?, Vec::new());
        let lengths = || texts.iter().flatten().map(|text| text.len());
        if lengths().any(|length| length > UNPARSED_BYTES_MAX) {
            return None;
        }
        let mut strings = Strings::with_capacity(rows.len(), lengths().sum());
        for (row, text) in texts.iter().enumerate() {
            if text.is_none() {
                Column::mark_null(&mut nulls, row);
            }
            strings.push(text.unwrap_or_default());
        }
        Some(Column::of_strings(Kind::Json, strings, nulls))
    }

    fn row_column(&self, position: usize, rows: &[u32]) -> Result<Column> {
        if let Some(column) = self.typed(position, rows) {
            return Ok(column);
        }
        let (mut column, _frame) = (Column::default(), budget::frame());
        for row in rows {
            let value = self
                .plan
                .table
                .read_column(&self.rows[*row as usize], position)?;
            budget::allocate(value.owned_size())?;
            column.push(value);
        }
        Ok(column)
    }

    fn entry_column(&self, index: &Index, position: usize, rows: &[u32]) -> Result<Column> {
        let table = &self.plan.table;
        let mut indexes = table.primary_key.iter().chain([index]);
        let found = indexes.find_map(|it| {
            Some((
                it,
                it.parts
                    .iter()
                    .position(|part| part.column() == Some(position))?,
            ))
        });
        let (holder, at) =
            found.ok_or_else(|| Error::internal("an index lacks a column of its scan"))?;
        let (part, bucket) = (&holder.parts[at], usize::from(holder.buckets().is_some()));
        let mut keys = Vec::with_capacity(rows.len());
        for row in rows {
            let (key, value) = self.page.pair(self.pairs.start + *row as usize);
            let key = if holder.oid == index.oid {
                &key[PREFIX_BYTES..]
            } else {
                table.row_key_in_entry(key, value)?
            };
            let mut key = key.get(bucket..).unwrap_or_default();
            holder.parts[..at]
                .iter()
                .try_for_each(|part| skip(part, &mut key))?;
            keys.push(key);
        }
        if let Some(column) = typed_part(part, &keys) {
            return Ok(column);
        }
        let mut column = Column::default();
        for mut key in keys {
            let value = key::read(part.ty, part.order, &mut key)?;
            column.push(match part.ty {
                Type::NUMERIC | Type::BPCHAR => {
                    fit(part.ty, table.columns[position].modifier, value, true)?
                }
                _ => value,
            });
        }
        Ok(column)
    }
}

/// The values at the start of keys, if they are all ordinary.
fn typed_part(part: &Part, keys: &[&[u8]]) -> Option<Column> {
    if let Some(unit) = key_unit(part.ty) {
        let (mut numbers, most) = (
            Vec::with_capacity(keys.len()),
            if unit == Unit::Int {
                i64::MAX
            } else {
                ORDINARY_DAYS * DAY_US
            },
        );
        for mut key in keys.iter().copied() {
            numbers.push(
                key::read_int(part.order, &mut key).filter(|number| is_ordinary(*number, most))?,
            );
        }
        return Some(Column::of_ints(unit, numbers, Vec::new()));
    }
    let mut strings = (key_family(part.ty) == Type::TEXT)
        .then(|| Strings::with_capacity(keys.len(), 16 * keys.len()))?;
    for mut key in keys.iter().copied() {
        strings.push(key::read_text(part.order, &mut key)?);
    }
    strings
        .is_text()
        .then(|| Column::of_strings(Kind::Text, strings, Vec::new()))
}

impl Columns for Stored<'_> {
    fn len(&self) -> usize {
        self.pairs.len()
    }

    fn json_texts(&self, slot: usize, rows: &[u32]) -> Option<Vec<Option<&[u8]>>> {
        if !(self.plan.base..self.plan.key_slot()).contains(&slot) {
            return self.outer.json_texts(slot, &self.owners(rows));
        }
        let position = self.index.is_none().then_some(slot - self.plan.base)?;
        let mut texts = Vec::with_capacity(rows.len());
        self.fields(position, rows, |field| {
            texts.push(match field {
                None => None,
                Some([JSONB_VERSION, text @ ..]) => Some(text),
                Some(_) => return None,
            });
            Some(())
        })?;
        Some(texts)
    }

    fn read(&self, slot: usize, rows: &[u32]) -> Result<Option<Arc<Column>>> {
        let column = match (
            slot.checked_sub(self.plan.base)
                .filter(|_| slot <= self.plan.key_slot()),
            self.index,
        ) {
            (None, _) => {
                return Ok(self
                    .outer
                    .get(slot)
                    .map(|column| column.gather(&self.owners(rows)).into()));
            }
            _ if slot == self.plan.key_slot() => {
                Column::of_strings(Kind::Bytes, self.row_keys(rows)?, Vec::new())
            }
            (Some(position), Some(index)) => self.entry_column(index, position, rows)?,
            (Some(position), None) => self.row_column(position, rows)?,
        };
        Ok(Some(column.into()))
    }
}
