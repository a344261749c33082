//! The streams that other members open: what comes on them goes to the host.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::transport::Server;
use tonic::{Request, Response, Status, Streaming};

use raft_log::{NodeId, StoreId};

use super::access::PeerAccess;
use super::callers::Heard;
use super::dial::check_networks;
use super::directory::encode;
use super::hello::Refusal;
use super::link::{Held, Outgoing, deliver};
use super::outbox::Peer as Other;
use super::pb::peer_server::{Peer, PeerServer};
use super::pb::snapshot_frame::Body;
use super::proof::{Prover, SECRET_NEEDED, lacks_secret};
use super::queue::{Link, Way};
use super::receiving::take_in;
use super::sending::answer;
use super::stats::Begun;
use super::stream::{self, Address};
use super::{
    CONNECTION_WINDOW_BYTES, FRAME_BYTES_MAX, HELLO_TIMEOUT, KEEPALIVE, KEEPALIVE_TIMEOUT,
    STREAM_WINDOW_BYTES, Shared, pb, relay,
};
use crate::sockets::{Acceptor, Callers};
use crate::tls::Listener;

/// A member opens one stream on a connection; this many are a mistake.
const STREAMS_MAX: u32 = 16;
const HTTP_FRAME_BYTES: u32 = 1 << 20;
/// Sockets that wait to be served; the backlog holds more.
const SOCKETS_MAX: usize = 16;

/// Serves one listener; returns why it cannot go on.
pub(super) async fn listen(listener: Listener, shared: Arc<Shared>) -> String {
    listen_with(listener, &shared.access, Service(Arc::clone(&shared))).await
}

/// As [`listen`], with any implementation of the service.
pub(super) async fn listen_with(
    listener: Listener,
    access: &PeerAccess,
    service: impl Peer,
) -> String {
    let tls = listener.tls;
    let listener = match Acceptor::new(listener.socket, Callers::Members) {
        Ok(listener) => listener,
        Err(error) => return format!("cannot watch a peer listener: {error}"),
    };
    let (sockets, incoming) = mpsc::channel(SOCKETS_MAX);
    let service = PeerServer::new(service).max_decoding_message_size(FRAME_BYTES_MAX);
    let server = Server::builder()
        .http2_keepalive_interval(Some(KEEPALIVE))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(HTTP_FRAME_BYTES)
        .max_concurrent_streams(STREAMS_MAX)
        .add_service(service)
        .serve_with_incoming(ReceiverStream::new(incoming));
    let served = tokio::select! {
        served = server => served,
        () = stream::accept(listener, tls, access, sockets) => Ok(()),
    };
    match served {
        Ok(()) => "a peer listener was closed".to_owned(),
        Err(error) => format!("a peer listener failed: {error}"),
    }
}

/// Refuses a call of a server that is no member, unless it has proved the secret that `access` requires.
pub(super) fn check_secret(access: &PeerAccess, address: &Address) -> Result<(), Status> {
    match lacks_secret(access, address.session.proof().as_ref()) {
        true => Err(Status::failed_precondition(SECRET_NEEDED)),
        false => Ok(()),
    }
}

struct Service(Arc<Shared>);

impl Service {
    /// A probe gets no key, so that a single-node server need not create one.
    fn prover(&self, caller: NodeId) -> Prover<'_> {
        match caller {
            NodeId(0) => Prover::anonymous(&self.0.access),
            _ => Prover::member(&self.0),
        }
    }
}

#[tonic::async_trait]
impl Peer for Service {
    type LinkStream = Answers;

    async fn link(
        &self,
        request: Request<Streaming<pb::Frame>>,
    ) -> Result<Response<Self::LinkStream>, Status> {
        let shared = &self.0;
        let address = Address::of(&request)?;
        let mut inbound = request.into_inner();
        let first = timeout(HELLO_TIMEOUT, inbound.message())
            .await
            .map_err(|_| Status::deadline_exceeded("no hello message arrived in time"))??;
        let hello = first.and_then(|frame| frame.hello);
        let takes_messages = hello.is_some_and(|hello| hello.takes_messages);
        let (from, peer) = admit(shared, hello, Some(&address))?;
        peer.counters.refused(Begun::There, None);
        peer.heard.notify_one();
        let link = peer.next_link(Way::Answer);
        let outgoing = Outgoing::new(shared, &peer, link);
        let (end, ended) = oneshot::channel();
        let shared = Arc::clone(shared);
        tokio::spawn(async move {
            let call = Call {
                from,
                number: peer.callers.begin(Some(address.from), Instant::now()),
                answer: takes_messages.then_some(link),
            };
            let received = receive(&shared, &call, &peer, inbound).await;
            peer.callers.end(call.number);
            if let Err(status) = received {
                tracing::debug!(
                    from = shared.name(from),
                    reason = status.message(),
                    "a member's stream ended"
                );
                // Who called may be gone as well.
                let _ = end.send(status);
            }
        });
        let ended = Some(ended);
        Ok(Response::new(Answers { outgoing, ended }))
    }

    type SnapshotStream = Self::CollectStream;

    async fn snapshot(
        &self,
        request: Request<Streaming<pb::SnapshotFrame>>,
    ) -> Result<Response<Self::SnapshotStream>, Status> {
        let (shared, address) = (&self.0, Address::of(&request)?);
        let mut inbound = request.into_inner();
        let responses: Self::SnapshotStream = match first_frame(&mut inbound).await? {
            Some(Body::Relay(relay)) => {
                Box::pin(relay::snapshot(shared, &address, relay, inbound).await?)
            }
            first => Box::pin(take_in(shared, greet(shared, &address, first)?.0, inbound)),
        };
        Ok(Response::new(responses))
    }

    type CollectStream = Pin<Box<dyn Stream<Item = Result<pb::SnapshotFrame, Status>> + Send>>;

    async fn collect(
        &self,
        request: Request<Streaming<pb::SnapshotFrame>>,
    ) -> Result<Response<Self::CollectStream>, Status> {
        let address = Address::of(&request)?;
        let mut inbound = request.into_inner();
        let (from, peer) = greet(&self.0, &address, first_frame(&mut inbound).await?)?;
        let (call, frames) = answer(&self.0, from, inbound);
        if !peer.meeting.meet(call) {
            return Err(Status::unavailable("no snapshot is waiting to be fetched"));
        }
        let frames = ReceiverStream::new(frames).map(Ok);
        Ok(Response::new(Box::pin(frames)))
    }

    async fn members(
        &self,
        request: Request<pb::MembersRequest>,
    ) -> Result<Response<pb::MembersResponse>, Status> {
        check_secret(&self.0.access, &Address::of(&request)?)?;
        match &self.0.directory {
            Some(directory) => Ok(Response::new(pb::MembersResponse {
                is_removed: self.0.links.is_removed(NodeId(request.get_ref().member)),
                ..encode(directory.view())
            })),
            None => Err(Status::unimplemented("this member has no list of members")),
        }
    }

    async fn join(
        &self,
        request: Request<pb::JoinRequest>,
    ) -> Result<Response<pb::JoinResponse>, Status> {
        let address = Address::of(&request)?;
        check_secret(&self.0.access, &address)?;
        for url in &request.get_ref().peer_urls {
            let checked = check_networks(url, &self.0.access).await;
            checked.map_err(Status::failed_precondition)?;
        }
        let Some(admit) = self.0.admit.get() else {
            return Err(Status::unavailable(
                "it does not serve Consul's clients, or not yet; only such a member adds servers through its peer port",
            ));
        };
        admit(request.into_inner(), address.is_verified).await?;
        Ok(Response::new(pb::JoinResponse {}))
    }

    async fn challenge(&self, request: Request<pb::Claim>) -> Result<Response<pb::Claim>, Status> {
        let (session, claim) = (Address::of(&request)?.session, request.into_inner());
        let own = session.challenge(&self.prover(NodeId(claim.member)), claim);
        own.map(Response::new)
    }

    async fn prove(
        &self,
        request: Request<pb::Signatures>,
    ) -> Result<Response<pb::Signatures>, Status> {
        let Address { from, session, .. } = Address::of(&request)?;
        let own = session.prove(&self.prover(session.claimed()), request.get_ref());
        if let Err(status) = &own {
            let reason = format!("{}: {}", from.ip(), status.message());
            if self.0.refusals.is_news(&reason, Instant::now()) {
                tracing::warn!(reason, "refused a connection to the peer address");
            }
        }
        own.map(Response::new)
    }
}

/// The frames sent on a stream that another member opened: the hello, messages while that member cannot be called, and the
/// reason for the end.
struct Answers {
    outgoing: Outgoing,
    /// Until the stream has ended.
    ended: Option<oneshot::Receiver<Status>>,
}

impl Stream for Answers {
    type Item = Result<pb::Frame, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        // Polled first, so that the hello leaves even if the stream has already failed.
        if let Poll::Ready(frame) = Pin::new(&mut self.outgoing).poll_next(context) {
            return Poll::Ready(frame.map(Ok));
        }
        let Some(ended) = &mut self.ended else {
            return Poll::Ready(None);
        };
        match Pin::new(ended).poll(context) {
            Poll::Ready(status) => {
                self.ended = None;
                Poll::Ready(status.ok().map(Err))
            }
            Poll::Pending => Poll::Pending,
        }
    }
}

/// A stream that another member opened.
struct Call {
    from: NodeId,
    /// Among those that it opened.
    number: u64,
    /// The way back, where it takes messages on it.
    answer: Option<Link>,
}

async fn first_frame(inbound: &mut Streaming<pb::SnapshotFrame>) -> Result<Option<Body>, Status> {
    let first = timeout(HELLO_TIMEOUT, inbound.message())
        .await
        .map_err(|_| Status::deadline_exceeded("no hello message arrived in time"))??;
    Ok(first.and_then(|frame| frame.body))
}

/// Admits a member that calls about a snapshot, by its first frame.
fn greet(
    shared: &Shared,
    address: &Address,
    first: Option<Body>,
) -> Result<(NodeId, Arc<Other>), Status> {
    let hello = match first {
        Some(Body::Hello(hello)) => Some(hello),
        _ => None,
    };
    admit(shared, hello, Some(address))
}

/// Authenticates the connection that has delivered a hello.
fn authenticate(
    shared: &Shared,
    hello: Option<pb::Hello>,
    address: &Address,
) -> Result<(), Refusal> {
    let (claimed, proof) = (hello.unwrap_or_default(), address.session.proof());
    let mut evidence = shared.evidence(proof.as_ref(), Some(StoreId(claimed.store)));
    evidence.has_credential |= address.is_verified;
    let identified = shared.me.identify(hello, &shared.links);
    if let Err(Refusal::Unknown(_)) = identified {
        (shared.gate).report_stranger(NodeId(claimed.member), &evidence);
    }
    shared.authenticate_caller(proof.as_ref(), &evidence, &identified?)
}

/// Who called, if it may. A hello without an `address` has come through the link of an authenticated relay.
pub(super) fn admit(
    shared: &Shared,
    hello: Option<pb::Hello>,
    address: Option<&Address>,
) -> Result<(NodeId, Arc<Other>), Status> {
    let judged = address.map_or(Ok(()), |address| authenticate(shared, hello, address));
    let judged = judged.and_then(|()| shared.me.judge(hello, &shared.links, shared.gate.as_ref()));
    let judged = judged.and_then(|from| {
        // It may have left meanwhile.
        let peer = shared.links.get(from);
        peer.map(|peer| (from, peer))
            .ok_or_else(|| gone(shared, from))
    });
    judged.map_err(|refusal| {
        // Named although it is not admitted, so that its owner is told whom we refuse.
        let claimed = NodeId(hello.map_or(0, |hello| hello.member));
        let peer = shared.links.get(claimed);
        let counters = peer.as_ref().map(|peer| &peer.counters);
        let reason = refusal.to_string();
        let counters = counters.unwrap_or(&shared.strangers);
        let is_news = match &refusal {
            Refusal::Unknown(_) => shared.unknown.hear(claimed, Instant::now()),
            _ => counters.refused(Begun::There, Some(refusal.clone())),
        };
        if is_news {
            tracing::warn!(
                from = shared.name(claimed),
                reason,
                "refused a member's connection"
            );
        } else {
            tracing::debug!(
                from = shared.name(claimed),
                reason,
                "refused a member's connection"
            );
        }
        refusal.into()
    })
}

/// What is said to a member that left.
fn gone(shared: &Shared, from: NodeId) -> Refusal {
    if shared.links.is_removed(from) {
        return Refusal::Removed;
    }
    Refusal::Other(format!("{:x} is no longer a member", from.0))
}

/// Hands over what a member sends, until it ends the stream or leaves.
async fn receive(
    shared: &Shared,
    call: &Call,
    peer: &Other,
    mut inbound: Streaming<pb::Frame>,
) -> Result<(), Status> {
    let from = call.from;
    let mut urls = peer.urls.subscribe();
    // The way back, while this member cannot call. It opens with the caller's next frame: a frame proves that the caller is
    // alive and has admitted this member.
    let mut held = None;
    loop {
        let frame = tokio::select! {
            frame = inbound.message() => frame?,
            // The sender is the peer's own, so this never fails.
            _ = urls.wait_for(Vec::is_empty) => return Err(gone(shared, from).into()),
        };
        let Some(frame) = frame else {
            return Ok(());
        };
        let delivered = deliver(shared, from, peer, frame);
        delivered.map_err(|error| Status::data_loss(error.to_string()))?;
        match peer.callers.hear(call.number, Instant::now()) {
            Heard::One if peer.queue.is_called() => held = None,
            Heard::One => {
                let open = |link| Held::new(shared, peer, link);
                held = held.or_else(|| call.answer.map(open));
            }
            Heard::Two(news) => {
                // It is unknown which of the two processes should get the messages.
                held = None;
                if let Some(addresses) = news {
                    let [one, other] = addresses.map(|address| match address {
                        Some(address) => address.to_string(),
                        None => "an unknown address".to_owned(),
                    });
                    tracing::error!(
                        from = shared.name(from),
                        one,
                        other,
                        "two processes are connecting as the same member: a copy of its data directory is running alongside the \
                         original, and both vote and acknowledge writes; stop the copy, never start it again, and restart the original"
                    );
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use raft_log::GroupId;
    use raft_node::core::Message;
    use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
    use tokio_stream::{iter, once, pending};

    use super::super::codec::encode_batch;
    use super::super::dial::connect;
    use super::super::trips::Echo;
    use super::super::{
        Inbound, Links, Me, Members, QueueLimits, StoreGate, Transport, TransportSetup,
    };
    use super::*;
    use crate::forward::ForwardMessage;
    use crate::liveness::Beat;

    const PATIENCE: Duration = Duration::from_secs(20);

    struct Beats(UnboundedSender<u64>);

    impl Inbound for Beats {
        fn deliver(&self, _: GroupId, _: NodeId, _: Message) {}
        fn forward(&self, _: GroupId, _: NodeId, _: ForwardMessage) {}
        fn beat(&self, _: NodeId, beat: Beat) {
            self.0.send(beat.number).unwrap();
        }
    }

    struct AnyDisk;

    impl StoreGate for AnyDisk {
        fn admit(&self, _: NodeId, _: StoreId, _: Option<u64>) -> Result<(), String> {
            Ok(())
        }
    }

    fn me(member: u64) -> Me {
        Me {
            cluster: 1,
            member: NodeId(member),
            store: StoreId(member),
            boot: 1,
            log_incarnation: 0,
        }
    }

    /// As a member of the release, which would take messages there for a mistake of its own.
    #[test]
    fn member_that_takes_no_messages_on_its_own_stream_is_sent_none() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        // Takes connections, and says nothing.
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let elsewhere = format!("http://{}", silent.local_addr().unwrap());
        let members = Members {
            urls: BTreeMap::from([(NodeId(2), vec![elsewhere])]),
            ..Members::default()
        };
        let (sender, mut beats) = unbounded_channel();
        let setup = TransportSetup {
            me: me(1),
            inbound: Arc::new(Beats(sender)),
            gate: Arc::new(AnyDisk),
            directory: None,
            snapshots: None,
            snapshot_bytes_per_second: 1,
            seed: 1,
            tls: None,
        };
        let links = Links::new(&members, QueueLimits::default());
        let failed = Box::new(|error| panic!("{error}"));
        let transport = Transport::start(vec![listener.into()], links, setup, failed).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(async {
            for takes_messages in [false, true] {
                let hello = pb::Hello {
                    takes_messages,
                    ..me(2).hello(NodeId(1), 0, 0)
                };
                let hello = pb::Frame {
                    hello: Some(hello),
                    ..pb::Frame::default()
                };
                let beat = |number| {
                    let beat = Beat {
                        store: StoreId(2),
                        epoch: 1,
                        number,
                        heard: 0,
                        full: false,
                    };
                    encode_batch(Vec::new(), (beat, Echo::default()).into()).0
                };
                let frames = once(hello).chain(iter([beat(1), beat(2)]));
                let frames = frames.chain(pending());
                let mut client = connect(&url, None, &PeerAccess::default()).await.unwrap();
                let _answers = client.link(frames).await.unwrap();
                // With the second one the first has had its effect.
                for number in [1, 2] {
                    let heard = timeout(PATIENCE, beats.recv()).await.unwrap();
                    assert_eq!(heard, Some(number));
                }
                assert_eq!(transport.status()[0].linked, takes_messages);
            }
        });
        transport.stop();
    }
}
