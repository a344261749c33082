//! Cuts all keyspaces at one instant: the cut has every write that was acknowledged before it, and none that started after it.
//!
//! 1. The leader of each etcd and Consul keyspace reports its term and last index, and defers proposals.
//! 2. This member allocates a timestamp for the ranged keyspaces. That is the instant.
//! 3. Each leader resumes, and reports the same position again. A read barrier then proves that it still led, and the index commits.
//!
//! Step 3 is the proof. The pause only makes it likely to succeed, so no clock matters.

use std::time::Duration;

use multiraft::forward::CallReply;
use multiraft::{HostHandle, Reply};
use prost::Message;
use raft_log::{GroupId, Index, Term};

use super::{Backups, CallError, HOST_WAIT, Result, ask, sleep, unavailable};
use crate::clock::{now, today};
use crate::config::DATA_GROUP;
use crate::health::backups::DEFAULT;
use crate::levels::Level;
use crate::roster::Roster;
use crate::wait::block_on;
use flotilla_keyspace::mvcc::KvStateMachine;
use flotilla_proto::backup::peer_call::Op;
use flotilla_proto::backup::{Cut, Keyspace, Kind, Member, PeerCall, Position};
use flotilla_proto::command::KeyspaceKind;

/// Attempts of one call. Writers run between two of them.
const ATTEMPTS_MAX: usize = 5;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(100);

/// Responds to another member's call, or to this one's. It does not block.
pub(crate) fn answer(
    handle: &HostHandle<KvStateMachine>,
    group: GroupId,
    op: Op,
    reply: CallReply,
) {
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
            handle.pause(group, pause, respond);
        }
        Op::Holds(holds) => {
            for (group, after) in holds.groups.into_iter().zip(holds.indexes) {
                handle.retain_log(GroupId(group), Index(after));
            }
            reply(Some(bytes::Bytes::new()));
        }
    }
}

impl Backups {
    /// The cluster and its keyspaces, without positions.
    pub(super) fn describe(&self) -> Result<Cut> {
        let mut keyspaces = vec![Keyspace {
            name: DEFAULT.to_owned(),
            id: DATA_GROUP.0,
            ..Keyspace::default()
        }];
        self.catch_up(&keyspaces[0])?;
        let registered = self.registry.keyspaces();
        keyspaces.extend(registered.values().filter_map(|one| {
            let kind = match one.kind() {
                KeyspaceKind::Etcd => Kind::Etcd,
                KeyspaceKind::Consul => Kind::Consul,
                KeyspaceKind::Map => return None,
            };
            Some(Keyspace {
                name: one.name.clone(),
                kind: kind.into(),
                id: one.group,
                ..Keyspace::default()
            })
        }));
        keyspaces.sort_by_key(|one| one.id);
        keyspaces.extend(block_on(self.ranges.open_keyspaces())?);
        let members = Roster::of(&self.registry, &self.peers).members.into_iter();
        let members = members.map(|one| Member {
            id: one.id.0,
            name: one.name,
            store: match one.id == self.context.member {
                true => self.store,
                false => one.store.map_or(0, |store| store.0),
            },
        });
        let is_unfinished = self.ranges.lacks_restored_keyspaces();
        Ok(Cut {
            cluster: self.cluster,
            members: members.collect(),
            time_ms: u64::try_from(today().as_millis()).unwrap_or(u64::MAX),
            timestamp: 0,
            keyspaces,
            level: Level::NEWEST.0,
            unfinished: self.context.unfinished.clone().filter(|_| is_unfinished),
        })
    }

    pub(super) fn cut(&self) -> Result<Cut> {
        if let Some(member) = self.ranges.disk().member.member_below(Level::BACKUPS) {
            return Err(CallError::Refused(format!(
                "member {member} runs an older version: upgrade it, or save each keyspace with `flotilla snapshot save`"
            )));
        }
        let mut changed = String::new();
        for _ in 0..ATTEMPTS_MAX {
            match self.try_cut()? {
                Ok(cut) => return Ok(cut),
                Err(name) => changed = name,
            }
            sleep(ATTEMPT_PAUSE);
        }
        Err(CallError::Unavailable(format!(
            "{changed} changed during each of {ATTEMPTS_MAX} attempts to cut"
        )))
    }

    /// The inner error names the part that changed meanwhile.
    fn try_cut(&self) -> Result<std::result::Result<Cut, String>> {
        let before = self.describe()?;
        let linear = before
            .keyspaces
            .partition_point(|one| one.kind() != Kind::Ranged);
        let linear = &before.keyspaces[..linear];
        // The first timestamp after a rest waits for a reservation, and no writer should wait with it.
        let no_oracle = || CallError::Unavailable("the range directory has no leader".to_owned());
        block_on(self.ranges.timestamp()).ok_or_else(no_oracle)?;
        let paused = self.pause(linear, true);
        let timestamp = paused
            .is_ok()
            .then(|| block_on(self.ranges.timestamp()))
            .flatten();
        let time = today();
        let resumed = self.pause(linear, false);
        let (paused, resumed, timestamp) = (paused?, resumed?, timestamp.ok_or_else(no_oracle)?);
        let barriers = linear
            .iter()
            .map(|one| ask(|done| self.handle.read_barrier(GroupId(one.id), done)));
        for (place, barrier) in barriers.collect::<Vec<_>>().into_iter().enumerate() {
            let (keyspace, last) = (&linear[place], paused[place]);
            barrier().map_err(|error| unavailable(keyspace, error))?;
            if last != resumed[place] || !self.commits(keyspace, last)? {
                return Ok(Err(format!("the keyspace {:?}", keyspace.name)));
            }
        }
        let mut cut = self.describe()?;
        if cut.keyspaces != before.keyspaces {
            return Ok(Err("the list of keyspaces".to_owned()));
        }
        let ranged = Position {
            index: timestamp.0,
            ..Position::default()
        };
        for (place, keyspace) in cut.keyspaces.iter_mut().enumerate() {
            keyspace.at = Some(paused.get(place).copied().unwrap_or(ranged));
        }
        cut.timestamp = timestamp.0;
        cut.time_ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        Ok(Ok(cut))
    }

    /// Asks all leaders at once. A leader's last entry is always of its own term.
    fn pause(&self, keyspaces: &[Keyspace], pause: bool) -> Result<Vec<Position>> {
        let op = Some(Op::Pause(pause));
        let call = bytes::Bytes::from(PeerCall { op }.encode_to_vec());
        let send = |one: &Keyspace| {
            let (group, call) = (GroupId(one.id), call.clone());
            ask(move |reply| self.handle.call_leader(group, call, reply))
        };
        let responses: Vec<_> = self.handle.at_once(|| keyspaces.iter().map(send).collect());
        let positions = responses
            .into_iter()
            .zip(keyspaces)
            .map(|(response, keyspace)| {
                let response = response().map_err(|error| unavailable(keyspace, error))?;
                Position::decode(response).map_err(|error| unavailable(keyspace, error))
            });
        positions.collect()
    }

    /// Waits until this member has applied a leader's entry. False if another term has begun.
    fn commits(&self, keyspace: &Keyspace, last: Position) -> Result<bool> {
        let began = now();
        while now() - began < HOST_WAIT {
            let status = self.handle.status(GroupId(keyspace.id)).unwrap_or_default();
            if status.term.0 != last.term || status.applied.0 >= last.index {
                return Ok(status.term.0 == last.term);
            }
            sleep(Duration::from_millis(1));
        }
        Err(unavailable(keyspace, "its last entry does not commit"))
    }
}
