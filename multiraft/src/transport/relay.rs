//! Carries messages and snapshots on the detours that [`crate::routes`] chooses.
//!
//! The sender puts a batch into an envelope, with its path and its hello. Each relay queues the envelope on its direct link to the next
//! member. The receiver validates the hello as it would on a connection, so a detour admits no member that a link would refuse.
//!
//! A snapshot keeps its own connections: each relay calls the next member, and copies the frames in both directions.

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use raft_log::NodeId;
use tokio::sync::mpsc;
use tokio::time::{Interval, MissedTickBehavior, interval};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status, Streaming};

use super::codec::{Beside, Item, decode_batch, encode_batch};
use super::dial::connect_member;
use super::link::hand_over;
use super::outbox::Peer;
use super::pb::snapshot_frame::Body;
use super::queue::{Link, Queue, Way};
use super::serve::admit;
use super::stream::Address;
use super::trips::Echo;
use super::{QueueLimits, Shared, pb};
use crate::Fatal;
use crate::TICK_MS;
use crate::liveness::LivenessConfig;
use crate::routes::Router;

/// The only link of a detour's queue.
const LINK: Link = Link {
    way: Way::Call,
    number: 1,
};

/// The router of a transport. Cheap to clone.
#[derive(Clone)]
pub(super) struct Routes(Arc<Mutex<Router>>);

impl Routes {
    pub(super) fn new(me: NodeId) -> Self {
        Self(Arc::new(Mutex::new(Router::new(me))))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Router> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The detour to one member. The flags copy the router's decisions, so that the host's thread does not lock it.
pub(super) struct Detour {
    /// Open while there is a detour.
    pub(super) queue: Queue,
    pub(super) is_confirmed: AtomicBool,
    pub(super) is_better_connected: AtomicBool,
    /// The member's last relayed hello that was admitted.
    admitted: Mutex<Option<pb::Hello>>,
}

impl Detour {
    pub(super) fn new(to: NodeId, limits: QueueLimits) -> Self {
        Self {
            queue: Queue::new(to, limits),
            is_confirmed: AtomicBool::new(false),
            is_better_connected: AtomicBool::new(false),
            admitted: Mutex::new(None),
        }
    }
}

/// The timer for [`tick`].
pub(super) fn rounds() -> Interval {
    let ms = LivenessConfig::default().interval_ticks * TICK_MS;
    let mut rounds = interval(Duration::from_millis(ms));
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    rounds
}

/// Ends a round of the router, and applies its decisions.
pub(super) fn tick(shared: &Shared) {
    let mut router = shared.routes.lock();
    router.tick();
    apply(shared, &router);
}

/// Ends all detours of a transport that has stopped.
pub(super) fn stop(shared: &Shared) {
    let mut router = shared.routes.lock();
    *router = Router::new(shared.me.member);
    apply(shared, &router);
}

fn apply(shared: &Shared, router: &Router) {
    for (id, peer) in shared.links.all() {
        let (detour, path) = (&peer.detour, router.confirmed_detour(id));
        let has_detour = router.detour(id).is_some();
        if has_detour {
            detour.queue.open(LINK);
        }
        if detour.is_confirmed.swap(path.is_some(), Ordering::Relaxed) != path.is_some() {
            peer.counters.relayed(path.is_some());
            tracing::debug!(to = %id, detour = ?path, "the route to a member changed");
        }
        if !has_detour {
            for item in detour.queue.close(LINK).into_iter().flatten() {
                shared.links.push(id, item);
            }
        }
        (detour.is_better_connected).store(router.is_better_connected(id), Ordering::Relaxed);
    }
}

/// Sends the queue of a member's detour, for as long as it is a member.
pub(super) async fn keep(shared: Arc<Shared>, to: NodeId, peer: Arc<Peer>) -> Option<Fatal> {
    let (queue, mut moved) = (&peer.detour.queue, peer.urls.subscribe());
    loop {
        let (items, beat) = tokio::select! {
            taken = poll_fn(|context| queue.poll_take(LINK, context)) => taken,
            _ = moved.wait_for(Vec::is_empty) => return None,
        };
        let beside = Beside {
            beat: beat.map(|beat| (beat, Echo::default())),
            report: queue.take_report(),
            adverts: Vec::new(),
        };
        let (frame, _) = encode_batch(items, beside);
        let hops = shared.routes.lock().detour(to).map(ids);
        let envelope = pb::Envelope {
            hops: hops.unwrap_or_default(),
            hello: Some(shared.hello(to)),
            batch: frame.batch,
            crc: frame.crc,
        };
        pass_on(&shared, Box::new(envelope));
        // Lets the relay's link send before its queue fills.
        tokio::task::yield_now().await;
    }
}

fn ids(hops: &[NodeId]) -> Vec<u64> {
    hops.iter().map(|hop| hop.0).collect()
}

/// Queues an envelope for its next hop. It gets shorter each time, so it cannot circle.
fn pass_on(shared: &Shared, mut envelope: Box<pb::Envelope>) {
    let next = envelope.hops.first();
    let Some(peer) = next.and_then(|next| shared.links.get(NodeId(*next))) else {
        return;
    };
    envelope.hops.remove(0);
    if peer.queue.push(Item::Relayed(envelope)).is_err() {
        peer.counters.dropped();
    }
}

/// Relays an envelope, or delivers it if it is for this member. A bad one does not end the link of the relay.
pub(super) fn receive(shared: &Shared, envelope: Box<pb::Envelope>) {
    if !envelope.hops.is_empty() {
        return pass_on(shared, envelope);
    }
    let Some(from) = envelope.hello.and_then(|hello| sender(shared, hello)) else {
        return;
    };
    let frame = pb::Frame {
        batch: envelope.batch,
        crc: envelope.crc,
        ..pb::Frame::default()
    };
    match decode_batch(frame) {
        Ok((mut items, beside)) => {
            // No member nests envelopes, and their depth would have no bound.
            items.retain(|item| !matches!(item, Item::Relayed(_)));
            shared.routes.lock().received_relayed(from);
            hand_over(shared, from, items, beside);
        }
        Err(error) => tracing::warn!(from = shared.name(from), %error, "dropped a relayed frame"),
    }
}

/// The member that sent a hello, unless it is refused. `admit` logs the reason.
fn sender(shared: &Shared, hello: pb::Hello) -> Option<NodeId> {
    let from = NodeId(hello.member);
    let peer = shared.links.get(from)?;
    let admitted = peer.detour.admitted.lock();
    let mut admitted = admitted.unwrap_or_else(PoisonError::into_inner);
    if *admitted != Some(hello) {
        admit(shared, Some(hello), None).ok()?;
        *admitted = Some(hello);
    }
    Some(from)
}

/// The frame that starts a snapshot's call to the first of `hops`, if that member is a relay.
pub(super) fn request(shared: &Shared, hops: &[NodeId]) -> Option<Body> {
    let (relay, rest) = hops.split_first().filter(|(_, rest)| !rest.is_empty())?;
    Some(Body::Relay(pb::SnapshotRelay {
        hello: Some(shared.hello(*relay)),
        hops: ids(rest),
    }))
}

/// Passes a snapshot's call on to the next member, and returns that member's responses.
pub(super) async fn snapshot(
    shared: &Shared,
    address: &Address,
    relay: pb::SnapshotRelay,
    mut inbound: Streaming<pb::SnapshotFrame>,
) -> Result<Streaming<pb::SnapshotFrame>, Status> {
    admit(shared, relay.hello, Some(address))?;
    let hops: Vec<_> = relay.hops.into_iter().map(NodeId).collect();
    let mut client = Err("it is unknown".to_owned());
    for url in shared.links.urls_of_first(&hops) {
        if client.is_err() {
            client = connect_member(shared, hops[0], &url).await;
        }
    }
    let mut client = client.map_err(|reason| {
        Status::unavailable(format!(
            "a relay cannot connect to the next member: {reason}"
        ))
    })?;
    let (outgoing, frames) = mpsc::channel(2);
    if let body @ Some(_) = request(shared, &hops) {
        // The channel is new, so it has space.
        let _ = outgoing.try_send(pb::SnapshotFrame { body });
    }
    tokio::spawn(async move {
        // Both ends notice a stream that ends early.
        while let Ok(Some(frame)) = inbound.message().await {
            if outgoing.send(frame).await.is_err() {
                return;
            }
        }
    });
    let response = client.snapshot(ReceiverStream::new(frames)).await;
    response.map(Response::into_inner)
}
