//! Waits for a leader and publishes the client URLs when a node starts, and hands leadership over when it stops.

use std::sync::mpsc;
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

use multiraft::{GroupStatus, HostError};
use raft_log::GroupId;
use tracing::info;

use crate::Node;
use crate::keyspaces::keyspace::Keyspace;
use crate::keyspaces::rests::{self, LEADER_POLL};
use crate::membership::publish::Publisher;
use flotilla_local::config::DATA_GROUP;
use flotilla_local::error::NodeError;
use flotilla_proto::command::PublishMember;

/// How long a start waits for a leader, and a stop for another one, in polls: five seconds.
const LEADER_POLLS_MAX: u32 = 5_000;
/// How often a start that waits asks whether it is to go on.
const STOP_POLL: Duration = Duration::from_millis(50);

impl Node {
    /// Tells all members by a log entry where this one serves clients, unless applied state says so already; it tries
    /// until it succeeds. The receiver gets a message, or is dropped, when that is done.
    pub fn publish(&mut self, client_urls: Vec<String>) -> Result<mpsc::Receiver<()>, NodeError> {
        let member = self.identity.member;
        let known = self.keyspace.store.member(member);
        let row = PublishMember {
            id: member.0,
            name: self.config.name.clone(),
            client_urls,
            store: self.identity.store.0,
            ..known.clone().unwrap_or_else(|| PublishMember {
                peer_urls: self.peers.get(member).unwrap_or_default().peer_urls,
                ..PublishMember::default()
            })
        };
        let (done, receiver) = mpsc::channel();
        if known.as_ref() != Some(&row) {
            let publisher = Publisher::start(self.handle.clone(), row, done);
            let dir = &self.config.data_dir;
            self.running.publisher = Some(publisher.map_err(|error| {
                NodeError::io(
                    "cannot start the thread that publishes the client URLs of",
                    dir,
                    error,
                )
            })?);
        }
        Ok(receiver)
    }

    /// Blocks until a linearizable read succeeds: the member leads or has a leader, and has applied what its log holds.
    /// Without a leader it gives up after a few seconds and says false; serving then is still of use to whoever asks
    /// for the status or reads what may be stale. A leader that cannot apply its log says true: its requests fail with the reason.
    pub fn wait_until_serving(&self) -> Result<bool, NodeError> {
        let served = self.wait_until_serving_unless(&mut || false)?;
        Ok(served.unwrap_or(false))
    }

    /// As [`Node::wait_until_serving`], but gives up with `None` when `is_told`, asked every now and then, says so. A member that
    /// is to get its state from a leader waits for as long as there is none.
    pub fn wait_until_serving_unless(
        &self,
        is_told: &mut dyn FnMut() -> bool,
    ) -> Result<Option<bool>, NodeError> {
        let outcome = self.wait_for_group(DATA_GROUP, is_told)?;
        if let Some(Err(HostError::Damaged(cause))) = &outcome
            && !self.context.config.read_only
            && flotilla_local::files::engine::is_restorable(&self.log, &self.snapshots)?
        {
            // The next start repairs everything.
            return Err(flotilla_local::files::engine::replay_failed(
                self.engine.as_ref(),
                cause.to_string(),
            ));
        }
        Ok(outcome.map(|outcome| outcome != Err(HostError::Timeout)))
    }

    /// The same for any group of this member. The inner error is a timeout, or says why the group is stuck.
    pub(crate) fn wait_for_group(
        &self,
        group: GroupId,
        is_told: &mut dyn FnMut() -> bool,
    ) -> Result<Option<Result<(), HostError>>, NodeError> {
        for _ in 0..LEADER_POLLS_MAX {
            let (sender, receiver) = mpsc::channel();
            self.handle
                .read_barrier(group, Box::new(move |done| drop(sender.send(done))));
            let answer = loop {
                match receiver.recv_timeout(STOP_POLL) {
                    Ok(answer) => break answer,
                    Err(RecvTimeoutError::Timeout) if is_told() => return Ok(None),
                    Err(RecvTimeoutError::Timeout) => {}
                    Err(RecvTimeoutError::Disconnected) => {
                        return Err(NodeError::Host(
                            "it stopped before it began serving".to_owned(),
                        ));
                    }
                }
            };
            match answer {
                Ok(()) => {
                    // The first look came before the election, and must not be the verdict on a member that is ready.
                    if self.running.keeper.is_some() {
                        self.monitor.look();
                    }
                    return Ok(Some(Ok(())));
                }
                // The host itself has waited for a leader.
                Err(HostError::Timeout) => break,
                Err(error) if error.is_stuck() => return Ok(Some(Err(error))),
                Err(HostError::NotLeader(_) | HostError::LeaderChanged) => {
                    std::thread::park_timeout(LEADER_POLL);
                }
                Err(error) => {
                    let cause = self
                        .handle
                        .failure()
                        .map_or_else(|| error.to_string(), str::to_owned);
                    return Err(flotilla_local::files::engine::replay_failed(
                        self.engine.as_ref(),
                        cause,
                    ));
                }
            }
        }
        Ok(Some(Err(HostError::Timeout)))
    }

    /// Hands the leadership of each group over to a voter that can be reached, where this member leads, so that nobody waits
    /// for an election when it stops. Gives up on a voter after an election timeout, and after five seconds in any case.
    /// What leases have left is recorded before that, in half a second at most, also where there is nobody else to lead.
    pub fn hand_over(&self) {
        let led = self.led_keyspaces();
        if self.context.config.is_embedded()
            && !self.context.is_frozen()
            && self.peers.ids().len() <= 1
        {
            rests::record_exactly(&led, &self.handle);
        }
        rests::record(
            led.into_iter()
                .map(|keyspace| keyspace.local.lessor)
                .collect(),
        );
        let mut polls = u64::from(LEADER_POLLS_MAX);
        let mut led = self.led();
        for to in self.running.network.linked() {
            for status in led.iter().filter(|(_, status)| status.voters.contains(&to)) {
                self.handle.transfer(status.0, to);
            }
            for _ in 0..self.config.election_ms.min(polls) {
                if led.is_empty() {
                    break;
                }
                polls -= 1;
                std::thread::park_timeout(LEADER_POLL);
                let still = self.led();
                for (group, _) in led
                    .iter()
                    .filter(|(one, _)| !still.iter().any(|(other, _)| one == other))
                {
                    info!(%group, "transferred leadership");
                }
                led = still;
            }
        }
    }

    /// The keyspaces that this member leads.
    fn led_keyspaces(&self) -> Vec<Keyspace> {
        let groups = self.handle.groups().into_iter();
        let is_led = |group: &GroupId| {
            let status = self.handle.status(*group);
            status.is_some_and(|status| status.leader == Some(status.node))
        };
        let led = groups.filter(is_led).filter_map(|group| match group {
            DATA_GROUP => Some(self.keyspace.clone()),
            other => self.running.hosted.get(other),
        });
        led.collect()
    }

    /// The groups that this member leads and that have somebody else to lead them.
    fn led(&self) -> Vec<(GroupId, GroupStatus)> {
        let groups = self.handle.groups().into_iter();
        let statuses = groups.filter_map(|group| Some((group, self.handle.status(group)?)));
        let is_led =
            |status: &GroupStatus| status.leader == Some(status.node) && status.voters.len() > 1;
        statuses.filter(|(_, status)| is_led(status)).collect()
    }
}
