//! The way from this store to the leaders of ranges: directly where it leads itself, else as a call.
//!
//! A store that holds a range knows its leader. Any other store asks the holders whether they lead, remembers the answer, and calls that member
//! by way of the map's group, which all stores share. A wrong guess costs time and nothing else.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use multiraft::ranged::{Answer, Layout, Question};
use multiraft::{HostError, reply};
use prost::Message;
use raft_log::{GroupId, NodeId};

use super::client::pause_after;
use super::wire::{self, Heard};
use crate::ranged::map::Row;
use crate::ranged::{MAP_GROUP, Shared};
use flotilla_proto::peer::ReplicaReport;
use flotilla_proto::peer::range_answer::Kind;
use flotilla_proto::peer::range_call::Op;

/// The holders of a range are asked for its leader no more often.
const SEEK_EVERY: Duration = Duration::from_millis(50);
/// The same while a member that is taken for the leader keeps a call waiting.
const DOUBT_EVERY: Duration = Duration::from_millis(250);
/// The wait for a report.
const REPORT_WAIT: Duration = Duration::from_millis(750);

/// Follows a request for all ranges that a store leads, and limits it to the keyspace of this creation.
#[derive(Message)]
pub(super) struct SurveyScope {
    #[prost(uint64, tag = "133")]
    pub(super) creation: u64,
}

type Answered = Pin<Box<dyn Future<Output = Option<Answer>> + Send>>;
pub(in crate::ranged) type Called = reply::Receiver<Result<Bytes, HostError>>;

impl Shared {
    /// The leader of a range, as far as this store knows.
    pub(in crate::ranged) fn leader(&self, range: GroupId) -> Option<NodeId> {
        if let Some((leader, _)) = self.handle.leader(range) {
            return Some(leader);
        }
        let told = self.leaders.lock().get(&range)?.leader;
        told.filter(|leader| *leader != self.me && self.is_heard(*leader))
    }

    /// The same, and if none is known the holders are asked.
    pub(in crate::ranged) fn find_leader(self: &Arc<Self>, range: GroupId) -> Option<NodeId> {
        let leader = self.leader(range);
        if leader.is_none() {
            self.seek(range, SEEK_EVERY);
        }
        leader
    }

    /// Forgets the leader that a store told.
    pub(in crate::ranged) fn doubt_leader(&self, range: GroupId) {
        self.leaders.lock().remove(&range);
    }

    fn seek(self: &Arc<Self>, range: GroupId, every: Duration) {
        let mut known = self.leaders.lock();
        let asked_at = &mut known.entry(range).or_default().asked_at;
        if asked_at.is_some_and(|at| self.runtime.since(at) < every) {
            return;
        }
        *asked_at = Some(self.runtime.now());
        drop(known);
        let map = self.map();
        let row = map.of(range).and_then(|row| row.range(range));
        let holders = row.into_iter().flat_map(|(_, row)| &row.replicas);
        let holders = holders.map(|replica| NodeId(replica.member));
        for holder in holders.filter(|id| *id != self.me && self.is_heard(*id)) {
            let ranges = Arc::downgrade(self);
            let answered = Box::new(move |answer: Result<Bytes, _>| {
                if let (Some(ranges), Some(heard)) =
                    (ranges.upgrade(), answer.ok().and_then(wire::hear))
                {
                    ranges.leaders.hear(holder, &heard.replicas);
                }
            });
            let call = wire::call(Op::Report(range.0));
            self.handle.call_member(MAP_GROUP, holder, call, answered);
        }
    }

    /// Asks the leader by way of the host. None when nobody answers.
    pub(in crate::ranged) async fn call(self: &Arc<Self>, range: GroupId, op: Op) -> Option<Heard> {
        self.call_encoded(range, wire::call(op)).await
    }

    /// The same for any call that has the field `range` of a `RangeCall`, which is left out.
    pub(in crate::ranged) async fn call_encoded(
        self: &Arc<Self>,
        range: GroupId,
        call: Bytes,
    ) -> Option<Heard> {
        let call = self.draws.with_mark(call);
        let began = self.runtime.now();
        loop {
            if range == MAP_GROUP || self.handle.leader(range).is_some() {
                let called = self.asked(|handle, reply| handle.call_leader(range, call, reply));
                return wire::hear(called.await?);
            }
            if let Some(leader) = self.find_leader(range) {
                match self.call_from_outside(leader, range, &call).await {
                    Some(heard) if heard.kind != Kind::Elsewhere => return Some(heard),
                    Some(_) => {}
                    None => return None,
                }
            }
            if self.map().is_retired(range) {
                return None;
            }
            let waited = self.runtime.since(began);
            if waited > 2 * self.timing.election || !self.runtime.sleep(pause_after(waited)).await {
                return None;
            }
        }
    }

    /// Waits for the answer for as long as the member may be the leader.
    async fn call_from_outside(
        self: &Arc<Self>,
        to: NodeId,
        range: GroupId,
        call: &[u8],
    ) -> Option<Heard> {
        let mut called = self.call_store(to, wire::call_about(range, call));
        let heard = loop {
            if let Some(heard) = self.heard_within(DOUBT_EVERY, &mut called).await {
                break heard;
            }
            if self.leader(range) != Some(to) {
                break None;
            }
            self.seek(range, DOUBT_EVERY);
        };
        if heard
            .as_ref()
            .is_none_or(|heard| heard.kind == Kind::Elsewhere)
            && let Some(told) = self.leaders.lock().get_mut(&range)
        {
            told.leader.take_if(|leader| *leader == to);
        }
        heard
    }

    pub(in crate::ranged) fn call_store(&self, to: NodeId, call: Bytes) -> Called {
        let (sender, receiver) = reply::channel();
        let answer = Box::new(move |answer| sender.send(answer));
        self.handle.call_member(MAP_GROUP, to, call, answer);
        receiver
    }

    /// None while the call is still under way after a time.
    async fn heard_within(&self, time: Duration, called: &mut Called) -> Option<Option<Heard>> {
        let answer = self.answer_within(time, called).await?;
        Some(answer.and_then(wire::hear))
    }

    /// The same, without decoding the response.
    pub(in crate::ranged) async fn answer_within(
        &self,
        time: Duration,
        called: &mut Called,
    ) -> Option<Option<Bytes>> {
        let mut sleep = pin!(self.runtime.sleep(time));
        poll_fn(|context| match Pin::new(&mut *called).poll(context) {
            Poll::Ready(answer) => Poll::Ready(Some(answer.ok().and_then(Result::ok))),
            Poll::Pending => sleep
                .as_mut()
                .poll(context)
                .map(|runs| (!runs).then_some(None)),
        })
        .await
    }

    /// A range as another member holds it; empty if it does not.
    pub(in crate::ranged) async fn report(
        &self,
        of: NodeId,
        range: GroupId,
    ) -> Option<Vec<ReplicaReport>> {
        let mut called = self.call_store(of, wire::call(Op::Report(range.0)));
        Some(self.heard_within(REPORT_WAIT, &mut called).await??.replicas)
    }

    /// Asks all stores that answer for the ranges that they lead, and remembers them.
    pub(in crate::ranged) async fn survey(&self, only: Option<&Row>) {
        let scope = SurveyScope {
            creation: only.map_or(0, |row| row.keyspace.creation),
        };
        let call = Bytes::from(
            [
                &wire::call(Op::Report(MAP_GROUP.0))[..],
                &scope.encode_to_vec(),
            ]
            .concat(),
        );
        let stores = self.disk.member.stores().into_iter().map(|store| store.id);
        let ask = |id| (id, self.call_store(id, call.clone()));
        let calls: Vec<_> = stores.filter(|id| self.is_heard(*id)).map(ask).collect();
        let (began, mut all) = (self.runtime.now(), Vec::new());
        for (id, mut called) in calls {
            let left = REPORT_WAIT.saturating_sub(self.runtime.since(began));
            let heard = self.heard_within(left, &mut called).await.flatten();
            let reports = heard.map(|heard| heard.replicas).unwrap_or_default();
            all.push((id, reports));
        }
        match only {
            Some(row) => row
                .ranges
                .values()
                .for_each(|range| self.doubt_leader(GroupId(range.number))),
            None => self.leaders.lock().clear(),
        }
        for (id, reports) in all {
            self.leaders.hear(id, &reports);
        }
    }

    /// The ranges that lie beside one.
    pub(in crate::ranged) fn layout_around(&self, range: GroupId) -> Option<Arc<Layout>> {
        match range {
            MAP_GROUP => Some(Arc::clone(&self.of_map)),
            _ => self.map().of(range).map(|row| Arc::clone(&row.layout)),
        }
    }

    /// Asks the leader of the range that holds the question's key. The answer may need others: so it has a size of its own.
    pub(in crate::ranged) fn ask(
        self: &Arc<Self>,
        layout: &Layout,
        question: Question,
    ) -> Answered {
        let (ranges, range) = (Arc::clone(self), layout.holder(question.key()));
        Box::pin(async move {
            let range = range?;
            if let Some(leader) = ranges.led(range) {
                return leader.answer(question).await;
            }
            let heard = ranges
                .call(range, Op::Ask(wire::question(question)))
                .await?;
            wire::to_answer(heard)
        })
    }

    /// The same where nobody waits for the answer.
    pub(in crate::ranged) fn tell(self: &Arc<Self>, layout: &Layout, question: Question) {
        let answered = self.ask(layout, question);
        self.runtime.spawn(Box::pin(async move {
            answered.await;
        }));
    }
}
