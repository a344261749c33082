//! The calls that SQL databases make beyond those of other keyspaces: pages in either direction, long holds, and erasing.

use std::sync::Arc;

use bytes::Bytes;
use multiraft::forward::CallReply;
use multiraft::ranged::{Answer, Hold, PageFilter, PageRead, Span, Timestamp, Told};
use prost::Message;
use raft_log::GroupId;

use super::wire;
use crate::ranged::{Ranges, Shared, history};
use flotilla_proto::peer::range_answer::Kind;
use flotilla_proto::peer::range_call::DatabaseOp as Op;
use flotilla_proto::peer::{self as pb, RangeAnswer, RangeCall};

impl Shared {
    async fn call_database(self: &Arc<Self>, range: GroupId, op: Op) -> Option<wire::Heard> {
        let call = RangeCall {
            database_op: Some(op),
            ..RangeCall::default()
        }
        .encode_to_vec();
        self.call_encoded(range, call.into()).await
    }

    pub(super) fn page_filter(&self, filter: &[u8]) -> Option<PageFilter> {
        self.decode_filter.get().filter(|_| !filter.is_empty())?(filter)
    }

    /// Asks the leader of a range for a page. None when nobody responds.
    pub(in crate::ranged) async fn ask_page(
        self: &Arc<Self>,
        range: GroupId,
        page: PageRead,
        filter: Bytes,
    ) -> Option<Told> {
        if let Some(leader) = self.serving(range) {
            return Some(leader.read_page(page, self.page_filter(&filter)).await);
        }
        let op = Op::Page(pb::PageRead {
            timestamp: page.at.0,
            start: page.span.start,
            end: page.span.end,
            keys_max: page.keys_max as u64,
            backward: page.is_backward,
            filter,
        });
        let heard = Box::pin(self.call_database(range, op)).await;
        heard.map(wire::to_told)
    }

    /// Begins a hold that readers end only after so many pauses.
    pub(super) async fn hold_longer(
        self: &Arc<Self>,
        range: GroupId,
        hold: Hold,
        pauses: u32,
    ) -> Option<Answer> {
        if let Some(leader) = self.led(range) {
            return leader
                .hold_longer(hold, pauses)
                .await
                .then_some(Answer::Yes);
        }
        let op = Op::Hold(pb::LongHold {
            name: hold.after.0,
            start: hold.span.start,
            end: hold.span.end,
            pauses,
        });
        wire::to_answer(self.call_database(range, op).await?)
    }

    /// Has the leader of a range give up its history up to `floor`, and remove an interval's keys. False if that may not have happened.
    pub(in crate::ranged) async fn erase(
        self: &Arc<Self>,
        range: GroupId,
        Span { start, end }: Span,
        floor: Timestamp,
    ) -> bool {
        let op = Op::Erase(pb::EraseCall {
            start,
            end,
            floor: floor.0,
        });
        self.call_database(range, op)
            .await
            .and_then(wire::to_answer)
            == Some(Answer::Yes)
    }

    /// None when this store does not lead the range.
    async fn serve_database_call(self: &Arc<Self>, range: GroupId, op: Op) -> Option<RangeAnswer> {
        history::begin(self);
        Some(match op {
            Op::Page(sent) => {
                let (start, end) = (sent.start, sent.end);
                let page = PageRead {
                    at: Timestamp(sent.timestamp),
                    span: Span { start, end },
                    keys_max: usize::try_from(sent.keys_max).unwrap_or(usize::MAX),
                    is_backward: sent.backward,
                };
                wire::told(
                    self.serving(range)?
                        .read_page(page, self.page_filter(&sent.filter))
                        .await,
                )
            }
            Op::Erase(pb::EraseCall { start, end, floor }) => {
                let (leader, floor) = (self.led(range)?, Timestamp(floor));
                leader.trim(floor, Timestamp::ZERO).await;
                let is_erased = leader
                    .ground()
                    .place
                    .erase(Span { start, end }, floor)
                    .await;
                wire::answered(is_erased.then_some(Answer::Yes))
            }
            Op::Hold(sent) => {
                let (start, end) = (sent.start, sent.end);
                let hold = Hold {
                    after: Timestamp(sent.name),
                    span: Span { start, end },
                    passes: Timestamp::ZERO,
                };
                let is_held = self.led(range)?.hold_longer(hold, sent.pauses).await;
                wire::answered(is_held.then_some(Answer::Yes))
            }
        })
    }
}

impl Ranges {
    /// Responds to another member. `range` is 0 if the call came by way of the range's own group.
    pub(in crate::ranged) fn answer_database_call(
        &self,
        group: GroupId,
        range: u64,
        op: Op,
        reply: CallReply,
    ) {
        let ranges = Arc::clone(&self.shared);
        self.shared.runtime.spawn(Box::pin(async move {
            let asked = if range == 0 { group } else { GroupId(range) };
            let answer = ranges.serve_database_call(asked, op).await;
            let answer = answer.or_else(|| (range != 0).then(|| wire::plain(Kind::Elsewhere)));
            reply(answer.map(|answer| answer.encode_to_vec().into()));
        }));
    }
}
