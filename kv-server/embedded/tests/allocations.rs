//! The allocations of a write. Lower a limit when the code needs fewer.
//!
//! It is a program of its own, because the counting allocator copies in every `realloc`, which the tests of peak memory would measure.

use std::time::Duration;

use flotilla::{Db, Keep, Map};

/// Checks the median, because a write may also do the host's periodic work. On a busy machine the host's thread may do most writes, with
/// five allocations fewer for the caller, so those do not count.
fn assert_allocations(limit: u64, mut write: impl FnMut(u32)) {
    let count = |n| allocation_counter::measure(|| write(n)).count_total;
    let own = (0..100_000).map(count).filter(|count| count + 3 >= limit);
    let mut counts: Vec<_> = own.take(500).collect();
    assert_eq!(counts.len(), 500, "the caller does few writes itself");
    counts.sort_unstable();
    assert!(counts[250] <= limit, "{}", counts[250]);
}

#[test]
fn small_write_makes_few_allocations() {
    // Without history, the hub keeps each revision's events for a watch that is just opening.
    for (keep, for_hub) in [(Keep::Revisions(10_000), 0), (Keep::None, 1)] {
        let db = Db::options().history(keep).sync_every(Duration::MAX);
        let db = db.open_temporary().unwrap();
        let rows = db.map(Map::<u32>::new("rows")).unwrap();
        assert_allocations(9 + for_hub, |n| {
            _ = db.put(n.to_be_bytes(), [7; 100]).unwrap()
        });
        assert_allocations(12 + for_hub, |n| rows.put(n, [7; 100]).unwrap());
    }
}
