//! Tests of the lock table.

use super::Outcome::{Failed, Granted, Waiting};
use super::*;
use crate::extents::Place;
use crate::messages::LockRequest;
use crate::messages::Mode::{AccessExclusive, AccessShare, Exclusive, RowShare, Share};

const GRANTED: Outcome = Granted(Vec::new());
const MODES: [Mode; 8] = [
    AccessShare,
    RowShare,
    Mode::RowExclusive,
    Mode::ShareUpdateExclusive,
    Share,
    Mode::ShareRowExclusive,
    Exclusive,
    AccessExclusive,
];

fn request(locks: &[(Name, Mode)], wait: Wait) -> LockRequest {
    LockRequest {
        locks: locks.to_vec(),
        scope: Scope::Transaction(0),
        wait,
        is_advisory: false,
    }
}

fn queue(table: &mut Table<u8>, owner: u8, name: Name, mode: Mode) -> Outcome {
    table.request(
        owner,
        Arc::new(request(&[(name, mode)], Wait::Queue).into()),
    )
}

/// A request for intervals, and for keys where the bounds are equal.
fn placed(locks: &[([u64; 2], Mode)], wait: Wait) -> Arc<PlacedRequest> {
    let mut placed = PlacedRequest::from(request(&[], wait));
    for &([first, last], mode) in locks {
        let places = [first, last].map(|key| Place([1, 0, key, 0, 0]));
        placed
            .request
            .locks
            .push((Name::from(first << 8 | last), mode));
        placed.extents.push(match first == last {
            true => Extent::Key(places[0]),
            false => Extent::Interval(places.into()),
        });
    }
    placed.into()
}

fn queue_keys(table: &mut Table<u8>, owner: u8, bounds: [u64; 2]) -> Outcome {
    table.request(owner, placed(&[(bounds, Exclusive)], Wait::Queue))
}

fn resolved(table: &mut Table<u8>) -> Vec<(u8, Outcome)> {
    std::iter::from_fn(|| table.pop_resolved()).collect()
}

#[test]
fn modes_conflict_as_in_postgresql() {
    let manual = [
        ".......X", "......XX", "....XXXX", "...XXXXX", "..XX.XXX", "..XXXXXX", ".XXXXXXX",
        "XXXXXXXX",
    ];
    for (held, row) in MODES.into_iter().zip(manual) {
        for (asked, cell) in MODES.into_iter().zip(row.chars()) {
            let mut table = Table::new(10);
            assert_eq!(queue(&mut table, 1, 7, held), GRANTED);
            let waits = queue(&mut table, 2, 7, asked) == Waiting;
            assert_eq!(waits, cell == 'X', "{held:?} {asked:?}");
        }
    }
}

#[test]
fn waiters_keep_their_order_and_holders_pass_them() {
    let mut table = Table::new(10);
    assert_eq!(queue(&mut table, 1, 7, RowShare), GRANTED);
    assert_eq!(queue(&mut table, 2, 7, Exclusive), Waiting);
    assert_eq!(queue(&mut table, 3, 7, RowShare), Waiting);
    assert_eq!(queue(&mut table, 4, 7, AccessShare), GRANTED);
    assert_eq!(queue(&mut table, 1, 7, Exclusive), GRANTED);
    table.release_since(1, 0);
    assert_eq!(resolved(&mut table), [(2, GRANTED)]);
    table.remove(2);
    assert_eq!(resolved(&mut table), [(3, GRANTED)]);
}

#[test]
fn request_that_closes_a_cycle_fails_and_keeps_nothing() {
    let mut table = Table::new(10);
    queue(&mut table, 1, 1, Exclusive);
    queue(&mut table, 2, 2, Exclusive);
    assert_eq!(queue(&mut table, 1, 2, Exclusive), Waiting);
    let both = request(&[(3, Exclusive), (1, Exclusive)], Wait::Queue);
    assert_eq!(
        table.request(2, Arc::new(both.into())),
        Failed(StoreErrorKind::Deadlock)
    );
    assert_eq!(queue(&mut table, 3, 3, Exclusive), GRANTED);
}

fn barrier(table: &mut Table<u8>, owner: u8, name: Name) -> Outcome {
    table.request(owner, PlacedRequest::barrier(name, Share).into())
}

#[test]
fn barrier_waits_for_present_holders_only_and_blocks_nobody() {
    let mut table = Table::new(10);
    queue(&mut table, 1, 7, RowShare);
    assert_eq!(barrier(&mut table, 9, 7), GRANTED);
    queue(&mut table, 1, 7, Mode::RowExclusive);
    queue(&mut table, 2, 7, Mode::RowExclusive);
    assert_eq!(barrier(&mut table, 8, 7), Waiting);
    assert_eq!(barrier(&mut table, 9, 7), Waiting);
    assert_eq!(queue(&mut table, 3, 7, Mode::RowExclusive), GRANTED);
    table.unlock(1, &[(7, RowShare)], Scope::Transaction(0));
    assert_eq!(table.blockers(9), [1, 2]);
    table.release_since(1, 0);
    assert_eq!(queue(&mut table, 1, 7, Mode::RowExclusive), GRANTED);
    assert!(table.cancel(8));
    assert_eq!(resolved(&mut table), []);
    table.remove(2);
    assert_eq!(resolved(&mut table), [(9, GRANTED)]);
    assert!(!table.holds_any(9));
}

#[test]
fn cycle_through_a_barrier_is_a_deadlock_in_either_order() {
    let mut table = Table::new(10);
    queue(&mut table, 1, 1, Exclusive);
    queue(&mut table, 2, 2, Exclusive);
    let deadlock = Failed(StoreErrorKind::Deadlock);
    assert_eq!(barrier(&mut table, 1, 2), Waiting);
    assert_eq!(queue(&mut table, 2, 1, Exclusive), deadlock);
    table.cancel(1);
    assert_eq!(queue(&mut table, 2, 1, Exclusive), Waiting);
    assert_eq!(barrier(&mut table, 1, 2), deadlock);
}

#[test]
fn cycle_through_a_queue_lets_a_waiter_pass() {
    let mut table = Table::new(10);
    queue(&mut table, 1, 1, Share);
    queue(&mut table, 3, 2, Exclusive);
    assert_eq!(queue(&mut table, 2, 1, Exclusive), Waiting);
    assert_eq!(queue(&mut table, 3, 1, Share), Waiting);
    assert_eq!(queue(&mut table, 1, 2, Exclusive), Waiting);
    assert_eq!(resolved(&mut table), [(3, GRANTED)]);
}

#[test]
fn cancel_frees_earlier_locks_and_later_waiters() {
    let mut table = Table::new(10);
    queue(&mut table, 1, 2, Share);
    let both = request(&[(1, Exclusive), (2, Exclusive)], Wait::Queue);
    assert_eq!(table.request(2, Arc::new(both.into())), Waiting);
    assert_eq!(queue(&mut table, 3, 1, Exclusive), Waiting);
    assert_eq!(queue(&mut table, 4, 2, Share), Waiting);
    assert!(table.cancel(2));
    assert_eq!(resolved(&mut table), [(3, GRANTED), (4, GRANTED)]);
}

#[test]
fn skip_takes_the_first_free_locks_and_never_fails_at_once() {
    let mut table = Table::new(10);
    queue(&mut table, 1, 1, Exclusive);
    let locks = [0, 1, 2, 3].map(|name| (name, Exclusive));
    let outcome = table.request(2, Arc::new(request(&locks, Wait::Skip(2)).into()));
    assert_eq!(outcome, Granted(vec![0, 2]));
    let outcome = table.request(
        3,
        Arc::new(request(&[locks[3], locks[2]], Wait::Never).into()),
    );
    assert_eq!(outcome, Failed(StoreErrorKind::LockTaken));
    assert_eq!(queue(&mut table, 4, 3, Exclusive), GRANTED);
}

#[test]
fn each_grant_lasts_as_long_as_its_scope() {
    let mut table = Table::new(10);
    let lock = [(1, Exclusive)];
    for scope in [Scope::Session, Scope::Transaction(1), Scope::Transaction(2)] {
        let mut request = request(&lock, Wait::Queue);
        request.scope = scope;
        assert_eq!(table.request(1, Arc::new(request.into())), GRANTED);
    }
    assert_eq!(queue(&mut table, 2, 1, Exclusive), Waiting);
    table.release_since(1, 2);
    table.unlock(1, &lock, Scope::Session);
    table.unlock(1, &lock, Scope::Session);
    assert_eq!(resolved(&mut table), []);
    table.release_since(1, 1);
    assert_eq!(resolved(&mut table), [(2, GRANTED)]);
}

#[test]
fn full_table_refuses_and_recovers() {
    let mut table = Table::new(100_000);
    let locks: Vec<_> = (0..100_001).map(|name| (name, Exclusive)).collect();
    for wait in [Wait::Queue, Wait::Skip(usize::MAX)] {
        let outcome = table.request(1, Arc::new(request(&locks, wait).into()));
        assert_eq!(outcome, Failed(StoreErrorKind::TooManyLocks));
    }
    assert_eq!(
        table.request(2, Arc::new(request(&locks[1..], Wait::Queue).into())),
        GRANTED
    );
}

#[test]
fn interval_waits_for_earlier_keys_and_later_keys_wait_behind_it() {
    let mut table = Table::new(1000);
    assert_eq!(queue_keys(&mut table, 1, [5, 5]), GRANTED);
    assert_eq!(queue_keys(&mut table, 2, [3, 8]), Waiting);
    assert_eq!(queue_keys(&mut table, 3, [9, 9]), GRANTED);
    assert_eq!(queue_keys(&mut table, 3, [8, 8]), Waiting);
    assert_eq!(queue_keys(&mut table, 1, [6, 6]), GRANTED);
    table.remove(1);
    assert_eq!(resolved(&mut table), [(2, GRANTED)]);
    assert_eq!(
        queue_keys(&mut table, 2, [9, 20]),
        Failed(StoreErrorKind::Deadlock)
    );
    table.remove(2);
    assert_eq!(resolved(&mut table), [(3, GRANTED)]);
}

#[test]
fn crowded_table_keeps_room_for_intervals_and_small_transactions() {
    let mut table = Table::new(100);
    for key in 0..75 {
        assert_eq!(queue_keys(&mut table, 1, [key; 2]), GRANTED);
    }
    assert_eq!(
        queue_keys(&mut table, 1, [75; 2]),
        Failed(StoreErrorKind::TooManyLocks)
    );
    assert_eq!(queue_keys(&mut table, 1, [75, 90]), GRANTED);
    assert_eq!(queue_keys(&mut table, 2, [91; 2]), GRANTED);
}

#[test]
fn random_requests_never_share_a_conflicting_lock_or_wait_for_ever() {
    for seed in 1..=600_u64 {
        let mut state = seed;
        let mut below = |bound: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005) ^ 1_442_695_040_888_963_407;
            state = state.rotate_left(29);
            (state >> 8) % bound
        };
        let mut table = Table::new(1000);
        for _ in 0..60 {
            let owner = below(6) as u8;
            match below(8) {
                0 => drop(table.cancel(owner)),
                1 => table.remove(owner),
                _ => {
                    let locks = [(); 2].map(|()| {
                        let first = below(4);
                        (
                            [first, first + seed % 2 * below(2) * below(4)],
                            MODES[below(8) as usize],
                        )
                    });
                    table.request(owner, placed(&locks, Wait::Queue));
                }
            }
            let bounds = (0..4).flat_map(|first| (first..first + 4).map(move |last| (first, last)));
            let held: Vec<_> = bounds
                .flat_map(|(a, b)| table.holders_of(a << 8 | b).map(move |h| (a, b, h)))
                .collect();
            for (a, b, one) in &held {
                let mut near = held.iter().filter(|(c, d, _)| a <= d && c <= b);
                let is_shared =
                    near.any(|(.., h)| h.owner != one.owner && conflicts(h.mode, one.mode));
                assert!(!is_shared, "seed {seed}");
            }
        }
        for _ in 0..7 {
            for owner in 0..6 {
                if !table.waiters.contains_key(&owner) {
                    table.remove(owner);
                }
            }
        }
        assert_eq!((table.len, table.queues.len()), (0, 0), "seed {seed}");
        assert!(table.overlaps.is_empty(), "seed {seed}");
    }
}
