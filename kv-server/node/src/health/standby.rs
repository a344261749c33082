//! Finds the voters that could not stand in for a member that fails.
//!
//! A count of entries cannot tell: four large transactions take longer to copy than ten thousand small ones. So the measure is time. A voter
//! lags while it lacks, or has not applied, an entry that was committed a window ago. The leader of a group knows what the logs of the others
//! hold, and each member knows what it has applied. Members exchange both in their health reports.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use flotilla_keyspace::mvcc::KvStateMachine;
use multiraft::{GroupStatus, HostHandle};
use raft_log::{GroupId, Index, NodeId};

use super::lock;

/// The entries that a member lacks.
#[derive(Clone, Copy, Default)]
pub(super) struct Lag {
    pub(super) entries: u64,
    /// The member has confirmed nothing to this leader, so `entries` is the whole log.
    pub(super) is_unconfirmed: bool,
    /// One of the entries was committed a window ago.
    is_overdue: bool,
}

/// The result of one look at the groups of a member.
#[derive(Default)]
pub struct Lags {
    /// The voters that cannot stand in, in at least one group.
    pub lagging: BTreeSet<NodeId>,
    /// The largest lag of each other member, in the groups that this one leads.
    pub(super) of_others: BTreeMap<NodeId, Lag>,
    /// The host was asked for the progress of followers. The next look uses the answer.
    pub(super) has_asked: bool,
}

struct Watched {
    /// The commit index of one to two windows ago.
    due: Index,
    /// The commit index that becomes due next, and when it was seen.
    next: (Index, Duration),
    /// The end of the log when the host was last asked.
    asked_at: Index,
    answer: Arc<Mutex<BTreeMap<NodeId, Lag>>>,
}

/// The recent commit indexes of a member's groups.
#[derive(Default)]
pub struct Standbys(BTreeMap<GroupId, Watched>);

impl Standbys {
    /// Looks at all groups, without waiting for the host or waking an idle group. `now` counts from any moment.
    pub fn look(
        &mut self,
        handle: &HostHandle<KvStateMachine>,
        now: Duration,
        window: Duration,
    ) -> Lags {
        let (mut lags, mut before) = (Lags::default(), std::mem::take(&mut self.0));
        for group in handle.groups() {
            let Some(status) = handle.status(group) else {
                continue;
            };
            if status.voters.len() + status.learners.len() < 2 {
                continue;
            }
            let mut watched = before.remove(&group).unwrap_or_else(|| Watched {
                due: status.commit,
                next: (status.commit, now),
                asked_at: Index::ZERO,
                answer: Arc::default(),
            });
            if now >= watched.next.1 + window {
                watched.due = std::mem::replace(&mut watched.next, (status.commit, now)).0;
            }
            let is_repairing = status.guarded || status.wants_state_above.is_some();
            if (is_repairing || status.applied < watched.due)
                && status.voters.contains(&status.node)
            {
                lags.lagging.insert(status.node);
            }
            match status.leader == Some(status.node) {
                true => watched.lead(handle, group, &status, &mut lags),
                false => lock(&watched.answer).clear(),
            }
            self.0.insert(group, watched);
        }
        lags
    }
}

impl Watched {
    /// Adds the host's last answer to `lags`, and asks again unless nothing can have changed.
    fn lead(
        &mut self,
        handle: &HostHandle<KvStateMachine>,
        group: GroupId,
        status: &GroupStatus,
        lags: &mut Lags,
    ) {
        let known = lock(&self.answer).clone();
        let cannot_stand_in = |id: &&NodeId| known.get(id).is_none_or(|lag| lag.is_overdue);
        let is_other = |id: &&NodeId| **id != status.node;
        let voters = status.voters.iter().filter(is_other);
        lags.lagging.extend(voters.filter(cannot_stand_in));
        for (member, lag) in known.iter().filter(|(id, _)| is_other(id)) {
            let largest = lags.of_others.entry(*member).or_default();
            largest.entries = largest.entries.max(lag.entries);
            largest.is_unconfirmed |= lag.is_unconfirmed;
        }
        let mut members = status
            .voters
            .iter()
            .chain(&status.learners)
            .filter(is_other);
        let has_all = members.all(|id| known.get(id).is_some_and(|lag| lag.entries == 0));
        let (end, due) = (status.last_index, self.due);
        if self.asked_at == end && has_all {
            return;
        }
        (self.asked_at, lags.has_asked) = (end, true);
        let lag_at = move |matched: Index| Lag {
            entries: end.0.saturating_sub(matched.0),
            is_unconfirmed: matched == Index::ZERO,
            is_overdue: matched < due,
        };
        let answer = Arc::clone(&self.answer);
        let reply = move |matched: Result<Vec<(NodeId, Index)>, _>| {
            let matched = matched.unwrap_or_default().into_iter();
            *lock(&answer) = matched.map(|(id, at)| (id, lag_at(at))).collect();
        };
        handle.matched(group, Box::new(reply));
    }
}
