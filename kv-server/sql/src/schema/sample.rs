//! The stored sample of a table's rows, and its sorted columns.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use flotilla_sql_types::inverted::Term;
use flotilla_sql_types::row::Row;
use flotilla_sql_types::{Error, Result, Type, Value, budget, compare};

pub(crate) const SAMPLE_ROWS_MAX: usize = 16_000;
/// If a sample has a value less often, that number says little about its frequency.
const COMMON_ROWS_MIN: usize = 4;
/// A value with this share of the rows can dominate a join.
const HEAVY_SHARE: f64 = 0.02;
/// The most rows whose terms are counted, and the most bytes of the counts.
const COUNTED_ROWS_MAX: usize = 2000;
const COUNTED_BYTES_MAX: usize = 1 << 20;

/// 0 and the position of a column, or the oid of an index and the position of its expression.
type Subject = (u32, usize);

/// Rows in random order, with long values cut.
pub(crate) struct Sample {
    bytes: Bytes,
    rows: Vec<Range<u32>>,
    sorted: Mutex<BTreeMap<Subject, Arc<Distribution>>>,
    counted: Mutex<Vec<(Subject, Arc<TermCounts>)>>,
}

/// How many of the first rows of a sample have each term of a GIN index.
#[derive(Default)]
pub(crate) struct TermCounts {
    pub(crate) rows: usize,
    pub(crate) terms: BTreeMap<Term, u32>,
    bytes: usize,
}

impl Sample {
    /// Appends a row to the stored form of a sample.
    pub(crate) fn encode_row(row: &[u8], out: &mut Vec<u8>) {
        out.extend((row.len() as u32).to_be_bytes());
        out.extend(row);
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self> {
        let (mut rows, mut end) = (Vec::new(), 0);
        while let Some(length) = bytes[end..].first_chunk() {
            let start = end + length.len();
            end = start + u32::from_be_bytes(*length) as usize;
            if end > bytes.len() || rows.len() == SAMPLE_ROWS_MAX {
                return Err(
                    Error::corrupt("cannot read the sample of a table").hint("Run ANALYZE.")
                );
            }
            rows.push(start as u32..end as u32);
        }
        Ok(Self {
            bytes,
            rows,
            sorted: Mutex::default(),
            counted: Mutex::default(),
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(crate) fn row(&self, at: usize) -> Result<Row<'_>> {
        let range = &self.rows[at];
        Row::new(&self.bytes[range.start as usize..range.end as usize])
    }

    pub(crate) fn memory_size(&self) -> usize {
        let sorted: usize = self.sorted().values().map(|it| it.bytes).sum();
        let counted: usize = self.counted().iter().map(|it| it.1.bytes).sum();
        size_of::<Self>() + self.bytes.len() + counted + size_of_val(&self.rows[..]) + sorted
    }

    fn counted(&self) -> MutexGuard<'_, Vec<(Subject, Arc<TermCounts>)>> {
        self.counted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts the terms of a part of an index, at the first call.
    pub(crate) fn term_counts(
        &self,
        subject: Subject,
        terms_of: &mut dyn FnMut(&Row<'_>) -> Result<Vec<Term>>,
    ) -> Result<Arc<TermCounts>> {
        if let Some(known) = self.counted().iter().find(|it| it.0 == subject) {
            return Ok(known.1.clone());
        }
        let mut counts = TermCounts::default();
        while counts.rows < self.len().min(COUNTED_ROWS_MAX) && counts.bytes < COUNTED_BYTES_MAX {
            for term in terms_of(&self.row(counts.rows)?)? {
                let bytes = 2 * size_of::<Term>() + term.len();
                *counts.terms.entry(term).or_insert_with(|| {
                    counts.bytes += bytes;
                    0
                }) += 1;
            }
            counts.rows += 1;
        }
        let (counts, mut all) = (Arc::new(counts), self.counted());
        all.retain(|it| it.0 != subject);
        all.push((subject, counts.clone()));
        Ok(counts)
    }

    fn sorted(&self) -> MutexGuard<'_, BTreeMap<Subject, Arc<Distribution>>> {
        self.sorted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sorts the rows by a value, at the first call. `distinct` is its number of values in the table, if that is known.
    pub(crate) fn distribution(
        &self,
        subject: Subject,
        ty: Type,
        (rows, distinct): (f64, Option<f64>),
        value_of: &mut dyn FnMut(&Row<'_>) -> Result<Value>,
    ) -> Result<Arc<Distribution>> {
        if let Some(known) = self.sorted().get(&subject) {
            return Ok(known.clone());
        }
        let mut values = Vec::with_capacity(self.len());
        for at in 0..self.len() {
            budget::spend(budget::STEP)?;
            values.push((value_of(&self.row(at)?)?, at as u16));
        }
        budget::sort_by(&mut values, &|a, b| compare(ty, &a.0, &b.0))?;
        let distribution = Arc::new(Distribution::new(ty, &values, rows, distinct));
        Ok(self.sorted().entry(subject).or_insert(distribution).clone())
    }
}

/// The number of distinct values in a population, given how often a share of it has each. This is the estimator of Haas and Stokes.
pub(crate) fn estimate_distinct(counts: &[usize], share: f64) -> f64 {
    let size = counts.iter().sum::<usize>() as f64;
    let singles = counts.iter().filter(|count| **count == 1).count() as f64;
    (size * counts.len() as f64 / (size - singles + singles * share)).max(0.0)
}

/// The rows of a sample, sorted by one value with nulls last. A row's position in that order is its *rank*.
pub(crate) struct Distribution {
    ty: Type,
    /// Each value but null, with the rank of its first row.
    values: Vec<(Value, u16)>,
    /// The number of rows that are not null.
    pub(crate) present: usize,
    pub(crate) rows_by_rank: Vec<u16>,
    pub(crate) ranks_by_row: Vec<u16>,
    /// The number of values in the whole table.
    pub(crate) distinct: f64,
    /// The share of the table that has one given value which is not common.
    rare_share: f64,
    /// The positions in `values` of those with [`HEAVY_SHARE`].
    heavy: Vec<usize>,
    bytes: usize,
}

impl Distribution {
    fn new(ty: Type, sorted: &[(Value, u16)], rows: f64, distinct: Option<f64>) -> Self {
        let (mut values, mut counts, mut present) = (Vec::new(), Vec::new(), 0);
        let (mut common, mut rare_rows, mut bytes) = (0.0, 0.0, 4 * sorted.len());
        let not_null = &sorted[..sorted.partition_point(|it| !it.0.is_null())];
        for run in not_null.chunk_by(|a, b| compare(ty, &a.0, &b.0).is_eq()) {
            values.push((run[0].0.clone(), present as u16));
            counts.push(run.len());
            present += run.len();
            bytes += run[0].0.memory_size() + size_of::<Value>();
            match run.len() {
                COMMON_ROWS_MIN.. => common += 1.0,
                count => rare_rows += count as f64,
            }
        }
        let mut ranks_by_row = vec![0; sorted.len()];
        for (rank, (_, row)) in sorted.iter().enumerate() {
            ranks_by_row[usize::from(*row)] = rank as u16;
        }
        let size = sorted.len() as f64;
        let distinct = distinct.unwrap_or_else(|| estimate_distinct(&counts, size / rows));
        let distinct = distinct.max(values.len().max(1) as f64);
        Self {
            ty,
            values,
            heavy: (0..counts.len())
                .filter(|at| {
                    counts[*at] >= COMMON_ROWS_MIN && counts[*at] as f64 >= HEAVY_SHARE * size
                })
                .collect(),
            present,
            rows_by_rank: sorted.iter().map(|it| it.1).collect(),
            ranks_by_row,
            distinct,
            rare_share: f64::max(rare_rows, 0.5) / size / (distinct - common).max(1.0),
            bytes,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.rows_by_rank.len()
    }

    /// The ranks of the rows that have a value. An empty range is at the place where they would be.
    pub(crate) fn ranks_of(&self, value: &Value) -> Range<usize> {
        let rank = |at: usize| self.values.get(at).map_or(self.present, |it| it.1.into());
        match self
            .values
            .binary_search_by(|it| compare(self.ty, &it.0, value))
        {
            Ok(at) => rank(at)..rank(at + 1),
            Err(at) => rank(at)..rank(at),
        }
    }

    /// The share of all pairs of a row here and one of `other` that have the same value, if that is very common here.
    pub(crate) fn common_pairs(&self, other: &Self) -> f64 {
        let share = |at: &usize| {
            let value = &self.values[*at].0;
            self.share_of_value(self.ranks_of(value).len())
                * other.share_of_value(other.ranks_of(value).len())
        };
        if self.ty == other.ty {
            self.heavy.iter().map(share).sum()
        } else {
            0.0
        }
    }

    /// An upper estimate of the share of all pairs of a row here and one of `other` in which this value is not the greater one.
    pub(crate) fn ordered_pairs(&self, other: &Self) -> Option<f64> {
        let (mut pairs, mut start) = (1, 0);
        // The least values have the most partners, so the steps start small.
        while start < self.present && self.ty == other.ty {
            let end = self.present.min(start + 1 + start / 2);
            let at = self.values.partition_point(|it| usize::from(it.1) <= start) - 1;
            pairs += (end - start) * (other.present - other.ranks_of(&self.values[at].0).start);
            start = end;
        }
        (start > 0).then(|| pairs as f64 / (self.len() * other.len()) as f64)
    }

    /// The share of the table that has a value which the sample has `count` times.
    pub(crate) fn share_of_value(&self, count: usize) -> f64 {
        match count {
            COMMON_ROWS_MIN.. => count as f64 / self.len() as f64,
            _ => self.rare_share,
        }
    }
}
