//! The state of a range: what its log is told, and what readers find.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use raft_log::GroupId;

use super::upload::Adoption;
use super::{Attempt, Keys, Record, RequestName, RequestRow, Span, Split, Timestamp, Undecided};

/// What an attempt does to a key; without a value it deletes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The key.
    pub key: Bytes,
    /// Its new value.
    pub value: Option<Bytes>,
}

/// An entry of a range's log. It does nothing in another term than the one that it was proposed in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// The first one: the keys that the range holds.
    Begin(Span),
    /// Versions of keys, ascending. The first one is the anchor.
    Write {
        /// Their timestamp.
        at: Timestamp,
        /// What becomes of the keys.
        changes: Vec<Change>,
        /// The id of the request and its hash.
        request: Option<([u8; 16], u64)>,
    },
    /// The same for a part of an attempt with several. The versions count once that is decided.
    Stage {
        /// The attempt.
        attempt: Attempt,
        /// What becomes of the keys, ascending.
        changes: Vec<Change>,
        /// For the part that writes the anchor.
        record: Option<Record>,
    },
    /// Whether an attempt takes effect, unless that is decided. What it wrote in the range of the record is settled.
    Decide {
        /// The attempt.
        attempt: Attempt,
        /// Whether it does.
        is_committed: bool,
    },
    /// The versions of an attempt count from now on, or go.
    Settle {
        /// The attempt.
        at: Timestamp,
        /// Whether it takes effect.
        is_committed: bool,
    },
    /// All versions of an attempt are settled: its record goes.
    Forget(Attempt),
    /// The client of a request was told that a check does not hold.
    Fail {
        /// The attempt.
        at: Timestamp,
        /// The request.
        name: RequestName,
        /// Of what it said.
        hash: u64,
    },
    /// Nothing is asked any more as of the past.
    Trim {
        /// Reads and new parts lie above it.
        floor: Timestamp,
        /// Requests up to it are not known any more.
        forgotten: Timestamp,
    },
    /// The keys from some place on go to a new range, if [`Standing::may_split`] allows it.
    Split(Split),
    /// The split that made this range has ended.
    EndSplit(GroupId),
}

/// Where a range stands.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// The keys that it holds.
    pub bounds: Span,
    /// It knows them: its log has begun.
    pub has_begun: bool,
    /// Versions that are older than the newest one up to it may be gone.
    pub floor: Timestamp,
    /// Requests up to it may be gone.
    pub forgotten: Timestamp,
    /// Parts of attempts that have no decision.
    pub undecided: u32,
    /// A split that is applied and has not ended.
    pub split: Option<Split>,
}

/// A value of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version<B = Bytes> {
    /// The key.
    pub key: B,
    /// Its value.
    pub value: B,
    /// Of the key and its timestamp. Sums of these are digests, so that parts of an interval can be added up.
    pub hash: u128,
}

impl Version {
    /// As a scan shows it.
    #[must_use]
    pub fn borrowed(&self) -> Version<&[u8]> {
        let (key, value, hash) = (&self.key[..], &self.value[..], self.hash);
        Version { key, value, hash }
    }
}

/// The state of a range as of one moment.
pub trait View: Send + Sync + 'static {
    /// Where it stood then.
    fn standing(&self) -> &Standing;

    /// A key as it was just before a timestamp; none when it was absent.
    ///
    /// # Errors
    /// The state cannot be read.
    fn get(&self, key: &Bytes, below: Timestamp) -> Result<Option<Version>, StateError>;

    /// The keys of an interval as they were just before a timestamp, in order, until `see` says no.
    ///
    /// # Errors
    /// The state cannot be read.
    fn scan(
        &self,
        span: &Span,
        below: Timestamp,
        see: &mut dyn FnMut(Version<&[u8]>) -> bool,
    ) -> Result<(), StateError>;

    /// As [`Self::scan`], in descending order. The default reads the whole interval first.
    ///
    /// # Errors
    /// The state cannot be read.
    fn scan_backward(
        &self,
        span: &Span,
        below: Timestamp,
        see: &mut dyn FnMut(Version<&[u8]>) -> bool,
    ) -> Result<(), StateError> {
        let mut all = Vec::new();
        self.scan(span, below, &mut |Version { key, value, hash }| {
            let [key, value] = [key, value].map(Bytes::copy_from_slice);
            all.push(Version { key, value, hash });
            true
        })?;
        let _ = all.iter().rev().all(|version| see(version.borrowed()));
        Ok(())
    }

    /// Whether a key was written, or deleted, by an attempt.
    ///
    /// # Errors
    /// The state cannot be read.
    fn has(&self, key: &Bytes, at: Timestamp) -> Result<bool, StateError>;

    /// Whether an upload is open, starts at a key, and has the expected number of keys.
    fn can_adopt(&self, _adoption: Adoption, _first: &[u8]) -> bool {
        false
    }

    /// What is known of a request.
    ///
    /// # Errors
    /// The state cannot be read.
    fn request(&self, name: &RequestName) -> Result<Option<RequestRow>, StateError>;

    /// What has no decision among keys, below a timestamp.
    ///
    /// # Errors
    /// The state cannot be read.
    fn undecided(&self, keys: &Keys, below: Timestamp) -> Result<BTreeSet<Undecided>, StateError>;

    /// What is known of an attempt that has its anchor here.
    ///
    /// # Errors
    /// The state cannot be read.
    fn record(&self, attempt: &Attempt) -> Result<Option<Record>, StateError>;

    /// All attempts with a record here.
    ///
    /// # Errors
    /// The state cannot be read.
    fn attempts(&self) -> Result<Vec<(Attempt, Record)>, StateError>;
}

/// The state cannot be read, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateError(pub String);

impl fmt::Display for StateError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for StateError {}
