//! A batch that is computed while the disk writes its entries, and applied after their sync.
//!
//! Computing it changes neither the tables in memory nor what anybody can read, so it can be dropped if other entries are committed instead.

use raft_log::Entry;
use raft_log::GroupId;

use super::codec::Meta;
use super::log_entry::{Action, Content, Decoded, Proposed};
use super::types::CommandOutput;
use crate::mvcc::write::Written;
use flotilla_engine::{Encoded, Engine, EngineError, Mark};
use flotilla_proto::command::command::Op;
use flotilla_proto::command::command::TxnOp;

/// Whether executing an entry changes nothing but its batch.
pub(super) fn is_plain(entry: &Decoded) -> bool {
    let Content::Command(Proposed {
        origin: None,
        action,
        ..
    }) = &entry.content
    else {
        return false;
    };
    match action {
        Action::Op(op) => matches!(
            op,
            Op::Put(_) | Op::DeleteRange(_) | Op::Txn(_) | Op::Compact(_)
        ),
        Action::Txn(TxnOp::Commit(commit), summary) => commit.nonce == 0 && !summary.has_deadlines,
        Action::Txn(..) | Action::FlatTxn(_) | Action::Roles(_) => false,
    }
}

pub(super) struct Prepared {
    /// The state that it was computed on.
    base: Meta,
    written: Written,
    changes: Encoded,
    mark: Mark,
    outputs: Vec<CommandOutput>,
}

impl Prepared {
    pub(super) fn new(
        base: &Meta,
        written: Written,
        outputs: Vec<CommandOutput>,
        group: GroupId,
    ) -> Option<Self> {
        Some(Self {
            base: base.clone(),
            changes: written.changes.encode().ok()?,
            mark: written.meta.mark(group),
            written,
            outputs,
        })
    }

    /// Takes over a step of compaction, which led from one state to another. Entries write none of the rows that it removes.
    pub(super) fn follow_compaction(&mut self, before: &Meta, after: &Meta) {
        if self.base != *before {
            return;
        }
        self.base.clone_from(after);
        let meta = &mut self.written.meta;
        meta.shrink((before.bytes.unwrap_or(0) - after.bytes.unwrap_or(0)) as usize);
        (meta.expiry, meta.compact_finished) = (after.expiry, after.compact_finished);
        self.mark = meta.mark(self.mark.group);
    }

    /// The committed entries that follow its own; none if it does not fit them or the state. Logs that agree on the index and term of an
    /// entry agree on all entries before it.
    pub(super) fn entries_after<'a>(
        &self,
        state: &Meta,
        entries: &'a [Entry],
    ) -> Option<&'a [Entry]> {
        let (own, rest) = entries.split_at_checked(self.outputs.len())?;
        let (last, after) = (own.last()?, &self.written.meta);
        let fits = (last.index, last.term) == (after.index, after.term) && *state == self.base;
        fits.then_some(rest)
    }

    pub(super) fn write(
        self,
        engine: &dyn Engine,
        outputs: &mut Vec<CommandOutput>,
    ) -> Result<Written, EngineError> {
        engine.write_encoded(self.changes, Some(self.mark))?;
        outputs.extend(self.outputs);
        Ok(self.written)
    }
}
