//! One session's handle on the lock service. Its methods are those of [`flotilla_sql_store::Connection`].

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll};

use super::locks::{Outcome, Started};
use super::{MAP_GROUP, Shared};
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
    ranges: Arc<Shared>,
    id: u64,
    /// One of the three constants below.
    round: AtomicU8,
}

/// Each call waits for its own round.
const OWN_ROUNDS: u8 = 0;
/// The calls of the current statement share a round, which is yet to come.
const ROUND_DUE: u8 = 1;
const ROUND_DONE: u8 = 2;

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

pub(super) async fn outcome(started: Started) -> Outcome {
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

impl Shared {
    /// A new session. This sends nothing.
    pub(super) fn lock_session(self: &Arc<Self>) -> LockSession {
        let id = self.locks.last_session.fetch_add(1, Ordering::Relaxed) + 1;
        let ranges = Arc::clone(self);
        LockSession(Arc::new(Owner {
            ranges,
            id,
            round: AtomicU8::new(OWN_ROUNDS),
        }))
    }
}

impl LockSession {
    fn start(&self, start: impl FnOnce(&mut Client, u64) -> u64) -> (u64, Started) {
        self.0.ranges.start_call(|client| start(client, self.0.id))
    }

    pub(super) fn id(&self) -> u64 {
        self.0.id
    }

    /// Sets whether the locks, numbers and commits from now on share one round.
    pub(super) fn share_round(&self, shares: bool) {
        self.0.round.store(
            if shares { ROUND_DUE } else { OWN_ROUNDS },
            Ordering::Relaxed,
        );
    }

    fn has_round(&self) -> bool {
        self.0.round.load(Ordering::Relaxed) == ROUND_DONE
    }

    /// Notes that a call has completed after its round. Only the session's own task changes the value.
    fn note_round(&self) {
        if self.0.round.load(Ordering::Relaxed) == ROUND_DUE {
            self.0.round.store(ROUND_DONE, Ordering::Relaxed);
        }
    }

    pub(super) async fn now(&self, is_confirmed: bool) -> Result<Moment, StoreError> {
        let (_, started) = self.start(|client, _| client.waiving(!is_confirmed, Client::now));
        let moment = outcome(started).await?.moment;
        if is_confirmed {
            self.note_round();
        }
        Ok(moment)
    }

    pub(super) async fn next_numbers(
        &self,
        counter: Name,
        count: u32,
    ) -> Result<Option<(i64, u32)>, StoreError> {
        let (_, started) = self.start(|client, id| {
            client.waiving(self.has_round(), |client| {
                client.next_numbers(id, counter, count)
            })
        });
        let taken = outcome(started).await?;
        self.note_round();
        Ok(taken
            .number
            .map(|first| (first, taken.granted.first().copied().unwrap_or(1))))
    }

    pub(super) async fn lock(&self, request: Arc<PlacedRequest>) -> Result<Grant, StoreError> {
        let is_waived = self.has_round() && !request.is_advisory;
        let (call, started) =
            self.start(|client, id| client.waiving(is_waived, |client| client.lock(id, request)));
        let (owner, call) = (&*self.0, Some(call));
        let mut guard = CancelOnDrop { owner, call };
        let completion = outcome(started).await;
        guard.call.take();
        completion
            .inspect(|_| self.note_round())
            .map(|completion| Grant {
                moment: completion.moment,
                granted: completion.granted,
            })
    }

    pub(super) fn unlock(&self, locks: Vec<(Name, Mode)>, scope: Scope) {
        let Owner { ranges, id, .. } = &*self.0;
        ranges.change_locks(|state| state.client.unlock(*id, locks, scope));
    }

    pub(super) fn release_since(&self, mark: u32) {
        let Owner { ranges, id, .. } = &*self.0;
        ranges.change_locks(|state| state.client.release_since(*id, mark));
    }

    /// Takes effect at the call.
    pub(super) fn finish(
        &self,
        notifications: Option<Vec<Notification>>,
    ) -> impl Future<Output = ()> + use<> {
        // Notifications that are in flight when the client learns of a new term count as lost.
        let notifies = notifications.as_ref().is_some_and(|all| !all.is_empty());
        let term = notifies
            .then(|| self.0.ranges.handle.term(MAP_GROUP))
            .flatten();
        let (_, started) = self.start(|client, id| {
            if let Some(term) = term {
                client.enter_term(term.0);
            }
            client.finish(id, notifications)
        });
        async { drop(outcome(started).await) }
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
        let Owner { ranges, id, .. } = &*self.0;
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
    /// Whether the session is known to have lost or released a lock.
    pub(super) fn is_broken(&self) -> bool {
        self.session
            .0
            .ranges
            .locks
            .state()
            .client
            .is_broken(self.fence)
    }

    /// The timestamp of one attempt. `LocksLost` is final.
    pub(super) async fn draw(&self, changes_schema: bool) -> Result<u64, StoreError> {
        let (_, started) = (self.session).start(|client, _| {
            client.waiving(self.session.has_round(), |client| {
                client.draw(self.fence, changes_schema)
            })
        });
        Ok(outcome(started).await?.moment.timestamp)
    }
}
