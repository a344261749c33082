//! How many more members may fail before a Raft group other than the default one loses its majority.
//!
//! These groups follow a membership change with a delay, and a range has only some of the members. So the voters of the cluster alone do
//! not tell how many failures it survives.

use std::collections::{BTreeMap, BTreeSet};

use raft_log::{GroupId, NodeId};

use super::sample::MemberSample;
use crate::health::quorum::KeyspaceQuorums;

/// The state of the groups of one keyspace, or of the range directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Redundancy {
    /// The name of the keyspace.
    pub subject: String,
    /// The same within a sentence.
    pub title: String,
    /// For its weakest group.
    pub(super) may_fail: usize,
    /// Says which groups have fewer voters than they should.
    pub shortage: Option<String>,
}

/// The members of the cluster, as the member `me` sees them.
pub struct Census<'a> {
    /// This member.
    pub me: NodeId,
    /// Ascending by id.
    pub members: &'a [MemberSample],
}

impl Census<'_> {
    fn count(&self, voters: &[NodeId], counts: impl Fn(&MemberSample) -> bool) -> usize {
        let place = |id| {
            self.members
                .binary_search_by_key(id, |member| member.id)
                .ok()
        };
        voters
            .iter()
            .filter_map(place)
            .filter(|at| counts(&self.members[*at]))
            .count()
    }

    fn may_fail(&self, voters: &[NodeId]) -> usize {
        let ready = self.count(voters, |member| member.is_ready(self.me));
        ready.saturating_sub(voters.len() / 2 + 1)
    }

    /// Whether fewer than `wanted` of the voters are members. Without a number, every voter of the cluster is wanted.
    fn is_short(&self, voters: &[NodeId], wanted: Option<usize>) -> bool {
        match wanted {
            Some(wanted) => self.count(voters, |_| true) < wanted,
            None => (self.members.iter()).any(|one| one.votes && !voters.contains(&one.id)),
        }
    }

    /// For a group that every member holds.
    pub fn of_group(&self, subject: &str, title: String, voters: &[NodeId]) -> Redundancy {
        Redundancy {
            subject: subject.to_owned(),
            may_fail: self.may_fail(voters),
            shortage: (self.is_short(voters, None)).then(|| format!("{title} lacks a replica")),
            title,
        }
    }

    /// That of the weakest range of a keyspace.
    pub fn of_ranges(&self, keyspace: &KeyspaceQuorums) -> Redundancy {
        let KeyspaceQuorums {
            name,
            wanted,
            ranges,
        } = keyspace;
        let sets = ranges.iter().flat_map(|range| &range.voters);
        let may_fail = sets.map(|voters| self.may_fail(voters)).min();
        let short = ranges
            .iter()
            .filter(|range| self.is_short(&range.voters[0], *wanted));
        let (short, all) = (short.count(), ranges.len());
        let verb = if short == 1 { "lacks" } else { "lack" };
        Redundancy {
            subject: name.clone(),
            title: format!("a range of the keyspace {name}"),
            may_fail: may_fail.unwrap_or(usize::MAX),
            shortage: (short > 0).then(|| {
                format!("{short} of {all} ranges of the keyspace {name} {verb} a replica")
            }),
        }
    }

    /// The zones whose loss would stop the cluster or a range, each with a sentence that says so. A cluster within one zone, and a group of
    /// fewer than three voters, are not meant to survive that.
    pub fn vital_zones(
        &self,
        zones: &BTreeMap<NodeId, String>,
        keyspaces: &[KeyspaceQuorums],
    ) -> Vec<(String, String)> {
        let voters = self.members.iter().filter(|member| member.votes);
        let voters: Vec<_> = voters.map(|member| member.id).collect();
        let names: BTreeSet<_> = (self.members.iter())
            .filter_map(|member| zones.get(&member.id))
            .collect();
        let if_vital = |zone: &String| {
            let within =
                |ids: &[NodeId]| ids.iter().filter(|id| zones.get(id) == Some(zone)).count();
            let stops = |ids: &[NodeId]| ids.len() >= 3 && 2 * within(ids) >= ids.len();
            let ranges = keyspaces.iter().flat_map(|keyspace| &keyspace.ranges);
            let ranges = ranges.filter(|range| stops(&range.voters[0])).count();
            let (here, all) = (within(&voters), voters.len());
            let text = match (stops(&voters), ranges) {
                _ if (self.members.iter()).all(|member| zones.get(&member.id) == Some(zone)) => {
                    return None;
                }
                (true, _) => format!("the cluster: it has {here} of {all} voters"),
                (false, 0) => return None,
                (false, 1) => "1 range".to_owned(),
                (false, _) => format!("{ranges} ranges"),
            };
            Some((zone.clone(), text))
        };
        names.into_iter().filter_map(if_vital).collect()
    }

    /// The ranges of which no majority answers.
    pub fn lost(&self, keyspace: &KeyspaceQuorums) -> Vec<GroupId> {
        let is_lost = |voters: &Vec<NodeId>| {
            2 * self.count(voters, |member| !member.is_silent(self.me)) <= voters.len()
        };
        let ranges = keyspace.ranges.iter();
        let lost = ranges.filter(|range| range.voters.iter().all(is_lost));
        lost.map(|range| range.range).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::quorum::Quorum;

    /// One letter for the zone of each voter, or a blank for none.
    fn vital(zones: &str, range: &[u64]) -> Vec<String> {
        let ids = || (1..).map(NodeId).zip(zones.chars());
        let members: Vec<_> = ids()
            .map(|(id, _)| MemberSample {
                id,
                votes: true,
                ..MemberSample::default()
            })
            .collect();
        let zones = ids()
            .filter(|(_, zone)| *zone != ' ')
            .map(|(id, zone)| (id, zone.into()));
        let voters: Vec<_> = range.iter().copied().map(NodeId).collect();
        let keyspace = KeyspaceQuorums {
            name: String::new(),
            wanted: None,
            ranges: vec![Quorum {
                range: GroupId(0),
                voters: [voters.clone(), voters],
            }],
        };
        let census = Census {
            me: NodeId(1),
            members: &members,
        };
        let vital = census
            .vital_zones(&zones.collect(), &[keyspace])
            .into_iter();
        vital
            .map(|(zone, text)| format!("{zone} stops {text}"))
            .collect()
    }

    #[test]
    fn zone_is_vital_if_a_group_has_no_majority_without_it() {
        assert_eq!(
            vital("aaab ", &[1, 4, 5]),
            ["a stops the cluster: it has 3 of 5 voters"]
        );
        assert_eq!(vital("aabb", &[]).len(), 2);
        assert_eq!(vital("aabbc", &[1, 2, 5]), ["a stops 1 range"]);
        for (zones, range) in [
            ("aabbc", &[1, 3, 5][..]),
            ("aabbc", &[1, 2]),
            ("aaa", &[1, 2, 3]),
            ("   ", &[1, 2, 3]),
            ("ab", &[]),
        ] {
            assert_eq!(vital(zones, range), [""; 0], "{zones}");
        }
    }
}
