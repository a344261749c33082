//! The way from this store to the leaders of ranges: directly where it leads itself, else as a call.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use multiraft::ranged::{Answer, Layout, Question};
use multiraft::reply;
use raft_log::GroupId;

use super::wire::{self, Heard};
use super::{Inner, MAP_GROUP};
use flotilla_proto::peer::range_call::Op;

type Answered = Pin<Box<dyn Future<Output = Option<Answer>> + Send>>;

impl Inner {
    /// Asks the leader by way of the host. None when nobody answers.
    pub(super) async fn call(&self, range: GroupId, op: Op) -> Option<Heard> {
        let (sender, receiver) = reply::channel();
        let answer = Box::new(move |answer| sender.send(answer));
        self.handle.call_leader(range, wire::call(op), answer);
        wire::hear(receiver.await.ok()?.ok()?)
    }

    /// The ranges that lie beside one.
    pub(super) fn layout_around(&self, range: GroupId) -> Option<Arc<Layout>> {
        match range {
            MAP_GROUP => Some(Arc::clone(&self.of_map)),
            _ => self.map().of(range).map(|row| Arc::clone(&row.layout)),
        }
    }

    /// Asks the leader of the range that holds the question's key. The answer may need others: so it has a size of its own.
    pub(super) fn ask(self: &Arc<Self>, layout: &Layout, question: Question) -> Answered {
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
    pub(super) fn tell(self: &Arc<Self>, layout: &Layout, question: Question) {
        let answered = self.ask(layout, question);
        self.executor.spawn(async move {
            answered.await;
        });
    }
}
