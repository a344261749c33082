//! The errors of the host, and the failures that stop a member.

use std::error::Error;
use std::fmt;
use std::sync::Arc;

use crate::ChangeError;
use raft_log::NodeId;

/// What a member that was removed tells its operator, in etcd's words and with what to do.
const REMOVED_ADVICE: &str = "the member has been permanently removed from the cluster; to bring it back, empty its data \
    directory and start it again with --join; or empty it, add the member again, and start it with --initial-cluster-state existing; \
    after its own `consul leave`, just start it again";

/// Why a running member cannot continue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fatal {
    /// It was removed from its cluster.
    Removed,
    /// Its peers know it with another data directory.
    WrongDirectory {
        /// A peer's reason.
        refusal: String,
        /// The message for the operator.
        text: String,
    },
    /// Any other cause.
    Other(String),
}

impl fmt::Display for Fatal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Removed => REMOVED_ADVICE,
            Self::WrongDirectory { text, .. } | Self::Other(text) => text,
        })
    }
}

/// Why a proposal or a read did not get an answer of the state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HostError {
    /// An inbox is at its bound. Nothing was proposed.
    Busy,
    /// The disk is full. Nothing was proposed.
    NoSpace,
    /// This member does not lead. Nothing was proposed; the leader, if known, is named.
    NotLeader(Option<NodeId>),
    /// The leader changed, or gave no answer in time, while the proposal was under way: it may or may not take effect.
    OutcomeUnknown,
    /// The leader changed while a read waited.
    LeaderChanged,
    /// No leader took it in time. Nothing was proposed.
    Timeout,
    /// The change of the membership is not allowed, now or at all. Nothing was proposed.
    Change(ChangeError),
    /// The host is stopping, or has failed.
    Stopped,
    /// There is no such group on this host.
    NoGroup,
    /// No snapshot could be made, and why.
    Snapshot(String),
    /// A write that may have been acknowledged needs about this many bytes of free disk space. A read without it would be stale.
    NeedsSpace(u64),
    /// Such a write needs damaged data; the text names the file. Nothing was proposed.
    Damaged(Arc<str>),
}

impl HostError {
    /// Whether the group cannot apply its log until an operator acts.
    #[must_use]
    pub fn is_stuck(&self) -> bool {
        matches!(self, Self::NeedsSpace(_) | Self::Damaged(_))
    }
}

impl fmt::Display for HostError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Busy => f.write_str("the group's inbox is full"),
            Self::NoSpace => {
                f.write_str("the disk is full; free disk space or delete data, then try again")
            }
            Self::NotLeader(Some(leader)) => write!(f, "not the leader; the leader is {leader}"),
            Self::NotLeader(None) => f.write_str("not the leader; no leader is known"),
            Self::OutcomeUnknown => f.write_str("the leader changed; the outcome is unknown"),
            Self::LeaderChanged => f.write_str("the leader changed"),
            Self::Timeout => f.write_str("no leader responded in time"),
            Self::Change(error) => error.fmt(f),
            Self::Stopped => f.write_str("the host stopped"),
            Self::NoGroup => f.write_str("no such group on this host"),
            Self::NeedsSpace(bytes) => write!(
                f,
                "a write in the log lacks the disk space to take effect, and a read without it could be stale: free about {} MiB; \
                 serializable reads still work",
                bytes.div_ceil(1 << 20).max(1)
            ),
            Self::Damaged(cause) => write!(
                f,
                "a write in the log needs damaged data: {cause}; if a restart does not repair it, restore a backup or run \
                 `flotilla log salvage`"
            ),
            Self::Snapshot(cause) => write!(f, "no snapshot was made: {cause}"),
        }
    }
}

impl Error for HostError {}
