//! Snapshots that other members send: their chunks go to the snapshot store, and the whole of one to the host.
//!
//! The network's side passes frames on; a thread for each snapshot writes what they hold, since a disk may take its time.
//! What was received stays when the call ends early, and the next call goes on there.

use std::sync::Arc;

use raft_log::snapshot::{
    PendingSnapshot, SnapshotError, SnapshotManifest, SnapshotReceiver, SnapshotStore,
};
use raft_log::{GroupId, Index, Log, NodeId, SnapshotRef, StoreId, Term};
use raft_node::StateMachine;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinError, JoinHandle, spawn_blocking};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::pb::snapshot_frame::Body;
use super::{Shared, pb};
use crate::{HostHandle, Reply, begin_receive};

/// The snapshots that a member receives at a time. Each keeps a thread while it waits for its sender. If they could keep all threads,
/// members that send to each other could read no chunk, and would wait for ever.
pub(super) const RECEIVERS_MAX: usize = 8;
/// Frames between the network and the disk.
const FRAMES_MAX: usize = 2;
/// Answers that the sender has not taken; more than it lets be on their way.
const ANSWERS_MAX: usize = 16;

/// Where snapshots of other members go. Both are called on threads that may wait for a disk.
pub trait SnapshotInbound: Send + Sync + 'static {
    /// As [`begin_receive`].
    ///
    /// # Errors
    /// As [`begin_receive`].
    fn begin(&self, manifest: SnapshotManifest) -> Result<Option<SnapshotReceiver>, SnapshotError>;

    /// As [`HostHandle::deliver_snapshot`].
    fn deliver(&self, from: NodeId, sent_in: Term, pending: PendingSnapshot, reply: Reply<()>);
}

/// Gives a host the snapshots that its log has a use for.
pub struct SnapshotInbox<S: StateMachine> {
    /// The host.
    pub handle: HostHandle<S>,
    /// Its log.
    pub log: Log,
    /// Where its snapshots are.
    pub store: SnapshotStore,
}

impl<S: StateMachine> std::fmt::Debug for SnapshotInbox<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SnapshotInbox").finish_non_exhaustive()
    }
}

impl<S: StateMachine> SnapshotInbound for SnapshotInbox<S>
where
    HostHandle<S>: Send + Sync + 'static,
{
    fn begin(&self, manifest: SnapshotManifest) -> Result<Option<SnapshotReceiver>, SnapshotError> {
        let status = self.handle.status(manifest.group);
        let wanted_above = status.and_then(|status| status.wants_state_above);
        begin_receive(&self.log, &self.store, manifest, wanted_above)
    }

    fn deliver(&self, from: NodeId, sent_in: Term, pending: PendingSnapshot, reply: Reply<()>) {
        self.handle.deliver_snapshot(from, sent_in, pending, reply);
    }
}

pub(super) type Answers = mpsc::Sender<Result<pb::SnapshotFrame, Status>>;

fn frame(body: Body) -> pb::SnapshotFrame {
    pb::SnapshotFrame { body: Some(body) }
}

/// Takes the snapshot that `from` sends on a stream whose hello was judged. What comes back are the answers to it.
pub(super) fn take_in(
    shared: &Arc<Shared>,
    from: NodeId,
    inbound: Streaming<pb::SnapshotFrame>,
) -> ReceiverStream<Result<pb::SnapshotFrame, Status>> {
    let (answers, answered) = begin_answers(shared, from);
    drop(receive(shared, from, inbound, answers));
    ReceiverStream::new(answered)
}

/// The way of the answers to `from`, with a hello in it.
pub(super) fn begin_answers(
    shared: &Shared,
    from: NodeId,
) -> (Answers, mpsc::Receiver<Result<pb::SnapshotFrame, Status>>) {
    let (answers, answered) = mpsc::channel(ANSWERS_MAX);
    // The channel is new and has room.
    let _ = answers.try_send(Ok(frame(Body::Hello(shared.hello(from)))));
    (answers, answered)
}

/// Takes a snapshot on threads of its own; it has ended when they have.
pub(super) fn receive(
    shared: &Arc<Shared>,
    from: NodeId,
    mut inbound: Streaming<pb::SnapshotFrame>,
    answers: Answers,
) -> JoinHandle<Result<(), JoinError>> {
    let (frames, received) = mpsc::channel(FRAMES_MAX);
    tokio::spawn(async move {
        // A stream that ended badly and one that ended early are the same to the file.
        while let Ok(Some(frame)) = inbound.message().await {
            if frames.send(frame).await.is_err() {
                return;
            }
        }
    });
    let snapshots = shared.snapshots.clone();
    let name = shared.name(from);
    let write = move || {
        let taken = match snapshots {
            Some(snapshots) => take(snapshots.as_ref(), (from, &name), received, &answers),
            None => Err(Status::unimplemented(
                "this member does not accept snapshots",
            )),
        };
        let last = match taken {
            Ok(()) => Ok(frame(Body::Taken(true))),
            Err(status) => {
                tracing::warn!(
                    from = name,
                    reason = status.message(),
                    "failed to receive a snapshot"
                );
                Err(status)
            }
        };
        // Who sent it may be gone as well.
        let _ = answers.blocking_send(last);
    };
    let receivers = Arc::clone(&shared.receivers);
    tokio::spawn(async move {
        let _permit = receivers.acquire().await;
        spawn_blocking(write).await
    })
}

/// Returns once the host has the snapshot, or needs none.
fn take(
    snapshots: &dyn SnapshotInbound,
    (from, name): (NodeId, &str),
    mut received: mpsc::Receiver<pb::SnapshotFrame>,
    answers: &Answers,
) -> Result<(), Status> {
    let failed = |error: SnapshotError| Status::aborted(error.to_string());
    let mut next_frame = || received.blocking_recv().and_then(|frame| frame.body);
    let Some(Body::Offer(offer)) = next_frame() else {
        return Err(Status::invalid_argument("no snapshot offer was received"));
    };
    let sent_in = Term(offer.sent_in);
    let manifest = manifest(offer);
    let (group, index) = (manifest.group, manifest.snapshot.index);
    let Some(mut receiver) = snapshots.begin(manifest).map_err(failed)? else {
        return Ok(());
    };
    tracing::info!(
        %group, from = name, %index,
        chunks = receiver.chunks(),
        begins_with = receiver.next(),
        "receiving a snapshot from a member"
    );
    loop {
        let next = frame(Body::Next(receiver.next()));
        if answers.blocking_send(Ok(next)).is_err() {
            return Err(Status::cancelled("the sender disconnected"));
        }
        if receiver.next() == receiver.chunks() {
            break;
        }
        match next_frame() {
            Some(Body::Chunk(chunk)) => {
                receiver.push(chunk.number, &chunk.bytes).map_err(failed)?;
            }
            Some(_) => {
                return Err(Status::invalid_argument(
                    "received a frame that is not a chunk",
                ));
            }
            None => return Err(Status::cancelled("the stream ended before the last chunk")),
        }
    }
    let pending = receiver.finish().map_err(failed)?;
    let (done, outcome) = oneshot::channel();
    let reply: Reply<()> = Box::new(move |result| drop(done.send(result)));
    snapshots.deliver(from, sent_in, pending, reply);
    // The transport ends its calls when it is stopped, and waits for this thread: it must not wait for a host that waits for
    // its disk.
    Handle::current().block_on(async {
        tokio::select! {
            outcome = outcome => match outcome {
                Ok(Ok(())) => Ok(()),
                Ok(Err(error)) => Err(Status::aborted(error.to_string())),
                Err(_) => Err(Status::aborted("the host stopped")),
            },
            () = answers.closed() => Err(Status::cancelled("the sender disconnected before the snapshot was installed")),
        }
    })
}

fn manifest(offer: pb::SnapshotOffer) -> SnapshotManifest {
    SnapshotManifest {
        store: StoreId(offer.store),
        group: GroupId(offer.group),
        snapshot: SnapshotRef {
            index: Index(offer.index),
            term: Term(offer.term),
            number: offer.number,
            content_len: offer.content_len,
            content_crc: offer.content_crc,
            membership: offer.membership,
        },
        chunk_size: offer.chunk_size,
    }
}
