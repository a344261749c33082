//! Lists the voters of each range for the health rules.
//!
//! The range directory is the source, because a member holds only some of the ranges. It also covers ranges whose leader is unreachable.

use raft_log::{GroupId, NodeId};

use crate::health::quorum::{KeyspaceQuorums, Quorum};
use crate::ranged::Ranges;
use crate::ranged::keyspaces::names::backup_name;
use crate::ranged::map::wanted_replicas;
use crate::ranged::placement::Places;
use flotilla_keyspace::mvcc::range::MAP_GROUP;
use flotilla_proto::range::Range;

fn voters_of(range: &Range) -> [Vec<NodeId>; 2] {
    let wish = range.r#move.unwrap_or_default();
    let without = |left_out: u64| {
        let members = range.replicas.iter().map(|replica| replica.member);
        members.filter(|id| *id != left_out).map(NodeId).collect()
    };
    let has_target = wish.to == 0 || range.replicas.iter().any(|one| one.member == wish.to);
    let after = if has_target { wish.from } else { wish.to };
    [without(wish.to), without(after)]
}

impl Ranges {
    /// The voters of all ranges, by keyspace.
    pub(crate) fn quorums(&self) -> Vec<KeyspaceQuorums> {
        if self.shared.held(MAP_GROUP).is_none() {
            return Vec::new();
        }
        let map = self.shared.map();
        let (stores, default) = Places::current(&self.shared, &map).map_or((0, 0), |places| {
            (places.store_count(&map), places.default_replicas())
        });
        let quorum = |range: &Range| {
            let group = GroupId(range.number);
            let voters = match range.replicas.is_empty() {
                false => voters_of(range),
                true => {
                    let voters = self.shared.handle.status(group).unwrap_or_default().voters;
                    [voters.clone(), voters]
                }
            };
            Quorum {
                range: group,
                voters,
            }
        };
        let keyspaces = map.keyspaces.iter().map(|(name, row)| KeyspaceQuorums {
            name: backup_name(name, row.database.as_deref()),
            wanted: (row.keyspace.replicas != 0)
                .then_some(stores.min(wanted_replicas(&row.keyspace, default))),
            ranges: row.ranges.values().map(quorum).collect(),
        });
        keyspaces.collect()
    }
}
