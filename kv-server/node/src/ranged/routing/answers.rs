//! Answers what other members ask of the ranges on this store.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use multiraft::forward::CallReply;
use multiraft::ranged::{Part, RequestName, Timestamp};
use prost::Message;
use raft_log::{GroupId, Index, NodeId};

use super::wire;
use crate::ranged::placement::Placement;
use crate::ranged::{Held, Ranges, Shared, history};
use flotilla_keyspace::mvcc::range::MAP_GROUP;
use flotilla_proto::peer::range_answer::Kind;
use flotilla_proto::peer::range_call::Op;
use flotilla_proto::peer::{RangeAnswer, ReplicaReport};

impl Ranges {
    /// Responds to another member. `range` is 0 if the call came by way of the range's own group.
    pub(in crate::ranged) fn answer_range_call(
        &self,
        group: GroupId,
        range: u64,
        op: Op,
        creation: u64,
        reply: CallReply,
    ) {
        let (ranges, placement) = (Arc::clone(&self.shared), Arc::clone(&self.placement));
        self.shared.runtime.spawn(Box::pin(async move {
            let answer = match (op, range) {
                (Op::Report(range), _) => {
                    Some(wire::reported(ranges.reports(GroupId(range), creation)))
                }
                (op, 0) => ranges.carry_out(&placement, group, op).await,
                // Without an answer the host of the caller would ask this member again.
                (op, range) => {
                    let answer = ranges.carry_out(&placement, GroupId(range), op).await;
                    answer.or_else(|| Some(wire::plain(Kind::Elsewhere)))
                }
            };
            reply(answer.map(|answer| answer.encode_to_vec().into()));
        }));
    }
}

impl Shared {
    /// Of one range, or of all that are led here.
    fn reports(&self, range: GroupId, creation: u64) -> Vec<ReplicaReport> {
        let report = |held: Held| {
            let group = held.ground().place.group;
            let (status, info) = (self.handle.status(group)?, self.disk.log.group(group)?);
            let has_state = status.applied >= info.base.index && status.applied > Index::ZERO;
            Some(ReplicaReport {
                range: group.0,
                creation: info.base.creation,
                leads: status.leader == Some(self.me),
                ready: has_state && !status.guarded,
                requests: held.ground().requests.load(Ordering::Relaxed),
            })
        };
        if range != MAP_GROUP {
            return self.held(range).and_then(report).into_iter().collect();
        }
        let held = match self.map().created(creation) {
            Some(row) => row
                .ranges
                .values()
                .filter_map(|range| self.led(GroupId(range.number)))
                .collect(),
            None => self.all_held(),
        };
        let all = held.into_iter().filter_map(report);
        (all.filter(|one| one.leads && one.range != MAP_GROUP.0)).collect()
    }

    /// None when this store does not lead: then another one is asked.
    async fn carry_out(
        self: &Arc<Self>,
        placement: &Placement,
        group: GroupId,
        op: Op,
    ) -> Option<RangeAnswer> {
        let leader = match op {
            Op::Read(_) | Op::Take(_) => self.serving(group)?,
            _ => self.led(group)?,
        };
        // Each round of it draws a timestamp, which must not keep it going.
        if !matches!(op, Op::Draw(_)) {
            history::begin(self);
        }
        Some(match op {
            Op::Draw(count) => {
                let oracle = self.draws.oracle.get().filter(|_| group == MAP_GROUP)?;

                wire::drawn(oracle.draw(count).await?, self.applied_map().ok()?.drops)
            }
            Op::Read(read) => {
                let operations = wire::operations(read.operations)?;
                let at = Timestamp(read.timestamp);
                wire::told(leader.read(at, operations.into()).await)
            }
            Op::Take(part) => wire::taken(leader.take(wire::to_part(part)?, None).await),
            Op::Close(part) => {
                let Part {
                    at,
                    anchor,
                    request,
                    ..
                } = wire::to_part(part)?;
                let (id, request) = (request?.id, request?);
                let name = RequestName { anchor, id };
                wire::closed(leader.close(name, at, request).await)
            }
            Op::Split(key) => wire::plain(placement.divide(&leader, key).await),
            Op::Lead(to) => {
                self.handle.transfer(group, NodeId(to));
                wire::plain(Kind::Yes)
            }
            Op::Ask(question) => wire::answered(leader.answer(wire::to_question(question)?).await),
            Op::Report(_) => return None,
        })
    }
}
