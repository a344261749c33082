//! Measures the size of a range on demand, on any member that holds it.

use std::sync::Arc;
use std::time::Duration;

use multiraft::forward::CallReply;
use multiraft::ranged::{Timestamp, View as _};
use prost::Message;
use raft_log::{GroupId, NodeId};

use super::{Inner, Ranges};
use flotilla_proto::peer::{MeasureAnswer, MeasureCall};

impl Inner {
    /// The bytes of a range's keys and current values. The count stops above `bytes_max`. None if no replica responds within `wait`.
    pub(super) async fn size_of(
        &self,
        group: GroupId,
        bytes_max: u64,
        wait: Duration,
    ) -> Option<u64> {
        let holder = self.leader(group).or_else(|| {
            let map = self.map();
            let (_, range) = map.of(group)?.range(group)?;
            let target = range.r#move.map(|wish| NodeId(wish.to));
            let mut holders = self.holders(range).into_iter();
            holders.find(|id| Some(*id) != target && self.is_heard(*id))
        })?;
        if holder == self.me {
            return self.measure(group, bytes_max).await;
        }
        let range = group.0;
        let call = MeasureCall { range, bytes_max }.encode_to_vec();
        let mut called = self.call_store(holder, call.into());
        let answer = self.answer_within(wait, &mut called).await??;
        MeasureAnswer::decode(answer).ok()?.bytes
    }

    async fn measure(&self, group: GroupId, bytes_max: u64) -> Option<u64> {
        let view = self.view(group)?;
        let walk = move || {
            let mut bytes = 0;
            let walked = view.scan(&view.standing().bounds, Timestamp::MAX, &mut |found| {
                bytes += (found.key.len() + found.value.len()) as u64;
                bytes <= bytes_max
            });
            walked.ok().map(|()| bytes)
        };
        self.runtime.run(walk).await?
    }
}

impl Ranges {
    /// Responds to another member's [`Inner::size_of`].
    pub(super) fn answer_measure(&self, call: MeasureCall, reply: CallReply) {
        let ranges = Arc::clone(&self.0);
        self.0.runtime.spawn(Box::pin(async move {
            let bytes = ranges.measure(GroupId(call.range), call.bytes_max).await;
            reply(Some(MeasureAnswer { bytes }.encode_to_vec().into()));
        }));
    }
}
