//! One session's handle on the lock service. Its methods are those of [`flotilla_sql_store::Connection`].

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use super::Inner;
use super::locks::{Outcome, Started};
use flotilla_sql_store::extents::PlacedRequest;
use flotilla_sql_store::service::{self, Client};
use flotilla_sql_store::{
    Block, DatabaseId, Event, Grant, Mode, Moment, Name, Notification, Scope, StoreError,
    StoreErrorKind,
};

/// The owner of some locks. Dropping its last clone releases them.
#[derive(Clone)]
pub(super) struct LockSession(Arc<Owner>);

struct Owner {
    ranges: Arc<Inner>,
    id: u64,
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.ranges
            .change_locks(|state| state.client.close(self.id));
    }
}

/// Allocates the timestamps of one commit, for as long as the session holds the locks that it had at the start.
pub(super) struct Fence {
    session: LockSession,
    fence: service::Fence,
}

/// Undoes a lock request whose future is dropped.
struct CancelOnDrop<'a> {
    owner: &'a Owner,
    call: Option<u64>,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(call) = self.call {
            self.owner.ranges.change_locks(|state| {
                state.waiters.remove(&call);
                state.client.cancel(self.owner.id, call);
            });
        }
    }
}

async fn outcome(started: Started) -> Outcome {
    let stopped = |_| {
        Err(StoreError::new(
            StoreErrorKind::Closed,
            "the server is stopping",
        ))
    };
    match started {
        Started::Done(outcome) => outcome,
        Started::Waiting(receiver) => receiver.await.unwrap_or_else(stopped),
    }
}

impl Inner {
    /// A new session. This sends nothing.
    pub(super) fn lock_session(self: &Arc<Self>) -> LockSession {
        let id = self.locks.last_session.fetch_add(1, Ordering::Relaxed) + 1;
        let ranges = Arc::clone(self);
        LockSession(Arc::new(Owner { ranges, id }))
    }
}

impl LockSession {
    fn start(&self, start: impl FnOnce(&mut Client, u64) -> u64) -> (u64, Started) {
        self.0.ranges.start_call(|client| start(client, self.0.id))
    }

    pub(super) async fn now(&self) -> Result<Moment, StoreError> {
        let (_, started) = self.start(|client, _| client.now());
        Ok(outcome(started).await?.moment)
    }

    pub(super) async fn lock(&self, request: Arc<PlacedRequest>) -> Result<Grant, StoreError> {
        let (call, started) = self.start(|client, id| client.lock_placed(id, request));
        let (owner, call) = (&*self.0, Some(call));
        let mut guard = CancelOnDrop { owner, call };
        let completion = outcome(started).await;
        guard.call.take();
        completion.map(|completion| Grant {
            moment: completion.moment,
            granted: completion.granted,
        })
    }

    pub(super) fn unlock(&self, locks: Vec<(Name, Mode)>, scope: Scope) {
        let Owner { ranges, id } = &*self.0;
        ranges.change_locks(|state| state.client.unlock(*id, locks, scope));
    }

    pub(super) fn release_since(&self, mark: u32) {
        let Owner { ranges, id } = &*self.0;
        ranges.change_locks(|state| state.client.release_since(*id, mark));
    }

    /// Takes effect at the call.
    pub(super) fn finish(
        &self,
        notifications: Option<Vec<Notification>>,
    ) -> impl Future<Output = ()> + use<> {
        let (_, started) = self.start(|client, id| client.finish(id, notifications));
        async { drop(outcome(started).await) }
    }

    pub(super) async fn next_number(
        &self,
        counter: Name,
        takes: bool,
    ) -> Result<Option<i64>, StoreError> {
        let (_, started) = self.start(|client, id| client.next_number(id, counter, takes));
        Ok(outcome(started).await?.number)
    }

    pub(super) async fn set_counter(
        &self,
        counter: Name,
        block: Option<Block>,
    ) -> Result<(), StoreError> {
        let (_, started) = self.start(|client, id| client.set_counter(id, counter, block));
        outcome(started).await.map(drop)
    }

    pub(super) async fn listen(
        &self,
        database: DatabaseId,
        channels: Vec<String>,
    ) -> Result<(), StoreError> {
        let (_, started) = self.start(|client, id| client.listen(id, database, channels));
        outcome(started).await.map(drop)
    }

    pub(super) fn poll_event(&self, cx: &mut Context<'_>) -> Poll<Event> {
        let Owner { ranges, id } = &*self.0;
        ranges.locks.state().client.poll_event(*id, cx.waker())
    }

    /// Starts a commit. The fence keeps the session open.
    pub(super) fn fence(&self) -> Fence {
        let fence = self.0.ranges.locks.state().client.fence(self.0.id);
        let session = self.clone();
        Fence { session, fence }
    }
}

impl Fence {
    /// The timestamp of one attempt. `LocksLost` is final.
    pub(super) async fn draw(&self, changes_schema: bool) -> Result<u64, StoreError> {
        let (_, started) =
            (self.session).start(|client, _| client.draw(self.fence, changes_schema));
        Ok(outcome(started).await?.moment.timestamp)
    }
}
