//! Raises the protocol level of the cluster on request, in the steps that `levels.rs` describes.

use std::collections::BTreeSet;
use std::sync::Arc;

use flotilla_sql_store::Pending;
use multiraft::ranged::Surroundings as _;
use multiraft::{HostError, reply};
use prost::Message;

use super::Shared;
use super::map::{Map, RANGES_MAX_BEFORE_UPGRADE};
use crate::membership::levels::{Level, understood};
use flotilla_keyspace::ranged::RangedError;
use flotilla_proto::peer::LevelCall;

/// The members that have to confirm a level.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Confirmers {
    All,
    /// The others have announced the level before. They record it when they return, and are refused if they were downgraded meanwhile.
    Reachable,
}

impl Shared {
    /// Makes the members record the level `GROWTH`, unless this one has.
    pub(super) async fn require_growth(self: &Arc<Self>, feature: &str) -> Result<(), RangedError> {
        if self.disk.member.has_level(Level::GROWTH) {
            return Ok(());
        }
        let settled = self
            .settle_level(Level::GROWTH, Confirmers::Reachable)
            .await;
        settled.map(drop).map_err(|reason| {
            RangedError::NotReady(format!("all members must support {feature}: {reason}"))
        })
    }

    /// Checks that the cluster may have so many more ranges.
    pub(super) async fn check_room(
        self: &Arc<Self>,
        map: &Map,
        more: usize,
    ) -> Result<(), RangedError> {
        map.check_room(more)?;
        if map.range_count() + more > RANGES_MAX_BEFORE_UPGRADE {
            self.require_growth(&format!("more than {RANGES_MAX_BEFORE_UPGRADE} ranges"))
                .await?;
        }
        Ok(())
    }

    /// Makes the members record that all of them have a level. True if this member had not recorded it before. The error says what
    /// prevents it.
    #[inline(never)]
    pub(super) fn settle_level(
        self: &Arc<Self>,
        level: Level,
        who: Confirmers,
    ) -> Pending<'_, Result<bool, String>> {
        Box::pin(async move {
            let member = &self.disk.member;
            let Some(registry) = member.registry() else {
                return Ok(false);
            };
            let (client, mut asked) = (self.client(None), BTreeSet::from([self.me]));
            let mut is_new = false;
            loop {
                let is_current = self.catch_up(registry).await.is_some();
                let stores = member.stores();
                if !is_current || stores.is_empty() {
                    if client.pause().await {
                        continue;
                    }
                    return Err(
                        "the membership is changing, or the cluster has no leader".to_owned()
                    );
                }
                is_new |= member.note_level(level)?;
                let ids = stores.iter().map(|store| store.id);
                let ids = ids.filter(|id| who == Confirmers::All || self.is_heard(*id));
                let missing: Vec<_> = ids.filter(|id| asked.insert(*id)).collect();
                if missing.is_empty() {
                    return Ok(is_new);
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
                    if let Err(reason) = understood(answer) {
                        return Err(format!(
                            "member {:x}: {reason}; member {:x} has recorded the new protocol version, and cannot be downgraded",
                            id.0, self.me.0
                        ));
                    }
                }
            }
        })
    }
}
