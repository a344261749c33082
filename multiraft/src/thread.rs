//! Runs a [`HostCore`] on a thread of its own, with the real clock.
#![expect(
    clippy::disallowed_methods,
    reason = "this is the driver that turns real time into ticks and owns the host thread"
)]

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use raft_log::Log;
use raft_node::StateMachine;
use raft_node::driver::{Group, GroupError};
use tracing::error;

use crate::TICK_MS;
use crate::handle::HostHandle;
use crate::host::{HostCore, HostOptions, Outbox, Turn};
use crate::proposer::Proposer;
use crate::seat::{Held, Seat, caught};
use crate::waker::Waker;
use crate::writer::Writer;

/// How long a stopping host waits for what is under way.
const DRAIN_MS: u64 = 5_000;
/// How long an idle host sleeps at most. Its probe must notice a deleted file within a second.
const SLEEP_TICKS_MAX: u64 = 500 / TICK_MS;
/// How long the host stays awake for the next request when requests come that close to each other. Waking a thread, and
/// the core that went to sleep with it, takes 30 to 60 us, twice per write that is alone; past this gap it would be paid
/// for with a core that does nothing else. Twice as long gains a client that is alone 1 %.
const SPIN_MAX: Duration = Duration::from_micros(200);

/// A host that runs.
pub struct Host<S: StateMachine> {
    seat: Arc<Seat<S>>,
    thread: JoinHandle<Result<HostCore<S>, String>>,
}

impl<S: StateMachine> Host<S> {
    /// Starts the thread. `on_failure` is called on it, once, when the host cannot go on; what was acknowledged is on
    /// disk, and the process should end.
    pub fn start(
        log: Log,
        groups: Vec<Group<S>>,
        options: HostOptions,
        outbox: Box<dyn Outbox>,
        on_failure: Box<dyn FnOnce(&str) + Send>,
    ) -> std::io::Result<Self> {
        Self::start_with(log, groups, options, outbox, |_, _| {}, on_failure)
    }

    /// As [`Host::start`]; `setup` prepares the host before its thread runs.
    pub fn start_with(
        log: Log,
        groups: Vec<Group<S>>,
        options: HostOptions,
        outbox: Box<dyn Outbox>,
        setup: impl FnOnce(&mut HostCore<S>, &HostHandle<S>),
        on_failure: Box<dyn FnOnce(&str) + Send>,
    ) -> std::io::Result<Self> {
        let waker = Arc::new(Waker::default());
        let for_log = Arc::clone(&waker);
        log.on_progress(Box::new(move || for_log.wake()));
        let for_inbox = Arc::clone(&waker);
        let wake = Box::new(move || for_inbox.wake());
        let (mut core, handle) = HostCore::new(log.clone(), groups, options, outbox, wake);
        setup(&mut core, &handle);
        let writer = Writer::new(log.clone());
        let seat = Seat::new(core, handle, log, waker, Instant::now());
        let seat = Arc::new(seat);
        let own = Arc::clone(&seat);
        let thread = std::thread::Builder::new()
            .name("flotilla-host".to_owned())
            .spawn(move || {
                let result = run(&own, writer);
                if let Err(message) = &result {
                    error!(error = %message, "the host stopped");
                    on_failure(message);
                }
                result
            })?;
        Ok(Self { seat, thread })
    }

    /// The way in from other threads.
    #[must_use]
    pub fn handle(&self) -> HostHandle<S> {
        self.seat.handle.clone()
    }

    /// The way in for threads that wait for their writes, and run them as long as this member is the only voter.
    #[must_use]
    pub fn proposer(&self) -> Proposer<S> {
        Proposer::new(Arc::clone(&self.seat))
    }

    /// Finishes what is under way, within a bound, and ends the thread.
    pub fn stop(self) -> Result<(), String> {
        self.end().map(drop)
    }

    /// As [`Host::stop`]. The state machines can be closed now, and then what they have durably be taken from the log by
    /// [`HostCore::compact`].
    pub fn end(self) -> Result<HostCore<S>, String> {
        self.seat.handle.stop();
        self.thread
            .join()
            .unwrap_or_else(|_| Err("the host thread panicked".to_owned()))
    }
}

fn run<S: StateMachine>(seat: &Seat<S>, mut writer: Writer) -> Result<HostCore<S>, String> {
    seat.waker.set_thread();
    let (mut stop_at, mut spin) = (None, false);
    loop {
        let Some(mut held) = seat.take() else {
            // A caller does what is due, and leaves nothing that it does not call this thread for.
            std::thread::park_timeout(Duration::from_millis(TICK_MS));
            continue;
        };
        let Held { core, failure, .. } = &mut *held;
        let own = core.as_mut().expect("only this thread takes it away");
        let result = match failure.take() {
            None => caught(|| turns(seat, own, &mut writer, &mut stop_at)),
            Some(failure) => Err(failure),
        };
        if let Ok(Some(turn)) = result {
            let latest = seat.now() + SLEEP_TICKS_MAX;
            let due = turn.deadline.map_or(latest, |at| at.min(latest));
            if seat.rest(held, &turn, due) {
                spin = sleep(seat, due, spin);
            }
            continue;
        }
        let mut core = core.take().expect("it was there just now");
        seat.open(false);
        drop(held);
        if let Err(cause) = &result {
            seat.handle.inbox.failure.get_or_init(|| cause.clone());
        }
        core.fail();
        return result.map(|_| core);
    }
}

/// Runs turns until only something new or the time gives this thread something to do. None when the host has stopped.
fn turns<S: StateMachine>(
    seat: &Seat<S>,
    core: &mut HostCore<S>,
    writer: &mut Writer,
    stop_at: &mut Option<u64>,
) -> Result<Option<Turn>, GroupError> {
    loop {
        let now = seat.now();
        seat.waker.watch();
        let turn = core.turn(now)?;
        if core.is_stopping() {
            let stop_at = *stop_at.get_or_insert(now + DRAIN_MS / TICK_MS);
            if (core.is_drained() && turn.unsynced.is_none()) || now >= stop_at {
                return Ok(None);
            }
        }
        match turn.unsynced {
            // Nobody else needs this thread while it waits for the disk.
            Some(ticket) if turn.sole_voter && !turn.busy => {
                if !seat.sync(core, ticket)? {
                    // The log tries again by itself. Turns go on, so that new work is refused rather than left waiting.
                    let deadline = Some(now + 1);
                    return Ok(Some(Turn { deadline, ..turn }));
                }
                continue;
            }
            // This thread has more to step, or others wait for its ticks, while another one syncs.
            Some(ticket) => writer.write(ticket),
            None if turn.busy => {}
            None => seat.log.wake(),
        }
        if !turn.busy {
            return Ok(Some(turn));
        }
    }
}

/// Sleeps until something arrives, or the tick `due`. With `spin` it stays awake for a while first. Returns whether the next wait
/// should: whether this one was short.
fn sleep<S: StateMachine>(seat: &Seat<S>, due: u64, spin: bool) -> bool {
    let resting = Instant::now();
    while spin && resting.elapsed() < SPIN_MAX {
        if seat.waker.is_woken() {
            return true;
        }
        std::thread::yield_now();
    }
    std::thread::park_timeout(seat.time_until(due));
    resting.elapsed() < SPIN_MAX
}
