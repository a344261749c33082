//! Raises the protocol level of the cluster on request, in the steps that `levels.rs` describes.

use std::collections::BTreeSet;
use std::sync::Arc;

use flotilla_sql_store::Pending;
use multiraft::ranged::Surroundings as _;
use multiraft::{HostError, reply};
use prost::Message;

use super::Shared;
use flotilla_local::membership::levels::{Level, LevelError, decode_answer};
use flotilla_proto::peer::LevelCall;

/// The members that have to confirm a level.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Confirmers {
    All,
    /// The others have announced the level before. They record it when they return, and are refused if they were downgraded meanwhile.
    Reachable,
}

impl Shared {
    /// Makes the members record that all of them have a level.
    #[inline(never)]
    pub(super) fn settle_level(
        self: &Arc<Self>,
        level: Level,
        who: Confirmers,
    ) -> Pending<'_, Result<(), LevelError>> {
        Box::pin(async move {
            let member = &self.disk.member;
            let Some(registry) = member.registry() else {
                return Ok(());
            };
            let (client, mut asked) = (self.client(None), BTreeSet::from([self.me]));
            loop {
                let is_current = self.catch_up(registry).await.is_some();
                let stores = member.stores();
                if !is_current || stores.is_empty() {
                    if client.pause().await {
                        continue;
                    }
                    let text = "the membership is changing, or the cluster has no leader";
                    return Err(LevelError::Unavailable(text.to_owned()));
                }
                member.note_level(level)?;
                let ids = stores.iter().map(|store| store.id);
                let ids = ids.filter(|id| who == Confirmers::All || self.is_heard(*id));
                let missing: Vec<_> = ids.filter(|id| asked.insert(*id)).collect();
                if missing.is_empty() {
                    return Ok(());
                }
                for id in missing {
                    let (sender, answer) = reply::channel();
                    let call = LevelCall { settle: level.0 }.encode_to_vec();
                    let done = Box::new(move |answer| sender.send(answer));
                    self.handle.call_member(registry, id, call.into(), done);
                    let answer = answer.await.unwrap_or(Err(HostError::Stopped));
                    // It may have stopped a moment ago.
                    if who == Confirmers::Reachable && answer.is_err() && !self.is_heard(id) {
                        continue;
                    }
                    let explain = |reason: &str| {
                        format!(
                            "member {:x}: {reason}; member {:x} has recorded the new protocol version, and cannot be downgraded",
                            id.0, self.me.0
                        )
                    };
                    decode_answer(answer).map_err(|error| error.reworded(explain))?;
                }
            }
        })
    }
}
