//! Methods of the messages in log entries.

use bytes::Bytes;

use crate::command::command::{Op, TxnOp};
use crate::command::{Command, Expire, Piece};

impl From<Op> for Command {
    #[inline]
    fn from(op: Op) -> Self {
        Self {
            op: Some(op),
            ..Self::default()
        }
    }
}

impl Piece {
    /// Whether a rollback may restore a write that it replaces.
    #[must_use]
    pub fn keeps_versions(&self) -> bool {
        self.keeps_below > 0 || !self.savepoints.is_empty()
    }
}

impl Expire {
    /// The entry for this time since 1970.
    #[must_use]
    pub fn at(now: std::time::Duration) -> Self {
        Self {
            now_ms: now.as_millis().try_into().unwrap_or(u64::MAX),
            keys_max: 2_000,
        }
    }
}

impl TxnOp {
    /// The command for the log.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        let mut out = Vec::with_capacity(self.encoded_len());
        self.encode(&mut out);
        out.into()
    }
}

#[cfg(feature = "full")]
impl crate::range::Summary {
    /// Adds the summary of another range.
    pub fn include(&mut self, other: &Self) {
        self.bytes += other.bytes;
        self.hash = self.hash.wrapping_add(other.hash);
        self.floor = self.floor.max(other.floor);
        self.forgotten = self.forgotten.max(other.forgotten);
        self.newest = self.newest.max(other.newest);
    }
}
