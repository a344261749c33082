//! Answers what other members ask of the ranges on this store.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use multiraft::forward::{CallReply, Calls};
use multiraft::ranged::{Part, RequestName, Timestamp};
use prost::Message;
use raft_log::{GroupId, Index, NodeId};

use super::batches::BatchCall;
use super::uploads::UploadCall;
use super::way::SurveyScope;
use super::wire;
use crate::ranged::advance::AdvanceCall;
use crate::ranged::locks::LockCall;
use crate::ranged::placement::messages::PlacementCall;
use crate::ranged::{Held, Inner, Ranges, history};
use flotilla_keyspace::mvcc::range::MAP_GROUP;
use flotilla_proto::backup::PeerCall;
use flotilla_proto::peer::range_answer::Kind;
use flotilla_proto::peer::range_call::Op;
use flotilla_proto::peer::{
    ChangesCall, CheckCall, DatabaseCall, MeasureCall, RangeAnswer, RangeCall, ReplicaReport,
};

impl Calls for Ranges {
    fn call(&self, group: GroupId, payload: Bytes, reply: CallReply) {
        self.0.draws.hear_call(&payload);
        let Ok(RangeCall {
            op: Some(op),
            range,
        }) = RangeCall::decode(payload.clone())
        else {
            if let Ok(DatabaseCall {
                op: Some(op),
                range,
            }) = DatabaseCall::decode(payload.clone())
            {
                return match BatchCall::decode(payload)
                    .ok()
                    .and_then(|call| call.request)
                {
                    Some(request) => self.answer_batch(group, range, request, reply),
                    None => self.answer_database_call(group, range, op, reply),
                };
            }
            if let Ok(call @ LockCall { op: Some(_), .. }) = LockCall::decode(payload.clone()) {
                return self.0.answer_lock_call(call, reply);
            }
            if let Ok(ChangesCall {
                read: Some(read),
                range,
            }) = ChangesCall::decode(payload.clone())
            {
                return self.answer_changes(group, range, read, reply);
            }
            if let Ok(CheckCall {
                op: Some(op),
                range,
            }) = CheckCall::decode(payload.clone())
            {
                return self.answer_check(GroupId(range), op, reply);
            }
            if let Ok(call @ UploadCall { op: Some(_), .. }) = UploadCall::decode(payload.clone()) {
                return self.0.answer_upload(group, payload, call, reply);
            }
            if let Ok(PeerCall { op: Some(op) }) = PeerCall::decode(payload.clone()) {
                return self.answer_backup(group, op, reply);
            }
            if let Ok(AdvanceCall { past: past @ 1.. }) = AdvanceCall::decode(payload.clone()) {
                return self.answer_advance(Timestamp(past), reply);
            }
            if let Ok(PlacementCall { op: Some(op) }) = PlacementCall::decode(payload.clone()) {
                return self.answer_placement(group, op, reply);
            }
            return match MeasureCall::decode(payload) {
                Ok(call) if call.range != 0 => self.answer_measure(call, reply),
                _ => reply(None),
            };
        };
        let ranges = Arc::clone(&self.0);
        self.0.runtime.spawn(Box::pin(async move {
            let answer = match (op, range) {
                (Op::Report(range), _) => {
                    Some(wire::reported(ranges.reports(GroupId(range), payload)))
                }
                (op, 0) => ranges.carry_out(group, op).await,
                // Without an answer the host of the caller would ask this member again.
                (op, range) => {
                    let answer = ranges.carry_out(GroupId(range), op).await;
                    answer.or_else(|| Some(wire::plain(Kind::Elsewhere)))
                }
            };
            reply(answer.map(|answer| answer.encode_to_vec().into()));
        }));
    }
}

impl Inner {
    /// Of one range, or of all that are led here.
    fn reports(&self, range: GroupId, call: Bytes) -> Vec<ReplicaReport> {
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
        let held = match self
            .map()
            .created(SurveyScope::decode(call).unwrap_or_default().creation)
        {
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
    async fn carry_out(self: &Arc<Self>, group: GroupId, op: Op) -> Option<RangeAnswer> {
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
            Op::Take(part) => wire::taken(leader.take(wire::to_part(part)?).await),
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
            Op::Split(key) => wire::plain(Ranges(Arc::clone(self)).divide(&leader, key).await),
            Op::Lead(to) => {
                self.handle.transfer(group, NodeId(to));
                wire::plain(Kind::Yes)
            }
            Op::Ask(question) => wire::answered(leader.answer(wire::to_question(question)?).await),
            Op::Report(_) => return None,
        })
    }
}
