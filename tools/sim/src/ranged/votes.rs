//! Checks by the messages of all groups that a member has one vote in a term, and a term one leader.
//!
//! It remembers across moves: a replica that returns to a store is the same member as the one that left it.

use std::collections::BTreeMap;

use raft_log::{GroupId, NodeId, Term};
use raft_node::core::{Body, Message};

use super::post::name;

#[derive(Default)]
pub(super) struct Votes {
    given: BTreeMap<(GroupId, Term, NodeId), NodeId>,
    leaders: BTreeMap<(GroupId, Term), NodeId>,
}

impl Votes {
    pub(super) fn sent(&mut self, group: GroupId, from: NodeId, to: NodeId, message: &Message) {
        let term = message.term;
        match message.body {
            Body::VoteReply { granted: true } => {
                let first = *self.given.entry((group, term, from)).or_insert(to);
                assert!(
                    first == to,
                    "votes: store {from} votes for {first} and for {to} in term {term} of {}",
                    name(group)
                );
            }
            Body::Append { .. } | Body::Heartbeat { .. } => {
                let first = *self.leaders.entry((group, term)).or_insert(from);
                assert!(
                    first == from,
                    "votes: stores {first} and {from} both lead term {term} of {}",
                    name(group)
                );
            }
            _ => {}
        }
    }
}
