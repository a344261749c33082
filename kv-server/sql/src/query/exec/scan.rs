//! Reads the rows of a table, directly or through an index.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_sql_store::{Direction, KEY_BYTES_MAX, Span};
use flotilla_sql_types::{Error, Result, Value, budget, code, key, row};

use super::{BATCH_ROWS, Batch, ENTRY_BYTES, Fill, Operator, Row, batch, passes, pushdown};
use crate::query::plan::{self, Probe};
use crate::schema::keys::PREFIX_BYTES;
use crate::schema::{Part, keys};
use crate::txn::{Charge, Context, Reservation};

/// The most keys of one page.
const PAGE_KEYS_MAX: usize = 8192;
/// A smaller page is not worth a filter at the leader.
const PUSHDOWN_KEYS_MIN: usize = 64;
/// The first page of a scan that filters its rows has at least this many keys.
const FILTERED_PAGE_KEYS_MIN: usize = 16;

pub(super) struct Scan {
    plan: Arc<plan::Scan>,
    seed: Row,
    /// What is left to read, once the scan has started.
    work: Option<Work>,
    /// Keys and rows that have been read, but not decoded.
    pairs: std::vec::IntoIter<(Bytes, Bytes)>,
    /// The keys of the rows that the index has named, and that have not been read.
    row_keys: Vec<Bytes>,
    /// Counts `pairs`.
    memory: Option<Charge>,
    page_keys: usize,
    /// Rows whose columns the next ones overwrite.
    spare: Vec<Row>,
}

/// The pairs that were read from a bucket, and the rest of its span.
type Bucket = (VecDeque<(Bytes, Bytes)>, Option<Span>);

struct Work {
    /// The encoded values of the first parts, in the order of the scan.
    prefixes: VecDeque<Vec<u8>>,
    /// What a prefix is extended by to form the start and the end of its span, each with whether
    /// the bound lies after all keys that begin so.
    bounds: [(Vec<u8>, bool); 2],
    /// The rest of the current prefix.
    span: Option<Span>,
    /// For a scan over all buckets of an index, in the place of the prefixes.
    buckets: Vec<Bucket>,
    _memory: Option<Reservation>,
}

impl Scan {
    pub(super) fn new(plan: &Arc<plan::Scan>, seed: Row) -> Self {
        let pairs = Vec::new().into_iter();
        Self {
            plan: plan.clone(),
            seed,
            work: None,
            pairs,
            row_keys: Vec::new(),
            memory: None,
            page_keys: 0,
            spare: Vec::new(),
        }
    }

    /// Reads a page, which may be empty. Returns false at the end.
    async fn read(&mut self, cx: &mut Context, want: usize) -> Result<bool> {
        self.memory = None;
        let plan = &*self.plan;
        if !self.row_keys.is_empty() {
            cx.checkpoint().await?;
            let pairs = read_rows(plan, &mut self.row_keys, cx).await?;
            return self.set_page(pairs, cx);
        }
        let work = match &mut self.work {
            Some(work) => work,
            none => none.insert(Work::new(plan, &self.seed, cx).await?),
        };
        if work.span.is_none() && work.prefixes.is_empty() && work.buckets.is_empty() {
            return Ok(false);
        }
        cx.checkpoint().await?;
        let least = if plan.filter.is_some() {
            FILTERED_PAGE_KEYS_MIN
        } else {
            1
        };
        let most = if plan.access.index.is_some() {
            BATCH_ROWS
        } else {
            PAGE_KEYS_MAX
        };
        self.page_keys = want.max(least).max(self.page_keys * 2).min(most);
        let mut pairs = if plan.access.is_unique {
            let count = self.page_keys.min(BATCH_ROWS).min(work.prefixes.len());
            let mut keys: Vec<Bytes> = work.prefixes.drain(..count).map(Bytes::from).collect();
            let values = cx.get_at_least(&keys, 1).await?;
            for unread in keys.drain(values.len()..).rev() {
                work.prefixes.push_front(unread.into());
            }
            let found = keys.into_iter().zip(values);
            found
                .filter_map(|(key, value)| Some((key, value?)))
                .collect()
        } else {
            let filter = match plan.access.index {
                None if self.page_keys >= PUSHDOWN_KEYS_MIN => cx
                    .cancel
                    .attempt(|| pushdown::encode(plan, &self.seed, cx))
                    .unwrap_or_default(),
                _ => Bytes::new(),
            };
            let direction = plan.access.direction;
            match work.next_span() {
                Some(span) => {
                    let page = cx
                        .scan_filtered(span, direction, self.page_keys, filter)
                        .await?;
                    work.span = page.rest;
                    page.pairs
                }
                None => Box::pin(work.merge_buckets(cx, direction, self.page_keys, filter)).await?,
            }
        };
        if plan.access.index.is_some() {
            let keys = pairs
                .iter()
                .map(|(key, value)| plan.table.row_key_of_entry(key, value));
            self.row_keys = keys.collect::<Result<_>>()?;
            pairs = read_rows(plan, &mut self.row_keys, cx).await?;
        }
        self.set_page(pairs, cx)
    }

    fn set_page(&mut self, pairs: Vec<(Bytes, Bytes)>, cx: &Context) -> Result<bool> {
        self.memory = cx.hold(
            pairs
                .iter()
                .map(|(key, value)| key.len() + value.len())
                .sum(),
        )?;
        self.pairs = pairs.into_iter();
        Ok(true)
    }
}

impl Operator for Scan {
    fn recycle(&mut self, mut rows: Vec<Row>) {
        self.spare.append(&mut rows);
    }

    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Batch<'a> {
        Box::pin(async move {
            let mut rows = Vec::with_capacity(self.spare.len());

            let fill = Fill::new(want, cx);
            while fill.has_room(&rows, cx) {
                let Some((key, bytes)) = self.pairs.next() else {
                    if rows.is_empty() && self.read(cx, want).await? {
                        continue;
                    }
                    break;
                };
                let mut row = self.spare.pop().unwrap_or_else(|| self.seed.clone());
                decode(&self.plan, &key, &bytes, &mut row, &mut |value| {
                    cx.ledger.count(value)
                })?;
                if passes(self.plan.filter.as_ref(), &row, cx).await? {
                    rows.push(row);
                } else {
                    self.spare.push(row);
                }
            }
            Ok(batch(rows))
        })
    }
}

impl Work {
    async fn new(plan: &plan::Scan, seed: &[Value], cx: &mut Context) -> Result<Self> {
        let access = &plan.access;
        let storage = plan
            .index()
            .map_or(plan.table.storage, |index| index.storage);
        let parts = plan.index().map_or(&[][..], |index| &index.parts);
        let mut prefixes = vec![storage.to_be_bytes().to_vec()];
        let mut memory = None;
        for (at, (probe, part)) in access.equal.iter().zip(parts).enumerate() {
            let value = match probe {
                Probe::Null => Value::Null,
                Probe::Value(expr) | Probe::AnyOf(expr) => expr.eval(seed, cx).await?,
            };
            if let Probe::AnyOf(_) = probe {
                if value.shallow_size() > budget::FREE_BYTES {
                    cx.cancel.leave_shared_thread().await?;
                }
                let memory = memory.get_or_insert_with(|| cx.reservation());
                prefixes = extend_by_each(&prefixes, part, &value, memory)?;
            } else if value.is_null() && matches!(probe, Probe::Value(_)) {
                prefixes.clear();
            } else {
                let suffix = encoded(part, &value);
                prefixes.retain(|prefix| prefix.len() + suffix.len() <= KEY_BYTES_MAX);
                if let Some(memory) = &mut memory {
                    memory.grow(prefixes.len() * suffix.len())?;
                }
                prefixes
                    .iter_mut()
                    .for_each(|prefix| prefix.extend(&suffix));
            }
            if let Some(index) = plan.index().filter(|_| at == 0) {
                prefixes
                    .iter_mut()
                    .for_each(|prefix| index.insert_bucket(prefix));
            }
        }
        if access.direction == Direction::Backward {
            prefixes.reverse();
        }
        let mut bounds = [(Vec::new(), false), (Vec::new(), true)];
        if let (Some(range), Some(part)) = (&access.range, parts.get(access.equal.len())) {
            if part.order.is_nullable {
                let is_first = part.order.nulls_first;
                bounds[usize::from(!is_first)] = (encoded(part, &Value::Null), is_first);
            }
            for (bound, is_upper) in range.iter().zip([false, true]) {
                let Some((expr, is_inclusive)) = bound else {
                    continue;
                };
                let value = expr.eval(seed, cx).await?;
                let is_end = is_upper != part.order.is_descending;
                if value.is_null() {
                    prefixes.clear();
                } else {
                    bounds[usize::from(is_end)] = (encoded(part, &value), is_end == *is_inclusive);
                }
            }
        }
        let mut work = Self {
            prefixes: prefixes.into(),
            bounds,
            span: None,
            buckets: Vec::new(),
            _memory: memory,
        };
        if let Some(count) = plan.index().and_then(|index| index.buckets())
            && access.equal.is_empty()
            && let Some(storage) = work.prefixes.pop_front()
        {
            work.prefixes = (0..count)
                .map(|bucket| [&storage[..], &[bucket]].concat())
                .collect();
            while let Some(span) = work.next_span() {
                work.buckets.push((VecDeque::new(), Some(span)));
            }
        }
        Ok(work)
    }

    /// Reads a page of each bucket that has run out of keys. Returns the keys that come before all unread ones, in the order of the scan.
    async fn merge_buckets(
        &mut self,
        cx: &mut Context,
        direction: Direction,
        keys_max: usize,
        filter: Bytes,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        let keys_max = keys_max.div_ceil(self.buckets.len());
        for (pairs, rest) in &mut self.buckets {
            while pairs.is_empty()
                && let Some(span) = rest.take()
            {
                cx.checkpoint().await?;
                let page = cx
                    .scan_filtered(span, direction, keys_max, filter.clone())
                    .await?;
                (*pairs, *rest) = (page.pairs.into(), page.rest);
            }
        }
        let mut merged = Vec::new();
        loop {
            self.buckets
                .retain(|(pairs, rest)| !pairs.is_empty() || rest.is_some());
            if self.buckets.iter().any(|(pairs, _)| pairs.is_empty()) {
                return Ok(merged);
            }
            let next = self
                .buckets
                .iter_mut()
                .map(|(pairs, _)| pairs)
                .min_by(|a, b| {
                    let order = a[0].0[PREFIX_BYTES + 1..].cmp(&b[0].0[PREFIX_BYTES + 1..]);
                    if direction == Direction::Backward {
                        order.reverse()
                    } else {
                        order
                    }
                });
            let Some(pair) = next.and_then(VecDeque::pop_front) else {
                return Ok(merged);
            };
            merged.push(pair);
        }
    }

    fn next_span(&mut self) -> Option<Span> {
        if let Some(span) = self.span.take() {
            return Some(span);
        }
        let prefix = self.prefixes.pop_front()?;
        let bound = |(suffix, is_after): &(Vec<u8>, bool), is_end| {
            let mut key = [&prefix[..], suffix].concat();
            // A shortened bound widens the span, and the filter tests the exact one.
            let is_after = if key.len() > KEY_BYTES_MAX {
                is_end
            } else {
                *is_after
            };
            key.truncate(KEY_BYTES_MAX);
            if is_after {
                keys::after(key)
            } else {
                key.into()
            }
        };
        Some(Span {
            start: bound(&self.bounds[0], false),
            end: bound(&self.bounds[1], true),
        })
    }
}

fn encoded(part: &Part, value: &Value) -> Vec<u8> {
    let mut bytes = Vec::new();
    key::write(part.ty, value, part.order, &mut bytes);
    bytes
}

/// Each prefix followed by each element of an array, sorted and without duplicates.
fn extend_by_each(
    prefixes: &[Vec<u8>],
    part: &Part,
    array: &Value,
    memory: &mut Reservation,
) -> Result<Vec<Vec<u8>>> {
    let mut extended = Vec::new();
    for value in array
        .as_array()
        .unwrap_or_default()
        .iter()
        .filter(|v| !v.is_null())
    {
        for prefix in prefixes {
            value.spend()?;
            let mut key = prefix.clone();
            key::write(part.ty, value, part.order, &mut key);
            if key.len() <= KEY_BYTES_MAX {
                memory.grow(key.len() + ENTRY_BYTES)?;
                extended.push(key);
            }
        }
    }
    budget::sort_by(&mut extended, &Vec::cmp)?;
    extended.dedup();
    Ok(extended)
}

/// Takes the first of the keys that an index has named, and reads their rows.
async fn read_rows(
    plan: &plan::Scan,
    keys: &mut Vec<Bytes>,
    cx: &mut Context,
) -> Result<Vec<(Bytes, Bytes)>> {
    let values = cx.get_at_least(keys, 1).await?;
    let pairs = keys
        .drain(..values.len())
        .zip(values)
        .map(|(key, value)| Some((key, value?)));
    pairs.collect::<Option<_>>().ok_or_else(|| {
        let name = plan.index().map_or("", |index| &index.name);
        let message = format!("index \"{name}\" has an entry for a row that does not exist");
        Error::new(code::INDEX_CORRUPTED, message).hint("Drop the index, and create it again.")
    })
}

/// Fills the slots of a table from a stored row, and passes each value to `count`.
pub(super) fn decode(
    plan: &plan::Scan,
    key: &[u8],
    bytes: &[u8],
    row: &mut [Value],
    count: &mut impl FnMut(&Value) -> Result<()>,
) -> Result<()> {
    if !plan.columns.is_empty() {
        let stored = row::Row::new(bytes)?;
        for &position in &plan.columns {
            row[plan.base + position] = plan.table.read_column(&stored, position)?;
            count(&row[plan.base + position])?;
        }
    }
    if plan.needs_key {
        row[plan.base + plan.table.columns.len()] = Value::bytes(key);
    }
    Ok(())
}

/// The key that a scan of one row reads; `None` if no row can have it.
pub(super) async fn point_key(
    plan: &plan::Scan,
    seed: &[Value],
    cx: &mut Context,
) -> Result<Option<Bytes>> {
    let mut key = Vec::with_capacity(32);
    key.extend(plan.table.storage.to_be_bytes());
    for (at, probe) in plan.access.equal.iter().enumerate() {
        let value = match probe {
            Probe::Value(expr) => expr.eval(seed, cx).await?,
            _ => Value::Null,
        };
        if value.is_null() {
            return Ok(None);
        }
        plan.index()
            .inspect(|index| index.write_part(at, &value, &mut key));
    }
    Ok((key.len() <= KEY_BYTES_MAX).then(|| key.into()))
}

/// Runs a query for one row outside any transaction. `None` if the store cannot do that now. No expression may wait.
pub(super) fn read_now(
    project: &plan::Project,
    plan: &plan::Scan,
    cx: &Context,
) -> Option<Result<Option<Row>>> {
    let (index, mut key) = (plan.index()?, Vec::with_capacity(32));
    key.extend(index.storage.to_be_bytes());
    for (at, probe) in plan.access.equal.iter().enumerate() {
        let Probe::Value(expr) = probe else {
            return None;
        };
        index.write_part(
            at,
            &expr
                .eval_now(&[], cx)
                .ok()
                .filter(|value| !value.is_null())?,
            &mut key,
        );
    }
    let key = Bytes::from(key);
    let Some(bytes) = cx.get_now(&key)? else {
        return Some(Ok(None));
    };
    let compute = || {
        let _frame = budget::frame();
        let mut row = vec![Value::Null; project.width];
        decode(plan, &key, &bytes, &mut row, &mut |value| {
            budget::allocate(value.owned_size())
        })?;
        if let Some(filter) = &plan.filter
            && filter.eval_now(&row, cx)?.as_bool() != Some(true)
        {
            return Ok(None);
        }
        project
            .outputs
            .iter()
            .map(|output| output.eval_now(&row, cx))
            .collect::<Result<_>>()
            .map(Some)
    };
    Some(compute())
}

/// Runs a scan of one row without an operator.
pub(super) async fn read_point(
    plan: &plan::Scan,
    mut row: Row,
    cx: &mut Context,
) -> Result<Option<Row>> {
    let Some(key) = point_key(plan, &row, cx).await? else {
        return Ok(None);
    };
    let Some(bytes) = cx.get(std::slice::from_ref(&key)).await?.pop().flatten() else {
        return Ok(None);
    };
    decode(plan, &key, &bytes, &mut row, &mut |value| {
        cx.ledger.count(value)
    })?;
    Ok(passes(plan.filter.as_ref(), &row, cx).await?.then_some(row))
}
