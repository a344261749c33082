//! Attempts of transactions: the part that each range gets, and what leaders ask each other about those that write in several ranges.

use std::sync::Arc;

use bytes::Bytes;

use super::{Hold, Operation, RequestId, RequestName, Span, Timestamp};

/// One attempt of a transaction that writes in several ranges.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Attempt {
    /// The smallest key that the request names for writing: the range that holds it keeps the [`Record`].
    pub anchor: Bytes,
    /// The timestamp.
    pub at: Timestamp,
}

/// What is known of an attempt that writes in several ranges, until all of its values are settled. The attempt takes effect if all of its parts
/// are there, or if the record says so.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Where its parts write, each from its first key on, in their order.
    pub parts: Arc<[Span]>,
    /// The id of the request and its hash.
    pub request: Option<([u8; 16], u64)>,
    /// Whether it takes effect; none before that is decided.
    pub is_committed: Option<bool>,
}

/// Values without a decision: what one part of an attempt wrote.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Undecided {
    /// The attempt.
    pub attempt: Attempt,
    /// The first key of the part.
    pub first: Bytes,
}

/// How much of an attempt a part is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Share {
    /// All that is written.
    Whole,
    /// What writes the anchor. The range keeps a record of where all parts write.
    Anchor(Arc<[Span]>),
    /// Another part.
    Further,
}

/// What a range gets of an attempt. Parts never change under one timestamp.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// The attempt.
    pub at: Timestamp,
    /// The smallest key that the request names for writing. The attempt writes it.
    pub anchor: Bytes,
    /// Whether there are others.
    pub share: Share,
    /// The name that the client gave the request, if it did.
    pub request: Option<RequestId>,
    /// All that is asked of the range.
    pub operations: Arc<[Operation]>,
}

impl Part {
    /// The first key that it writes: as one entry brings all of the part, it tells whether that is there.
    pub(super) fn first(&self) -> &Bytes {
        let written = self.operations.iter().filter_map(Operation::writes_from);
        written.min().unwrap_or(&self.anchor)
    }

    /// The name of its request, where that is kept.
    pub(super) fn name(&self) -> Option<(RequestName, RequestId)> {
        let request = self.request.filter(|_| self.share != Share::Further)?;
        let name = RequestName {
            anchor: self.anchor.clone(),
            id: request.id,
        };
        Some((name, request))
    }
}

/// What the leader of a range is asked about an attempt that writes in several ranges.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Question {
    /// Whether the part that begins with a key is there. One that is not never will be.
    Part {
        /// The key.
        first: Bytes,
        /// The attempt.
        at: Timestamp,
    },
    /// What became of the attempt: asked where its record is.
    Outcome {
        /// The attempt.
        attempt: Attempt,
        /// What to do if nothing is decided.
        wish: Wish,
    },
    /// To let the values of the attempt count, or to remove them, in the range that holds the beginning of an interval.
    Settle {
        /// The attempt.
        at: Timestamp,
        /// Where one of its parts writes, or the rest of that.
        span: Span,
        /// Whether it takes effect.
        is_committed: bool,
    },
    /// To settle the values everywhere, and to forget the record: asked where that is.
    Clean(Attempt),
    /// To keep readers away from the keys of an attempt that is to come, also of one in a single range.
    Hold(Hold),
}

impl Question {
    /// The range that holds this key has the answer.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        match self {
            Self::Part { first, .. } => first,
            Self::Outcome { attempt, .. } | Self::Clean(attempt) => &attempt.anchor,
            Self::Settle { span, .. } | Self::Hold(Hold { span, .. }) => &span.start,
        }
    }
}

/// What is to become of an attempt without a decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wish {
    /// Nothing: it may be under way.
    None,
    /// It takes effect if all of its parts are there; those that are not never will be.
    Decide,
    /// It takes effect: all parts are known to be there.
    Commit,
    /// It never takes effect. Only its coordinator may ask for that, and has told nobody that it does.
    Abort,
}

/// The answer to a [`Question`]. It stays true, but for `Open`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The part is there; the attempt takes effect.
    Yes,
    /// Neither is so, or ever will be.
    No,
    /// There is no decision yet.
    Open,
    /// Nothing is there, and that may be because the past is not kept.
    BelowFloor,
    /// Done, up to where the range ends; empty for no end.
    Settled(Bytes),
}
