//! The values of one slot for many rows.
//!
//! A column takes its layout from its values, not from a type. It starts as a constant null, becomes typed with its first value, and holds
//! plain [`Value`]s once one does not fit: a long string, or a number of another scale.

use std::borrow::Cow;
use std::ops::Range;

use flotilla_sql_types::{Jsonb, Numeric, Value, budget};

/// In a list of row numbers, it stands for a row of nulls.
pub(crate) const NO_ROW: u32 = u32::MAX;
/// The greatest scale of a `numeric` that is held as an integer.
pub(crate) const SCALE_MAX: u16 = 30;
/// Dates up to this many days from 2000 are valid, also as timestamps.
pub(crate) const ORDINARY_DAYS: i64 = 2_000_000;
/// Longer strings are shared instead of copied.
const COPIED_BYTES_MAX: usize = 1000;

/// The meaning of an integer.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Unit {
    Bool,
    Int,
    Date,
    Time,
    Timestamp,
    /// The coefficient of a number with this scale.
    Numeric(u16),
}

impl Unit {
    #[inline]
    pub(crate) fn of(value: &Value) -> Option<(Self, i64)> {
        Some(match value {
            Value::Bool(value) => (Self::Bool, (*value).into()),
            Value::Int(value) => (Self::Int, *value),
            Value::Date(days) => (Self::Date, (*days).into()),
            Value::Time(micros) => (Self::Time, *micros),
            Value::Timestamp(micros) => (Self::Timestamp, *micros),
            Value::Numeric(number) => {
                let (coefficient, scale) = number.as_small().filter(|it| it.1 <= SCALE_MAX)?;
                (Self::Numeric(scale), coefficient)
            }
            _ => return None,
        })
    }

    #[inline]
    pub(crate) fn value(self, number: i64) -> Value {
        match self {
            Self::Bool => Value::Bool(number != 0),
            Self::Int => Value::Int(number),
            Self::Date => Value::Date(number as i32),
            Self::Time => Value::Time(number),
            Self::Timestamp => Value::Timestamp(number),
            Self::Numeric(scale) => Value::Numeric(Numeric::from_scaled(number.into(), scale)),
        }
    }
}

/// The meaning of a string of bytes.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Kind {
    /// The code that fills the column checks that this is UTF-8.
    Text,
    Bytes,
    Uuid,
    /// The stored text of a `jsonb`, for operators that search it without parsing.
    Json,
}

impl Kind {
    #[inline]
    pub(crate) fn of(value: &Value) -> Option<(Self, &[u8])> {
        match value {
            Value::Text(text) => Some((Self::Text, text.as_bytes())),
            Value::Bytes(bytes) => Some((Self::Bytes, bytes)),
            Value::Uuid(bytes) => Some((Self::Uuid, bytes)),
            _ => None,
        }
    }

    fn value(self, bytes: &[u8]) -> Value {
        match self {
            Self::Text => Value::text(str::from_utf8(bytes).expect("the text was checked")),
            Self::Bytes => Value::bytes(bytes),
            Self::Uuid => Value::Uuid(bytes.try_into().expect("the length was checked")),
            Self::Json => {
                let parsed =
                    budget::uninterrupted(|| Jsonb::parse(str::from_utf8(bytes).ok()?).ok());
                // Every operator on `jsonb` fails for a value of another type.
                parsed.map_or_else(|| Value::bytes(bytes), Value::Jsonb)
            }
        }
    }
}

/// Strings of bytes in one buffer.
#[derive(Clone, Default)]
pub(crate) struct Strings {
    pub(crate) buffer: Vec<u8>,
    ends: Vec<usize>,
    longest: usize,
}

impl Strings {
    pub(crate) fn with_capacity(count: usize, bytes: usize) -> Self {
        Self {
            buffer: Vec::with_capacity(bytes),
            ends: Vec::with_capacity(count),
            longest: 0,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.ends.len()
    }

    #[inline]
    fn start(&self, at: usize) -> usize {
        self.ends.get(at.wrapping_sub(1)).copied().unwrap_or(0)
    }

    #[inline]
    pub(crate) fn range(&self, at: usize) -> Range<usize> {
        self.start(at)..self.ends[at]
    }

    #[inline]
    pub(crate) fn get(&self, at: usize) -> &[u8] {
        &self.buffer[self.range(at)]
    }

    /// Makes a string of what was appended to the buffer since the last one.
    #[inline]
    pub(crate) fn finish(&mut self) {
        self.longest = self.longest.max(self.buffer.len() - self.start(self.len()));
        self.ends.push(self.buffer.len());
    }

    #[inline]
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
        self.finish();
    }

    fn extend(&mut self, other: &Self, rows: Range<usize>) {
        let (from, to) = (other.start(rows.start), self.buffer.len());
        self.buffer
            .extend_from_slice(&other.buffer[from..other.start(rows.end)]);
        self.ends
            .extend(other.ends[rows].iter().map(|end| end - from + to));
        self.longest = self.longest.max(other.longest);
    }

    pub(crate) fn size(&self) -> usize {
        self.buffer.len() + size_of_val(&*self.ends)
    }

    /// Whether each string is UTF-8.
    pub(crate) fn is_text(&self) -> bool {
        self.buffer.is_ascii()
            || str::from_utf8(&self.buffer)
                .is_ok_and(|text| self.ends.iter().all(|end| text.is_char_boundary(*end)))
    }
}

/// The layouts. A null has an arbitrary number or string.
#[derive(Clone)]
pub(crate) enum Data {
    /// The value of all rows.
    Constant(Value),
    Ints(Unit, Vec<i64>),
    Floats(Vec<f64>),
    Strings(Kind, Strings),
    /// Values with their sizes, and the sum of those.
    Values(Vec<(Value, usize)>, usize),
}

#[derive(Clone)]
pub(crate) struct Column {
    data: Data,
    /// Which rows are null. Those beyond its end are not. It is empty for a constant.
    nulls: Vec<bool>,
    len: usize,
}

impl Default for Column {
    fn default() -> Self {
        Self::constant(Value::Null, 0)
    }
}

impl Column {
    pub(crate) fn constant(value: Value, len: usize) -> Self {
        Self {
            data: Data::Constant(value),
            nulls: Vec::new(),
            len,
        }
    }

    pub(crate) fn of_ints(unit: Unit, numbers: Vec<i64>, nulls: Vec<bool>) -> Self {
        Self {
            len: numbers.len(),
            data: Data::Ints(unit, numbers),
            nulls,
        }
    }

    pub(crate) fn of_floats(numbers: Vec<f64>, nulls: Vec<bool>) -> Self {
        Self {
            len: numbers.len(),
            data: Data::Floats(numbers),
            nulls,
        }
    }

    pub(crate) fn of_strings(kind: Kind, strings: Strings, nulls: Vec<bool>) -> Self {
        let (len, longest) = (strings.len(), strings.longest);
        let mut column = Self {
            data: Data::Strings(kind, strings),
            nulls,
            len,
        };
        if longest > COPIED_BYTES_MAX && kind != Kind::Json {
            column.generalize();
        }
        column
    }

    /// The next `len` numbers after `count`, which it advances.
    pub(crate) fn counting(count: &mut i64, len: usize) -> Self {
        let first = *count + 1;
        *count += len as i64;
        Self::of_ints(Unit::Int, (first..*count + 1).collect(), Vec::new())
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn data(&self) -> &Data {
        &self.data
    }

    pub(crate) fn as_constant(&self) -> Option<&Value> {
        match &self.data {
            Data::Constant(value) => Some(value),
            _ => None,
        }
    }

    #[inline]
    pub(crate) fn is_null(&self, row: usize) -> bool {
        match self.nulls.get(row) {
            Some(is_null) => *is_null,
            None => matches!(self.data, Data::Constant(Value::Null)),
        }
    }

    /// Which rows are null in any of the columns. Those beyond the end of the result are not.
    pub(crate) fn nulls_of(columns: &[&Self]) -> Vec<bool> {
        let mut nulls = Vec::new();
        for column in columns {
            if let Data::Constant(Value::Null) = column.data {
                return vec![true; column.len];
            }
            nulls.resize(nulls.len().max(column.nulls.len()), false);
            nulls
                .iter_mut()
                .zip(&column.nulls)
                .for_each(|(any, one)| *any |= one);
        }
        nulls
    }

    #[inline]
    pub(crate) fn value(&self, row: usize) -> Value {
        match &self.data {
            _ if self.is_null(row) => Value::Null,
            Data::Constant(value) => value.clone(),
            Data::Ints(unit, numbers) => unit.value(numbers[row]),
            Data::Floats(numbers) => Value::Float(numbers[row]),
            Data::Strings(kind, strings) => kind.value(strings.get(row)),
            Data::Values(values, _) => values[row].0.clone(),
        }
    }

    /// The bytes of a string, in any layout.
    #[inline(always)]
    pub(crate) fn bytes(&self, row: usize) -> &[u8] {
        let value = match &self.data {
            Data::Strings(_, strings) => return strings.get(row),
            Data::Constant(value) => value,
            Data::Values(values, _) => &values[row].0,
            _ => return &[],
        };
        Kind::of(value).map_or(&[], |string| string.1)
    }

    /// The integer of a value that has a [`Unit`], in any layout; otherwise 0.
    #[inline]
    pub(crate) fn int(&self, row: usize) -> i64 {
        match &self.data {
            Data::Ints(_, numbers) => numbers[row],
            _ => Unit::of(&self.value(row)).map_or(0, |number| number.1),
        }
    }

    /// The integers of all rows, if they have one unit.
    pub(crate) fn ints(&self) -> Option<(Unit, Cow<'_, [i64]>)> {
        match &self.data {
            Data::Ints(unit, numbers) => Some((*unit, numbers.into())),
            Data::Constant(value) => {
                Unit::of(value).map(|(unit, number)| (unit, vec![number; self.len].into()))
            }
            _ => None,
        }
    }

    pub(crate) fn floats(&self) -> Option<Cow<'_, [f64]>> {
        match &self.data {
            Data::Floats(numbers) => Some(numbers.into()),
            Data::Constant(Value::Float(number)) => Some(vec![*number; self.len].into()),
            _ => None,
        }
    }

    /// Those of `rows`, which has one element for each of its own, where it is true.
    pub(crate) fn select(&self, rows: &[u32]) -> Vec<u32> {
        let (mut selected, mut count) = (vec![0; rows.len()], 0);
        for (at, row) in rows.iter().enumerate() {
            selected[count] = *row;
            count += usize::from((self.int(at) != 0) & !self.is_null(at));
        }
        selected.truncate(count);
        selected
    }

    /// The bytes of some rows. A shared value counts each time, as it does in a key or a file.
    pub(crate) fn size(&self, rows: Range<usize>) -> usize {
        match &self.data {
            Data::Constant(value) => rows.len() * (value.memory_size() - size_of::<Value>() + 8),
            Data::Ints(..) | Data::Floats(_) => rows.len() * 8,
            Data::Strings(_, strings) => {
                rows.len() * 8 + strings.start(rows.end) - strings.start(rows.start)
            }
            Data::Values(_, bytes) if rows.len() == self.len => *bytes,
            Data::Values(values, _) => values[rows].iter().map(|value| value.1).sum(),
        }
    }

    /// The most bytes that [`Self::gather`] allocates for a row.
    pub(crate) fn width(&self) -> usize {
        match &self.data {
            Data::Strings(_, strings) => 8 + strings.longest,
            Data::Constant(value) => 8 + value.shallow_size().min(COPIED_BYTES_MAX),
            Data::Values(..) => size_of::<(Value, usize)>(),
            Data::Ints(..) | Data::Floats(_) => 8,
        }
    }

    fn generalize(&mut self) {
        let sized = |row| {
            let value = self.value(row);
            let size = value.memory_size() + 8;
            (value, size)
        };
        let values: Vec<_> = (0..self.len).map(sized).collect();
        let bytes = values.iter().map(|value| value.1).sum();
        self.data = Data::Values(values, bytes);
    }

    /// Gives a constant the layout for `next`.
    fn expand(&mut self, next: &Value) {
        let data = match (Unit::of(next), Kind::of(next), next) {
            (Some((unit, _)), ..) => Data::Ints(unit, Vec::new()),
            (_, Some((kind, _)), _) => Data::Strings(kind, Strings::default()),
            (.., Value::Float(_)) => Data::Floats(Vec::new()),
            _ => Data::Values(Vec::new(), 0),
        };
        if let Data::Constant(value) = std::mem::replace(&mut self.data, data) {
            (0..std::mem::take(&mut self.len)).for_each(|_| self.push(value.clone()));
        }
    }

    pub(crate) fn push(&mut self, value: Value) {
        let is_null = value.is_null();
        let fits = match &mut self.data {
            Data::Constant(old) if self.len == 0 || (is_null && old.is_null()) => {
                (*old, self.len) = (value, self.len + 1);
                return;
            }
            Data::Constant(old) => {
                let model = if is_null { old.clone() } else { value.clone() };
                self.expand(&model);
                return self.push(value);
            }
            Data::Ints(unit, numbers) => {
                let number = Unit::of(&value).filter(|it| it.0 == *unit).map(|it| it.1);
                numbers.push(number.unwrap_or(0));
                number.is_some()
            }
            Data::Floats(numbers) => {
                numbers.push(value.as_float().unwrap_or(0.0));
                value.as_float().is_some()
            }
            // Another layout would parse all rows at once, which takes many times their memory.
            Data::Strings(Kind::Json, strings) if matches!(value, Value::Jsonb(_)) => {
                if let Value::Jsonb(json) = &value {
                    strings.push(budget::uninterrupted(|| json.to_string()).as_bytes());
                }
                true
            }
            Data::Strings(kind, strings) => {
                let string =
                    Kind::of(&value).filter(|it| it.0 == *kind && it.1.len() <= COPIED_BYTES_MAX);
                strings.push(string.map_or(&[], |it| it.1));
                string.is_some()
            }
            Data::Values(values, bytes) => {
                let size = value.memory_size() + 8;
                values.push((value.clone(), size));
                *bytes += size;
                true
            }
        };
        if is_null {
            Self::mark_null(&mut self.nulls, self.len);
        } else if !fits {
            self.generalize();
            return self.push(value);
        }
        self.len += 1;
    }

    /// Adds a row after the last one to a list of nulls.
    pub(crate) fn mark_null(nulls: &mut Vec<bool>, row: usize) {
        nulls.resize(row, false);
        nulls.push(true);
    }

    /// Appends some rows of another column.
    pub(crate) fn extend(&mut self, other: &Self, rows: Range<usize>) {
        if self.len == 0 {
            self.data = match &other.data {
                Data::Constant(value) => {
                    *self = Self::constant(value.clone(), rows.len());
                    return;
                }
                Data::Ints(unit, _) => Data::Ints(*unit, Vec::new()),
                Data::Floats(_) => Data::Floats(Vec::new()),
                Data::Strings(kind, _) => Data::Strings(*kind, Strings::default()),
                Data::Values(..) => Data::Values(Vec::new(), 0),
            };
        }
        match (&mut self.data, &other.data) {
            (Data::Ints(a, ours), Data::Ints(b, theirs)) if a == b => {
                ours.extend_from_slice(&theirs[rows.clone()])
            }
            (Data::Floats(ours), Data::Floats(theirs)) => {
                ours.extend_from_slice(&theirs[rows.clone()])
            }
            (Data::Strings(a, ours), Data::Strings(b, theirs)) if a == b => {
                ours.extend(theirs, rows.clone())
            }
            (Data::Values(ours, bytes), Data::Values(theirs, _)) => {
                ours.extend_from_slice(&theirs[rows.clone()]);
                *bytes += other.size(rows.clone());
            }
            _ => return rows.for_each(|row| self.push(other.value(row))),
        }
        if rows.start < other.nulls.len() {
            self.nulls.resize(self.len, false);
            self.nulls
                .extend(&other.nulls[rows.start..rows.end.min(other.nulls.len())]);
        }
        self.len += rows.len();
    }

    /// The given rows, in that order.
    pub(crate) fn gather(&self, rows: &[u32]) -> Self {
        let (has_missing, len) = (rows.contains(&NO_ROW), rows.len());
        let rows = || rows.iter().map(|row| *row as usize);
        let data = match &self.data {
            Data::Constant(value) if has_missing && !value.is_null() => {
                let mut column = Self::default();
                rows().for_each(|row| {
                    column.push(if row < self.len {
                        value.clone()
                    } else {
                        Value::Null
                    })
                });
                return column;
            }
            Data::Constant(value) => return Self::constant(value.clone(), len),
            Data::Ints(unit, all) => Data::Ints(
                *unit,
                rows()
                    .map(|row| all.get(row).copied().unwrap_or(0))
                    .collect(),
            ),
            Data::Floats(all) => Data::Floats(
                rows()
                    .map(|row| all.get(row).copied().unwrap_or(0.0))
                    .collect(),
            ),
            Data::Strings(kind, all) => {
                let mut strings =
                    Strings::with_capacity(len, len * all.buffer.len().div_ceil(self.len.max(1)));
                rows()
                    .for_each(|row| strings.push(if row < self.len { all.get(row) } else { &[] }));
                Data::Strings(*kind, strings)
            }
            Data::Values(all, _) => {
                let null = (Value::Null, size_of::<(Value, usize)>());
                let values: Vec<_> = rows()
                    .map(|row| all.get(row).unwrap_or(&null).clone())
                    .collect();
                let bytes = values.iter().map(|value| value.1).sum();
                Data::Values(values, bytes)
            }
        };
        let nulls = match has_missing || !self.nulls.is_empty() {
            true => rows()
                .map(|row| row >= self.len || self.is_null(row))
                .collect(),
            false => Vec::new(),
        };
        Self { data, nulls, len }
    }
}
