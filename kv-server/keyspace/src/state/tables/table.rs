//! Tables of applied state: each has a few rows in the engine that are kept in memory as well.
//!
//! The state machine loads, writes and publishes all tables in the same way, and knows none by name. What a command does to one is
//! the table's own, and `tables.rs` has the list.

use std::sync::Arc;

use flotilla_machine::Membership;
use raft_log::Index;

use crate::auth::TokenSink;
use crate::mvcc::read::Read;
use crate::state::batch::Rows;
use crate::state::codec::{Keys, Meta};
use crate::state::store::Store;
use crate::state::types::Sinks;
use flotilla_engine::EngineError;
use flotilla_proto::command::MemberChange;

/// Everybody who hears of applied state.
pub(crate) struct Audience {
    pub(crate) store: Arc<Store>,
    pub(crate) sinks: Sinks,
    /// Remembers tokens, if somebody does.
    pub(crate) tokens: Option<Arc<dyn TokenSink>>,
}

/// An applied change of the group's members.
pub(crate) struct MembersChange<'a> {
    /// What the entry says beside the ids of the members.
    pub(crate) context: &'a MemberChange,
    /// None if no applied entry has named the members before.
    pub(crate) before: Option<&'a Membership>,
    pub(crate) after: &'a Membership,
}

/// Rows of the engine that are also in memory.
pub(crate) trait Table {
    /// Reads all rows; `meta` is the record beside them. The table is another one from then on, so that the next
    /// [`Table::publish`] tells all of it.
    fn load(&mut self, read: &dyn Read, keys: Keys, meta: &Meta) -> Result<(), EngineError>;

    /// The members are others: rows of those that left may have to go.
    fn change_members(&mut self, change: &MembersChange<'_>, rows: &mut Rows) {
        let _ = (change, rows);
    }

    /// Writes the rows that a batch has once, however often it changed them.
    fn flush(&mut self, rows: &mut Rows) {
        let _ = rows;
    }

    /// Tells of the changes since the last call. They are visible, as is all up to `index`.
    fn publish(&mut self, audience: &Audience, index: Index);
}
