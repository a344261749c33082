//! Which ranges this store has to begin: those of the map, and the right halves of open splits.
//!
//! A right half waits until its parent is past the split here, durably. The parent has then either applied the split, and the engine has the
//! state of the half; or a snapshot took it beyond a split that had ended, and the half begins empty and gets a snapshot too. An empty member
//! cannot be elected, since a split ends only after a majority has an entry of the new log.

use std::time::Duration;

use multiraft::ranged::View as _;
use raft_log::{GroupId, Index, NodeId};
use raft_node::core::Membership;

use super::Ranges;
use crate::keyspace::GroupBootstrap;
use flotilla_proto::command::KeyspaceKind;

/// The wait for a flush, in polls. On a full disk none comes.
const FLUSH_POLLS_MAX: u32 = 1_000;
const FLUSH_POLL: Duration = Duration::from_micros(500);

/// A range that is not on the host.
pub(crate) struct Missing {
    pub(crate) group: GroupId,
    pub(crate) beginning: GroupBootstrap,
    /// Its parent, and the entry of the newest split there.
    after: Option<(GroupId, Index)>,
}

impl Missing {
    fn new(
        group: GroupId,
        creation: u64,
        (voters, learners): (Vec<NodeId>, Vec<NodeId>),
        after: Option<(GroupId, Index)>,
    ) -> Self {
        let first = Membership {
            learners,
            ..Membership::of_voters(voters)
        };
        let kind = KeyspaceKind::Map;
        let beginning = GroupBootstrap {
            creation,
            first,
            kind,
        };
        Self {
            group,
            beginning,
            after,
        }
    }
}

impl Ranges {
    /// The ranges that wait for nothing but [`Self::persist_parent`].
    pub(crate) fn missing(&self) -> Vec<Missing> {
        let (ranges, map) = (&self.0, self.0.map());
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect();
        let splitting = ranges.splitting().clone();
        let of_splits = splitting.into_iter().filter_map(|left| {
            let view = ranges.view(left)?;
            let split = view.standing().split.clone()?;
            let creation = map.of(left)?.creation(split.range);
            let is_new = !ranges.handle.has(split.range) && map.of(split.range).is_none();
            let (first, after) = ((split.voters, split.learners), (left, view.split_at()));
            is_new.then(|| Missing::new(split.range, creation, first, Some(after)))
        });
        let rows = map.keyspaces.values().flat_map(|row| &row.ranges);
        let rows = rows.filter(|(_, range)| !ranges.handle.has(GroupId(range.number)));
        let of_map = rows.filter_map(|(start, range)| {
            let (group, parent) = (GroupId(range.number), GroupId(range.parent));
            let after = match range.parent {
                0 => None,
                _ => {
                    let view = ranges.view(parent);
                    let past = view.filter(|view| !view.standing().bounds.contains(start))?;
                    Some((parent, past.split_at()))
                }
            };
            let first = (ids(&range.voters), ids(&range.learners));
            Some(Missing::new(
                group,
                map.of(group)?.creation(group),
                first,
                after,
            ))
        });
        of_splits.chain(of_map).collect()
    }

    /// Waits until no crash can take the parent of a range back before its split. False when that takes too long for now.
    pub(crate) fn persist_parent(&self, range: &Missing) -> bool {
        let Some((parent, index)) = range.after else {
            return true;
        };
        let engine = &self.0.engine;
        let is_durable = || engine.durable_index(parent) >= index;
        // An engine that has failed stops the member at its next write.
        if !is_durable() && !engine.out_of_space() && engine.request_persist().is_ok() {
            for _ in (0..FLUSH_POLLS_MAX).take_while(|_| !is_durable()) {
                std::thread::park_timeout(FLUSH_POLL);
            }
        }
        is_durable()
    }
}
