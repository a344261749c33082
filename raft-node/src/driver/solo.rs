//! One proposal to an idle group without other members. It skips the buffers that batch proposals.

use bytes::Bytes;
use raft_log::Ticket;

use super::{Event, Group};
use crate::core::PersistId;
use crate::{Entry, EntryKind, StateMachine};

impl<S: StateMachine> Group<S> {
    /// Does [`Group::propose`] and [`Group::collect`], and enqueues the batch. The flag says that its ticket is complete already.
    ///
    /// # Errors
    /// It returns the payload if the group or the log has other work.
    pub fn propose_solo(
        &mut self,
        token: u64,
        payload: Bytes,
    ) -> Result<(PersistId, Ticket, bool), Bytes> {
        let is_idle = self.pause.is_none() && self.restore.is_none();
        let Some((index, term)) = self.core.next_solo().filter(|_| is_idle) else {
            return Err(payload);
        };
        let entry = Entry {
            index,
            term,
            kind: EntryKind::Normal,
            payload,
        };
        let (ticket, is_complete) = self
            .log
            .try_append(self.id, entry)
            .map_err(|entry| entry.payload)?;
        self.proposals.push_back((index, term, token));
        Ok((self.core.appended_solo(), ticket, is_complete))
    }

    /// Takes the output of a proposal, if that leaves the group without work.
    pub fn take_solo(&mut self, token: u64) -> Option<S::Output> {
        let is_last = self.events.len() == 1 && self.pause.is_none();
        match self.events.pop()? {
            Event::Applied(of, output) if of == token && is_last => Some(output),
            other => {
                self.events.push(other);
                None
            }
        }
    }
}
