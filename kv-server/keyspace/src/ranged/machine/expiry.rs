//! Runs the walk that removes expired history. A task reads and encodes each step, and the host thread only writes the result.

use std::sync::Mutex;
use std::sync::mpsc::{Receiver, TryRecvError, channel};

use super::{Changes, RangeMachine};
use crate::ranged::trim::{Step, Trimming};
use crate::state::spill::interrupted;
use flotilla_engine::EngineError;
use multiraft::ranged::Timestamp;

/// The rows that one step looks at, in a task and without one.
const TASK_ROWS: usize = 4_000;
const INLINE_ROWS: usize = if cfg!(test) { 5 } else { 256 };

#[derive(Default)]
pub(super) struct Expiry {
    walk: Trimming,
    /// The floor and the limit of forgotten requests at its first step. It keeps them, so that it ends although they rise.
    limits: Option<(Timestamp, Timestamp)>,
    /// The step in progress. The mutex only keeps the machine `Sync`.
    job: Option<Mutex<Receiver<Result<Step, EngineError>>>>,
}

impl RangeMachine {
    /// Writes the step that has finished, and starts the next one. After an error the walk repeats the step.
    pub(super) fn trim_step(&mut self) -> Result<(), EngineError> {
        if let Some(expiry) = &mut self.trimming
            && let Some(job) = &mut expiry.job
        {
            let step = match job.get_mut().expect("nobody locks it").try_recv() {
                Ok(step) => step,
                Err(TryRecvError::Empty) => return Ok(()),
                Err(TryRecvError::Disconnected) => Err(interrupted("its thread panicked")),
            };
            expiry.job = None;
            self.write_step(step?)?;
        }
        let Some(expiry) = &mut self.trimming else {
            return Ok(());
        };
        // On a full disk the flushes may be waiting for these removals.
        if self.engine.is_behind() && !self.engine.out_of_space() {
            return Ok(());
        }
        let (walk, snapshot) = (expiry.walk.clone(), self.engine.snapshot());
        let (home, mut standing) = (self.meta.keys(), self.meta.standing.clone());
        (standing.floor, standing.forgotten) = *expiry
            .limits
            .get_or_insert((standing.floor, standing.forgotten));
        let step = move |rows| walk.step(&snapshot, home, &standing, rows);
        let Some(tasks) = &self.large.tasks else {
            return self.write_step(step(INLINE_ROWS)?);
        };
        let (sender, receiver) = channel();
        // A walk that has started again needs no result. If too many tasks wait, the next tick retries.
        let started = tasks.run(Box::new(move || drop(sender.send(step(TASK_ROWS)))));
        expiry.job = started.ok().map(|()| receiver.into());
        Ok(())
    }

    fn write_step(&mut self, Step { deletes, next }: Step) -> Result<(), EngineError> {
        if let Some(deletes) = deletes {
            self.has_removed = true;
            self.engine.write_encoded(deletes, None)?;
        }
        let limits = self.trimming.as_ref().and_then(|expiry| expiry.limits);
        let now = Some((self.meta.standing.floor, self.meta.standing.forgotten));
        if let (None, Some((floor, _))) = (&next, limits) {
            self.raise_engine_floor(floor)?;
        }
        self.trimming = match next {
            Some(walk) => Some(Expiry {
                walk,
                limits,
                job: None,
            }),
            None => (limits != now).then(Expiry::default),
        };
        self.reclaim();
        Ok(())
    }

    /// Lets the engine drop the expiring versions that a finished walk has passed.
    fn raise_engine_floor(&mut self, floor: Timestamp) -> Result<(), EngineError> {
        let before = self.meta.headers;
        let Some(headers) =
            (self.meta.headers.as_mut()).filter(|now| now.expired < floor.min(now.greatest))
        else {
            return Ok(());
        };
        headers.expired = floor;
        let is_last = headers.greatest <= floor;
        self.write(Changes::new())
            .inspect_err(|_| self.meta.headers = before)?;
        self.has_removed = true;
        // The engine follows only durable marks, and no further write may come.
        match is_last {
            true => self.engine.request_persist(),
            false => Ok(()),
        }
    }
}
