//! The path of a write. Two invariants explain it:
//!
//! - **What is logged can be applied.** A command is computed first, and logged only if that succeeds and changes something.
//! - **What is visible is logged,** and synced unless the program has deferred that. Until then the computed rows are in no reader's view.
//!
//! ```text
//! commit lock   admit     refuse what a full disk or a stopped keyspace cannot take
//!               compute   the state machine makes the rows, the outputs and the entries
//!               append    one write to the log, and one sync
//!               publish   the engine shows the rows, and watches get their events
//! no lock       answer    the callers
//! ```
//!
//! A caller that finds the lock free does all this for its own command. One that finds it taken joins the queue, and the next holder commits the
//! whole queue with one sync. With deferred syncs there is nothing to share, so callers simply wait for the lock.
//!
//! [`Local::commit_blind`] has the steps in their shortest form, and [`Local::commit_from`] has them for any commands.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::MutexGuard;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use flotilla_keyspace::mvcc::{CommandOutput, passes_full_disk};
use flotilla_machine::wait::block_on;
use flotilla_machine::{HostError, TICK_MS, reply};
use raft_log::{Entry, EntryKind, ErrorKind, GroupId, Record, Ticket, WriteBatch};

use super::queue::{Command, Outcome};
use super::{Failure, Local, State, locked};

/// Callers wait this long for a log that has accepted their entries, and finds no space for them.
const BLOCKED_TICKS_MAX: u64 = 10_000 / TICK_MS;

/// The lists of one batch, kept for their memory.
#[derive(Default)]
pub(super) struct Buffers {
    groups: Vec<GroupId>,
    payloads: Vec<Bytes>,
    entries: Vec<Entry>,
    outputs: Vec<CommandOutput>,
    /// With the positions of their commands.
    outcomes: Vec<(usize, CommandOutput)>,
    /// For each of `groups`, the end of its entries.
    ends: Vec<usize>,
}

/// A batch that the log has accepted, but cannot write for lack of space. Its entries are replayed once it has.
pub(super) struct Blocked {
    ticket: Ticket,
    since: u64,
    commands: Vec<(Command, CommandOutput)>,
}

impl Local {
    /// Runs a command, on this thread if the commit lock is free, and waits for its outcome.
    pub fn commit(&self, group: GroupId, payload: &Bytes) -> Outcome {
        let state = if self.defers_syncs {
            Some(locked(&self.state))
        } else {
            self.try_lock()
        };
        let is_alone = |state: &MutexGuard<'_, State>| {
            state.is_running
                && self.queue.is_empty()
                && !state.gather.expects_more_than(self.queue.arrivals() + 1)
        };
        let Some(state) = state.filter(is_alone) else {
            return self.commit_in_queue(group, payload.clone());
        };
        let (mut outcome, mut late) = (Err(HostError::Stopped), None);
        self.turn(state, |state| {
            self.maintain_if_due(state)?;
            outcome = Err(HostError::OutcomeUnknown);
            if !self.defers_syncs {
                self.queue.note_arrival();
            }
            if !self.commit_blind(state, (group, payload), &mut outcome)? {
                let own = state.commands.len();
                state
                    .commands
                    .push(Command::new(group, payload.clone(), None));
                self.commit_from(state, own)?;
                outcome =
                    (state.commands.pop().and_then(|own| own.outcome)).expect("it has an outcome");
            }
            if matches!(outcome, Err(HostError::OutcomeUnknown)) {
                late = state.blocked.as_mut().map(Blocked::wait_for_only_command);
            }
            Ok(())
        });
        late.map_or(outcome, |late| {
            block_on(late).unwrap_or(Err(HostError::OutcomeUnknown))
        })
    }

    /// The four steps for the usual write of a map. It returns false for any other command, and if one could be refused.
    #[inline]
    fn commit_blind(
        &self,
        state: &mut State,
        (id, payload): (GroupId, &Bytes),
        outcome: &mut Outcome,
    ) -> Result<bool, Failure> {
        let has_space = state.blocked.is_none() && !self.dir.engine.out_of_space();
        let Some(group) = state.groups.get_mut(&id).filter(|_| has_space) else {
            return Ok(false);
        };
        let is_ready = group.is_ready(self, state.tick)?;
        let Some(commit) = is_ready
            .then(|| group.machine.compute_blind(payload))
            .flatten()
        else {
            return Ok(false);
        };
        let (index, term, began) = (commit.index, group.published.term, self.begin_batch());
        let appended = match self.dir.log.try_append(id, (index, term), payload) {
            Some(appended) => appended,
            None if self.dir.log.shortage().is_some() => return Ok(false),
            None => {
                let (kind, payload) = (EntryKind::Normal, payload.clone());
                self.append(
                    &[id],
                    &[1],
                    &mut vec![Entry {
                        index,
                        term,
                        kind,
                        payload,
                    }],
                )?
            }
        };
        let output = Ok(commit.result());
        if self.await_write(appended)? {
            group.machine.publish_blind(term, commit)?;
            state.due = state.due.min(state.log.appended(payload.len(), state.tick));
            *outcome = Ok(output);
        } else {
            state.block(
                appended.0,
                vec![(Command::new(id, payload.clone(), None), output)],
            );
        }
        self.end_batch(state, began);
        Ok(true)
    }

    /// Waits for the batch that is being committed, if there is one.
    ///
    /// # Errors
    /// That batch waits for disk space.
    pub fn await_commit(&self) -> Result<(), HostError> {
        match self.turn(locked(&self.state), |state| Ok(state.blocked.is_some())) {
            Some(true) => Err(HostError::NoSpace),
            _ => Ok(()),
        }
    }

    /// Waits for the outcome, and commits the queue whenever the lock is free.
    fn commit_in_queue(&self, group: GroupId, payload: Bytes) -> Outcome {
        let (sender, mut outcome) = reply::channel();
        let mut command = Command::new(group, payload, Some(Box::new(|it| sender.send(it))));
        command.caller = Some(std::thread::current());
        self.queue.push(command);
        self.queue.note_arrival();
        let outcome = block_on(poll_fn(|context| {
            loop {
                if let Poll::Ready(outcome) = Pin::new(&mut outcome).poll(context) {
                    return Poll::Ready(outcome.unwrap_or(Err(HostError::OutcomeUnknown)));
                }
                let state = (!self.queue.is_empty()).then(|| self.try_lock()).flatten();
                let commit = |state: &mut State| {
                    self.maintain_if_due(state)
                        .and_then(|()| self.commit_queued(state))
                };
                if state.and_then(|state| self.turn(state, commit)).is_none() {
                    return Poll::Pending;
                }
            }
        }));
        // This thread may have held the lock when the first caller in the queue tried it.
        if matches!(outcome, Err(HostError::Busy)) {
            self.wake();
        }
        outcome
    }

    /// Queues a command for the worker, or for the next caller. It never takes the commit lock.
    pub(super) fn submit(&self, command: Command) {
        if self.queue.push(command) {
            self.wake();
        }
    }

    /// Commits the front of the queue.
    pub(super) fn commit_queued(&self, state: &mut State) -> Result<(), Failure> {
        if self.queue.is_empty() {
            return Ok(());
        }
        while !state.gather.is_over(self.queue.arrivals(), self.elapsed()) {
            std::thread::yield_now();
        }
        let first = state.commands.len();
        self.queue.take(&mut state.commands);
        self.commit_from(state, first)
    }

    /// Gives each of the turn's commands from this one on its outcome, or moves it to the blocked batch.
    fn commit_from(&self, state: &mut State, mut first: usize) -> Result<(), Failure> {
        let began = self.begin_batch();
        let mut limit = usize::MAX;
        while first < state.commands.len() {
            let end = first.saturating_add(limit).min(state.commands.len());
            self.admit(state, first..end)?;
            if self.compute(state, first..end)? {
                self.append_and_publish(state)?;
                limit = limit.saturating_mul(2);
            } else {
                limit = ((end - first) / 2).max(1);
            }
            let rest = state.commands[first..].iter();
            first += rest.take_while(|it| it.outcome.is_some()).count();
        }
        self.end_batch(state, began);
        Ok(())
    }

    /// The arrivals and the time before a sync.
    #[inline]
    fn begin_batch(&self) -> Option<(u64, Duration)> {
        (!self.defers_syncs).then(|| (self.queue.arrivals(), self.elapsed()))
    }

    /// Learns how many callers the next sync should wait for.
    #[inline]
    fn end_batch(&self, state: &mut State, began: Option<(u64, Duration)>) {
        if let Some((arrivals, began)) = began {
            let now = self.elapsed();
            state
                .gather
                .synced(arrivals, self.queue.arrivals(), now.saturating_sub(began));
            state.gather.responded(now);
        }
    }

    /// Refuses the commands that cannot be logged now, and lists the keyspaces of the others.
    fn admit(&self, state: &mut State, range: std::ops::Range<usize>) -> Result<(), Failure> {
        let (log, groups) = (&self.dir.log, &mut state.buffers.groups);
        let is_full = log.shortage().is_some() || self.dir.engine.out_of_space();
        if is_full {
            log.unclaim();
        }
        groups.clear();
        for command in state.commands[range]
            .iter_mut()
            .filter(|it| it.outcome.is_none())
        {
            let fits = || {
                passes_full_disk(&command.payload)
                    && !self.dir.engine.is_saturated()
                    && log.claim(command.payload.len())
            };
            let refusal = match state.groups.get_mut(&command.group) {
                None => HostError::NoGroup,
                Some(_) if state.blocked.is_some() || (is_full && !fits()) => HostError::NoSpace,
                Some(_) if groups.contains(&command.group) => continue,
                Some(group) => match group.is_ready(self, state.tick)? {
                    true => {
                        groups.push(command.group);
                        continue;
                    }
                    false => group.published.obstacle(),
                },
            };
            command.outcome = Some(Err(refusal));
        }
        Ok(())
    }

    /// Computes the first commands of a range. After `false` nothing is computed, and fewer have to be tried.
    fn compute(&self, state: &mut State, range: std::ops::Range<usize>) -> Result<bool, Failure> {
        let Buffers {
            groups,
            payloads,
            entries,
            outputs,
            outcomes,
            ends,
        } = &mut state.buffers;
        let commands = &state.commands[..range.end];
        let of = |id: GroupId| {
            let all = commands.iter().enumerate().skip(range.start);
            all.filter(move |(_, it)| it.group == id && it.outcome.is_none())
        };
        ends.clear();
        for (done, id) in groups.iter().enumerate() {
            let group = state.groups.get_mut(id).expect("the command was admitted");
            payloads.extend(of(*id).map(|(_, it)| it.payload.clone()));
            let (count, is_computed) = (
                payloads.len(),
                group.compute(self, payloads, entries, outputs)?,
            );
            payloads.clear();
            // After a crash the commands that have happened must be the first ones, across all keyspaces.
            if !is_computed || (outputs.len() < count && groups.len() > 1) {
                for id in &groups[..=done] {
                    payloads.extend(of(*id).map(|(_, it)| it.payload.clone()));
                    (state.groups.get_mut(id).expect("it has computed").machine)
                        .discard(payloads)?;
                    payloads.clear();
                }
                entries.clear();
                outputs.clear();
                outcomes.clear();
                return Ok(false);
            }
            outcomes.extend(of(*id).map(|(at, _)| at).zip(outputs.drain(..)));
            ends.push(entries.len());
        }
        Ok(true)
    }

    /// Logs the computed entries, shows their rows, and gives the commands their outcomes.
    fn append_and_publish(&self, state: &mut State) -> Result<(), Failure> {
        let Buffers {
            groups,
            entries,
            ends,
            ..
        } = &mut state.buffers;
        let bytes = entries.iter().map(|entry| entry.payload.len()).sum();
        if !entries.is_empty() {
            let appended = self.append(groups, ends, entries)?;
            if !self.await_write(appended)? {
                return self.block(state, appended.0);
            }
            state.due = state.due.min(state.log.appended(bytes, state.tick));
        }
        for id in &state.buffers.groups {
            let group = state.groups.get_mut(id).expect("it has computed");
            group.machine.publish()?;
            state.due = state.due.min(group.reschedule(state.tick));
        }
        for (at, output) in state.buffers.outcomes.drain(..) {
            state.commands[at].outcome = Some(Ok(output));
        }
        Ok(())
    }

    /// Queues the entries as one batch of the log. The flag says that it is written already, and needs no sync.
    fn append(
        &self,
        groups: &[GroupId],
        ends: &[usize],
        entries: &mut Vec<Entry>,
    ) -> Result<(Ticket, bool), Failure> {
        if let ([group], [entry]) = (groups, &entries[..])
            && let Some(appended) =
                (self.dir.log).try_append(*group, (entry.index, entry.term), &entry.payload)
        {
            entries.clear();
            return Ok(appended);
        }
        let (mut batch, mut entries, mut start) = (WriteBatch::new(), entries.drain(..), 0);
        for (group, end) in groups.iter().zip(ends) {
            let own: Vec<_> = entries
                .by_ref()
                .take(end - std::mem::replace(&mut start, *end))
                .collect();
            if !own.is_empty() {
                batch.push(*group, Record::Entries(own));
            }
        }
        Ok((self.dir.log.enqueue_deferrable(batch)?, false))
    }

    /// Waits for the result of [`Self::append`]. False if the log has no space for the batch yet.
    #[inline]
    fn await_write(&self, (ticket, is_complete): (Ticket, bool)) -> Result<bool, Failure> {
        match (!is_complete).then(|| self.dir.log.wait(ticket)) {
            Some(Err(error)) if error.kind() == ErrorKind::Full => Ok(false),
            Some(Err(error)) => Err(error.into()),
            _ => Ok(true),
        }
    }

    /// Discards the computed batch, and blocks its commands.
    #[cold]
    fn block(&self, state: &mut State, ticket: Ticket) -> Result<(), Failure> {
        let mut commands = Vec::new();
        for (at, output) in state.buffers.outcomes.drain(..) {
            let own = &mut state.commands[at];
            commands.push((
                Command::new(own.group, own.payload.clone(), own.reply.take()),
                output,
            ));
            own.outcome = Some(Err(HostError::OutcomeUnknown));
        }
        for id in &state.buffers.groups {
            let own = commands.iter().filter(|(it, _)| it.group == *id);
            let payloads: Vec<_> = own.map(|(it, _)| it.payload.clone()).collect();
            (state.groups.get_mut(id).expect("it has computed").machine).discard(&payloads)?;
        }
        state.block(ticket, commands);
        Ok(())
    }

    /// Applies the blocked batch if the log has written it.
    pub(super) fn unblock(&self, state: &mut State, now: u64) -> Result<(), Failure> {
        let Some(blocked) = &mut state.blocked else {
            return Ok(());
        };
        let is_written = self.dir.log.is_durable(blocked.ticket)?;
        if is_written {
            for group in state.groups.values_mut() {
                group.replay(&self.dir)?;
                // The replay may have stopped, or started timers.
                group.due = now;
            }
        }
        if is_written || now >= blocked.since + BLOCKED_TICKS_MAX {
            for (mut command, output) in blocked.commands.drain(..) {
                let is_applied = is_written && state.groups[&command.group].published.is_current();
                command.outcome = is_applied.then_some(Ok(output));
                state.commands.push(command);
            }
        }
        state.blocked.take_if(|_| is_written);
        Ok(())
    }
}

impl State {
    /// Leaves a batch to the log, which waits for space. The commit lock stays free, so that maintenance can make some.
    #[cold]
    fn block(&mut self, ticket: Ticket, commands: Vec<(Command, CommandOutput)>) {
        self.blocked = Some(Blocked {
            ticket,
            since: self.tick,
            commands,
        });
        self.due = self.due.min(self.tick + 1);
    }
}

impl Blocked {
    /// They have no outcome.
    pub(super) fn into_commands(self) -> impl Iterator<Item = Command> {
        self.commands.into_iter().map(|(command, _)| command)
    }

    /// The outcome of the command that has just been blocked, for the thread that held the lock.
    fn wait_for_only_command(&mut self) -> reply::Receiver<Outcome> {
        let (sender, outcome) = reply::channel();
        self.commands[0].0.reply = Some(Box::new(|it| sender.send(it)));
        outcome
    }
}
