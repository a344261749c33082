//! Decides how much of its log a group keeps, and compacts the rest.

use raft_log::{Base, Record, WriteBatch};

use super::Group;
use crate::testing::{Bug, bug};
use crate::{Index, StateMachine};

impl<S: StateMachine> Group<S> {
    /// Keeps the log, of all groups together, to about so many bytes:
    ///
    /// - A member alone keeps it whole as long as it is not longer, since a lost state is rebuilt from it; once it was cut, only
    ///   what the state machine does not have durably.
    /// - One of several keeps [`super::GroupConfig::catch_up_entries`] for members that lag, as far as the newest `bytes` have them.
    ///
    /// Without this only the number of entries counts.
    pub fn keep_log_to(&mut self, bytes: u64) {
        self.log_bytes = Some(bytes);
    }

    /// Keeps the entries after an index for a reader, as far as the newest so many bytes of the log have them. A full disk overrides it.
    pub fn keep_log_after(&mut self, reader: Option<(Index, u64)>) {
        self.reader = reader;
    }

    /// The last index that the log need not keep once the state machine has it durably.
    fn spare(&self, full: bool) -> Index {
        let spare = self.spare_without_reader(full);
        match self.reader.filter(|_| !full) {
            Some((index, bytes)) => spare.min(index.max(self.log.last_before(self.id, bytes))),
            None => spare,
        }
    }

    fn spare_without_reader(&self, full: bool) -> Index {
        let alone = self.core.membership().members().len() == 1;
        // A want of file descriptors passes: it is not worth the log from which a damaged state is rebuilt.
        let needs_space = || {
            let why = self.log.shortage();
            !why.is_some_and(|why| why.is_out_of_files())
        };
        match self.log_bytes {
            _ if alone && full && needs_space() => self.applied,
            Some(bytes) if alone => {
                let is_kept = self.log.entry_bytes() <= bytes && self.is_whole();
                if is_kept {
                    self.base.index
                } else {
                    self.applied
                }
            }
            bytes => {
                let lagging = Index(self.applied.0.saturating_sub(self.catch_up_entries));
                let beyond =
                    bytes.map_or(Index::ZERO, |bytes| self.log.last_before(self.id, bytes));
                lagging.max(beyond).min(self.applied)
            }
        }
    }

    /// Whether the state can be made from the log, or from a snapshot and the log.
    fn is_whole(&self) -> bool {
        let snapshot = || self.log.group(self.id)?.snapshot;
        let begins = self.base.index;
        begins == Index::ZERO || snapshot().is_some_and(|snapshot| snapshot.index >= begins)
    }

    /// Whether the log could give something up if the state machine had more of it durably.
    #[must_use]
    pub fn waits_for_state(&self, full: bool) -> bool {
        self.spare(full) > self.base.index.max(self.machine.durable_index())
    }

    /// Adds the record that moves the log's base up to what the state machine has durably, less what is kept for members that
    /// lag or to rebuild the state from; on a full disk, a member that is alone keeps none of that. Does nothing when there is
    /// nothing to gain.
    pub fn compact(&mut self, batch: &mut WriteBatch, full: bool) {
        let durable = if bug(Bug::PurgeApplied) {
            self.applied
        } else {
            self.machine.durable_index()
        };
        let to = durable.min(self.spare(full));
        if to <= self.base.index || to < self.unknown_memberships_below {
            return;
        }
        let Some(term) = self.log.term_at(self.id, to) else {
            return;
        };
        while self
            .memberships
            .get(1)
            .is_some_and(|(index, _)| *index <= to)
        {
            self.memberships.pop_front();
        }
        let membership = self
            .memberships
            .front()
            .expect("the base has a membership")
            .1
            .encode();
        self.base = Base {
            index: to,
            term,
            creation: self.base.creation,
            membership,
        };
        batch.push(self.id, Record::Compact(self.base.clone()));
        self.core.compacted(to);
    }
}
