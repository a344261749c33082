//! Moves leadership to another member at an operator's wish.

use std::time::Duration;

use raft_log::NodeId;
use tokio::time::{sleep, timeout};

use super::EtcdApi;
use crate::ApiError;
use flotilla_keyspace::lease::RECORD_RESTS_MAX;

/// How often it is looked whether leadership has moved, or may.
const HAND_OVER_POLL: Duration = Duration::from_millis(10);

impl EtcdApi {
    /// Hands leadership over to a voter, and waits until it leads.
    pub(super) async fn hand_over(&self, to: u64) -> Result<(), ApiError> {
        let (keyspace, to) = (self.keyspace(), NodeId(to));
        let group = keyspace.status();
        if group.leader != Some(group.node) {
            return Err(ApiError::NotLeader);
        }
        if !group.voters.contains(&to) {
            return Err(ApiError::BadLeaderTransferee);
        }
        let moved = async {
            if to != group.node {
                self.record_rests().await;
            }
            let mut begun = false;
            loop {
                let now = keyspace.status();
                if now.leader == Some(to) {
                    return true;
                }
                if now.transferring == Some(to) {
                    begun = true;
                } else if begun && now.leader.is_some() {
                    // It was given up, or somebody else was elected. Another one would hold up writes once more.
                    return false;
                } else if !begun {
                    // Again and again: one that has to wait for another, or finds no room in the inbox, is not kept.
                    keyspace.hand_over(to);
                }
                sleep(HAND_OVER_POLL).await;
            }
        };
        match timeout(self.options.request_timeout(), moved).await {
            Ok(true) => Ok(()),
            Ok(false) | Err(_) => Err(ApiError::TimeoutLeaderTransfer),
        }
    }

    /// Lets the next leader know what leases have left, or gives up: leadership is to move, and soon.
    async fn record_rests(&self) {
        self.keyspace().record_rests();
        let recorded = async {
            while !self.keyspace().are_rests_recorded() {
                sleep(HAND_OVER_POLL).await;
            }
        };
        // Without it leases get back what passed since their last record.
        let _ = timeout(RECORD_RESTS_MAX, recorded).await;
    }
}
