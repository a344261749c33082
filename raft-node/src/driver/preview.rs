//! A leader's read barrier that does not wait for a paused state machine.
//!
//! A majority confirms it like any read. It then ends once the state machine has applied or [previewed](StateMachine::preview) the entries
//! up to its index. So its caller can tell whether the entries that still wait concern it.

use std::collections::BTreeMap;

use super::{APPLY_BYTES_MAX, Group, GroupError};
use crate::core::Role;
use crate::{Index, StateMachine, Term};

struct Barrier {
    term: Term,
    index: Index,
    is_confirmed: bool,
    is_dropped: bool,
}

#[derive(Default)]
pub(super) struct Previews {
    /// By token.
    barriers: BTreeMap<u64, Barrier>,
    /// The applied index at the last preview, and the last entry of that preview.
    last: (Index, Index),
    /// The highest index that was ever previewed.
    pub(super) index: Index,
}

impl Previews {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.barriers.is_empty()
    }
}

impl<S: StateMachine> Group<S> {
    /// Starts a barrier. With `covers_proposals` it also waits until all earlier proposals are committed.
    pub fn start_preview(&mut self, token: u64, covers_proposals: bool) {
        let status = self.status();
        let barrier = Barrier {
            term: status.term,
            index: match covers_proposals {
                true => status.last_index,
                false => Index::ZERO,
            },
            is_confirmed: false,
            is_dropped: false,
        };
        self.previews.barriers.insert(token, barrier);
        self.read(token);
    }

    /// Takes the tokens of these barriers out of the core's effects.
    pub(super) fn absorb_previews(&mut self) {
        let barriers = &mut self.previews.barriers;
        self.effects.reads_ready.retain(|(token, index)| {
            let Some(barrier) = barriers.get_mut(token) else {
                return true;
            };
            (barrier.index, barrier.is_confirmed) = (barrier.index.max(*index), true);
            false
        });
        self.effects.dropped.retain(|(token, _)| {
            let Some(barrier) = barriers.get_mut(token) else {
                return true;
            };
            barrier.is_dropped = true;
            false
        });
    }

    /// Previews at most one slice, and returns the barriers that have ended, each with whether it has passed. One fails if this member
    /// does not lead, or if its state machine can neither apply nor preview.
    pub fn finish_previews(&mut self) -> Result<Vec<(u64, bool)>, GroupError> {
        let status = self.status();
        let leads = status.role == Role::Leader;
        let ((applied, previewed), limit) = (self.previews.last, self.apply_limit());
        let mut known = if applied == self.applied {
            previewed
        } else {
            self.applied
        };
        let mut is_hopeless = false;
        if leads && self.pause.is_some() && self.restore.is_none() && known < limit {
            let entries =
                (self.log).entries(self.id, known.next()..limit.next(), APPLY_BYTES_MAX)?;
            if self.machine.preview(&entries) {
                known = entries.last().map_or(known, |entry| entry.index);
                self.previews.last = (self.applied, known);
                self.previews.index = self.previews.index.max(known);
            } else {
                is_hopeless = self.obstacle().is_some();
            }
        }
        let mut ended = Vec::new();
        self.previews.barriers.retain(|token, barrier| {
            let is_valid = leads && barrier.term == status.term && !is_hopeless;
            let has_ended = barrier.is_dropped
                || (barrier.is_confirmed && (!is_valid || barrier.index <= known));
            ended.extend(has_ended.then_some((*token, is_valid && !barrier.is_dropped)));
            !has_ended
        });
        Ok(ended)
    }
}
