//! Carries the moves that the map names to their ends. The leader of the range does it, and any later leader goes on: each step follows from the
//! range's row and the members of its group alone.
//!
//! 1. The target is entered in the row, with a new number. Its store begins an empty, guarded log (`reconciler.rs`).
//! 2. Once it says so it becomes a learner, and gets a snapshot or the log.
//! 3. Once it may vote, one joint change promotes it and removes the source: the point of no return.
//! 4. The row keeps the stores that are members, and the others destroy their replicas.
//!
//! So the row always names all members of the group. A store goes from the row only when no leader can count on it any more: the leader reads
//! the map within its term, and finds afterwards that it still leads. Earlier leaders can commit nothing then, and later ones read a map in which
//! the move is at least as far.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use multiraft::ranged::{Ground as _, View as _};
use raft_log::{GroupId, NodeId};
use raft_node::core::{Change, ChangeStep, Membership};
use tracing::info;

use super::Placement;
use crate::ranged::map;
use flotilla_keyspace::mvcc::range::MAP_GROUP;
use flotilla_proto::range::{Move, Range, Replica};

/// Between two looks at the moves: at first, and when none has come further for a while.
const PAUSE: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(250);

#[derive(Debug, PartialEq)]
enum Step {
    /// Enter the target in the row.
    Enter(NodeId),
    /// Make it a learner, if it has begun this replica.
    Teach(Replica),
    /// Promote it, if it is ready, in the place of the source.
    Swap(Replica, Option<NodeId>),
    Remove(NodeId),
    End,
}

fn next_step(range: &Range, wish: Move, members: &Membership) -> Step {
    let (from, to) = (NodeId(wish.from), NodeId(wish.to));
    let source = members.contains(from).then_some(from);
    if to == NodeId::ZERO || members.is_voter(to) {
        let source = source.filter(|_| !wish.called_off && members.voters != [from]);
        return source.map_or(Step::End, Step::Remove);
    }
    match (
        wish.called_off,
        map::replica(range, to),
        members.contains(to),
    ) {
        (true, _, true) => Step::Remove(to),
        (true, _, false) => Step::End,
        (false, None, _) => Step::Enter(to),
        (false, Some(target), false) => Step::Teach(target),
        (false, Some(target), true) => Step::Swap(target, source),
    }
}

/// The map has changed.
pub(super) fn wish(placement: &Arc<Placement>) {
    placement.wish(&placement.tasks.moving, run);
}

async fn run(placement: Arc<Placement>) {
    let ranges = &placement.shared;
    let (mut seen, mut since) = (ranges.map(), ranges.runtime.now());
    while placement.tasks.moving.next_round() {
        let map = ranges.map();
        if !Arc::ptr_eq(&map, &seen) {
            (seen, since) = (Arc::clone(&map), ranges.runtime.now());
        }
        let held = map.moving.iter().filter(|id| ranges.handle.has(**id));
        let held: Vec<_> = held.copied().collect();
        if held.is_empty() {
            continue;
        }
        for range in held.into_iter().filter(|id| ranges.led(*id).is_some()) {
            if let Some(turn) = placement.reshaping.turn(range) {
                let own = Arc::clone(&placement);
                ranges.runtime.spawn(Box::pin(async move {
                    // A step that fails is found undone at the next look.
                    own.move_on(range).await;
                    drop(turn);
                }));
            }
        }
        placement.tasks.moving.wish();
        let pause = (ranges.runtime.since(since) / 8).clamp(PAUSE, PAUSE_MAX);
        if !ranges.runtime.sleep(pause).await {
            return;
        }
    }
}

impl Placement {
    async fn move_on(&self, group: GroupId) -> Option<()> {
        let leader = self.shared.led(group)?;
        let settled = self
            .shared
            .asked(|handle, reply| handle.settled_members(group, reply));
        let (term, members) = settled.await?;
        // Most calls find the target still copying, and need no quorum for that.
        let step = self
            .shared
            .map()
            .range(group)
            .and_then(|range| Some(next_step(range, range.r#move?, &members)))?;
        if let Step::Teach(target) | Step::Swap(target, _) = step {
            (self.is_ready(group, target).await? || matches!(step, Step::Teach(_))).then_some(())?;
        }
        self.shared.catch_up(MAP_GROUP).await?;
        let map = self.shared.applied_map().ok()?;
        let (_, range) = map.of(group)?.range(group)?;
        let wish = range.r#move?;
        // The members stay during a split, since the right half needs their votes.
        if !leader.ground().confirm(term).await
            || self.shared.view(group)?.standing().split.is_some()
        {
            return None;
        }
        let mut changed = range.clone();
        let steps = match next_step(range, wish, &members) {
            Step::Enter(to) => {
                changed.replicas.push(Replica {
                    member: to.0,
                    number: self.shared.timestamp().await?.0,
                    term: term.0,
                    leader: self.shared.me.0,
                });
                return self.shared.put_rows(map.replace(group, &changed)?).await;
            }
            Step::End => {
                (changed.replicas).retain(|replica| members.contains(NodeId(replica.member)));
                changed.r#move = None;
                self.shared.put_rows(map.replace(group, &changed)?).await?;
                info!(%group, voters = ?members.voters, "a replica move has ended");
                return Some(());
            }
            Step::Teach(target) => {
                self.is_ready(group, target).await?;
                vec![ChangeStep::AddLearner(NodeId(target.member))]
            }
            Step::Swap(target, source) => {
                self.is_ready(group, target).await?.then_some(())?;
                let promoted = ChangeStep::Promote(NodeId(target.member));
                let removed = source.map(ChangeStep::Remove);
                std::iter::once(promoted).chain(removed).collect()
            }
            Step::Remove(member) => vec![ChangeStep::Remove(member)],
        };
        let context = Bytes::new();
        let change = Change { steps, context };
        let changed = self
            .shared
            .asked(|handle, reply| handle.change_in(group, term, change, reply));
        changed.await.map(drop)
    }

    /// Whether a replica may vote. None unless its store has begun this very one: it may still run an earlier one, which it is about to destroy.
    async fn is_ready(&self, group: GroupId, replica: Replica) -> Option<bool> {
        let told = self.shared.report(NodeId(replica.member), group).await?;
        let told = told.first().filter(|told| told.creation == replica.number);
        told.map(|told| told.ready)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The steps of a move among the voters 1, 2 and 3, and the voters at its end. It is called off before one of the steps.
    fn steps(from: u64, to: u64, called_off_at: usize) -> (usize, Vec<u64>) {
        let mut members = Membership::of_voters([1, 2, 3].map(NodeId));
        let mut range = Range {
            replicas: map::first_replicas(&members.voters),
            ..Range::default()
        };
        for count in 0.. {
            let called_off = count >= called_off_at;
            let wish = Move {
                from,
                to,
                called_off,
            };
            let steps = match next_step(&range, wish, &members) {
                Step::End => return (count, members.members().iter().map(|id| id.0).collect()),
                Step::Enter(to) => {
                    range.replicas.extend(map::first_replicas(&[to]));
                    continue;
                }
                Step::Teach(target) => vec![ChangeStep::AddLearner(NodeId(target.member))],
                Step::Swap(target, source) => {
                    let promoted = ChangeStep::Promote(NodeId(target.member));
                    source
                        .map(ChangeStep::Remove)
                        .into_iter()
                        .chain([promoted])
                        .collect()
                }
                Step::Remove(member) => vec![ChangeStep::Remove(member)],
            };
            members = members.changed(&steps).unwrap().left();
            let is_named = |id: &NodeId| map::replica(&range, *id).is_some();
            assert!(members.members().iter().all(is_named));
        }
        unreachable!()
    }

    #[test]
    fn move_ends_with_the_new_members_or_called_off_with_the_old_ones() {
        assert_eq!(steps(1, 4, 9), (3, vec![2, 3, 4]));
        assert_eq!(steps(0, 4, 9), (3, vec![1, 2, 3, 4]));
        assert_eq!(steps(3, 0, 9), (1, vec![1, 2]));
        assert_eq!(steps(7, 0, 9), (0, vec![1, 2, 3]));
        for before_the_swap in 0..3 {
            assert_eq!(steps(1, 4, before_the_swap).1, [1, 2, 3]);
        }
        assert_eq!(steps(1, 4, 3).1, [2, 3, 4]);
    }
}
