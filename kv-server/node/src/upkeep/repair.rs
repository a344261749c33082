//! Runs corruption checks, and replaces this member's state with the leader's if a check finds it corrupt.

use bytes::Bytes;
use multiraft::HostError;
use multiraft::store_members::is_store;
use raft_log::NodeId;
use tracing::{debug, error, warn};

use super::Rounds;
use crate::keyspaces::replica::GroupReplica;
use flotilla_keyspace::Replica;
use flotilla_keyspace::lease::{decode_answer, encode_call};
use flotilla_keyspace::upkeep::{Finding, RebuildAct, RebuildLook};
use flotilla_proto::command::{CheckState, SetAlarm, command::Op};
use flotilla_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, alarm_request::AlarmAction,
};
use flotilla_proto::peer::{SendState, lease_call};

/// What became of what the rebuild of this member's state asked for.
pub(super) enum News {
    /// The leader answers whether it begins to send a snapshot.
    Answered(bool),
    /// One has taken the place of the state, or will not, after the request of this number.
    Over { request: u64, is_replaced: bool },
}

impl Rounds {
    /// Asks for a comparison of all members' states when it is time, and raises alarms for what was found.
    pub(super) fn compare_states(&mut self) {
        let now = self.begun.elapsed();
        let mut status = self.status();
        status.learners.retain(|id| !is_store(*id));
        let leads = status.leader == Some(status.node);
        let members = status.voters.len() + status.learners.len();
        let mut reports = self.parts.reports.lock();
        if reports.is_due(now, leads, members, status.applied) {
            drop(reports);
            if let Err(error) = self.propose(Op::CheckState(CheckState {})) {
                return debug!(%error, "cannot start a corruption check now");
            }
            reports = self.parts.reports.lock();
            // What is published may be older than the answer.
            let asked = self.status().applied.max(status.applied.next());
            reports.asked(asked);
        }
        if !leads {
            return reports.abandon();
        }
        let members = status.voters.iter().chain(&status.learners).copied();
        let doubted: Vec<_> = members.filter(|id| self.found_wrong(*id)).collect();
        let findings = reports.judge(now, &status.voters, &status.learners, &doubted);
        drop(reports);
        for finding in findings {
            match finding {
                Finding::Equal(index) => debug!(%index, "all members have the same state"),
                Finding::Minority(index, members) => {
                    for member in members {
                        error!(%index, %member, "the state of a member differs from the majority's");
                        self.set_corrupt(member, AlarmAction::Activate);
                    }
                }
                Finding::Recovered(index, members) => {
                    for member in members {
                        warn!(%index, %member, "the state of a member matches the majority's again");
                        self.set_corrupt(member, AlarmAction::Deactivate);
                    }
                }
                Finding::NoMajority(index) => {
                    let group = self.parts.replica.group;
                    error!(
                        %index,
                        %group,
                        "the states of members differ, and none has a majority; see \"When members differ\" in docs/manual/recover.md"
                    );
                    self.set_corrupt(NodeId(0), AlarmAction::Activate);
                }
            }
        }
    }

    /// Whether the alarm CORRUPT is raised for a member, and then whether a comparison raised it.
    fn corrupt(&self, member: NodeId) -> Option<bool> {
        self.parts.store.alarm(AlarmMember {
            member_id: member.0,
            alarm: AlarmType::Corrupt.into(),
        })
    }

    /// A comparison found the member's state wrong, while the majority's is right.
    fn found_wrong(&self, member: NodeId) -> bool {
        self.corrupt(member) == Some(true) && self.corrupt(NodeId(0)).is_none()
    }

    /// Raises or clears the alarm CORRUPT; for member 0, that of the whole cluster.
    fn set_corrupt(&mut self, member: NodeId, action: AlarmAction) {
        let request = AlarmRequest {
            action: action.into(),
            member_id: member.0,
            alarm: AlarmType::Corrupt.into(),
        };
        let command = SetAlarm {
            request: Some(request),
            automatic: true,
        };
        if let Err(error) = self.propose(Op::SetAlarm(command)) {
            error!(%error, %member, "cannot update the CORRUPT alarm; the next corruption check retries");
        }
    }

    /// A member whose data is wrong serves nobody, and leads nobody: it would give its data to others. So it does not
    /// record either what its leases have left.
    pub(super) fn watch_quarantine(&mut self) {
        let status = self.status();
        let quarantined = self.corrupt(self.parts.member).is_some();
        if quarantined && !self.quarantined {
            error!(
                "the CORRUPT alarm is raised for this member: it refuses client requests from now on; if a corruption check raised the \
                 alarm, the member replaces its data with the leader's"
            );
        } else if self.quarantined && !quarantined {
            warn!("the CORRUPT alarm of this member is cleared: it serves clients again");
        }
        if quarantined && status.leader == Some(status.node) {
            let others = status.voters.iter().filter(|voter| **voter != status.node);
            if let Some(to) = others.copied().find(|voter| self.corrupt(*voter).is_none()) {
                self.parts.replica.hand_over(to);
            }
        }
        self.quarantined = quarantined;
    }

    /// Gets the state anew that a comparison found wrong.
    pub(super) fn rebuild(&mut self) {
        let now = self.begun.elapsed();
        while let Ok(news) = self.news.1.try_recv() {
            match news {
                News::Answered(begins) => self.rebuild.answered(now, begins),
                News::Over {
                    request,
                    is_replaced,
                } => {
                    if is_replaced {
                        if let Err(error) = self.parts.engine.persist() {
                            // The next write meets the same error and stops the member.
                            return error!(%error, "cannot persist the data that this member received from the leader");
                        }
                        warn!(
                            "this member's data has been replaced with the leader's; comparing it with the other members'"
                        );
                        self.rebuild.replaced(now);
                    }
                    if request == self.requests {
                        self.parts.reports.be_silent(false);
                    }
                }
            }
        }
        let status = self.status();
        let look = RebuildLook {
            wrong: self.found_wrong(self.parts.member),
            follows: status.leader.is_some_and(|leader| leader != status.node),
            waits: status.wants_state_above.is_some(),
        };
        let GroupReplica { handle, group } = &self.parts.replica;
        let news = self.news.0.clone();
        match self.rebuild.look(now, look) {
            None => {}
            Some(RebuildAct::Begin) => {
                warn!(
                    "this member stops applying entries until its data has been replaced with the leader's"
                );
                self.requests += 1;
                self.parts.reports.be_silent(true);
                let request = self.requests;
                let reply = Box::new(move |replaced: Result<(), HostError>| {
                    let is_replaced = replaced.is_ok();
                    // Who is not there any more needs no news.
                    drop(news.send(News::Over {
                        request,
                        is_replaced,
                    }));
                });
                handle.replace_state(*group, reply);
            }
            Some(RebuildAct::Ask) => {
                let wanted = SendState {
                    member: self.parts.member.0,
                    above: status.wants_state_above.unwrap_or_default().0,
                };
                let reply = Box::new(move |answer: Result<Bytes, HostError>| {
                    if let Some(begins) = answer.ok().and_then(decode_answer) {
                        drop(news.send(News::Answered(begins == 1)));
                    }
                });
                let call = encode_call(lease_call::Op::SendState(wanted));
                handle.call_leader(*group, call, reply);
            }
            Some(RebuildAct::CallOff) => handle.keep_state(*group),
            Some(RebuildAct::Compare) => {
                if let Err(error) = self.propose(Op::CheckState(CheckState {})) {
                    debug!(%error, "cannot start a corruption check now; retrying");
                }
            }
            Some(RebuildAct::GiveUp) => error!(
                "this member's data could not be replaced with the leader's, or differed again afterwards: replace this member with a \
                 new one that has an empty data directory"
            ),
        }
    }
}
