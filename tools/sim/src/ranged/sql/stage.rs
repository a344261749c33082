//! A cluster with a fixed delay and no random faults, whose sessions a test runs step by step.

use flotilla_keyspace::mvcc::range::MAP_GROUP;
use flotilla_sql::{Engine, Limits, Session, Startup};
use flotilla_sql_types::Result;
use raft_log::GroupId;
use raft_log::vfs::sim::Rng;

use super::client::{Results, Rows, startup};
use crate::oracle::Shared;
use crate::ranged::SECOND;
use crate::ranged::script;
use crate::ranged::settings::Settings;
use crate::ranged::store::Process;
use crate::ranged::world::World;

/// Disks take no time, and a job on a worker thread less than one way. Half a round trip counts as one.
pub(super) const ROUND_TRIP_MS: u64 = 20;

pub(super) struct Stage {
    pub(super) world: World,
    engines: Vec<Engine>,
    last_process_id: i32,
    /// The only range of the database.
    pub(super) range: GroupId,
}

pub(super) struct Actor {
    store: usize,
    pub(super) process_id: i32,
    session: Shared<Option<Session>>,
}

/// The result of a task, and the round trips that it took.
pub(super) type Running<T> = Shared<Option<(T, u64)>>;

impl Stage {
    /// Store 0 leads everything.
    pub(super) fn new(stores: usize, voters: usize, schema: &str) -> Self {
        Self::with_settings(stores, voters, schema, Limits::default(), &|_| {})
    }

    pub(super) fn with_settings(
        stores: usize,
        voters: usize,
        schema: &str,
        limits: Limits,
        change: &dyn Fn(&mut Settings),
    ) -> Self {
        let mut rng = Rng::new(1);
        let mut settings = Settings::draw(&mut rng);
        (settings.stores, settings.voters, settings.replicas) = (stores, voters, 3);
        (
            settings.sync_ms_max,
            settings.history_ms,
            settings.balance_ms,
        ) = (0, SECOND, 1_000 * SECOND);
        (settings.catch_up_entries, settings.snapshot_entries) = (5_000, 10_000);
        settings.note_ms = 10 * SECOND;
        change(&mut settings);
        let mut world = World::with_settings(settings, rng, crate::run::is_narrowed());
        (0..stores).for_each(|store| world.start(store));
        let up = world.stores.iter().flat_map(|store| &store.up);
        let engines = up
            .map(|process| Engine::new(process.ranges.sql_store(), limits))
            .collect();
        let mut stage = Self {
            world,
            engines,
            last_process_id: 0,
            range: MAP_GROUP,
        };
        stage.lead(MAP_GROUP, 0);
        let actor = stage.connect(0);
        stage.run(&actor, schema);
        stage.range = stage.process(0).handle.groups()[1];
        stage.lead(stage.range, 0);
        stage.world.jams.delay_ms = ROUND_TRIP_MS / 2 - 1;
        stage
    }

    pub(super) fn process(&self, store: usize) -> &Process {
        self.world.stores[store].up.as_ref().unwrap()
    }

    pub(super) fn pass(&mut self, ms: u64) {
        self.world.run_until(self.world.now + ms);
    }

    pub(super) fn lead(&mut self, group: GroupId, store: usize) {
        script::lead(&mut self.world, group, store);
    }

    pub(super) fn spawn<T: Send + 'static>(
        &self,
        store: usize,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Running<T> {
        let (running, clock, began) = (Shared::new(None), self.world.clock.clone(), self.world.now);
        let for_task = running.clone();
        self.process(store).executor.spawner.run(async move {
            let result = task.await;
            *for_task.get() = Some((
                result,
                (clock.now() - began + ROUND_TRIP_MS / 2) / ROUND_TRIP_MS,
            ));
        });
        running
    }

    pub(super) fn wait<T>(&mut self, running: &Running<T>) -> (T, u64) {
        self.world
            .wait_for(|_| running.get().take().ok_or("a task does not end".to_owned()))
    }

    pub(super) fn connect(&mut self, store: usize) -> Actor {
        self.last_process_id += 1;
        let (engine, process_id) = (self.engines[store].clone(), self.last_process_id);
        let running = self.spawn(store, async move {
            engine
                .connect(Startup {
                    process_id,
                    ..startup(&[])
                })
                .await
                .unwrap()
        });
        Actor {
            store,
            process_id,
            session: Shared::new(Some(self.wait(&running).0)),
        }
    }

    /// Sends statements one by one. A statement that ends with `\g` goes as Parse, Bind and Execute in one packet.
    pub(super) fn start(&self, actor: &Actor, text: &str) -> Running<Result<Rows>> {
        let (slot, text) = (actor.session.clone(), text.to_owned());
        let mut session = slot.get().take().expect("the session is idle");
        self.spawn(actor.store, async move {
            let mut results = Results::default();
            let result = send(&mut session, &text, &mut results).await;
            if result.is_err() {
                session.fail().await;
            }
            *slot.get() = Some(session);
            result.map(|()| results.rows)
        })
    }

    /// Returns all integers of the results, and the round trips.
    pub(super) fn run(&mut self, actor: &Actor, text: &str) -> (Vec<i64>, u64) {
        let (result, trips) = self.wait(&self.start(actor, text));
        (
            result
                .unwrap_or_else(|error| panic!("{text}: {error}"))
                .concat(),
            trips,
        )
    }
}

async fn send(session: &mut Session, text: &str, results: &mut Results) -> Result<()> {
    for text in text.split(';') {
        let Some(text) = text.strip_suffix("\\g") else {
            session.simple(text, results).await?;
            continue;
        };
        session.expect_execute();
        session.parse("", text, &[]).await?;
        session.bind("", "", Vec::new())?;
        session.execute("", 0, true, results).await?;
        session.sync(results).await?;
    }
    Ok(())
}
