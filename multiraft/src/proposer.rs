//! Writes that run on the thread that waits for them.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use raft_log::GroupId;
use raft_node::StateMachine;

use crate::seat::{Caller, Seat};
use crate::{HostError, Promise};

/// Proposes from plain threads, and waits for the answer. Cheap to clone. Made by [`crate::Host::proposer`].
///
/// While this member is the only voter of all its groups, the calling thread steps the groups, writes and syncs the log and applies
/// the command itself. That saves the time of two wake-ups, which for a durable write on a fast disk is about a third of it. Threads
/// that propose at the same time share a sync. With other voters, and on a full disk, the host's thread does the work as for
/// [`crate::HostHandle::propose`].
///
/// Use it for programs that keep their data in this process, from threads that may block. Never call it on the thread of an async
/// runtime, which would serve nobody else meanwhile, nor from a [`crate::Reply`] or a state machine, which would wait for itself:
/// [`crate::HostHandle::propose`] is for those.
pub struct Proposer<S: StateMachine>(Arc<Seat<S>>);

impl<S: StateMachine> Proposer<S> {
    pub(crate) fn new(seat: Arc<Seat<S>>) -> Self {
        Self(seat)
    }

    /// Proposes a command, and gives the state machine's output once the command is on disk and applied here. Blocks until then;
    /// while the disk is full that may take until there is space, for a command that was taken before.
    ///
    /// # Errors
    /// As for [`crate::HostHandle::propose`].
    pub fn propose(&self, group: GroupId, payload: Bytes) -> Result<S::Output, HostError> {
        let seat = &*self.0;
        let caller = Caller::new();
        if !seat.is_open() {
            seat.handle.propose(group, payload, caller.reply());
            return caller.wait();
        }
        seat.queue(group, payload, Promise::new(caller.reply()));
        self.run_turns(&caller);
        caller.wait()
    }

    /// Runs a future to its end. As in [`Self::propose`], this thread does the host's work for the future's proposals. The future must not
    /// block on the host.
    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        let (seat, mut future) = (&*self.0, pin!(future));
        loop {
            let caller = Caller::new();
            let waker = Waker::from(Arc::clone(&caller));
            let mut poll = || future.as_mut().poll(&mut Context::from_waker(&waker));
            let (polled, has_queued) = match seat.is_open() {
                true => seat.handle.inbox.defer(poll),
                false => (poll(), false),
            };
            if has_queued && !(polled.is_pending() && self.run_turns(&caller)) {
                seat.waker.wake();
            }
            if let Poll::Ready(output) = polled {
                return output;
            }
            while !caller.is_answered() {
                std::thread::park();
            }
        }
    }

    /// Runs the host's turns for a caller. False if the caller had its answer before it got the seat.
    fn run_turns(&self, caller: &Arc<Caller<S::Output>>) -> bool {
        while !caller.is_answered() {
            if let Some(held) = self.0.take_or_stand(caller) {
                self.0.serve(held, caller);
                return true;
            }
            caller.wait_for_seat();
        }
        false
    }
}

impl<S: StateMachine> Clone for Proposer<S> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<S: StateMachine> fmt::Debug for Proposer<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Proposer").finish_non_exhaustive()
    }
}
