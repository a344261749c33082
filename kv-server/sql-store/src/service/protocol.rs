//! The messages between a member and the oracle.

use std::sync::Arc;

use crate::error::StoreErrorKind;
use crate::extents::{Extent, PlacedRequest};
use crate::messages::{Block, LockRequest, Mode, Name, Notification, Scope, Timestamp, Wait};

/// The ticks of [`Client`](super::Client) and [`Server`](super::Server) in an election timeout.
pub const TICKS_PER_ELECTION: u32 = 4;

/// A member keeps its advisory locks and its listeners for so long after it has sent a request that confirmed its epoch.
pub(super) const LEASE_TICKS: u32 = 4 * TICKS_PER_ELECTION;

/// A listener that is further behind loses its notifications.
pub(super) const NOTIFICATION_BYTES_MAX: usize = 8 << 20;

/// The most numbers that one call takes from a counter.
pub(crate) const NUMBERS_MAX: u32 = 256;

/// The names of advisory locks fall into 64 buckets. Returns those of a request as bits.
pub(super) fn advisory_buckets(request: &LockRequest) -> u64 {
    let locks = request.locks.iter().take_while(|_| request.is_advisory);
    // The lowest bits of a name are its kind.
    locks.fold(0, |all, (name, _)| all | 1 << ((name >> 3) % 64))
}

/// How the driver has to treat a request.
#[derive(Clone, Copy, Debug, Default)]
pub struct Delivery {
    /// Identifies the request at its client.
    pub number: u64,
    /// A quorum must confirm the oracle.
    pub needs_round: bool,
    /// Other responses are on their way, so this one need not repeat their messages.
    pub follows: bool,
}

pub(super) fn size_of_notification(notification: &Notification) -> usize {
    size_of::<Notification>() + notification.channel.len() + notification.payload.len()
}

/// The locks that a grant with these positions covers.
pub(super) fn granted_locks(request: &LockRequest, positions: &[u32]) -> Vec<(Name, Mode)> {
    let at = |position: &u32| request.locks.get(*position as usize).copied();
    match request.wait {
        Wait::Skip(_) => positions.iter().filter_map(at).collect(),
        Wait::Queue | Wait::Never => request.locks.clone(),
    }
}

/// The row of a member that may hold locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochRow {
    /// Never 0, and never used twice.
    pub epoch: u64,
    /// The oracle has ended the epoch, and the member may not know it yet.
    pub is_revoked: bool,
}

/// A member's call of the oracle. It may arrive late, and more than once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    pub(super) member: u64,
    /// 0 if the member has none; then it only asks for timestamps.
    pub(super) epoch: u64,
    /// The term in which commands and messages are numbered.
    pub(super) term: u64,
    /// The number of messages that the member has received.
    pub(super) received: u64,
    /// The number of commands before `commands`.
    pub(super) skipped: u64,
    pub(super) commands: Vec<(u64, Command)>,
    pub(super) timestamps: u32,
    /// Timestamps for commits that change the schema.
    pub(super) schema_timestamps: u32,
}

impl Request {
    /// The member that has made it, whichever others have relayed it.
    pub fn member(&self) -> u64 {
        self.member
    }
}

/// The oracle's response to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    pub(super) term: u64,
    /// Whether the request's epoch was current when the timestamps were allocated.
    pub(super) has_epoch: bool,
    /// The first timestamp. The requested ones come first, then one for each message, and those for schema changes last.
    pub(super) first: Timestamp,
    /// The schema stamp before this request.
    pub(super) stamp: Timestamp,
    /// The number of commands that the oracle has applied.
    pub(super) applied: u64,
    /// The number of messages before `messages`.
    pub(super) skipped: u64,
    pub(super) messages: Vec<Message>,
}

/// A command of a session for the oracle. `call` identifies the message that completes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Command {
    /// Grants of an earlier term.
    Declare(Vec<(Name, Mode, Scope, Extent)>),
    /// The member has declared all its grants.
    Declared,
    Lock {
        call: u64,
        request: Arc<PlacedRequest>,
    },
    /// Undoes the session's newest `Lock`, whether it waits or was granted.
    Cancel,
    Unlock(Vec<(Name, Mode)>, Scope),
    ReleaseSince(u32),
    /// `None` stands for notifications that were lost.
    Finish {
        call: u64,
        notifications: Option<Vec<Notification>>,
    },
    Close,
    NextNumber {
        call: u64,
        counter: Name,
        /// 0 only reads the next number.
        count: u32,
    },
    SetCounter {
        call: u64,
        counter: Name,
        block: Option<Block>,
    },
    /// The member wants all notifications, and filters them itself.
    Listen {
        call: u64,
    },
    /// The member has no listener left.
    Unlisten,
}

impl Command {
    /// Roughly its encoded size.
    pub(super) fn size(&self) -> usize {
        32 + match self {
            Self::Declare(grants) => 64 * grants.len(),
            Self::Lock { request, .. } => 17 * request.locks.len() + 40 * request.extents.len(),
            Self::Unlock(locks, _) => 17 * locks.len(),
            Self::Finish { notifications, .. } => {
                let notifications = notifications.iter().flatten();
                notifications.map(size_of_notification).sum()
            }
            _ => 0,
        }
    }

    /// The buckets of the advisory locks that it requests.
    pub(super) fn buckets(&self) -> u64 {
        match self {
            Self::Lock { request, .. } => advisory_buckets(request),
            _ => 0,
        }
    }

    /// Whether it is a `Finish` that listeners must learn of.
    pub(super) fn notifies(&self) -> bool {
        matches!(self, Self::Finish { notifications, .. } if notifications.as_ref().is_none_or(|all| !all.is_empty()))
    }

    /// Makes a `Finish` disconnect the listeners instead of notifying them.
    pub(super) fn lose_notifications(&mut self) {
        if let Self::Finish { notifications, .. } = self {
            notifications.take_if(|all| !all.is_empty());
        }
    }
}

/// A message from the oracle to a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Message {
    Granted(u64, Vec<u32>),
    Failed(u64, StoreErrorKind),
    Done(u64),
    Number(u64, Option<i64>),
    /// The first of several numbers, and their count.
    Numbers(u64, i64, u32),
    Notification(Notification),
    NotificationsLost,
}
