//! One run: it creates the tables, keeps sessions running on all stores during the faults, and validates the state afterwards.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use flotilla_keyspace::mvcc::range::MAP_GROUP;
use flotilla_sql::{Engine, Limits};
use flotilla_sql_store::testing::{Bug, with_bug};
use flotilla_sql_store::{Direction, Span, Store};
use flotilla_sql_types::Result;
use raft_log::vfs::sim::Rng;

use super::client::{Client, Common, Member};
use super::ledger::{Outcome, Transaction};
use super::workloads::{LARGE, Workload};
use crate::oracle::Shared;
use crate::ranged::faults::Fault;
use crate::ranged::operator::Order;
use crate::ranged::rest::check_ranges;
use crate::ranged::settings::{id_of, pick, place_of};
use crate::ranged::workload::mortal;
use crate::ranged::world::{Event, World};
use crate::ranged::{Plan, Report, SECOND};
use crate::world::run::text_of;

/// The keyspace of the first database.
pub(super) const KEYSPACE: &str = "sql-1";
/// Keys at which the operator may split it.
const PLACES: usize = 4;
/// How often the run looks for stores that have restarted.
const STEP_MS: u64 = 10;
/// A client that leaves does so within this many polls of a transaction.
const POLLS_MAX: u64 = 16;
/// Longer than a session waits for the outcome of its commit.
const OUTAGE_MS: u64 = 17 * SECOND;

struct Run {
    world: World,
    workload: Workload,
    limits: Limits,
    work_ms: u64,
    common: Common,
    /// By store: the boot for which it has sessions.
    boots: Vec<u64>,
    /// Clients start no further transaction.
    is_over: Shared<bool>,
    /// Each client holds a clone until it ends, or its store crashes.
    clients: Arc<()>,
}

/// Runs a seed, and returns the violation if there is one. A bug is present only while the workload runs. `tells` prints all events.
pub(super) fn run(seed: u64, bug: Option<Bug>, tells: bool) -> Result<Report, String> {
    // Outside of the panic: a world that ends while one unwinds would abort the process at a second one.
    let mut run = Run::new(seed, tells);
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        run.create_tables();
        match bug {
            Some(bug) => with_bug(bug, || run.work()),
            None => run.work(),
        }
        run.validate()
    }));
    run.world.end();
    outcome.map_err(|panic| text_of(panic.as_ref()))
}

impl Run {
    fn new(seed: u64, tells: bool) -> Self {
        let mut world = World::new(&Plan::new(seed), tells);
        let common = Common {
            ledger: Shared::default(),
            faults: Shared::default(),
            tally: world.tally.clone(),
            clock: world.clock.clone(),
            is_calm: world.rng.chance(1, 5),
            history_ms: world.settings.history_ms,
            pause_ms_max: pick(&mut world.rng, &[30, 100, 300]),
            tells,
        };
        let (workload, mut limits) = (Workload::of_seed(seed), Limits::default());
        limits.large_keys = (seed >= LARGE).then_some(workload.large_keys());
        Self {
            boots: vec![0; world.stores.len()],
            world,
            workload,
            limits,
            // Ten seeds in a row, one of each workload, take equally long.
            work_ms: SECOND << (seed / 10 % 3),
            common,
            is_over: Shared::default(),
            clients: Arc::default(),
        }
    }

    /// A new engine on a store that runs.
    fn member(&self, place: usize) -> Option<Member> {
        let process = self.world.stores[place].up.as_ref()?;
        Some(Member {
            id: id_of(place),
            engine: Engine::new(process.ranges.sql_store(), self.limits),
            spawner: process.executor.spawner.clone(),
        })
    }

    /// Runs a task on any store of a cluster without faults, and waits for its result.
    fn complete<T, F>(&mut self, what: &str, task: impl FnOnce(Member, Common, Rng) -> F) -> T
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let place = self.world.rng.below(self.boots.len() as u64) as usize;
        let member = self.member(place).expect("all stores run");
        let task = task(member.clone(), self.common.clone(), self.world.rng.split());
        let result = Shared::new(None);
        let for_task = result.clone();
        member.spawner.run(async move {
            let result = task.await;
            *for_task.get() = Some(result);
        });
        let pending = || format!("{what} does not end");
        (self.world).wait_for(|_| result.get().take().ok_or_else(pending))
    }

    fn create_tables(&mut self) {
        let (workload, world) = (self.workload, &mut self.world);
        let (settings, is_calm) = (world.settings.clone(), self.common.is_calm);
        world.say(|| format!("{workload:?}, calm: {is_calm}, {settings:?}"));
        (0..world.stores.len()).for_each(|store| world.start(store));
        let keys = self.complete("the setup", async move |member, common, rng| {
            let client = Client::connect(&member, &common, rng, false).await;
            let mut client = client.expect("a cluster without faults accepts a session");
            for script in workload.schema() {
                let result = client.script(script).await;
                result.unwrap_or_else(|error| panic!("{script}: {error}"));
            }
            first_keys(member.engine.store().as_ref()).await
        });
        let World { rng, operator, .. } = &mut self.world;
        operator.keyspace = KEYSPACE;
        operator.places = (0..PLACES).map(|_| pick(rng, &keys)).collect();
    }

    fn work(&mut self) {
        let (is_calm, term) = (self.common.is_calm, self.oracle_term());
        let world = &mut self.world;
        let end = world.now + self.work_ms;
        let transfer_ms = pick(&mut world.rng, &[100, 400, 2 * SECOND]);
        world.has_trouble = !is_calm;
        // With all faults of the world, few transactions commit. So half of the runs have only those of `disturb`.
        if world.rng.chance(1, 2) {
            world.at(world.now, Event::Trouble);
        }
        while self.world.now < end {
            self.start_clients();
            if self.world.rng.chance(STEP_MS, transfer_ms) {
                self.transfer_oracle();
            }
            if (self.world.rng).chance(STEP_MS, self.world.settings.fault_ms_max) {
                self.disturb();
            }
            for fault in std::mem::take(&mut *self.common.faults.get()) {
                self.world.strike(fault);
            }
            self.world.run_until(self.world.now + STEP_MS);
        }
        if !is_calm && self.world.rng.chance(1, 12) {
            self.part_all();
        }
        *self.is_over.get() = true;
        self.world.make_peace();
        self.world
            .wait_for(|_| match Arc::strong_count(&self.clients) - 1 {
                0 => Ok(()),
                count => Err(format!("{count} transactions do not end")),
            });
        let terms = self.oracle_term().saturating_sub(term);
        self.world.tally.add("terms of the oracle", terms);
    }

    fn oracle_term(&self) -> u64 {
        let up = self.world.stores.iter().flat_map(|store| &store.up);
        let terms = up.filter_map(|process| process.handle.term(MAP_GROUP));
        terms.max().unwrap_or_default().0
    }

    /// The place of the store that some process takes for the oracle.
    fn oracle(&mut self) -> Option<usize> {
        let (leader, _) = self.world.any_process()?.handle.leader(MAP_GROUP)?;
        Some(place_of(leader))
    }

    fn transfer_oracle(&mut self) {
        let (oracle, world) = (self.oracle(), &mut self.world);
        let to = id_of(world.rng.below(world.settings.voters as u64) as usize);
        if let Some(process) = oracle.and_then(|oracle| world.stores[oracle].up.as_ref()) {
            process.handle.transfer(MAP_GROUP, to);
            world.say(|| format!("the oracle moves to n{}", to.0));
        }
    }

    /// Gives the operator an order, or strikes the oracle or another store.
    fn disturb(&mut self) {
        let (oracle, world) = (self.oracle(), &mut self.world);
        if self.common.is_calm || world.rng.chance(1, 2) {
            let order = pick(&mut world.rng, &[Order::Split, Order::Move, Order::Lead]);
            return world.give_order(order);
        }
        let any = world.rng.below(world.stores.len() as u64) as usize;
        let store = pick(&mut world.rng, &[oracle.unwrap_or(any), any]);
        let fault = world.fault_of(store, MAP_GROUP);
        world.strike(fault);
    }

    /// Cuts all links in the middle of a commit, for longer than a session waits.
    fn part_all(&mut self) {
        let in_flight = || {
            let ledger = self.common.ledger.get();
            let is_in_flight = |one: &Transaction| one.outcome == Outcome::Unknown;
            ledger.transactions.iter().rposition(is_in_flight)
        };
        let (world, before) = (&mut self.world, in_flight());
        let deadline = world.now + SECOND;
        while in_flight() <= before && world.now < deadline {
            world.run_until(world.now + 1);
        }
        let ms = world.rng.below(STEP_MS);
        world.run_until(world.now + ms);
        *self.is_over.get() = true;
        let all = || 0..world.stores.len();
        let links = all().flat_map(|from| all().map(move |to| (from, to)));
        world.strike(Fault::Cut(links.collect(), OUTAGE_MS));
        world.has_trouble = false;
        world.run_until(world.now + OUTAGE_MS);
    }

    /// Gives each process that has none yet one or two clients.
    fn start_clients(&mut self) {
        for place in 0..self.boots.len() {
            let boot = self.world.stores[place].boot;
            let is_new = self.boots[place] != boot;
            let Some(member) = is_new.then(|| self.member(place)).flatten() else {
                continue;
            };
            self.boots[place] = boot;
            for _ in 0..=self.world.rng.below(2) {
                let task = keep_working(
                    (member.clone(), self.common.clone()),
                    self.workload,
                    self.world.rng.split(),
                    self.is_over.clone(),
                );
                let alive = Arc::clone(&self.clients);
                member.spawner.run(async move {
                    task.await;
                    drop(alive);
                });
            }
        }
    }

    fn validate(&mut self) -> Report {
        let workload = self.workload;
        self.complete("the final check", async move |member, common, mut rng| {
            loop {
                // An error is possible as long as the cluster recovers.
                if let Ok(mut client) = Client::connect(&member, &common, rng.split(), false).await
                {
                    client.start();
                    match validate(&mut client, workload).await {
                        Ok(()) => return,
                        Err(error) => client.recover(&error).await,
                    }
                }
                member.spawner.sleep(STEP_MS).await;
            }
        });
        let world = &mut self.world;
        world.wait_for(|world| check_ranges(&world.stores));
        let ledger = self.common.ledger.get();
        (world.trace).event(world.now, &*ledger, || "the end".to_owned());
        world.report()
    }
}

async fn validate(client: &mut Client, workload: Workload) -> Result<()> {
    // This waits forever if a transaction has left a lock behind.
    if let Some(table) = workload.table() {
        (client.script(&format!("BEGIN; LOCK TABLE {table}; COMMIT"))).await?;
    }
    workload.validate(client).await
}

/// Runs transactions until the run is over. Now and then the client leaves in the middle of one, and connects again.
async fn keep_working(
    (member, common): (Member, Common),
    workload: Workload,
    mut rng: Rng,
    is_over: Shared<bool>,
) {
    let goes_on = || !*is_over.get();
    while goes_on() {
        let is_impatient = rng.chance(1, 8);
        let mut client = match Client::connect(&member, &common, rng.split(), is_impatient).await {
            Ok(client) => client,
            Err(error) => {
                assert!(!common.is_calm, "a session cannot start: {error}");
                member.spawner.sleep(STEP_MS).await;
                continue;
            }
        };
        while goes_on() {
            client.start();
            let polls = match rng.chance(1, 10) {
                true => 1 + rng.below(POLLS_MAX),
                false => u64::MAX,
            };
            match mortal(workload.transact(&mut client), polls).await {
                Some(Ok(())) => {}
                Some(Err(error)) => client.recover(&error).await,
                None => {
                    client.tell(|| "the client leaves".to_owned());
                    common.tally.count("clients that left");
                    break;
                }
            }
            client.pause().await;
        }
    }
}

/// The first keys of each range of the database: descriptors, the states of sequences, rows and index entries.
async fn first_keys(store: &dyn Store) -> Vec<Bytes> {
    let read = async {
        let (database, connection) = (store.databases().await?[0].1, store.connect());
        let (at, mut keys) = (connection.now().await?.timestamp, Vec::new());
        for range in store.ranges(database).await? {
            let (start, end) = (range.start, range.end.unwrap_or(vec![u8::MAX].into()));
            let page = connection.scan(
                database,
                Span { start, end },
                Direction::Forward,
                20,
                at,
                Bytes::new(),
            );
            keys.extend(page.await?.pairs.into_iter().map(|(key, _)| key));
        }
        Ok::<_, flotilla_sql_store::StoreError>(keys)
    };
    read.await.expect("a cluster without faults can be read")
}
