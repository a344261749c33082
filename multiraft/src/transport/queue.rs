//! What waits to be sent to one member: bounded in messages and in bytes, and open only while a link is up.
//!
//! A link is a stream that this member opened to the other one. Without such a stream, the queue uses one that the other
//! member opened.
//!
//! The host's thread fills it and never waits; the link's stream empties it when the network takes more, so that what
//! arrives meanwhile leaves in one frame. Without a link, and past a bound, messages are lost, as on a network. A command
//! that is lost before it left is told to whoever forwarded it as not proposed, which is the truth.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use raft_log::NodeId;

use super::codec::Item;
use super::{Inbound, QueueLimits};
use crate::forward::ForwardMessage;
use crate::liveness::Beat;

/// Bytes of one frame, about; a message that is longer has a frame of its own.
const FRAME_BYTES: usize = 1 << 20;

/// A stream that can empty the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Link {
    pub(super) way: Way,
    /// Numbers links in the order of their making; a link replaces older links of the same way.
    pub(super) number: u64,
}

/// Who opened a stream; the first one that is there is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    /// This member.
    Call,
    /// The other one.
    Answer,
}

/// The links of one way.
#[derive(Default)]
struct Slot {
    /// The one that is up.
    open: Option<u64>,
    /// Of each link that found nothing to take, by its number. A newer link may never come up, and an older one may still poll.
    wakers: BTreeMap<u64, Waker>,
}

#[derive(Default)]
struct State {
    items: VecDeque<Item>,
    /// Of the items.
    bytes: usize,
    /// The newest one that was not sent.
    beat: Option<Beat>,
    /// The same.
    report: Bytes,
    /// By [`Way`].
    slots: [Slot; 2],
}

impl State {
    /// The way whose link empties the queue.
    fn way(&self) -> Option<usize> {
        self.slots.iter().position(|slot| slot.open.is_some())
    }
}

/// The queue to one member.
pub(super) struct Queue {
    to: NodeId,
    limits: QueueLimits,
    state: Mutex<State>,
}

impl Queue {
    pub(super) fn new(to: NodeId, limits: QueueLimits) -> Self {
        let state = Mutex::default();
        Self { to, limits, state }
    }

    /// Queues a message, or gives it back.
    pub(super) fn push(&self, item: Item) -> Result<(), Item> {
        let cost = item.cost();
        let mut state = self.lock();
        // A message longer than the bound passes when it is alone, or it never would.
        let is_full = state.items.len() >= self.limits.messages_max
            || (state.bytes + cost > self.limits.bytes_max && !state.items.is_empty());
        if state.way().is_none() || is_full {
            return Err(item);
        }
        state.bytes += cost;
        state.items.push_back(item);
        wake(state);
        Ok(())
    }

    /// True while a stream is up that this member opened.
    pub(super) fn is_called(&self) -> bool {
        self.lock().slots[Way::Call as usize].open.is_some()
    }

    /// True while the only stream that is up is one that the member opened.
    pub(super) fn is_answered(&self) -> bool {
        self.lock().way() == Some(Way::Answer as usize)
    }

    /// Sends a beat with the next frame; one that still waits is out of date.
    pub(super) fn beat(&self, beat: Beat) {
        let mut state = self.lock();
        if state.way().is_some() {
            state.beat = Some(beat);
            wake(state);
        }
    }

    /// Sends a report with the next frame, which the next beat brings along at the latest; one that still waits is out of date.
    pub(super) fn report(&self, report: Bytes) {
        let mut state = self.lock();
        if state.way().is_some() {
            state.report = report;
        }
    }

    /// The report for the frame at hand; empty for none.
    pub(super) fn take_report(&self) -> Bytes {
        std::mem::take(&mut self.lock().report)
    }

    /// Lets `link` empty the queue from now on and alone, unless a newer one of the same way does; true when there was none
    /// before.
    pub(super) fn open(&self, link: Link) -> bool {
        let mut state = self.lock();
        let is_first = state.way().is_none();
        let open = &mut state.slots[link.way as usize].open;
        // When the network stalls, the first frame of a stream may arrive after those of the stream that replaced it.
        *open = (*open).max(Some(link.number));
        wake(state);
        is_first
    }

    /// The link is down. If it was the last one, what it has not taken is returned: it never left.
    pub(super) fn close(&self, link: Link) -> Option<VecDeque<Item>> {
        let mut state = self.lock();
        let open = &mut state.slots[link.way as usize].open;
        if *open != Some(link.number) {
            return None;
        }
        *open = None;
        if state.way().is_some() {
            wake(state);
            return None;
        }
        (state.beat, state.report, state.bytes) = (None, Bytes::new(), 0);
        Some(std::mem::take(&mut state.items))
    }

    /// The next frame's content for `link`.
    pub(super) fn poll_take(
        &self,
        link: Link,
        context: &mut Context<'_>,
    ) -> Poll<(Vec<Item>, Option<Beat>)> {
        let mut state = self.lock();
        let way = link.way as usize;
        let mine = state.way() == Some(way) && state.slots[way].open == Some(link.number);
        if !mine || (state.items.is_empty() && state.beat.is_none()) {
            let waker = context.waker().clone();
            state.slots[way].wakers.insert(link.number, waker);
            return Poll::Pending;
        }
        let (mut items, mut bytes) = (Vec::new(), 0);
        while let Some(cost) = state.items.front().map(Item::cost)
            && (items.is_empty() || bytes + cost <= FRAME_BYTES)
        {
            items.extend(state.items.pop_front());
            bytes += cost;
        }
        state.bytes -= bytes;
        Poll::Ready((items, state.beat.take()))
    }

    /// The link polls no more.
    pub(super) fn forget(&self, link: Link) {
        let waker = (self.lock().slots[link.way as usize].wakers).remove(&link.number);
        drop(waker);
    }

    /// Messages and bytes that wait.
    pub(super) fn waiting(&self) -> (usize, usize) {
        let state = self.lock();
        (state.items.len(), state.bytes)
    }

    /// Tells who forwarded a command that it was not proposed; other messages are just lost.
    pub(super) fn bounce(&self, inbound: Option<&dyn Inbound>, item: Item) {
        let Item::Forward(
            group,
            ForwardMessage::Propose {
                boot,
                sequence,
                attempt,
                ..
            },
        ) = item
        else {
            return;
        };
        if let Some(inbound) = inbound {
            let refused = ForwardMessage::NotProposed {
                boot,
                sequence,
                attempt,
            };
            inbound.forward(group, self.to, refused);
        }
    }

    /// Each change is complete when the lock is let go, whatever panicked.
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn wake(mut state: MutexGuard<'_, State>) {
    let waker = state.way().and_then(|way| {
        let slot = &mut state.slots[way];
        slot.wakers.remove(&slot.open?)
    });
    drop(state);
    if let Some(waker) = waker {
        waker.wake();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::{Wake, Waker};

    use bytes::Bytes;
    use raft_log::{GroupId, Index, Term};
    use raft_node::core::{Body, Message};

    use super::*;

    const GROUP: GroupId = GroupId(1);
    const LIMITS: QueueLimits = QueueLimits {
        messages_max: 3,
        bytes_max: 1_000,
    };

    fn heartbeat(round: u64) -> Item {
        let body = Body::Heartbeat {
            commit: Index(1),
            round,
        };
        Item::Raft(
            GROUP,
            Message {
                term: Term(1),
                incarnation: 0,
                body,
            },
        )
    }

    fn propose(sequence: u64, bytes: usize) -> Item {
        Item::Forward(
            GROUP,
            ForwardMessage::Propose {
                boot: 1,
                sequence,
                attempt: 1,
                payload: Bytes::from(vec![0; bytes]),
            },
        )
    }

    fn call(number: u64) -> Link {
        let way = Way::Call;
        Link { way, number }
    }

    fn take(queue: &Queue, number: u64) -> Option<(Vec<Item>, Option<Beat>)> {
        take_by(queue, call(number))
    }

    fn take_by(queue: &Queue, link: Link) -> Option<(Vec<Item>, Option<Beat>)> {
        match queue.poll_take(link, &mut Context::from_waker(Waker::noop())) {
            Poll::Ready(taken) => Some(taken),
            Poll::Pending => None,
        }
    }

    #[test]
    fn queue_without_a_link_takes_nothing() {
        let queue = Queue::new(NodeId(2), LIMITS);
        assert!(queue.push(heartbeat(1)).is_err());
        queue.open(call(1));
        assert!(queue.push(heartbeat(2)).is_ok());
        assert_eq!(take(&queue, 2), None);
        assert_eq!(take(&queue, 1), Some((vec![heartbeat(2)], None)));
        assert_eq!(take(&queue, 1), None);
    }

    #[test]
    fn queue_past_its_bounds_gives_messages_back() {
        let queue = Queue::new(NodeId(2), LIMITS);
        queue.open(call(1));
        assert!(
            queue.push(propose(1, 2_000)).is_ok(),
            "alone it may be longer"
        );
        assert!(queue.push(propose(2, 1)).is_err());
        take(&queue, 1);
        for round in 0..3 {
            assert!(queue.push(heartbeat(round)).is_ok());
        }
        assert_eq!(queue.push(heartbeat(3)), Err(heartbeat(3)));
        assert_eq!(take(&queue, 1).map(|(items, _)| items.len()), Some(3));
        assert_eq!(queue.waiting(), (0, 0));
    }

    #[test]
    fn frame_ends_at_its_bound_and_a_longer_message_has_its_own() {
        let limits = QueueLimits::default();
        let queue = Queue::new(NodeId(2), limits);
        queue.open(call(1));
        for (sequence, bytes) in [(1, FRAME_BYTES + 1), (2, FRAME_BYTES / 2), (3, FRAME_BYTES)] {
            assert!(queue.push(propose(sequence, bytes)).is_ok());
        }
        for _ in 0..3 {
            assert_eq!(take(&queue, 1).map(|(items, _)| items.len()), Some(1));
        }
        assert_eq!(take(&queue, 1), None);
    }

    #[test]
    fn report_rides_on_the_next_frame_and_only_the_newest_one() {
        let queue = Queue::new(NodeId(2), LIMITS);
        queue.report(Bytes::from_static(b"lost"));
        queue.open(call(1));
        assert_eq!(queue.take_report(), "");
        queue.report(Bytes::from_static(b"first"));
        queue.report(Bytes::from_static(b"second"));
        assert_eq!(take(&queue, 1), None, "it is no reason for a frame");
        assert_eq!(
            (queue.take_report(), queue.take_report()),
            ("second".into(), "".into())
        );
    }

    #[test]
    fn closed_queue_returns_what_never_left_and_an_older_link_closes_nothing() {
        let queue = Queue::new(NodeId(2), LIMITS);
        queue.open(call(1));
        queue.open(call(2));
        assert!(queue.push(heartbeat(1)).is_ok());
        assert_eq!(queue.close(call(1)), None);
        assert_eq!(queue.close(call(2)).unwrap(), [heartbeat(1)]);
        assert!(queue.push(heartbeat(2)).is_err());
    }

    #[test]
    fn link_that_opens_after_a_newer_one_does_not_replace_it() {
        for way in [Way::Call, Way::Answer] {
            let queue = Queue::new(NodeId(2), LIMITS);
            let [older, newer] = [1, 2].map(|number| Link { way, number });
            queue.open(newer);
            queue.open(older);
            assert!(queue.push(heartbeat(1)).is_ok());
            assert_eq!(take_by(&queue, older), None);
            assert_eq!(queue.close(older), None);
            assert_eq!(take_by(&queue, newer), Some((vec![heartbeat(1)], None)));
        }
    }

    #[derive(Default)]
    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::SeqCst);
        }
    }

    /// A member that was frozen finds abandoned streams beside the live one, and numbers them in any order.
    #[test]
    fn link_that_is_up_is_woken_whichever_others_poll() {
        for (live, others) in [(1, [2, 3]), (2, [1, 3]), (3, [1, 2])] {
            let queue = Queue::new(NodeId(2), LIMITS);
            let poll = |number| {
                let woken = Arc::new(Woken::default());
                let waker = Waker::from(Arc::clone(&woken));
                let polled = queue.poll_take(call(number), &mut Context::from_waker(&waker));
                assert!(polled.is_pending());
                woken
            };
            queue.open(call(live));
            let (woken, _others) = (poll(live), others.map(poll));
            assert!(queue.push(heartbeat(1)).is_ok());
            assert!(woken.0.load(Ordering::SeqCst), "link {live}");
            others
                .map(call)
                .into_iter()
                .for_each(|link| queue.forget(link));
            assert!(queue.lock().slots[0].wakers.is_empty());
        }
    }

    #[test]
    fn stream_that_the_other_side_opened_is_used_while_there_is_no_own() {
        let queue = Queue::new(NodeId(2), LIMITS);
        let answer = Link {
            way: Way::Answer,
            number: 1,
        };
        assert!(queue.open(answer));
        assert!(queue.push(heartbeat(1)).is_ok());
        assert!(!queue.open(call(2)));
        assert_eq!(take_by(&queue, answer), None);
        assert_eq!(take(&queue, 2), Some((vec![heartbeat(1)], None)));
        assert!(queue.push(heartbeat(2)).is_ok());
        assert_eq!(queue.close(call(2)), None, "it takes the other way");
        assert_eq!(take_by(&queue, answer), Some((vec![heartbeat(2)], None)));
        assert_eq!(queue.close(answer).unwrap(), []);
        assert!(queue.push(heartbeat(3)).is_err());
    }
}
