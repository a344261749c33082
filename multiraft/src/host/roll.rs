//! Groups that join and leave a host that runs, and members that join and leave its groups.

use raft_log::{GroupId, Term};
use raft_node::StateMachine;
use raft_node::core::{Change, Membership, Role};

use super::HostCore;
use crate::{HostError, Promise};

impl<S: StateMachine> HostCore<S> {
    /// Takes on the groups that were opened while this host runs.
    pub(super) fn take_newcomers(&mut self) {
        for (group, reply) in self.newcomers.take() {
            let id = group.id();
            let published = self.slots.add(group);
            if let Some(forwarder) = &mut self.forwarder {
                forwarder.add(id);
            }
            // A reader that finds it there sees it as it is.
            self.publish();
            self.directory.insert(id, published);
            reply.answer(Ok(()));
        }
    }

    /// Lets the groups go that were asked to leave in this turn.
    pub(super) fn let_go(&mut self, now: u64) {
        for (group, reply) in std::mem::take(&mut self.leaving) {
            reply.answer(self.remove(now, group));
        }
    }

    fn remove(&mut self, now: u64, group: GroupId) -> Result<(), HostError> {
        self.slots.place(group).ok_or(HostError::NoGroup)?;
        if let Some(keeper) = &mut self.keeper
            && !keeper.forget(group)
        {
            return Err(HostError::Busy);
        }
        self.slot(group).group.give_up();
        self.answer(now);
        self.directory.remove(group);
        let slot = self.slots.remove(group);
        slot.published.stop();
        for (_, ids) in &mut self.inflight {
            ids.retain(|(id, _)| *id != group);
        }
        if let Some(forwarder) = &mut self.forwarder {
            forwarder.remove(group);
        }
        if let Some(stores) = &mut self.stores {
            let me = slot.group.status().id;
            stores.replace(&slot.members, &Membership::default(), me);
        }
        Ok(())
    }

    pub(super) fn change_members(
        &mut self,
        group: GroupId,
        term: Option<Term>,
        change: Change,
        reply: Promise<S::Output>,
    ) {
        let status = self.slot(group).group.status();
        if term.is_some_and(|term| term != status.term) {
            return reply.answer(Err(HostError::NotLeader(status.leader)));
        }
        let token = self.expect_outcome(group, reply, None);
        self.slot(group).group.propose_change(token, change);
    }

    pub(super) fn settled_members(&self, group: GroupId) -> Result<(Term, Membership), HostError> {
        let group = &self.slots.get(group).ok_or(HostError::NoGroup)?.group;
        let status = group.status();
        if status.role != Role::Leader {
            return Err(HostError::NotLeader(status.leader));
        }
        if !status.committed_in_term || group.change_in_progress() {
            return Err(HostError::Busy);
        }
        Ok((status.term, group.membership().clone()))
    }
}
