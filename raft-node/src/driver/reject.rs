//! Rejects a committed command that the only member of a group cannot apply, because of damage or for lack of space.
//!
//! Nobody has seen such an entry if this run has appended it. So the member replaces it in the log with an empty entry, durably, before it
//! responds or applies anything else. Replays, backups and future members then agree that the command did nothing. An entry of an earlier
//! run may have been acknowledged, and is never replaced: the group pauses before it.
//!
//! A replacement rewrites all later entries. Where that gets too expensive, or the log lacks the space, it empties their commands too, and
//! their callers may retry.

use std::sync::Arc;

use bytes::Bytes;
use raft_log::{ErrorKind, Record, Ticket, WriteBatch};

use super::pause::is_alone;
use super::{Event, Group, GroupError};
use crate::core::DropReason;
use crate::{ApplyError, Entry, Index, Pause, StateMachine};

/// The rejections in one tail of the log stop keeping its commands once they have rewritten this much.
const REWRITTEN_BYTES_MAX: usize = 4 << 20;
/// More than an entry takes in the log beside its payload.
const ENTRY_BYTES: usize = 64;

/// The rejection of the entry after the applied one.
enum Rejection<O> {
    /// The log has not accepted the replacement yet.
    Decided(O),
    /// With the index after which all entries were emptied, and the last of those.
    Queued(O, Ticket, (Index, Index)),
}

pub(super) struct Rejections<O> {
    current: Option<Box<Rejection<O>>>,
    /// The next entry needs damaged data, and cannot be rejected.
    pub(super) damage: Option<Arc<str>>,
    /// A slice up to here has failed, so its entries are applied one by one.
    pub(super) suspect: Index,
    /// The last entry of the last rewrite, and the bytes of the rewrites that overlapped up to it.
    rewritten: (Index, usize),
    /// The waiting entries are too long for [`Group::move_waiting_entries`], or cannot be read.
    pub(super) is_unmovable: bool,
}

impl<O> Rejections<O> {
    pub(super) fn new() -> Self {
        Self {
            current: None,
            damage: None,
            suspect: Index::ZERO,
            rewritten: (Index::ZERO, 0),
            is_unmovable: false,
        }
    }

    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.current.is_none() && self.damage.is_none()
    }
}

fn log_bytes(entries: &[Entry]) -> usize {
    let sizes = entries.iter().map(|entry| entry.payload.len());
    sizes.sum::<usize>() + (entries.len() + 1) * ENTRY_BYTES
}

impl<S: StateMachine> Group<S> {
    /// Rolls back a slice that has failed, and keeps the outputs of the entries that took effect.
    #[cold]
    pub(super) fn recover(
        &mut self,
        error: ApplyError,
        entries: &[Entry],
    ) -> Result<(), GroupError> {
        let is_alone = self.membership().members().len() == 1 && !self.change_in_progress();
        let output = is_alone.then(|| self.machine.roll_back(&error, entries));
        let applied = self.machine.applied().index;
        let done = entries.partition_point(|entry| entry.index <= applied);
        let Some(output) = output.flatten().filter(|_| done <= self.outputs.len()) else {
            return Err(GroupError::Apply(error));
        };
        self.outputs.truncate(done);
        if done > 0 || self.applied >= self.rejections.suspect {
            self.rejections.suspect = entries.last().map_or(applied, |entry| entry.index);
        } else if self.is_next_unseen() {
            self.rejections.current = Some(Box::new(Rejection::Decided(output)));
        } else {
            self.rejections.damage = Some(error.0.to_string().into());
        }
        Ok(())
    }

    /// Starts or continues a rejection, and updates the pause.
    pub(super) fn poll_rejection(&mut self) -> Result<(), GroupError> {
        if self.rejections.damage.is_some() {
            self.pause = Some(Pause::Damaged);
            return Ok(());
        }
        let mut current = self.rejections.current.take().map(|boxed| *boxed);
        let may_reject = is_alone(&self.core) && self.is_next_unseen();
        if may_reject && self.pause == Some(Pause::Starved) {
            current = self.machine.abandon().map(Rejection::Decided);
            self.pause = self.machine.pause();
        }
        current = match current {
            Some(Rejection::Decided(output)) if may_reject => Some(self.replace_next(output)?),
            Some(Rejection::Decided(_)) => None,
            other => other,
        };
        match current {
            Some(Rejection::Queued(output, ticket, emptied)) if self.sync(ticket)? => {
                self.report_rejection(output, emptied);
            }
            Some(waiting) => {
                self.rejections.current = Some(Box::new(waiting));
                self.pause = Some(Pause::Full);
            }
            None => {}
        }
        Ok(())
    }

    /// False while the batch waits for space.
    fn sync(&self, ticket: Ticket) -> Result<bool, GroupError> {
        match self.log.wait(ticket) {
            Err(error) if error.kind() == ErrorKind::Full => Ok(false),
            synced => Ok(synced.map(|()| true)?),
        }
    }

    /// Queues the replacement as one atomic batch, if the log has room for it.
    fn replace_next(&mut self, output: S::Output) -> Result<Rejection<S::Output>, GroupError> {
        let info = self.log.group(self.id).expect("the log has the entry");
        let (first, last) = (self.applied.next(), info.last_index);
        let mut entries = self.log.entries(self.id, first..last.next(), usize::MAX)?;
        let found = entries.last().map(|entry| entry.index);
        assert_eq!(found, Some(last), "no later entry is dropped");
        entries[0].payload = Bytes::new();
        let (end, bytes) = self.rejections.rewritten;
        let spent = if first <= end { bytes } else { 0 };
        let mut kept = last;
        if spent > REWRITTEN_BYTES_MAX || !self.log.claim(log_bytes(&entries)) {
            // A response may rely on an entry that was previewed.
            kept = first.max(self.previews.index);
            for entry in entries.iter_mut().filter(|entry| entry.index > kept) {
                entry.payload = Bytes::new();
            }
            if !self.log.claim(log_bytes(&entries)) {
                return Ok(Rejection::Decided(output));
            }
        }
        self.rejections.rewritten = (last, spent + log_bytes(&entries));
        let mut batch = WriteBatch::new();
        batch.push(self.id, Record::Truncate(first));
        batch.push(self.id, Record::Entries(entries));
        let ticket = self.log.enqueue_accepted(batch)?;
        Ok(Rejection::Queued(output, ticket, (kept, last)))
    }

    fn report_rejection(&mut self, output: S::Output, (kept, last): (Index, Index)) {
        let (rejected, mut output) = (self.applied.next(), Some(output));
        self.proposals.retain(|&(index, _, token)| {
            let event = match output.take_if(|_| index == rejected) {
                Some(output) => Event::Applied(token, output),
                None if kept < index && index <= last => Event::Dropped(token, DropReason::Busy),
                None => return true,
            };
            self.events.push(event);
            false
        });
    }
}
