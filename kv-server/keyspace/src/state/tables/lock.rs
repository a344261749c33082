//! The replicated write lock, as the state machine keeps it. While it exists, only its own commit changes keys.

use raft_log::{Index, NodeId};

use super::table::{Audience, Table};
use crate::Error;
use crate::mvcc::read::Read;
use crate::state::batch::Rows;
use crate::state::codec::{DRAFT, Keys, LOCK, Meta};
use crate::state::draft::{DraftKeys, Lock};
use flotilla_engine::EngineError;
use flotilla_proto::command::Begin;

#[derive(Clone, Debug, Default)]
pub(crate) struct LockTable {
    current: Option<Lock>,
    is_changed: bool,
    /// The engine has rows of a draft that has ended.
    pub(crate) has_garbage: bool,
}

impl LockTable {
    #[inline]
    pub(crate) fn check_free(&self) -> Result<(), Error> {
        self.current.map_or(Ok(()), |_| Err(Error::Locked))
    }

    /// The lock with this nonce. Without it, the transaction's lock and draft were discarded.
    pub(crate) fn held_by(&self, nonce: u64) -> Result<Lock, Error> {
        let is_own = |lock: &Lock| lock.nonce == nonce;
        self.current.filter(is_own).ok_or(Error::Conflict)
    }

    /// The index from which on drafts are no garbage, once the entry at `applied` is applied.
    pub(crate) fn first_live(&self, applied: Index) -> Index {
        self.current.map_or(applied.next(), |lock| lock.index)
    }

    pub(crate) fn begin(
        &mut self,
        begin: Begin,
        index: Index,
        rows: &mut Rows,
    ) -> Result<(), Error> {
        self.check_free()?;
        let lock = Lock {
            nonce: begin.nonce,
            member: NodeId(begin.member),
            index,
            pieces: 0,
            has_puts: false,
            has_leases: false,
        };
        self.set(lock, rows);
        Ok(())
    }

    pub(crate) fn set(&mut self, lock: Lock, rows: &mut Rows) {
        rows.put(rows.keys.first(LOCK), lock.encode());
        (self.current, self.is_changed) = (Some(lock), true);
    }

    /// Removes the lock with this nonce, if it exists.
    pub(crate) fn end(&mut self, nonce: u64, rows: &mut Rows) {
        if let Ok(lock) = self.held_by(nonce) {
            rows.delete(rows.keys.first(LOCK));
            (self.current, self.is_changed) = (None, true);
            self.has_garbage |= lock.pieces > 0;
        }
    }
}

impl Table for LockTable {
    fn load(&mut self, read: &dyn Read, keys: Keys, meta: &Meta) -> Result<(), EngineError> {
        self.current = Lock::read(read, keys)?;
        self.is_changed = true;
        let end = DraftKeys(keys, self.first_live(meta.index)).of(&[]);
        // Damaged garbage must not prevent a start.
        self.has_garbage = read.scan(&keys.first(DRAFT), &end).next().is_some();
        Ok(())
    }

    fn publish(&mut self, audience: &Audience, _: Index) {
        if std::mem::take(&mut self.is_changed) {
            audience.store.write_lock().publish(self.current);
            audience.store.request_upkeep();
        }
    }
}
