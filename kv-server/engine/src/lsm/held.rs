//! The snapshots and cursors that callers hold, for any length of time.
//!
//! Each keeps the memtables of its moment. So each registers here, and has its view behind a lock, under which the worker can exchange it
//! for one that reads the same rows from disk. The worker never waits for that lock, so readers may take it again inside a callback.

use std::ops::Bound;
use std::sync::{
    Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, TryLockError, TryLockResult, Weak,
};

use bytes::Bytes;

use super::cursor::Cursor;
use super::files::lock;
use super::pairs::Pairs;
use super::view::{LsmSnapshot, View};
use crate::{EngineError, PairIter, Seeker, Snapshot};

/// Gets a view whose rows are all in lists, and may return another with the same rows.
type Exchange<'a> = &'a mut dyn FnMut(&Arc<View>) -> Option<Arc<View>>;

pub(super) trait Holder: Send + Sync {
    /// False if a read is in progress.
    fn exchange(&self, exchange: Exchange<'_>) -> bool;
}

fn unless_busy<T>(locked: TryLockResult<T>) -> Option<T> {
    match locked {
        Ok(guard) => Some(guard),
        // A callback of a read has panicked.
        Err(TryLockError::Poisoned(poisoned)) => Some(poisoned.into_inner()),
        Err(TryLockError::WouldBlock) => None,
    }
}

#[derive(Default)]
pub(super) struct Holders(Mutex<Vec<Registered>>);

struct Registered {
    /// The number of its oldest memtable.
    memtable: u64,
    holder: Weak<dyn Holder>,
}

impl Holders {
    fn register(&self, view: &View, holder: Weak<dyn Holder>) {
        let Some(memtable) = view.base.sealed.last().unwrap_or(&view.active).rows.number else {
            return;
        };
        let is_alive = |one: &Registered| one.holder.strong_count() > 0;
        let mut all = lock(&self.0);
        // Most holders end before the next one starts.
        while all.pop_if(|last| !is_alive(last)).is_some() {}
        if all.len() == all.capacity() {
            all.retain(is_alive);
            let alive = all.len();
            all.reserve(alive);
        }
        all.push(Registered { memtable, holder });
    }

    /// Removes and returns those that hold a memtable with a smaller number.
    pub(super) fn take_before(&self, memtable: u64) -> Vec<Weak<dyn Holder>> {
        let mut all = lock(&self.0);
        let old = all.extract_if(.., |one| one.memtable < memtable);
        old.map(|one| one.holder).collect()
    }
}

pub(super) struct HeldSnapshot {
    this: Weak<Self>,
    holders: Arc<Holders>,
    current: RwLock<LsmSnapshot>,
}

impl HeldSnapshot {
    pub(super) fn new(holders: &Arc<Holders>, snapshot: LsmSnapshot) -> Arc<Self> {
        let held = Arc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            holders: Arc::clone(holders),
            current: RwLock::new(snapshot),
        });
        holders.register(&held.read().view, held.this.clone());
        held
    }

    #[inline]
    fn read(&self) -> RwLockReadGuard<'_, LsmSnapshot> {
        self.current.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn held_cursor(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        is_backward: bool,
    ) -> HeldCursor {
        let snapshot = self.read();
        let view = snapshot.sorted();
        let cursor = view.cursor(from, to, is_backward);
        if !cursor.reads_memtables() {
            return HeldCursor::OfTables(cursor);
        }
        let held = Arc::new(Mutex::new((Arc::clone(view), cursor)));
        self.holders
            .register(view, Arc::<MovableCursor>::downgrade(&held));
        HeldCursor::OfMemtables(held)
    }
}

impl Holder for HeldSnapshot {
    fn exchange(&self, exchange: Exchange<'_>) -> bool {
        let Some(mut current) = unless_busy(self.current.try_write()) else {
            return false;
        };
        let new = exchange(current.sorted()).map(LsmSnapshot::new);
        let old = new.map(|new| std::mem::replace(&mut *current, new));
        // Freeing a memtable takes too long for the lock.
        drop((current, old));
        true
    }
}

impl Snapshot for HeldSnapshot {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let snapshot = self.read();
        snapshot.view.get(snapshot.tail_rows, key)
    }

    fn get_with(&self, key: &[u8], see: &mut dyn FnMut(&[u8])) -> Result<bool, EngineError> {
        let snapshot = self.read();
        snapshot.view.get_with(snapshot.tail_rows, key, see)
    }

    fn get_many(
        &self,
        keys: &[&[u8]],
        see: &mut dyn FnMut(usize, &[u8]),
    ) -> Result<(), EngineError> {
        self.read().get_many(keys, see)
    }

    fn range(&self, from: Bound<&[u8]>, to: Bound<&[u8]>) -> PairIter<'static> {
        let this = self.this.upgrade().expect("the caller holds it");
        Box::new(Pairs::new(this, from, to))
    }

    fn cursor(&self, from: &[u8], to: &[u8], is_backward: bool) -> Box<dyn crate::Cursor> {
        Box::new(self.held_cursor(from, Some(to), is_backward))
    }

    fn without_history(&self, from: &[u8], to: &[u8], until: u64) -> Option<Arc<dyn Snapshot>> {
        Some(Self::new(
            &self.holders,
            self.read().without_history(from, to, until)?,
        ))
    }

    fn seeker(&self, from: &[u8], to: &[u8]) -> Box<dyn Seeker + '_> {
        self.read().seeker(from, to)
    }
}

type MovableCursor = Mutex<(Arc<View>, Cursor)>;

pub(super) enum HeldCursor {
    /// It keeps no memtable.
    OfTables(Cursor),
    OfMemtables(Arc<MovableCursor>),
}

impl HeldCursor {
    /// As [`Cursor::visit`].
    #[inline]
    pub(super) fn visit(
        &mut self,
        see: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<bool, EngineError> {
        let mut locked;
        let cursor = match self {
            Self::OfTables(cursor) => cursor,
            Self::OfMemtables(held) => {
                locked = lock(held);
                &mut locked.1
            }
        };
        cursor.visit(see)
    }
}

impl crate::Cursor for HeldCursor {
    fn visit(&mut self, see: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<bool, EngineError> {
        Self::visit(self, see)
    }
}

impl Holder for MovableCursor {
    fn exchange(&self, exchange: Exchange<'_>) -> bool {
        let Some(mut current) = unless_busy(self.try_lock()) else {
            return false;
        };
        let old = exchange(&current.0).map(|view| {
            let cursor =
                (current.1).continued(|from, to, is_backward| view.cursor(from, to, is_backward));
            std::mem::replace(&mut *current, (view, cursor))
        });
        drop((current, old));
        true
    }
}
