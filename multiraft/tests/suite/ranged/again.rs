//! Late copies without other faults: of a request after a split, and of a part after it was called absent or aborted.

use std::sync::Arc;

use bytes::Bytes;
use multiraft::ranged::{
    Operation, Part, Question, Request, RequestId, Share, Span, Surroundings, Taken, Timestamp,
    execute,
};

use super::ranges::Ranges;
use super::schedule::Schedule;
use super::store::Client;
use super::workload::key;

pub(super) fn run(seed: u64) {
    let schedule = Schedule::new(seed);
    schedule.end_faults();
    let ranges = Ranges::new(&schedule);
    let (store, pauses_max) = (ranges.stores[0].clone(), 1);
    let (client, key) = (Client { store, pauses_max }, key(&schedule));
    let for_task = Arc::clone(&ranges);
    schedule.spawn(async move {
        request_after_split(&for_task, &client, &key).await;
        part_after_its_end(&for_task, &client, &key).await;
    });
    schedule.run(1_000_000, || {
        ranges.step();
        true
    });
}

fn put(key: &Bytes) -> Arc<[Operation]> {
    [Operation::Put(key.clone(), Bytes::from("1"))].into()
}

/// The second copy hears of the first, from the range that has the key by then.
async fn request_after_split(ranges: &Ranges, client: &Client, key: &Bytes) {
    let since = client.draw().await.unwrap();
    let (id, hash) = ([1; 16], 7);
    let request = Request {
        operations: put(key),
        id: Some(RequestId { id, hash, since }),
        at: Timestamp::ZERO,
    };
    let first = execute(client, &request).await.unwrap();
    let range = client.layout().holder(key).unwrap();
    for leader in &ranges.get(range).1 {
        ranges.split(leader, key.clone());
    }
    client.store.schedule.others(300).await;
    let second = execute(client, &request).await.unwrap();
    assert_eq!((second.at, second.is_replayed), (first.at, true));
}

/// The part is refused, also when the leader has rested since and keeps one mark for all.
async fn part_after_its_end(ranges: &Ranges, client: &Client, key: &Bytes) {
    let (schedule, at) = (&client.store.schedule, client.draw().await.unwrap());
    let (start, end) = (key.clone(), Bytes::new());
    let question = match schedule.chance(50) {
        true => Question::Part { first: start, at },
        false => Question::Settle {
            at,
            span: Span { start, end },
            is_committed: false,
        },
    };
    if client.ask(question).await.is_none() {
        return;
    }
    let range = client.layout().holder(key).unwrap();
    for _ in 0..schedule.below(3) {
        ranges.get(range).1.iter().for_each(|leader| leader.rest());
    }
    let part = Part {
        at,
        anchor: Bytes::new(),
        share: Share::Further,
        request: None,
        operations: put(key),
    };
    let taken = client.take(range, part).await;
    assert!(!matches!(taken, Some(Taken::Yes(_))), "{at} came after all");
}
