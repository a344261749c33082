//! A group whose state machine cannot apply the next entry yet. Votes, heartbeats and appends continue.

use super::Group;
use crate::core::Core;
use crate::{Index, Pause, StateMachine};

/// Whether no other member can have applied an entry that this one has not.
pub(super) fn is_alone(core: &Core) -> bool {
    core.status().is_sole_voter
        && core.membership().members().len() == 1
        && !core.change_in_progress()
}

impl<S: StateMachine> Group<S> {
    #[inline]
    pub(super) fn poll_pause(&mut self) {
        self.pause = self.machine.pause();
        if self.pause.is_none() {
            return;
        }
        if self.waits_for_space() {
            // They take effect when there is space, which may take longer than any caller waits.
            self.forget_from(Index::ZERO);
        }
        if self.read_index() == self.applied {
            self.reads.iter_mut().for_each(|read| read.0 = Index::ZERO);
            self.release_reads();
        }
    }

    /// True while nothing is applied for lack of disk space.
    #[doc(hidden)]
    #[must_use]
    pub fn waits_for_space(&self) -> bool {
        matches!(self.pause, Some(Pause::Full | Pause::Starved))
    }

    /// The index that the reads of a sole voter wait for: the commit index, unless nobody can have seen the effect of a paused entry.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn read_index(&self) -> Index {
        let is_unseen = self.pause.is_some_and(|pause| {
            // An entry of an earlier term may have been acknowledged before a restart.
            let term = self.log.term_at(self.id, self.applied.next());
            is_alone(&self.core) && (pause == Pause::Starved || term == Some(self.status().term))
        });
        if is_unseen { self.applied } else { self.commit }
    }
}
