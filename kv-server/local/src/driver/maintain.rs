//! The work that time causes. A writer does it in its first turn of each tick, and the worker does it when nobody writes.

use std::sync::atomic::Ordering;

use flotilla_machine::group::move_entries;
use flotilla_machine::{StateMachine, TICK_MS};
use raft_log::{Base, ErrorKind, Index, Record, WriteBatch};

use super::group::{Group, POLL_TICKS};
use super::{Failure, Local, NEVER, State};
use crate::config::LOG_BYTES;

/// A write checks that the directory is still in place if the last check is older than this.
pub(super) const PROBE_TICKS: u64 = 250 / TICK_MS;
/// The interval at which a log within its budget is compacted, and at which the engine is asked to persist.
const REGULAR_TICKS: u64 = 1_000 / TICK_MS;
/// Fewer new bytes in the log do not wake the worker.
const UNCHECKED_BYTES_MAX: usize = 256 << 10;
/// Segments may take half of the budget above this.
const SEGMENT_MARGIN_BYTES: u64 = 2 << 20;

/// When the log is compacted next.
#[derive(Default)]
pub(super) struct LogKeeper {
    unchecked_bytes: usize,
    regular_at: u64,
    /// The first tick at which the engine may be asked to persist again.
    persist_at: u64,
    /// The log waits for the engine to persist.
    waits: bool,
}

impl LogKeeper {
    /// Returns the tick at which the log has to be checked, even if nobody writes.
    #[inline]
    pub(super) fn appended(&mut self, bytes: usize, now: u64) -> u64 {
        self.unchecked_bytes += bytes;
        if self.unchecked_bytes > UNCHECKED_BYTES_MAX {
            now + POLL_TICKS
        } else {
            NEVER
        }
    }
}

/// How much of the log is kept.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Keep {
    /// All of it while it is within its budget, since a damaged engine is rebuilt from it. Once it was cut, the same as `Needed`.
    Whole,
    /// The entries that the engine does not have durably.
    Needed,
}

impl Local {
    #[inline]
    pub(super) fn maintain_if_due(&self, state: &mut State) -> Result<(), Failure> {
        match self.now() {
            now if now > state.tick => self.maintain(state, now),
            _ => Ok(()),
        }
    }

    /// Does all that is due at this tick, and sets the next deadline. The commands that it proposes are in the queue afterwards.
    pub(super) fn maintain(&self, state: &mut State, now: u64) -> Result<(), Failure> {
        state.tick = now;
        self.dir.log.check_syncs()?;
        if now >= state.probe_at {
            state.probe_at = now + PROBE_TICKS;
            self.dir.probe()?;
        }
        self.unblock(state, now)?;
        state.due = if state.blocked.is_some() {
            now + POLL_TICKS
        } else {
            NEVER
        };
        for group in state.groups.values_mut() {
            if group.due <= now || group.published.wants_upkeep.load(Ordering::Acquire) {
                group.tick(self, now)?;
            }
            state.due = state.due.min(group.due.max(now + 1));
        }
        if !self.dir.config.read_only {
            state.due = self.keep_log(state, now)?.min(state.due);
        }
        Ok(())
    }

    /// Whether the log is above its budget. A restart may need all of it to rebuild a keyspace that is stuck, which raises the budget.
    pub(super) fn is_log_long(&self, state: &State) -> bool {
        let is_stuck = (state.groups.values()).any(|group| !group.published.is_current());
        self.dir.log.entry_bytes()
            > if is_stuck {
                LOG_BYTES
            } else {
                self.dir.log_budget()
            }
    }

    /// Bounds the log: asks the engine to persist, and compacts what it has. Returns the tick at which it has to look again.
    fn keep_log(&self, state: &mut State, now: u64) -> Result<u64, Failure> {
        let (log, engine) = (&self.dir.log, &self.dir.engine);
        let shortage = log.shortage();
        let is_full = shortage.is_some() || engine.out_of_space();
        let budget = self.dir.log_budget();
        log.limit_segments(budget.saturating_sub(SEGMENT_MARGIN_BYTES) / 2);
        let is_long = self.is_log_long(state);
        state.log.unchecked_bytes = 0;
        if is_long || state.log.waits || now >= state.log.regular_at {
            state.log.regular_at = now + REGULAR_TICKS;
            // A lack of file descriptors passes, so it is not worth the log.
            let lacks_space = is_full && !shortage.is_some_and(|why| why.is_out_of_files());
            if self.compact_log(
                state,
                if is_long || lacks_space {
                    Keep::Needed
                } else {
                    Keep::Whole
                },
            )? {
                state.log.persist_at = now;
            }
            let pinning = log.needs_compaction();
            let due_at = if is_full {
                1
            } else {
                self.dir.config.snapshot_entries
            };
            state.log.waits = false;
            for (id, group) in &mut state.groups {
                let (applied, pins) = (group.machine.applied().index, pinning.contains(id));
                let unpersisted = applied.0.saturating_sub(group.machine.durable_index().0);
                state.log.waits |= unpersisted >= due_at || (is_long && pins && unpersisted > 0);
                if pins && !group.published.is_current() && !group.is_unmovable {
                    group.is_unmovable = !move_entries(log, *id, applied, LOG_BYTES);
                }
            }
            if state.log.waits && now >= state.log.persist_at {
                state.log.persist_at = now + REGULAR_TICKS;
                engine.request_persist()?;
            }
        }
        Ok(match (is_full, state.log.waits) {
            (true, _) => now + REGULAR_TICKS,
            (false, true) => now + POLL_TICKS,
            (false, false) => NEVER,
        })
    }

    /// Moves the base of each keyspace's log. Returns whether it has moved any.
    pub(super) fn compact_log(&self, state: &State, keep: Keep) -> Result<bool, Failure> {
        let mut batch = WriteBatch::new();
        for (id, group) in &state.groups {
            if let Some(base) = self.next_base(group, keep) {
                batch.push(*id, Record::Compact(base));
            }
        }
        match (!batch.is_empty()).then(|| self.dir.log.write(batch)) {
            // The log keeps the batch for when it has space.
            Some(Err(error)) if error.kind() != ErrorKind::Full => Err(error.into()),
            written => Ok(written.is_some()),
        }
    }

    fn next_base(&self, group: &Group, keep: Keep) -> Option<Base> {
        let (id, index) = (
            group.published.keyspace.group,
            group.machine.durable_index(),
        );
        let info = self.dir.log.group(id)?;
        let is_whole = info.base.index <= info.snapshot.map_or(Index::ZERO, |it| it.index);
        if index <= info.base.index || (is_whole && keep == Keep::Whole) {
            return None;
        }
        let membership = match group.machine.applied().membership {
            // Only the newest one is known.
            Some((changed, _)) if changed > index => return None,
            Some((changed, membership)) if changed > info.base.index => membership.encode(),
            _ => info.base.membership,
        };
        let (term, creation) = (self.dir.log.term_at(id, index)?, info.base.creation);
        Some(Base {
            index,
            term,
            creation,
            membership,
        })
    }
}
