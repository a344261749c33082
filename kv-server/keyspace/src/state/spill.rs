//! The limits of a batch, and the rows that a large command has moved from memory to disk.

use std::cell::{RefCell, RefMut};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use super::buffer::RowBuffer;
use super::codec::LARGE_RECORD_BYTES;
use flotilla_engine::{Change, EngineError, Staged, StagedRows};

pub(crate) type Changes = BTreeMap<Bytes, Change>;

/// The cost of touching a key, beside one for each of its bytes. It is about the memory that a deletion takes in a batch.
pub(crate) const KEY_COST: usize = 1 << 10;
/// The most bytes of keys and values in the response to one command.
pub(crate) const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// None of these changes the state that a command leads to, so members may differ in them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The cost of one batch on the host thread. A command that exceeds it alone is *large*.
    pub(crate) batch: usize,
    /// A large command spills its rows whenever they have cost this much.
    pub(crate) spill: usize,
    /// The same when the disk has no space to spill to.
    pub(crate) spill_on_full_disk: usize,
    /// An install splits longer revision records.
    pub(crate) record_bytes: usize,
    pub(crate) response_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            batch: 4_000 * KEY_COST,
            spill: 8 << 20,
            spill_on_full_disk: 48 << 20,
            record_bytes: LARGE_RECORD_BYTES,
            response_bytes: RESPONSE_BYTES_MAX,
        }
    }
}

/// Ends the execution of a command whose result nobody will use.
pub(crate) fn interrupted(why: &'static str) -> EngineError {
    EngineError {
        context: "apply a large command".to_owned(),
        source: Box::new(io::Error::other(why)),
    }
}

/// The spilled rows of one command. They lie between its batch and the engine.
pub(crate) struct Spill {
    /// None if the engine keeps everything in memory anyway.
    pub(super) staged: Option<RefCell<Box<dyn Staged>>>,
    pub(super) cost_max: usize,
    pub(super) is_cancelled: Arc<AtomicBool>,
}

impl Spill {
    /// Whether rows of this cost have to leave memory.
    pub(crate) fn is_due(&self, cost: usize) -> bool {
        cost >= self.cost_max && self.staged.is_some()
    }

    pub(crate) fn is_used(&self) -> bool {
        (self.staged.as_ref()).is_some_and(|staged| !staged.borrow().is_empty())
    }

    /// Moves rows to disk.
    pub(crate) fn take(&self, changes: &mut Changes) -> Result<(), EngineError> {
        self.staged()?.add(&std::mem::take(changes))
    }

    /// The same. The buffer keeps its memory.
    pub(crate) fn take_rows(&self, rows: &mut RowBuffer) -> Result<(), EngineError> {
        self.staged()?.add_rows(&mut rows.rows())?;
        rows.clear();
        Ok(())
    }

    fn staged(&self) -> Result<RefMut<'_, Box<dyn Staged>>, EngineError> {
        if self.is_cancelled.load(Ordering::Relaxed) {
            return Err(interrupted("its keyspace was closed or replaced"));
        }
        Ok(self.staged.as_ref().expect("a spill was due").borrow_mut())
    }

    pub(crate) fn clear(&self) {
        if let Some(staged) = &self.staged {
            staged.borrow_mut().clear();
        }
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Change>, EngineError> {
        (self.staged.as_ref()).map_or(Ok(None), |staged| staged.borrow_mut().get(key))
    }

    pub(super) fn range(&self, from: &[u8], to: &[u8]) -> Option<StagedRows> {
        let rows = self.staged.as_ref()?.borrow_mut().range(from, to);
        Some(rows.unwrap_or_else(|error| Box::new(std::iter::once(Err(error)))))
    }
}
