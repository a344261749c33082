use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flotilla_sql_store::memory::MemoryStore;
use flotilla_sql_store::{Direction, Mode, StoreErrorKind, Wait};
use futures_lite::future::{block_on, poll_once};

use super::{Context, Isolation, Limits, LockName, Shared};
use crate::schema::{Sequence, storage_span};

const STORAGE: u32 = 100;

fn key(number: u8) -> Bytes {
    [&STORAGE.to_be_bytes()[..], &[number]].concat().into()
}

/// Two sessions of one member, in a database that exists.
fn sessions() -> (MemoryStore, Context, Context) {
    let store = MemoryStore::new();
    let shared = Arc::new(Shared::new(Arc::new(store.clone()), Limits::default()));
    let [a, b] = [1, 2].map(|id| {
        let mut cx = Context::new(shared.clone(), "root", "postgres", id);
        block_on(cx.ensure_database()).unwrap();
        block_on(cx.roll_back());
        cx
    });
    (store, a, b)
}

fn begin(cx: &mut Context, isolation: Isolation) {
    cx.begin();
    cx.set_isolation(isolation).unwrap();
    statement(cx);
}

fn statement(cx: &mut Context) {
    cx.start_statement();
    block_on(cx.open_view()).unwrap();
}

fn store_keys(cx: &mut Context, numbers: impl IntoIterator<Item = u8>) {
    begin(cx, Isolation::ReadCommitted);
    for number in numbers {
        cx.put(key(number), "stored".into()).unwrap();
    }
    block_on(cx.commit()).unwrap();
}

fn scan(cx: &mut Context, direction: Direction, keys_max: usize) -> Vec<u8> {
    let (mut numbers, mut rest) = (Vec::new(), Some(storage_span(STORAGE)));
    while let Some(span) = rest {
        let page = block_on(cx.scan(span, direction, keys_max)).unwrap();
        assert!(page.pairs.len() <= keys_max);
        numbers.extend(page.pairs.iter().map(|(key, _)| key[4]));
        rest = page.rest;
    }
    numbers
}

#[test]
fn scan_with_own_writes_merges_them_in_both_directions_at_every_page_size() {
    let (_, mut cx, _) = sessions();
    store_keys(&mut cx, (0..200).step_by(2));
    begin(&mut cx, Isolation::ReadCommitted);
    for number in 0..=255 {
        if number % 5 == 0 {
            cx.delete(key(number)).unwrap();
        } else if number % 3 == 0 {
            cx.put(key(number), "own".into()).unwrap();
        }
    }
    assert_eq!(scan(&mut cx, Direction::Forward, 500).len(), 100);
    statement(&mut cx);
    let exists =
        |n: &u8| !n.is_multiple_of(5) && (n.is_multiple_of(3) || (n.is_multiple_of(2) && *n < 200));
    let expected: Vec<u8> = (0..=255).filter(exists).collect();
    for keys_max in [1, 2, 63, 64, 65, 500] {
        assert_eq!(scan(&mut cx, Direction::Forward, keys_max), expected);
        let mut backward = scan(&mut cx, Direction::Backward, keys_max);
        backward.reverse();
        assert_eq!(backward, expected);
    }
}

#[test]
fn concurrent_insert_is_visible_or_fails_the_commit_by_isolation_level() {
    for (isolation, seen, error) in [
        (Isolation::ReadCommitted, 1, None),
        (Isolation::RepeatableRead, 0, None),
        (Isolation::Serializable, 0, Some("40001")),
    ] {
        let (_, mut a, mut b) = sessions();
        begin(&mut a, isolation);
        store_keys(&mut b, [1]);
        statement(&mut a);
        assert_eq!(scan(&mut a, Direction::Forward, 10).len(), seen);
        a.put(key(2), "own".into()).unwrap();
        assert_eq!(block_on(a.commit()).err().map(|e| e.code), error);
    }
}

#[test]
fn waiter_for_a_lock_reads_what_the_holder_committed() {
    let (_, mut a, mut b) = sessions();
    let keys = [key(1)];
    let lock = [(LockName::Key(&keys[0]), Mode::Exclusive)];
    begin(&mut a, Isolation::ReadCommitted);
    begin(&mut b, Isolation::ReadCommitted);
    block_on(a.lock(&lock, Wait::Queue)).unwrap();
    a.put(key(1), "new".into()).unwrap();
    {
        let mut waiting = pin!(b.lock(&lock, Wait::Queue));
        assert!(block_on(poll_once(&mut waiting)).is_none());
        block_on(a.commit()).unwrap();
        assert_eq!(block_on(waiting).unwrap(), [true]);
    }
    assert_eq!(block_on(b.get(&keys)).unwrap(), [None]);
    assert_eq!(block_on(b.get_latest(&keys)).unwrap(), [Some("new".into())]);
}

#[test]
fn wait_for_a_lock_ends_by_timeout_or_cancel() {
    let lock = [(LockName::Name(2200, "t"), Mode::Exclusive)];
    for (setting, code) in [
        (Some("lock_timeout"), "55P03"),
        (Some("statement_timeout"), "57014"),
        (None, "57014"),
    ] {
        let (store, mut a, mut b) = sessions();
        block_on(a.lock(&lock, Wait::Queue)).unwrap();
        if let Some(setting) = setting {
            b.set(setting, Some("1s"), false).unwrap();
        }
        statement(&mut b);
        let cancel = b.cancel.clone();
        let mut waiting = pin!(b.lock(&lock, Wait::Queue));
        assert!(block_on(poll_once(&mut waiting)).is_none());
        match setting {
            Some(_) => store.pass(Duration::from_secs(1)),
            None => cancel.cancel(),
        }
        assert_eq!(block_on(waiting).unwrap_err().code, code);
    }
}

#[test]
fn rollback_to_a_savepoint_undoes_later_writes_locks_and_settings() {
    let (_, mut a, mut b) = sessions();
    let locks = ["early", "late"].map(|name| (LockName::Name(2200, name), Mode::Exclusive));
    begin(&mut a, Isolation::ReadCommitted);
    block_on(a.lock(&locks[..1], Wait::Queue)).unwrap();
    a.put(key(1), "early".into()).unwrap();
    let savepoint = a.savepoint();
    block_on(a.lock(&locks, Wait::Queue)).unwrap();
    a.put(key(2), "late".into()).unwrap();
    a.set("timezone", Some("Europe/Berlin"), false).unwrap();
    a.roll_back_to(&savepoint);
    statement(&mut a);
    assert_eq!(scan(&mut a, Direction::Forward, 10), [1]);
    assert_eq!(a.show("TimeZone").unwrap(), "UTC");
    assert_eq!(
        block_on(b.lock(&locks, Wait::Skip(2))).unwrap(),
        [false, true]
    );
}

#[test]
fn rollback_keeps_the_catalog_for_which_statements_were_planned() {
    let (_, mut cx, _) = sessions();
    let mut catalogs = Vec::new();
    for value in ["a", "b"] {
        begin(&mut cx, Isolation::ReadCommitted);
        catalogs.push(cx.catalog().clone());
        cx.put(key(1), value.into()).unwrap();
        block_on(cx.roll_back());
        assert!(cx.txn.state.schema.stamp.is_some());
        catalogs.push(cx.catalog().clone());
    }
    assert!(catalogs.iter().all(|it| Arc::ptr_eq(it, &catalogs[0])));
}

#[test]
fn sequence_ascends_across_sessions_rollbacks_and_failed_reservations() {
    let (store, mut a, mut b) = sessions();
    let sequence = Sequence::of_ids();
    let mut numbers = Vec::new();
    store.fail_commit(1, StoreErrorKind::OutcomeUnknown);
    for _ in 0..100 {
        for cx in [&mut a, &mut b] {
            begin(cx, Isolation::ReadCommitted);
            numbers.extend(block_on(cx.next_value(&sequence)));
            block_on(cx.roll_back());
        }
    }
    assert_eq!(numbers.len(), 199);
    assert!(numbers.is_sorted_by(|a, b| a < b), "{numbers:?}");
}

#[test]
fn setting_that_is_unknown_invalid_or_unimplemented_is_refused() {
    let (_, mut cx, _) = sessions();
    for (name, value, code) in [
        ("nothing", "1", "42704"),
        ("flotilla.nothing", "1", "42704"),
        ("lock_timeout", "-1", "22023"),
        ("server_version", "16", "55P02"),
        ("datestyle", "German", "0A000"),
    ] {
        assert_eq!(cx.set(name, Some(value), false).unwrap_err().code, code);
    }
}
