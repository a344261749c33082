//! What readers see: the memtables and the runs as of one batch.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::cursor::Cursor;
use super::history;
use super::keys::compare;
use super::lookups;
use super::memtable::{List, Memtable};
use super::notes::NoteGuard;
use super::run_cursor::Scope;
use super::section::touch;
use super::tail::Tail;
use super::tree::{Extent, Run, Runs};
use crate::{EngineError, Seeker};

/// What a get loses to the filter of a newer run, in bytes that a merge handles in the same time.
const PROBE_COST: u64 = 128;
/// The same during a burst. Writers look up their keys, and must not pay for the merges that the burst postpones.
const BURST_PROBE_COST: u64 = 8;
/// One key in so many is charged, for all of them.
const PROBE_SAMPLE: u64 = 16;

/// Immutable but for its tail.
#[derive(Clone)]
pub(super) struct View {
    /// A later view has a greater number, also if only its runs differ. The first one after the open has zero.
    pub(super) number: u64,
    pub(super) active: Memtable,
    /// The batches that have followed.
    pub(super) tail: Arc<Tail>,
    pub(super) base: Arc<Base>,
}

/// The part of a view that only a seal or a commit changes.
pub(super) struct Base {
    /// The newest first.
    pub(super) sealed: Vec<Memtable>,
    pub(super) runs: Vec<Arc<Run>>,
    /// The number of main runs, and a key at or after the end of all others.
    main_runs: usize,
    history_end: Bytes,
    /// It lacks runs of history, so what its scans find empty may not be.
    is_partial: bool,
}

impl Base {
    pub(super) fn new(sealed: Vec<Memtable>, runs: Vec<Arc<Run>>) -> Self {
        let (main, history) = history::split(&runs);
        let ends = history
            .iter()
            .filter_map(|run| Some(&run.extents.last()?.to));
        Self {
            main_runs: main.len(),
            history_end: ends.max().cloned().unwrap_or_default(),
            is_partial: false,
            sealed,
            runs,
        }
    }

    pub(super) fn main(&self) -> &Runs {
        &self.runs[..self.main_runs]
    }

    /// The runs that may have this key or later ones. Live keys sort after history, so their reads do not depend on its size.
    #[inline]
    fn runs_from(&self, key: &[u8]) -> &Runs {
        match self.main_runs < self.runs.len() && compare(key, &self.history_end).is_ge() {
            true => self.main(),
            false => &self.runs,
        }
    }
}

impl View {
    fn memtables(&self) -> impl DoubleEndedIterator<Item = &Memtable> {
        std::iter::once(&self.active).chain(&self.base.sealed)
    }

    /// The same rows without memtables, for a view whose rows are all in lists. Until each list has a copy on disk, the error is one that
    /// lacks it, and a memtable of only that list.
    pub(super) fn spilled(&self) -> Result<Self, (List, Memtable)> {
        let mut runs = Vec::new();
        for memtable in self.memtables() {
            for list in memtable.lists() {
                let missing = || (Arc::clone(list), memtable.only(Some(Arc::clone(list))));
                runs.push(Arc::clone(list.spilled.get().ok_or_else(missing)?));
            }
        }
        runs.extend_from_slice(&self.base.runs);
        Ok(Self {
            number: self.number,
            active: Memtable::empty(&self.active.rows.files),
            tail: Arc::default(),
            base: Arc::new(Base {
                is_partial: self.base.is_partial,
                ..Base::new(Vec::new(), runs)
            }),
        })
    }

    /// The newest row of a key in the memtables.
    #[inline]
    fn in_memory(&self, tail_rows: usize, key: &[u8], hash: u64) -> Option<Option<&[u8]>> {
        let sealed = || (self.base.sealed.iter()).find_map(|memtable| memtable.get(key, hash));
        self.active
            .get_below((&self.tail, tail_rows), key, hash)
            .or_else(sealed)
    }

    /// Shows the value of a key to `see`; false if there is none.
    pub(super) fn get_with(
        &self,
        tail_rows: usize,
        key: &[u8],
        see: &mut dyn FnMut(&[u8]),
    ) -> Result<bool, EngineError> {
        let hash = xxh3_64(key);
        if let Some(row) = self.in_memory(tail_rows, key, hash) {
            return Ok(row.map(see).is_some());
        }
        let (mut last, mut newer, mut row): (Option<&Extent>, u64, _) = (None, 0, None);
        for extent in self
            .base
            .runs_from(key)
            .iter()
            .filter_map(|run| run.find(key))
        {
            newer = match last.replace(extent) {
                // No merge of history would spare the get a main run.
                Some(above) if above.numbers.is_some() == extent.numbers.is_some() => newer + 1,
                _ => 0,
            };
            row = extent.table.get(key, hash, see)?;
            if row.is_some() {
                break;
            }
        }
        if let Some(last) = last.filter(|_| newer > 0 && hash.is_multiple_of(PROBE_SAMPLE)) {
            let is_lazy = last.table.files.is_lazy.load(Relaxed);
            let cost = if is_lazy {
                BURST_PROBE_COST
            } else {
                PROBE_COST
            };
            last.charge(cost * PROBE_SAMPLE * newer);
        }
        Ok(row == Some(true))
    }

    pub(super) fn get(&self, tail_rows: usize, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let mut found = None;
        self.get_with(tail_rows, key, &mut |value| {
            found = Some(Bytes::copy_from_slice(value))
        })?;
        Ok(found)
    }

    /// As [`View::get`], without a copy if the first table that may have the key has it alone in a cached page.
    pub(super) fn get_long(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let (hash, tail_rows) = (xxh3_64(key), self.tail.len());
        if self.in_memory(tail_rows, key, hash).is_none() {
            for extent in self.base.main().iter().filter_map(|run| run.find(key)) {
                if extent.table.may_contain(key, hash)? {
                    match extent.table.shared_value(key)? {
                        Some(value) => return Ok(Some(value)),
                        None => break,
                    }
                }
            }
        }
        self.get(tail_rows, key)
    }

    pub(super) fn cursor(&self, from: &[u8], to: Option<&[u8]>, is_backward: bool) -> Cursor {
        let scope = Scope::new(from, to, is_backward, Some(self.number));
        let note =
            (scope.start()).and_then(|start| self.active.rows.files.notes.find(start, is_backward));
        let note = note.as_ref().map(NoteGuard::get);
        let mut cursor = Cursor::new(
            self.memtables().rev(),
            self.base.runs_from(from),
            scope,
            note,
        );
        cursor.is_leading = !self.base.is_partial;
        cursor
    }
}

/// A view with a fixed number of rows in its tail.
pub(super) struct LsmSnapshot {
    pub(super) view: Arc<View>,
    pub(super) tail_rows: usize,
    /// A view with those rows in a list, once a read has needed it.
    sorted: OnceLock<Arc<View>>,
}

impl LsmSnapshot {
    pub(super) fn new(view: Arc<View>) -> Self {
        Self {
            tail_rows: view.tail.len(),
            view,
            sorted: OnceLock::new(),
        }
    }

    /// Whether its rows of the tail, if it has any, directly follow its view.
    pub(super) fn is_tail_of(&self, newest: &ArcSwap<View>) -> bool {
        self.tail_rows == 0 || Arc::ptr_eq(&self.view, &newest.load())
    }

    /// Whether an earlier snapshot had to sort rows that this one would sort again.
    pub(super) fn has_scanned_tail(&self) -> bool {
        self.tail_rows > 0 && self.view.tail.is_scanned.load(Relaxed)
    }

    /// A view with all its rows in lists.
    pub(super) fn sorted(&self) -> &Arc<View> {
        let view = &self.view;
        touch(&view.tail.is_scanned);
        if self.tail_rows == 0 {
            return view;
        }
        self.sorted.get_or_init(|| {
            let number = view.number + self.tail_rows as u64;
            Arc::new(View {
                number,
                active: view.active.with_tail(&view.tail, self.tail_rows, number),
                ..View::clone(view)
            })
        })
    }

    /// See [`Snapshot::without_history`](crate::Snapshot::without_history).
    pub(super) fn without_history(&self, from: &[u8], to: &[u8], until: u64) -> Option<Self> {
        let base = &self.view.base;
        let needed = (from < to).then(|| history::needed(&base.runs, from, to, until))??;
        let base = Base {
            is_partial: true,
            ..Base::new(base.sealed.clone(), base.runs[..needed].to_vec())
        };
        Some(Self {
            view: Arc::new(View {
                base: Arc::new(base),
                ..View::clone(&self.view)
            }),
            tail_rows: self.tail_rows,
            sorted: OnceLock::new(),
        })
    }

    pub(super) fn get_many(
        &self,
        keys: &[&[u8]],
        see: &mut dyn FnMut(usize, &[u8]),
    ) -> Result<(), EngineError> {
        let (view, tail) = (&self.view, (&*self.view.tail, self.tail_rows));
        let runs = (view.base).runs_from(keys.iter().min().copied().unwrap_or_default());
        lookups::get_many(&mut view.memtables(), tail, runs, keys, see)
    }

    pub(super) fn seeker(&self, from: &[u8], to: &[u8]) -> Box<dyn Seeker> {
        let view = self.sorted();
        Box::new(LsmSeeker {
            view: Arc::clone(view),
            cursor: view.cursor(from, Some(to), false),
            debt: 0,
            gets: 0,
        })
    }
}

/// A cursor finds a key in its current page several times faster than a get. For a distant key it is slower, because it uses no filters.
struct LsmSeeker {
    view: Arc<View>,
    cursor: Cursor,
    /// Grows with each source that leaves its page, and shrinks with each key.
    debt: usize,
    /// The keys to read with gets before the cursor has another try.
    gets: usize,
}

impl LsmSeeker {
    const JUMP_DEBT: usize = 2;
    const DEBT_MAX: usize = 12;
    const GETS: usize = if cfg!(test) { 3 } else { 128 };
}

impl Seeker for LsmSeeker {
    fn get(&mut self, key: &[u8], see: &mut dyn FnMut(&[u8])) -> Result<bool, EngineError> {
        if self.gets > 0 {
            self.gets -= 1;
            return self.view.get_with(0, key, see);
        }
        self.debt = self.debt.saturating_sub(1) + Self::JUMP_DEBT * self.cursor.seek(key)?;
        if self.debt > Self::DEBT_MAX {
            (self.debt, self.gets) = (0, Self::GETS);
        }
        Ok(self.cursor.value_of(key)?.map(see).is_some())
    }

    fn visit(
        &mut self,
        from: &[u8],
        to: &[u8],
        see: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<bool, EngineError> {
        self.cursor.seek(from)?;
        self.cursor.visit_below(to, see)
    }
}
