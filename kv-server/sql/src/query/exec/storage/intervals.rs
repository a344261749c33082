//! The keys and intervals that an access to an index stands for.

use flotilla_sql_store::{Direction, KEY_BYTES_MAX};
use flotilla_sql_types::{Result, Value, budget, key, tid};

use crate::query::exec::columns::{Batch, KeyColumn, Strings, sorted};
use crate::query::plan::{Access, Probe};
use crate::schema::{Index, Table, keys};
use crate::txn::{Context, Reservation};

/// What to read, in the order of the result.
#[derive(Default)]
pub(crate) struct Intervals {
    pub(crate) starts: Strings,
    /// Empty if the starts are single keys.
    pub(crate) ends: Strings,
    /// The outer row for which each is read.
    pub(crate) owners: Vec<u32>,
    pub(crate) is_backward: bool,
    memory: Option<Reservation>,
}

/// The number of buckets that an access must merge.
fn buckets(table: &Table, access: &Access) -> Option<u8> {
    access
        .index_of(table)?
        .buckets()
        .filter(|_| access.equal.is_empty())
}

impl Intervals {
    pub(crate) fn len(&self) -> usize {
        self.owners.len()
    }

    pub(crate) fn are_keys(&self) -> bool {
        self.ends.len() == 0
    }

    pub(crate) fn end(&self, at: usize) -> &[u8] {
        if self.are_keys() {
            self.starts.get(at)
        } else {
            self.ends.get(at)
        }
    }

    /// The intervals of the first outer rows, and the number of those rows.
    /// `values` has the columns of the first parts and then those of the bounds. A row with a null in a later column gets no interval.
    pub(crate) fn new(
        table: &Table,
        access: &Access,
        values: &Batch,
        cx: &Context,
    ) -> Result<(Self, usize)> {
        if let [Probe::Addresses(_)] = access.equal[..] {
            return Self::of_addresses(table, values, cx);
        }
        let index = access.index_of(table);
        let parts = index.map_or(&[][..], |index| &index.parts);
        let mut columns = values.columns.iter().map(|column| column.1.clone());
        let mut column = |at: usize, is_given: bool| KeyColumn {
            column: is_given
                .then(|| columns.next())
                .flatten()
                .unwrap_or_default(),
            ty: parts[at].ty,
            order: parts[at].order,
        };
        let mut builder = Builder {
            access,
            bucketed: index.filter(|index| index.buckets().is_some()),
            equal: access
                .equal
                .iter()
                .enumerate()
                .map(|(at, probe)| column(at, !matches!(probe, Probe::Null)))
                .collect(),
            range: access
                .range
                .iter()
                .flatten()
                .map(|bound| column(access.equal.len(), bound.is_some()))
                .collect(),
            bounds: Default::default(),
            intervals: Self {
                is_backward: access.direction == Direction::Backward,
                ..Self::default()
            },
            row: 0,
            cx,
        };
        let (storage, mut key) = (
            index.map_or(table.storage, |index| index.storage),
            Vec::with_capacity(64),
        );
        let buckets = buckets(table, access);
        while builder.row < values.len && builder.intervals.starts.size() < cx.batch_bytes() {
            let has_null = columns.clone().any(|it| it.is_null(builder.row));
            for bucket in (0..buckets.unwrap_or(1)).filter(|_| !has_null) {
                key.clear();
                key.extend(storage.to_be_bytes());
                key.extend(buckets.map(|_| bucket));
                builder.extend(0, &mut key)?;
            }
            builder.row += 1;
        }
        Ok((builder.intervals, builder.row))
    }

    /// Like [`Self::new`], for an array of `ctid`s in each outer row. It leaves out those of other tables.
    fn of_addresses(table: &Table, values: &Batch, cx: &Context) -> Result<(Self, usize)> {
        let (mut all, mut row, prefix) = (Self::default(), 0, table.storage.to_be_bytes());
        while row < values.len && all.starts.size() < cx.batch_bytes() {
            let array = values.value(0, row);
            let elements = array.as_array().unwrap_or_default();
            budget::reserve(2 * size_of_val(elements))?;
            let keys: Vec<&[u8]> = elements
                .iter()
                .filter_map(tid::key_of)
                .filter(|key| key.starts_with(&prefix))
                .collect();
            let mut order = sorted(keys.len(), &|at| keys[at])?;
            order.dedup_by_key(|at| keys[*at as usize]);
            for at in order {
                all.starts.push(keys[at as usize]);
                all.finish(row, cx)?;
            }
            row += 1;
        }
        Ok((all, row))
    }

    /// Completes the last key or interval.
    fn finish(&mut self, owner: usize, cx: &Context) -> Result<()> {
        self.owners.push(owner as u32);
        if self.starts.size() > budget::FREE_BYTES {
            self.memory
                .get_or_insert_with(|| cx.reservation())
                .grow_to(self.starts.size() + self.ends.size())?;
        }
        Ok(())
    }
}

struct Builder<'a> {
    access: &'a Access,
    bucketed: Option<&'a Index>,
    /// The values of the first parts, and of both bounds. Those that the access lacks are null.
    equal: Vec<KeyColumn>,
    range: Vec<KeyColumn>,
    /// Buffers for a start and an end.
    bounds: [Vec<u8>; 2],
    intervals: Intervals,
    /// The current outer row.
    row: usize,
    cx: &'a Context,
}

impl Builder<'_> {
    /// Adds all intervals that begin with `key`, which has the parts before `at`.
    fn extend(&mut self, at: usize, key: &mut Vec<u8>) -> Result<()> {
        if let (1, Some(index)) = (at, self.bucketed) {
            index.insert_bucket(key);
        }
        let (probe, part) = match self.access.equal.get(at) {
            _ if key.len() > KEY_BYTES_MAX => return Ok(()),
            Some(probe) => (probe, &self.equal[at]),
            None => return self.add(key),
        };
        if part.column.is_null(self.row)
            && !(matches!(probe, Probe::Null) && part.order.is_nullable)
        {
            return Ok(());
        } else if !matches!(probe, Probe::AnyOf(_)) {
            part.write_stored(self.row, key)?;
            return self.extend(at + 1, key);
        }
        let (array, mut elements, length) =
            (part.column.value(self.row), Strings::default(), key.len());
        for element in array
            .as_array()
            .unwrap_or_default()
            .iter()
            .filter(|it| !it.is_null())
        {
            element.spend()?;
            key::write(part.ty, element, part.order, &mut elements.buffer);
            elements.finish();
            budget::reserve(4 * elements.size())?;
        }
        let mut order = sorted(elements.len(), &|at| elements.get(at))?;
        order.dedup_by_key(|at| elements.get(*at as usize));
        if self.intervals.is_backward {
            order.reverse();
        }
        for element in order {
            key.truncate(length);
            key.extend(elements.get(element as usize));
            self.extend(at + 1, key)?;
        }
        Ok(())
    }

    fn add(&mut self, prefix: &[u8]) -> Result<()> {
        if self.access.is_unique {
            self.intervals.starts.push(prefix);
        } else if self.set_bounds(prefix)? {
            self.intervals.starts.push(&self.bounds[0]);
            self.intervals.ends.push(&self.bounds[1]);
        } else {
            return Ok(());
        }
        self.intervals.finish(self.row, self.cx)?;
        budget::spend(prefix.len())
    }

    /// Returns whether the interval can have keys.
    fn set_bounds(&mut self, prefix: &[u8]) -> Result<bool> {
        for (key, is_end) in self.bounds.iter_mut().zip([false, true]) {
            prefix.clone_into(key);
            // Whether the bound lies after all keys that begin so.
            let mut is_after = is_end;
            if let Some(range) = &self.access.range {
                let side = usize::from(is_end != self.range[0].order.is_descending);
                let part = &self.range[side];
                if let Some((_, is_inclusive)) = range[side] {
                    if part.column.is_null(self.row) {
                        return Ok(false);
                    }
                    part.write_stored(self.row, key)?;
                    is_after = is_end == is_inclusive;
                } else if part.order.is_nullable && part.order.nulls_first != is_end {
                    key::write(part.ty, &Value::Null, part.order, key);
                    is_after = !is_end;
                }
            }
            // A shortened bound widens the interval, and the filter tests the exact one.
            if key.len() > KEY_BYTES_MAX {
                key.truncate(KEY_BYTES_MAX);
                is_after = is_end;
            }
            if is_after {
                keys::advance(key);
            }
        }
        Ok(self.bounds[0] < self.bounds[1])
    }
}
