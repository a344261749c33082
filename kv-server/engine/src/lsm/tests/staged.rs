//! Staged batches against a map.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::Path;

use bytes::Bytes;
use raft_log::vfs::sim::{CrashKind, Rng, SimFs};
use raft_log::{GroupId, Index};

use crate::lsm::{LsmEngine, LsmOptions};
use crate::{Change, Engine, EngineBatch, Mark};

fn open(fs: &SimFs) -> LsmEngine {
    LsmEngine::open_stepped(fs.shared(), Path::new("engine"), LsmOptions::default()).unwrap()
}

fn rows(engine: &LsmEngine) -> BTreeMap<Bytes, Change> {
    let pairs = engine
        .snapshot()
        .range(Bound::Included(&[0]), Bound::Excluded(&[9]));
    let pairs = pairs.map(Result::unwrap);
    pairs
        .map(|(key, value)| (key, Change::Put(value)))
        .collect()
}

#[test]
fn unordered_rows_appear_at_the_commit_and_are_durable_with_later_batches() {
    let (fs, mut rng) = (SimFs::new(1), Rng::new(1));
    let engine = open(&fs);
    let write = |changes| {
        engine
            .write(EngineBatch {
                changes,
                mark: None,
            })
            .unwrap()
    };
    let key = |n: u64| Bytes::from(vec![(n % 3) as u8, n as u8]);
    for change in [Change::Put("old".into()), Change::Delete] {
        write((0..60).map(|n| (key(n), change.clone())).collect());
        engine.persist().unwrap();
    }
    let (mut staged, mut model) = (engine.stage().unwrap(), BTreeMap::new());
    for round in 0..40 {
        let row = |_| {
            let value = vec![round; if rng.chance(1, 8) { 20_000 } else { 9 }];
            (
                key(rng.below(60)),
                Change::of(rng.chance(3, 4).then_some(&value[..])),
            )
        };
        let changes: BTreeMap<_, _> = (0..5).map(row).collect();
        staged.add(&changes).unwrap();
        model.extend(changes);
        let key = key(rng.below(60));
        assert!(staged.get(&key).unwrap().as_ref() == model.get(&key));
    }
    assert!(
        staged
            .range(&[0], &[9])
            .unwrap()
            .map(Result::unwrap)
            .eq(model.clone())
    );
    staged.finish().unwrap();
    // This scan leaves a note that the interval is empty.
    assert!(rows(&engine).is_empty());
    let (group, index, record) = (GroupId(1), Index(7), Bytes::new());
    staged
        .commit(Mark {
            group,
            index,
            record,
        })
        .unwrap();
    model.retain(|_, change| *change != Change::Delete);
    assert!(rows(&engine) == model);
    assert_eq!(engine.durable_index(group), Index::ZERO);

    write([(model.pop_first().unwrap().0, Change::Delete)].into());
    engine.persist().unwrap();
    drop(engine);
    fs.crash(CrashKind::Power);
    let engine = open(&fs);
    assert!(rows(&engine) == model);
    assert_eq!(engine.durable_index(group), index);
}
