//! Decodes one entry, and calls the code that applies its command.

use std::mem::take;

use flotilla_machine::ApplyError;
use raft_log::Entry;

use super::{Changes, RangeMachine, failed};
use crate::ranged::command::RangeCommand;
use crate::testing::{Bug, bug};

/// The work of one call of `apply_some`.
#[derive(Default)]
pub(super) struct Batch {
    /// The rows that the engine does not have yet.
    pub(super) changes: Changes,
    /// The keys of transactions.
    keys: usize,
    /// The rows that entries about pieces have written.
    pub(super) bulk_rows: usize,
    /// A check has written rows of earlier entries.
    pub(super) has_written: bool,
}

pub(super) enum Progress {
    /// With whether it had an effect.
    Applied(bool),
    /// The next call of `apply_some` starts or continues the entry.
    NextCall,
    /// Another thread applies it.
    InBackground,
}

impl RangeMachine {
    /// `is_first` says that the entry is the first of its call.
    pub(super) fn dispatch(
        &mut self,
        entry: &Entry,
        is_first: bool,
        batch: &mut Batch,
    ) -> Result<Progress, ApplyError> {
        let (term, command) = RangeCommand::decode(&entry.payload).map_err(|why| {
            let index = entry.index;
            let text = format!("entry {index} is not a command that this version supports: {why}");
            ApplyError(text.into())
        })?;
        // The leader has validated the command against the state of its own term.
        let is_current = term == entry.term.0 || bug(Bug::OtherTermApplies);
        let counts = is_current && !self.meta.is_sealed;
        let changes = &mut batch.changes;
        let has_effect = match command {
            RangeCommand::Transaction(op) => {
                batch.keys += self.keys_of(&op);
                match counts && batch.keys > self.large.keys_max {
                    true if is_first => {
                        self.start_large(op, entry);
                        return Ok(Progress::InBackground);
                    }
                    true => return Ok(Progress::NextCall),
                    false => counts && self.carry_out(op, changes)?,
                }
            }
            RangeCommand::Bulk(_) if batch.keys + batch.bulk_rows > self.large.keys_max => {
                return Ok(Progress::NextCall);
            }
            RangeCommand::Bulk(op) => {
                // It reads the engine, and so may the next entry, so it gets an engine batch of its own.
                if !changes.is_empty() {
                    self.write(take(changes)).map_err(failed)?;
                }
                let has_effect = counts && self.apply_bulk(op, changes).map_err(failed)?;
                batch.bulk_rows += changes.len();
                self.write_through(entry, changes)?;
                has_effect
            }
            // Each step of a merge starts a call, which bounds the rows of that call.
            RangeCommand::Merge(_) if !is_first => return Ok(Progress::NextCall),
            RangeCommand::Merge(step) => is_current && self.merge(step, changes),
            RangeCommand::Check => {
                if counts {
                    batch.has_written |= !changes.is_empty();
                    self.write_through(entry, changes)?;
                    (self.store.check()).map_err(|error| ApplyError(error.to_string().into()))?;
                }
                counts
            }
            RangeCommand::Erase { span, floor } => {
                self.has_removed = true;
                let has_effect = counts && self.erase(&span, floor, changes).map_err(failed)?;
                if self.erase_from.is_some() {
                    return Ok(Progress::NextCall);
                }
                has_effect
            }
        };
        Ok(Progress::Applied(has_effect))
    }

    /// Gives the engine all rows up to and including those of an entry.
    fn write_through(&mut self, entry: &Entry, changes: &mut Changes) -> Result<(), ApplyError> {
        (self.meta.index, self.meta.term) = (entry.index, entry.term);
        self.write(take(changes)).map_err(failed)
    }
}
