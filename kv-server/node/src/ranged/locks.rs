//! Drives the lock service of [`flotilla_sql_store::service`] with this member's host, clock and range directory.
//!
//! Each member has a client, and the oracle also has the server. On a single-node server a session runs both on its own thread. Nothing
//! here sends or stores anything until a session asks for it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use multiraft::forward::CallReply;
use multiraft::ranged::{Full, Refusal, Source as _, Surroundings as _, Timestamp};
use multiraft::reply;
use prost::Message;
use raft_log::{NodeId, Term};

use super::chore::Chore;
use super::routing::{self, PATIENCE};
use super::seam::Timing;
use super::{Inner, Ranges, map};
use flotilla_keyspace::mvcc::range::MAP_GROUP;
use flotilla_sql_store::service::{
    Action, Client, Completion, EpochRow, Request, Response, RowChange, Server, TICKS_PER_ELECTION,
};
use flotilla_sql_store::{Pending, StoreError, StoreErrorKind as Kind};

pub(super) use super::lock_session::{Fence, LockSession};

/// Before a request that got no response is sent again.
const RETRY_AFTER: Duration = Duration::from_millis(20);

/// A call between members, from the level `SQL` on. No field has the number of one of the calls in `peer.proto`.
#[derive(Clone, PartialEq, prost::Oneof)]
pub(crate) enum LockOp {
    /// An encoded [`Request`], for the oracle. The response is the number of dropped keyspaces, as 8 bytes, and an encoded [`Response`].
    #[prost(bytes = "bytes", tag = "33")]
    Request(Bytes),
    /// The oracle has a message for the member.
    #[prost(bool, tag = "34")]
    Prompt(bool),
    /// The key of a SQL client's cancel request.
    #[prost(fixed64, tag = "35")]
    Cancel(u64),
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct LockCall {
    #[prost(oneof = "LockOp", tags = "33, 34, 35")]
    pub(super) op: Option<LockOp>,
    /// The extents of the locks in a request.
    #[prost(bytes = "bytes", tag = "39")]
    pub(super) extents: Bytes,
}

fn encode(op: LockOp) -> Bytes {
    let (op, extents) = (Some(op), Bytes::new());
    LockCall { op, extents }.encode_to_vec().into()
}

pub(super) type Outcome = Result<Completion, StoreError>;
type CancelReceiver = Box<dyn Fn(u64) + Send + Sync>;

/// The state of a call once its caller has done all that it can.
pub(super) enum Started {
    Done(Outcome),
    Waiting(reply::Receiver<Outcome>),
}

/// This member's part of the lock service.
pub(super) struct Locks {
    /// Its holder calls neither the host nor the runtime: both may call back on the same thread.
    state: Mutex<State>,
    pub(super) last_session: AtomicU64,
    following: Chore,
    cancel_receivers: Mutex<Vec<CancelReceiver>>,
}

pub(super) struct State {
    pub(super) client: Client,
    server: Option<Server>,
    pub(super) waiters: BTreeMap<u64, reply::Sender<Outcome>>,
    is_ticking: bool,
    /// Members whose rows the server is changing.
    changing: BTreeSet<u64>,
}

/// Work that must wait until the state is unlocked.
enum Effect {
    Complete(reply::Sender<Outcome>, Outcome),
    Wake(Waker),
    Send(Request),
    /// This member's own server has responded in a term, which a round has yet to confirm.
    Confirm(Term, Response),
    Prompt(NodeId),
    WriteRow,
    DeleteRow,
    Reserve,
    Tick,
}

fn tick_period(timing: &Timing) -> Duration {
    (timing.election / TICKS_PER_ELECTION).max(Duration::from_millis(1))
}

impl Locks {
    pub(super) fn new(me: NodeId, timing: &Timing) -> Self {
        let patience = (PATIENCE + 2 * timing.election).div_duration_f64(tick_period(timing));
        let state = State {
            client: Client::new(me.0, patience as u64),
            server: None,
            waiters: BTreeMap::new(),
            is_ticking: false,
            changing: BTreeSet::new(),
        };
        Self {
            state: Mutex::new(state),
            last_session: AtomicU64::new(0),
            following: Chore::default(),
            cancel_receivers: Mutex::default(),
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn cancel_receivers(&self) -> MutexGuard<'_, Vec<CancelReceiver>> {
        (self.cancel_receivers.lock()).unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn is_idle(&self) -> bool {
        self.client.is_idle() && self.server.as_ref().is_none_or(Server::is_idle)
    }
}

/// The epoch rows may have changed. Does not block.
pub(super) fn wish(ranges: &Arc<Inner>) {
    if !ranges.locks.following.wish() {
        return;
    }
    let for_task = Arc::clone(ranges);
    ranges.runtime.spawn(Box::pin(async move {
        while for_task.locks.following.next_round() {
            for_task.change_locks(|state| for_task.follow_rows(state));
        }
    }));
}

/// Allocates timestamps only while this member is the oracle of a term. To a deposed oracle all members seem silent, and it must not
/// revoke their epochs when it is back in contact.
struct OwnTerm<'a>(&'a Inner, Term);

impl routing::Fence for OwnTerm<'_> {
    fn draw(&self) -> Pending<'_, Option<Timestamp>> {
        Box::pin(async {
            let drawn = self.0.draws.oracle.get()?.draw(1).await;
            drawn.filter(|_| !self.is_broken())
        })
    }

    fn is_broken(&self) -> bool {
        !self.0.is_oracle_in(self.1)
    }
}

/// Stops the client if the runtime drops the task that ticks.
struct Ticker(Option<Arc<Inner>>);

impl Drop for Ticker {
    fn drop(&mut self) {
        if let Some(ranges) = &self.0 {
            ranges.change_locks(|state| state.client.stop());
        }
    }
}

impl Ticker {
    async fn run(mut self) {
        let Some(ranges) = self.0.clone() else {
            return;
        };
        let (period, mut last) = (tick_period(&ranges.timing), ranges.runtime.now());
        while ranges.runtime.sleep(period).await {
            let now = ranges.runtime.now();
            let passed = now.saturating_duration_since(std::mem::replace(&mut last, now));
            // Nobody can have revoked the epoch of a single-node server while its process was suspended.
            let ticks = match ranges.handle.read_now(MAP_GROUP) {
                true => 1,
                false => passed.div_duration_f64(period).round() as u64,
            };
            if !ranges.tick_locks(ticks) {
                self.0 = None;
                return;
            }
        }
    }
}

impl Inner {
    /// Makes a change, and does all that follows from it.
    pub(super) fn change_locks<T>(self: &Arc<Self>, change: impl FnOnce(&mut State) -> T) -> T {
        let (mut state, mut effects) = (self.locks.state(), Vec::new());
        let result = change(&mut state);
        self.advance(&mut state, None, &mut effects);
        drop(state);
        self.perform(effects);
        result
    }

    /// Starts a call of the client, and returns its id as well.
    pub(super) fn start_call(
        self: &Arc<Self>,
        start: impl FnOnce(&mut Client) -> u64,
    ) -> (u64, Started) {
        let (mut state, mut effects) = (self.locks.state(), Vec::new());
        let call = start(&mut state.client);
        let started = match self.advance(&mut state, Some(call), &mut effects) {
            Some(outcome) => Started::Done(outcome),
            None => {
                let (sender, receiver) = reply::channel();
                state.waiters.insert(call, sender);
                Started::Waiting(receiver)
            }
        };
        drop(state);
        self.perform(effects);
        (call, started)
    }

    /// Passes a cancel key to the other members, which must have the level `SQL`.
    pub(super) fn forward_cancel(&self, key: u64) {
        let members = self.disk.member.stores().into_iter().map(|store| store.id);
        for member in members.filter(|id| *id != self.me && self.is_heard(*id)) {
            drop(self.call_store(member, encode(LockOp::Cancel(key))));
        }
    }

    /// Registers a receiver of the keys that other members forward. It must not block.
    pub(super) fn on_cancel(&self, receiver: CancelReceiver) {
        self.locks.cancel_receivers().push(receiver);
    }

    /// Responds to another member, or to this one by way of the host.
    pub(super) fn answer_lock_call(self: &Arc<Self>, op: LockOp, extents: Bytes, reply: CallReply) {
        match op {
            LockOp::Request(request) => {
                let ranges = Arc::clone(self);
                return self.runtime.spawn(Box::pin(async move {
                    reply(ranges.serve_member(&request, &extents).await);
                }));
            }
            LockOp::Prompt(_) => self.change_locks(|state| state.client.prompt()),
            LockOp::Cancel(key) => self
                .locks
                .cancel_receivers()
                .iter()
                .for_each(|one| one(key)),
        }
        reply(Some(Bytes::new()));
    }

    /// Takes all actions of client and server. Returns the outcome of the call `own`, if it has ended.
    fn advance(
        &self,
        state: &mut State,
        own: Option<u64>,
        effects: &mut Vec<Effect>,
    ) -> Option<Outcome> {
        let mut result = None;
        loop {
            while let Some(member) = state.server.as_mut().and_then(Server::pop_prompt) {
                match NodeId(member) {
                    member if member == self.me => state.client.prompt(),
                    member => effects.push(Effect::Prompt(member)),
                }
            }
            match state.client.pop_action() {
                Some(Action::Complete(call, outcome)) if Some(call) == own => {
                    result = Some(outcome)
                }
                Some(Action::Complete(call, outcome)) => {
                    let waiter = state.waiters.remove(&call);
                    effects.extend(waiter.map(|waiter| Effect::Complete(waiter, outcome)));
                }
                Some(Action::Send(request)) => self.serve_or_send(state, request, effects),
                Some(Action::Wake(waker)) => effects.push(Effect::Wake(waker)),
                Some(Action::WriteRow) => effects.push(Effect::WriteRow),
                Some(Action::DeleteRow) => effects.push(Effect::DeleteRow),
                None => break,
            }
        }
        if !state.is_ticking && !state.is_idle() {
            state.is_ticking = true;
            effects.push(Effect::Tick);
        }
        result
    }

    fn perform(self: &Arc<Self>, effects: Vec<Effect>) {
        for effect in effects {
            let ranges = Arc::clone(self);
            match effect {
                Effect::Complete(waiter, outcome) => waiter.send(outcome),
                Effect::Wake(waker) => waker.wake(),
                Effect::Send(request) => self.send_request(&request),
                Effect::Confirm(term, response) => self.confirm_response(term, response),
                Effect::Prompt(member) => {
                    drop(self.call_store(member, encode(LockOp::Prompt(true))))
                }
                Effect::WriteRow => self.runtime.spawn(Box::pin(async move {
                    let epoch = ranges.write_row().await;
                    ranges.change_locks(|state| state.client.row_written(epoch));
                })),
                Effect::DeleteRow => self.runtime.spawn(Box::pin(async move {
                    if !ranges.disk.member.is_read_only() {
                        ranges
                            .put_rows(vec![map::set_epoch(ranges.me.0, None)])
                            .await;
                    }
                    ranges.change_locks(|state| state.client.row_deleted());
                })),
                Effect::Reserve => self.runtime.spawn(Box::pin(async move {
                    if let Some(oracle) = ranges.draws.oracle.get() {
                        oracle.prepare().await;
                    }
                })),
                Effect::Tick => self.runtime.spawn(Box::pin(Ticker(Some(ranges)).run())),
            }
        }
    }

    fn send_request(self: &Arc<Self>, request: &Request) {
        let (ranges, mut encoded) = (Arc::downgrade(self), Vec::new());
        request.encode(&mut encoded);
        let answered = move |answer: Result<Bytes, _>| {
            let Some(ranges) = ranges.upgrade() else {
                return;
            };
            let response = answer.ok().and_then(|answer| {
                let (drops, response) = answer.split_first_chunk()?;
                (ranges.draws.drops).fetch_max(u64::from_be_bytes(*drops), Ordering::AcqRel);
                Response::decode(response)
            });
            ranges.deliver(response);
        };
        let (op, extents) = (
            Some(LockOp::Request(encoded.into())),
            request.encode_extents().into(),
        );
        let call = LockCall { op, extents }.encode_to_vec().into();
        self.handle.call_leader(MAP_GROUP, call, Box::new(answered));
    }

    /// Passes the oracle's response to the client. Without one, the client retries after a pause.
    fn deliver(self: Arc<Self>, response: Option<Response>) {
        if response.is_some() {
            return self.change_locks(|state| state.client.receive(response));
        }
        Arc::clone(&self.runtime).spawn(Box::pin(async move {
            if self.runtime.sleep(RETRY_AFTER).await {
                self.change_locks(|state| state.client.receive(None));
            }
        }));
    }

    /// Serves a request of this member's client in place, if this member is the oracle and has timestamps reserved.
    fn serve_or_send(&self, state: &mut State, request: Request, effects: &mut Vec<Effect>) {
        let term = state.server.as_ref().map(|server| Term(server.term()));
        if let Some((term, oracle)) = term.zip(self.draws.oracle.get()) {
            // The request exists already, so a confirmation before it is served is as good as one afterwards.
            let is_alone = oracle.source().confirm_now(term);
            if (is_alone || self.is_oracle_in(term))
                && let Some(response) = self.serve(state, term, &request, effects)
            {
                return match is_alone {
                    true => state.client.receive(Some(response)),
                    false => effects.push(Effect::Confirm(term, response)),
                };
            }
        }
        effects.push(Effect::Send(request));
    }

    fn is_oracle_in(&self, term: Term) -> bool {
        self.handle.term(MAP_GROUP) == Some(term) && self.led(MAP_GROUP).is_some()
    }

    fn confirm_response(self: &Arc<Self>, term: Term, response: Response) {
        self.has_drawn.store(true, Ordering::Relaxed);
        let ranges = Arc::downgrade(self);
        let confirmed = move |round: Result<(), _>| {
            if let Some(ranges) = ranges.upgrade() {
                let is_confirmed = round.is_ok() && ranges.is_oracle_in(term);
                ranges.deliver(is_confirmed.then_some(response));
            }
        };
        self.handle.read_barrier(MAP_GROUP, Box::new(confirmed));
    }

    /// The schema stamp as of now, if this member is the oracle and decides alone.
    pub(super) fn stamp_now(&self) -> Option<u64> {
        let (term, stamp) = {
            let state = self.locks.state();
            let server = state.server.as_ref()?;
            (Term(server.term()), server.stamp()?)
        };
        self.draws
            .oracle
            .get()?
            .source()
            .confirm_now(term)
            .then_some(stamp)
    }

    async fn serve_member(self: &Arc<Self>, request: &[u8], extents: &[u8]) -> Option<Bytes> {
        let (oracle, request) = (
            self.draws.oracle.get()?,
            Request::decode(request)?.with_extents(extents)?,
        );
        let term = oracle.prepare().await?;
        self.has_drawn.store(true, Ordering::Relaxed);
        // `prepare` has just reserved ahead, so there is no further effect.
        let response =
            self.change_locks(|state| self.serve(state, term, &request, &mut Vec::new()))?;
        if !oracle.source().confirm(term).await {
            return None;
        }
        let mut encoded = self.applied_map().ok()?.drops.to_be_bytes().to_vec();
        response.encode(&mut encoded);
        Some(encoded.into())
    }

    /// The oracle must have been prepared in this term: then the applied rows include those of all earlier terms.
    fn serve(
        &self,
        state: &mut State,
        term: Term,
        request: &Request,
        effects: &mut Vec<Effect>,
    ) -> Option<Response> {
        let (oracle, map) = (self.draws.oracle.get()?, self.applied_map().ok()?);
        state.server.take_if(|server| server.term() < term.0);
        let server = (state.server).get_or_insert_with(|| Server::new(term.0, &map.epochs));
        if server.term() != term.0 {
            return None;
        }
        server.set_rows(&map.epochs);
        server.serve(request, |count| {
            let (first, is_low) = oracle.allocate(term, count)?;
            effects.extend(is_low.then_some(Effect::Reserve));
            Some(first.0)
        })
    }

    /// The state is locked while the rows are read, so the server never sees older ones after newer ones.
    fn follow_rows(&self, state: &mut State) {
        let Ok(map) = self.applied_map() else {
            return;
        };
        state.client.see_row(map.epochs.contains_key(&self.me.0));
        if let Some(server) = &mut state.server {
            server.set_rows(&map.epochs);
        }
    }

    /// Returns false once no more ticks are needed.
    fn tick_locks(self: &Arc<Self>, ticks: u64) -> bool {
        let term = self.handle.term(MAP_GROUP).unwrap_or_default();
        let is_unreachable = |member| {
            let silence = self.handle.silent_for(NodeId(member));
            member != self.me.0 && silence.is_none_or(|silence| silence >= self.timing.election)
        };
        let (changes, is_ticking) = self.change_locks(|state| {
            state.client.tick(ticks);
            state.server.take_if(|server| server.term() < term.0);
            let changes = state.server.as_mut().map(|one| one.tick(is_unreachable));
            let mut changes = changes.unwrap_or_default();
            changes.retain(|change| state.changing.insert(change.member));
            state.is_ticking = !state.is_idle();
            (changes, state.is_ticking)
        });
        for RowChange { member, old, new } in changes {
            let ranges = Arc::clone(self);
            self.runtime.spawn(Box::pin(async move {
                let swap = vec![map::has_epoch(member, old), map::set_epoch(member, new)];
                let own_term = OwnTerm(&ranges, term);
                let mut client = ranges.client(None);
                client.terms.fence = Some(&own_term);
                let done = client.change_map(swap).await;
                if done.is_ok_and(|done| done.is_committed) && new.is_some() {
                    let member = format!("{member:x}");
                    tracing::warn!(%member, "released the locks of a member that does not respond");
                }
                ranges.locks.state().changing.remove(&member);
            }));
        }
        is_ticking
    }

    /// Gives this member a new epoch. It is a timestamp, so no other epoch has its number.
    async fn write_row(self: &Arc<Self>) -> Result<u64, StoreError> {
        let usable = Ranges(Arc::clone(self)).check_usable(true);
        usable.map_err(|error| StoreError::new(Kind::NotReady, error.to_string()))?;
        let unavailable =
            || StoreError::new(Kind::Unavailable, "the timestamp oracle has no leader");
        let client = self.client(None);
        let epoch = loop {
            match client.draw().await {
                Some(drawn) => break drawn.0,
                None if client.pause().await => {}
                None => return Err(unavailable()),
            }
        };
        let is_revoked = false;
        let put = map::set_epoch(self.me.0, Some(EpochRow { epoch, is_revoked }));
        match client.change_map(vec![put]).await {
            Ok(_) => Ok(epoch),
            Err(Refusal::Full(Full::Disk)) => {
                Err(StoreError::new(Kind::NoSpace, "the disk is full"))
            }
            Err(_) => Err(unavailable()),
        }
    }
}
