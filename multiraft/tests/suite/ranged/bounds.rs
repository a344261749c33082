//! The bound on the parts that wait for a decision in one range.

use bytes::Bytes;
use multiraft::ranged::{Full, No, Operation, Part, Question, Share, Span, Surroundings, Taken};

use super::ranges::Ranges;
use super::schedule::Schedule;
use super::store::Client;

/// As docs/reference/limits.md says.
const UNDECIDED_MAX: usize = 4_096;

#[test]
fn part_behind_the_bound_is_refused_until_another_one_is_settled() {
    let schedule = Schedule::new(1);
    schedule.end_faults();
    let ranges = Ranges::new(&schedule);
    let (store, pauses_max) = (ranges.stores[0].clone(), 1);
    let client = Client { store, pauses_max };
    schedule.spawn(async move {
        let key = |number: usize| Bytes::from(format!("a{number}"));
        let range = client.layout().holder(&key(0)).unwrap();
        let stage = async |number| {
            let at = client.draw().await.unwrap();
            let part = Part {
                at,
                anchor: Bytes::new(),
                share: Share::Further,
                request: None,
                operations: [Operation::Put(key(number), Bytes::new())].into(),
            };
            (at, client.take(range, part).await.unwrap())
        };
        // A leader refuses timestamps that were drawn before its first request.
        client
            .read(range, client.draw().await.unwrap(), [].into())
            .await;
        let (first, _) = stage(0).await;
        for number in 1..UNDECIDED_MAX {
            let (_, taken) = stage(number).await;
            assert!(matches!(taken, Taken::Yes(_)), "{number}: {taken:?}");
        }
        let (_, taken) = stage(UNDECIDED_MAX).await;
        assert_eq!(taken, Taken::No(No::Full(Full::Queue)));
        let (start, end) = (key(0), key(1));
        let settle = Question::Settle {
            at: first,
            span: Span { start, end },
            is_committed: false,
        };
        client.ask(settle).await.unwrap();
        assert!(matches!(stage(UNDECIDED_MAX).await.1, Taken::Yes(_)));
    });
    schedule.run(100_000_000, || {
        ranges.step();
        true
    });
}
