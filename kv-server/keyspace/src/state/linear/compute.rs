//! The calls of a driver that computes commands before it logs them.
//!
//! [`LinearMachine::compute`] makes a batch that nobody can read, and the entries for the commands that change something. The driver logs
//! those, and then calls [`LinearMachine::publish`] or [`LinearMachine::discard`], before any other call. Applying the same entries gives the
//! same state.
//!
//! These calls decide whether a command's entry has the bit `forgets`. A proposer puts the bit in front of a command only to spare them a copy.

use bytes::Bytes;
use flotilla_engine::{Encoded, EngineError};
use flotilla_machine::{ApplyError, Pause};
use flotilla_proto::command::command::Op;
use raft_log::{Entry, EntryKind, Term};

use super::large::Executed;
use super::{LinearMachine, apply_if_fits, failed, room_bytes};
use crate::Error;
use crate::mvcc::write::Written;
use crate::state::damage;
use crate::state::job::Ready;
use crate::state::log_entry::{Action, Content, Decoded, Proposed, set_forgets};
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
    /// Whether the next commands keep no history.
    #[inline]
    fn forgets(&mut self) -> bool {
        let forgets = (self.audience.store).forgets(&*self.audience.sinks.events);
        if forgets {
            self.want_inline_maps();
        }
        forgets
    }

    fn decode_commands(&self, commands: &[Bytes]) -> Vec<Decoded> {
        let at = (self.meta.index, self.meta.term);
        let decode = |payload| Decoded::new(at, EntryKind::Normal, payload).ok();
        commands.iter().filter_map(decode).collect()
    }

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
        if commands.len() > 1 && self.readers.are_slow() {
            self.read_ahead(&self.decode_commands(commands));
        }
        let (may_forget, kind) = (self.forgets(), EntryKind::Normal);
        let mut writer = self.writer(room_bytes(commands.iter().map(Bytes::len)), true);
        for payload in commands {
            let meta = &writer.batch.meta;
            let (before, revision, index) =
                ((meta.index, meta.term), meta.revision, meta.index.next());
            let mut decoded = Decoded::new((index, term), kind, payload)?;
            let (is_plain, mut forgets) = (changes_only_keys(&decoded), false);
            if let Content::Command(command) = &mut decoded.content {
                forgets = may_forget && command.action.can_forget();
                command.forgets = forgets;
            }
            let Some((output, _)) = apply_if_fits(&mut writer, decoded, None)? else {
                break;
            };
            let meta = &mut writer.batch.meta;
            if meta.revision == revision && (is_plain || output.is_err()) {
                (meta.index, meta.term) = before;
            } else {
                let payload = set_forgets(payload, forgets);
                entries.push(Entry {
                    index,
                    term,
                    kind,
                    payload,
                });
            }
            outputs.push(output);
        }
        let mut written = writer.finish();
        if written.meta.index > self.meta.index {
            let rows = written.changes.encode().map_err(failed)?;
            // The log is about to copy the commands too.
            self.spare.changes = std::mem::take(&mut written.changes).recycle();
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
        let (index, kind) = (self.meta.index.next(), EntryKind::Normal);
        let payload = set_forgets(payload, self.forgets());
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
        let decoded = self.decode_commands(commands);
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
