//! The short form of a proposal and its [`Core::ready`], for an idle leader without other members.

use super::{Core, Inflight, PersistId, RoleState};
use crate::{Index, Term};

impl Core {
    /// The position of the next entry, if this member is alone, leads, and has applied its whole log.
    pub(crate) fn next_solo(&self) -> Option<(Index, Term)> {
        let RoleState::Leader(leader) = &self.role else {
            return None;
        };
        let last = self.log.last_index();
        let is_alone = self.membership.is_sole_voter(self.config.id)
            && self.membership.learners.is_empty()
            && !leader.changing
            && leader.transfer.is_none();
        let is_idle = self.applied == last && self.inflight.is_empty() && !self.hard_state_changed;
        (is_alone && is_idle && !self.sleep.asleep).then_some((last.next(), self.term))
    }

    /// Records that the caller has handed an entry to the log at [`Core::next_solo`].
    pub(crate) fn appended_solo(&mut self) -> PersistId {
        assert_eq!(
            self.log.last_term(),
            self.term,
            "a leader starts its term with an entry"
        );
        self.log.append_sent();
        let (id, last_index) = (self.next_persist, self.log.last_index());
        (self.next_persist, self.unsent) = (PersistId(id.0 + 1), last_index.next());
        self.inflight.push_back(Inflight {
            id,
            since: self.clock,
            last_index,
            own_vote: None,
        });
        id
    }
}
