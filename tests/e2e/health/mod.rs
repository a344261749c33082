//! The rules of health, made true and false again by their causes: members that die, disks that are slow or full, certificates that end.
//!
//! Days would take too long. So one member runs in this process, and the test judges what that member knows by a clock of its own; the
//! other members, the network and the disks are real. A busy machine changes no verdict: a test waits until the member knows of the cause,
//! judges just that, and looks at one rule. `clusters` also has one rule in real time, as a user sees it.
#![expect(
    clippy::unwrap_used,
    reason = "a failed expectation of a test harness is a failed test"
)]

mod alone;
mod clusters;
mod links;
mod live;
mod ranged;
mod slow_disk;

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flotilla_etcd::pb::etcdserverpb::PutRequest;
use flotilla_etcd::pb::etcdserverpb::kv_client::KvClient;
use flotilla_etcd::server::Metrics;
use flotilla_node::health::{Alert, Hold, Judge, Moment, Overall, RULES, Sample, rule};
use flotilla_node::{ChangeRules, InitialCluster, InitialState, NodeConfig, UpkeepConfig};
use flotilla_tests::cluster::{Client, Cluster};
use flotilla_tests::process::{PATIENCE, Setup};
use kv_server::assembly::{FrontSetup, Listeners, Server, ServerSetup, StartError};
use tempfile::TempDir;
use tokio::task::JoinSet;
use tonic::transport::Channel;

use crate::binary;

const VERSION: &str = env!("CARGO_PKG_VERSION");
const QUICK: [&str; 4] = ["--heartbeat-interval", "50", "--election-timeout", "400"];

fn node(setup: &Setup, quota_bytes: u64) -> NodeConfig {
    let peer_url = format!("http://127.0.0.1:{}", setup.peer_port);
    let peer_url = setup.peer_url.clone().unwrap_or(peer_url);
    let alone = format!("{}={peer_url}", setup.name);
    let members = setup.initial_cluster.as_ref().unwrap_or(&alone);
    NodeConfig {
        local: flotilla_node::Config {
            data_dir: setup.data_dir.clone(),
            name: setup.name.clone(),
            initial: InitialCluster::parse(members).unwrap(),
            initial_token: "etcd-cluster".to_owned(),
            peer_urls: vec![peer_url],
            snapshot_entries: 10_000,
            accept_suspect_tail: false,
            upkeep: UpkeepConfig {
                quota_bytes,
                ..UpkeepConfig::default()
            },
            ..flotilla_node::Config::default()
        },
        initial_state: InitialState::New,
        heartbeat_ms: 50,
        election_ms: 400,
        change_rules: ChangeRules::default(),
        ..NodeConfig::default()
    }
}

/// Starts a member in this process. `prepare` gets its metrics before it serves.
fn start(
    setup: &Setup,
    quota_bytes: u64,
    prepare: impl FnOnce(&Metrics) -> Result<(), StartError>,
) -> Server {
    let listen = |port| TcpListener::bind(("127.0.0.1", port)).unwrap().into();
    let (calls, peers) = (listen(setup.port), listen(setup.peer_port));
    let server = ServerSetup {
        node: node(setup, quota_bytes),
        initial_check: false,
        client_urls: vec![setup.url()],
        keyspaces: Vec::new(),
        front: FrontSetup::default(),
        consul: None,
    };
    let listeners = |metrics: &Metrics| {
        prepare(metrics)?;
        Ok(Listeners {
            calls: vec![calls],
            peers: vec![peers],
            ..Listeners::default()
        })
    };
    let failed = |error| panic!("{error}");
    let started = Server::start(server, Box::new(listeners), &mut || false, Arc::new(failed));
    started.unwrap().expect("nobody told it to end")
}

/// After a longer pause between two looks it is not known what was meanwhile.
const STEP: Duration = Duration::from_secs(300);
/// Looks until a rule has begun or ended: six hours, since some rules look hours back.
const LOOKS: u32 = 72;

/// What a member knows, judged at times that the test chooses.
struct Watched {
    server: Server,
    judge: Judge,
    now: Moment,
    /// When this judge began.
    begun: Moment,
    /// The rules that this judge has told of.
    raised: BTreeSet<&'static str>,
}

/// What is told of a sample.
struct Told {
    overall: Overall,
    alerts: Vec<Alert>,
}

impl Told {
    fn has(&self, rule: &str) -> bool {
        self.alerts.iter().any(|alert| alert.name == rule)
    }
}

impl Watched {
    fn new(server: Server) -> Self {
        let date = std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap();
        let now = Moment {
            up: Duration::from_secs(1),
            date,
        };
        let mut watched = Self {
            server,
            judge: Judge::new(VERSION),
            now,
            begun: now,
            raised: BTreeSet::new(),
        };
        watched.forget();
        watched
    }

    /// Judges anew from what is known now, by nothing that was before.
    fn forget(&mut self) {
        self.judge = Judge::new(VERSION);
        self.begun = self.now;
        self.raised.clear();
        self.judge.look(self.now, self.sample());
    }

    fn sample(&self) -> Sample {
        self.server.monitor().sample()
    }

    /// Waits until the member knows of something.
    #[track_caller]
    fn when(&self, what: &str, mut is_so: impl FnMut(&Sample) -> bool) -> Sample {
        let begun = Instant::now();
        loop {
            let sample = self.sample();
            if is_so(&sample) {
                return sample;
            }
            assert!(begun.elapsed() < PATIENCE, "no {what}: {sample:#?}");
            std::thread::park_timeout(Duration::from_millis(10));
        }
    }

    /// What is told of a sample so much time after the one before.
    fn told(&mut self, after: Duration, sample: Sample) -> Told {
        self.now = self.now.after(after);
        let (overall, alerts) = self.judge.look(self.now, sample);
        self.raised.extend(alerts.iter().map(|alert| alert.name));
        Told { overall, alerts }
    }

    /// Lets time pass until a rule tells of what is known, which it must not do before its time.
    #[track_caller]
    fn begins(&mut self, name: &str, mut known: impl FnMut(&Self) -> Sample) -> Told {
        let election = self.sample().election;
        let grades = rule(name).unwrap().grades.iter();
        let holds = grades.map(|grade| match grade.hold {
            Hold::Seconds(seconds) => Duration::from_secs(seconds),
            Hold::Elections(count) => election * count,
        });
        let hold = holds.min().unwrap();
        let told = self.until(
            name,
            true,
            hold.clamp(Duration::from_secs(1), STEP),
            &mut known,
        );
        let took = self.now.up - self.begun.up;
        assert!(took >= hold, "{name} is told of after {took:?}");
        told
    }

    /// Lets time pass until a rule is silent again.
    #[track_caller]
    fn ends(&mut self, name: &str, mut known: impl FnMut(&Self) -> Sample) -> Told {
        assert!(
            self.raised.contains(name),
            "{name} cannot end: it never began"
        );
        self.until(name, false, STEP, &mut known)
    }

    #[track_caller]
    fn until(
        &mut self,
        name: &str,
        is_told: bool,
        step: Duration,
        known: &mut dyn FnMut(&Self) -> Sample,
    ) -> Told {
        for _ in 0..LOOKS {
            let sample = known(self);
            let told = self.told(step, sample);
            if told.has(name) == is_told {
                return told;
            }
        }
        panic!(
            "{name} is told of: {}, after hours: {:#?}",
            !is_told,
            self.sample()
        );
    }
}

/// A cluster whose first member runs in this process, and the directory of its data.
fn cluster(prepare: impl FnOnce(&mut Cluster)) -> (TempDir, Cluster, Watched) {
    let mut cluster = Cluster::new(binary(), 3, &QUICK);
    let dir = crate::memory::tempdir().unwrap();
    for setup in &mut cluster.setups {
        setup.data_dir = dir.path().join(&setup.name);
    }
    prepare(&mut cluster);
    cluster.net.is_process(0, Some(std::process::id()));
    cluster.spawn(1);
    cluster.spawn(2);
    let watched = Watched::new(start(&cluster.setups[0], 0, |_| Ok(())));
    watched.when("cluster that is well", is_well);
    (dir, cluster, watched)
}

/// All members answer, tell of themselves, and have a leader.
fn is_well(sample: &Sample) -> bool {
    let (all, here) = sample.voters();
    let mut others = sample.members.iter().filter(|one| one.id != sample.me);
    all == here && others.all(|one| one.heard.is_some()) && has_leader(sample)
}

/// One that answers.
fn has_leader(sample: &Sample) -> bool {
    let leader = sample.keyspaces[0].leader;
    let leader = leader.and_then(|leader| sample.member(leader));
    leader.is_some_and(|leader| !leader.is_silent(sample.me))
}

fn client(setup: &Setup) -> Client {
    Client::new(&setup.url(), PATIENCE)
}

/// Writes a key so often, all at once; says how many of the writes were confirmed.
async fn put_many(channel: &Channel, count: usize, bytes: usize) -> usize {
    let value = Bytes::from(vec![b'v'; bytes]);
    let mut calls = JoinSet::new();
    for _ in 0..count {
        let mut client = KvClient::new(channel.clone());
        let request = PutRequest {
            key: "key".into(),
            value: value.clone(),
            ..PutRequest::default()
        };
        calls.spawn(async move { client.put(request).await.is_ok() });
    }
    let written = calls.join_all().await.into_iter();
    written.filter(|is_written| *is_written).count()
}

#[test]
fn every_rule_is_made_true_and_false_by_a_test() {
    let tests = [
        include_str!("alone.rs"),
        include_str!("clusters.rs"),
        include_str!("links.rs"),
        include_str!("ranged.rs"),
        include_str!("slow_disk.rs"),
    ]
    .concat();
    let tests: String = tests.split_whitespace().collect();
    for rule in RULES {
        for call in ["begins", "ends"] {
            let call = format!(".{call}(\"{}\",", rule.name);
            assert!(tests.contains(&call), "no test has {call}");
        }
    }
}
