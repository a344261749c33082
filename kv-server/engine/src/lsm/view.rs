//! What a reader holds: the memtables and tables of one moment, and how they are read as one ordered map.
//!
//! A view is immutable but for its first memtable, which only grows. Whoever holds one keeps everything that it
//! names, so no version of a key that a reader may need is ever taken from under it, whatever flushes and compactions
//! do meanwhile. The order in which a reader takes its view and its sequence number matters; see [`super::shared`]. A read
//! of a table that fails in a way that passes is repeated: a table does not change.

use std::collections::BTreeMap;
use std::ops::{Bound, Range, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;
use lsm_tree::table::filter::standard_bloom::Builder as Bloom;
use lsm_tree::{AbstractTree, InternalValue, Slice, Table, Tree};

use super::lookup::{Lookup, Wanted};
use super::memtable::Memtable;
use super::merge::{End, Merge, Source, Version};
use crate::{EngineError, PairIter, Patience, Snapshot, Trouble, is_empty_range};

/// Keys of users start at this or above; what is below is the engine's own.
pub(super) const FIRST_USER_KEY: &[u8] = &[1];

/// Tables with disjoint key ranges, in key order.
pub(super) type Run = Arc<[Table]>;

/// The tables of one version of the tree, in the order in which a key is looked for.
pub(super) struct Tables {
    pub(super) runs: Vec<Run>,
    /// Their size on disk.
    pub(super) bytes: u64,
    /// The same, by the first bytes of a table's smallest and largest key.
    bytes_by_span: BTreeMap<(u8, u8), u64>,
    lookup: Lookup,
}

impl Tables {
    /// Those of the tree's newest version.
    pub(super) fn newest(tree: &Tree) -> Self {
        let version = tree.current_version();
        let runs: Vec<Run> = version
            .iter_levels()
            .flat_map(|level| level.iter())
            .map(|run| run.iter().cloned().collect())
            .collect();
        let size = |table: &Table| table.path.metadata().map_or(0, |file| file.len());
        let mut bytes_by_span = BTreeMap::<_, u64>::new();
        for table in runs.iter().flat_map(|run| run.iter()) {
            let first = |key: &[u8]| key.first().copied().unwrap_or_default();
            let keys = &table.metadata.key_range;
            let span = (first(keys.min()), first(keys.max()));
            *bytes_by_span.entry(span).or_default() += size(table);
        }
        Self {
            runs,
            bytes: bytes_by_span.values().sum(),
            bytes_by_span,
            lookup: Lookup::new(tree),
        }
    }

    /// The size of the tables that cannot hold a key whose first byte is in `excluded`.
    pub(super) fn bytes_without(&self, excluded: &RangeInclusive<u8>) -> u64 {
        let spans = self.bytes_by_span.iter();
        let apart =
            spans.filter(|((low, high), _)| high < excluded.start() || low > excluded.end());
        apart.map(|(_, bytes)| bytes).sum()
    }

    /// Whether a failed read is to be repeated. It may have lacked a file descriptor, and open tables have hundreds: they are closed,
    /// and opened again when they are read.
    fn read_again(&self, patience: &mut Patience, error: &lsm_tree::Error) -> bool {
        let is_allowed = patience.allows(Trouble::of(error));
        if is_allowed {
            self.iter().for_each(|table| self.lookup.close(table));
        }
        is_allowed
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Table> {
        self.runs.iter().flat_map(|run| run.iter())
    }

    fn get(&self, key: &[u8], at: u64) -> Result<Option<Bytes>, EngineError> {
        let hash = Bloom::get_hash(key);
        let wanted = Wanted { key, at, hash };
        for run in &self.runs {
            let index = run.partition_point(|table| **table.metadata.key_range.max() < *key);
            let Some(table) = run.get(index) else {
                continue;
            };
            if **table.metadata.key_range.min() > *key {
                continue;
            }
            let found = match self.lookup.get(table, wanted) {
                Ok(found) => found,
                Err(error) => self.get_again(table, wanted, error)?,
            };
            if let Some(found) = found {
                return Ok((!found.is_tombstone()).then(|| found.value.into()));
            }
        }
        Ok(None)
    }

    #[cold]
    fn get_again(
        &self,
        table: &Table,
        wanted: Wanted<'_>,
        mut error: lsm_tree::Error,
    ) -> Result<Option<InternalValue>, EngineError> {
        let mut patience = Patience::default();
        while self.read_again(&mut patience, &error) {
            match self.lookup.get(table, wanted) {
                Ok(found) => return Ok(found),
                Err(again) => error = again,
            }
        }
        let context = format!("read table {}", table.path.display());
        Err(EngineError::new(context, error))
    }
}

/// The items of a table that are left, and how many were given out at its front and at its back.
struct Items<I> {
    table: usize,
    rest: I,
    given: [usize; 2],
}

/// The items of a run, one table after the other. Each is opened when the walk reaches it.
pub(super) struct Walk<O, I> {
    tables: Arc<Tables>,
    /// Which of their runs.
    run: usize,
    /// Those that are not opened yet.
    rest: Range<usize>,
    open: O,
    /// What is open at the front and at the back.
    items: [Option<Items<I>>; 2],
}

impl<O, I> Walk<O, I>
where
    O: Fn(&Table) -> I,
    I: DoubleEndedIterator<Item = lsm_tree::Result<InternalValue>>,
{
    pub(super) fn new(tables: Arc<Tables>, run: usize, rest: Range<usize>, open: O) -> Self {
        Self {
            tables,
            run,
            rest,
            open,
            items: [None, None],
        }
    }

    #[inline(always)]
    fn step(&mut self, end: End) -> Option<Result<InternalValue, EngineError>> {
        let [near, far] = match end {
            End::Front => [0, 1],
            End::Back => [1, 0],
        };
        loop {
            if self.items[near].is_none() {
                self.items[near] = match end.next(&mut self.rest) {
                    Some(table) => Some(Items {
                        table,
                        rest: (self.open)(&self.tables.runs[self.run][table]),
                        given: [0; 2],
                    }),
                    // The last open table may be read from both ends.
                    None => self.items[far].take(),
                };
            }
            let items = self.items[near].as_mut()?;
            let next = match end.next(&mut items.rest).transpose() {
                Ok(next) => next,
                Err(error) => match self.go_on(near, end, error) {
                    Ok(next) => next,
                    Err(error) => {
                        (self.items, self.rest) = ([None, None], 0..0);
                        return Some(Err(error));
                    }
                },
            };
            match (next, &mut self.items[near]) {
                (Some(next), Some(items)) => {
                    items.given[near] += 1;
                    return Some(Ok(next));
                }
                (_, items) => *items = None,
            }
        }
    }

    /// Opens the table once more, and goes on between the items that were given out.
    #[cold]
    fn go_on(
        &mut self,
        near: usize,
        end: End,
        mut error: lsm_tree::Error,
    ) -> Result<Option<InternalValue>, EngineError> {
        let items = self.items[near].as_mut().expect("it has failed");
        let table = &self.tables.runs[self.run][items.table];
        let mut patience = Patience::default();
        while self.tables.read_again(&mut patience, &error) {
            items.rest = (self.open)(table);
            let mut skip = || -> lsm_tree::Result<()> {
                for (end, given) in [End::Front, End::Back].into_iter().zip(items.given) {
                    for _ in 0..given {
                        end.next(&mut items.rest).transpose()?;
                    }
                }
                Ok(())
            };
            match skip().and_then(|()| end.next(&mut items.rest).transpose()) {
                Ok(next) => return Ok(next),
                Err(again) => error = again,
            }
        }
        let context = format!("read a range of table {}", table.path.display());
        Err(EngineError::new(context, error))
    }
}

impl<O, I> Iterator for Walk<O, I>
where
    O: Fn(&Table) -> I,
    I: DoubleEndedIterator<Item = lsm_tree::Result<InternalValue>>,
{
    type Item = Result<InternalValue, EngineError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.step(End::Front)
    }
}

impl<O, I> DoubleEndedIterator for Walk<O, I>
where
    O: Fn(&Table) -> I,
    I: DoubleEndedIterator<Item = lsm_tree::Result<InternalValue>>,
{
    fn next_back(&mut self) -> Option<Self::Item> {
        self.step(End::Back)
    }
}

/// The versions of a run between two bounds.
fn walk(
    tables: &Arc<Tables>,
    run_index: usize,
    from: Bound<Slice>,
    to: Bound<Slice>,
    at: u64,
) -> Option<Source> {
    let run = &tables.runs[run_index];
    let first = match &from {
        Bound::Included(key) => {
            run.partition_point(|table| **table.metadata.key_range.max() < **key)
        }
        Bound::Excluded(key) => {
            run.partition_point(|table| **table.metadata.key_range.max() <= **key)
        }
        Bound::Unbounded => 0,
    };
    let end = match &to {
        Bound::Included(key) => {
            run.partition_point(|table| **table.metadata.key_range.min() <= **key)
        }
        Bound::Excluded(key) => {
            run.partition_point(|table| **table.metadata.key_range.min() < **key)
        }
        Bound::Unbounded => run.len(),
    };
    if first >= end {
        return None;
    }
    // The tree searches every block for each bound that it is given, also for one that lies outside the table.
    let open = move |table: &Table| {
        let keys = &table.metadata.key_range;
        let from = match &from {
            Bound::Included(key) | Bound::Excluded(key) if key < keys.min() => Bound::Unbounded,
            from => from.clone(),
        };
        let to = match &to {
            Bound::Included(key) | Bound::Excluded(key) if key > keys.max() => Bound::Unbounded,
            to => to.clone(),
        };
        table.range((from, to))
    };
    let items = Walk::new(Arc::clone(tables), run_index, first..end, open);
    let visible = items.filter_map(move |item| match item {
        Ok(item) if item.key.seqno >= at => None,
        item => Some(item.map(version)),
    });
    Some(Box::new(visible))
}

fn version(item: InternalValue) -> Version {
    Version {
        sequence: item.key.seqno,
        value: (!item.is_tombstone()).then(|| item.value.into()),
        user: item.key.user_key.into(),
    }
}

/// The state of one moment.
pub(super) struct View {
    /// The newest first.
    pub(super) memtables: Vec<Arc<Memtable>>,
    pub(super) tables: Arc<Tables>,
}

impl View {
    /// The newest version of a key below `at`.
    pub(super) fn get(&self, key: &[u8], at: u64) -> Result<Option<Bytes>, EngineError> {
        if key < FIRST_USER_KEY {
            return Ok(None);
        }
        for memtable in &self.memtables {
            if let Some(value) = memtable.get(key, at) {
                return Ok(value);
            }
        }
        self.tables.get(key, at)
    }

    /// The pairs between two bounds, among them the engine's own.
    pub(super) fn range(&self, from: Bound<&[u8]>, to: Bound<&[u8]>, at: u64) -> PairIter<'static> {
        if is_empty_range(from, to) {
            return Box::new(std::iter::empty());
        }
        let mut sources: Vec<Source> = Vec::new();
        for memtable in &self.memtables {
            sources.push(Box::new(memtable.range(from, to, at).map(Ok)));
        }
        let (low, high) = (from.map(Slice::from), to.map(Slice::from));
        for run in 0..self.tables.runs.len() {
            sources.extend(walk(&self.tables, run, low.clone(), high.clone(), at));
        }
        Box::new(Merge::new(sources))
    }
}

/// A view, and the sequence number below which its holder reads.
pub(super) struct LsmSnapshot {
    pub(super) view: Arc<View>,
    pub(super) at: u64,
}

impl Snapshot for LsmSnapshot {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.view.get(key, self.at)
    }

    fn range(&self, from: Bound<&[u8]>, to: Bound<&[u8]>) -> PairIter<'static> {
        let below = match from {
            Bound::Included(key) | Bound::Excluded(key) => key < FIRST_USER_KEY,
            Bound::Unbounded => true,
        };
        let from = if below {
            Bound::Included(FIRST_USER_KEY)
        } else {
            from
        };
        self.view.range(from, to, self.at)
    }
}
