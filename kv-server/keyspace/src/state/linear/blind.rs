//! The usual write of a lone database: a commit that only replaces rows of maps, and keeps no history.
//!
//! Such a commit needs no former row, no event and no table in memory, and its keys are sorted. So its writes become the engine's rows in one
//! pass, without a [`Writer`](crate::mvcc::write::Writer). Every other command, and every commit that fails, is left to `compute.rs`. A replay
//! gives the entry to the `Writer`, which makes the same rows.

use flotilla_engine::{Encoded, EngineError};
use flotilla_proto::etcdserverpb::TxnResponse;
use raft_log::{Index, Term};

use super::LinearMachine;
use crate::mvcc::cost::LIGHT_COST;
use crate::mvcc::read::header;
use crate::state::codec::{Latest, PREFIX, Past, version_bytes};
use crate::state::live::{self, may_be_map_row};
use crate::state::log_entry::{FORGETS, PlainCommit};
use crate::state::spill::KEY_COST;
use crate::state::tally::{Counted, Seen};
use crate::state::txn_entry::{Summary, keys_hold, writes};
use crate::state::types::CommandResult;

/// The numbers in front of a value seldom take more.
const NUMBERS_BYTES: usize = 12;

/// The rows of a commit, which nobody can read yet. Dropping it undoes the computing.
#[derive(Debug)]
pub struct BlindCommit {
    /// That of its entry.
    pub index: Index,
    revision: i64,
    rows: Encoded,
    puts: usize,
    deletes: usize,
}

impl BlindCommit {
    /// The answer to the caller, once it is logged and published.
    #[inline]
    #[must_use]
    pub fn result(&self) -> CommandResult {
        CommandResult::Txn(TxnResponse {
            header: header(self.revision),
            succeeded: true,
            responses: Vec::new(),
        })
    }
}

impl LinearMachine {
    /// Whether a commit of map rows changes nothing else, and only its conditions can make it fail.
    #[inline]
    fn takes_blind_commits(&self) -> bool {
        let (tables, Self { audience, meta, .. }) = (&self.tables, self);
        meta.past == Past::Gone
            && !self.counts_bytes
            && tables.map_rows_stand_alone(meta)
            && tables.alarms.is_empty()
            && tables.lock.check_free().is_ok()
            && !tables.lock.has_garbage
            && !tables.auth.state().is_enabled()
            && audience.store.forgets(&*audience.sinks.events)
    }

    /// Whether its reads are still current. A row that cannot be read counts as changed.
    #[inline]
    fn holds(&self, commit: &PlainCommit<'_>) -> bool {
        if commit.reads_all || commit.revision == self.meta.revision {
            return self.meta.revision <= commit.revision;
        }
        let changed_at = |key: &[u8]| {
            let record = self.keys.with_live(key, |row| self.engine.get(row))?;
            record.map_or(Ok(0), |record| Ok(live::numbers(&record)?.0.modified))
        };
        let has_same_maps = self.audience.store.descriptors_changed() <= commit.revision;
        matches!(keys_hold(commit.keys, has_same_maps, changed_at), Ok(true))
    }

    /// Computes a command that starts with the bit `forgets`, if it is such a commit, and succeeds. The driver logs the command as it is,
    /// and then calls [`Self::publish_blind`] before any other call.
    #[must_use]
    pub fn compute_blind(&self, payload: &[u8]) -> Option<BlindCommit> {
        let commit = PlainCommit::of(payload.strip_prefix(&FORGETS)?)?;
        // A replay must not take it for a large command, which needs disk space and files.
        let budget = self.large.limits.batch;
        if payload.len() > budget / 4 || !self.takes_blind_commits() {
            return None;
        }
        let summary = Summary::of_lists(&[commit.keys], commit.writes)?;
        let count = summary.writes;
        if summary.has_leases
            || summary.has_deadlines
            || count == 0
            || summary.items * LIGHT_COST > budget
        {
            return None;
        }
        let (revision, prefix) = (self.meta.revision + 1, self.keys.live_prefix());
        let mut rows = Encoded::with_capacity(
            count,
            commit.writes.len() + count * (PREFIX + NUMBERS_BYTES),
        );
        let (mut numbers, mut puts) = ([0; live::HEADER_BYTES_MAX], 0);
        for (sub, (key, put)) in (0..).zip(writes(commit.writes)) {
            if !may_be_map_row(key) {
                return None;
            }
            let Some((value, _)) = put else {
                rows.push([&prefix, key], None);
                continue;
            };
            let latest = Latest {
                modified: revision,
                created: revision,
                version: 1,
                lease: 0,
                bytes: version_bytes(value),
            };
            rows.push(
                [&prefix, key],
                Some([live::put_header(&mut numbers, latest, Some(sub)), value]),
            );
            puts += 1;
        }
        self.holds(&commit).then(|| BlindCommit {
            index: self.meta.index.next(),
            revision,
            rows,
            puts,
            deletes: count - puts,
        })
    }

    /// Makes the rows visible.
    ///
    /// # Errors
    /// The engine has failed.
    pub fn publish_blind(&mut self, term: Term, commit: BlindCommit) -> Result<(), EngineError> {
        let mut meta = self.meta.clone();
        (meta.index, meta.term, meta.revision, meta.bytes) =
            (commit.index, term, commit.revision, None);
        meta.forget();
        (self.engine).write_encoded(commit.rows, Some(meta.mark(self.options.group)))?;
        self.meta = meta;
        if commit.deletes > 0 {
            self.reclaim_after_deletions(commit.deletes * KEY_COST);
        }
        let (store, events) = (&self.audience.store, &self.audience.sinks.events);
        let mut counted = Counted::default();
        counted.add(Seen::Txn, 1);
        counted.add(Seen::Put, commit.puts as u64);
        counted.add(Seen::Delete, commit.deletes as u64);
        store.counters().add_all(&counted);
        store.counting().forget();
        store.publish(&self.meta);
        events.jumped(commit.revision);
        events.compacted(commit.revision);
        Ok(())
    }
}
