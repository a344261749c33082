//! A bank over 16 ranges while members are killed, paused and cut off, ranges split, and leaders change. The sum never changes, each request
//! takes effect once, and the history is strictly serializable.
//!
//! Variables: `FLOTILLA_BANK_SECONDS` (60), `FLOTILLA_BANK_MEMBERS` (3), `FLOTILLA_BANK_CLIENTS` (6), and `FLOTILLA_BANK_SEED`, which
//! repeats the choices of a run but not its timing.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use flotilla_client::{Client, ErrorKind, pb};
use flotilla_tests::cluster::{Cluster, Fault};
use pb::change_request::Change;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use super::history::{Record, check_by_adya, check_by_timestamps};
use super::teller::{Counts, OPTIONS, SLOTS, Teller, Work};
use super::{FLOTILLA, KEYSPACE};

const RANGES: u64 = 16;
/// Splits are spread over a run, whatever its length.
const SPLITS: u32 = 40;
/// Commits during each fault, and between two.
const COMMITS: u64 = 30;
/// A client's rest between transactions, which leaves the processors to other tests.
const REST: Duration = Duration::from_millis(40);
const CHANGE_EVERY: Duration = Duration::from_millis(400);
/// Further tries after a run in which no split, or no choice of a leader, was confirmed.
const LATE_CHANGES_MAX: u32 = 10;

/// Each but the last hits as many members as may be missing.
#[derive(Clone, Copy, Debug)]
enum Trouble {
    Kill,
    Pause,
    Partition(Fault),
    KillAll,
}

/// The state that all threads of a run share.
struct Run {
    seed: u64,
    length: Duration,
    urls: Vec<String>,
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
    std::env::var(format!("FLOTILLA_BANK_{name}")).map_or(default, |text| text.parse().unwrap())
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build().unwrap().block_on(future)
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

    async fn create(&self) {
        let start = |range| format!("{:02}", range * SLOTS / RANGES).into();
        let request = pb::CreateRequest {
            name: KEYSPACE.to_owned(),
            split_keys: (1..RANGES).map(start).collect(),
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

    /// Splits ranges and hands their lead on, also during faults. Returns how many of each were confirmed.
    async fn change_ranges(&self) -> (u32, u32) {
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
        let (mut leads, mut late) = (0, 0);
        for turn in 0.. {
            if self.is_over() {
                if leads > 0 && !confirmed.is_empty() {
                    break;
                }
                late += 1;
                assert!(
                    late <= LATE_CHANGES_MAX,
                    "{leads} leaders chosen, splits at {confirmed:?}"
                );
            }
            sleep(CHANGE_EVERY).await;
            let change = if turn % 2 == 0
                && split < SPLITS
                && begun.elapsed() > self.length * split / SPLITS
            {
                split += 1;
                Change::Split(places.pop().unwrap().into())
            } else {
                let mut ranges = ranges(&client).await;
                let mut range = ranges.remove(random.random_range(0..ranges.len()));
                range.replicas.retain(|id| *id != range.leader);
                let Some(&to) = range.replicas.choose(&mut random) else {
                    continue;
                };
                Change::Lead(pb::Lead {
                    range: range.number,
                    to,
                })
            };
            let request = pb::ChangeRequest {
                keyspace: KEYSPACE.to_owned(),
                change: Some(change.clone()),
            };
            match (hasty.change(request).await, change) {
                (Ok(_), Change::Split(key)) => confirmed.push(key),
                (Ok(_), _) => leads += 1,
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
        (confirmed.len().try_into().unwrap(), leads)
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
        let mut troubles = [
            Trouble::Kill,
            Trouble::Kill,
            Trouble::Pause,
            Trouble::Partition(Fault::Cut),
            Trouble::Partition(Fault::Hold),
            Trouble::KillAll,
        ];
        let mut members: Vec<_> = (0..self.urls.len()).collect();
        let ids: Vec<_> = members.iter().map(|member| cluster.id(*member)).collect();
        let (begun, mut made) = (Instant::now(), 0);
        while !self.is_over() && (made < troubles.len() || begun.elapsed() < self.length) {
            if made % troubles.len() == 0 {
                troubles.shuffle(&mut random);
            }
            // The leader of some range is among the victims.
            let ranges =
                block_on(async { ranges(&Client::new(&self.urls, OPTIONS).unwrap()).await });
            let leader = ranges.choose(&mut random).unwrap().leader;
            members.shuffle(&mut random);
            members.sort_by_key(|member| ids[*member] != leader);
            let trouble = troubles[made % troubles.len()];
            let (few, most) = members.split_at((members.len() - 1) / 2);
            eprintln!("{:.1?}: {trouble:?} of {few:?}", begun.elapsed());
            set(cluster, trouble, few, most, true);
            self.progress(cluster, &format!("during {trouble:?}"));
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
        Trouble::Kill | Trouble::KillAll if !is_on => cluster.start_all(),
        Trouble::Kill => few.iter().for_each(|member| cluster.kill(*member)),
        Trouble::KillAll => {
            few.iter()
                .chain(most)
                .for_each(|member| cluster.kill(*member));
            // A bare majority has to know all that was acknowledged.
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

#[test]
fn bank_under_faults_is_strictly_serializable() {
    let [members, clients] = [variable("MEMBERS", 3), variable("CLIENTS", 6)]
        .map(|count| usize::try_from(count).unwrap());
    let flags = ["--heartbeat-interval", "50", "--election-timeout", "400"];
    let mut cluster = Cluster::start(FLOTILLA, members, &flags);
    let run = &Run {
        seed: variable("SEED", rand::random()),
        length: Duration::from_secs(variable("SECONDS", 60)),
        urls: cluster.urls(),
        counts: Counts::default(),
        is_over: AtomicBool::new(false),
    };
    println!(
        "FLOTILLA_BANK_SEED={} FLOTILLA_BANK_MEMBERS={members} cargo test -p flotilla --test suite bank_under_faults",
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
        let (splits, leads) = changes.join().unwrap_or_else(|_| panic!("{}", logs()));
        println!("{splits} splits, {leads} leaders chosen");
        println!(
            "{faults} faults, {} transactions, {:?}",
            records.len(),
            run.counts
        );
    });
    for member in 0..members {
        records.extend(block_on(run.once(member, Work::Audit)));
    }
    assert_eq!(
        [check_by_timestamps(&records), check_by_adya(&records)],
        [Ok(()), Ok(())]
    );
}
