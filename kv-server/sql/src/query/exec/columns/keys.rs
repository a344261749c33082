//! The keys by which rows are sorted and matched, and the hash table that numbers them.

use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, LazyLock};

use flotilla_sql_types::key::{self, Order};
use flotilla_sql_types::{Result, Type, Value, budget};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::batch::all_rows;
use super::column::{Column, Data, Kind, NO_ROW, Strings, Unit};

/// Keeps clients from choosing keys that collide. No result and no order depends on a hash.
static SEED: LazyLock<u64> = LazyLock::new(|| RandomState::new().hash_one(0));

/// One part of the keys of some rows.
pub(crate) struct KeyColumn {
    pub(crate) column: Arc<Column>,
    pub(crate) ty: Type,
    pub(crate) order: Order,
}

/// A string without the spaces that the comparisons of its type ignore.
#[inline]
pub(crate) fn unpadded(ty: Type, mut bytes: &[u8]) -> &[u8] {
    while let (Type::BPCHAR, [rest @ .., b' ']) = (ty, bytes) {
        bytes = rest;
    }
    bytes
}

impl KeyColumn {
    pub(crate) fn new(column: Arc<Column>, ty: Type) -> Self {
        Self {
            column,
            ty,
            order: Order::ASCENDING,
        }
    }

    /// Appends what [`key::write`] would, for a key of an index.
    #[inline]
    pub(crate) fn write_stored(&self, row: usize, out: &mut Vec<u8>) -> Result<()> {
        self.write(row, key::write, out)
    }

    #[inline]
    fn write(
        &self,
        row: usize,
        write: fn(Type, &Value, Order, &mut Vec<u8>),
        out: &mut Vec<u8>,
    ) -> Result<()> {
        match (self.column.data(), self.column.is_null(row)) {
            (Data::Ints(Unit::Int | Unit::Timestamp, numbers), false) => {
                key::write_int(numbers[row], self.order, out)
            }
            (Data::Strings(Kind::Text, strings), false) if self.ty != Type::CITEXT => {
                key::write_text(unpadded(self.ty, strings.get(row)), self.order, out)
            }
            _ => {
                write(self.ty, &self.column.value(row), self.order, out);
                budget::reserve(2 * out.len())?;
            }
        }
        Ok(())
    }
}

/// For each row, bytes that sort as its parts do.
pub(crate) fn encode(parts: &[KeyColumn], len: usize) -> Result<Strings> {
    let mut keys = Strings::with_capacity(len, len * parts.len().min(8) * 9);
    for row in 0..len {
        for part in parts {
            part.write(row, key::write_sorted, &mut keys.buffer)?;
        }
        if keys.buffer.len() > budget::FREE_BYTES {
            budget::reserve(2 * keys.buffer.len())?;
        }
        keys.finish();
    }
    budget::spend(keys.size()).map(|()| keys)
}

/// Keys that are only tested for equality. Their form depends on the types alone, so it is the same in all batches.
pub(crate) enum Keys {
    Ints(Arc<Column>),
    Encoded(Strings),
}

impl Keys {
    pub(crate) fn new(parts: &[KeyColumn], len: usize) -> Result<Self> {
        let is_int = |ty: Type| {
            ty.is_integer()
                || matches!(
                    ty,
                    Type::BOOL | Type::DATE | Type::TIMESTAMP | Type::TIMESTAMPTZ
                )
        };
        match parts {
            [part] if is_int(part.ty) => Ok(Self::Ints(part.column.clone())),
            _ => encode(parts, len).map(Self::Encoded),
        }
    }

    /// The upper half of a hash for each row.
    fn tags(&self) -> Vec<u32> {
        let seed = *SEED;
        match self {
            Self::Ints(column) => {
                let tag = |row| {
                    let wide = u128::from(column.int(row) as u64 ^ seed) * 0x9e37_79b9_7f4a_7c15;
                    ((wide as u64 ^ (wide >> 64) as u64).wrapping_mul(0xd6e8_feb8_6659_fd93) >> 32)
                        as u32
                };
                (0..column.len()).map(tag).collect()
            }
            Self::Encoded(keys) => (0..keys.len())
                .map(|row| (xxh3_64_with_seed(keys.get(row), seed) >> 32) as u32)
                .collect(),
        }
    }

    /// The rows whose key differs from that of the row before. For the first row, that is the last one of `before`.
    pub(crate) fn changes(&self, before: Option<&Self>) -> Vec<u32> {
        let len = |keys: &Self| match keys {
            Self::Ints(column) => column.len(),
            Self::Encoded(keys) => keys.len(),
        };
        let differs = |row: usize, other: &Self, at: usize| match (self, other) {
            (Self::Ints(a), Self::Ints(b)) => {
                a.is_null(row) != b.is_null(at) || (a.int(row) != b.int(at) && !a.is_null(row))
            }
            (Self::Encoded(a), Self::Encoded(b)) => a.get(row) != b.get(at),
            _ => true,
        };
        let first = before.is_none_or(|before| differs(0, before, len(before) - 1));
        let rest = (1..len(self)).filter(|row| differs(*row, self, row - 1));
        first
            .then_some(0)
            .into_iter()
            .chain(rest.map(|row| row as u32))
            .collect()
    }
}

/// Numbers keys from 0, in the order of their first insertion. Null is a key like any other.
#[derive(Default)]
pub(crate) struct KeyTable {
    /// Tags and numbers, by linear probing. At least half of them have [`NO_ROW`].
    buckets: Vec<(u32, u32)>,
    /// The keys by their numbers, in one of both forms.
    ints: Vec<i64>,
    encoded: Strings,
    /// The number of the null among integers.
    null: Option<u32>,
}

impl KeyTable {
    pub(crate) fn len(&self) -> usize {
        self.ints.len() + self.encoded.len()
    }

    pub(crate) fn size(&self) -> usize {
        size_of_val(&*self.buckets) + size_of_val(&*self.ints) + self.encoded.size()
    }

    fn reserve(&mut self, more: usize) {
        let count = (2 * (self.len() + more)).next_power_of_two();
        if count > self.buckets.len() {
            for bucket in std::mem::replace(&mut self.buckets, vec![(0, NO_ROW); count]) {
                if bucket.1 != NO_ROW {
                    let at = self.search(bucket.0, |_| false);
                    self.buckets[at] = bucket;
                }
            }
        }
    }

    /// The bucket of a key, or the empty one in which it belongs.
    #[inline(always)]
    fn search(&self, tag: u32, is_equal: impl Fn(usize) -> bool) -> usize {
        let mask = self.buckets.len() - 1;
        let mut at = tag as usize & mask;
        loop {
            let (found, number) = self.buckets[at];
            if number == NO_ROW || (found == tag && is_equal(number as usize)) {
                return at;
            }
            at = (at + 1) & mask;
        }
    }

    /// `None` for a null integer.
    #[inline(always)]
    fn bucket(&self, keys: &Keys, row: usize, tag: u32) -> Option<usize> {
        match keys {
            Keys::Ints(column) if column.is_null(row) => None,
            Keys::Ints(column) => {
                Some(self.search(tag, |number| self.ints[number] == column.int(row)))
            }
            Keys::Encoded(keys) => {
                Some(self.search(tag, |number| self.encoded.get(number) == keys.get(row)))
            }
        }
    }

    /// Loads the buckets of a large table into the processor's cache. These loads overlap, and those of the searches would not.
    fn prefetch(&self, tags: &[u32]) {
        if self.buckets.len() >= 1 << 16 {
            let mask = self.buckets.len() - 1;
            std::hint::black_box(
                tags.iter()
                    .fold(0, |all, tag| all ^ self.buckets[*tag as usize & mask].0),
            );
        }
    }

    /// The number of each key, or [`NO_ROW`].
    pub(crate) fn find(&self, keys: &Keys) -> Vec<u32> {
        let mut numbers = keys.tags();
        if self.buckets.is_empty() {
            numbers.fill(NO_ROW);
            return numbers;
        }
        self.prefetch(&numbers);
        for (row, tag) in numbers.iter_mut().enumerate() {
            *tag = self
                .bucket(keys, row, *tag)
                .map_or(self.null.unwrap_or(NO_ROW), |at| self.buckets[at].1);
        }
        numbers
    }

    /// The rows whose keys it lacks.
    pub(crate) fn missing(&self, keys: &[KeyColumn], len: usize) -> Result<Vec<u32>> {
        let (numbers, mut rows) = (self.find(&Keys::new(keys, len)?), all_rows(len));
        rows.retain(|row| numbers[*row as usize] == NO_ROW);
        Ok(rows)
    }

    /// Returns the number of each key, and the rows whose keys are new.
    pub(crate) fn insert(&mut self, keys: &Keys) -> (Vec<u32>, Vec<u32>) {
        let (mut numbers, mut new) = (keys.tags(), Vec::new());
        self.reserve(numbers.len());
        self.prefetch(&numbers);
        for (row, tag) in numbers.iter_mut().enumerate() {
            let next = self.len() as u32;
            *tag = match self.bucket(keys, row, *tag) {
                None => *self.null.get_or_insert(next),
                Some(at) if self.buckets[at].1 == NO_ROW => {
                    self.buckets[at] = (*tag, next);
                    next
                }
                Some(at) => self.buckets[at].1,
            };
            if *tag == next {
                new.push(row as u32);
                match keys {
                    Keys::Ints(column) => self.ints.push(column.int(row)),
                    Keys::Encoded(keys) => self.encoded.push(keys.get(row)),
                }
            }
        }
        (numbers, new)
    }
}
