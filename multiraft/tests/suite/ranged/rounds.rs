//! A deposed leader beside the oracle, which reads without a round of its group.

use bytes::Bytes;
use multiraft::ranged::{Operation, Part, Share, Surroundings, Taken, Told};

use super::ranges::Ranges;
use super::schedule::Schedule;
use super::store::{ALLOCATES, Client};

/// Returns whether the range's first leader was the oracle.
fn run(seed: u64) -> bool {
    ALLOCATES.set(true);
    let schedule = Schedule::new(seed);
    schedule.end_faults();
    let ranges = Ranges::new(&schedule);
    let (store, key) = (ranges.stores[0].clone(), Bytes::from("a"));
    let client = Client {
        store,
        pauses_max: 1,
    };
    let replicas = ranges.get(client.layout().holder(&key).unwrap());
    let is_oracle = replicas.0.leaders() == ranges.map.leaders();
    schedule.spawn(async move {
        let (group, leaders) = &*replicas;
        let read = async |store: usize| {
            let at = client.draw().await.unwrap();
            let told = leaders[store]
                .read(at, [Operation::Get(key.clone())].into())
                .await;
            matches!(told, Told::Found(..))
        };
        let old = group.leaders()[0];
        assert!(read(old).await);
        let new = group.isolate_leader();
        assert_eq!(read(old).await, is_oracle, "nobody else has begun to serve");
        assert!(read(new).await);
        let part = Part {
            at: client.draw().await.unwrap(),
            anchor: key.clone(),
            share: Share::Whole,
            request: None,
            operations: [Operation::Put(key.clone(), Bytes::new())].into(),
        };
        assert!(matches!(leaders[new].take(part, None).await, Taken::Yes(_)));
        assert!(!read(old).await, "the read misses a write");
    });
    schedule.run(1_000_000, || {
        ranges.step();
        true
    });
    is_oracle
}

#[test]
fn deposed_leader_skips_rounds_only_until_its_successor_serves() {
    let beside_oracle: Vec<_> = (0..12).filter(|seed| run(*seed)).collect();
    assert!((1..12).contains(&beside_oracle.len()));
    #[cfg(feature = "seeded-bugs")]
    {
        use multiraft::testing::{Bug, with_bug};
        let wrong = || with_bug(Bug::DrawKeepsOracleMark, || run(beside_oracle[0]));
        assert!(std::panic::catch_unwind(wrong).is_err());
    }
}
