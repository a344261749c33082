//! Computes one large batch off the host thread. The state machine polls for it, and commits it on the host thread.
//!
//! A job changes nothing that others can read, so it can be dropped or repeated at any point. One that finds no disk space removes its
//! files, and starts again when there is more.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, TryRecvError, channel};

use flotilla_machine::Tasks;

use super::spill::{Changes, Limits, Spill, interrupted};
use flotilla_engine::lsm::BulkRead;
use flotilla_engine::{Engine, EngineBatch, EngineError, Mark, Staged, Trouble};

/// Ticks between two checks of the free space.
const POLL_TICKS: u64 = 10;
/// The pause before a retry without new free space: this many ticks at first, then as long as the job has waited, up to the maximum. Free
/// space does not show that a quota was raised.
const RETRY_TICKS_MIN: u64 = 100;
const RETRY_TICKS_MAX: u64 = 30_000;

/// Computes a result, and the rows that it has not spilled.
pub(super) type Work<T> = dyn Fn(&Spill) -> Result<(T, Changes), EngineError> + Send;

/// Rows that are ready for the engine.
pub(super) enum Ready {
    Memory(Changes),
    Staged(Box<dyn Staged>),
}

impl Ready {
    pub(super) fn write(self, engine: &dyn Engine, mark: Mark) -> Result<(), EngineError> {
        match self {
            Self::Staged(staged) => staged.commit(mark),
            Self::Memory(changes) => engine.write(EngineBatch {
                changes,
                mark: Some(mark),
            }),
        }
    }
}

type Outcome<T> = Result<(T, Ready), (EngineError, Option<Box<dyn Staged>>)>;

/// Does the work on this thread. `staged` is that of a failed attempt.
pub(super) fn run<T>(
    engine: &dyn Engine,
    limits: Limits,
    staged: Option<Box<dyn Staged>>,
    is_cancelled: Arc<AtomicBool>,
    work: &Work<T>,
) -> Outcome<T> {
    let _bulk = BulkRead::start();
    let is_retry = staged.is_some();
    let mut spill = Spill {
        staged: staged.or_else(|| engine.stage()).map(RefCell::new),
        cost_max: limits.spill,
        is_cancelled,
    };
    let attempt = |spill: &Spill| {
        let (result, mut changes) = work(spill)?;
        if let Some(staged) = spill.staged.as_ref().filter(|_| spill.is_used()) {
            spill.take(&mut changes)?;
            staged.borrow_mut().finish()?;
            engine.try_persist()?;
        }
        Ok((result, changes))
    };
    let is_full = |error: &EngineError| error.trouble() == Trouble::Full;
    let mut done = attempt(&spill);
    if !is_retry && done.as_ref().is_err_and(is_full) {
        // Deletions are the way out of a full disk, and the memtables have an allowance for them.
        spill.clear();
        spill.cost_max = limits.spill_on_full_disk;
        done = attempt(&spill);
    }
    match (done, spill.staged.map(RefCell::into_inner)) {
        (Ok((result, _)), Some(staged)) if !staged.is_empty() => {
            Ok((result, Ready::Staged(staged)))
        }
        (Ok((result, changes)), _) => Ok((result, Ready::Memory(changes))),
        (Err(error), _) if !matches!(error.trouble(), Trouble::Full | Trouble::Passing) => {
            Err((error, None))
        }
        (Err(error), mut staged) => {
            staged.iter_mut().for_each(|staged| staged.wait_for_space());
            Err((error, staged))
        }
    }
}

enum Phase<T> {
    /// The next attempt may start.
    Due,
    Running(Receiver<Outcome<T>>),
    /// The ticks of the next check of the free space, and of the next attempt in any case.
    Waiting {
        poll_at: u64,
        retry_at: u64,
    },
    Done(Result<(T, Ready), EngineError>),
}

/// Dropping it cancels the work.
pub(super) struct Job<T> {
    phase: Phase<T>,
    staged: Option<Box<dyn Staged>>,
    is_cancelled: Arc<AtomicBool>,
    pub(super) started_at: u64,
    /// The tick of the first failure.
    pub(super) failed_at: Option<u64>,
    /// The last failure was for lack of disk space, and not of another resource.
    pub(super) lacks_space: bool,
}

impl<T: Send + 'static> Job<T> {
    pub(super) fn new(now: u64) -> Box<Self> {
        Box::new(Self {
            phase: Phase::Due,
            staged: None,
            is_cancelled: Arc::default(),
            started_at: now,
            failed_at: None,
            lacks_space: false,
        })
    }

    pub(super) fn is_due(&self) -> bool {
        matches!(self.phase, Phase::Due)
    }

    pub(super) fn is_waiting(&self) -> bool {
        matches!(self.phase, Phase::Waiting { .. })
    }

    pub(super) fn is_done(&self) -> bool {
        matches!(self.phase, Phase::Done(_))
    }

    /// Starts an attempt.
    pub(super) fn start(
        &mut self,
        now: u64,
        (tasks, engine): (&dyn Tasks, &Arc<dyn Engine>),
        limits: Limits,
        work: Box<Work<T>>,
    ) {
        let (sender, receiver) = channel();
        let (own, staged) = (Arc::clone(engine), self.staged.take());
        let is_cancelled = Arc::clone(&self.is_cancelled);
        // A job that was dropped needs no outcome.
        let task = move || drop(sender.send(run(&*own, limits, staged, is_cancelled, &*work)));
        let (poll_at, retry_at) = (now + POLL_TICKS, now + POLL_TICKS);
        self.phase = match tasks.run(Box::new(task)) {
            Ok(()) => Phase::Running(receiver),
            Err(_) => Phase::Waiting { poll_at, retry_at },
        };
        self.poll(now, engine.as_ref());
    }

    pub(super) fn poll(&mut self, now: u64, engine: &dyn Engine) {
        match &mut self.phase {
            Phase::Running(receiver) => match receiver.try_recv() {
                Ok(Ok(done)) => self.phase = Phase::Done(Ok(done)),
                Ok(Err((error, staged))) => {
                    self.staged = staged;
                    self.fail(now, engine, error);
                }
                Err(TryRecvError::Empty) => {}
                Err(TryRecvError::Disconnected) => {
                    self.phase = Phase::Done(Err(interrupted("its thread panicked")));
                }
            },
            Phase::Waiting { poll_at, retry_at } if now >= *poll_at => {
                *poll_at = now + POLL_TICKS;
                if now >= *retry_at || self.staged.as_ref().is_some_and(|it| it.has_more_space()) {
                    self.phase = Phase::Due;
                }
            }
            _ => {}
        }
    }

    /// Schedules a retry, or ends the job if none can succeed.
    fn fail(&mut self, now: u64, engine: &dyn Engine, error: EngineError) {
        if !matches!(error.trouble(), Trouble::Full | Trouble::Passing) {
            self.phase = Phase::Done(Err(error));
            return;
        }
        if self.failed_at.is_none() {
            tracing::error!(%error, "a large command cannot take effect yet, and writes are suspended: free disk space");
            // This releases the reserve. If the engine has failed, the retry reports it.
            let _ = engine.request_reclaim();
        }
        self.lacks_space = error.trouble() == Trouble::Full;
        let waited = now - *self.failed_at.get_or_insert(now);
        self.phase = Phase::Waiting {
            poll_at: now + POLL_TICKS,
            retry_at: now + waited.clamp(RETRY_TICKS_MIN, RETRY_TICKS_MAX),
        };
    }

    /// The result, once there is one.
    pub(super) fn take(&mut self) -> Result<Option<(T, Ready)>, EngineError> {
        match std::mem::replace(&mut self.phase, Phase::Due) {
            Phase::Done(done) => done.map(Some),
            phase => {
                self.phase = phase;
                Ok(None)
            }
        }
    }
}

impl<T> Drop for Job<T> {
    fn drop(&mut self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }
}
