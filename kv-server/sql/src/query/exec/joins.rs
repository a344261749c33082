//! Nested loops and hash joins. Both keep the order of their outer rows, also a hash join that has outgrown memory and merges
//! sorted sides instead.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use flotilla_sql_types::Result;

use super::scan::{decode, point_key};
use super::sorter::{Sorter, numbered, restored};
use super::{
    BATCH_ROWS, Batch, ENTRY_BYTES, Fill, Input, Operator, Row, batch, encode, passes, size_of_row,
    start, take,
};
use crate::query::plan::{self, Node};
use crate::txn::{Context, Reservation};

pub(super) struct NestedLoop {
    plan: Arc<plan::NestedLoop>,
    outer: Input,
    /// The run for the current outer row, and that row if it is to be returned without a match.
    inner: Option<(Box<dyn Operator>, Option<Row>)>,
    /// The results of a batch of lookups.
    joined: VecDeque<Row>,
}

impl NestedLoop {
    pub(super) fn new(plan: &Arc<plan::NestedLoop>, seed: Row) -> Self {
        let outer = Input::new(&plan.outer, seed);
        Self {
            plan: plan.clone(),
            outer,
            inner: None,
            joined: VecDeque::new(),
        }
    }

    /// Joins waiting outer rows by the inner table's primary key, with one read.
    async fn look_up(&mut self, scan: &plan::Scan, cx: &mut Context) -> Result<()> {
        let mut keys = Vec::with_capacity(self.outer.rows.len());
        for row in &self.outer.rows {
            keys.push(point_key(scan, row, cx).await?);
        }
        let present: Vec<_> = keys.iter().flatten().cloned().collect();
        let mut values = cx.get_at_least(&present, 1).await?.into_iter();
        for key in keys {
            // The other rows wait for the next read.
            if key.is_some() && values.as_slice().is_empty() {
                break;
            }
            let outer = self.outer.rows.pop_front().expect("each row has a key");
            if let Some((key, bytes)) = key.and_then(|key| Some((key, values.next()??))) {
                let mut row = outer.clone();
                decode(scan, &key, &bytes, &mut row, &mut |value| {
                    cx.ledger.count(value)
                })?;
                if passes(scan.filter.as_ref(), &row, cx).await? {
                    self.joined.push_back(row);
                    continue;
                }
            }
            if self.plan.keeps_outer {
                self.joined.push_back(outer);
            }
        }
        Ok(())
    }
}

impl Operator for NestedLoop {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Batch<'a> {
        Box::pin(async move {
            if let Node::Scan(scan) = &self.plan.inner
                && scan.access.is_point()
            {
                let scan = scan.clone();
                while self.joined.is_empty() && self.outer.fill(cx, want).await? {
                    self.look_up(&scan, cx).await?;
                }
                return Ok(take(&mut self.joined, want));
            }
            let mut rows = Vec::new();
            let fill = Fill::new(want, cx);
            while fill.has_room(&rows, cx) {
                let Some((inner, unmatched)) = &mut self.inner else {
                    let Some(row) = self.outer.row(cx, want).await? else {
                        break;
                    };
                    let unmatched = self.plan.keeps_outer.then(|| row.clone());
                    self.inner = Some((start(&self.plan.inner, row), unmatched));
                    continue;
                };
                if let Some(matches) = inner.next(cx, want - rows.len()).await? {
                    *unmatched = None;
                    rows.extend(matches);
                } else {
                    rows.extend(unmatched.take());
                    self.inner = None;
                }
            }
            Ok(batch(rows))
        })
    }
}

pub(super) struct HashJoin {
    plan: Arc<plan::HashJoin>,
    seed: Row,
    outer: Input,
    table: Option<Table>,
    /// The current outer row, the next inner row to try, and whether the outer one had a match.
    current: Option<(Row, Option<usize>, bool)>,
    /// How many inner rows have been checked for a missing match, after the last outer row.
    swept: usize,
    /// The whole result, if the inner rows did not fit in memory.
    merged: Option<Sorter>,
}

struct Table {
    entries: Vec<Entry>,
    /// The first and the last entry with each key.
    chains: HashMap<Vec<u8>, (usize, usize)>,
    _memory: Reservation,
}

struct Entry {
    /// The inner slots.
    values: Row,
    next: Option<usize>,
    is_matched: bool,
}

impl HashJoin {
    pub(super) fn new(plan: &Arc<plan::HashJoin>, seed: Row) -> Self {
        let outer = Input::new(&plan.outer, seed.clone());
        Self {
            plan: plan.clone(),
            seed,
            outer,
            table: None,
            current: None,
            swept: 0,
            merged: None,
        }
    }
}

/// The hash table of the inner rows, or else those rows by their keys.
async fn build(
    plan: &plan::HashJoin,
    seed: Row,
    cx: &mut Context,
) -> Result<Result<Table, Sorter>> {
    let mut inner = Input::new(&plan.inner, seed.clone());
    let mut memory = cx.reservation();
    let (mut entries, mut chains) = (Vec::<Entry>::new(), HashMap::new());
    let mut key = Vec::new();
    while let Some(mut row) = inner.row(cx, BATCH_ROWS).await? {
        if !plan.inner_keys.is_empty() && memory.should_spill(cx) {
            drop(chains);
            inner.rows.push_front(row);
            let (mut sorted, mut entries) = (Sorter::new(cx), entries.into_iter());
            // The sorter counts each entry again.
            memory.clear();
            loop {
                let known = entries
                    .next()
                    .map(|entry| with_inner(plan, &seed, &entry.values));
                let Some(mut row) = (match known {
                    None => inner.row(cx, BATCH_ROWS).await?,
                    known => known,
                }) else {
                    return Ok(Err(sorted));
                };
                encode(&plan.inner_keys, &row, cx, &mut key).await?;
                sorted.push(
                    key.clone(),
                    row.drain(plan.inner_slots.clone()).collect(),
                    cx,
                )?;
            }
        }
        let has_null = encode(&plan.inner_keys, &row, cx, &mut key).await?;
        let values: Row = row.drain(plan.inner_slots.clone()).collect();
        memory.grow(size_of_row(&values) + key.len() + ENTRY_BYTES)?;
        let position = entries.len();
        entries.push(Entry {
            values,
            next: None,
            is_matched: false,
        });
        if let Some((_, last)) = chains.get_mut(&key) {
            entries[std::mem::replace::<usize>(last, position)].next = Some(position);
        } else if !has_null {
            chains.insert(key.clone(), (position, position));
        }
    }
    Ok(Ok(Table {
        entries,
        chains,
        _memory: memory,
    }))
}

fn with_inner(plan: &plan::HashJoin, outer: &Row, inner: &Row) -> Row {
    let mut row = outer.clone();
    row[plan.inner_slots.clone()].clone_from_slice(inner);
    row
}

impl HashJoin {
    /// Joins by sorting the outer rows too. The inner rows of one key must fit in memory.
    async fn merge(&mut self, mut inner: Sorter, cx: &mut Context) -> Result<Sorter> {
        let (plan, mut outer, mut joined) = (&*self.plan, Sorter::new(cx), Sorter::new(cx));
        let (mut key, mut count) = (Vec::new(), 0);
        while let Some(row) = self.outer.row(cx, BATCH_ROWS).await? {
            // A key with a null matches nothing, and no inner key is empty.
            if encode(&plan.outer_keys, &row, cx, &mut key).await? {
                key.clear();
            }
            outer.push(key.clone(), numbered(row, &mut count), cx)?;
        }
        while let Some(key) = [outer.peek(cx)?, inner.peek(cx)?]
            .into_iter()
            .flatten()
            .min()
            .map(<[u8]>::to_vec)
        {
            let (mut matches, mut memory, is_needed) =
                (Vec::new(), cx.reservation(), outer.peek(cx)? == Some(&key));
            while let Some(values) = inner.pop_equal(&key, cx)? {
                cx.checkpoint().await?;
                if is_needed {
                    memory.grow_by_row(&values)?;
                    matches.push((values, false));
                } else if plan.keeps_inner {
                    joined.push(vec![u8::MAX], with_inner(plan, &self.seed, &values), cx)?;
                }
            }
            while let Some((position, row)) = outer.pop_equal(&key, cx)?.map(restored) {
                let mut has_match = false;
                for (values, is_matched) in &mut matches {
                    cx.checkpoint().await?;
                    let row = with_inner(plan, &row, values);
                    if passes(plan.condition.as_ref(), &row, cx).await? {
                        (has_match, *is_matched) = (true, true);
                        joined.push(position.clone(), row, cx)?;
                    }
                }
                if plan.keeps_outer && !has_match {
                    joined.push(position, row, cx)?;
                }
            }
            for (values, _) in matches
                .iter()
                .filter(|(_, is_matched)| plan.keeps_inner && !is_matched)
            {
                joined.push(vec![u8::MAX], with_inner(plan, &self.seed, values), cx)?;
            }
        }
        Ok(joined)
    }
}

impl Operator for HashJoin {
    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Batch<'a> {
        Box::pin(async move {
            if self.table.is_none() && self.merged.is_none() {
                if !self.plan.keeps_inner && !self.outer.fill(cx, want).await? {
                    return Ok(None);
                }
                match Box::pin(build(&self.plan, self.seed.clone(), cx)).await? {
                    Ok(table) => self.table = Some(table),
                    Err(inner) => self.merged = Some(Box::pin(self.merge(inner, cx)).await?),
                }
            }
            let (plan, Some(table)) = (&*self.plan, &mut self.table) else {
                return self
                    .merged
                    .as_mut()
                    .map_or(Ok(None), |rows| rows.take(want, cx));
            };
            let (mut rows, mut key) = (Vec::new(), Vec::new());
            let mut tried = 0;
            let fill = Fill::new(want, cx);
            while fill.has_room(&rows, cx) {
                match &mut self.current {
                    None => {
                        let Some(row) = self.outer.row(cx, want).await? else {
                            break;
                        };
                        encode(&plan.outer_keys, &row, cx, &mut key).await?;
                        let first = table.chains.get(&key).map(|chain| chain.0);
                        self.current = Some((row, first, false));
                    }
                    Some((row, None, is_matched)) => {
                        if plan.keeps_outer && !*is_matched {
                            row[plan.inner_slots.clone()].fill(Default::default());
                            rows.push(std::mem::take(row));
                        }
                        self.current = None;
                    }
                    Some((row, next @ Some(_), is_matched)) => {
                        if tried % BATCH_ROWS == 0 {
                            cx.checkpoint().await?;
                        }
                        tried += 1;
                        let entry = &mut table.entries[next.unwrap_or_default()];
                        *next = entry.next;
                        row[plan.inner_slots.clone()].clone_from_slice(&entry.values);
                        if passes(plan.condition.as_ref(), row, cx).await? {
                            (*is_matched, entry.is_matched) = (true, true);
                            rows.push(row.clone());
                        }
                    }
                }
            }
            while plan.keeps_inner
                && fill.has_room(&rows, cx)
                && let Some(entry) = table.entries.get(self.swept)
            {
                self.swept += 1;
                if !entry.is_matched {
                    rows.push(with_inner(plan, &self.seed, &entry.values));
                }
            }
            Ok(batch(rows))
        })
    }
}
