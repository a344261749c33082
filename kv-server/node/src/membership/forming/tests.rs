use std::collections::BTreeMap;
use std::path::Path;

use multiraft::transport::ClusterView;
use raft_log::vfs::sim::Rng;
use raft_log::vfs::{OpenMode, SimFs};
use raft_log::{NodeId, StoreId};

use super::decision::{cluster_of, decide, seen, token};
use super::*;
use flotilla_local::membership::initial::InitialMember;
use flotilla_local::membership::peers::PeerBook;

const SEEDS: u64 = 500;
const STEPS: usize = 600;

fn url(host: usize) -> String {
    format!("http://h{host}:8300")
}

fn new_server(host: usize, store: u64, expect: u64) -> Candidate {
    Candidate {
        server: Some(Founder {
            store,
            name: format!("n{host}"),
            peer_url: url(host),
        }),
        expect,
        datacenter: "dc1".to_owned(),
        ..Candidate::default()
    }
}

fn below(random: &mut Rng, bound: usize) -> usize {
    usize::try_from(random.next_u64() % bound as u64).unwrap()
}

struct Host {
    /// Its `retry_join`.
    list: Vec<usize>,
    me: Candidate,
    is_up: bool,
    /// The probes of the current round. Other hosts act between two of them.
    probes: Vec<Probe>,
    /// A step that is decided and not yet durable.
    decided: Option<Step>,
    /// Its `IDENTITY`: the cluster, and its founders if this host is one.
    cluster: Option<(u64, Vec<Founder>)>,
}

struct World {
    seed: u64,
    random: Rng,
    hosts: Vec<Host>,
    /// The disk that has started as each founder of each cluster.
    founders: BTreeMap<(u64, usize), u64>,
}

impl World {
    fn new(seed: u64, hosts: usize, expect: u64) -> Self {
        let mut random = Rng::new(seed);
        let host = |at| Host {
            list: (0..hosts).collect(),
            me: new_server(at, random.next_u64(), expect),
            is_up: true,
            probes: Vec::new(),
            decided: None,
            cluster: None,
        };
        Self {
            seed,
            hosts: (0..hosts).map(host).collect(),
            random,
            founders: BTreeMap::new(),
        }
    }

    fn report(&self, at: usize) -> Result<Report, String> {
        match &self.hosts[at] {
            Host { is_up: false, .. } => Err("down".to_owned()),
            Host {
                cluster: Some((cluster, _)),
                ..
            } => Ok(Report::Member(ClusterView {
                cluster: *cluster,
                ..ClusterView::default()
            })),
            Host { me, .. } => Ok(Report::Candidate(me.clone())),
        }
    }

    /// One probe, one decision or one durable write of a host.
    fn step(&mut self, at: usize, is_lost: bool) {
        let host = &mut self.hosts[at];
        host.is_up = true;
        if host.cluster.is_some() {
            return;
        }
        if let Some(step) = host.decided.take() {
            return self.execute(at, &step);
        }
        if let Some(&other) = host.list.get(host.probes.len()) {
            let report = if is_lost {
                Err("lost".to_owned())
            } else {
                self.report(other)
            };
            return self.hosts[at].probes.push((url(other), report));
        }
        host.me.seen = seen(&host.me, &host.probes);
        host.decided = Some(decide(&host.me, &host.probes));
    }

    fn execute(&mut self, at: usize, step: &Step) {
        let (seed, host) = (self.seed, &mut self.hosts[at]);
        let probes = std::mem::take(&mut host.probes);
        let knew_cluster = host.me.knows_cluster;
        advance(&mut host.me, step);
        let mut clusters = probes.iter().filter_map(|(_, report)| match report {
            Ok(Report::Member(view)) => Some(view.cluster),
            _ => None,
        });
        match step {
            // The first request to join fails, so that a host also waits with a cluster in mind.
            Step::Join(_) if knew_cluster => {
                host.cluster = clusters.next().map(|id| (id, Vec::new()))
            }
            Step::Found => {
                let (founders, store) = (
                    host.me.agreed.clone(),
                    host.me.server.as_ref().unwrap().store,
                );
                let cluster = cluster_of(&founders);
                assert!(
                    !knew_cluster || clusters.any(|id| id == cluster),
                    "seed {seed}: founded after knowing a cluster"
                );
                assert!(
                    founders.iter().any(|one| one.store == store),
                    "seed {seed}: not a founder"
                );
                assert!(
                    self.founders.insert((cluster, at), store).is_none(),
                    "seed {seed}: a founder started twice"
                );
                host.cluster = Some((cluster, founders.clone()));
                for (other, theirs) in self.hosts.iter().filter_map(|host| host.cluster.as_ref()) {
                    let shares_a_disk = theirs.iter().any(|one| founders.contains(one));
                    assert!(
                        *other == cluster || !shares_a_disk,
                        "seed {seed}: a disk is in two clusters"
                    );
                }
            }
            _ => {}
        }
    }

    fn crash(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        (host.is_up, host.decided) = (false, None);
        host.probes.clear();
        host.me.seen.clear();
    }

    fn lose_disk(&mut self, at: usize) {
        self.crash(at);
        let host = &mut self.hosts[at];
        host.me = new_server(at, self.random.next_u64(), host.me.expect);
        host.cluster = None;
    }

    /// Gives a host `expect` random addresses, with its own.
    fn reconfigure(&mut self, at: usize) {
        self.crash(at);
        let mut list = vec![at];
        while (list.len() as u64) < self.hosts[at].me.expect {
            let other = below(&mut self.random, self.hosts.len());
            list.extend((!list.contains(&other)).then_some(other));
        }
        self.hosts[at].list = list;
    }

    /// Hosts run in bursts, so that some stall for many rounds of the others.
    fn run_with_faults(&mut self, reconfigures: bool, check: impl Fn(&Self)) {
        let calm = 20 + below(&mut self.random, 150);
        for _ in 0..STEPS {
            let at = below(&mut self.random, self.hosts.len());
            match below(&mut self.random, calm) {
                0 | 1 => self.crash(at),
                2 => self.lose_disk(at),
                3..=5 if reconfigures => self.reconfigure(at),
                fault => (0..=below(&mut self.random, 6)).for_each(|_| self.step(at, fault == 6)),
            }
            check(self);
        }
    }

    fn run_calmly(&mut self) {
        for _ in 0..100 {
            (0..self.hosts.len()).for_each(|at| self.step(at, false));
        }
    }

    /// The clusters of which a founder still has its disk.
    fn founded(&self) -> Vec<u64> {
        let clusters = self.hosts.iter().filter_map(|host| host.cluster.as_ref());
        let founded = clusters.filter(|(_, founders)| !founders.is_empty());
        let mut ids: Vec<_> = founded.map(|(id, _)| *id).collect();
        ids.sort_unstable();
        ids.dedup();
        ids
    }
}

#[test]
fn crashes_and_lost_disks_never_give_two_clusters_and_the_servers_end_in_one() {
    let mut formed = 0;
    for seed in 0..SEEDS {
        let size = [1, 2, 3, 3, 5][usize::try_from(seed % 5).unwrap()];
        let mut world = World::new(seed, size, size as u64);
        world.run_with_faults(false, |world| {
            let clusters = world.hosts.iter().filter_map(|host| host.cluster.as_ref());
            let ids: Vec<u64> = clusters.map(|(id, _)| *id).collect();
            assert!(
                ids.windows(2).all(|two| two[0] == two[1]),
                "seed {seed}: {ids:?}"
            );
        });
        world.run_calmly();
        let members = world
            .hosts
            .iter()
            .filter(|host| host.cluster.is_some())
            .count();
        // Only a server that has known a cluster whose disks are all lost keeps the others waiting.
        let is_orphaned = world.hosts.iter().any(|host| host.me.knows_cluster);
        assert!(
            members == size || (members == 0 && is_orphaned),
            "seed {seed}: {members} of {size}"
        );
        formed += u64::from(members == size);
    }
    assert!(formed > SEEDS * 9 / 10, "{formed}");
}

#[test]
fn surplus_server_in_every_list_prevents_any_cluster() {
    for seed in 0..SEEDS / 10 {
        let mut world = World::new(seed, 4 + usize::from(seed % 2 == 0) * 2, 3);
        world.run_with_faults(false, |_| ());
        world.run_calmly();
        assert!(world.founders.is_empty(), "seed {seed}");
    }
}

/// `World::execute` asserts that no two clusters that still exist list the same disk as a founder.
#[test]
fn lists_that_differ_and_change_never_put_one_disk_into_two_clusters() {
    let mut founded = 0;
    for seed in 0..SEEDS {
        let mut world = World::new(seed, 3 + usize::from(seed % 2 == 0), 2 + seed / 2 % 2);
        (0..world.hosts.len()).for_each(|at| world.reconfigure(at));
        world.run_with_faults(true, |_| ());
        world.run_calmly();
        founded += u64::from(!world.founded().is_empty());
    }
    assert!(founded > SEEDS / 4, "{founded}");
}

#[test]
fn waiting_server_names_who_is_missing_or_differs() {
    type Change = fn(&mut Candidate);
    let reason = |change: Change| {
        let (mut me, mut other) = (new_server(0, 1, 2), new_server(1, 2, 2));
        change(&mut other);
        let probes = [(url(1), Ok(Report::Candidate(other)))];
        me.seen = seen(&me, &probes);
        format!("{:?}", decide(&me, &probes))
    };
    let cases: [(Change, &str); 7] = [
        (
            |_| (),
            "http://h1:8300 reaches [], but this server reaches [n0, n1]",
        ),
        (|other| other.expect = 3, "has bootstrap_expect 3, not 2"),
        (|other| other.datacenter.push('0'), "dc10"),
        (|other| other.knows_cluster = true, "has known a cluster"),
        (
            |other| other.server.as_mut().unwrap().store = 1,
            "copies of one data directory",
        ),
        (
            |other| other.server.as_mut().unwrap().name = "n0".to_owned(),
            "set node_name",
        ),
        (
            |other| other.server.as_mut().unwrap().peer_url = "http://127.0.0.1:1".to_owned(),
            "set bind_addr",
        ),
    ];
    for (change, expected) in cases {
        assert!(reason(change).contains(expected), "{}", reason(change));
    }
}

#[test]
fn agreement_predicts_the_id_that_the_node_gives_its_cluster() {
    let founders: Vec<_> = (0..3)
        .filter_map(|at| new_server(at, at as u64, 3).server)
        .collect();
    let initial = InitialCluster::of(
        founders
            .iter()
            .map(|one| (one.name.clone(), one.peer_url.clone())),
    );
    let first = initial.first("n1", &[url(1)], &token(&founders)).unwrap();
    assert_eq!(first.cluster, cluster_of(&founders));
}

#[test]
fn record_reads_back() {
    let (vfs, dir): (SharedVfs, _) = (Arc::new(SimFs::new(1)), Path::new(""));
    let mut founder = new_server(1, 7, 3).server.unwrap();
    founder.name = "two words".to_owned();
    let record = Record {
        store: 7,
        agreed: vec![founder],
        knows_cluster: true,
        former_peers: vec![url(2)],
    };
    record.write(&vfs, dir).unwrap();
    assert_eq!(Record::read(&vfs, dir).unwrap(), Some(record));
}

/// Each subset of the member's files stands for a crash in the middle of the move.
#[test]
fn interrupted_move_of_a_former_members_files_is_finished_at_the_next_start() {
    const FILES: [&str; 4] = ["IDENTITY", "PEERS", "engine", "log"];
    for moved in 0..1 << FILES.len() {
        let temporary = tempfile::tempdir().unwrap();
        let (vfs, dir): (SharedVfs, _) = (Arc::new(RealFs::default()), temporary.path());
        let member = |id: u64| InitialMember {
            id: NodeId(id),
            name: String::new(),
            peer_urls: vec![url(usize::try_from(id).unwrap())],
        };
        PeerBook::create(&vfs, dir, &[member(1), member(2)]).unwrap();
        let identity = Identity {
            store: StoreId(1),
            cluster: 1,
            member: NodeId(1),
            name: String::new(),
            boot: 1,
        };
        identity.write(vfs.as_ref(), dir).unwrap();
        for name in ["engine", "log", "logs"] {
            vfs.open(&dir.join(name), OpenMode::CreateNew).unwrap();
        }
        Leaving::begin(&vfs, dir, NodeId(1)).unwrap();
        assert_eq!(conclude(dir, None, true).unwrap(), Some(Departure::Left));
        let leaving = Leaving::read(&vfs, dir).unwrap().unwrap();
        rejoin::settle(&vfs, dir, None, &PeerAccess::default(), &mut || false).unwrap();

        let aside = dir.join("left-0000000000000001");
        leaving.write(&vfs, dir).unwrap();
        for (_, name) in FILES
            .iter()
            .enumerate()
            .filter(|(at, _)| moved >> at & 1 == 0)
        {
            vfs.rename(&aside.join(name), &dir.join(name)).unwrap();
        }
        assert_eq!(
            rejoin::settle(&vfs, dir, None, &PeerAccess::default(), &mut || false).unwrap(),
            None
        );
        let sorted = |dir: &Path| {
            let mut names = vfs.list(dir).unwrap();
            names.sort_unstable();
            names
        };
        assert_eq!(sorted(&aside), FILES);
        assert_eq!(
            sorted(dir),
            ["FORMING", "LOCK", "left-0000000000000001", "logs"]
        );
        let record = Record::read(&vfs, dir).unwrap().unwrap();
        assert!(
            record.knows_cluster && record.former_peers == [url(2)],
            "{record:?}"
        );
    }
}
