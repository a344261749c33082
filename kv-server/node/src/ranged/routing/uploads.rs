//! The calls about uploads, and how a member serves them.

use std::sync::Arc;

use bytes::Bytes;
use multiraft::forward::CallReply;
use multiraft::ranged::upload::{Adoption, Bug, is_on};
use multiraft::ranged::{
    Fate, Full, Ground as _, No, Operation, Part, Span, Taken, Timestamp, View as _,
};
use prost::Message;
use raft_log::{GroupId, NodeId};

use super::wire::{self, Heard};
use crate::ranged::uploads::state::Stock;
use crate::ranged::{Held, Shared, history};
use flotilla_keyspace::ranged::{Piece, encode_bulk, upload_op};
use flotilla_proto::peer::range_answer::Kind;
use flotilla_proto::peer::{RangeCall, range_call::UploadOp as Op};
use flotilla_proto::range as pb;

/// A range with so many committed uploads delays new ones, because each read has to merge them all.
const UNFOLDED_MAX: usize = 8;

#[derive(Clone, PartialEq)]
pub(in crate::ranged) struct UploadCall {
    id: u64,
    /// The coordinator for a piece, and the number of keys for an adoption.
    number: u64,
    op: Op,
}

impl UploadCall {
    pub(in crate::ranged) fn new(id: Timestamp, number: u64, op: Op) -> Self {
        Self {
            id: id.0,
            number,
            op,
        }
    }

    pub(in crate::ranged) fn encode(self) -> Bytes {
        let call = RangeCall {
            upload_id: self.id,
            upload_number: self.number,
            upload_op: Some(self.op),
            ..RangeCall::default()
        };
        call.encode_to_vec().into()
    }
}

fn plain(kind: Kind) -> Bytes {
    wire::plain(kind).encode_to_vec().into()
}

impl Shared {
    /// Calls the leader of a range. None when nobody responds.
    pub(in crate::ranged) async fn call_upload(
        self: &Arc<Self>,
        range: GroupId,
        call: UploadCall,
    ) -> Option<Heard> {
        match self.led(range) {
            Some(leader) => wire::hear(self.serve_upload(&leader, call).await?),
            None => self.call_encoded(range, call.encode()).await,
        }
    }

    /// Sends a part whose writes are the ends of one of the sorted `stocks`.
    pub(super) async fn adopt(
        self: &Arc<Self>,
        range: GroupId,
        part: Part,
        (id, stocks): (Timestamp, &[Stock]),
    ) -> Option<Taken> {
        let written = || part.operations.iter().filter_map(Operation::writes_from);
        let (first, last) = (written().min()?, written().max()?);
        let stock = stocks.get(stocks.partition_point(|stock| stock.first < first));
        let Some(stock) = stock.filter(|stock| stock.first == first && stock.last == last) else {
            // The ranges have changed since the count, so no copy of this part is ever sent.
            return Some(Taken::No(No::Moved));
        };
        let call = UploadCall::new(id, stock.keys, Op::Adopt(wire::part(&part)));
        self.call_upload(range, call).await.map(wire::to_taken)
    }

    async fn serve_upload(self: &Arc<Self>, leader: &Held, call: UploadCall) -> Option<Bytes> {
        let (id, place) = (Timestamp(call.id), &leader.ground().place);
        history::begin(self);
        let term = leader.serving_term().await?;
        Some(match call.op {
            Op::Piece(piece) => {
                let (piece, uploads) = (Piece::decode(piece).ok()?, place.store.uploads());
                if !self.piece_fits(place.group, &piece) {
                    return Some(plain(Kind::FullDisk));
                }
                let unfolded = match is_on(Bug::OpenUploadsFillSlots) {
                    true => uploads.iter().count(),
                    false => uploads.committed().count(),
                };
                let is_crowded = uploads.get(id).is_none() && unfolded >= UNFOLDED_MAX;
                if is_crowded || self.disk.engine.is_behind() {
                    return Some(plain(if self.disk.engine.out_of_space() {
                        Kind::FullDisk
                    } else {
                        Kind::Lags
                    }));
                }
                let entry = encode_bulk(term, upload_op(id, NodeId(call.number), &piece));
                plain(match place.submit(entry).await.ok()? {
                    Fate::Applied => Kind::Yes,
                    Fate::Full(Full::Disk) => Kind::FullDisk,
                    _ => Kind::Nothing,
                })
            }
            Op::Count(pb::Span { start, end }) => {
                leader.ground().confirm(term).await.then_some(())?;
                let view = leader.ground().view().ok()?;
                view.standing()
                    .bounds
                    .covers(&Span { start, end })
                    .then_some(())?;
                let stock = view.uploads().and_then(|all| all.get(id)).map(|upload| {
                    let ([first, last], keys) = (upload.ends(), upload.keys);
                    Stock { first, last, keys }
                });
                [
                    &plain(Kind::Yes)[..],
                    &stock.unwrap_or_default().encode_to_vec(),
                ]
                .concat()
                .into()
            }
            Op::Adopt(part) => {
                let adoption = Some(Adoption {
                    id,
                    keys: call.number,
                });
                wire::taken(leader.take(wire::to_part(part)?, adoption).await)
                    .encode_to_vec()
                    .into()
            }
            Op::IsActive(_) => return None,
        })
    }

    /// Responds to another member. `range` is 0 if the call came by way of the range's own group.
    pub(in crate::ranged) fn answer_upload(
        self: &Arc<Self>,
        group: GroupId,
        range: u64,
        call: UploadCall,
        reply: CallReply,
    ) {
        if let Op::IsActive(_) = call.op {
            let is_active = self.uploading.state().active.contains(&Timestamp(call.id));
            return reply(Some(plain(if is_active { Kind::Yes } else { Kind::No })));
        }
        let Some(leader) = self.led(if range == 0 { group } else { GroupId(range) }) else {
            return reply((range != 0).then(|| plain(Kind::Elsewhere)));
        };
        let ranges = Arc::clone(self);
        self.runtime.spawn(Box::pin(async move {
            let response = ranges.serve_upload(&leader, call).await;
            reply(Some(response.unwrap_or_else(|| plain(Kind::Nothing))));
        }));
    }
}
