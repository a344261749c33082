//! Drives the lock service of [`flotilla_sql_store::service`] with this member's host, clock and range directory.
//!
//! Each member has a client, and the oracle also has the server. On a single-node server a session runs both on its own thread. Nothing
//! here sends or stores anything until a session asks for it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use multiraft::forward::CallReply;
use multiraft::ranged::{
    Full, Operation, Refusal, Source as _, Surroundings as _, Timestamp, View as _,
};
use multiraft::reply;
use prost::Message;
use raft_log::{NodeId, Term};

use super::chore::Chore;
use super::routing::{self, PATIENCE};
use super::seam::Timing;
use super::session_calls::Receivers;
use super::{Shared, map};
use flotilla_keyspace::mvcc::range::MAP_GROUP;
use flotilla_proto::peer::{CallOptions, RangeCall, range_call::LockOp};
use flotilla_sql_store::service::{
    Action, Client, Completion, Delivery, EpochRow, Request, RowChange, Server, TICKS_PER_ELECTION,
};
use flotilla_sql_store::{Pending, StoreError, StoreErrorKind as Kind};

pub(super) use super::lock_session::{Fence, LockSession};

/// The directory's row `v/MEMBER` has an epoch of the member, and the buckets of its advisory locks in that epoch.
pub(super) const BUCKETS: &[u8] = b"v/";

/// Another member's call to the lock service.
#[derive(PartialEq)]
pub(super) struct LockCall {
    pub(super) op: LockOp,
    /// The extents of the locks in a request.
    pub(super) extents: Bytes,
    pub(super) options: Option<CallOptions>,
}

pub(super) fn encode(op: LockOp) -> Bytes {
    RangeCall {
        lock_op: Some(op),
        ..RangeCall::default()
    }
    .encode_to_vec()
    .into()
}

fn buckets_key(member: u64) -> Bytes {
    [BUCKETS, &member.to_be_bytes()].concat().into()
}

fn put_buckets(member: u64, epoch: u64, buckets: u64) -> Operation {
    Operation::Put(
        buckets_key(member),
        [epoch, buckets].map(u64::to_be_bytes).concat().into(),
    )
}

fn row_error(refusal: &Refusal) -> StoreError {
    match refusal {
        Refusal::Full(Full::Disk) => StoreError::new(
            Kind::NoSpace,
            "the disk is full; free disk space, or drop a table or a database",
        ),
        _ => StoreError::new(Kind::Unavailable, "the timestamp oracle has no leader"),
    }
}

pub(super) type Outcome = Result<Completion, StoreError>;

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
    pub(super) receivers: Receivers,
}

pub(super) struct State {
    pub(super) client: Client,
    pub(super) server: Option<Server>,
    /// The shortest recent duration of a call of the oracle.
    pub(super) round_trip: Duration,
    pub(super) waiters: BTreeMap<u64, reply::Sender<Outcome>>,
    is_ticking: bool,
    /// Members whose rows the server is changing.
    changing: BTreeSet<u64>,
}

/// Work that must wait until the state is unlocked.
pub(super) enum Effect {
    Complete(reply::Sender<Outcome>, Outcome),
    Wake(Waker),
    Send(Request, Delivery),
    /// This member's own server has responded to the request with this number in a term, which a round has yet to confirm.
    Confirm(Term, u64),
    Prompt(NodeId),
    WriteRow,
    DeleteRow,
    Reserve,
    /// An epoch and its buckets.
    WriteBuckets(u64, u64),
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
            round_trip: Duration::from_secs(1),
            waiters: BTreeMap::new(),
            is_ticking: false,
            changing: BTreeSet::new(),
        };
        Self {
            state: Mutex::new(state),
            last_session: AtomicU64::new(0),
            following: Chore::default(),
            receivers: Receivers::default(),
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn is_idle(&self) -> bool {
        self.client.is_idle() && self.server.as_ref().is_none_or(Server::is_idle)
    }
}

/// The epoch rows may have changed. Does not block.
pub(super) fn wish(ranges: &Arc<Shared>) {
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
struct OwnTerm<'a>(&'a Shared, Term);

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
struct Ticker(Option<Arc<Shared>>);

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

impl Shared {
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

    /// Responds to another member, or to this one by way of the host.
    pub(super) fn answer_lock_call(self: &Arc<Self>, call: LockCall, reply: CallReply) {
        match call.op {
            LockOp::Request(request) => {
                let options = call.options.unwrap_or_default();
                return self.serve_member(request, call.extents, options, reply);
            }
            LockOp::Sessions(request) => return self.answer_sessions(request, reply),
            LockOp::Blockers(waiter) => return reply(self.answer_blockers(&waiter)),
            LockOp::Prompt(_) => self.change_locks(|state| state.client.prompt()),
            LockOp::Cancel(key) => self.locks.receivers.cancel(key),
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
        if let Some((epoch, buckets)) = state.client.pop_buckets() {
            effects.push(Effect::WriteBuckets(epoch, buckets));
        }
        if !state.is_ticking && !state.is_idle() {
            state.is_ticking = true;
            effects.push(Effect::Tick);
        }
        result
    }

    pub(super) fn perform(self: &Arc<Self>, effects: Vec<Effect>) {
        for effect in effects {
            let ranges = Arc::clone(self);
            match effect {
                Effect::Complete(waiter, outcome) => waiter.send(outcome),
                Effect::Wake(waker) => waker.wake(),
                Effect::Send(request, delivery) => self.send_request(&request, delivery),
                Effect::Confirm(term, number) => self.confirm_response(term, number),
                Effect::Prompt(member) => {
                    drop(self.call_store(member, encode(LockOp::Prompt(true))))
                }
                Effect::WriteRow => self.runtime.spawn(Box::pin(async move {
                    let has_buckets = !ranges.handle.read_now(MAP_GROUP);
                    let epoch = ranges.write_row(has_buckets).await;
                    ranges.change_locks(|state| {
                        state.client.row_written(epoch);
                        if has_buckets {
                            state.client.clear_buckets();
                        }
                    });
                })),
                Effect::WriteBuckets(epoch, buckets) => self.runtime.spawn(Box::pin(async move {
                    let written = ranges.write_buckets(epoch, buckets).await;
                    ranges.change_locks(|state| state.client.buckets_written(epoch, written));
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

    pub(super) fn is_oracle_in(&self, term: Term) -> bool {
        self.handle.term(MAP_GROUP) == Some(term) && self.led(MAP_GROUP).is_some()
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

    /// The state is locked while the rows are read, so the server never sees older ones after newer ones.
    fn follow_rows(&self, state: &mut State) {
        let Ok(map) = self.applied_map() else {
            return;
        };
        state.client.see_row(map.epochs.contains_key(&self.me.0));
        if let Some(server) = &mut state.server {
            server.set_rows(&map.epochs);
        }
        self.follow_buckets(state);
    }

    /// The buckets of a revoked epoch no longer change.
    fn follow_buckets(&self, state: &mut State) {
        if let Some(server) = &mut state.server {
            server.set_buckets(&|member, epoch| {
                let row = self
                    .view(MAP_GROUP)?
                    .get(&buckets_key(member), Timestamp::MAX)
                    .ok()??;
                row.value
                    .strip_prefix(&epoch.to_be_bytes())?
                    .try_into()
                    .ok()
                    .map(u64::from_be_bytes)
            });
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
            self.follow_buckets(state);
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
    async fn write_row(self: &Arc<Self>, has_buckets: bool) -> Result<u64, StoreError> {
        let usable = self.check_usable(true);
        usable.map_err(|error| StoreError::new(Kind::NotReady, error.to_string()))?;
        let client = self.client(None);
        let epoch = loop {
            match client.draw().await {
                Some(drawn) => break drawn.0,
                None if client.pause().await => {}
                None => return Err(row_error(&Refusal::NoLeader)),
            }
        };
        let is_revoked = false;
        let mut puts = vec![map::set_epoch(
            self.me.0,
            Some(EpochRow { epoch, is_revoked }),
        )];
        puts.extend(has_buckets.then(|| put_buckets(self.me.0, epoch, 0)));
        client
            .change_map(puts)
            .await
            .map(|_| epoch)
            .map_err(|refusal| row_error(&refusal))
    }

    /// It also rewrites the epoch row, so that it cannot take effect after a revocation, not even with an earlier timestamp.
    async fn write_buckets(self: &Arc<Self>, epoch: u64, buckets: u64) -> Result<u64, StoreError> {
        let (me, row) = (
            self.me.0,
            Some(EpochRow {
                epoch,
                is_revoked: false,
            }),
        );
        let swap = vec![
            map::has_epoch(me, row),
            map::set_epoch(me, row),
            put_buckets(me, epoch, buckets),
        ];
        match self.client(None).change_map(swap).await {
            Ok(done) if done.is_committed => Ok(buckets),
            Ok(_) => Err(StoreError::new(
                Kind::LocksLost,
                "this member was out of contact with the cluster",
            )),
            Err(refusal) => Err(row_error(&refusal)),
        }
    }
}
