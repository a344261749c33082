//! The library's transactions on an etcd keyspace, without IO: the caller proposes the entries. This module is internal.
//!
//! A [`Transaction`] reads one snapshot and buffers its writes. An *optimistic* one tracks its reads, and commits them as conditions. An
//! *exclusive* one holds the keyspace's [`WriteLock`], and commits on the condition that no key has changed.
//!
//! Only an exclusive transaction may outgrow its buffer. It then logs the lock with [`Begin`], and each full buffer as a [`Piece`] of its
//! draft, which the engine sorts. Its [`Commit`] moves the draft into the keyspace as one revision. If the transaction fails, or its
//! process dies, a member proposes `Discard`. In a cluster every exclusive transaction logs its lock, so that all members wait.
//!
//! `docs/internals/library.md` has the design.

mod cursor;
mod ends;
mod reads;
mod retained;
mod spans;
mod transaction;
mod tree;
mod view;

pub use crate::state::draft::Lock;
pub use crate::state::live::{MAP_ROOT, put_varint};
pub use crate::state::log_entry::COMMIT;
pub use crate::state::log_entry::changes_keys;
pub use crate::state::tables::deadlines::deadline_of_id;
pub use crate::state::txn_entry::{Life, Put, Span, put_span, put_write, span_len, write_len};
pub use crate::state::write_lock::{Claim, Guard, Patience, Waiter, WriteLock};
pub use cursor::{Cursor, lock};
pub use flotilla_proto::command::command::TxnOp;
pub use flotilla_proto::command::{Begin, Commit, Expire, Piece, Rest, Rests};
pub use spans::Spans;
pub use transaction::{Savepoint, Transaction};
pub use view::View;

/// The descriptor that a salvage gives a map in place of a lost one. The map opens with any types, and its next put records them.
pub const LOST_DESCRIPTOR: &str = "flotilla-map unknown";

/// The key of the descriptor, if `key` is that of a map's descriptor or row.
#[must_use]
pub fn descriptor_key_of(key: &[u8]) -> Option<&[u8]> {
    let rest = key.strip_prefix(MAP_ROOT.as_bytes())?;
    let name = rest.iter().take_while(|byte| **byte != b'/').count();
    Some(&key[..MAP_ROOT.len() + name])
}
