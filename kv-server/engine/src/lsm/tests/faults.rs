//! A disk that is full for a while, a disk that fails, and a thread that panics. Where an order of steps matters, the test takes
//! them itself, without the thread.
#![expect(
    clippy::disallowed_methods,
    reason = "the files of the tree are not behind the log's vfs"
)]

use std::io::ErrorKind;
use std::time::Duration;

use super::*;
use crate::Trouble;
use crate::lsm::background::{FLUSHED_RUNS_LIMIT, Flush, Rewrite};
use crate::lsm::shared::{Fault, Step};
use crate::lsm::view::Walk;

fn next_flushes(engine: &LsmEngine, faults: impl IntoIterator<Item = Fault>) {
    let faults = faults.into_iter().map(|fault| (Step::Flush, fault));
    engine.shared.faults.lock().unwrap().extend(faults);
}

/// An engine without threads.
fn still(setup: &Lsm) -> Arc<Background> {
    load(setup.dir.path(), setup.options.clone()).unwrap().0
}

/// The same; its next attempt at a step fails.
fn failing(setup: &Lsm, step: Step, kind: ErrorKind) -> Arc<Background> {
    let background = still(setup);
    let fault = (step, Fault::Error(kind));
    background.shared.faults.lock().unwrap().push_back(fault);
    background
}

/// Writes a batch and seals it.
fn seal(background: &Background, index: u64) {
    let shared = &background.shared;
    let changes = [put(&format!("k{index:03}"), "v"), put("z", "v")];
    shared.write(batch(index, changes)).unwrap();
    shared.request_persist().unwrap();
}

fn full_disk() -> lsm_tree::Error {
    lsm_tree::Error::Io(ErrorKind::StorageFull.into())
}

fn full() -> Fault {
    Fault::Error(ErrorKind::StorageFull)
}

#[test]
fn flush_on_a_full_disk_is_repeated_until_it_works() {
    let setup = with(LsmOptions::default());
    let engine = setup.open();
    let passing = Fault::Error(ErrorKind::Interrupted);
    next_flushes(
        &engine,
        [full(), Fault::Error(ErrorKind::QuotaExceeded), passing],
    );
    engine.write(batch(1, [put("a", "1")])).unwrap();
    engine.request_persist().unwrap();
    wait_until(&engine, |_| engine.out_of_space());
    assert_eq!(engine.durable_index(GROUP), Index(0));
    assert_eq!(engine.get(b"a").unwrap().as_deref(), Some(&b"1"[..]));
    engine.write(batch(2, [put("a", "2")])).unwrap();
    engine.persist().unwrap();
    assert!(!engine.out_of_space());
    assert_eq!(engine.durable_index(GROUP), Index(2));
    let on_disk = setup.dir.path().join("tables").read_dir().unwrap().count();
    let named = engine.shared.lock().tables.iter().count();
    assert_eq!(on_disk, named, "the failed attempts left nothing");
    let engine = setup.reopen(engine);
    assert_eq!(engine.get(b"a").unwrap().as_deref(), Some(&b"2"[..]));
}

#[test]
fn writes_on_a_full_disk_go_on_up_to_the_bound_without_waiting() {
    let setup = with(small());
    let engine = setup.open();
    next_flushes(&engine, (0..1000).map(|_| full()));
    let write = |index: u64| engine.write(batch(index, [put("a", &"x".repeat(500))]));
    write(1).unwrap();
    engine.request_persist().unwrap();
    wait_until(&engine, |_| engine.out_of_space());
    let accepted = (2..1000).take_while(|index| write(*index).is_ok()).count();
    let bytes = accepted as u64 * 500;
    assert!(
        bytes > setup.options.unpersisted_bytes_max,
        "{accepted} batches"
    );
    assert!(
        bytes < setup.options.full_disk_bytes_max,
        "{accepted} batches"
    );
    // The bound is not a failure: with space, all goes on.
    engine.shared.faults.lock().unwrap().clear();
    engine.persist().unwrap();
    write(1000).unwrap();
    assert_eq!(engine.durable_index(GROUP), Index(accepted as u64 + 1));
}

#[test]
fn close_on_a_full_disk_leaves_the_rest_to_the_log() {
    let setup = with(small());
    let engine = setup.open();
    next_flushes(&engine, (0..1000).map(|_| full()));
    engine.write(batch(1, [put("a", "1")])).unwrap();
    engine.close().unwrap();
    let engine = setup.reopen(engine);
    assert_eq!(engine.durable_index(GROUP), Index(0));
    assert!(contents(engine.snapshot().as_ref()).is_empty());
}

/// The answer was that it is still being done, for as long as the disk was full.
#[test]
fn request_for_space_on_a_full_disk_without_a_reserve_fails_at_once_and_is_done_later() {
    let setup = with(LsmOptions::default());
    let engine = setup.open();
    next_flushes(&engine, (0..1000).map(|_| full()));
    engine.write(batch(1, [put("a", "1")])).unwrap();
    engine.request_reclaim().unwrap();
    let begun = Instant::now();
    let error = loop {
        match engine.is_reclaiming() {
            Ok(_) => assert!(begun.elapsed() < Duration::from_secs(60), "no answer"),
            Err(error) => break error,
        }
        std::thread::yield_now();
    };
    assert!(error.to_string().contains("not enough disk"), "{error}");
    engine.shared.faults.lock().unwrap().clear();
    wait_until(&engine, |state| !state.wants_reclaim());
    assert!(!engine.is_reclaiming().unwrap());
}

/// It said that there was room, until the first flush failed.
#[test]
fn start_on_a_disk_that_is_still_full_says_so() {
    let setup = with(LsmOptions {
        memtable_bytes: 1 << 61,
        unpersisted_bytes_max: 1 << 63,
        full_disk_bytes_max: 1 << 63,
        ..LsmOptions::default()
    });
    let mut engine = setup.open();
    for index in 1..=2 {
        assert!(engine.out_of_space());
        engine.write(batch(index, [put("a", "1")])).unwrap();
        engine.persist().unwrap();
        assert!(!engine.out_of_space(), "there was room after all");
        engine = setup.reopen(engine);
    }
    drop(engine);
    let has_room = with(LsmOptions::default()).open();
    assert!(!has_room.out_of_space());
}

#[test]
fn start_after_a_release_looks_for_room_again() {
    let setup = with(LsmOptions::default());
    let reserve = setup.dir.path().join("reserve");
    std::fs::write(&reserve, "").unwrap();
    let engine = setup.open();
    assert!(!engine.out_of_space());
    assert!(!reserve.exists());
}

#[test]
fn request_without_room_for_a_memtable_is_made_up_for() {
    let setup = with(LsmOptions::default());
    let engine = setup.open();
    next_flushes(&engine, [full()]);
    for index in 1..=4 {
        engine.write(batch(index, [put("a", "1")])).unwrap();
        engine.request_persist().unwrap();
    }
    wait_until(&engine, |state| {
        state.durable.get(&GROUP) == Some(&Index(4))
    });
    assert!(!engine.out_of_space());
}

#[test]
fn flush_that_fails_stops_the_engine() {
    for fault in [Fault::Error(ErrorKind::Other), Fault::Panic] {
        let setup = with(small());
        let engine = setup.open();
        engine.write(batch(1, [put("a", "1")])).unwrap();
        engine.persist().unwrap();
        next_flushes(&engine, [fault]);
        engine.write(batch(2, [put("a", "2")])).unwrap();
        assert!(engine.persist().is_err());
        assert!(engine.write(batch(3, [put("a", "3")])).is_err());
        assert!(engine.request_persist().is_err());
        assert!(engine.drop_range(b"a", b"b").is_err());
        assert!(engine.close().is_err());
        assert_eq!(engine.durable_index(GROUP), Index(1));
        let engine = setup.reopen(engine);
        assert_eq!(engine.get(b"a").unwrap().as_deref(), Some(&b"1"[..]));
        assert_eq!(engine.durable_index(GROUP), Index(1));
    }
}

/// The compaction took the flushed tables, which no version named yet, for leftovers of its own. All data was lost.
#[test]
fn flush_put_off_within_a_compaction_that_fails_keeps_its_tables() {
    let setup = with(small());
    let background = failing(&setup, Step::Register, ErrorKind::StorageFull);
    seal(&background, 1);
    let compaction = background.rewrite(|_| {
        assert_eq!(background.flush_oldest().unwrap(), Flush::PutOff);
        Err(full_disk())
    });
    assert_eq!(compaction.unwrap(), Rewrite::Full);
    assert_eq!(background.flush_oldest().unwrap(), Flush::Done);
    drop(background);
    let engine = setup.open();
    assert_eq!(engine.durable_index(GROUP), Index(1));
    assert_eq!(engine.get(b"k001").unwrap().as_deref(), Some(&b"v"[..]));
}

/// `current` named the new version already, and a second attempt wrote that very file anew. A crash meanwhile lost all data.
#[test]
fn version_that_was_named_in_vain_is_taken_back_before_it_is_written_again() {
    let setup = with(small());
    let background = failing(&setup, Step::Name, ErrorKind::Interrupted);
    seal(&background, 1);
    assert_eq!(background.flush_oldest().unwrap(), Flush::PutOff);
    let next = background.shared.tree.current_version().id() + 1;
    let next = setup.dir.path().join(format!("v{next}"));
    assert!(!next.exists());
    drop(background);
    std::fs::write(next, b"half of it").unwrap();
    let background = still(&setup);
    seal(&background, 1);
    assert_eq!(background.flush_oldest().unwrap(), Flush::Done);
    drop(background);
    assert_eq!(setup.open().durable_index(GROUP), Index(1));
}

#[test]
fn sync_that_fails_after_a_version_was_named_stops_the_engine() {
    let setup = with(small());
    let background = failing(&setup, Step::Name, ErrorKind::QuotaExceeded);
    seal(&background, 1);
    let error = background.flush_oldest().unwrap_err();
    assert!(error.context.starts_with("sync "), "{error}");
    assert_eq!(error.trouble(), Trouble::Final, "no file is damaged");
    drop(background);
    setup.open();
}

#[test]
fn drop_of_tables_on_a_full_disk_is_repeated_until_it_works() {
    let setup = with(LsmOptions::default());
    let engine = setup.open();
    for (index, key) in ["a", "b"].into_iter().enumerate() {
        engine
            .write(batch(index as u64 + 1, [put(key, "v")]))
            .unwrap();
        engine.persist().unwrap();
    }
    let faults = (0..2).map(|_| (Step::Drop, full()));
    engine.shared.faults.lock().unwrap().extend(faults);
    engine.drop_range(b"a", b"c").unwrap();
    assert!(engine.shared.faults.lock().unwrap().is_empty());
    engine.write(batch(3, [put("c", "v")])).unwrap();
    engine.persist().unwrap();
}

/// Each flush found space and no compaction did, until the tree could not count its tables any more and the engine stopped.
#[test]
fn flushes_without_compactions_wait_before_the_tree_cannot_count_their_runs() {
    let setup = with(small());
    let background = still(&setup);
    let shared = &background.shared;
    for index in 1..=FLUSHED_RUNS_LIMIT as u64 {
        seal(&background, index);
        assert_eq!(background.flush_oldest().unwrap(), Flush::Done);
    }
    seal(&background, 100);
    assert_eq!(background.flush_oldest().unwrap(), Flush::PutOff);
    assert!(shared.out_of_space.load(Ordering::Acquire));
    let merged = background.rewrite(|tree| tree.major_compact(1 << 20, u64::MAX));
    assert_eq!(merged.unwrap(), Rewrite::Changed);
    assert_eq!(background.flush_oldest().unwrap(), Flush::Done);
    assert!(!shared.out_of_space.load(Ordering::Acquire));
}

/// All writes were refused until the compaction ended, which can take minutes.
#[test]
fn flush_that_found_no_space_is_repeated_within_the_same_compaction() {
    let setup = with(small());
    let background = failing(&setup, Step::Register, ErrorKind::StorageFull);
    seal(&background, 1);
    assert!(background.pause_compaction(true).unwrap().is_some());
    assert!(background.shared.out_of_space.load(Ordering::Acquire));
    let begun = Instant::now();
    while background.pause_compaction(true).unwrap().is_some() {
        assert!(
            begun.elapsed() < Duration::from_secs(60),
            "it is not tried again"
        );
        std::thread::yield_now();
    }
    assert!(!background.shared.out_of_space.load(Ordering::Acquire));
}

/// A defrag took all room that the disk had, also from the log.
#[test]
fn merge_that_has_to_leave_room_ends_before_the_disk_is_full() {
    let setup = with(small());
    let background = still(&setup);
    for index in 1..=3 {
        seal(&background, index);
        assert_eq!(background.flush_oldest().unwrap(), Flush::Done);
    }
    let merge = |leaves| {
        background.shared.lock().merge_leaves = leaves;
        background.rewrite(|tree| tree.major_compact(1 << 20, u64::MAX))
    };
    assert_eq!(merge(u64::MAX).unwrap(), Rewrite::Full);
    assert_eq!(merge(1).unwrap(), Rewrite::Changed);
}

/// What the compaction has written by then may be what the flush has no space for.
#[test]
fn compaction_gives_way_to_a_flush_that_goes_on_finding_no_space() {
    let setup = with(small());
    let background = failing(&setup, Step::Flush, ErrorKind::StorageFull);
    let more = (0..1000).map(|_| (Step::Flush, full()));
    background.shared.faults.lock().unwrap().extend(more);
    seal(&background, 1);
    let compaction = background.rewrite(|_| {
        let begun = Instant::now();
        while begun.elapsed() < Duration::from_secs(60) {
            background.pause_compaction(true)?;
            std::thread::yield_now();
        }
        Ok(())
    });
    assert_eq!(compaction.unwrap(), Rewrite::PutOff);
}

#[test]
fn range_goes_on_where_a_read_was_interrupted() {
    let setup = with(small());
    let background = still(&setup);
    let keys = (0..50).map(|i| put(&format!("k{i:02}"), "v"));
    background.shared.write(batch(1, keys)).unwrap();
    background.shared.request_persist().unwrap();
    background.flush_oldest().unwrap();
    let tables = Arc::clone(&background.shared.lock().tables);
    let run = &tables.runs[0];
    let kinds = [(ErrorKind::Interrupted, true), (ErrorKind::Other, false)];
    for ((kind, patient), front) in kinds
        .into_iter()
        .flat_map(|kind| [0, 25, 50].map(|n| (kind, n)))
    {
        let failures = &std::cell::Cell::new(0);
        let open = move |table: &lsm_tree::Table| {
            let mut read = 0;
            table.iter().map(move |item| {
                read += 1;
                if read == 21 && failures.get() < 3 {
                    failures.set(failures.get() + 1);
                    return Err(lsm_tree::Error::Io(kind.into()));
                }
                item
            })
        };
        let mut walk = Walk::new(Arc::clone(&tables), 0, 0..run.len(), open);
        let mut found: Vec<_> = walk.by_ref().take(front).collect();
        let behind = found.len();
        found.extend(walk.rev());
        found[behind..].reverse();
        let found: Result<Vec<_>, _> = found.into_iter().collect();
        let whole: Result<Vec<_>, _> = run.iter().flat_map(|table| table.iter()).collect();
        let keys = |items: Vec<lsm_tree::InternalValue>| -> Vec<_> {
            items.into_iter().map(|item| item.key.user_key).collect()
        };
        assert_eq!(found.is_ok(), patient);
        if let Ok(found) = found {
            assert_eq!(keys(found), keys(whole.unwrap()));
        }
    }
}

/// The host thread reads too: it slept for up to a second while other threads held all descriptors.
#[test]
fn read_without_a_free_descriptor_closes_other_tables_and_goes_on_at_once() {
    let setup = with(small());
    let background = still(&setup);
    for index in 1..=3 {
        seal(&background, index);
        background.flush_oldest().unwrap();
    }
    let tables = Arc::clone(&background.shared.lock().tables);
    let (view, at) = background.shared.read();
    assert_eq!(view.range(Unbounded, Unbounded, at).count(), 6);
    let tree = &background.shared.tree;
    let files = tree.config.descriptor_table.clone().unwrap();
    let ids: Vec<_> = tables.iter().map(|table| (tree.id, table.id())).collect();
    let is_any_open = || {
        let mut ids = ids.iter();
        ids.any(|id| files.access_for_table(&(*id).into()).is_some())
    };
    assert!(is_any_open());
    let failures = std::cell::Cell::new(0);
    let open = |table: &lsm_tree::Table| {
        let none_free = is_any_open().then(|| {
            failures.set(failures.get() + 1);
            let none_free = rustix::io::Errno::MFILE.raw_os_error();
            Err(lsm_tree::Error::Io(std::io::Error::from_raw_os_error(
                none_free,
            )))
        });
        none_free.into_iter().chain(table.iter())
    };
    let walk = Walk::new(Arc::clone(&tables), 0, 0..1, open);
    assert!(walk.count() > 0);
    assert_eq!(failures.get(), 1);
}

/// All keys were removed, and there is no other: a merge of them cannot be left.
fn removed_keys(setup: &Lsm) -> Arc<Background> {
    let background = still(setup);
    let shared = &background.shared;
    let flush = |changes| {
        let mark = None;
        shared.write(EngineBatch { changes, mark }).unwrap();
        shared.request_persist().unwrap();
        assert_eq!(background.flush_oldest().unwrap(), Flush::Done);
    };
    let keys = || (0..4000).map(|i| format!("k{i:04}"));
    flush(keys().map(|key| put(&key, &"v".repeat(100))).collect());
    let merged = background.rewrite(|tree| tree.major_compact(2048, u64::MAX));
    assert_eq!(merged.unwrap(), Rewrite::Changed);
    flush(keys().map(|key| delete(&key)).collect());
    assert!(shared.lock().tables.iter().count() > 10);
    let (changes, mark) = ([put("k2000", "new")].into(), None);
    shared.write(EngineBatch { changes, mark }).unwrap();
    shared.request_persist().unwrap();
    background
}

#[test]
fn flushes_go_on_while_the_space_of_removed_keys_is_given_back() {
    let setup = with(LsmOptions::default());
    let background = removed_keys(&setup);
    let shared = &background.shared;
    background.reclaim().unwrap();
    assert!(shared.lock().sealed.is_empty(), "it was flushed meanwhile");
    assert_eq!(shared.lock().tables.iter().count(), 1);
    drop(background);
    let left = contents(setup.open().snapshot().as_ref());
    assert_eq!(left, [("k2000".to_owned(), "new".to_owned())]);
}

#[test]
fn close_ends_the_merge_of_removed_keys() {
    let running = Arc::new(std::sync::OnceLock::<Arc<Shared>>::new());
    let flushed = Arc::clone(&running);
    let stop = move |_| {
        if let Some(shared) = flushed.get() {
            shared.enter(Phase::Stopped);
        }
    };
    let setup = with(LsmOptions {
        observe_flush: FlushObserver(Some(Arc::new(stop))),
        ..LsmOptions::default()
    });
    let background = removed_keys(&setup);
    assert!(running.set(Arc::clone(&background.shared)).is_ok());
    let before = background
        .shared
        .tree
        .current_version()
        .iter_tables()
        .count();
    background.reclaim().unwrap();
    let after = background
        .shared
        .tree
        .current_version()
        .iter_tables()
        .count();
    assert_eq!(after, before + 1, "the flush that came before the stop");
}
