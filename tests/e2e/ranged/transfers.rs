//! A bank over 16 ranges while members are killed, paused and cut off, ranges split and move, and leaders change. The sum never changes, each
//! request takes effect once, and the history is strictly serializable.
//!
//! Each range has three replicas, so it can miss one member. Three members get a learner as a fourth store, for replicas to move to.
//!
//! A run lasts 15 seconds, or 600 in the tier `long`. On a slow machine it continues until it has its minimum of faults and commits.
//!
//! Variables: `FLOTILLA_BANK_SECONDS`, `FLOTILLA_BANK_MEMBERS` (3, at least), `FLOTILLA_BANK_CLIENTS` (6), and `FLOTILLA_BANK_SEED` or
//! `FLOTILLA_SEED`, which repeats the choices of a run but not its timing.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use flotilla_client::{Client, ErrorKind, pb};
use flotilla_effort::{number, pick, seed};
use flotilla_tests::cluster::{Cluster, Fault};
use flotilla_tests::process::block_on;
use pb::change_request::Change;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom, SliceRandom};
use tokio::time::sleep;

use super::KEYSPACE;
use super::teller::{Counts, OPTIONS, SLOTS, Teller, Work};
use crate::binary;
use crate::cluster::members::when_healthy;
use crate::history::{Record, check_by_adya, check_by_timestamps};

const RANGES: u64 = 16;
/// Splits are spread over a run, whatever its length.
const SPLITS: u32 = 40;
/// Commits during each fault, and between two.
const COMMITS: u64 = 30;
/// A client's rest between transactions, which leaves the processors to other tests.
const REST: Duration = Duration::from_millis(40);
const CHANGE_EVERY: Duration = Duration::from_millis(400);
/// Further tries after a run in which no split, no move, or no choice of a leader was confirmed.
const LATE_CHANGES_MAX: u32 = 20;

/// Each but the last two hits one member.
#[derive(Clone, Copy, Debug)]
enum Trouble {
    Kill,
    Pause,
    Partition(Fault),
    /// As many as the cluster may miss. Of five members that may be the majority of a range, so clients need not get on meanwhile.
    KillMinority,
    KillAll,
}

const TROUBLES: [Trouble; 6] = [
    Trouble::Kill,
    Trouble::KillMinority,
    Trouble::Pause,
    Trouble::Partition(Fault::Cut),
    Trouble::Partition(Fault::Hold),
    Trouble::KillAll,
];

/// Changes of ranges that were confirmed.
#[derive(Debug, Default)]
struct Changes {
    splits: usize,
    moves: usize,
    leads: usize,
}

/// The state that all threads of a run share.
struct Run {
    seed: u64,
    length: Duration,
    urls: Vec<String>,
    ids: Vec<u64>,
    counts: Counts,
    is_over: AtomicBool,
}

/// Ends all threads with the first, also when that one fails.
struct Over<'a>(&'a Run);

impl Drop for Over<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, Ordering::SeqCst);
    }
}

fn variable(name: &str, default: u64) -> u64 {
    number(&format!("FLOTILLA_BANK_{name}")).unwrap_or(default)
}

async fn ranges(client: &Client) -> Vec<pb::Range> {
    let listed = client.list(pb::ListRequest::default()).await;
    let keyspace = listed.unwrap().keyspaces.pop();
    keyspace.map_or_else(Vec::new, |keyspace| keyspace.ranges)
}

impl Run {
    fn is_over(&self) -> bool {
        self.is_over.load(Ordering::SeqCst)
    }

    /// Each kind of fault occurs at least once in every minute of the planned length, rounded up.
    fn faults_min(&self) -> usize {
        let minutes = self.length.as_secs().div_ceil(60).max(1);
        TROUBLES.len() * usize::try_from(minutes).unwrap()
    }

    async fn create(&self) {
        let start = |range| format!("{:02}", range * SLOTS / RANGES).into();
        let request = pb::CreateRequest {
            name: KEYSPACE.to_owned(),
            split_keys: (1..RANGES).map(start).collect(),
            replicas: 3,
            ..pb::CreateRequest::default()
        };
        // At each member, so that all have begun its ranges.
        for url in &self.urls {
            Client::new([url], OPTIONS)
                .unwrap()
                .create(request.clone())
                .await
                .unwrap();
        }
    }

    /// One transaction at one member.
    async fn once(&self, member: usize, work: Work) -> Vec<Record> {
        let mut teller = Teller::new(0, self.seed, &self.counts);
        teller.connect(&self.urls[member..=member]);
        teller.transact(work).await;
        teller.records
    }

    async fn serve(&self, name: usize) -> Vec<Record> {
        let _over = Over(self);
        let mut teller = Teller::new(name, self.seed, &self.counts);
        for turn in (0..).take_while(|_| !self.is_over()) {
            if turn % 20 == 0 {
                teller.connect(&self.urls);
            }
            teller.do_any().await;
            sleep(REST).await;
        }
        teller.records
    }

    /// A move of one of a range's replicas, or another leader for it.
    fn change_of(&self, range: &pb::Range, is_move: bool, random: &mut StdRng) -> Option<Change> {
        let fits = |id: &u64| *id != range.leader && range.replicas.contains(id) != is_move;
        let to = self.ids.iter().copied().filter(fits).choose(random)?;
        let (from, range) = (*range.replicas.choose(random)?, range.number);
        Some(match is_move {
            true => Change::Move(pb::MoveReplica { range, from, to }),
            false => Change::Lead(pb::Lead { range, to }),
        })
    }

    /// Splits ranges, moves them and hands their lead on, also during faults.
    async fn change_ranges(&self) -> Changes {
        let _over = Over(self);
        let mut random = StdRng::seed_from_u64(!self.seed);
        let once = flotilla_client::Options {
            patience: Duration::ZERO,
            ..OPTIONS
        };
        let [client, hasty] =
            [OPTIONS, once].map(|options| Client::new(&self.urls, options).unwrap());
        // Between the keys of a slot, and at them.
        let places = (0..SLOTS)
            .flat_map(|slot| ["account", "list", "note"].map(|name| format!("{slot:02}/{name}")));
        let mut places: Vec<_> = places.collect();
        places.shuffle(&mut random);
        let (begun, mut confirmed, mut split) = (Instant::now(), Vec::new(), 0);
        let (mut changes, mut late) = (Changes::default(), 0);
        for turn in 0.. {
            if self.is_over() {
                if changes.leads.min(changes.moves).min(changes.splits) > 0 {
                    break;
                }
                late += 1;
                assert!(late <= LATE_CHANGES_MAX, "{changes:?}");
            }
            sleep(CHANGE_EVERY).await;
            let change = if turn % 3 == 0
                && split < SPLITS
                && begun.elapsed() > self.length * split / SPLITS
            {
                split += 1;
                Change::Split(places.pop().unwrap().into())
            } else {
                let ranges = ranges(&client).await;
                let range = ranges.choose(&mut random).unwrap();
                let Some(change) = self.change_of(range, turn % 3 == 1, &mut random) else {
                    continue;
                };
                change
            };
            let request = pb::ChangeRequest {
                keyspace: KEYSPACE.to_owned(),
                change: Some(change.clone()),
            };
            match (hasty.change(request).await, change) {
                (Ok(_), Change::Split(key)) => {
                    confirmed.push(key);
                    changes.splits += 1;
                }
                (Ok(_), Change::Move(_)) => changes.moves += 1,
                (Ok(_), _) => changes.leads += 1,
                // The balance, or a move without an answer, has changed the replicas since they were listed.
                (Err(error), Change::Move(_) | Change::Lead(_))
                    if error.kind() == ErrorKind::Invalid => {}
                (Err(error), change) => assert!(
                    matches!(
                        error.kind(),
                        ErrorKind::Unavailable | ErrorKind::OutcomeUnknown | ErrorKind::NotReady
                    ),
                    "{change:?}: {error:?}"
                ),
            }
        }
        let ranges = ranges(&client).await;
        assert!(
            ranges.windows(2).all(|pair| pair[0].end == pair[1].start),
            "{ranges:?}"
        );
        for key in &confirmed {
            assert!(
                ranges.iter().any(|range| range.start == key),
                "the split at {key:?} is lost"
            );
        }
        changes
    }

    /// Waits for further commits. The deadline is for each of them, so that a slow machine is no failure.
    fn progress(&self, cluster: &Cluster, when: &str) {
        let commits = || self.counts.commits.load(Ordering::SeqCst);
        let before = commits();
        for more in 1..=COMMITS {
            cluster.wait(&format!("commit {when}"), || {
                commits() >= before + more || self.is_over()
            });
        }
    }

    /// Makes each kind of trouble at least once. Returns how many there were.
    fn make_trouble(&self, cluster: &mut Cluster) -> usize {
        let _over = Over(self);
        let mut random = StdRng::seed_from_u64(self.seed);
        let mut troubles = TROUBLES;
        let mut members: Vec<_> = (0..self.urls.len()).collect();
        let (begun, mut made) = (Instant::now(), 0);
        while !self.is_over() && (made < self.faults_min() || begun.elapsed() < self.length) {
            if made % troubles.len() == 0 {
                troubles.shuffle(&mut random);
            }
            // The leader of some range is among the victims.
            let ranges =
                block_on(async { ranges(&Client::new(&self.urls, OPTIONS).unwrap()).await });
            let leader = ranges.choose(&mut random).unwrap().leader;
            members.shuffle(&mut random);
            members.sort_by_key(|member| self.ids[*member] != leader);
            let trouble = troubles[made % troubles.len()];
            let (few, most) = members.split_at(match trouble {
                Trouble::KillMinority => (members.len() - 1) / 2,
                _ => 1,
            });
            eprintln!("{:.1?}: {trouble:?} of {few:?}", begun.elapsed());
            set(cluster, trouble, few, most, true);
            match few.len() {
                1 => self.progress(cluster, &format!("during {trouble:?}")),
                _ => _ = cluster.leader_among(most),
            }
            set(cluster, trouble, few, most, false);
            self.progress(cluster, &format!("after {trouble:?}"));
            made += 1;
        }
        made
    }
}

/// Begins or ends a trouble.
fn set(cluster: &mut Cluster, trouble: Trouble, few: &[usize], most: &[usize], is_on: bool) {
    match trouble {
        Trouble::Kill | Trouble::KillMinority | Trouble::KillAll if !is_on => cluster.start_all(),
        Trouble::Kill | Trouble::KillMinority => {
            few.iter().for_each(|member| cluster.kill(*member))
        }
        Trouble::KillAll => {
            few.iter()
                .chain(most)
                .for_each(|member| cluster.kill(*member));
            // A bare majority of each range's replicas has to know all that was acknowledged.
            most.iter().for_each(|member| cluster.spawn(*member));
        }
        Trouble::Pause => few
            .iter()
            .for_each(|member| cluster.server(*member).pause(is_on)),
        Trouble::Partition(fault) => {
            for &one in few {
                for &other in most {
                    cluster.net.set(one, other, is_on.then_some(fault));
                    cluster.net.set(other, one, is_on.then_some(fault));
                }
            }
        }
    }
}

/// A cluster with more stores than a range has replicas.
fn start(members: usize) -> Cluster {
    assert!(members >= 3, "the bank needs three members or more");
    let flags = ["--heartbeat-interval", "50", "--election-timeout", "400"];
    let mut cluster = Cluster::start(binary(), members, &flags);
    if members == 3 {
        let learner = cluster.add_setup(binary(), &flags);
        let (client, url) = (
            cluster.client(0),
            cluster.setups[learner].peer_url.clone().unwrap(),
        );
        let (_, all) = when_healthy(&cluster, || client.member_add(&url, true)).unwrap();
        cluster.joins(learner, &all);
        cluster.start_all();
    }
    cluster
}

#[test]
fn bank_under_faults_is_strictly_serializable() {
    let [members, clients] = [variable("MEMBERS", 3), variable("CLIENTS", 6)]
        .map(|count| usize::try_from(count).unwrap());
    let mut cluster = start(members);
    let stores = 0..cluster.setups.len();
    let run = &Run {
        seed: seed("FLOTILLA_BANK_SEED").unwrap_or_else(rand::random),
        length: Duration::from_secs(variable("SECONDS", pick(15, 15, 600))),
        urls: cluster.urls(),
        ids: stores.clone().map(|member| cluster.id(member)).collect(),
        counts: Counts::default(),
        is_over: AtomicBool::new(false),
    };
    println!(
        "FLOTILLA_BANK_SEED={} FLOTILLA_BANK_MEMBERS={members} cargo test --workspace --test e2e bank_under_faults",
        run.seed
    );
    block_on(run.create());
    let mut records = block_on(run.once(0, Work::Open));
    thread::scope(|scope| {
        let teller = |name| scope.spawn(move || block_on(run.serve(name)));
        let tellers: Vec<_> = (1..=clients).map(teller).collect();
        let changes = scope.spawn(|| block_on(run.change_ranges()));
        let faults = run.make_trouble(&mut cluster);
        let logs = || cluster.logs().join("\n---\n");
        for teller in tellers {
            records.extend(teller.join().unwrap_or_else(|_| panic!("{}", logs())));
        }
        let changes = changes.join().unwrap_or_else(|_| panic!("{}", logs()));
        println!("{changes:?}");
        println!(
            "{faults} faults, {} transactions, {:?}",
            records.len(),
            run.counts
        );
        let commits = run.counts.commits.load(Ordering::SeqCst);
        assert!(
            faults >= run.faults_min() && commits >= faults as u64 * COMMITS,
            "the run was too idle: {faults} faults, {commits} commits"
        );
    });
    let rests =
        |range: &pb::Range| (range.replicas.len(), range.moving_from, range.moving_to) == (3, 0, 0);
    cluster.wait("three replicas of each range, at rest", || {
        block_on(async { ranges(&Client::new(&run.urls, OPTIONS).unwrap()).await })
            .iter()
            .all(rests)
    });
    for member in stores {
        records.extend(block_on(run.once(member, Work::Audit)));
    }
    assert_eq!(
        [check_by_timestamps(&records), check_by_adya(&records)],
        [Ok(()), Ok(())]
    );
}
