//! The allocations of a write. Lower a limit when the code needs fewer.
//!
//! It is a program of its own, because the counting allocator copies in every `realloc`, which the tests of peak memory would measure.

use std::time::Duration;

use flotilla::{Db, Map};

/// The median, because a write may also do the host's periodic work.
fn allocations(mut write: impl FnMut(u32)) -> u64 {
    let count = |n| allocation_counter::measure(|| write(n)).count_total;
    let mut counts: Vec<_> = (0..500).map(count).collect();
    counts.sort_unstable();
    counts[counts.len() / 2]
}

#[test]
fn small_write_makes_few_allocations() {
    let db = Db::options().sync_every(Duration::MAX);
    let db = db.open_temporary().unwrap();
    let rows = db.map(Map::<u32>::new("rows")).unwrap();
    let plain = allocations(|n| _ = db.put(n.to_be_bytes(), [7; 100]).unwrap());
    let mapped = allocations(|n| rows.put(n, [7; 100]).unwrap());
    // Fewer would mean that another thread has done the work.
    assert!(
        (6..=9).contains(&plain) && (6..=12).contains(&mapped),
        "{plain}, {mapped}"
    );
}
