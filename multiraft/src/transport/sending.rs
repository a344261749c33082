//! Snapshots on their way to one member: each on a connection of its own, so that a big one keeps no message waiting.
//!
//! Each member has one lane for them, and the snapshots of ranges also use [`SPARE_LANES`].
//!
//! The receiver says which chunk it wants next, first and after each that it took, so that one that
//! was cut short goes on where it ended; a few chunks are on their way at a time, and not more bytes in a second than
//! [`super::TransportSetup::snapshot_bytes_per_second`]. Files are read on threads for that.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raft_log::NodeId;
use raft_log::snapshot::{SnapshotError, SnapshotSender};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status, Streaming};

use super::dial::{connect_member, describe};
use super::outbox::Peer;
use super::pb::snapshot_frame::Body;
use super::{Shared, hello_timeout, pb, relay};
use crate::Fatal;
use crate::SnapshotTransfer;
use crate::shards::{is_shard, paced_bytes};

/// The further snapshots that a member sends at a time, to all others together. A small one mostly waits for round trips and syncs.
pub(super) const SPARE_LANES: usize = 3;
/// After a snapshot that took longer or failed, a member gets one at a time: several windows could overload its link.
const QUICK: Duration = Duration::from_secs(1);
/// Bytes on their way that the receiver has not answered: what a slow network takes in less time than a connection may
/// stay silent.
const WINDOW_BYTES: u64 = 1 << 20;
/// How often it is looked whether the transfer is still wanted, and how often its owner hears that it moves.
const LOOK: Duration = Duration::from_secs(1);

/// Carries what is to go to a member, for as long as it is one. Returns a reason when that cannot be.
pub(super) async fn keep(shared: Arc<Shared>, peer: Arc<Peer>) -> Option<Fatal> {
    let carried = peer
        .carried
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner)
        .take();
    let Some(mut carried) = carried else {
        let text = "the links are already in use by another transport";
        return Some(Fatal::Other(text.to_owned()));
    };
    let mut moved = peer.urls.subscribe();
    let (own_lane, mut running) = (Arc::new(Semaphore::new(1)), JoinSet::new());
    let start_all = async {
        let mut was_quick = true;
        loop {
            let transfer = tokio::select! {
                biased;
                Some(ended) = running.join_next() => {
                    match ended {
                        Ok(is_quick) => was_quick = is_quick,
                        Err(error) => return Some(Fatal::Other(format!("the task that sends a snapshot failed: {error}"))),
                    }
                    continue;
                }
                transfer = carried.recv() => transfer?,
            };
            let may_overlap = was_quick && is_shard(transfer.group());
            let lane = tokio::select! {
                biased;
                lane = Arc::clone(&own_lane).acquire_owned() => lane,
                lane = Arc::clone(&shared.spare_lanes).acquire_owned(), if may_overlap => lane,
            };
            if !transfer.is_wanted() {
                continue;
            }
            let (shared, peer) = (Arc::clone(&shared), Arc::clone(&peer));
            running.spawn(async move {
                let (_lane, began) = (lane, Instant::now());
                carry_and_report(&shared, transfer, &peer).await && began.elapsed() < QUICK
            });
        }
    };
    tokio::select! {
        failure = start_all => failure,
        _ = moved.wait_for(Vec::is_empty) => None,
    }
}

/// True if the snapshot was taken.
async fn carry_and_report(shared: &Shared, transfer: SnapshotTransfer, peer: &Peer) -> bool {
    let (group, index) = (transfer.group(), transfer.snapshot().index);
    let carried = carry(shared, transfer, peer).await;
    peer.counters.carried(carried.is_ok());
    let to = shared.name(peer.id);
    match &carried {
        Ok(()) => tracing::info!(%group, to, %index, "sent a snapshot to a member"),
        Err(reason) => {
            tracing::warn!(%group, to, %index, reason, "failed to send a snapshot to a member")
        }
    }
    carried.is_ok()
}

/// Carries one; dropped before it is taken, it has failed.
async fn carry(shared: &Shared, transfer: SnapshotTransfer, peer: &Peer) -> Result<(), String> {
    let gone = |error| format!("the thread that reads the snapshot exited: {error}");
    let opening = spawn_blocking(move || {
        let opened = transfer.open();
        (transfer, opened)
    });
    let (transfer, opened) = opening.await.map_err(gone)?;
    let sender = opened.map_err(|error| error.to_string())?;
    let mut reasons = Vec::new();
    let detour = shared
        .routes
        .lock()
        .confirmed_detour(peer.id)
        .map(<[_]>::to_vec);
    for (attempt, hops) in detour.into_iter().chain([vec![peer.id]]).enumerate() {
        for url in shared.links.urls_of_first(&hops) {
            match call(shared, &transfer, &sender, &url, &hops).await {
                // The detour has just failed, so the transfer stays on the direct link.
                Ok(call) if attempt > 0 => return send(shared, transfer, sender, call, &[]).await,
                Ok(call) => return send(shared, transfer, sender, call, &hops).await,
                Err(reason) => reasons.push(reason),
            }
        }
    }
    if peer.queue.is_answered() {
        let _turn = peer.meeting.turn.lock().await;
        match peer.meeting.wait().await {
            Ok(call) => {
                let offer = frame(Body::Offer(offer(&transfer, &sender)));
                // Where it is gone already, that is what comes next from there.
                let _ = call.outgoing.send(offer).await;
                return send(shared, transfer, sender, call, &[]).await;
            }
            Err(reason) => reasons.push(reason),
        }
    }
    Err(reasons.join("; "))
}

/// A stream on which both sides know each other.
pub(super) struct Call {
    outgoing: mpsc::Sender<pb::SnapshotFrame>,
    inbound: Streaming<pb::SnapshotFrame>,
}

fn frame(body: Body) -> pb::SnapshotFrame {
    pb::SnapshotFrame { body: Some(body) }
}

/// A call of a member that comes for a snapshot, and what is said on it: first a hello.
pub(super) fn answer(
    shared: &Shared,
    to: NodeId,
    inbound: Streaming<pb::SnapshotFrame>,
) -> (Call, mpsc::Receiver<pb::SnapshotFrame>) {
    let (outgoing, frames) = mpsc::channel(2);
    // The channel is new and has room.
    let _ = outgoing.try_send(frame(Body::Hello(shared.hello(to))));
    (Call { outgoing, inbound }, frames)
}

fn offer(transfer: &SnapshotTransfer, sender: &SnapshotSender) -> pb::SnapshotOffer {
    let manifest = sender.manifest();
    pb::SnapshotOffer {
        group: manifest.group.0,
        sent_in: transfer.sent_in().0,
        store: manifest.store.0,
        number: manifest.snapshot.number,
        index: manifest.snapshot.index.0,
        term: manifest.snapshot.term.0,
        content_len: manifest.snapshot.content_len,
        content_crc: manifest.snapshot.content_crc,
        chunk_size: manifest.chunk_size,
        membership: manifest.snapshot.membership,
    }
}

/// Connects to the first of `hops` at `url`, shakes hands and makes the offer.
async fn call(
    shared: &Shared,
    transfer: &SnapshotTransfer,
    sender: &SnapshotSender,
    url: &str,
    hops: &[NodeId],
) -> Result<Call, String> {
    let to = transfer.to();
    let offer = offer(transfer, sender);
    let shake = async {
        let mut client = connect_member(shared, hops[0], url).await?;
        let (outgoing, frames) = mpsc::channel(3);
        let relay = relay::request(shared, hops).into_iter();
        for body in relay.chain([Body::Hello(shared.hello(to)), Body::Offer(offer)]) {
            // The channel is new and has room.
            let _ = outgoing.try_send(frame(body));
        }
        let response = client.snapshot(ReceiverStream::new(frames)).await;
        let inbound = greeted(shared, to, response).await?;
        Ok(Call { outgoing, inbound })
    };
    timeout(hello_timeout(url), shake)
        .await
        .unwrap_or_else(|_| Err("no response in time".to_owned()))
}

/// The frames of a member that was called, once its hello says that it is the right one.
pub(super) async fn greeted(
    shared: &Shared,
    member: NodeId,
    response: Result<Response<Streaming<pb::SnapshotFrame>>, Status>,
) -> Result<Streaming<pb::SnapshotFrame>, String> {
    let mut inbound = response.map_err(|status| describe(&status))?.into_inner();
    let first = inbound.message().await;
    let first = first.map_err(|status| describe(&status))?;
    let hello = match first.and_then(|frame| frame.body) {
        Some(Body::Hello(hello)) => Some(hello),
        _ => None,
    };
    let Shared {
        me, links, gate, ..
    } = shared;
    me.judge_answer(member, hello, links, gate.as_ref())?;
    Ok(inbound)
}

/// How far a transfer is.
struct Course {
    transfer: SnapshotTransfer,
    /// While no thread reads from it.
    sender: Option<SnapshotSender>,
    chunks: u64,
    window: u64,
    /// The chunk that is read next; none before the receiver said where to begin.
    next: Option<u64>,
    /// The chunk that the receiver wants next.
    wanted: u64,
    told_at: Instant,
}

impl Course {
    fn may_send(&self) -> bool {
        let in_window = |next| next < self.chunks.min(self.wanted + self.window);
        self.next.is_some_and(in_window)
    }

    /// Takes what the receiver said; true when it has everything.
    fn hear(&mut self, heard: Option<pb::SnapshotFrame>) -> Result<bool, String> {
        match heard.and_then(|frame| frame.body) {
            Some(Body::Taken(_)) => return Ok(true),
            Some(Body::Refused(reason)) => return Err(reason),
            Some(Body::Next(wanted)) => {
                if wanted < self.wanted || wanted > self.next.unwrap_or(self.chunks) {
                    let chunks = self.chunks;
                    return Err(format!(
                        "the receiver requested chunk {wanted} of {chunks} out of order"
                    ));
                }
                self.wanted = wanted;
                self.next.get_or_insert(wanted);
            }
            _ => return Err("the receiver ended the call".to_owned()),
        }
        if self.told_at.elapsed() >= LOOK {
            self.told_at = Instant::now();
            self.transfer.moving();
        }
        Ok(false)
    }

    /// Reads the next chunk.
    async fn read(&mut self) -> Result<Option<(u64, Bytes)>, Option<SnapshotError>> {
        let mut sender = self.sender.take().ok_or(None)?;
        let number = self.next.ok_or(None)?;
        let reading = spawn_blocking(move || {
            let chunk = sender.seek(number).and_then(|()| sender.next_chunk());
            (sender, chunk)
        });
        let (sender, chunk) = reading.await.map_err(|_| None)?;
        self.sender = Some(sender);
        self.next = Some(number + 1);
        chunk.map_err(Some)
    }
}

/// Fails early if a link on `hops` turns bad. The next transfer resumes on the detour.
async fn send(
    shared: &Shared,
    transfer: SnapshotTransfer,
    sender: SnapshotSender,
    call: Call,
    hops: &[NodeId],
) -> Result<(), String> {
    let Call {
        outgoing,
        mut inbound,
    } = call;
    let manifest = sender.manifest();
    let mut course = Course {
        transfer,
        chunks: manifest.chunks(),
        window: (WINDOW_BYTES / u64::from(manifest.chunk_size.max(1))).max(2),
        sender: Some(sender),
        next: None,
        wanted: 0,
        told_at: Instant::now(),
    };
    let mut free_at = Instant::now();
    loop {
        if !course.transfer.is_wanted() {
            return Err("another snapshot is in flight".to_owned());
        }
        if shared.routes.lock().should_leave(hops) {
            return Err("its link is lossy; it will resume through other members".to_owned());
        }
        let may_send = course.may_send();
        tokio::select! {
            heard = inbound.message() => {
                let heard = heard.map_err(|status| describe(&status))?;
                if course.hear(heard)? {
                    course.transfer.taken();
                    return Ok(());
                }
            }
            () = sleep_until(free_at), if may_send => {
                let (number, bytes) = match course.read().await {
                    Ok(Some(chunk)) => chunk,
                    Ok(None) | Err(None) => return Err("the snapshot cannot be read completely".to_owned()),
                    Err(Some(error)) => {
                        course.transfer.unusable();
                        return Err(error.to_string());
                    }
                };
                let paced = paced_bytes(course.transfer.group(), bytes.len() as u64);
                let micros = paced.saturating_mul(1_000_000) / shared.snapshot_bytes_per_second;
                free_at = free_at.max(Instant::now()) + Duration::from_micros(micros);
                let chunk = Body::Chunk(pb::SnapshotChunk { number, bytes });
                if outgoing.send(frame(chunk)).await.is_err() {
                    // Why it ended is what comes next from the other side.
                    course.next = Some(course.chunks);
                }
            }
            () = tokio::time::sleep(LOOK) => {}
        }
    }
}
