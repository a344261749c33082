//! The messages on a stream between two members, whichever of them opened it.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use raft_log::NodeId;
use tokio_stream::Stream;

use super::codec::{BadFrame, Beside, Item, decode_batch, encode_batch};
use super::outbox::Peer;
use super::queue::Link;
use super::relay::{self, Routes};
use super::{REPORT_BYTES_MAX, Shared, pb};

/// Pads the beats on a link that messages avoid. Otherwise a link with a wrong MTU would seem to recover as soon as it is idle.
static PADDING: [u8; 1_500] = [0; 1_500];

/// A link that is up. When it is dropped, queued messages go to another open link; without one they are lost, and the
/// sender of a forwarded command is told.
pub(super) struct Held<'a> {
    shared: &'a Shared,
    peer: &'a Peer,
    link: Link,
}

impl<'a> Held<'a> {
    pub(super) fn new(shared: &'a Shared, peer: &'a Peer, link: Link) -> Self {
        shared.routes.lock().resend(peer.id);
        if peer.queue.open(link) {
            peer.counters.linked(true);
        }
        Self { shared, peer, link }
    }
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        self.shared.routes.lock().resend(self.peer.id);
        let Some(left) = self.peer.queue.close(self.link) else {
            return;
        };
        self.peer.counters.linked(false);
        for item in left {
            self.peer.counters.dropped();
            let inbound = self.shared.inbound.as_ref();
            self.peer.queue.bounce(Some(inbound), item);
        }
    }
}

/// What is sent on a link: the hello, and from then on the queue, as fast as the network takes it.
pub(super) struct Outgoing {
    hello: Option<pb::Frame>,
    routes: Routes,
    peer: Arc<Peer>,
    link: Link,
}

impl Outgoing {
    pub(super) fn new(shared: &Shared, peer: &Arc<Peer>, link: Link) -> Self {
        let hello = pb::Frame {
            hello: Some(shared.hello(peer.id)),
            ..pb::Frame::default()
        };
        Self {
            hello: Some(hello),
            routes: shared.routes.clone(),
            peer: Arc::clone(peer),
            link,
        }
    }
}

impl Drop for Outgoing {
    fn drop(&mut self) {
        self.peer.queue.forget(self.link);
    }
}

impl Stream for Outgoing {
    type Item = pb::Frame;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<pb::Frame>> {
        if let Some(hello) = self.hello.take() {
            return Poll::Ready(Some(hello));
        }
        let (items, beat) = ready!(self.peer.queue.poll_take(self.link, context));
        let beside = Beside {
            beat: beat.map(|beat| (beat, self.peer.trips.sent(beat.number))),
            report: self.peer.queue.take_report(),
            adverts: beat.map_or_else(Vec::new, |_| self.routes.lock().take_adverts(self.peer.id)),
        };
        let (mut frame, bytes) = encode_batch(items, beside);
        frame.snapshot_waits = self.peer.meeting.is_awaited();
        if beat.is_some() && self.peer.detour.is_confirmed.load(Ordering::Relaxed) {
            frame.padding = Bytes::from_static(&PADDING);
        }
        self.peer.counters.sent(bytes);
        Poll::Ready(Some(frame))
    }
}

/// Hands over what a member sent.
pub(super) fn deliver(
    shared: &Shared,
    from: NodeId,
    peer: &Peer,
    frame: pb::Frame,
) -> Result<(), BadFrame> {
    let bytes = frame.batch.len();
    peer.counters.received(bytes);
    if frame.snapshot_waits {
        peer.meeting.invited.notify_one();
    }
    let (items, mut beside) = decode_batch(frame)?;
    let mut router = shared.routes.lock();
    router.received(from, bytes, beside.beat.map(|(beat, _)| beat.epoch));
    for advert in beside.adverts.drain(..) {
        router.learn(advert);
    }
    drop(router);
    if let Some((beat, echo)) = beside.beat
        && let Some(took) = peer.trips.received(beat.number, echo)
    {
        peer.counters.trip(took);
        if let Some(observer) = shared.trip_observer.get() {
            observer(from, took);
        }
    }
    hand_over(shared, from, items, beside);
    Ok(())
}

/// Passes a batch to the host, whether it came directly or on a detour.
pub(super) fn hand_over(shared: &Shared, from: NodeId, items: Vec<Item>, beside: Beside) {
    if let Some((beat, _)) = beside.beat {
        shared.inbound.beat(from, beat);
    }
    if (1..=REPORT_BYTES_MAX).contains(&beside.report.len()) {
        shared.inbound.report(from, beside.report);
    }
    for item in items {
        match item {
            Item::Raft(group, message) => shared.inbound.deliver(group, from, message),
            Item::Forward(group, message) => shared.inbound.forward(group, from, message),
            Item::Relayed(envelope) => relay::receive(shared, envelope),
        }
    }
}
