//! Gathers what a node knows of itself and of the other members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use multiraft::{GroupStatus, HostHandle};
use raft_log::{GroupId, NodeId};

use super::redundancy::{Census, Redundancy};
use super::report::Report;
use super::standby::{Lags, Standbys};
use super::{BadLink, KeyspaceSample, MemberSample, Sample, Source, lock};
use crate::health::quorum::KeyspaceQuorums;
use crate::health::quorum::Summary;
use crate::keyspaces::keyspace::{Keyspace as Parts, NodeContext};
use crate::keyspaces::reconciler::Hosted;
use crate::sharding::Sharding;
use flotilla_keyspace::mvcc::{KvStateMachine, MAP_NAME};
use flotilla_keyspace::{FIRST_RANGE, MAP_GROUP};
use flotilla_local::membership::peers::PeerBook;
use flotilla_local::membership::roster::Roster;
use flotilla_local::support::clock::now;

/// What a leader says of others counts for so long.
const TOLD_FOR: Duration = Duration::from_secs(5);
/// A voter that lacks an entry for a shorter time has only had a slow sync.
const LAG_WINDOW_MIN: Duration = Duration::from_secs(1);
/// Ranges without a leader that get an alert each: thousands can lose theirs together.
const LEADERLESS_MAX: usize = 4;

/// What a member knows of another one by their link.
#[derive(Clone, Debug, Default)]
pub(crate) struct Other {
    pub(crate) linked: bool,
    pub(crate) trouble: Option<String>,
    pub(crate) trips: (u64, u64),
    pub(crate) round_trip: Option<Duration>,
    pub(crate) snapshots_taken: u64,
    pub(crate) snapshots_failed: u64,
}

/// The links to the other members.
pub(crate) trait Reach: Send + Sync {
    fn others(&self) -> BTreeMap<NodeId, Other>;

    fn bad_links(&self) -> Vec<BadLink>;

    /// Tells all of them how this one is.
    fn tell(&self, report: Vec<u8>);
}

/// The newest report of each other member.
#[derive(Default)]
pub(crate) struct Heard(Mutex<BTreeMap<NodeId, (Instant, Report)>>);

impl Heard {
    #[cfg_attr(
        not(feature = "net"),
        expect(dead_code, reason = "only members with others need it")
    )]
    /// Takes what a member says; it may say anything.
    pub(crate) fn take(&self, from: NodeId, report: &[u8]) {
        if let Some(report) = Report::read(report) {
            lock(&self.0).insert(from, (now(), report));
        }
    }
}

/// The parts of a node that are looked at.
pub(crate) struct Sources {
    pub(crate) context: Arc<NodeContext>,
    pub(crate) handle: HostHandle<KvStateMachine>,
    pub(crate) keyspace: Parts,
    pub(crate) hosted: Hosted,
    pub(crate) peers: Arc<PeerBook>,
    pub(crate) sharding: Sharding,
}

/// Everything that a sample is made of.
pub(crate) struct Known {
    pub(super) sources: Sources,
    pub(crate) heard: Arc<Heard>,
    pub(super) reach: OnceLock<Box<dyn Reach>>,
    /// The peer URLs that this member advertises.
    pub(super) own_urls: OnceLock<Vec<String>>,
    pub(super) begun: Instant,
    standbys: Mutex<Standbys>,
}

impl Source for Known {
    fn sample(&self) -> Sample {
        let Sources {
            context,
            keyspace,
            hosted,
            peers,
            ..
        } = &self.sources;
        let roster = Roster::of(&keyspace.store, peers);
        let mut keyspaces = vec![self.keyspace("default", keyspace)];
        for (name, row) in &*keyspace.store.keyspaces() {
            let parts = hosted.get(GroupId(row.group));
            keyspaces.extend(parts.map(|parts| self.keyspace(name, &parts)));
        }
        let Lags {
            of_others: behind,
            lagging,
            ..
        } = self.lags();
        let leads = keyspaces[0].leader == Some(context.member);
        let others = self.reach.get().map(|reach| reach.others());
        let others = others.unwrap_or_default();
        let mut heard = lock(&self.heard.0);
        // Those that have left say nothing any more.
        heard.retain(|id, _| roster.members.iter().any(|member| member.id == *id));
        let told = |id: NodeId| {
            // Of those that lead, the one that saw the member lag the most.
            let leaders = heard
                .values()
                .filter(|(at, report)| report.leads && at.elapsed() < TOLD_FOR);
            let lags = leaders.map(|(_, report)| {
                let lag = report.behind.iter().find(|one| one.member == id.0);
                lag.map_or(Some(0), |one| (one.entries > 0).then_some(one.entries))
            });
            lags.max().flatten()
        };
        let fresh = heard.values().filter(|(at, _)| at.elapsed() < TOLD_FOR);
        let reported = fresh.flat_map(|(_, report)| &report.lagging);
        let reported: BTreeSet<_> = reported.copied().map(NodeId).collect();
        let members = roster.members.iter().map(|member| {
            let other = others.get(&member.id).cloned().unwrap_or_default();
            let report = heard.get(&member.id);
            let own = behind.get(&member.id).copied();
            let mut sample = MemberSample {
                id: member.id,
                name: match member.name.as_str() {
                    "" => format!("{:x}", member.id.0),
                    name => name.to_owned(),
                },
                votes: member.votes,
                client_urls: member.client_urls.clone(),
                linked: other.linked,
                trouble: other.trouble,
                heard: report.map(|(at, report)| (at.elapsed(), report.clone())),
                behind: if leads {
                    Some(own.map_or(0, |lag| lag.entries))
                } else {
                    told(member.id).or(own.map(|lag| lag.entries))
                },
                trips: other.trips,
                round_trip: other.round_trip,
                snapshots_taken: other.snapshots_taken,
                snapshots_failed: other.snapshots_failed,
                is_catching_up: lagging.contains(&member.id) || reported.contains(&member.id),
            };
            // A new leader knows nothing about the log of a member that it has not heard from.
            if own.is_some_and(|lag| lag.is_unconfirmed) && sample.is_silent(context.member) {
                sample.behind = told(member.id).filter(|_| !leads);
            }
            sample
        });
        let members: Vec<_> = members.collect();
        drop(heard);
        let census = Census {
            me: context.member,
            members: &members,
        };
        let Summary {
            quorums,
            condition: ranged,
            restoring,
            lacks_restored_keyspaces,
        } = self.sources.sharding.summary();
        Sample {
            moved: self.moved(&roster),

            leaderless_ranges: self.leaderless_ranges(&census, &quorums),
            redundancy: self.redundancy(&census, &keyspaces, &quorums),
            restoring,

            lacks_restored_keyspaces,
            vital_zones: census.vital_zones(&ranged.zones, &quorums),
            ranged,
            bad_links: self
                .reach
                .get()
                .map_or_else(Vec::new, |reach| reach.bad_links()),
            lagging: lagging.into_iter().collect(),
            members,
            keyspaces,
            ..context.sample(context.config.heartbeat_ms, context.config.election_ms)
        }
    }

    fn tell(&self, report: Vec<u8>) {
        if let Some(reach) = self.reach.get() {
            reach.tell(report);
        }
    }
}

impl Known {
    pub(crate) fn new(sources: Sources) -> Self {
        Self {
            sources,
            heard: Arc::default(),
            reach: OnceLock::new(),

            own_urls: OnceLock::new(),
            begun: now(),
            standbys: Mutex::default(),
        }
    }

    /// Lets it see the other members.
    #[cfg(feature = "net")]
    pub(crate) fn reach_by(&self, reach: Box<dyn Reach>, own_urls: Vec<String>) {
        // A node is connected once.
        drop(self.own_urls.set(own_urls));
        drop(self.reach.set(reach));
    }

    /// The map counts as range 0. A member that is not a voter of a range yet may not have heard of its leader.
    fn leaderless_ranges(&self, census: &Census<'_>, quorums: &[KeyspaceQuorums]) -> Vec<GroupId> {
        let (handle, me, members) = (&self.sources.handle, census.me, census.members);
        let answers = |id| members.iter().any(|one| one.id == id && !one.is_silent(me));
        let groups = handle.groups().into_iter();
        let ranges = groups.filter(|group| *group == MAP_GROUP || *group >= FIRST_RANGE);
        let leaderless = ranges.filter(|range| {
            !handle.leader(*range).is_some_and(|(id, _)| answers(id))
                && (handle.status(*range)).is_some_and(|status| status.voters.contains(&me))
        });
        let lost = quorums.iter().flat_map(|keyspace| census.lost(keyspace));
        let elsewhere = lost.filter(|range| !handle.has(*range));
        leaderless.chain(elsewhere).take(LEADERLESS_MAX).collect()
    }

    fn redundancy(
        &self,
        census: &Census<'_>,
        keyspaces: &[KeyspaceSample],
        quorums: &[KeyspaceQuorums],
    ) -> Vec<Redundancy> {
        let Sources {
            handle, keyspace, ..
        } = &self.sources;
        let linear = (keyspaces.iter().skip(1)).map(|one| {
            census.of_group(&one.name, format!("the keyspace {}", one.name), &one.voters)
        });
        let has_directory = keyspace.store.keyspaces().contains_key(MAP_NAME);
        let directory = has_directory.then(|| {
            let voters = handle.status(MAP_GROUP).unwrap_or_default().voters;
            let title = "the range directory";
            census.of_group(title, title.to_owned(), &voters)
        });
        let ranged = quorums.iter().map(|keyspace| census.of_ranges(keyspace));
        linear.chain(directory).chain(ranged).collect()
    }

    fn keyspace(&self, name: &str, parts: &Parts) -> KeyspaceSample {
        let status = self.sources.handle.status(parts.group).unwrap_or_default();
        parts.sample(
            name,
            GroupStatus {
                node: self.sources.context.member,
                ..status
            },
        )
    }

    /// Looks for voters that lag.
    pub(super) fn lags(&self) -> Lags {
        let election = Duration::from_millis(self.sources.context.config.election_ms);
        let (now, window) = (self.begun.elapsed(), election.max(LAG_WINDOW_MIN));
        lock(&self.standbys).look(&self.sources.handle, now, window)
    }

    /// The listed peer URLs of this member and its own, if they differ. They do not matter to a member that is alone.
    fn moved(&self, roster: &Roster) -> Option<[String; 2]> {
        let own = self.own_urls.get().filter(|urls| !urls.is_empty())?;
        let listed = roster.get(self.sources.context.member)?;
        (roster.has_others() && !listed.peer_urls.is_empty() && !listed.is_at(own))
            .then(|| [listed.peer_urls.join(","), own.join(",")])
    }
}
