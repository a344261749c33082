//! Reads the rows of a table, directly or through indexes: once, or for each of many outer rows.

use std::sync::Arc;

use flotilla_sql_types::{Error, Result, code};

use super::columns::{BATCH_ROWS, Batch, Columns, KEY_SLOT, RUN_SLOT, Sorter, all_rows, sorted};
use super::input::{Next, Operator, Setup};
use super::project::{Item, conjuncts, filter, project};
use super::runs::Cutoff;
use super::storage::{Buckets, Intervals, Page, Reader, Stored};
use super::{count_keys, count_removed, pushdown, vector};
use crate::query::plan::{self, is_covered};
use crate::txn::Context;

/// The most keys of one page.
const PAGE_KEYS_MAX: usize = 8192;
/// A smaller page is not worth a filter at the leader.
const PUSHDOWN_KEYS_MIN: usize = 64;
/// The first page of a scan that filters its rows has at least this many keys more than are wanted.
const FILTERED_PAGE_KEYS_MIN: usize = 8;

/// A run that filters its rows reads this many keys more than its cutoff says.
const FILTERED_RUN_KEYS: usize = 3;

pub(super) struct Scan {
    plan: Arc<plan::Scan>,
    setup: Setup,
    /// The rows that it looks up. An ordinary scan has one, without columns.
    outer: Batch,
    /// One of these three has what is left of the access.
    reader: Reader,
    buckets: Buckets,
    /// The keys of a union's rows, and the last one that was taken.
    union: Option<Box<(Sorter, Option<Vec<u8>>)>>,
    /// Reads the rows that index entries have named.
    fetcher: Reader,
    /// The number of those rows that have not arrived.
    awaited: usize,
    page: Page,
    page_keys: usize,
    /// The number of next rows that need not be fetched or decoded.
    counted: usize,
    /// Whether the rows for a page of index entries come in the order of their keys.
    sorts_keys: bool,
    pub(super) rows_read: usize,
    pub(super) cutoff: Option<Arc<Cutoff>>,
}

impl Scan {
    pub(super) fn new(plan: &Arc<plan::Scan>, setup: Setup) -> Box<Self> {
        let reader = |reads_rows: bool| {
            let mut reader = Reader::default();
            reader.skips_keys =
                !plan.needs_key && (reads_rows || (plan.is_index_only && plan.columns.is_empty()));
            reader.skips_values = plan.columns.is_empty() && (reads_rows || reader.skips_keys);
            reader
        };
        Box::new(Self {
            plan: plan.clone(),
            setup,
            outer: Batch::default(),
            reader: reader(plan.access.index.is_none()),
            buckets: Buckets::default(),
            union: None,
            fetcher: reader(true),
            awaited: 0,
            page: Page::default(),
            page_keys: 0,
            counted: 0,
            sorts_keys: false,
            rows_read: 0,
            cutoff: None,
        })
    }

    async fn intervals(
        &self,
        access: &plan::Access,
        outer: &Batch,
        cx: &mut Context,
    ) -> Result<(Intervals, usize)> {
        let compared = self.plan.compared_values().filter(|_| !access.is_unique);
        let items: Vec<Item<'_>> = access.probed().chain(compared).map(Item::from).collect();
        let values = project(&items, outer, &self.setup.seed, cx).await?;
        cx.cancel
            .compute(|| Intervals::new(&self.plan.table, access, &values, cx))
            .await
    }

    /// Starts over for the first of these outer rows, and returns their number.
    pub(super) async fn look_up(
        &mut self,
        outer: &Batch,
        needs_one: bool,
        cx: &mut Context,
    ) -> Result<usize> {
        let plan = &*self.plan;
        let (intervals, count) = self.intervals(&plan.access, outer, cx).await?;
        self.outer = outer.slice(0..count);
        self.reader.each_max = match (&self.cutoff, &plan.filter) {
            _ if intervals.are_keys() => None,
            (Some(cutoff), filter) => {
                Some(cutoff.keys + filter.as_ref().map_or(0, |_| FILTERED_RUN_KEYS))
            }
            (None, filter) => (needs_one && filter.is_none()).then_some(1),
        };
        self.reader.needs_few = needs_one && !intervals.are_keys() && plan.filter.is_some();
        self.page_keys = self
            .page_keys
            .max(if self.reader.needs_few { 0 } else { count / 2 });
        if plan.can_look_up() {
            self.reader.restart(intervals);
        } else {
            self.buckets = Buckets::new(&intervals, &pushdown::encode(plan, cx));
        }
        Ok(count)
    }

    /// Reads these rows next, instead of its access.
    pub(super) fn fetch(&mut self, keys: Intervals) {
        (self.outer, self.awaited) = (Batch::new(1), keys.len());
        self.fetcher.restart(keys);
    }

    /// Collects the keys of the rows that any part of a union finds.
    async fn unite(&mut self, cx: &mut Context) -> Result<()> {
        let (plan, mut keys, mut reader, mut page) = (
            &*self.plan,
            Sorter::new(cx),
            Reader::default(),
            Page::default(),
        );
        self.outer = Batch::new(1);
        for access in [&plan.access].into_iter().chain(&plan.union) {
            reader.restart(self.intervals(access, &self.outer, cx).await?.0);
            while reader.owner().is_some() {
                cx.checkpoint().await?;
                reader.read(BATCH_ROWS, &mut page, cx).await?;
                let (count, index) = (
                    page.pairs.len(),
                    access.index.and(access.index_of(&plan.table)),
                );
                let found = Stored::new(plan, &page, 0..count, &self.outer, index)?
                    .row_keys(&all_rows(count))?;
                keys.push_encoded(found, Batch::new(count), cx)?;
            }
        }
        self.union = Some(Box::new((keys, None)));
        Ok(())
    }

    /// The first outer row that may have further matches, or their number.
    pub(super) fn position(&self) -> u32 {
        let merged = (self.union.is_some() || !self.buckets.is_done()).then_some(0);
        let next = self.page.owners.get(self.page.done).copied();
        next.or(self.fetcher.owner())
            .or(self.reader.owner())
            .or(merged)
            .unwrap_or(self.outer.len as u32)
    }

    /// Drops the further matches of the outer rows up to this one.
    pub(super) fn skip_through(&mut self, owner: u32) {
        self.page.done = self
            .page
            .done
            .max(self.page.owners.partition_point(|next| *next <= owner));
        self.awaited -= self.fetcher.skip_through(owner);
        self.reader.skip_through(owner);
        if self.reader.needs_few {
            self.page_keys = 0;
        }
    }

    /// The keys of the rows for the page's index entries, except where an entry alone shows that the filter will reject its row.
    async fn named_rows(&self, cx: &mut Context) -> Result<Intervals> {
        let (plan, count) = (&*self.plan, self.page.pairs.len());
        let (entries, mut rows) = (
            Stored::new(plan, &self.page, 0..count, &self.outer, plan.index())?,
            all_rows(count),
        );
        let needs_row = |slot: usize| {
            (plan.base..plan.key_slot()).contains(&slot)
                && !plan
                    .index()
                    .is_some_and(|index| is_covered(&plan.table, index, slot - plan.base))
        };
        for condition in conjuncts(plan.filter.as_ref()).chunks(1) {
            if rows.len() >= FILTERED_PAGE_KEYS_MIN
                && vector::is_supported(&condition[0])
                && !condition[0].reads(&needs_row)
            {
                let passed = vector::attempt(&entries, &self.setup.seed, cx, |it| {
                    it.select(condition, rows.clone())
                })
                .await?;
                rows = passed.unwrap_or(rows);
            }
        }
        count_removed(cx, &self.setup.node, count - rows.len());
        if self.sorts_keys {
            let keys = entries.row_keys(&rows)?;
            let order = sorted(keys.len(), &|at| keys.get(at))?;
            rows = order.iter().map(|at| rows[*at as usize]).collect();
        }
        let mut keys = Intervals::default();
        (keys.starts, keys.owners) = (entries.row_keys(&rows)?, entries.owners(&rows));
        Ok(keys)
    }

    /// Reads a page of the access. Returns the keys of the rows to fetch, unless the page has all that is needed.
    async fn read_access(&mut self, want: usize, cx: &mut Context) -> Result<Option<Intervals>> {
        let plan = &*self.plan;
        let fetches =
            !plan.union.is_empty() || (plan.access.index.is_some() && !plan.is_index_only);
        let least = match self.reader.needs_few {
            true => FILTERED_PAGE_KEYS_MIN,
            false => {
                want + plan
                    .filter
                    .as_ref()
                    .map_or(0, |_| FILTERED_PAGE_KEYS_MIN.max(want / 2))
            }
        };
        self.page_keys =
            least
                .max(self.page_keys * 2)
                .min(if fetches { BATCH_ROWS } else { PAGE_KEYS_MAX });
        if let Some((sorter, last)) = self.union.as_deref_mut() {
            let mut keys = Intervals::default();
            match sorter
                .take_distinct(last, cx)?
                .map(|batch| batch.column(KEY_SLOT))
            {
                Some(column) => {
                    (0..column.len()).for_each(|row| keys.starts.push(column.bytes(row)))
                }
                None => self.union = None,
            }
            keys.owners = vec![0; keys.starts.len()];
            return Ok(Some(keys));
        } else if !self.buckets.is_done() {
            Box::pin(self.buckets.read(self.page_keys, &mut self.page, cx)).await?;
        } else if self.reader.owner().is_some() {
            if self.page_keys >= PUSHDOWN_KEYS_MIN
                && !plan.access.is_unique
                && self.reader.filter.is_empty()
                && self.reader.each_max.is_none()
                && self.outer.get(RUN_SLOT).is_none()
            {
                self.reader.filter = pushdown::encode(plan, cx);
            }
            self.reader.read(self.page_keys, &mut self.page, cx).await?;
            self.reader.cut(&mut self.page);
            if let Some(cutoff) = &self.cutoff {
                let runs = self.outer.column(RUN_SLOT);
                cutoff.stopped().extend(
                    self.reader
                        .stopped
                        .drain(..)
                        .map(|owner| runs.int(owner as usize) as u32),
                );
            }
        } else {
            self.page.clear();
        }
        self.rows_read += self.page.pairs.len();
        count_keys(cx, self.page.pairs.len());
        if fetches {
            self.named_rows(cx).await.map(Some)
        } else {
            Ok(None)
        }
    }

    async fn read(&mut self, want: usize, cx: &mut Context) -> Result<()> {
        if self.fetcher.owner().is_none() {
            let Some(keys) = self.read_access(want, cx).await? else {
                return Ok(());
            };
            self.awaited = keys.len();
            self.fetcher.restart(keys);
            self.page.clear();
        }
        if self.fetcher.owner().is_some() {
            self.fetcher.read(BATCH_ROWS, &mut self.page, cx).await?;
            self.awaited -= self.page.pairs.len();
        }
        if self.awaited > self.fetcher.left() {
            let accesses = self.plan.union.iter().chain([&self.plan.access]);
            let mut names: Vec<_> = accesses
                .filter_map(|access| Some(&*self.plan.table.indexes[access.index?].name))
                .collect();
            if let plan::Step::Scan(whole) = &self.setup.node.step
                && let Some(inverted) = &whole.inverted
            {
                names = inverted.lookup.index_names(&whole.table);
            }
            let message = format!(
                "index \"{}\" has an entry for a row that does not exist",
                names.join("\" or \"")
            );
            return Err(Error::new(code::INDEX_CORRUPTED, message)
                .hint("Drop the index, and create it again."));
        }
        Ok(())
    }

    /// The next rows, possibly none, and their outer rows.
    pub(super) async fn matches(
        &mut self,
        want: usize,
        cx: &mut Context,
    ) -> Result<(Batch, Vec<u32>)> {
        if self.page.is_done() {
            Box::pin(self.read(want, cx)).await?;
        }
        let (plan, page, mut bytes) = (&*self.plan, &self.page, 0);
        let (bytes_max, fixed) = (cx.batch_bytes(), 8 * plan.columns.len());
        let count = page.pairs[page.done..]
            .iter()
            .take(self.outer.gathered_max(cx))
            .take_while(|pair| {
                let has_room = bytes < bytes_max;
                bytes += fixed
                    + page.rows.key_range(**pair as usize).len()
                    + page.rows.value_range(**pair as usize).len();
                has_room
            })
            .count();
        let index = plan
            .access
            .index
            .and(plan.index())
            .filter(|_| plan.is_index_only && plan.union.is_empty());
        let stored = Stored::new(plan, page, page.done..page.done + count, &self.outer, index)?;
        let (rows, done) = filter(
            conjuncts(plan.filter.as_ref()),
            &stored,
            &self.setup.seed,
            want,
            cx,
        )
        .await?;
        count_removed(cx, &self.setup.node, done - rows.len());
        let mut batch = Batch::new(rows.len());
        let slots = plan
            .columns
            .iter()
            .map(|position| plan.base + position)
            .chain(plan.needs_key.then(|| plan.key_slot()));
        for slot in slots.filter(|slot| !rows.is_empty() && self.setup.needed.contains(*slot)) {
            if self.setup.needed.searched.contains(&slot)
                && let Some(column) = stored.unparsed(slot, &rows)
            {
                batch.set(slot, column.into());
                continue;
            }
            batch.set(
                slot,
                stored
                    .read(slot, &rows)?
                    .expect("the slot is one of the table"),
            );
        }
        let owners = stored.owners(&rows);
        self.page.done += done;
        Ok((batch, owners))
    }
}

impl Operator for Scan {
    fn prefer_table_order(&mut self) {
        self.sorts_keys = true;
    }

    fn offset(&mut self, rows: usize) {
        let plan = &*self.plan;
        // The intervals of a list are out of order among buckets, so their pages can be longer than asked for.
        let has_buckets = plan.index().is_some_and(|index| index.buckets().is_some());
        if plan.union.is_empty() && !has_buckets && plan.filter.is_none() && !plan.table.is_system()
        {
            self.counted = rows;
        }
    }

    fn next<'a>(&'a mut self, cx: &'a mut Context, want: usize) -> Next<'a> {
        Box::pin(async move {
            match self.outer.len {
                0 if self.plan.union.is_empty() => {
                    self.look_up(&Batch::new(1), false, cx).await.map(drop)?
                }
                0 => Box::pin(self.unite(cx)).await?,
                _ => {}
            }
            match self.position() {
                0 if self.counted > 0 => {
                    Box::pin(
                        self.reader
                            .read(self.counted.min(PAGE_KEYS_MAX), &mut self.page, cx),
                    )
                    .await?;
                    self.page.done = self.page.pairs.len();
                    self.counted -= self.page.done;
                    Ok(Some(Batch::new(self.page.done)))
                }
                0 => Ok(Some(self.matches(want, cx).await?.0)),
                _ => Ok(None),
            }
        })
    }
}
