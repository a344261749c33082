//! What is asked of ranges, and what they find.

use bytes::Bytes;

use super::{Keys, Pairs, Span, Timestamp};

/// One operation of a transaction. All reads and checks see what was there before its writes, and no key is written twice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Read a key.
    Get(Bytes),
    /// Read the keys of an interval, in order.
    Scan {
        /// The interval.
        span: Span,
        /// At most so many of them.
        keys_max: usize,
    },
    /// Read the digest of an interval, without its keys.
    Digest(Span),
    /// Write a key.
    Put(Bytes, Bytes),
    /// Delete a key, if it is there.
    Delete(Bytes),
    /// Delete all keys of an interval.
    DeleteSpan(Span),
    /// Write nothing unless this holds.
    Check(Keys, Expected),
}

impl Operation {
    /// What it reads or checks.
    #[must_use]
    pub fn reads(&self) -> Option<Keys> {
        match self {
            Self::Get(key) => Some(Keys::One(key.clone())),
            Self::Scan { span, .. } | Self::Digest(span) | Self::DeleteSpan(span) => {
                Some(Keys::Span(span.clone()))
            }
            Self::Check(keys, _) => Some(keys.clone()),
            Self::Put(..) | Self::Delete(_) => None,
        }
    }

    /// The smallest key that it names for writing. The start of an interval that is deleted is written, whether or not there is such
    /// a key: so the first key of an attempt is known before anything is read.
    #[must_use]
    pub fn writes_from(&self) -> Option<&Bytes> {
        match self {
            Self::Put(key, _) | Self::Delete(key) => Some(key),
            Self::DeleteSpan(span) => Some(&span.start),
            Self::Get(_) | Self::Scan { .. } | Self::Digest(_) | Self::Check(..) => None,
        }
    }

    /// Its key, or the start of its interval.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        match self {
            Self::Get(key)
            | Self::Put(key, _)
            | Self::Delete(key)
            | Self::Check(Keys::One(key), _) => key,
            Self::Scan { span, .. }
            | Self::Digest(span)
            | Self::DeleteSpan(span)
            | Self::Check(Keys::Span(span), _) => &span.start,
        }
    }

    /// Whether it is about an interval, which may have many keys.
    #[must_use]
    pub fn is_about_many(&self) -> bool {
        matches!(
            self,
            Self::Scan { .. }
                | Self::Digest(_)
                | Self::DeleteSpan(_)
                | Self::Check(Keys::Span(_), _)
        )
    }

    /// Whether all of its keys lie within bounds.
    #[must_use]
    pub(crate) fn is_within(&self, bounds: &Span) -> bool {
        match self {
            Self::Get(key) | Self::Put(key, _) | Self::Delete(key) => bounds.contains(key),
            Self::Scan { span, .. } | Self::Digest(span) | Self::DeleteSpan(span) => {
                bounds.covers(span)
            }
            Self::Check(keys, _) => keys.are_within(bounds),
        }
    }
}

/// What a check asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Expected {
    /// All these keys are there, with this value: for one key.
    Value(Bytes),
    /// One of the keys is there at least, or none is.
    Present(bool),
    /// They are as they were when this was the digest of an answer.
    Digest(u128),
}

/// What came of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// What a read found.
    Found(Found),
    /// How many keys an interval had.
    Deleted(u64),
    /// Whether a check holds.
    Holds(bool),
    /// A key is written.
    Written,
}

/// Keys that were found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    /// With their values, in order.
    pub pairs: Pairs,
    /// Of the keys and their versions, up to where the answer ends.
    pub digest: u128,
    /// Where it ends, if that is before the end of the interval: to go on from.
    pub next: Bytes,
}

/// A client's name for a request, by which a second copy of it is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestId {
    /// Drawn by the client.
    pub id: [u8; 16],
    /// Of what the request says.
    pub hash: u64,
    /// It was sent first after this was drawn.
    pub since: Timestamp,
}

/// Where a request id is kept: beside the smallest key that the request names for writing.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestName {
    /// That key.
    pub anchor: Bytes,
    /// The id.
    pub id: [u8; 16],
}

/// What is known of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestRow {
    /// The attempt that settled it, or may do so.
    pub at: Timestamp,
    /// Of what the request said.
    pub hash: u64,
    /// What became of it.
    pub state: RequestState,
}

/// What became of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestState {
    /// Its attempt has no decision yet.
    Open,
    /// It took effect.
    Done,
    /// Its client was told that a check does not hold; nothing is written.
    Failed,
}
