//! The short path for one proposal to an idle host without peers: append, wait for the log, apply, publish.
//!
//! It runs only in a tick that has had a whole turn, so no timer is due. After each step the host is in a state that a turn can
//! leave too, so turns finish whatever takes longer.

use bytes::Bytes;
use raft_log::{ErrorKind, GroupId};
use raft_node::StateMachine;
use raft_node::driver::GroupError;

use super::{HostCore, Proposal};
use crate::Promise;

/// How far the short path got.
pub(crate) enum Solo<O> {
    /// Nothing was proposed.
    Declined(Bytes),
    /// Turns have to finish the proposal, after [`HostCore::adopt_solo`].
    Started,
    Applied(O),
}

impl<S: StateMachine> HostCore<S> {
    /// Proposes a command and blocks for the log. `waited` is called after such a wait. After an error the outcome is unknown.
    pub(crate) fn propose_solo(
        &mut self,
        now: u64,
        group: GroupId,
        payload: Bytes,
        waited: &mut dyn FnMut(),
    ) -> Result<Solo<S::Output>, GroupError> {
        let token = self.token();
        let place = self.slots.place(group).filter(|_| {
            self.slots.now() == now
                // Then that turn has scheduled the housekeeping.
                && self.slots.is_dirty()
                && self.slots.awake_len() == 0
                && self.inflight.is_empty()
                && self.pauses.deadline().is_none()
                && !self.full
                && self.inbox.is_idle()
                && !(self.also_full)()
        });
        let Some(at) = place else {
            return Ok(Solo::Declined(payload));
        };
        self.slots.keep_dirty(at);
        let slot = self.slots.at(at);
        slot.pass(now);
        let (id, ticket, is_complete) = match slot.group.propose_solo(token, payload) {
            Ok(proposed) => proposed,
            Err(payload) => {
                // The tick may have given it work.
                self.slots.wake_at(at);
                return Ok(Solo::Declined(payload));
            }
        };
        if !is_complete {
            match self.log.wait_while(ticket, &mut || slot.group.prepare()) {
                Err(error) if error.kind() == ErrorKind::Full => {
                    self.inflight.push_back((ticket, vec![(group, id)]));
                    self.slots.wake_at(at);
                    return Ok(Solo::Started);
                }
                result => result?,
            }
            waited();
        }
        slot.group.persisted(id);
        slot.group.apply()?;
        if slot.may_keep_resting(now)
            && let Some(output) = slot.group.take_solo(token)
        {
            slot.published.advance(slot.group.applied());
            return Ok(Solo::Applied(output));
        }
        self.slots.wake_at(at);
        Ok(Solo::Started)
    }

    /// Registers the caller of the proposal that [`HostCore::propose_solo`] has just left unfinished.
    pub(crate) fn adopt_solo(&mut self, group: GroupId, mut reply: Promise<S::Output>) {
        reply.set_under_way(true);
        self.proposals.insert(
            self.next_token - 1,
            Proposal {
                group,
                reply,
                payload: None,
            },
        );
    }
}
