//! A request that is sent again after a split of its range hears of its first copy.

use bytes::Bytes;
use multiraft::ranged::{Operation, Request, RequestId, Surroundings, Timestamp, execute};

use super::ranges::Ranges;
use super::schedule::Schedule;
use super::store::Client;
use super::workload::key;

pub(super) fn run(seed: u64) {
    let schedule = Schedule::new(seed);
    schedule.end_faults();
    let ranges = Ranges::new(&schedule);
    let (store, pauses_max) = (ranges.stores[0].clone(), 1);
    let (client, anchor) = (Client { store, pauses_max }, key(&schedule));
    let for_task = std::sync::Arc::clone(&ranges);
    schedule.spawn(async move {
        let since = client.draw().await.unwrap();
        let (id, hash) = ([1; 16], 7);
        let request = Request {
            operations: [Operation::Put(anchor.clone(), Bytes::from("1"))].into(),
            id: Some(RequestId { id, hash, since }),
            at: Timestamp::ZERO,
        };
        let first = execute(&client, &request).await.unwrap();
        let range = client.layout().holder(&anchor).unwrap();
        for leader in &for_task.get(range).1 {
            for_task.split(leader, anchor.clone());
        }
        client.store.schedule.others(300).await;
        let second = execute(&client, &request).await.unwrap();
        assert_eq!((second.at, second.is_replayed), (first.at, true));
    });
    schedule.run(1_000_000, || {
        ranges.step();
        true
    });
}
