//! Cuts all keyspaces at one instant: the cut has every write that was acknowledged before it, and none that started after it.
//!
//! 1. The leader of each etcd and Consul keyspace reports its term and last index, and defers proposals.
//! 2. This member allocates a timestamp for the ranged keyspaces. That is the instant.
//! 3. Each leader resumes, and reports the same position again. A read barrier then proves that it still led, and the index commits.
//!
//! Step 3 is the proof. The pause only makes it likely to succeed, so no clock matters.

use std::time::Duration;

use bytes::Bytes;
use multiraft::forward::CallReply;
use multiraft::ranged::{Timestamp, together};
use multiraft::{HostError, HostHandle, Reply, reply};
use prost::Message;
use raft_log::{GroupId, Index, Term};

use crate::ranged::{MAP_GROUP, Ranges};
use flotilla_keyspace::mvcc::KvStateMachine;
use flotilla_proto::backup::Position;
use flotilla_proto::peer::{RangeCall, range_call::BackupOp as Op};

/// The wait for a leader's last entry to commit.
const COMMIT_WAIT: Duration = Duration::from_secs(5);
/// The wait for it to be applied, behind a large command.
const APPLY_WAIT: Duration = Duration::from_secs(600);

/// One instant of a cluster.
#[derive(Clone, Debug)]
pub struct Cut {
    /// The last entry of each group.
    pub positions: Vec<Position>,
    /// The ranged transactions below it belong to the cut.
    pub timestamp: Timestamp,
    /// The time of day, just after the instant.
    pub time: Duration,
}

/// Why an attempt to cut has failed.
#[derive(Clone, Debug)]
pub enum CutError {
    /// The group appended an entry during the pause, or changed its leader.
    Changed(GroupId),
    /// The group, which may be the range directory, did not respond.
    Unavailable(GroupId, HostError),
}

impl Ranges {
    /// Responds to a call of a member that serves a backup, which may be this one. It does not block.
    pub(crate) fn answer_backup(&self, group: GroupId, op: Op, reply: CallReply) {
        match op {
            Op::Pause(pause) => {
                let position = |(term, index): (Term, Index)| Position {
                    index: index.0,
                    term: term.0,
                    ..Position::default()
                };
                let respond: Reply<(Term, Index)> = Box::new(move |last| {
                    reply(last.ok().map(|last| position(last).encode_to_vec().into()));
                });
                self.shared.handle.pause(group, pause, respond);
            }
            Op::Holds(holds) => {
                for (group, after) in holds.groups.into_iter().zip(holds.indexes) {
                    self.shared.handle.retain_log(GroupId(group), Index(after));
                }
                reply(Some(Bytes::new()));
            }
        }
    }

    /// One attempt to cut these groups and all ranged keyspaces.
    pub async fn cut(&self, groups: &[GroupId]) -> Result<Cut, CutError> {
        let no_oracle = || CutError::Unavailable(MAP_GROUP, HostError::NotLeader(None));
        // Writers must not wait for a leader of another group, nor for the oracle's first reservation after a rest.
        self.ask_all(groups, HostHandle::read_barrier).await?;
        self.timestamp().await.ok_or_else(no_oracle)?;
        let paused = self.pause(groups, true).await;
        let timestamp = match paused {
            Ok(_) => self.timestamp().await,
            Err(_) => None,
        };
        let time = self.shared.runtime.today();
        let resumed = self.pause(groups, false).await;
        let (positions, resumed, timestamp) = (paused?, resumed?, timestamp.ok_or_else(no_oracle)?);
        self.ask_all(groups, HostHandle::read_barrier).await?;
        for (place, group) in groups.iter().enumerate() {
            if positions[place] != resumed[place] || !self.commits(*group, positions[place]).await?
            {
                return Err(CutError::Changed(*group));
            }
        }
        Ok(Cut {
            positions,
            timestamp,
            time,
        })
    }

    /// Sends a request to each group before it waits for any response.
    async fn ask_all<T: Send + 'static>(
        &self,
        groups: &[GroupId],
        send: impl Fn(&HostHandle<KvStateMachine>, GroupId, Reply<T>),
    ) -> Result<Vec<T>, CutError> {
        let ask = |group: &GroupId| {
            let (sender, receiver) = reply::channel();
            send(
                &self.shared.handle,
                *group,
                Box::new(move |response| sender.send(response)),
            );
            receiver
        };
        let responses: Vec<_> = self
            .shared
            .handle
            .at_once(|| groups.iter().map(ask).collect());
        let responses = together(responses).await.into_iter().zip(groups);
        let responses = responses.map(|(response, group)| {
            let response = response.unwrap_or(Err(HostError::Stopped));
            response.map_err(|error| CutError::Unavailable(*group, error))
        });
        responses.collect()
    }

    /// A leader's last entry is always of its own term.
    async fn pause(&self, groups: &[GroupId], pause: bool) -> Result<Vec<Position>, CutError> {
        let backup_op = Some(Op::Pause(pause));
        let call = Bytes::from(
            RangeCall {
                backup_op,
                ..RangeCall::default()
            }
            .encode_to_vec(),
        );
        let responses = self
            .ask_all(groups, |host, group, reply| {
                host.call_leader(group, call.clone(), reply)
            })
            .await?;
        let decode = |(response, group): (Bytes, &GroupId)| {
            Position::decode(response).map_err(|_| CutError::Changed(*group))
        };
        responses.into_iter().zip(groups).map(decode).collect()
    }

    /// Waits until this member has applied a leader's entry. False if another term has begun.
    async fn commits(&self, group: GroupId, last: Position) -> Result<bool, CutError> {
        let (runtime, began) = (&self.shared.runtime, self.shared.runtime.now());
        loop {
            let status = self.shared.handle.status(group).unwrap_or_default();
            if status.term.0 != last.term || status.applied.0 >= last.index {
                return Ok(status.term.0 == last.term);
            }
            let is_applying =
                status.commit.0 >= last.index && !self.shared.disk.engine.out_of_space();
            let wait = if is_applying { APPLY_WAIT } else { COMMIT_WAIT };
            if runtime.since(began) >= wait || !runtime.sleep(Duration::from_millis(1)).await {
                return Err(CutError::Unavailable(group, HostError::Timeout));
            }
        }
    }
}
