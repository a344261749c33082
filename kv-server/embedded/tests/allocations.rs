//! The allocations of a write. Lower a limit when the code needs fewer.
//!
//! It is a program of its own, because the counting allocator copies in every `realloc`, which the tests of peak memory would measure.

use std::time::Duration;

use flotilla::{Db, Keep, Map};

/// The median, because a write may also do the periodic maintenance.
fn allocations(mut write: impl FnMut(u32)) -> u64 {
    let count = |n| allocation_counter::measure(|| write(n)).count_total;
    let mut counts: Vec<_> = (0..500).map(count).collect();
    counts.sort_unstable();
    counts[250]
}

#[test]
fn small_write_makes_few_allocations() {
    for (keep, limits) in [(Keep::None, [5, 3]), (Keep::Revisions(10_000), [7, 7])] {
        let db = Db::options().history(keep).sync_every(Duration::MAX);
        let db = db.open_temporary().unwrap();
        let rows = db.map(Map::<u32>::new("rows")).unwrap();
        let plain = allocations(|n| _ = db.put(n.to_be_bytes(), [7; 100]).unwrap());
        let of_map = allocations(|n| rows.put(n, [7; 100]).unwrap());
        assert!(
            plain <= limits[0] && of_map <= limits[1],
            "{keep:?}: {plain} and {of_map}"
        );
    }
}
