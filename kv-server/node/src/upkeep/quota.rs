//! Raises and clears this member's NOSPACE alarm, and reclaims disk space.

use multiraft::HostError;
use tracing::{info, warn};

use super::Rounds;
use flotilla_keyspace::upkeep::{QuotaAct, QuotaLook};
use flotilla_proto::command::{SetAlarm, command::Op};
use flotilla_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, alarm_request::AlarmAction,
};

impl Rounds {
    pub(super) fn watch_quota(&mut self) {
        // An open proposal may be the alarm that would be asked for again. Without a leader the outcome would be waited for in vain, and
        // the other keyspaces with it.
        if self.proposals.is_open() || self.status().leader.is_none() {
            return;
        }
        let own = AlarmMember {
            member_id: self.parts.member.0,
            alarm: AlarmType::Nospace.into(),
        };
        let look = QuotaLook {
            used: self.parts.quota.size().bytes,
            share: self.parts.quota.share(),
            limit: self.parts.quota.limit,
            refused: self.parts.quota.take_refused(),
            raised: self.parts.store.alarm(own),
            removals: self.parts.store.revision() + self.parts.store.finished_compact_revision(),
        };
        let action = match self.quota_watch.look(self.begun.elapsed(), look) {
            None => return,
            Some(QuotaAct::Reclaim) => {
                if let Err(error) = self.parts.engine.request_reclaim() {
                    // The next write meets the same error and stops the member.
                    warn!(%error, "cannot reclaim disk space");
                }
                return;
            }
            Some(QuotaAct::Raise) => AlarmAction::Activate,
            Some(QuotaAct::Clear) => AlarmAction::Deactivate,
        };
        let request = AlarmRequest {
            action: action.into(),
            member_id: own.member_id,
            alarm: own.alarm,
        };
        let command = SetAlarm {
            request: Some(request),
            automatic: true,
        };
        let QuotaLook { used, limit, .. } = look;
        match (self.propose(Op::SetAlarm(command)), action) {
            (Ok(Ok(_)), AlarmAction::Activate) => warn!(
                used,
                limit,
                "the quota is full: raised the NOSPACE alarm, and writes that add data are refused; delete keys and compact"
            ),
            (Ok(Ok(_)), _) => info!(
                used,
                limit, "a tenth of the quota is free: cleared the NOSPACE alarm"
            ),
            (Err(HostError::Stopped), _) => {}
            (Ok(Err(error)), _) => {
                warn!(%error, used, limit, "cannot update the NOSPACE alarm; retrying")
            }
            (Err(error), _) => {
                warn!(%error, used, limit, "cannot update the NOSPACE alarm; retrying")
            }
        }
    }
}
