//! The commands that wait for the commit lock: those of the database itself, and then the others, each in the order of their arrival.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering, fence};
use std::thread::Thread;

use bytes::Bytes;
use flotilla_keyspace::mvcc::{CommandOutput, set_forgets};
use flotilla_machine::{HostError, Reply};
use raft_log::GroupId;

use super::locked;

/// A command that finds this many in the queue, or this many bytes, gets [`HostError::Busy`].
const QUEUED_MAX: usize = 16_384;
const QUEUED_BYTES_MAX: usize = 16 << 20;
/// One turn takes at most this many commands, and no further one after this many bytes.
const TURN_COMMANDS_MAX: usize = 1_024;
const TURN_BYTES_MAX: usize = 4 << 20;

pub(super) type Outcome = Result<CommandOutput, HostError>;

/// Proposes a command to the driver that has taken the keyspaces.
pub(super) type Successor = Box<dyn Fn(GroupId, Bytes, Reply<CommandOutput>) + Send + Sync>;

pub(super) struct Command {
    pub(super) group: GroupId,
    pub(super) payload: Bytes,
    /// `None` if nobody waits, or if the thread with the commit lock does.
    pub(super) reply: Option<Reply<CommandOutput>>,
    /// The thread that waits for the reply, and can commit.
    pub(super) caller: Option<Thread>,
    /// The database has proposed it, so no load may refuse or delay it. Each kind has few in flight.
    pub(super) is_own: bool,
    /// `None` until the command is refused, or visible.
    pub(super) outcome: Option<Outcome>,
}

impl Command {
    pub(super) fn new(group: GroupId, payload: Bytes, reply: Option<Reply<CommandOutput>>) -> Self {
        Self {
            group,
            payload,
            reply,
            caller: None,
            is_own: false,
            outcome: None,
        }
    }

    pub(super) fn own(group: GroupId, payload: Bytes, reply: Option<Reply<CommandOutput>>) -> Self {
        Self {
            is_own: true,
            ..Self::new(group, payload, reply)
        }
    }

    pub(super) fn answer(self) {
        if let Some(reply) = self.reply {
            reply(self.outcome.unwrap_or(Err(HostError::OutcomeUnknown)));
        }
    }

    fn refuse(mut self, error: HostError) {
        self.outcome = Some(Err(error));
        self.answer();
    }

    fn forward(self, successor: &Successor) {
        successor(
            self.group,
            set_forgets(&self.payload, false),
            self.reply.unwrap_or_else(|| Box::new(drop)),
        );
    }
}

#[derive(Default)]
pub(super) struct Queue {
    waiting: Mutex<Waiting>,
    has_commands: AtomicBool,
    /// Counts the commands of callers that wait for a sync, queued or not.
    arrivals: AtomicU64,
    successor: std::sync::OnceLock<Successor>,
}

#[derive(Default)]
struct Waiting {
    commands: VecDeque<Command>,
    bytes: usize,
    /// The commands that have a caller.
    callers: usize,
    is_closed: bool,
}

impl Queue {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        !self.has_commands.load(Ordering::SeqCst)
    }

    pub(super) fn arrivals(&self) -> u64 {
        self.arrivals.load(Ordering::Acquire)
    }

    pub(super) fn note_arrival(&self) {
        self.arrivals.fetch_add(1, Ordering::Release);
    }

    /// Queues, refuses or forwards a command. Returns whether it is the first in the queue.
    pub(super) fn push(&self, command: Command) -> bool {
        let mut waiting = locked(&self.waiting);
        let is_full = !command.is_own
            && (waiting.commands.len() >= QUEUED_MAX || waiting.bytes >= QUEUED_BYTES_MAX);
        if waiting.is_closed || is_full {
            drop(waiting);
            match self.successor.get() {
                Some(successor) => command.forward(successor),
                None if is_full => command.refuse(HostError::Busy),
                None => command.refuse(HostError::Stopped),
            }
            return false;
        }
        waiting.bytes += command.payload.len();
        waiting.callers += usize::from(command.caller.is_some());
        let at = match command.is_own {
            true => waiting.commands.partition_point(|it| it.is_own),
            false => waiting.commands.len(),
        };
        waiting.commands.insert(at, command);
        self.has_commands.store(true, Ordering::SeqCst);
        // Either this thread finds the commit lock free, or its holder finds the command.
        fence(Ordering::SeqCst);
        waiting.commands.len() == 1
    }

    /// Moves the commands of one turn into a list.
    pub(super) fn take(&self, into: &mut Vec<Command>) {
        let mut waiting = locked(&self.waiting);
        let (before, end) = (waiting.bytes, into.len() + TURN_COMMANDS_MAX);
        while into.len() < end
            && before - waiting.bytes < TURN_BYTES_MAX
            && let Some(command) = waiting.commands.pop_front()
        {
            waiting.bytes -= command.payload.len();
            waiting.callers -= usize::from(command.caller.is_some());
            into.push(command);
        }
        (self.has_commands).store(!waiting.commands.is_empty(), Ordering::SeqCst);
    }

    /// Follows the release of the commit lock: wakes the first caller. False if there are commands, but none has a caller.
    #[inline]
    pub(super) fn call_next(&self) -> bool {
        fence(Ordering::SeqCst);
        if self.is_empty() {
            return true;
        }
        let waiting = locked(&self.waiting);
        let mut callers = waiting
            .commands
            .iter()
            .filter_map(|command| command.caller.clone());
        let (next, is_empty) = (
            (waiting.callers > 0).then(|| callers.next()).flatten(),
            waiting.commands.is_empty(),
        );
        drop(waiting);
        next.inspect(Thread::unpark).is_some() || is_empty
    }

    fn take_all(&self, waiting: &mut Waiting) -> VecDeque<Command> {
        (waiting.bytes, waiting.callers) = (0, 0);
        self.has_commands.store(false, Ordering::SeqCst);
        std::mem::take(&mut waiting.commands)
    }

    /// Refuses the commands if no caller is going to commit them.
    pub(super) fn refuse_unattended(&self) {
        let mut waiting = locked(&self.waiting);
        let refused = (waiting.callers == 0).then(|| self.take_all(&mut waiting));
        drop(waiting);
        refused
            .into_iter()
            .flatten()
            .for_each(|command| command.refuse(HostError::Busy));
    }

    /// Refuses later commands.
    pub(super) fn seal(&self) {
        locked(&self.waiting).is_closed = true;
    }

    /// Also refuses those that wait.
    pub(super) fn close(&self) {
        self.seal();
        let refused = self.take_all(&mut locked(&self.waiting));
        refused
            .into_iter()
            .for_each(|command| command.refuse(HostError::Stopped));
    }

    /// Passes all commands on, in their order, and later ones too.
    pub(super) fn forward_to(&self, successor: Successor) {
        loop {
            let mut waiting = locked(&self.waiting);
            if waiting.commands.is_empty() {
                waiting.is_closed = true;
                return drop(self.successor.set(successor));
            }
            let commands = self.take_all(&mut waiting);
            drop(waiting);
            commands
                .into_iter()
                .for_each(|command| command.forward(&successor));
        }
    }
}
