//! Serves the reads of a group whose state machine is paused before a committed entry.
//!
//! A read may skip that entry if no member had applied it when the read started. So the leader polls all other members, learners too. If
//! one is further, is down, or is of a release without this call, the reads wait for the entry. If the pause needs an operator, they fail.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, channel};

use bytes::Bytes;
use raft_log::{GroupId, Index};
use raft_node::core::Role;
use raft_node::driver::{GroupError, Obstacle};
use raft_node::{Pause, StateMachine};

use super::HostCore;
use crate::{HostError, Promise};

/// The call that asks a member for its exposed index (u64 LE). No protobuf message starts with a zero byte.
pub(super) const EXPOSED: &[u8] = b"\0exposed";

/// One round of calls to all other members.
struct Poll {
    applied: Index,
    /// Reads with a lower token started before the calls.
    token: u64,
    /// The members that are not known to be at or before `applied`.
    missing: usize,
    responses: Receiver<Result<Bytes, HostError>>,
}

/// What one group keeps for its pauses.
#[derive(Default)]
pub(super) struct Paused {
    /// Preview barriers that arrived in this turn and share one round, and whether one of them covers proposals.
    arrived: (Vec<Promise<()>>, bool),
    /// Those that have started, by token.
    previews: BTreeMap<u64, Vec<Promise<()>>>,
    poll: Option<Poll>,
    has_logged_damage: bool,
}

impl Paused {
    pub(super) fn add_preview(&mut self, done: Promise<()>, covers_proposals: bool) {
        self.arrived.0.push(done);
        self.arrived.1 |= covers_proposals;
    }

    #[inline]
    pub(super) fn has_arrivals(&self) -> bool {
        !self.arrived.0.is_empty()
    }
}

fn error_of(obstacle: Obstacle) -> HostError {
    match obstacle {
        Obstacle::Space(bytes) => HostError::NeedsSpace(bytes),
        Obstacle::Damage(text) => HostError::Damaged(text),
    }
}

impl<S: StateMachine> HostCore<S> {
    /// Why a group accepts no proposal during its pause.
    pub(super) fn refusal(&mut self, group: GroupId) -> Option<HostError> {
        match self.slot(group).group.obstacle()? {
            Obstacle::Space(_) => self.full.then_some(HostError::NoSpace),
            damage => Some(error_of(damage)),
        }
    }

    /// Starts the barriers that have arrived at an awake group.
    pub(super) fn start_previews(&mut self, n: usize) {
        let token = self.token();
        let slot = self.slots.awake(n);
        let (waiters, covers_proposals) = std::mem::take(&mut slot.paused.arrived);
        slot.paused.previews.insert(token, waiters);
        slot.group.start_preview(token, covers_proposals);
    }

    /// Runs after the groups' status is published.
    #[inline]
    pub(super) fn serve_paused(&mut self, now: u64) -> Result<(), GroupError> {
        for n in 0..self.slots.awake_len() {
            let slot = self.slots.awake(n);
            let pause = slot.group.pause();
            if !slot.paused.previews.is_empty() {
                self.finish_previews(n)?;
            }
            match pause {
                None => {}
                Some(Pause::Working) => self.poll_members(now, n),
                Some(_) => self.fail_reads(now, n),
            }
        }
        Ok(())
    }

    fn finish_previews(&mut self, n: usize) -> Result<(), GroupError> {
        let slot = self.slots.awake(n);
        for (token, has_passed) in slot.group.finish_previews()? {
            let status = slot.group.status();
            let outcome = match slot.group.obstacle() {
                _ if has_passed => Ok(()),
                Some(obstacle) if status.role == Role::Leader => Err(error_of(obstacle)),
                _ => Err(HostError::NotLeader(status.leader)),
            };
            for done in slot.paused.previews.remove(&token).into_iter().flatten() {
                done.answer(outcome.clone());
            }
        }
        Ok(())
    }

    #[cold]
    fn fail_reads(&mut self, now: u64, n: usize) {
        let slot = self.slots.awake(n);
        let obstacle = slot.group.obstacle().filter(|_| slot.group.refuses_reads());
        let (Some(error), group) = (obstacle.map(error_of), slot.group.id()) else {
            return;
        };
        if matches!(error, HostError::Damaged(_))
            && !std::mem::replace(&mut slot.paused.has_logged_damage, true)
        {
            tracing::error!(%group, %error, "writes and linearizable reads of this group fail");
        }
        slot.published.fail_readers(&error);
        for token in slot.group.take_waiting_reads() {
            for done in self.reads.remove(&token).into_iter().flatten() {
                done.answer(Err(error.clone()));
            }
            if let Some(forwarder) = &mut self.forwarder
                && let Some(route) = forwarder.routes.remove(&token)
            {
                forwarder.dropped(now, group, route);
            }
        }
    }

    #[cold]
    fn poll_members(&mut self, now: u64, n: usize) {
        let slot = self.slots.awake(n);
        let (group, status, applied) = (slot.group.id(), slot.group.status(), slot.group.applied());
        let poll = slot.paused.poll.take();
        if status.role != Role::Leader || self.forwarder.is_none() || !slot.group.is_next_unseen() {
            return;
        }
        if let Some(mut poll) = poll.filter(|poll| poll.applied == applied) {
            for response in poll.responses.try_iter() {
                // After a timeout, the next turn starts another poll.
                let Ok(response) = response else { return };
                let exposed = <[u8; 8]>::try_from(&response[..]).map(u64::from_le_bytes);
                poll.missing -= usize::from(exposed.is_ok_and(|index| index <= applied.0));
            }
            if poll.missing > 0 {
                slot.paused.poll = Some(poll);
                return;
            }
            slot.group.release_reads_before(poll.token);
        }
        if !slot.group.has_waiting_reads() {
            return;
        }
        let members = slot.group.membership().members().into_iter();
        let others: Vec<_> = members.filter(|id| *id != status.id).collect();
        let (sender, responses) = channel();
        slot.paused.poll = Some(Poll {
            applied,
            token: self.next_token,
            missing: others.len(),
            responses,
        });
        for to in others {
            let sender = sender.clone();
            // The poll may have ended by then.
            let reply = Promise::new(Box::new(move |response| drop(sender.send(response))));
            self.take_call(now, (group, Some(to)), Bytes::from_static(EXPOSED), reply);
        }
    }
}
