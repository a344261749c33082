//! Advances the timestamp oracle past a restored backup, whose cluster may have had a later date than this one.

use std::sync::Arc;

use bytes::Bytes;
use multiraft::forward::CallReply;
use multiraft::ranged::Timestamp;
use multiraft::{HostError, reply};
use prost::Message;

use super::{MAP_GROUP, Ranges};
use flotilla_proto::peer::RangeCall;

impl Ranges {
    /// Makes all later timestamps of the cluster greater than this one.
    pub(crate) async fn advance_past(&self, past: Timestamp) -> Result<(), HostError> {
        let (call, (sender, response)) = (
            RangeCall {
                advance: past.0,
                ..RangeCall::default()
            }
            .encode_to_vec(),
            reply::channel(),
        );
        self.shared.handle.call_leader(
            MAP_GROUP,
            call.into(),
            Box::new(move |response| sender.send(response)),
        );
        response.await.unwrap_or(Err(HostError::Stopped)).map(drop)
    }

    pub(super) fn answer_advance(&self, past: Timestamp, reply: CallReply) {
        let Some(oracle) = self.shared.draws.oracle.get().map(Arc::clone) else {
            return reply(None);
        };
        self.shared.runtime.spawn(Box::pin(async move {
            let is_done = oracle.advance(past).await;
            reply(is_done.then(Bytes::new));
        }));
    }
}
