//! Raises the protocol level of the cluster on request, in the steps that `levels.rs` describes.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use flotilla_sql_store::Pending;
use multiraft::ranged::Surroundings as _;
use multiraft::{HostError, reply};
use prost::Message;

use super::Shared;
use flotilla_local::membership::levels::{Level, LevelError};
use flotilla_proto::peer::{LevelAnswer, LevelCall};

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

/// Decodes a member's response to a `LevelCall`. The error says why the member has not recorded the level.
fn decode_answer(answer: Result<Bytes, HostError>) -> Result<(), LevelError> {
    let unavailable = LevelError::Unavailable;
    let answer = match answer {
        Err(HostError::Timeout) => return Err(unavailable("it does not respond".to_owned())),
        answer => answer.map_err(|error| unavailable(error.to_string()))?,
    };
    let LevelAnswer { refusal } = LevelAnswer::decode(answer)
        .map_err(|error| unavailable(format!("cannot decode its response: {error}")))?;
    match refusal {
        text if text.is_empty() => Ok(()),
        text if text.contains(LevelError::OLDER) => Err(LevelError::OlderMember(text)),
        text if text.contains("No space left on device") => Err(LevelError::NoSpace(text)),
        text => Err(unavailable(text)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_of_the_release_get_their_causes() {
        use LevelError::{NoSpace, OlderMember, Unavailable};
        let decode = |text: &str| {
            let refusal = text.to_owned();
            decode_answer(Ok(LevelAnswer { refusal }.encode_to_vec().into()))
        };
        assert_eq!(decode(""), Ok(()));
        let older = decode("it runs an older version: upgrade it");
        assert!(matches!(older, Err(OlderMember(_))));
        let full = decode("cannot write PEERS: No space left on device (os error 28)");
        assert!(matches!(full, Err(NoSpace(_))));
        let down = decode("keyspace-1 has not been reachable since this member started");
        assert!(matches!(down, Err(Unavailable(_))));
    }
}
