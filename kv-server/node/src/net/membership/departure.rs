//! Removes one of two voters from the other groups first, and from the default group last.
//!
//! A group of two voters needs both to remove one of them. If the default group went first, the operator could switch the member off
//! while other groups still needed it, and nothing would show which member to start. In this order a crash leaves an ordinary member, and
//! starting it lets the removal finish. With more voters the order does not matter: the others are a majority in each group.
//!
//! The voter that stays drives the removal. It takes over the leadership of the default group, and records the *departing* member in
//! `PEERS`. From then on it asks that member to transfer its leaderships, and the keyspace reconciler and the balancer treat the member as
//! gone. The record outlives the request and a restart, and there is no way back: a group that has removed a member has forgotten which
//! of its forwarded commands were applied, so it must not add that member again.

use std::time::{Duration, Instant};

use prost::Message;
use raft_log::NodeId;
use tracing::{info, warn};

use super::{Request, Work};
use crate::net::book::MemberBook;
use flotilla_local::config::DATA_GROUP;
use flotilla_local::support::clock::now;
use flotilla_proto::peer::{HandOverCall, MemberCall, member_call::Op};

/// Between two requests to the departing member. The keyspace reconciler of that member retries its own work only in longer pauses.
const ASK_EVERY: Duration = Duration::from_secs(1);
/// If no group removes the member for so long, the default group goes ahead.
const STALL_MAX: Duration = Duration::from_secs(60);

/// The progress of a departure in this process.
#[derive(Clone, Copy)]
pub(super) struct Departure {
    /// The groups that still count on the member, and since when there are so few.
    groups: (usize, Instant),
    ask_at: Instant,
}

impl Work {
    /// Whether the removal of a member has to wait for the other groups. The first call begins the departure.
    pub(super) fn waits_for_departure(&mut self, id: NodeId) -> bool {
        let (me, peers) = (self.parts.me, &self.parts.peers);
        if peers.departing() == Some(id) {
            let is_stalled = |known: Departure| known.groups.1 + STALL_MAX <= now();
            return self.is_counted_on(id) && !self.departure.is_some_and(is_stalled);
        }
        let voters = self.roster.members.iter().filter(|member| member.votes);
        let voters: Vec<_> = voters.map(|member| member.id).collect();
        let other = match voters[..] {
            [one, other] | [other, one] if one == me && voters.contains(&id) => other,
            _ => return false,
        };
        let can_follow = self.linked().contains_key(&other);
        if !self.parts.rules.strict || !can_follow || !self.is_counted_on(id) {
            return false;
        }
        if id == me {
            // The caller asks the next leader.
            self.parts.handle.transfer(DATA_GROUP, other);
            return true;
        }
        if let Err(error) = peers.note_departing(Some(id)) {
            warn!(%error, "cannot record a departing member; removing it from the default keyspace first");
            return false;
        }
        info!(member = %id, "removing a member from the other keyspaces and ranges first");
        true
    }

    /// Continues the recorded departure, whether or not a client still waits for it.
    pub(super) fn drive_departure(&mut self) {
        let Some(id) = self.parts.peers.departing() else {
            self.departure = None;
            return;
        };
        let (handle, now) = (&self.parts.handle, now());
        let groups = handle.groups().into_iter();
        let groups = groups.filter(|group| *group != DATA_GROUP && handle.counts_on(*group, id));
        let groups = groups.count();
        let departure = self.departure.get_or_insert(Departure {
            groups: (groups, now),
            ask_at: now,
        });
        if groups < departure.groups.0 {
            departure.groups = (groups, now);
        }
        if departure.ask_at > now {
            return;
        }
        departure.ask_at = now + ASK_EVERY;
        if self.roster.table.removed.contains_key(&id) {
            if let Err(error) = self.parts.peers.note_departing(None) {
                warn!(%error, "cannot record the end of a member's removal; retrying");
            }
            return;
        }
        let call = HandOverCall {
            to: self.parts.me.0,
        }
        .encode_to_vec();
        handle.call_member(DATA_GROUP, id, call.into(), Box::new(drop));
        let is_idle = self.waiting.is_empty() && self.proposed.is_none();
        if is_idle && self.leads() && !self.waits_for_departure(id) {
            // The client has given up, or this member has restarted. The number of its request is not known any more.
            let call = MemberCall {
                request: u64::MAX,
                op: Some(Op::Remove(id.0)),
            };
            let (reply, until) = (Box::new(drop), now + self.parts.patience);
            self.waiting.push_back(Request { call, reply, until });
        }
    }
}
