//! Commits of any size. The session streams its writes to the store, and then commits all of them at one timestamp.

use crate::error::StoreError;
use crate::messages::{Check, Committed};
use crate::traits::Reply;

/// A commit with more keys should be an [`Upload`].
pub const UPLOAD_KEYS: usize = 2_000;
/// A commit with more bytes of keys and values should be an [`Upload`].
pub const UPLOAD_BYTES: usize = 512 << 10;

/// The writes of one transaction on their way to the store. Nobody reads them before the commit.
///
/// After an error, or if the caller drops it or the future of a flush, nothing is written and the store frees the space.
pub trait Upload: Send {
    /// Copies a write; `None` deletes. Keys ascend strictly. True asks for a [`Self::flush`] before the next write.
    ///
    /// # Errors
    /// The key is out of order, or the key or the value is too long.
    fn push(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<bool, StoreError>;

    /// Sends the writes that were pushed, and waits until the store has room for more.
    fn flush(&mut self) -> Reply<'_, ()>;

    /// Sends the remaining writes, and commits all as [`Connection::commit`](crate::Connection::commit) does. It is the last call.
    fn commit(&mut self, checks: Vec<Check>, changes_schema: bool) -> Reply<'_, Committed>;
}
