//! Membership changes: what may be proposed, when a change is in force, and how it ends.
//!
//! A membership is in force from the moment its entry is in the log, committed or not; an entry that is cut takes its
//! membership along. A change of the voters goes through a joint configuration, in which both majorities decide; once that
//! is applied, the leader appends the entry that leaves it. Learners alone come and go in one step. The next change waits
//! until the one before is applied and left, and until the leader has committed an entry of its own term: before that, two
//! leaders could commit by majorities that do not meet.
//!
//! A member whose removal is in its log, but not committed as far as it knows, still campaigns, without a vote of its own: it
//! may be the only one that holds the entry, and the others vote for nobody who lacks it.
//!
//! A leader that is no voter any more leads until the entry that says so is committed, without counting itself. Then it
//! tells everybody, asks a voter to campaign, and steps down. Members that left get entries up to that point too, so that
//! they learn of it; one that does not learn of it disturbs nobody, because who hears a leader answers no campaign.
//!
//! Source: Ongaro's dissertation, chapter 4, and the correction of 2015 ("bug in single-server membership changes").

use std::collections::VecDeque;

use bytes::Bytes;
use flotilla_machine::{ChangeError, ChangeStep};

use super::Membership;
use super::message::Body;
use super::progress::Progress;
use super::{Core, DropReason, Effects, RoleState};
use crate::testing::{Bug, bug};
use crate::{Entry, EntryKind, Index, NodeId};

/// A learner may vote once it holds this much of the leader's log, in percent, as etcd demands.
const IN_SYNC_PERCENT: u64 = 90;

/// A change of the membership: all of its steps at once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Change {
    /// What changes; each member occurs once at most.
    pub steps: Vec<ChangeStep>,
    /// What the layer above wants to learn together with the change, such as the addresses of a new member. It is part of the
    /// first entry of the change: [`Membership::context`].
    pub context: Bytes,
}

/// The membership in force and those that it would fall back to, ascending by the index of their entries. The first one's
/// entry is committed; the others' may still be cut.
#[derive(Debug)]
pub(super) struct History(VecDeque<(Index, Membership)>);

impl History {
    /// `first` is the newest membership that cannot be cut any more.
    pub(super) fn new(first: Membership, later: Vec<(Index, Membership)>, commit: Index) -> Self {
        let mut history = Self(VecDeque::from([(Index::ZERO, first)]));
        for (index, membership) in later {
            history.push(index, membership);
        }
        history.committed(commit);
        history
    }

    fn newest(&self) -> &(Index, Membership) {
        self.0.back().expect("a history is never empty")
    }

    pub(super) fn in_force(&self) -> &Membership {
        &self.newest().1
    }

    fn push(&mut self, index: Index, membership: Membership) {
        assert!(index > self.newest().0, "memberships ascend along the log");
        membership.assert_valid();
        self.0.push_back((index, membership));
    }

    /// The entries from `from` on are gone. Returns true when another membership is in force.
    fn cut(&mut self, from: Index) -> bool {
        let before = self.0.len();
        self.0.retain(|(index, _)| *index < from);
        assert!(!self.0.is_empty(), "a committed membership is never cut");
        self.0.len() < before
    }

    /// What lies below the newest committed membership is never needed again.
    pub(super) fn committed(&mut self, commit: Index) {
        while self.0.get(1).is_some_and(|(index, _)| *index <= commit) {
            self.0.pop_front();
        }
    }

    pub(super) fn is_settled(&self) -> bool {
        self.0.len() == 1
    }

    /// True when the member votes now, or would again if what is not committed were cut.
    fn lets_vote(&self, id: NodeId) -> bool {
        self.0.iter().any(|(_, membership)| membership.is_voter(id))
    }
}

impl Core {
    /// Proposes a change. The token comes back with the index of its first entry, or with the reason of a refusal.
    pub(super) fn propose_change(&mut self, token: u64, change: &Change, out: &mut Effects) {
        match self.check_change(change) {
            Ok(next) => {
                let index = self.append_membership(next, &change.context);
                out.proposed.push((token, index, self.term));
            }
            Err(reason) => out.dropped.push((token, reason)),
        }
    }

    fn check_change(&self, change: &Change) -> Result<Membership, DropReason> {
        let RoleState::Leader(leader) = &self.role else {
            return Err(DropReason::NotLeader(self.leader));
        };
        let full = leader.uncommitted_bytes >= self.config.uncommitted_bytes_max;
        if full || leader.transfer.is_some() {
            return Err(DropReason::Busy);
        }
        if !self.committed_in_term() {
            return Err(ChangeError::NothingCommittedInTerm.into());
        }
        if self.change_in_progress() {
            return Err(ChangeError::InProgress(self.memberships.newest().0).into());
        }
        let next = self.membership.changed(&change.steps)?;
        let last_index = self.log.last_index();
        for step in &change.steps {
            if let ChangeStep::Promote(learner) = *step {
                let progress = leader.progress.get(&learner);
                let matched = progress.map_or(Index::ZERO, Progress::matched);
                let wide = |index: Index, by: u64| u128::from(index.0) * u128::from(by);
                if wide(matched, 100) < wide(last_index, IN_SYNC_PERCENT) {
                    let lags = ChangeError::NotInSync {
                        learner,
                        matched,
                        last_index,
                    };
                    return Err(lags.into());
                }
            }
        }
        Ok(next)
    }

    /// True until the newest change is applied here, and left.
    #[must_use]
    pub(crate) fn change_in_progress(&self) -> bool {
        let (index, newest) = self.memberships.newest();
        *index > self.applied || newest.is_joint()
    }

    fn append_membership(&mut self, next: Membership, context: &Bytes) -> Index {
        assert!(
            self.memberships.newest().0 <= self.applied || bug(Bug::LeaveJointEarly),
            "at most one change is not applied"
        );
        next.assert_follows(&self.membership);
        let index = self.append(EntryKind::Config, next.encode_with(context));
        self.memberships.push(index, next);
        self.adopt_membership();
        index
    }

    /// The newest membership of the log is in force from now on.
    fn adopt_membership(&mut self) {
        self.membership = self.memberships.in_force().clone();
        let next = self.log.last_index().next();
        if let RoleState::Leader(leader) = &mut self.role {
            let now = leader.now;
            for id in self.membership.members() {
                leader.progress.entry(id).or_insert_with(|| {
                    let mut progress = Progress::new(next, now);
                    if bug(Bug::NewMemberMatched) {
                        progress.acked(next.prev(), Index::ZERO);
                    }
                    progress
                });
            }
            leader.changing = true;
        }
    }

    /// Reads the memberships of entries that are about to enter the log. Those from the first unreadable one on are left
    /// out: nothing after it can be trusted to be committed by a majority that is known here.
    pub(super) fn read_memberships(
        entries: &mut Vec<Entry>,
        out: &mut Effects,
    ) -> Vec<(Index, Membership)> {
        let mut found = Vec::new();
        let configs = entries
            .iter()
            .enumerate()
            .filter(|(_, entry)| entry.kind == EntryKind::Config);
        for (at, entry) in configs {
            if let Ok(membership) = Membership::decode(&entry.payload) {
                found.push((entry.index, membership));
            } else {
                out.unreadable = Some(entry.index);
                entries.truncate(at);
                break;
            }
        }
        found
    }

    /// Those of these memberships whose entries lie above `known` were appended for a leader.
    pub(super) fn follow_memberships(
        &mut self,
        mut memberships: Vec<(Index, Membership)>,
        known: Index,
    ) {
        memberships.retain(|(index, _)| *index > known);
        if memberships.is_empty() {
            return;
        }
        for (index, membership) in memberships {
            self.memberships.push(index, membership);
        }
        self.adopt_membership();
    }

    /// The log begins anew after a snapshot, with its membership.
    pub(super) fn restart_memberships(&mut self, membership: Membership) {
        self.memberships = History::new(membership, Vec::new(), self.commit);
        self.adopt_membership();
    }

    /// The log was cut.
    pub(super) fn cut_memberships(&mut self, from: Index) {
        if self.memberships.cut(from) {
            self.adopt_membership();
        }
    }

    /// Appends the entry that leaves a joint configuration, once that is applied here.
    pub(super) fn leave_joint(&mut self) {
        let RoleState::Leader(leader) = &self.role else {
            return;
        };
        if self.membership.is_joint()
            && leader.transfer.is_none()
            && (self.memberships.newest().0 <= self.applied || bug(Bug::LeaveJointEarly))
            && self.committed_in_term()
        {
            self.append_membership(self.membership.left(), &Bytes::new());
        }
    }

    /// After everybody was sent what there is: a change that is committed lets those go that it removed, and the leader
    /// itself if it is one of them. A voter that holds the whole log need not wait for its timeout then; there is one,
    /// because a leader that leaves appends nothing after the entry that says so.
    pub(super) fn end_change(&mut self, out: &mut Effects) {
        let RoleState::Leader(leader) = &mut self.role else {
            return;
        };
        if !leader.changing || !self.memberships.is_settled() {
            return;
        }
        leader.changing = false;
        let membership = &self.membership;
        leader.progress.retain(|id, _| membership.contains(*id));
        if membership.is_sole_voter(self.config.id) {
            // No response may come any more that would end the rounds in flight.
            return self.end_rounds(out);
        }
        if membership.is_voter(self.config.id) {
            return;
        }
        let (last_index, last_term) = (self.log.last_index(), self.log.last_term());
        let heir = leader
            .progress
            .iter()
            .find(|(id, progress)| membership.is_voter(**id) && progress.matched() == last_index);
        let (&to, _) = heir.expect("nothing follows the entry that a majority has committed");
        let body = Body::TimeoutNow {
            last_index,
            last_term,
        };
        self.send(out, to, body);
        let term = self.term;
        self.become_follower(term, None, out);
    }

    /// True when this member may lead: its log is whole, and it votes, or its removal is not known to be committed.
    pub(super) fn may_campaign(&self) -> bool {
        !self.incarnation.guarded && self.memberships.lets_vote(self.config.id)
    }
}
