//! The calls by which SQL sessions see and interrupt those of other members.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use multiraft::forward::CallReply;
use raft_log::NodeId;

use super::Shared;
use super::locks::encode;
use flotilla_keyspace::mvcc::range::MAP_GROUP;
use flotilla_proto::peer::range_call::LockOp;
use flotilla_sql_store::{ConnectionId, Responder};

type CancelReceiver = Box<dyn Fn(u64) + Send + Sync>;

/// The parts of this member that serve those calls.
#[derive(Default)]
pub(super) struct Receivers {
    cancels: Mutex<Vec<CancelReceiver>>,
    responders: Mutex<Vec<Responder>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Receivers {
    /// The receiver must not block.
    pub(super) fn on_cancel(&self, receiver: CancelReceiver) {
        lock(&self.cancels).push(receiver);
    }

    pub(super) fn respond_with(&self, responder: Responder) {
        lock(&self.responders).push(responder);
    }

    pub(super) fn cancel(&self, key: u64) {
        lock(&self.cancels)
            .iter()
            .for_each(|receiver| receiver(key));
    }
}

fn encode_ids(ids: &[ConnectionId]) -> Bytes {
    ids.iter()
        .flat_map(|id| [id.0, id.1])
        .flat_map(u64::to_be_bytes)
        .collect()
}

fn decode_ids(bytes: &[u8]) -> Vec<ConnectionId> {
    let pairs = bytes.as_chunks().0.as_chunks().0.iter();
    pairs
        .map(|[member, number]| (u64::from_be_bytes(*member), u64::from_be_bytes(*number)))
        .collect()
}

impl Shared {
    fn other_members(&self) -> impl Iterator<Item = NodeId> {
        self.disk
            .member
            .stores()
            .into_iter()
            .map(|store| store.id)
            .filter(|id| *id != self.me)
    }

    /// Sends a cancel key to the other members at once. The result waits for their responses, for at most an election timeout.
    pub(super) fn forward_cancel(&self, key: u64) -> impl Future<Output = ()> {
        // Only a database proves that the other members know the message.
        let is_known = self.held(MAP_GROUP).is_some() && self.map().databases().next().is_some();
        let calls: Vec<_> = (self.other_members())
            .filter(|id| is_known && self.is_heard(*id))
            .map(|member| self.call_store(member, encode(LockOp::Cancel(key))))
            .collect();
        let began = self.runtime.now();
        async move {
            for mut called in calls {
                let left = (self.timing.election).saturating_sub(self.runtime.since(began));
                self.answer_within(left, &mut called).await;
            }
        }
    }

    /// As [`flotilla_sql_store::Store::ask_members`].
    pub(super) async fn ask_members(&self, request: Bytes) -> Vec<(u64, Option<Bytes>)> {
        // There is no directory before the first write.
        let group = self
            .disk
            .member
            .registry()
            .filter(|_| !self.handle.has(MAP_GROUP))
            .unwrap_or(MAP_GROUP);
        let (call, began) = (encode(LockOp::Sessions(request)), self.runtime.now());
        let (mut calls, mut responses) = (Vec::new(), Vec::new());
        for member in self.other_members() {
            let (sender, receiver) = multiraft::reply::channel();
            if self.is_heard(member) {
                self.handle.call_member(
                    group,
                    member,
                    call.clone(),
                    Box::new(|response| sender.send(response)),
                );
            }
            calls.push((member, receiver));
        }
        for (member, mut called) in calls {
            let left = (2 * self.timing.election).saturating_sub(self.runtime.since(began));
            responses.push((
                member.0,
                self.answer_within(left, &mut called).await.flatten(),
            ));
        }
        responses
    }

    pub(super) fn answer_sessions(self: &Arc<Self>, request: Bytes, reply: CallReply) {
        let ranges = Arc::clone(self);
        self.runtime.spawn(Box::pin(async move {
            let response = lock(&ranges.locks.receivers.responders)
                .iter()
                .flat_map(|respond| respond(&request))
                .collect();
            reply(Some(response));
        }));
    }

    /// None if the oracle does not respond.
    pub(super) async fn blockers(&self, waiter: ConnectionId) -> Option<Vec<ConnectionId>> {
        let call = encode(LockOp::Blockers(encode_ids(&[waiter])));
        Some(decode_ids(
            &self
                .asked(|handle, reply| handle.call_leader(MAP_GROUP, call, reply))
                .await?,
        ))
    }

    pub(super) fn answer_blockers(&self, waiter: &[u8]) -> Option<Bytes> {
        self.led(MAP_GROUP)?;
        let waiter = decode_ids(waiter).pop()?;
        Some(encode_ids(
            &self.locks.state().server.as_ref()?.blockers(waiter),
        ))
    }
}
