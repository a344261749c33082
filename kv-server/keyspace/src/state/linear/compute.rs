//! The calls of a driver that computes commands before it logs them.
//!
//! [`LinearMachine::compute`] makes a batch that nobody can read, and the entries for the commands that change something. The driver logs
//! those, and then calls [`LinearMachine::publish`] or [`LinearMachine::discard`], before any other call. Applying the same entries gives the
//! same state.

use bytes::Bytes;
use flotilla_engine::{Encoded, EngineError};
use flotilla_machine::{ApplyError, Pause};
use flotilla_proto::command::command::Op;
use raft_log::{Entry, EntryKind, Term};

use super::large::Executed;
use super::{LinearMachine, ROOM_BYTES_EACH, ROOM_BYTES_MAX, apply_entry, failed};
use crate::Error;
use crate::mvcc::cache::ahead::read_ahead;
use crate::mvcc::write::{Writer, Written};
use crate::state::batch::Batch;
use crate::state::damage;
use crate::state::job::Ready;
use crate::state::log_entry::{Action, Content, Decoded, Proposed};
use crate::state::prepared::is_plain;
use crate::state::types::CommandOutput;

/// A batch that waits for the log.
#[expect(
    clippy::large_enum_variant,
    reason = "a keyspace has one, and most are small batches"
)]
pub(super) enum Computed {
    Small(Written, Encoded),
    Large(Box<(Executed, Ready)>),
}

/// Whether a command that makes no revision has changed nothing.
fn changes_only_keys(entry: &Decoded) -> bool {
    let is_compaction = matches!(
        entry.content,
        Content::Command(Proposed {
            action: Action::Op(Op::Compact(_)),
            ..
        })
    );
    is_plain(entry) && !is_compaction
}

impl LinearMachine {
    /// Executes the first commands, as many as fit into one batch, and pushes an output for each. If it pushes none, the first one needs
    /// [`Self::compute_large`]. `entries` gets those that have to be logged.
    ///
    /// # Errors
    /// The engine's. The driver must call [`Self::discard`].
    pub fn compute(
        &mut self,
        term: Term,
        commands: &[Bytes],
        entries: &mut Vec<Entry>,
        outputs: &mut Vec<CommandOutput>,
    ) -> Result<(), ApplyError> {
        let entry_at = |index, payload: &Bytes| Entry {
            index,
            term,
            kind: EntryKind::Normal,
            payload: payload.clone(),
        };
        if commands.len() > 1 {
            let all = commands
                .iter()
                .map(|payload| Decoded::of(&entry_at(self.meta.index, payload)));
            read_ahead(
                &all.collect::<Result<Vec<_>, _>>()?,
                &self.readers,
                &self.engine,
                self.keys,
                self.meta.consul,
            );
        }
        let (engine, meta) = (self.engine.as_ref(), self.meta.clone());
        let mut batch = Batch::new(engine, &self.readers, self.keys, meta, &self.large.limits);
        batch.is_prepared = true;
        let room = commands
            .iter()
            .map(|payload| 3 * payload.len() + ROOM_BYTES_EACH);
        let room = room.sum::<usize>().min(ROOM_BYTES_MAX);
        let mut writer = Writer::new(
            batch,
            &mut self.tables,
            &self.audience.store,
            (room, &mut self.spare),
        );
        for payload in commands {
            let meta = &writer.batch.meta;
            let (before, revision) = ((meta.index, meta.term), meta.revision);
            let entry = entry_at(meta.index.next(), payload);
            let decoded = Decoded::of(&entry)?;
            if let Content::Command(command) = &decoded.content
                && !writer.charge(&command.action, command.caller.as_ref())
            {
                break;
            }
            let is_plain = changes_only_keys(&decoded);
            (writer.batch.meta.index, writer.batch.meta.term) = (entry.index, term);
            let (output, _) = apply_entry(&mut writer, decoded, None)?;
            let meta = &mut writer.batch.meta;
            match meta.revision == revision && (is_plain || output.is_err()) {
                true => (meta.index, meta.term) = before,
                false => entries.push(entry),
            }
            outputs.push(output);
        }
        let mut written = writer.finish();
        if written.meta.index > self.meta.index {
            let rows = written.changes.encode().map_err(failed)?;
            // The log is about to copy the commands too.
            written.changes = std::mem::take(&mut written.changes).recycle();
            self.computed = Some(Computed::Small(written, rows));
        }
        Ok(())
    }

    /// The same for one command of any size, whose rows may go to staged tables. While the disk is full it calls `pause`, which lets time
    /// pass and returns the tick, and after a few seconds it gives up.
    ///
    /// # Errors
    /// As for [`Self::compute`].
    pub fn compute_large(
        &mut self,
        (term, payload): (Term, &Bytes),
        entries: &mut Vec<Entry>,
        pause: &dyn Fn() -> u64,
    ) -> Result<CommandOutput, ApplyError> {
        let (index, kind, payload) = (self.meta.index.next(), EntryKind::Normal, payload.clone());
        let entry = Entry {
            index,
            term,
            kind,
            payload,
        };
        let (executed, rows) = loop {
            if let Some(done) = self.advance_large(&entry).map_err(failed)? {
                break done;
            }
            let since = self.large.command.as_ref().map_or(0, |job| job.started_at);
            self.last_tick = pause() + self.tick_base;
            match self.poll_large() {
                Some(Pause::Starved) => return Ok(Err(self.large.abandon(&self.audience.store))),
                // It lacks another resource, such as a file descriptor.
                Some(_) if self.last_tick > since + 2 * super::large::STARVED_TICKS => {
                    self.large.command = None;
                    return Ok(Err(Error::Full("cannot create the files for this large command, so nothing was changed; raise the limit of open files".to_owned())));
                }
                _ => {}
            }
        };
        let output = executed.output.clone();
        if output.is_ok() || executed.written.meta.revision > self.meta.revision {
            entries.push(entry);
            self.computed = Some(Computed::Large(Box::new((executed, rows))));
        }
        Ok(output)
    }

    /// Makes the computed batch visible, if there is one.
    ///
    /// # Errors
    /// The engine has failed.
    pub fn publish(&mut self) -> Result<(), EngineError> {
        match self.computed.take() {
            None => Ok(()),
            Some(Computed::Small(written, rows)) => {
                (self.engine).write_encoded(rows, Some(written.meta.mark(self.options.group)))?;
                self.commit(written, &[], &[])
            }
            Some(Computed::Large(large)) => self.commit_large(large.0, large.1, true).map(drop),
        }
    }

    /// Undoes the computing of these commands.
    ///
    /// # Errors
    /// The tables in memory cannot be loaded again, so the keyspace cannot continue.
    pub fn discard(&mut self, commands: &[Bytes]) -> Result<(), EngineError> {
        self.computed = None;
        let (index, term, kind) = (self.meta.index, self.meta.term, EntryKind::Normal);
        let decode = |payload: &Bytes| {
            Decoded::of(&Entry {
                index,
                term,
                kind,
                payload: payload.clone(),
            })
            .ok()
        };
        let decoded: Vec<_> = commands.iter().filter_map(decode).collect();
        self.tables.roll_back(&decoded, &self.audience.store)
    }

    /// The refusal of a command whose computing has met damaged rows, or lacked a resource. `None` for an error that stops the database.
    #[must_use]
    pub fn refusal(&self, error: &ApplyError) -> Option<Error> {
        let damage = damage::rejection(self.engine.as_ref(), error).map(Error::Damaged);
        let lacks = |error: &&EngineError| {
            matches!(
                error.trouble(),
                flotilla_engine::Trouble::Full | flotilla_engine::Trouble::Passing
            )
        };
        damage.or_else(|| {
            Some(Error::Full(
                error.0.downcast_ref().filter(lacks)?.to_string(),
            ))
        })
    }
}
