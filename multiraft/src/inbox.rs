//! The queue in front of the host thread, bounded per group in entries and in bytes.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use bytes::Bytes;
use raft_log::{GroupId, Index, NodeId, SnapshotRef, Term};
use raft_node::core::{Change, Membership, Message, SnapshotReport};

use crate::forward::ForwardMessage;
use crate::liveness::Beat;
use crate::transfer::{Arrived, TransferNews};
use crate::{HostError, Promise};

/// Counters that are kept from turn to turn; with more groups they are made anew.
const LOADS_KEPT_MAX: usize = 64;

thread_local! {
    /// This thread has more to queue, and wakes the host afterwards.
    static IS_GATHERING: Cell<bool> = const { Cell::new(false) };
}

/// Bounds of one group's inbox.
#[derive(Clone, Copy, Debug)]
pub struct InboxLimits {
    /// Proposals and reads that wait. Default 16,384.
    pub entries_max: usize,
    /// Bytes of the proposals that wait. Default 16 MiB.
    pub bytes_max: usize,
    /// Messages of peers that wait; more are lost, as on a network. Default 4,096.
    pub messages_max: usize,
}

impl Default for InboxLimits {
    fn default() -> Self {
        Self {
            entries_max: 16_384,
            bytes_max: 16 << 20,
            messages_max: 4_096,
        }
    }
}

/// What other threads ask of the host.
pub(crate) enum Request<O> {
    Propose {
        group: GroupId,
        payload: Bytes,
        reply: Promise<O>,
        /// Nobody passes it on to a leader elsewhere.
        stays: bool,
    },
    /// A change of the membership; boxed, for it is rare and large.
    Change {
        group: GroupId,
        change: Box<Change>,
        /// The only term in which it may be proposed.
        term: Option<Term>,
        reply: Promise<O>,
    },
    /// The members, of a leader that is not changing them.
    Settled {
        group: GroupId,
        reply: Promise<(Term, Membership)>,
    },
    Read {
        group: GroupId,
        done: Promise<()>,
    },
    Preview {
        group: GroupId,
        covers_proposals: bool,
        done: Promise<()>,
    },
    Deliver {
        group: GroupId,
        from: NodeId,
        message: Message,
    },
    Forward {
        group: GroupId,
        from: NodeId,
        message: ForwardMessage,
    },
    /// A forwarded command that found no room: (boot, sequence, attempt).
    Refused {
        group: GroupId,
        from: NodeId,
        attempt: (u64, u64, u32),
    },
    Call {
        group: GroupId,
        /// None for the leader.
        to: Option<NodeId>,
        payload: Bytes,
        reply: Promise<Bytes>,
    },
    Make {
        group: GroupId,
        reply: Promise<SnapshotRef>,
    },
    /// A snapshot is made, or was not; at most one of a group is under way.
    Made {
        group: GroupId,
        result: Result<SnapshotRef, HostError>,
    },
    Hold {
        group: GroupId,
        hold: bool,
    },
    /// Proposals are to be deferred, or resumed.
    Pause {
        group: GroupId,
        pause: bool,
        reply: Promise<(Term, Index)>,
    },
    /// A reader needs the entries after an index.
    Retain {
        group: GroupId,
        after: Index,
    },
    /// The state is wrong, and is to be replaced.
    Replace {
        group: GroupId,
        reply: Promise<()>,
    },
    /// It is not to be replaced any more.
    Keep {
        group: GroupId,
    },
    /// A member waits for another state.
    Send {
        group: GroupId,
        to: NodeId,
        above: Index,
        reply: Promise<bool>,
    },
    /// How the transfer of a snapshot goes; it ends once.
    Transfer {
        group: GroupId,
        news: TransferNews,
    },
    /// A snapshot was received. The store lets one of a group be under way.
    Arrived {
        group: GroupId,
        arrived: Box<Arrived>,
    },
    /// A beat of a member's store.
    Beat {
        from: NodeId,
        beat: Beat,
    },
    /// How far the members' logs are known to reach.
    Matched {
        group: GroupId,
        reply: Promise<Vec<(NodeId, Index)>>,
    },
    /// Leadership is to move.
    HandOver {
        group: GroupId,
        to: NodeId,
    },
    /// The wait for a leader is to end.
    Hasten {
        group: GroupId,
    },
    /// The log is to drop all entries that it can.
    Shrink(Promise<()>),
    /// Groups wait to join.
    Join,
    Leave {
        group: GroupId,
        reply: Promise<()>,
    },
    /// Short work for the thread that applies. Its callers bound the number.
    Work(Box<dyn FnOnce() + Send>),
    /// A call is done. Who makes calls bounds their number.
    Called {
        group: GroupId,
        from: NodeId,
        boot: u64,
        id: u64,
        answer: Option<Bytes>,
    },
}

impl<O> Request<O> {
    /// The group that has to be on the host for it.
    pub(crate) fn group(&self) -> Option<GroupId> {
        match self {
            Self::Propose { group, .. }
            | Self::Change { group, .. }
            | Self::Settled { group, .. }
            | Self::Read { group, .. }
            | Self::Preview { group, .. }
            | Self::Deliver { group, .. }
            | Self::Forward { group, .. }
            | Self::Refused { group, .. }
            | Self::Call { group, .. }
            | Self::Make { group, .. }
            | Self::Made { group, .. }
            | Self::Hold { group, .. }
            | Self::Pause { group, .. }
            | Self::Retain { group, .. }
            | Self::Replace { group, .. }
            | Self::Keep { group }
            | Self::Send { group, .. }
            | Self::Transfer { group, .. }
            | Self::Arrived { group, .. }
            | Self::Matched { group, .. }
            | Self::HandOver { group, .. }
            | Self::Hasten { group }
            | Self::Leave { group, .. } => Some(*group),
            Self::Beat { .. }
            | Self::Shrink(_)
            | Self::Join
            | Self::Work(_)
            | Self::Called { .. } => None,
        }
    }

    /// Tells the caller, if there is one, why nothing comes of it.
    pub(crate) fn refuse(self, error: HostError) {
        match self {
            Self::Propose { reply, .. } | Self::Change { reply, .. } => reply.answer(Err(error)),
            Self::Read { done: reply, .. }
            | Self::Preview { done: reply, .. }
            | Self::Replace { reply, .. }
            | Self::Leave { reply, .. } => reply.answer(Err(error)),
            Self::Settled { reply, .. } => reply.answer(Err(error)),
            Self::Call { reply, .. } => reply.answer(Err(error)),
            Self::Pause { reply, .. } => reply.answer(Err(error)),
            Self::Make { reply, .. } => reply.answer(Err(error)),
            Self::Matched { reply, .. } => reply.answer(Err(error)),
            Self::Send { reply, .. } => reply.answer(Err(error)),
            Self::Arrived { arrived, .. } => arrived.reply.answer(Err(error)),
            _ => {}
        }
    }
}

#[derive(Clone, Copy, Default)]
struct Load {
    entries: usize,
    bytes: usize,
    messages: usize,
    /// Of the messages, those that hold a client's command or call.
    forwarded_bytes: usize,
}

struct Queue<O> {
    requests: Vec<Request<O>>,
    loads: BTreeMap<GroupId, Load>,
    /// Beats of other stores.
    beats: usize,
    /// The host was not woken for the first request.
    is_unannounced: bool,
    stopping: bool,
}

/// The queue, and whoever must be woken when it is filled.
pub(crate) struct Inbox<O> {
    queue: Mutex<Queue<O>>,
    limits: InboxLimits,
    full: AtomicBool,
    /// Says which commands a full disk takes; without it none.
    gives_space: OnceLock<fn(&Bytes) -> bool>,
    /// Why the host has failed. It is set before any caller gets an error for that reason.
    pub(crate) failure: OnceLock<String>,
    wake: Box<dyn Fn() + Send + Sync>,
}

impl<O> Inbox<O> {
    pub(crate) fn new(limits: InboxLimits, wake: Box<dyn Fn() + Send + Sync>) -> Self {
        let queue = Queue {
            requests: Vec::new(),
            loads: BTreeMap::new(),
            beats: 0,
            is_unannounced: false,
            stopping: false,
        };
        Self {
            queue: Mutex::new(queue),
            limits,
            full: AtomicBool::new(false),
            gives_space: OnceLock::new(),
            failure: OnceLock::new(),
            wake,
        }
    }

    /// Queues a request, or tells its caller why not. A message that finds no room, or no host any more, is lost, as on a network.
    pub(crate) fn push(&self, request: Request<O>) {
        match self.queue(request) {
            // Only the first request of a batch wakes the host: it takes all that is there.
            Ok(true) => (self.wake)(),
            Ok(false) => {}
            Err((request, error)) => request.refuse(error),
        }
    }

    /// As [`Self::push`], but wakes nobody, and gives a refused request back. True for the first one of a batch: a turn must
    /// follow, or all later ones wait with it.
    pub(crate) fn queue(&self, mut request: Request<O>) -> Result<bool, (Request<O>, HostError)> {
        let no_space = self.full.load(Ordering::Relaxed) && !self.gives_space(&request);
        let mut queue = self.lock();
        if queue.stopping {
            return Err((request, HostError::Stopped));
        }
        let limits = self.limits;
        match &request {
            Request::Propose { group, .. } | Request::Change { group, .. } => {
                if no_space {
                    return Err((request, HostError::NoSpace));
                }
                let load = queue.loads.entry(*group).or_default();
                if load.entries >= limits.entries_max || load.bytes >= limits.bytes_max {
                    return Err((request, HostError::Busy));
                }
                load.entries += 1;
                load.bytes += match &request {
                    Request::Propose { payload, .. } => payload.len(),
                    Request::Change { change, .. } => change.context.len(),
                    _ => 0,
                };
            }
            Request::Read { group, .. }
            | Request::Preview { group, .. }
            | Request::Make { group, .. }
            | Request::Hold { group, .. }
            | Request::Pause { group, .. }
            | Request::Retain { group, .. }
            | Request::Matched { group, .. }
            | Request::Settled { group, .. }
            | Request::Leave { group, .. }
            | Request::Replace { group, .. }
            | Request::Keep { group }
            | Request::Send { group, .. }
            | Request::Hasten { group }
            | Request::HandOver { group, .. } => {
                let load = queue.loads.entry(*group).or_default();
                if load.entries >= limits.entries_max {
                    return Err((request, HostError::Busy));
                }
                load.entries += 1;
            }
            Request::Transfer { group, news } if news.report == SnapshotReport::Moving => {
                let load = queue.loads.entry(*group).or_default();
                if load.messages >= limits.messages_max {
                    return Ok(false);
                }
                load.messages += 1;
            }
            Request::Beat { .. } => {
                if queue.beats >= limits.messages_max {
                    return Ok(false);
                }
                queue.beats += 1;
            }
            Request::Deliver { group, .. } => {
                let load = queue.loads.entry(*group).or_default();
                if load.messages >= limits.messages_max {
                    return Ok(false);
                }
                load.messages += 1;
            }
            Request::Forward {
                group,
                from,
                message,
            } => {
                let load = queue.loads.entry(*group).or_default();
                if load.messages >= limits.messages_max {
                    return Ok(false);
                }
                load.messages += 1;
                let no_room = load.forwarded_bytes >= limits.bytes_max;
                match message {
                    // Who sent it hears that it was not proposed, so that it can try again.
                    ForwardMessage::Propose {
                        boot,
                        sequence,
                        attempt,
                        ..
                    } if no_space || no_room => {
                        request = Request::Refused {
                            group: *group,
                            from: *from,
                            attempt: (*boot, *sequence, *attempt),
                        };
                    }
                    _ if no_room && message.cost() > 0 => return Ok(false),
                    _ => load.forwarded_bytes += message.cost(),
                }
            }
            Request::Call { group, payload, .. } => {
                let load = queue.loads.entry(*group).or_default();
                if load.entries >= limits.entries_max || load.bytes >= limits.bytes_max {
                    return Err((request, HostError::Busy));
                }
                load.entries += 1;
                load.bytes += payload.len();
            }
            Request::Refused { .. }
            | Request::Called { .. }
            | Request::Join
            | Request::Shrink(_)
            | Request::Work(_)
            | Request::Made { .. }
            | Request::Transfer { .. }
            | Request::Arrived { .. } => {}
        }
        queue.requests.push(request);
        let is_due = queue.requests.len() == 1 || queue.is_unannounced;
        queue.is_unannounced = is_due && IS_GATHERING.get();
        Ok(is_due && !queue.is_unannounced)
    }

    /// Wakes the host only after all that `work` queues.
    pub(crate) fn gather<T>(&self, work: impl FnOnce() -> T) -> T {
        /// Also when the work panics.
        struct End<'a, O>(&'a Inbox<O>, bool);
        impl<O> Drop for End<'_, O> {
            fn drop(&mut self) {
                IS_GATHERING.set(self.1);
                if !self.1 && std::mem::take(&mut self.0.lock().is_unannounced) {
                    (self.0.wake)();
                }
            }
        }
        let _end = End(self, IS_GATHERING.replace(true));
        work()
    }

    /// Runs `work` without waking the host. If that returns true as well, the caller must run a turn or wake the host.
    pub(crate) fn defer<T>(&self, work: impl FnOnce() -> T) -> (T, bool) {
        self.gather(|| {
            let output = work();
            (output, std::mem::take(&mut self.lock().is_unannounced))
        })
    }

    /// Takes everything; `into` must be empty and its allocation is reused.
    pub(crate) fn take(&self, into: &mut Vec<Request<O>>) {
        debug_assert!(into.is_empty());
        let mut queue = self.lock();
        if queue.requests.is_empty() {
            return;
        }
        std::mem::swap(&mut queue.requests, into);
        (queue.beats, queue.is_unannounced) = (0, false);
        if queue.loads.len() > LOADS_KEPT_MAX {
            queue.loads.clear();
        }
        for load in queue.loads.values_mut() {
            *load = Load::default();
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lock().requests.is_empty()
    }

    /// Refuses everything from now on, and wakes the host.
    pub(crate) fn stop(&self) {
        self.lock().stopping = true;
        (self.wake)();
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.lock().stopping
    }

    /// While the disk is full, proposals are refused before they are queued, but for those that give space back.
    pub(crate) fn set_full(&self, full: bool) {
        self.full.store(full, Ordering::Relaxed);
    }

    /// Says which commands those are. Only the first one that is told counts.
    pub(crate) fn take_on_full_disk(&self, gives_space: fn(&Bytes) -> bool) {
        // There is nothing to tell a second one.
        let _ = self.gives_space.set(gives_space);
    }

    /// True for a command that gives space back, of a client here or of another member.
    fn gives_space(&self, request: &Request<O>) -> bool {
        let (Request::Propose { payload, .. }
        | Request::Forward {
            message: ForwardMessage::Propose { payload, .. },
            ..
        }) = request
        else {
            return false;
        };
        self.gives_space.get().is_some_and(|gives| gives(payload))
    }

    fn lock(&self) -> MutexGuard<'_, Queue<O>> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
