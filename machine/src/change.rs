//! The steps by which a membership changes, and why a change is refused.

use std::fmt;

use raft_log::{Index, NodeId};

use crate::Membership;

/// More voters than this are refused: each of them is one more fsync that a commit may wait for.
pub const VOTERS_MAX: usize = 16;

/// Why a change is refused. Nothing was proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ChangeError {
    /// The change before, at this index, is not applied or not left yet.
    InProgress(Index),
    /// The leader has not committed an entry of its own term yet.
    NothingCommittedInTerm,
    /// There is nothing to change.
    NoSteps,
    /// A member occurs in two steps, or the id is zero.
    Ambiguous(NodeId),
    /// The new member is one already.
    AlreadyMember(NodeId),
    /// Who is to leave or to be promoted is no member.
    NotMember(NodeId),
    /// Who is to be promoted votes already.
    NotLearner(NodeId),
    /// Who is to be promoted lacks too much of the log.
    NotInSync {
        /// The learner.
        learner: NodeId,
        /// What it holds of the leader's log.
        matched: Index,
        /// The end of the leader's log.
        last_index: Index,
    },
    /// Nobody would vote.
    NoVoters,
    /// More than `VOTERS_MAX` would vote.
    TooManyVoters,
}

impl fmt::Display for ChangeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InProgress(index) => write!(
                f,
                "the membership change at index {index} is not finished; try again when it is"
            ),
            Self::NothingCommittedInTerm => f.write_str(
                "the leader has not committed an entry of its own term yet; try again shortly",
            ),
            Self::NoSteps => f.write_str("the change is empty"),
            Self::Ambiguous(id) => write!(
                f,
                "member {id} is named twice in one change, or its id is zero"
            ),
            Self::AlreadyMember(id) => write!(f, "{id} is already a member"),
            Self::NotMember(id) => write!(f, "{id} is not a member"),
            Self::NotLearner(id) => write!(f, "{id} is not a learner: it is already a voter"),
            Self::NotInSync {
                learner,
                matched,
                last_index,
            } => write!(
                f,
                "learner {learner} has replicated the log up to index {matched} of {last_index}; promote it when it has caught up"
            ),
            Self::NoVoters => f.write_str("the change would leave no voters"),
            Self::TooManyVoters => write!(
                f,
                "the change would result in more than {VOTERS_MAX} voters"
            ),
        }
    }
}

impl std::error::Error for ChangeError {}

/// One part of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeStep {
    /// A new member that votes at once.
    AddVoter(NodeId),
    /// A new member that gets the log and does not vote.
    AddLearner(NodeId),
    /// A learner becomes a voter; refused while it lags.
    Promote(NodeId),
    /// A voter or learner leaves.
    Remove(NodeId),
}

impl ChangeStep {
    /// The member that it is about.
    #[must_use]
    pub fn member(&self) -> NodeId {
        match *self {
            Self::AddVoter(id) | Self::AddLearner(id) | Self::Promote(id) | Self::Remove(id) => id,
        }
    }
}

impl Membership {
    /// What the steps lead to: joint when voters come or go.
    pub fn changed(&self, steps: &[ChangeStep]) -> Result<Self, ChangeError> {
        assert!(
            self.voters_outgoing.is_empty(),
            "a change begins outside a joint configuration"
        );
        if steps.is_empty() {
            return Err(ChangeError::NoSteps);
        }
        let mut next = self.clone();
        for (at, step) in steps.iter().enumerate() {
            let id = step.member();
            if id == NodeId::ZERO || steps[..at].iter().any(|other| other.member() == id) {
                return Err(ChangeError::Ambiguous(id));
            }
            match step {
                ChangeStep::AddVoter(_) | ChangeStep::AddLearner(_) if self.contains(id) => {
                    return Err(ChangeError::AlreadyMember(id));
                }
                ChangeStep::Promote(_) | ChangeStep::Remove(_) if !self.contains(id) => {
                    return Err(ChangeError::NotMember(id));
                }
                ChangeStep::Promote(_) if self.is_voter(id) => {
                    return Err(ChangeError::NotLearner(id));
                }
                ChangeStep::AddVoter(_) => next.voters.push(id),
                ChangeStep::AddLearner(_) => next.learners.push(id),
                ChangeStep::Promote(_) => {
                    next.learners.retain(|learner| *learner != id);
                    next.voters.push(id);
                }
                ChangeStep::Remove(_) => {
                    next.learners.retain(|learner| *learner != id);
                    next.voters.retain(|voter| *voter != id);
                }
            }
        }
        next.voters.sort_unstable();
        next.learners.sort_unstable();
        if next.voters.is_empty() {
            return Err(ChangeError::NoVoters);
        }
        if next.voters.len() > VOTERS_MAX {
            return Err(ChangeError::TooManyVoters);
        }
        if next.voters != self.voters {
            next.voters_outgoing.clone_from(&self.voters);
        }
        Ok(next)
    }

    /// What a joint configuration leads to.
    #[must_use]
    pub fn left(&self) -> Self {
        Self {
            voters_outgoing: Vec::new(),
            ..self.clone()
        }
    }

    /// Asserts that one membership may come after another: both are valid, a joint one is entered from its outgoing voters,
    /// and left to its incoming ones.
    pub fn assert_follows(&self, before: &Self) {
        self.assert_valid();
        if self.is_joint() {
            assert!(
                !before.is_joint(),
                "a joint configuration is left before the next one: {before:?}, {self:?}"
            );
            assert_eq!(
                self.voters_outgoing, before.voters,
                "a joint configuration begins with the voters before it"
            );
        } else {
            assert_eq!(
                self.voters, before.voters,
                "voters change by way of a joint configuration only"
            );
        }
    }
}
