//! How many more members may fail before a Raft group other than the default one loses its majority.
//!
//! These groups follow a membership change with a delay, and a range has only some of the members. So the voters of the cluster alone do
//! not tell how many failures it survives.

use raft_log::{GroupId, NodeId};

use super::sample::MemberSample;
use crate::quorum::KeyspaceQuorums;

/// The state of the groups of one keyspace, or of the range directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Redundancy {
    /// The name of the keyspace.
    pub(super) subject: String,
    /// The same within a sentence.
    pub(super) title: String,
    /// For its weakest group.
    pub(super) may_fail: usize,
    /// Says which groups have fewer voters than they should.
    pub(super) shortage: Option<String>,
}

/// The members of the cluster, as the member `me` sees them.
pub(super) struct Census<'a> {
    pub(super) me: NodeId,
    pub(super) members: &'a [MemberSample],
}

impl Census<'_> {
    fn count(&self, voters: &[NodeId], counts: impl Fn(&MemberSample) -> bool) -> usize {
        let members = self.members.iter();
        (members.filter(|member| voters.contains(&member.id) && counts(member))).count()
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
    pub(super) fn of_group(&self, subject: &str, title: String, voters: &[NodeId]) -> Redundancy {
        Redundancy {
            subject: subject.to_owned(),
            may_fail: self.may_fail(voters),
            shortage: (self.is_short(voters, None)).then(|| format!("{title} lacks a replica")),
            title,
        }
    }

    pub(super) fn of_ranges(&self, keyspace: &KeyspaceQuorums) -> Redundancy {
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

    /// The ranges of which no majority answers.
    pub(super) fn lost(&self, keyspace: &KeyspaceQuorums) -> Vec<GroupId> {
        let is_lost = |voters: &Vec<NodeId>| {
            2 * self.count(voters, |member| !member.is_silent(self.me)) <= voters.len()
        };
        let ranges = keyspace.ranges.iter();
        let lost = ranges.filter(|range| range.voters.iter().all(is_lost));
        lost.map(|range| range.range).collect()
    }
}
