//! A group whose state machine cannot apply the next entry yet. Votes, heartbeats and appends continue.
//!
//! A read may skip that entry only if no member has ever applied it. The only member of a group knows that by itself; a leader has to ask
//! all others for [`Group::exposed`]. Any other read waits, or fails with an [`Obstacle`] if the pause will not end by itself.

use std::sync::Arc;

use flotilla_machine::group::move_entries;

use super::{Group, GroupError};
use crate::core::Core;
use crate::{Index, Pause, StateMachine};

/// Why a group applies nothing until an operator acts.
#[derive(Clone, Debug)]
pub enum Obstacle {
    /// The next entry needs about this many bytes of free disk space.
    Space(u64),
    /// It needs damaged data. The text names the file.
    Damage(Arc<str>),
}

/// Whether no other member can have applied an entry that this one has not.
pub(super) fn is_alone(core: &Core) -> bool {
    core.status().is_sole_voter
        && core.membership().members().len() == 1
        && !core.change_in_progress()
}

impl<S: StateMachine> Group<S> {
    #[inline]
    pub(super) fn poll_pause(&mut self) -> Result<(), GroupError> {
        self.pause = self.machine.pause();
        if self.pause.is_none() && self.rejections.is_idle() {
            return Ok(());
        }
        self.continue_pause()
    }

    #[cold]
    fn continue_pause(&mut self) -> Result<(), GroupError> {
        self.poll_rejection()?;
        if self.is_stuck() {
            // They take effect once an operator has acted, which may take longer than any caller waits.
            self.forget_from(Index::ZERO);
        }
        if self.pause.is_some() && self.read_index() == self.applied {
            self.release_reads_before(u64::MAX);
        }
        Ok(())
    }

    fn is_stuck(&self) -> bool {
        self.pause.is_some_and(|pause| pause != Pause::Working)
    }
}

impl<S: StateMachine> Group<S> {
    /// Why the state machine applies nothing at the moment.
    #[inline]
    #[must_use]
    pub fn pause(&self) -> Option<Pause> {
        self.pause
    }

    /// None unless the group is paused for lack of space, or by damage.
    #[must_use]
    pub fn obstacle(&self) -> Option<Obstacle> {
        self.is_stuck().then(|| match &self.rejections.damage {
            Some(text) => Obstacle::Damage(Arc::clone(text)),
            None => Obstacle::Space(self.machine.space_needed()),
        })
    }

    /// Calls [`move_entries`] for a stopped group of one member.
    pub fn move_waiting_entries(&mut self) {
        let is_stopped = matches!(self.pause, Some(Pause::Damaged | Pause::Starved));
        let Some(bytes) = (self.log_bytes).filter(|_| is_stopped && is_alone(&self.core)) else {
            return;
        };
        if !self.rejections.is_unmovable {
            self.rejections.is_unmovable = !move_entries(&self.log, self.id, self.applied, bytes);
        }
    }

    /// No client has seen the effect of a later entry at this member, in this run or an earlier one.
    #[must_use]
    pub fn exposed(&self) -> Index {
        match self.status().guarded {
            // It may have applied the entries that it has lost.
            true => Index(u64::MAX),
            false => self.exposed.max(self.applied),
        }
    }

    /// Whether the next entry is of the current term, and only the other current members can have applied it.
    #[must_use]
    pub fn is_next_unseen(&self) -> bool {
        self.exposed() == self.applied
            && !self.change_in_progress()
            && self.log.term_at(self.id, self.applied.next()) == Some(self.status().term)
    }

    /// The index that the reads of a sole voter wait for: the commit index, unless nobody can have seen the effect of a paused entry.
    #[inline]
    #[must_use]
    pub fn read_index(&self) -> Index {
        match self.pause.is_some() && is_alone(&self.core) && self.is_next_unseen() {
            true => self.applied,
            false => self.commit,
        }
    }

    /// Whether linearizable reads have to fail with the [`Obstacle`].
    #[inline]
    #[must_use]
    pub fn refuses_reads(&self) -> bool {
        self.is_stuck() && self.read_index() > self.applied
    }

    /// Whether confirmed reads wait for the state machine.
    #[must_use]
    pub fn has_waiting_reads(&self) -> bool {
        !self.reads.is_empty()
    }

    /// Takes the tokens of those reads. They get no event.
    pub fn take_waiting_reads(&mut self) -> Vec<u64> {
        self.reads.drain(..).map(|(_, token)| token).collect()
    }

    /// Serves those with a lower token from the applied state. The caller knows that no member was further when they started.
    pub fn release_reads_before(&mut self, token: u64) {
        for read in self.reads.iter_mut().filter(|read| read.1 < token) {
            read.0 = Index::ZERO;
        }
        self.release_reads();
    }
}
