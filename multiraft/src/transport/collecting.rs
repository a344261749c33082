//! Snapshots that the receiver comes for, because the sender cannot call it.
//!
//! This happens while a cluster moves to `https`, and the sender has no certificates yet. On the link that the receiver opened,
//! the sender says that a snapshot waits, with the next beat at the latest. The receiver calls, and the rest is the same as when
//! the sender calls (`sending.rs`, `receiving.rs`). A receiver of an earlier version does not know of this, and gets no snapshot.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use raft_log::NodeId;
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::dial::connect_member;
use super::outbox::Peer;
use super::pb::snapshot_frame::Body;
use super::receiving::{begin_answers, receive};
use super::sending::{Call, greeted};
use super::{Shared, TLS_HELLO_TIMEOUT, hello_timeout, pb};
use crate::Fatal;

/// Brings a snapshot that waits here and the call of its receiver together; and tells of one that waits at the other member.
#[derive(Default)]
pub(super) struct Meeting {
    /// Takes the call of the other member, for as long as a snapshot waits for it here.
    waiting: Mutex<Option<oneshot::Sender<Call>>>,
    /// Held from the wait to the end of the transfer: the member comes for one snapshot at a time.
    pub(super) turn: tokio::sync::Mutex<()>,
    /// A snapshot waits at the other member.
    pub(super) invited: Notify,
}

impl Meeting {
    /// Waits until the member comes for a snapshot.
    pub(super) async fn wait(&self) -> Result<Call, String> {
        let (sender, call) = oneshot::channel();
        *self.waiting() = Some(sender);
        match timeout(TLS_HELLO_TIMEOUT, call).await {
            Ok(Ok(call)) => Ok(call),
            _ => Err("the member did not connect to fetch the snapshot".to_owned()),
        }
    }

    pub(super) fn is_awaited(&self) -> bool {
        let waiting = self.waiting();
        waiting.as_ref().is_some_and(|sender| !sender.is_closed())
    }

    /// The member has come; false when nothing waits for it.
    pub(super) fn meet(&self, call: Call) -> bool {
        let waiting = self.waiting().take();
        waiting.is_some_and(|sender| sender.send(call).is_ok())
    }

    fn waiting(&self) -> MutexGuard<'_, Option<oneshot::Sender<Call>>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Comes for snapshots that wait at a member, for as long as it is one.
pub(super) async fn keep(shared: Arc<Shared>, from: NodeId, peer: Arc<Peer>) -> Option<Fatal> {
    let mut moved = peer.urls.subscribe();
    loop {
        tokio::select! {
            () = peer.meeting.invited.notified() => {}
            _ = moved.wait_for(Vec::is_empty) => return None,
        }
        let urls = peer.urls.borrow().clone();
        for url in urls {
            let Err(reason) = collect(&shared, from, &url).await else {
                break;
            };
            tracing::debug!(
                from = shared.name(from),
                url,
                reason,
                "cannot connect to fetch a snapshot"
            );
        }
    }
}

/// Only the side that is called can end a call with an error.
fn refused(status: Status) -> pb::SnapshotFrame {
    let reason = status.message().to_owned();
    pb::SnapshotFrame {
        body: Some(Body::Refused(reason)),
    }
}

/// Calls the member, and returns when its snapshot was taken or was not.
async fn collect(shared: &Arc<Shared>, from: NodeId, url: &str) -> Result<(), String> {
    let (answers, answered) = begin_answers(shared, from);
    let shake = async {
        let mut client = connect_member(shared, from, url).await?;
        let answered = ReceiverStream::new(answered).map(|answer| answer.unwrap_or_else(refused));
        greeted(shared, from, client.collect(answered).await).await
    };
    let shaken = timeout(hello_timeout(url), shake).await;
    let inbound = shaken.unwrap_or_else(|_| Err("no response in time".to_owned()))?;
    let received = receive(shared, from, inbound, answers).await;
    received
        .flatten()
        .map_err(|error| format!("the thread that receives the snapshot exited: {error}"))
}
