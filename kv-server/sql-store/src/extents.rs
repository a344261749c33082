//! The keys that a lock covers. A name is only a hash, so the lock table needs these to compare an interval lock with other locks.

use std::ops::Deref;
use std::sync::Arc;

use crate::messages::{DatabaseId, LockRequest, Mode, Name, Scope, Wait};

/// A database and the first 32 bytes of a key, padded with zeros. Places sort as their keys do; longer keys can share one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place(pub [u64; 5]);

impl Place {
    /// The place of a key.
    pub fn new(database: DatabaseId, key: &[u8]) -> Self {
        let (mut bytes, length) = ([[0; 8]; 4], key.len().min(32));
        bytes.as_flattened_mut()[..length].copy_from_slice(&key[..length]);
        let [a, b, c, d] = bytes.map(u64::from_be_bytes);
        Self([database.0, a, b, c, d])
    }

    /// The storage of its key.
    pub fn storage(&self) -> u32 {
        (self.0[1] >> 32) as u32
    }

    /// The binary digits of the distance to a place that is not lower.
    pub fn distance_bits(&self, higher: &Self) -> u32 {
        let (mut bits, mut borrow) = (0, false);
        for (word, (low, high)) in (1..).zip(self.0.iter().zip(higher.0).rev()) {
            let difference;
            (difference, borrow) = high.borrowing_sub(*low, borrow);
            if difference != 0 {
                bits = 64 * word - difference.leading_zeros();
            }
        }
        bits
    }
}

/// The keys of a lock. All locks with one name have the same extent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Extent {
    /// The lock is not on keys.
    None,
    /// One key. It conflicts with its own name, and with the intervals around it.
    Key(Place),
    /// The first and the last place of an interval within one storage.
    Interval(Arc<[Place; 2]>),
}

/// A request with the extents of its locks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlacedRequest {
    /// The locks.
    pub request: LockRequest,
    /// In the order of the locks. Missing ones are [`Extent::None`].
    pub extents: Vec<Extent>,
    /// Set by [`Self::barrier`].
    pub barrier: Option<(Name, Mode)>,
}

impl PlacedRequest {
    /// A request that waits until the present holders of a lock no longer conflict with a mode. It takes no lock, and nobody queues
    /// behind it.
    pub fn barrier(name: Name, mode: Mode) -> Self {
        let request = LockRequest {
            locks: Vec::new(),
            scope: Scope::Transaction(0),
            wait: Wait::Queue,
            is_advisory: false,
        };
        Self {
            barrier: Some((name, mode)),
            ..request.into()
        }
    }

    /// A request for locks on keys.
    pub fn new(request: LockRequest, extents: Vec<Extent>) -> Self {
        Self {
            request,
            extents,
            barrier: None,
        }
    }

    pub(crate) fn extent(&self, position: usize) -> &Extent {
        self.extents.get(position).unwrap_or(&Extent::None)
    }
}

impl Deref for PlacedRequest {
    type Target = LockRequest;

    fn deref(&self) -> &LockRequest {
        &self.request
    }
}

impl From<LockRequest> for PlacedRequest {
    fn from(request: LockRequest) -> Self {
        Self::new(request, Vec::new())
    }
}
