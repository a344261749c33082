//! A keyspace's history, written in etcd's format and imported, behaves as the keyspace itself does.

use std::io::Cursor;

use flotilla_machine::SnapshotState;
use raft_log::SnapshotRef;

use super::*;
use crate::import::testing::{self, Database};

/// etcd's file for a keyspace, before a scheduled compaction has removed anything.
fn database_of(rig: &Rig) -> Database {
    let mut database = Database::new();
    for revision in rig.heard.0.lock().unwrap().iter() {
        for (sub, event) in revision.events.iter().enumerate() {
            database.change(sub, &event.kv);
        }
    }
    let opened = rig.store.open().unwrap();
    let (from, to) = (
        opened.keys.first(codec::LEASE),
        opened.keys.end(codec::LEASE),
    );
    for pair in opened
        .snapshot
        .range(Bound::Included(&from), Bound::Excluded(&to))
    {
        let (key, record) = pair.unwrap();
        let lease = codec::decode_lease(&key, record).unwrap();
        database.lease(lease.id, lease.ttl);
    }
    if opened.meta.compact >= 0 {
        database.set(
            "meta",
            "scheduledCompactRev",
            testing::revision(opened.meta.compact, 0),
        );
    }
    database.set(
        "meta",
        "consistent_index",
        opened.meta.index.0.to_be_bytes(),
    );
    database
}

fn imported(rig: &Rig) -> Rig {
    let file = testing::with_hash(database_of(rig).file());
    let import = testing::read(&file, &tempfile::tempfile).unwrap();
    assert_eq!(import.report.doubts, [""; 0]);
    let content = testing::content(&import).unwrap();
    let snapshot = SnapshotRef {
        index: import.report.info.index,
        term: import.report.info.term,
        number: 1,
        content_len: content.len() as u64,
        content_crc: 0,
        membership: Bytes::new(),
    };
    let mut imported = Rig::new();
    let content = Box::new(Cursor::new(content));
    imported.machine.begin_install(&snapshot, content).unwrap();
    while !imported.machine.install_step().unwrap() {}
    imported
}

/// Compares the stored versions, and the events since the floor.
fn assert_same(rigs: &mut [Rig; 2], seed: u64) {
    let [original, imported] = rigs.each_mut().map(|rig| {
        rig.tick_until_compacted();
        let (counted, walked) = rig.store.count_bytes().unwrap();
        assert_eq!(counted, walked, "seed {seed}");
        let opened = rig.store.open().unwrap();
        let (meta, mut rows) = (&opened.meta, Vec::new());
        for table in [codec::VERSION, codec::LATEST, codec::LEASE_KEY] {
            let all =
                crate::state::canonical::rows(&opened.snapshot, opened.keys, meta.expired(), table);
            rows.extend(
                all.map(Result::unwrap)
                    .map(|(key, record)| (key.slice(codec::PREFIX..), record)),
            );
        }
        let history = rig.store.history(meta.compact, usize::MAX).unwrap();
        (meta.revision, meta.compact, rows, format!("{history:?}"))
    });
    assert_eq!(original, imported, "seed {seed}");
}

#[test]
fn imported_history_equals_the_original_also_after_more_writes_and_compactions() {
    for seed in seeds(60) {
        let (mut rng, mut rig) = (StdRng::seed_from_u64(seed), Rig::new());
        for _ in 0..rng.random_range(1..150) {
            rig.apply(&[random_op(&mut rng, rig.store.revision())]);
        }
        let imported = imported(&rig);
        let mut rigs = [rig, imported];
        for _ in 0..4 {
            assert_same(&mut rigs, seed);
            for _ in 0..15 {
                let op = random_op(&mut rng, rigs[0].store.revision());
                // An expiry names the index of the grant, which etcd's file does not have.
                if !matches!(op, Op::LeaseExpire(_)) {
                    rigs.iter_mut().for_each(|rig| drop(rig.one(op.clone())));
                }
            }
        }
    }
}
