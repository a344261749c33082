//! Sends frequent read rounds to no more members than they need.
//!
//! The first round of a tick goes to all voters. If it ends within that tick, the later ones go only to the voters that ended it. The next
//! tick repeats an open round for all voters, so a failure of those delays a read by one tick. The rule for ending a round is the same.

use super::{Core, Membership};
use crate::NodeId;

#[derive(Default)]
pub(super) struct Thrifty {
    /// The next `ready` sends the newest round.
    pub(super) is_due: bool,
    first_of_tick: Option<u64>,
    fastest: Vec<NodeId>,
}

impl Thrifty {
    pub(super) fn start(&mut self, round: u64) {
        self.is_due = true;
        self.first_of_tick.get_or_insert(round);
    }

    pub(super) fn end(&mut self, round: u64, answered: impl Iterator<Item = NodeId>) {
        if self.first_of_tick == Some(round) {
            self.fastest.extend(answered);
        }
    }

    pub(super) fn is_narrow(&self) -> bool {
        !self.fastest.is_empty()
    }

    pub(super) fn asks(&self, id: NodeId, membership: &Membership) -> bool {
        membership.is_voter(id) && (!self.is_narrow() || self.fastest.contains(&id))
    }

    pub(super) fn tick(&mut self, has_open_round: bool) {
        self.is_due |= has_open_round && self.is_narrow();
        self.first_of_tick = None;
        self.fastest.clear();
    }
}

impl Core {
    /// It has no effect on a leader with leases.
    pub(crate) fn use_thrifty_rounds(&mut self) {
        self.is_thrifty = self.config.lease_ticks == 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_narrow_within_a_tick_and_widen_at_the_next() {
        let membership = Membership {
            learners: vec![NodeId(4)],
            ..Membership::of_voters([1, 2, 3].map(NodeId))
        };
        let asked = |thrifty: &Thrifty| [2, 3, 4].map(|id| thrifty.asks(NodeId(id), &membership));
        let mut thrifty = Thrifty::default();
        thrifty.start(1);
        thrifty.end(1, [NodeId(3)].into_iter());
        thrifty.start(2);
        assert_eq!(asked(&thrifty), [false, true, false]);
        thrifty.is_due = false;
        thrifty.tick(true);
        assert!(thrifty.is_due);
        thrifty.end(2, [NodeId(2)].into_iter());
        assert_eq!(asked(&thrifty), [true, true, false]);
    }
}
