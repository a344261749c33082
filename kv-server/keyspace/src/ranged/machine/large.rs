//! Entries of a range that touch too many keys for the host thread.
//!
//! A task executes such an entry on a copy of the machine, and encodes its batch. The host thread only publishes the result. The range's
//! later entries wait meanwhile. Trimming continues, because no entry's effect depends on how far it is. The batch stays in memory: the
//! limits of a transaction bound it.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError, channel};

use flotilla_machine::ApplyError;
use flotilla_machine::{Task, Tasks};
use raft_log::Entry;

use super::{Changes, RangeMachine, failed};
use crate::ranged::MAP_GROUP;
use crate::state::spill::interrupted;
use flotilla_engine::Encoded;
use flotilla_proto::range::command::Op;

/// The keys that one call applies on the host thread. An entry with more is large.
const KEYS_MAX: usize = 4_000;

/// The machine after the entry, the number of rows, and the rows.
type Outcome = Result<Box<(RangeMachine, usize, Encoded)>, ApplyError>;

pub(super) struct Large {
    /// Without them, the caller's thread applies every entry.
    pub(super) tasks: Option<Arc<dyn Tasks>>,
    pub(super) keys_max: usize,
    /// For the entry after the applied one. Dropping it discards the work.
    pub(super) job: Option<Job>,
}

pub(super) enum Job {
    /// The mutex only keeps the machine `Sync`.
    Running(std::sync::Mutex<Receiver<Outcome>>),
    Done(Outcome),
}

impl Large {
    pub(super) fn new() -> Self {
        Self {
            tasks: None,
            keys_max: KEYS_MAX,
            job: None,
        }
    }

    #[inline]
    pub(super) fn is_working(&mut self) -> bool {
        if let Some(Job::Running(receiver)) = &mut self.job {
            let outcome = match receiver.get_mut().expect("nobody locks it").try_recv() {
                Ok(outcome) => outcome,
                Err(TryRecvError::Empty) => return true,
                Err(TryRecvError::Disconnected) => Err(failed(interrupted("its thread panicked"))),
            };
            self.job = Some(Job::Done(outcome));
        }
        false
    }
}

impl RangeMachine {
    /// Sets where large entries run. A test may lower the number of keys above which an entry is large.
    pub fn run_large_on(&mut self, tasks: Arc<dyn Tasks>, keys_max: Option<usize>) {
        (self.large.tasks, self.large.keys_max) = (Some(tasks), keys_max.unwrap_or(KEYS_MAX));
    }

    /// The keys whose versions an operation adds or removes.
    pub(super) fn keys_of(&self, op: &Op) -> usize {
        match op {
            Op::Write(write) => write.changes.len(),
            Op::Stage(stage) => stage.changes.len(),
            Op::Decide(decide) if !decide.committed => {
                (decide.attempt.as_ref()).map_or(0, |one| self.attempts.keys_at(one.timestamp))
            }
            Op::Settle(settle) if !settle.committed => self.attempts.keys_at(settle.timestamp),
            _ => 0,
        }
    }

    /// Starts the job for an operation that [`Self::keys_of`] counts. None of those writes to the engine by itself.
    #[cold]
    pub(super) fn start_large(&mut self, op: Op, entry: &Entry) {
        let mut copy = Self {
            engine: Arc::clone(&self.engine),
            meta: self.meta.clone(),
            attempts: self.attempts.clone(),
            store: Arc::clone(&self.store),
            readers: Arc::clone(&self.readers),
            trimming: None,
            erase_from: None,
            install: None,
            failure: None,
            large: Large::new(),
            ..*self
        };
        let (entry, (sender, receiver)) = (entry.clone(), channel());
        let execute = move || -> Outcome {
            let mut changes = Changes::new();
            copy.read_ahead(std::slice::from_ref(&entry), usize::MAX);
            copy.carry_out(op, &mut changes)?;
            (copy.meta.index, copy.meta.term) = (entry.index, entry.term);
            let (count, rows) = (changes.len(), copy.encode(changes).map_err(failed)?);
            Ok(Box::new((copy, count, rows)))
        };
        self.large.job = Some(Job::Running(receiver.into()));
        // A job that was dropped needs no outcome.
        let task: Task = Box::new(move || drop(sender.send(execute())));
        match &self.large.tasks {
            Some(tasks) => tasks.run(task).unwrap_or_else(|refused| refused()),
            None => task(),
        }
    }

    /// Publishes the result of the job, and returns its number of rows. None while it runs.
    #[cold]
    pub(super) fn finish_large(&mut self) -> Result<Option<usize>, ApplyError> {
        let is_working = self.large.is_working();
        let Some(Job::Done(outcome)) = self.large.job.take_if(|_| !is_working) else {
            return Ok(None);
        };
        let (copy, count, rows) = *outcome?;
        // A walk may have ended meanwhile.
        let headers = self.meta.headers;
        (self.meta, self.attempts) = (copy.meta, copy.attempts);
        self.meta.headers = headers;
        self.publish(rows).map_err(failed)?;
        if self.group == MAP_GROUP {
            self.store.tell();
        }
        Ok(Some(count))
    }
}
