//! A session's rows of `pg_locks`. The oracle knows only the hashes of names, so each session lists its own locks.
//!
//! As in PostgreSQL, the lock of a row appears only while a session waits for it.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use flotilla_sql_store::Mode;
use flotilla_sql_types::{Result, Value};

use super::listed_sessions::Listed;
use crate::schema::system::{Rows, row};

const PG_CLASS: i64 = 1259;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Target {
    Relation(u32),
    Descriptor(u32),
    Advisory(i64, bool),
    Row,
    Name,
    /// The end of other transactions.
    Transactions,
}

#[derive(Clone, Default)]
pub(super) struct Lists {
    /// Each with the mark of its savepoint.
    pub(super) transaction: Vec<((Target, Mode), u32)>,
    pub(super) session: BTreeSet<(Target, Mode)>,
    /// The first lock of the request in flight.
    pub(super) awaited: Option<(Target, Mode)>,
    /// The timestamps of the snapshots that the open transaction has exported.
    pub(super) exported: BTreeSet<u64>,
}

#[derive(Default)]
pub(super) struct ListedLocks(Mutex<Lists>);

impl ListedLocks {
    pub(super) fn lists(&self) -> MutexGuard<'_, Lists> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// As [`Listed::locks`].
    pub(super) fn list(&self) -> Vec<(Target, Mode, bool)> {
        let Lists {
            transaction,
            session: mut held,
            awaited,
            ..
        } = self.lists().clone();
        held.extend(transaction.iter().map(|lock| lock.0));
        let all = held.iter().chain(&awaited).enumerate();
        all.map(|(at, &(target, mode))| (target, mode, at < held.len()))
            .collect()
    }
}

impl Target {
    /// Its `locktype`, which is also the name of the wait for it.
    pub(super) fn kind(self) -> &'static str {
        match self {
            Self::Relation(_) => "relation",
            Self::Advisory(..) => "advisory",
            Self::Row => "tuple",
            Self::Transactions => "virtualxid",
            Self::Descriptor(_) | Self::Name => "object",
        }
    }
}

impl Listed {
    pub(super) fn describe_locks(&self, database: u32, rows: &mut Rows) -> Result<()> {
        for &(target, mode, is_granted) in &self.locks {
            let (relation, key) = match target {
                Target::Relation(oid) => (Some(oid), None),
                Target::Advisory(key, is_pair) => (None, Some((key, 1 + i32::from(is_pair)))),
                Target::Descriptor(oid) => (None, Some((PG_CLASS << 32 | i64::from(oid), 0))),
                Target::Row | Target::Name | Target::Transactions => (None, None),
            };
            row!(
                rows,
                pg_locks,
                locktype = target.kind(),
                database = database,
                relation = relation,
                page = Value::Null,
                tuple = Value::Null,
                transactionid = Value::Null,
                classid = key.map(|key| (key.0 >> 32) as u32),
                objid = key.map(|key| key.0 as u32),
                objsubid = key.map(|key| key.1),
                pid = self.process_id,
                mode = format!("{mode:?}Lock"),
                granted = is_granted
            );
        }
        Ok(())
    }
}
