//! Rejects a committed command that the only member of a group cannot apply.
//!
//! Nobody has seen such an entry if it is of the current term: there is no other member, and no earlier run can have acknowledged it. So
//! the member replaces it in the log with an empty entry, durably, before it responds. Replays, backups and future members then agree that
//! the command did nothing. An entry of an earlier term may have been acknowledged, and is never replaced.

use std::slice;

use bytes::Bytes;
use raft_log::{Record, WriteBatch};

use super::{Group, GroupError};
use crate::core::Membership;
use crate::{ApplyError, Entry, EntryKind, StateMachine};

impl<S: StateMachine> Group<S> {
    /// Finishes a slice that has failed with `error`, entry by entry.
    #[cold]
    pub(super) fn apply_or_reject(
        &mut self,
        error: ApplyError,
        entries: &[Entry],
        membership: Option<&Membership>,
    ) -> Result<(), GroupError> {
        let is_alone = self.membership().members().len() == 1 && !self.change_in_progress();
        if !is_alone || self.machine.roll_back(&error, entries).is_none() {
            return Err(GroupError::Apply(error));
        }
        let applied = self.machine.applied().index;
        let done = entries.partition_point(|entry| entry.index <= applied);
        self.outputs.truncate(done);
        for (at, entry) in entries.iter().enumerate().skip(done) {
            let one = slice::from_ref(entry);
            let Err(error) = self.machine.apply(one, membership, &mut self.outputs) else {
                continue;
            };
            let is_unseen = entry.term == self.status().term && entry.kind == EntryKind::Normal;
            let rejection = is_unseen.then(|| self.machine.roll_back(&error, one));
            let has_no_effect = self.machine.applied().index < entry.index;
            let Some(rejection) = rejection.flatten().filter(|_| has_no_effect) else {
                return Err(GroupError::Apply(error));
            };
            let payload = Bytes::new();
            let empty = Entry { payload, ..*entry };
            self.replace(empty.clone())?;
            (self.machine.apply(&[empty], None, &mut self.outputs)).map_err(GroupError::Apply)?;
            self.outputs.truncate(at);
            self.outputs.push(rejection);
        }
        Ok(())
    }

    /// Replaces an entry and keeps those after it, in one atomic batch.
    fn replace(&self, entry: Entry) -> Result<(), GroupError> {
        let info = self.log.group(self.id).expect("the log has the entry");
        let later = entry.index.next()..info.last_index.next();
        let mut batch = WriteBatch::new();
        batch.push(self.id, Record::Truncate(entry.index));
        let mut entries = vec![entry];
        if !later.is_empty() {
            entries.extend(self.log.entries(self.id, later, usize::MAX)?);
        }
        let last = entries.last().map(|entry| entry.index);
        assert_eq!(last, Some(info.last_index), "no later entry is dropped");
        batch.push(self.id, Record::Entries(entries));
        Ok(self.log.wait(self.log.enqueue_accepted(batch)?)?)
    }
}
