//! What is known at one moment, as the rules see it. Numbers that count go on from the start of the process.

use std::collections::BTreeMap;
use std::time::Duration;

use flotilla_keyspace::durations::Spread;
use flotilla_proto::etcdserverpb::AlarmType;
use raft_log::{GroupId, NodeId};

use super::backups::BackupSample;
use super::redundancy::Redundancy;
use super::report::{Report, Settings};
use crate::health::quorum::RangedCondition;

/// A moment on two clocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moment {
    /// Time since any moment; it never goes back.
    pub up: Duration,
    /// Time since 1970.
    pub date: Duration,
}

impl Moment {
    /// So much later.
    #[must_use]
    pub fn after(self, time: Duration) -> Self {
        Self {
            up: self.up + time,
            date: self.date + time,
        }
    }
}

/// The two running members at the ends of a link, and whether it is down. Otherwise it is lossy.
pub type BadLink = ([NodeId; 2], bool);

/// All that a member knows of itself and its cluster.
#[derive(Clone, Debug, Default)]
pub struct Sample {
    /// This member.
    pub me: NodeId,
    /// Without a leader for so long a member campaigns.
    pub election: Duration,
    /// All members, this one included.
    pub members: Vec<MemberSample>,
    /// The default keyspace first.
    pub keyspaces: Vec<KeyspaceSample>,
    /// The first few ranges without a leader that answers, of those in which this member votes or that have lost their majority.
    pub leaderless_ranges: Vec<GroupId>,
    /// Of all keyspaces but the default one, and of the range directory.
    pub redundancy: Vec<Redundancy>,
    /// The ranged keyspaces whose restore has not finished.
    pub restoring: Vec<String>,
    /// The cluster was restored from a backup, and lacks its ranged keyspaces.
    pub lacks_restored_keyspaces: bool,
    /// The state of the ranged keyspaces.
    pub ranged: RangedCondition,
    /// The zones without which a group has no majority, each with the groups that would stop.
    pub vital_zones: Vec<(String, String)>,
    /// The voters that this member knows to be catching up in some group, itself included.
    pub lagging: Vec<NodeId>,
    /// The listed peer URLs of this member and those that it advertises, if they differ.
    pub moved: Option<[String; 2]>,
    /// Those that should be equal on all members.
    pub settings: Settings,
    /// Damage in a table of the engine.
    pub damage: Option<String>,
    /// Of the whole cluster.
    pub bad_links: Vec<BadLink>,
    /// How long syncs of the log took.
    pub syncs: Spread,
    /// How long flushes of the engine took.
    pub flushes: Spread,
    /// How long writes took, where a program makes them itself.
    pub puts: Spread,
    /// Bytes that the disk has left, and all that it has.
    pub disk: Option<(u64, u64)>,
    /// When the latest backup of the default keyspace completed, or since when there was none.
    pub backup_at: Duration,
    /// The same for every keyspace.
    pub backups: Vec<BackupSample>,
    /// Numbers of the front ends.
    pub figures: Figures,
}

/// A member, as this one sees it.
#[derive(Clone, Debug, Default)]
pub struct MemberSample {
    /// Its id.
    pub id: NodeId,
    /// Its name, or its id while it has none.
    pub name: String,
    /// It counts in decisions.
    pub votes: bool,
    /// Where clients are told to connect.
    pub client_urls: Vec<String>,
    /// Messages can be sent to it.
    pub linked: bool,
    /// Why not.
    pub trouble: Option<String>,
    /// What it said last, and how long ago. Versions without reports say nothing.
    pub heard: Option<(Duration, Report)>,
    /// Entries of its leaders that it does not have yet, where that is known.
    pub behind: Option<u64>,
    /// Round trips to it, and those that were slow.
    pub trips: (u64, u64),
    /// The newest of them.
    pub round_trip: Option<Duration>,
    /// Snapshots that it has taken from this member.
    pub snapshots_taken: u64,
    /// Snapshots that did not get to it since.
    pub snapshots_failed: u64,
    /// It is far behind, or is being repaired, in a group in which it votes.
    pub is_catching_up: bool,
}

/// A keyspace on this member.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct KeyspaceSample {
    /// Its name.
    pub name: String,
    /// The leader of its group, if there is one.
    pub leader: Option<NodeId>,
    /// The term of the group.
    pub term: u64,
    /// The voters of the group.
    pub voters: Vec<NodeId>,
    /// How often a leader was seen to begin.
    pub leader_changes: u64,
    /// Alarms by name, and of whom; nobody where it is the cluster's.
    pub alarms: Vec<(AlarmType, Option<NodeId>)>,
    /// Bytes that count for the quota.
    pub bytes: u64,
    /// Those of them that are in use.
    pub bytes_in_use: u64,
    /// 0 for none.
    pub quota_bytes: u64,
    /// Its log or its state is being taken from the other members.
    pub repairs: bool,
    /// History before this revision is gone.
    pub compacted: i64,
    /// Ranges read, and keys written and deleted.
    pub reads: u64,
    /// Keys written and deleted.
    pub writes: u64,
}

/// Numbers that front ends know. Without a front end there are none.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Figures {
    /// Calls by method.
    pub calls: Vec<CallFigures>,
    /// How long writes of clients took.
    pub puts: Spread,
    /// Proposals that got no answer of the state machine.
    pub proposals_failed: u64,
    /// Certificates by the address that they protect, and when each ends: time since 1970.
    pub certificates: Vec<(String, Duration)>,
    /// How often a backup is expected.
    pub backup_every: Option<Duration>,
    /// Revisions that the slowest watcher has not got yet.
    pub watcher_behind: u64,
    /// Memory of the process in bytes.
    pub memory_bytes: u64,
}

/// Calls of one method.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CallFigures {
    /// Its name.
    pub method: &'static str,
    /// All that have ended.
    pub all: u64,
    /// Those that failed, and not by the client's fault.
    pub failed: u64,
    /// Those that took more than 150 ms.
    pub slow: u64,
}

impl CallFigures {
    /// The calls of a method.
    #[must_use]
    pub fn of(method: &'static str, all: u64, failed: u64, slow: u64) -> Self {
        Self {
            method,
            all,
            failed,
            slow,
        }
    }
}

/// A member that tells of itself each second is silent after so long.
const SILENT_AFTER: Duration = Duration::from_secs(5);

impl MemberSample {
    /// Whether it does not answer.
    #[must_use]
    pub fn is_silent(&self, me: NodeId) -> bool {
        let is_late = |(age, _): &(Duration, Report)| *age > SILENT_AFTER;
        self.id != me && (!self.linked || self.heard.as_ref().is_some_and(is_late))
    }

    /// Whether it can stand in for a member that fails.
    pub fn is_ready(&self, me: NodeId) -> bool {
        !self.is_silent(me) && !self.is_catching_up
    }
}

impl Sample {
    /// The keyspaces, to be found by their names.
    pub fn by_name(&self) -> BTreeMap<&str, &KeyspaceSample> {
        let keyspaces = self.keyspaces.iter();
        keyspaces.map(|one| (one.name.as_str(), one)).collect()
    }

    /// The member of an id.
    #[must_use]
    pub fn member(&self, id: NodeId) -> Option<&MemberSample> {
        self.members.iter().find(|member| member.id == id)
    }

    /// The name of a member, or its id.
    #[must_use]
    pub fn name(&self, id: NodeId) -> String {
        self.member(id)
            .map_or_else(|| format!("{:x}", id.0), |member| member.name.clone())
    }

    /// Voters, and those of them that answer.
    #[must_use]
    pub fn voters(&self) -> (usize, usize) {
        let voters = || self.members.iter().filter(|member| member.votes);
        let answer = voters().filter(|member| !member.is_silent(self.me));
        (voters().count(), answer.count())
    }

    /// How many members may fail before some group loses its majority, and a name for that group.
    pub(super) fn weakest(&self) -> (usize, &str) {
        let voters = || self.members.iter().filter(|member| member.votes);
        let ready = voters().filter(|member| member.is_ready(self.me));
        let mut ready: Vec<_> = ready.map(|member| member.id).collect();
        // The member that fails may be a relay, so only one end of a bad link counts.
        for ([a, b], _) in &self.bad_links {
            if ready.contains(a) {
                ready.retain(|id| id != b);
            }
        }
        let default = ready.len().saturating_sub(voters().count() / 2 + 1);
        let weaker = self.redundancy.iter().filter(|one| one.may_fail < default);
        let weakest = weaker.min_by_key(|one| one.may_fail);
        weakest.map_or((default, "the cluster"), |one| (one.may_fail, &one.title))
    }
}
