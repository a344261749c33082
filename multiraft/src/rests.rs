//! How long a member is left alone after a snapshot did not get to it.
//!
//! A member whose disk refuses the file would otherwise be sent it again with each sign of life. So each failure in a row
//! doubles the pause, up to a bound. The pauses are short again after a snapshot was taken, and when the member says that it
//! has room or comes back.

use std::collections::BTreeMap;

use raft_log::{GroupId, NodeId};

use crate::TICK_MS;

/// Ticks of the first pause: 100 ms.
const TICKS_MIN: u64 = 100 / TICK_MS;
/// Ticks of the longest one: 10 s.
const TICKS_MAX: u64 = 10_000 / TICK_MS;

struct Rest {
    /// Ticks of the next pause.
    next: u64,
    /// When this one is over; none while the member is served.
    until: Option<u64>,
}

/// The members to which a snapshot of a group did not get since they last took one.
#[derive(Default)]
pub(crate) struct Rests(BTreeMap<(GroupId, NodeId), Rest>);

impl Rests {
    /// A snapshot did not get there.
    pub(crate) fn begin(&mut self, now: u64, group: GroupId, member: NodeId) {
        let rest = self.0.entry((group, member)).or_insert(Rest {
            next: TICKS_MIN,
            until: None,
        });
        rest.until = Some(now + rest.next);
        rest.next = (rest.next * 2).min(TICKS_MAX);
    }

    /// A snapshot was taken: the next failure is a first one.
    pub(crate) fn end(&mut self, group: GroupId, member: NodeId) {
        self.0.remove(&(group, member));
    }

    /// The member may take now what it refused: all its pauses are over, and the next ones are short.
    pub(crate) fn has_room(&mut self, now: u64, member: NodeId) {
        let own = self.0.iter_mut().filter(|((_, id), _)| *id == member);
        for (_, rest) in own {
            rest.next = TICKS_MIN;
            rest.until = rest.until.map(|_| now);
        }
    }

    /// A group leaves the host.
    pub(crate) fn forget(&mut self, group: GroupId) {
        self.0.retain(|(id, _), _| *id != group);
    }

    pub(crate) fn is_resting(&self, group: GroupId, member: NodeId) -> bool {
        let rest = self.0.get(&(group, member));
        rest.is_some_and(|rest| rest.until.is_some())
    }

    /// Takes the members whose pause is over; they are served again.
    pub(crate) fn take_over(&mut self, now: u64) -> Vec<(GroupId, NodeId)> {
        let over = self.0.iter_mut().filter_map(|(key, rest)| {
            let is_over = rest.until.is_some_and(|until| until <= now);
            is_over.then(|| {
                rest.until = None;
                *key
            })
        });
        over.collect()
    }

    /// When the next pause is over.
    pub(crate) fn deadline(&self) -> Option<u64> {
        self.0.values().filter_map(|rest| rest.until).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(1);
    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);

    /// The next pause of A, after which it is served.
    fn pause(rests: &mut Rests, now: u64) -> u64 {
        rests.begin(now, GROUP, A);
        assert!(rests.is_resting(GROUP, A));
        let until = rests.deadline().unwrap();
        assert!(rests.take_over(until - 1).is_empty());
        assert_eq!(rests.take_over(until), [(GROUP, A)]);
        assert!(!rests.is_resting(GROUP, A) && rests.deadline().is_none());
        until - now
    }

    #[test]
    fn pauses_double_up_to_their_bound_until_a_snapshot_is_taken() {
        let mut rests = Rests::default();
        let pauses: Vec<_> = (0..9).map(|now| pause(&mut rests, now * 2_000)).collect();
        assert_eq!(
            pauses,
            [10, 20, 40, 80, 160, 320, 640, TICKS_MAX, TICKS_MAX]
        );
        rests.end(GROUP, A);
        assert_eq!(pause(&mut rests, 0), TICKS_MIN);
    }

    #[test]
    fn member_that_has_room_again_rests_no_longer_and_others_do() {
        let mut rests = Rests::default();
        for now in 0..5 {
            pause(&mut rests, now * 1_000);
        }
        rests.begin(5_000, GROUP, A);
        rests.begin(5_000, GROUP, B);
        rests.has_room(5_001, A);
        assert_eq!(rests.take_over(5_001), [(GROUP, A)]);
        assert!(rests.is_resting(GROUP, B));
        rests.end(GROUP, B);
        assert_eq!(pause(&mut rests, 6_000), TICKS_MIN);
    }
}
