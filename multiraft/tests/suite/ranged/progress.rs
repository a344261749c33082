//! A writer gets through, although a reader with a later timestamp overtakes each of its parts.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use multiraft::ranged::{
    Answer, Closed, Layout, Operation, Part, Question, Request, RequestId, RequestName,
    Surroundings, Taken, Timestamp, Told, execute,
};
use raft_log::GroupId;

use super::ranges::Ranges;
use super::schedule::Schedule;
use super::store::Client;
use super::workload::KEYS;

/// A client that gives up after ten pauses.
struct Overtaken(Client, AtomicUsize);

impl Surroundings for Overtaken {
    async fn take(&self, range: GroupId, part: Part) -> Option<Taken> {
        let (reader, schedule) = (self.0.clone(), &self.0.store.schedule);
        let get = Operation::Get(part.operations[0].key().clone());
        let at = reader.draw().await?;
        schedule.spawn(async move { drop(reader.read(range, at, [get].into()).await) });
        for _ in 0..40 {
            schedule.others(2).await;
        }
        self.0.take(range, part).await
    }

    async fn pause(&self) -> bool {
        self.1.fetch_add(1, Ordering::Relaxed) < 10 && self.0.pause().await
    }

    async fn draw(&self) -> Option<Timestamp> {
        self.0.draw().await
    }

    fn layout(&self) -> Arc<Layout> {
        self.0.layout()
    }

    async fn read(&self, range: GroupId, at: Timestamp, all: Arc<[Operation]>) -> Option<Told> {
        self.0.read(range, at, all).await
    }

    async fn close(
        &self,
        range: GroupId,
        name: RequestName,
        at: Timestamp,
        id: RequestId,
    ) -> Option<Closed> {
        self.0.close(range, name, at, id).await
    }

    async fn ask(&self, question: Question) -> Option<Answer> {
        self.0.ask(question).await
    }

    fn tell(&self, question: Question) {
        self.0.tell(question);
    }

    async fn reach(&self, range: GroupId) -> bool {
        self.0.reach(range).await
    }
}

pub(super) fn run(seed: u64) {
    let schedule = Schedule::new(seed);
    schedule.end_faults();
    let ranges = Ranges::new(&schedule);
    let (store, pauses_max) = (ranges.stores[0].clone(), 1);
    let writer = Overtaken(Client { store, pauses_max }, AtomicUsize::new(0));
    schedule.spawn(async move {
        let both = |key: &'static str| {
            [
                Operation::Get(key.into()),
                Operation::Put(key.into(), "1".into()),
            ]
        };
        let request = Request {
            operations: KEYS.into_iter().flat_map(both).collect(),
            id: None,
            at: Timestamp::ZERO,
        };
        assert!(execute(&writer, &request).await.unwrap().is_committed);
    });
    schedule.run(1_000_000, || {
        ranges.step();
        true
    });
}
