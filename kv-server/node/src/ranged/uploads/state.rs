//! The uploads that this member coordinates, and the replicas on it that hold any.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use bytes::Bytes;
use multiraft::ranged::Timestamp;
use raft_log::GroupId;

use crate::ranged::chore::Chore;

#[derive(Default)]
pub(in crate::ranged) struct Uploading {
    pub(super) upkeep: Chore,
    /// The disk space that the folds need, as of the last round of the upkeep. Unlike `state`, it can be read under a range's lock.
    pub(in crate::ranged) promised: AtomicU64,
    state: Mutex<State>,
}

#[derive(Default)]
pub(in crate::ranged) struct State {
    /// The ids of the uploads that this member coordinates.
    pub(in crate::ranged) active: BTreeSet<Timestamp>,
    /// The replicas that may hold uploads.
    pub(super) replicas: BTreeSet<GroupId>,
    /// The coordinators of the open uploads in the ranges that this member leads.
    pub(super) owners: BTreeMap<Timestamp, Owner>,
}

pub(super) struct Owner {
    pub(super) asked: Instant,
    /// When it last confirmed the upload; none once it has denied it.
    pub(super) confirmed: Option<Instant>,
}

impl Uploading {
    pub(in crate::ranged) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The keys of an upload that one range has. Its fields extend a `RangeAnswer`.
#[derive(Clone, PartialEq, prost::Message)]
pub(in crate::ranged) struct Stock {
    #[prost(bytes = "bytes", tag = "110")]
    pub(in crate::ranged) first: Bytes,
    #[prost(bytes = "bytes", tag = "111")]
    pub(in crate::ranged) last: Bytes,
    #[prost(uint64, tag = "112")]
    pub(in crate::ranged) keys: u64,
}
